"""`dead_letters after-restore`: a restored backup does not repeat the recoveries that followed it."""

import pytest
from django.contrib.auth.models import Group
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.connectors import Batch, ConnectorError
from deadletters.groups import rollup
from deadletters.groups.refingerprint import update_groups
from deadletters.lifecycle.rules import HELD, OPEN, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    HoldReason,
    Note,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RunState,
    SourceLimit,
)
from deadletters.recovery import joint_pauses
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.sources import SOURCES
from queues.db import fetch_value
from tests.support import shell
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.factories import create_user
from tests.support.html import select_one
from tests.support.protocol import RemoteWorker, acknowledgement, check_workers, failure
from tests.support.runs import start_run
from tests.support.scheduling import refreshed
from tests.support.waiting import MINUTE

pytestmark = pytest.mark.django_db


@pytest.fixture
def worker():
    RecoveryPolicy.objects.create(
        name="Billing", source="billing", cause="imported", max_recoveries=3, first_delay_seconds=60
    )
    return RemoteWorker()


@pytest.fixture
def log_connector(settings):
    """A connector whose source is like a Kafka topic, with one message that the backup has not imported."""
    connector = configure_memory_connector(settings)
    connector.source_keeps_messages = True
    connector.failed.append(build_message(identity="after the backup"))
    return connector


def recover_by_policy(letter):
    update_groups()
    advance(MINUTE)
    return fetch_value("SELECT deadletters_recover_letter(%s, 'schedule', true)", [letter.pk])


def resume_everything():
    for target in ("recovery", "inbox", "outbox", "perspectives"):
        shell.run("resume", target)


def test_no_letter_of_the_backup_is_sent(worker):
    due, queued = worker.fail(id="1"), worker.fail(id="2")
    assert recover_by_policy(queued) == "sent"

    assert shell.run("after-restore").code == 0
    resume_everything()

    assert recover_by_policy(due) == "inspect"
    assert worker.claim() == []
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.HELD}
    assert {note.dead_letter for note in Note.objects.all()} == {due, queued}


def test_every_page_shows_the_pause_and_no_policy_sends_a_letter(worker, client):
    result = shell.run("after-restore")

    assert "resume" in result.err
    assert recover_by_policy(worker.fail()) != "sent"
    client.force_login(create_user("vic", "Viewers"))
    assert select_one(client.get(reverse("deadletters:letter_list")), ".pause-notice")


def test_queues_and_recovery_are_paused_once_even_if_an_import_fails(log_connector):
    def fetch(cursor):
        raise ConnectorError("Kafka is down.")

    log_connector.fetch = fetch

    assert [shell.run("after-restore").code for _ in range(2)] == [1, 1]

    assert sorted(row.source for row in joint_pauses.get_active()) == sorted([*SOURCES, "recovery"])


def test_release_neither_pauses_nor_resumes():
    shell.run("after-restore", "--release")
    assert not joint_pauses.get_active().exists()

    shell.run("after-restore")
    shell.run("after-restore", "--release")
    assert joint_pauses.get_active().count() == 4


def test_later_failures_follow_their_policy(worker):
    shell.run("after-restore")
    resume_everything()

    assert recover_by_policy(worker.fail()) == "sent"


def test_active_run_is_stopped(worker):
    start_run(create_user("lea", "Leads"), Letters(ids=[worker.fail().pk]))

    shell.run("after-restore")
    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryRun.objects.get().state == RunState.STOPPED
    assert worker.claim() == []


def test_command_warns_that_erased_subjects_return():
    assert "erased" in shell.run("after-restore").err


def test_unreachable_log_fails_the_command_until_its_messages_are_held(log_connector):
    old_letter = log_connector.add(identity="before the backup")
    log_connector.error = ConnectorError("The broker is unreachable.")

    result = shell.run("after-restore")

    assert result.code == 1
    assert "The broker is unreachable." in result.err
    assert "erased" in result.err
    assert refreshed(old_letter).hold_reason == HoldReason.RESTORED

    log_connector.error = None
    assert shell.run("after-restore").code == 0
    assert list(DeadLetter.objects.values_list("hold_reason", flat=True)) == [HoldReason.RESTORED] * 2


@pytest.mark.parametrize(("is_incomplete", "code"), [(True, 1), (False, 0)])
def test_warning_of_an_import_is_shown_but_only_missing_messages_fail_the_command(log_connector, is_incomplete, code):
    def fetch(cursor):
        yield Batch(warnings=["The topic was recreated."], is_incomplete=is_incomplete)

    log_connector.fetch = fetch

    result = shell.run("after-restore")

    assert result.code == code
    assert "The topic was recreated." in result.err
    assert (f"{log_connector.name}: Some messages cannot be read yet" in result.err) == is_incomplete


def test_user_without_the_triage_permission_imports_nothing(log_connector):
    create_user("vic", "Viewers")

    result = shell.run("after-restore", "--as", "vic")

    assert "permission" in result.err
    assert not DeadLetter.objects.exists()


def test_user_who_cannot_hold_every_source_imports_nothing(log_connector):
    create_user("lea", "Leads")
    SourceLimit.objects.create(
        auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=[log_connector.name]
    )

    assert shell.run("after-restore", "--as", "lea").code != 0
    assert not DeadLetter.objects.exists()

    SourceLimit.objects.all().delete()
    assert shell.run("after-restore", "--as", "lea").code == 0
    assert DeadLetter.objects.get().hold_reason == HoldReason.RESTORED


def test_connector_that_is_not_polled_is_not_imported(log_connector):
    log_connector.polls = False

    assert shell.run("after-restore").code == 0

    assert not DeadLetter.objects.exists()


def test_restore_of_a_copy_leaves_the_messages_of_a_queue_in_their_broker(settings):
    connector = configure_memory_connector(settings)
    connector.failed.append(build_message())

    assert shell.run("after-restore").code == 0

    assert len(connector.failed) == 1
    assert not DeadLetter.objects.exists()


def test_release_ends_only_the_holds_of_the_restore(worker):
    in_group = worker.fail(id="group", error="ValueError: no card")
    rollup.roll_up()
    assert shell.run("triage", "--group", FailureGroup.objects.get().pk, "--decision", "hold").code == 0
    free, by_operator = worker.fail(id="free"), worker.fail(id="operator")
    shell.run("hold", by_operator.pk)
    for reason in (HoldReason.INSPECT, HoldReason.REFUSED, HoldReason.NEEDS_BUILD, HoldReason.NO_OUTCOME):
        apply_event([worker.fail(id=reason.value).pk], Event.HOLD, reason)
    shell.run("after-restore")
    listed = shell.run("list", "--hold", "restored").out
    assert {letter for letter in DeadLetter.objects.all() if str(letter.pk) in listed} == {free, by_operator, in_group}

    assert shell.run("after-restore", "--release").code == 0

    assert list(DeadLetter.objects.exclude(recovery_status=HELD).values_list("pk", "recovery_status")) == [
        (free.pk, OPEN)
    ]
    assert not DeadLetter.objects.filter(hold_reason="restored").exists()


def test_hold_outlasts_the_failure_of_a_recovery_that_had_been_sent(worker):
    letter = worker.fail()
    recover_by_policy(letter)
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery))

    shell.run("after-restore")
    worker.fail(token=recovery["token"])

    assert (refreshed(letter).recovery_status, letter.hold_reason) == (HELD, "restored")


def test_task_that_was_running_during_the_backup_is_held(worker):
    witness = RemoteWorker()
    witness.beat()
    running = {"kind": "running", "worker_id": worker.id, "failed_at": timezone.now().isoformat()}
    assert worker.send(failure(id="before", **running)) == ["stored"]
    shell.run("after-restore")
    assert worker.send(failure(id="after", **running)) == ["stored"]

    check_workers(5, witness.id)

    states = DeadLetter.objects.values_list("origin__identity", "recovery_status", "hold_reason")
    assert set(states) == {("before", HELD, "restored"), ("after", OPEN, None)}
