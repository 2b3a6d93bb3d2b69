"""The attempts that the delivery log records in each mode."""

import json
from uuid import uuid4

import pytest
from django.db.models.functions import Now

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import Delay, Terminal, handles, send
from queues.core.sources import INBOX, PERSPECTIVES, SHORT_NAMES, STOPPED_UNTIL
from queues.models import DeliveryLogEntry, Stream
from queues.models.messages import MODELS
from tests.support.claims import report_worker
from tests.support.draining import drain
from tests.support.sources import always_fail

pytestmark = pytest.mark.django_db

ERRORS = {"delayed": Delay(3600), "failure": ValueError(), "terminal": Terminal("declined")}
OUTCOMES = {
    "off": [],
    "failures": [*ERRORS, "worker_lost", "success"],
    "all": [*ERRORS, "worker_lost", *["success"] * 2],
}


@pytest.mark.parametrize("mode", OUTCOMES)
def test_mode_of_the_source_selects_the_outcomes(work, configure, mode):
    other_modes = dict.fromkeys(SHORT_NAMES.values(), "all" if mode == "off" else "off")
    configure(DELIVERY_LOG=other_modes | {SHORT_NAMES[work.source]: mode})

    def raise_error(call):
        if call.payload in ERRORS:
            raise ERRORS[call.payload].with_traceback(None)

    work.side_effect = raise_error
    work.put("succeeds after a crash")
    work.start_and_crash()
    for outcome in [*ERRORS, "succeeds at once"]:
        work.put(outcome)
    work.drain()

    assert sorted(outcome for _, outcome in work.logged()) == sorted(OUTCOMES[mode])


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize(("error", "outcomes"), [("failure", ["failure", "success"]), ("delayed", ["delayed"])])
def test_success_is_logged_by_default_only_after_a_failure(handlers, db, atomic, error, outcomes):
    message_type = r"100% o'clock\%s"  # The entry is inlined in SQL.
    errors = [ERRORS[error].with_traceback(None)]

    @handles(message_type, atomic=atomic)
    def fail_once(message):
        if errors:
            raise errors.pop()

    send(message_type, 1)
    drain()
    MODELS[INBOX].objects.update(scheduled_for=Now())
    drain()

    entries = DeliveryLogEntry.objects.order_by("id").values_list("message_type", "outcome")
    assert list(entries) == [(message_type, outcome) for outcome in outcomes]


def test_entries_keep_the_type_after_the_message_is_gone(work, configure):
    configure(DELIVERY_LOG="all")
    work.put()
    column = "perspective_name" if work.source == PERSPECTIVES else "message_type"
    expected = MODELS[work.source].objects.values_list(column, flat=True).get()
    work.claim()
    work.expire_leases()
    work.drain()

    entries = DeliveryLogEntry.objects.values_list("outcome", "message_type")
    assert dict(entries) == {"worker_lost": expected, "success": expected}


def test_recovery_is_logged_even_if_the_log_is_off(work, configure):
    configure(DELIVERY_LOG="off", MAX_ATTEMPTS=2)
    work.side_effect = lambda call: call.number > 2 or always_fail(call)
    work.put()
    work.drain_repeatedly(2)
    recover(DeadLetter.objects.get().pk, actor="olga")
    work.start_and_crash()
    work.drain()

    assert work.logged() == [(1, "worker_lost"), (2, "success")]


def test_result_is_recorded_even_if_the_log_cannot_be_written(inbox, sql):
    sql("DROP TABLE delivery_log CASCADE")
    inbox.side_effect = always_fail
    message_id = inbox.put()
    inbox.drain()

    assert inbox.row(message_id)["attempts"] == 1


@pytest.mark.parametrize("mode", OUTCOMES)
@pytest.mark.parametrize("stream", [None, "s"])
def test_expired_lease_is_logged_once_as_an_attempt_that_may_not_have_started(
    unrelated_rows, work, configure, mode, stream
):
    configure(DELIVERY_LOG=mode)
    work.put(stream=stream)
    for _ in range(3):  # After the first expiry, a start would have been recorded.
        work.claim()
        work.expire_leases()
    work.drain()

    assert work.logged() == ([] if mode == "off" else [(1, "worker_lost"), (2, "success")])
    for entry in DeliveryLogEntry.objects.filter(outcome="worker_lost"):
        assert (entry.started_at, entry.duration_ms) == (None, None)
        assert "may not have started" in entry.failure_message


@pytest.mark.parametrize("max_attempts", [1, 2])
def test_recorded_start_is_logged_once_although_the_next_workers_are_killed_after_their_claim(work, max_attempts):
    work.put(max_attempts=max_attempts)
    work.start_and_crash()
    for _ in range(2):
        work.claim()
        work.expire_leases()
    work.drain()

    assert [entry for entry in work.logged() if entry[1] != "success"] == [(1, "worker_lost")]
    entry = DeliveryLogEntry.objects.get(outcome="worker_lost")
    assert entry.started_at is not None
    assert entry.duration_ms is None
    assert "may not have started" not in entry.failure_message


@pytest.mark.parametrize("stream", [None, "s"])
def test_entry_of_an_expired_lease_names_the_lost_worker_and_its_build(work, stream):
    report_worker("shop", generation="another")
    lost_worker = report_worker("shop", generation="old")
    work.put(stream=stream)
    work.claim()
    for model in (MODELS[work.source], Stream):
        model.objects.exclude(lease_token=None).update(instance_id=lost_worker)
    work.expire_leases()
    work.drain()

    assert DeliveryLogEntry.objects.values_list("worker", "generation").get(outcome="worker_lost") == (
        lost_worker,
        "old",
    )


def test_expired_lease_of_a_stream_is_logged_only_for_its_first_message_even_if_that_is_stopped(work, sql):
    first = work.put(stream="s")
    work.put(stream="s")
    work.claim()[1].record_start(first)
    work.expire_leases()
    sql(f"SELECT queues_stop_{work.source}(%s, %s)", first, STOPPED_UNTIL)
    work.drain()
    assert work.logged() == [(1, "worker_lost")]

    sql(f"SELECT queues_run_now_{work.source}(%s)", first)

    assert work.drain().counts == {"success": 2}
    assert DeliveryLogEntry.objects.get(outcome="worker_lost").message_id == first


def test_expired_lease_is_claimed_even_if_the_log_cannot_be_written(inbox, sql):
    sql("DROP TABLE delivery_log CASCADE")
    inbox.put()
    inbox.start_and_crash()

    assert inbox.drain().counts == {"success": 1}


def test_duration_is_not_negative_if_the_clock_was_set_back(sql):
    entry = {"source": INBOX, "message_id": str(uuid4()), "attempt": 1, "outcome": "failure", "duration_ms": -5}

    sql("SELECT queues_append_delivery_log(%s)", json.dumps([entry]))

    assert DeliveryLogEntry.objects.get().duration_ms == 0
