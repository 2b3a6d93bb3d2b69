"""Recoveries that the workers of remote sources claim and acknowledge."""

from base64 import b64decode
from dataclasses import replace
from datetime import timedelta
from functools import partial
from uuid import uuid4

import pytest
from django.db.models.functions import Now
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.connectors.remote import claims, services
from deadletters.lifecycle.rules import OUTCOME_TIMEOUT
from deadletters.live_queues.queries.depth import get_depth
from deadletters.models import DeadLetter, RecoveryItem, RecoveryPolicy, RecoveryStatus, RunKind
from deadletters.recovery import timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.preview import build_preview
from queues.db import fetch_all
from queues.models import OutboxMessage, SourcePause
from queues.schema import MIGRATE_LOCK
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.factories import create_run
from tests.support.locking import open_connection, run_concurrently
from tests.support.protocol import RemoteWorker, acknowledgement, failure, pass_time, receipt, retry
from tests.support.runs import SINGLE_BATCH, start_run
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]

LEASE = 46
"""A lease, and the further silence that the interval between heartbeats allows its holder."""
PATIENCE = 601


@pytest.fixture
def worker() -> RemoteWorker:
    return RemoteWorker()


@pytest.fixture
def colleague() -> RemoteWorker:
    colleague = RemoteWorker()
    colleague.beat()
    return colleague


@pytest.fixture
def letter(worker) -> DeadLetter:
    return recover(worker.fail())


def recover(letter: DeadLetter) -> DeadLetter:
    assert fetch_all("SELECT deadletters_recover_letter(%s, 'test')", [letter.pk]) == [("sent",)]
    return letter


def get_state(letter: DeadLetter) -> tuple[int, bool]:
    """Return the letter's status, and whether it has a warning."""
    letter.refresh_from_db()
    return letter.recovery_status, bool(letter.get_warnings())


def test_recovery_is_claimed_acknowledged_and_confirmed(worker):
    headers = {"raw": {"$base64": "/w=="}, "ratio": 1.5}
    letter = recover(worker.fail(body=None, body_base64="/wA=", headers=headers, properties={"priority": 3}))
    drain("wh_outbox")

    (recovery,) = worker.claim()
    assert b64decode(recovery["body_base64"]) == b"\xff\0"
    assert (recovery["id"], recovery["headers"], recovery["properties"]) == ("task-1", headers, {"priority": 3})

    assert worker.send(acknowledgement(recovery), acknowledgement(recovery)) == ["stored"] * 2
    assert get_state(letter) == (RecoveryStatus.RECOVERING, False)
    assert not own(OutboxMessage).exists()

    assert worker.send(acknowledgement(recovery), receipt(recovery["token"])) == ["stored"] * 2
    assert get_state(letter) == (RecoveryStatus.RECOVERED, False)


def test_workers_share_the_recoveries_and_a_repeated_claim_gets_its_own_again(worker, colleague):
    for number in range(3):
        recover(worker.fail(id=f"task-{number}"))

    first = worker.claim(limit=2)

    assert [each["id"] for each in first] == ["task-0", "task-1"]
    assert worker.claim(claim_id=first[0]["claim_id"]) == first
    assert [each["id"] for each in colleague.claim()] == ["task-2"]
    assert worker.claim() == []


def test_response_is_bounded_in_bytes_but_has_one_recovery(worker, monkeypatch):
    monkeypatch.setattr(claims, "MAX_CLAIM_BYTES", 1)
    for number in range(2):
        recover(worker.fail(id=f"task-{number}"))

    assert [len(worker.claim()) for _ in range(3)] == [1, 1, 0]


def test_recovery_goes_only_to_its_source_and_destination(worker, letter):
    assert RemoteWorker("shipping").claim() == []
    assert worker.claim(destinations=["other", "\0", "\ud800"]) == []
    assert [dict(row, oldest_at=None) for row in claims.count_waiting()] == [
        {"source": "billing", "queue": "default", "count": 1, "oldest_at": None}
    ]
    assert len(worker.claim()) == 1
    assert not claims.count_waiting()


@pytest.mark.parametrize("outcome", claims.OUTCOMES)
def test_another_source_cannot_acknowledge_a_recovery(worker, letter, outcome):
    (recovery,) = worker.claim()
    before = list(own(OutboxMessage).values())

    RemoteWorker("shipping").send(acknowledgement(recovery, outcome))

    assert list(own(OutboxMessage).values()) == before


@pytest.mark.parametrize(("kind", "value"), [("source", ""), ("destination", "connector:remote:billing")])
def test_paused_recovery_is_not_claimed(worker, letter, kind, value):
    pause = SourcePause.objects.create(source="wh_outbox", kind=kind, value=value)
    assert worker.claim() == []
    pause.delete()
    assert len(worker.claim()) == 1


def test_recovery_waits_for_the_workers_of_its_broker(worker, colleague):
    worker.beat(brokers=["redis://a"])
    recover(worker.fail(message_format="celery", properties={"deadletters": {"broker": "redis://a"}}))

    pass_time(LEASE, colleague)
    assert colleague.claim(brokers=["redis://b"]) == []
    pass_time(PATIENCE)  # The dashboard was down.
    assert colleague.claim(brokers=["redis://b"]) == []
    pass_time(LEASE, colleague)
    assert len(colleague.claim(brokers=["redis://b"])) == 1


def test_build_retry_is_claimed_only_by_its_build(worker, colleague):
    colleague.beat(build="v2")
    RecoveryPolicy.objects.create(name="deploys", source="billing", mode="manual", retries_after_deploy=True)
    letter = worker.fail()
    run = create_run([letter], kind=RunKind.BUILD_RETRY, generation="v2", state="running", starts_at=Now())
    request = f'[{{"dead_letter_id": "{letter.pk}", "run_id": "{run.pk}"}}]'
    fetch_all("SELECT deadletters_recover_batch(%s, 'test', 'build_retry', 'v2')", [request])

    assert len(worker.claim()) == 0
    assert len(colleague.claim()) == 1


@pytest.mark.parametrize("is_swept", [False, True])
@pytest.mark.parametrize("outcome", claims.OUTCOMES)
def test_expired_claim_is_not_sent_again_and_a_late_receipt_closes_it(worker, colleague, letter, is_swept, outcome):
    (recovery,) = worker.claim()
    recover(worker.fail(id="unclaimed"))
    pass_time(2 * LEASE, colleague)

    if is_swept:
        timeouts.sweep()
        assert get_state(letter)[1]
    assert [each["id"] for each in colleague.claim()] == ["unclaimed"]
    worker.send(acknowledgement(recovery, outcome))
    assert get_state(letter)[1]

    worker.send(receipt(recovery["token"]))
    assert get_state(letter) == (RecoveryStatus.RECOVERED, False)


def test_outage_of_the_dashboard_gives_the_holder_another_lease_to_acknowledge(worker, colleague, letter):
    worker.claim()
    pass_time(PATIENCE)
    assert colleague.claim() == []
    pass_time(LEASE - 10, colleague)
    assert (colleague.claim(), get_state(letter)[1]) == ([], False)
    pass_time(10, colleague)
    assert (colleague.claim(), get_state(letter)[1]) == ([], True)


def test_late_release_by_a_live_holder_keeps_the_recovery_queued(worker, colleague, letter):
    (recovery,) = worker.claim()
    pass_time(LEASE, worker, colleague)
    timeouts.sweep()
    assert colleague.claim() == []

    worker.send(acknowledgement(recovery, "released"))
    pass_time(4, colleague)

    assert len(colleague.claim()) == 1


def test_refusal_reopens_the_letter_without_a_warning(colleague, letter):
    (recovery,) = colleague.claim()

    colleague.send(acknowledgement(recovery, "refused", error=f"No queue\0 {colleague.token}"))

    status, has_warning = get_state(letter)
    assert (status in (RecoveryStatus.PENDING, RecoveryStatus.HELD), has_warning) == (True, False)
    assert letter.refusal.startswith("No queue")
    assert colleague.token not in letter.refusal


def test_released_recovery_is_offered_again_until_it_has_waited_too_long(worker, letter):
    for _ in range(5):
        (recovery,) = worker.claim()
        worker.send(acknowledgement(recovery, "released", error="The broker is down."))
        assert worker.claim() == []
        pass_time(4, worker)
    pass_time(timedelta(days=30).total_seconds(), worker)

    worker.send(acknowledgement(worker.claim()[0], "released", error="The broker is down."))

    assert get_state(letter) == (RecoveryStatus.PENDING, False)
    assert "The broker is down." in letter.refusal


def test_unconfirmed_recovery_is_not_sent_again(worker, letter):
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery, "unconfirmed"))
    pass_time(PATIENCE, worker)

    assert worker.claim() == []
    assert get_state(letter)[1]

    worker.send(receipt(recovery["token"]))
    assert get_state(letter) == (RecoveryStatus.RECOVERED, False)


@pytest.mark.parametrize("has_succeeded", [True, False])
def test_outcome_that_overtakes_the_acknowledgement_removes_the_recovery(worker, letter, has_succeeded):
    (recovery,) = worker.claim()

    worker.send(receipt(recovery["token"]) if has_succeeded else failure(token=recovery["token"]))

    assert not own(OutboxMessage).exists()
    state = get_state(letter)
    assert (state[0] == RecoveryStatus.RECOVERED, state[1]) == (has_succeeded, False)
    worker.send(acknowledgement(recovery))
    assert get_state(letter) == state


def test_late_report_about_an_earlier_recovery_leaves_the_next_one_queued(worker, letter):
    (first,) = worker.claim()
    worker.send(acknowledgement(first), failure(token=first["token"]))
    recover(letter)

    worker.send(retry(first["token"], timezone.now()))

    assert get_state(letter) == (RecoveryStatus.RECOVERING, False)
    assert len(worker.claim()) == 1


@pytest.mark.parametrize("is_claimed_again", [True, False])
def test_recovery_that_a_failure_without_a_token_has_ended_does_not_linger(worker, colleague, letter, is_claimed_again):
    worker.claim()
    worker.fail(failed_at=(timezone.now() + timedelta(seconds=1)).isoformat())
    pass_time(LEASE, colleague)

    if is_claimed_again:
        assert colleague.claim() == []
    else:
        timeouts.sweep()

    assert not own(OutboxMessage).exists()
    assert get_state(letter)[1]


@pytest.mark.parametrize("is_claimed", [False, True])
def test_recoveries_of_a_removed_source_reopen(worker, letter, admin_user, is_claimed):
    if is_claimed:
        worker.claim()

    services.remove_source(user=admin_user, name="billing")

    status, has_warning = get_state(letter)
    assert (status in (RecoveryStatus.PENDING, RecoveryStatus.HELD), has_warning) == (True, is_claimed)
    assert not own(OutboxMessage).exists()


@pytest.mark.parametrize("is_claimed", [False, True])
def test_recovery_times_out_and_warns_only_if_a_worker_had_it(worker, letter, is_claimed):
    if is_claimed:
        worker.claim()
    pass_time(LEASE)
    own(DeadLetter).update(last_recovery_at=timezone.now() - OUTCOME_TIMEOUT - timedelta(minutes=1))

    timeouts.sweep()

    assert get_state(letter) == (RecoveryStatus.HELD if is_claimed else RecoveryStatus.PENDING, is_claimed)


def test_late_receipt_counts_for_a_canary_whose_claim_has_expired(worker, colleague, operator):
    worker.send(failure(), failure(id="task-2"))
    start_run(operator, Matching(filters=LetterFilter(source="billing")), replace(SINGLE_BATCH, canary=1))
    dispatch_runs(AMPLE_SECONDS)
    (recovery,) = worker.claim()
    pass_time(LEASE, colleague)

    assert colleague.claim() == []
    worker.send(acknowledgement(recovery), receipt(recovery["token"]))

    assert own(RecoveryItem).get(is_canary=True).state == "recovered"


def test_preview_reports_letters_that_no_worker_would_claim(worker):
    run = create_run([worker.fail(), worker.fail(id="task-2", destination="mail")])
    worker.beat(destinations=["default"])
    RemoteWorker("shipping").beat(destinations=["mail"])
    SourcePause.objects.create(source="wh_outbox", kind="destination", value="connector:remote:billing")

    risks = {risk.key: (risk.count, risk.names) for risk in build_preview(run.pk).risks}

    assert (risks["unclaimed"], risks["paused"]) == ((1, ["billing: mail"]), (2, ["connector:remote:billing"]))


def test_pages_name_the_source_whose_worker_is_awaited(admin_client, letter):
    pages = [reverse("deadletters:message_list", args=["outbox"]), letter.get_absolute_url()]

    for url in pages:
        assert "worker of billing" in admin_client.get(url).text
    assert get_depth("wh_outbox", now=timezone.now()).oldest_due_at is None


@pytest.mark.django_db(transaction=True)
def test_concurrent_claims_never_share_a_recovery(worker):
    worker.send(*(failure(id=f"task-{number}") for number in range(40)))
    for letter in own(DeadLetter):
        recover(letter)
    workers = [RemoteWorker() for _ in range(4)]

    claimed = run_concurrently(*(partial(each.claim, limit=10) for each in workers))

    ids = [recovery["id"] for recoveries in claimed for recovery in recoveries]
    assert len(ids) == len(set(ids)) == 40


def test_unknown_recovery_is_ignored_and_unknown_outcome_is_refused(worker):
    recovery = {"claim_id": str(uuid4()), "recovery_id": str(uuid4())}

    assert worker.send(acknowledgement(recovery), acknowledgement(recovery, "postponed")) == ["stored", "refused"]


def test_empty_claim_makes_few_queries(worker, django_assert_max_num_queries):
    worker.claim()
    with django_assert_max_num_queries(8):  # Three of them are needed only within the test's transaction.
        worker.claim()


@pytest.mark.usefixtures("letter")
def test_recovery_is_not_claimed_while_migrate_runs(worker):
    with open_connection() as migrate:
        migrate.execute("SELECT pg_advisory_xact_lock(%s)", [MIGRATE_LOCK])
        assert worker.claim() == []

    assert len(worker.claim()) == 1
