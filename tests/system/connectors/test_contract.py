"""The guarantees that every connector gives, including after `kill -9` between any two steps.

To add a connector, implement `tests.support.connector_sources.Source`, add a fixture, and list it in `SOURCES`.
"""

import pytest
from django.db.models.functions import Now

from deadletters.models import ConnectorState, DeadLetter, Occurrence, RecoveryStatus
from queues.models import OutboxMessage
from queues.testing import drain
from tests.support import shell
from tests.support.connector_process import IMPORT_STEPS, REDELIVERY_STEPS, run_until_killed
from tests.support.connectors import import_from_source, recover_all
from tests.support.workers import database_url, eventually, expire_leases

pytestmark = pytest.mark.django_db(transaction=True)

SOURCES = [
    "celery",
    "whizbang",
    pytest.param("rabbit", marks=pytest.mark.slow),
    pytest.param("sqs", marks=pytest.mark.slow),
]
VARIANTS = [
    pytest.param("rabbit_quorum", marks=pytest.mark.slow),
    pytest.param("sqs_fifo", marks=pytest.mark.slow),
]
"""Other queue types of the same connectors. They skip the tests in which the type makes no difference."""


@pytest.fixture
def source(request):
    return request.getfixturevalue(request.param)


def get_bodies():
    return sorted(bytes(body) for body in DeadLetter.objects.values_list("envelope_raw", flat=True))


@pytest.mark.parametrize("source", SOURCES + VARIANTS, indirect=True)
def test_failures_are_imported_once_and_redelivered_byte_for_byte(source, lea):
    bodies = sorted(source.add_failures(3))

    import_from_source()
    import_from_source()
    assert get_bodies() == bodies
    assert Occurrence.objects.count() == 3
    eventually(lambda: source.count_unacknowledged() == 0, "the failures are acknowledged")

    recover_all(lea)
    drain("wh_outbox")
    assert sorted(source.take_redelivered()) == bodies
    assert not DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).exists()


@pytest.mark.parametrize("source", SOURCES + VARIANTS, indirect=True)
def test_each_further_failure_reopens_the_same_letter(source, lea):
    source.add_failures(1)
    import_from_source()

    for _ in range(2):
        recover_all(lea)
        drain("wh_outbox")
        source.fail_redelivered()
        (letter,) = import_from_source()

    assert letter.recovery_status == RecoveryStatus.PENDING
    assert list(letter.occurrences.order_by("number").values_list("outcome", flat=True)) == [
        "failed_again",
        "failed_again",
        None,
    ]


@pytest.mark.parametrize("source", SOURCES, indirect=True)
def test_misconfigured_source_gives_a_clear_error_and_loses_nothing(source, connect):
    bodies = source.add_failures(1)

    for options in source.invalid_options:
        connect(source, **options)
        result = shell.run("import", "source")
        state = ConnectorState.objects.get()
        assert (result.code, state.is_failing) == (1, True), options
        assert state.last_error in result.err
        assert "hunter2" not in result.err

    connect(source)
    assert shell.run("import", "source").code == 0
    assert get_bodies() == bodies


@pytest.mark.slow
@pytest.mark.parametrize("step", IMPORT_STEPS)
@pytest.mark.parametrize("source", SOURCES, indirect=True)
def test_killed_import_neither_loses_nor_repeats_a_failure(source, step):
    bodies = sorted(source.add_failures(3))

    run_until_killed(source.config, step, database_url=database_url())

    assert DeadLetter.objects.exists() == (step in ("committed", "acknowledged"))
    eventually(lambda: len(import_from_source()) >= 3 and not source.count_unacknowledged(), "the import completes")
    assert get_bodies() == bodies
    assert Occurrence.objects.count() == 3


@pytest.mark.slow
@pytest.mark.parametrize("step", REDELIVERY_STEPS)
@pytest.mark.parametrize("source", SOURCES, indirect=True)
def test_killed_redelivery_is_completed_by_the_next_drain(source, step, lea):
    (body,) = source.add_failures(1)
    import_from_source()
    recover_all(lea)

    run_until_killed(source.config, step, database_url=database_url())

    assert DeadLetter.objects.get().redelivered_at is None
    expire_leases()
    for _ in range(2):  # The first drain may only record the crash and schedule a retry.
        OutboxMessage.objects.update(scheduled_for=Now())
        drain("wh_outbox")
    assert DeadLetter.objects.get().redelivered_at is not None
    assert source.take_redelivered() in ([[body]] if step == "claimed" else [[body], [body, body]])
