"""Attributing a crash to a message, from the crash journal or, if that is lost, from an expired lease."""

import os
import time
from contextlib import contextmanager, suppress
from unittest.mock import patch
from uuid import uuid4

import psycopg
import pytest
from django.db import transaction

from deadletters.common.failures.failure import attribute, attribution, detail
from deadletters.models import DeadLetter, TaskCount
from queues import Delay, Subject, send
from queues.conf import conf
from queues.core.attempts import MAX_REFUNDS
from queues.core.handlers import AfterDeath, Handler
from queues.core.outcomes import Cause, FailureReason, RetryLimits
from queues.core.sources import INBOX, Queue
from queues.drainer import journal_results
from queues.drainer.crash_journal import ClaimJournal, State, open_journal
from queues.drainer.crash_recovery import recover_crashed_drains, recover_journal
from queues.drainer.delivery import Delivery
from queues.models import DeliveryLogEntry, StreamBlock
from tests.support.claims import report_worker
from tests.support.sources import always_fail, attempt_counters, create_driver
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture(autouse=True)
def journal_dir(configure, tmp_path):
    configure(JOURNAL_DIR=tmp_path)
    return tmp_path


@pytest.fixture
def running_drain(journal_dir):
    """Return a context manager that claims all due messages and journals their states. The drain crashes on exit."""

    @contextmanager
    def start(driver, *states):
        with suppress(SystemExit), open_journal(journal_dir, uuid4()) as directory:
            rows, lease = driver.claim()
            journal = ClaimJournal(directory, lease)
            if states:
                journal.add_messages(rows)
            for index, state in enumerate(states):
                journal.set_state(index, state)
            yield directory
            raise SystemExit

    return start


@pytest.fixture
def crash(running_drain):
    """Return a function that leaves the journal of a crashed drain, and returns its directory."""

    def leave_journal(driver, *states):
        with running_drain(driver, *states) as directory:
            return directory

    return leave_journal


def get_counters(driver):
    return [attempt_counters(row) for row in driver.rows()]


def test_crash_counts_only_for_the_running_message(work, crash, journal_dir):
    for stream in (None, "s", "s"):
        work.put(stream=stream)
    crash(work, State.IDLE, State.RUNNING, State.IDLE)
    recover_crashed_drains()

    assert get_counters(work) == [(0, 0, False), (1, 0, False), (0, 0, False)]
    assert work.logged() == [(1, "worker_lost")]
    assert list(journal_dir.iterdir()) == []
    work.make_all_due()
    assert len(work.claim()[0]) == 3


@contextmanager
def crash_with_waiting_failure(inbox, journal_dir, error, handler=None):
    """Yield the journal of a claim whose first message has failed with `error`. The drain crashes on exit."""
    with suppress(SystemExit), open_journal(journal_dir, uuid4()) as directory:
        rows, lease = inbox.claim()
        journal = ClaimJournal(directory, lease)
        journal.add_messages(rows)
        limits = RetryLimits(max_attempts=1, max_delays=None)
        delivery = Delivery(lease, rows[0], handler, limits, started_at=time.time())
        journal.keep_result(0, journal_results.serialize(delivery.failed(error)))
        yield journal
        raise SystemExit


def test_waiting_failure_keeps_its_error_and_subjects_through_an_outage_of_its_recovery(inbox, journal_dir):
    inbox.put()
    error = detail(attribute(KeyError("naïve\n\ud800"), Subject("order", 7)), {"fee": 2})
    with crash_with_waiting_failure(inbox, journal_dir, error):
        pass
    with patch("queues.drainer.record.save", side_effect=psycopg.OperationalError):
        recover_crashed_drains()
    recover_crashed_drains()

    letter = own(DeadLetter).get()
    assert (letter.error_text, letter.attempts_when_dlq) == (attribution(error).text, 1)
    assert letter.failure_detail == {"subjects": [{"type": "order", "id": "7"}], "detail": {"fee": 2}}
    assert inbox.logged() == [(1, "failure")]
    assert list(journal_dir.iterdir()) == []


@pytest.mark.parametrize("is_saving", [False, True])
def test_running_handler_is_blamed_for_a_crash_only_if_no_failure_was_being_saved(inbox, journal_dir, is_saving):
    inbox.put()
    inbox.put()
    with crash_with_waiting_failure(inbox, journal_dir, KeyError()) as journal:
        journal.set_state(1, State.RUNNING)
        if is_saving:
            journal.mark_saving(0)
    recover_crashed_drains()

    assert get_counters(inbox) == [(1, 0, is_saving)]
    assert own(DeadLetter).get().error_text == "KeyError"


def test_waiting_letter_keeps_the_build_and_the_options_with_which_it_failed(inbox, journal_dir, configure):
    inbox.put(stream="cart")
    configure(GENERATION="old")
    handler = Handler(type="test.N", function=print, after_death=AfterDeath.CONTINUE)
    with crash_with_waiting_failure(inbox, journal_dir, KeyError(), handler):
        pass
    configure(GENERATION="new")
    recover_crashed_drains()

    letter = own(DeadLetter).get()
    assert letter.generation == "old"
    assert not StreamBlock.objects.filter(stream_id=letter.stream_id).exists()


def test_result_that_the_database_rejects_counts_as_an_interruption(inbox, journal_dir):
    inbox.put()
    with crash_with_waiting_failure(inbox, journal_dir, KeyError()):
        pass
    with patch("queues.drainer.record.save", side_effect=psycopg.DataError):
        recover_crashed_drains()
    recover_crashed_drains()

    assert inbox.logged() == [(1, "released")]


def test_incomplete_result_counts_as_an_interruption(inbox, journal_dir):
    inbox.put()
    with crash_with_waiting_failure(inbox, journal_dir, KeyError()) as journal:
        journal.keep_result(0, '{"kind": "fail')
    recover_crashed_drains()

    assert inbox.logged() == [(1, "released")]


def test_crash_on_the_last_attempt_is_counted_as_a_failure(inbox, crash):
    inbox.put(max_attempts=1)
    crash(inbox, State.RUNNING)
    recover_crashed_drains()

    assert TaskCount.objects.values_list("succeeded", "failed").get() == (0, 1)


def test_crash_on_the_last_attempt_keeps_the_previous_error(work, crash):
    work.side_effect = always_fail
    work.put(max_attempts=2)
    work.drain()
    work.make_all_due()
    crash(work, State.RUNNING)
    work.drain()

    letter = own(DeadLetter).get()
    assert (letter.cause, letter.attempts_when_dlq, len(work.calls)) == (Cause.WORKER_LOST, 2, 1)
    assert letter.occurrences.get().last_reported_error.startswith("ValueError: attempt 1")


def test_messages_that_crashed_together_are_retried_without_using_an_attempt(work, crash):
    for number in range(2):
        work.put(number, max_attempts=1)
    crash(work, State.RUNNING, State.RUNNING)

    assert work.drain().counts == {"success": 2}
    assert work.logged() == [(1, "worker_lost")] * 2 + [(2, "success")] * 2


def test_suspect_that_crashes_alone_is_dead_lettered(inbox, crash):
    guilty, innocent = (inbox.put(number, max_attempts=1) for number in range(2))
    crash(inbox, State.RUNNING, State.RUNNING)
    recover_crashed_drains()
    crash(inbox, State.RUNNING, State.IDLE)
    recover_crashed_drains()

    assert own(DeadLetter).get().source_id == guilty
    assert [row["message_id"] for row in inbox.rows()] == [innocent]


def test_unacknowledged_success_is_not_repeated(work, crash):
    work.put()
    crash(work, State.SUCCEEDED)
    work.drain()

    assert (work.calls, work.rows()) == ([], [])


@pytest.mark.parametrize(
    ("culprit", "other"),
    [(State.TIMED_OUT, State.RUNNING), (State.RUNNING, State.UNCOMMITTED)],
    ids=["timeout", "batch"],
)
def test_attempt_interrupted_by_another_message_is_refunded(inbox, crash, culprit, other):
    guilty, _ = (inbox.put(number, max_attempts=1) for number in range(2))
    crash(inbox, culprit, other)
    recover_crashed_drains()

    assert own(DeadLetter).get().source_id == guilty
    assert get_counters(inbox) == [(1, 1, False)]


def test_crashes_after_the_handler_has_returned_are_refunded_up_to_a_limit(work, crash):
    work.put(max_attempts=1)
    for _ in range(MAX_REFUNDS + 2):
        assert not own(DeadLetter).exists()
        crash(work, State.UNRECORDED)
        recover_crashed_drains()

    assert "AttemptInterrupted" in own(DeadLetter).get().error_text


def test_interrupted_suspect_stays_a_suspect(inbox, crash):
    inbox.put(attempts=1, suspect=True)
    crash(inbox, State.UNRECORDED)
    recover_crashed_drains()

    assert get_counters(inbox) == [(2, 1, True)]


def test_running_message_is_only_a_suspect_if_another_was_being_recorded(inbox, crash):
    for number in range(2):
        inbox.put(number, max_attempts=1)
    crash(inbox, State.RUNNING, State.UNRECORDED)

    assert inbox.drain().counts == {"success": 2}


@pytest.mark.parametrize("stream", [None, "s"])
def test_lease_that_expired_during_a_restart_is_left_to_its_drainer(work, configure, sql, stream):
    work.put(stream=stream)
    work.claim()
    work.expire_leases()
    sql(
        "INSERT INTO wh_service_instances (instance_id, service_name, host_name, process_id, last_heartbeat_at)"
        " SELECT instance_id, '', '', 1, pg_postmaster_start_time() - interval '1 second'"
        f" FROM (SELECT instance_id FROM {work.source} UNION SELECT instance_id FROM wh_streams) leases"
        " WHERE instance_id IS NOT NULL"
    )

    configure(LEASE_SECONDS=10**9)
    assert work.claim()[0] == []
    configure(LEASE_SECONDS=0.3, RENEWAL_SECONDS=0.1)
    assert len(work.claim()[0]) == 1


def test_crash_before_the_messages_are_journaled_releases_them(work, crash):
    work.put()
    work.put(stream="s")
    crash(work)

    assert work.drain().counts == {"success": 2}
    assert work.logged() == []


def test_repeated_recovery_counts_an_attempt_once(work, crash):
    work.put(stream="s")
    recover_journal(crash(work, State.RUNNING))
    recover_crashed_drains()

    assert get_counters(work) == [(1, 0, False)]


def test_journal_of_a_running_drain_is_left_alone(inbox, running_drain):
    inbox.put()
    with running_drain(inbox, State.SUCCEEDED):
        inbox.drain()

        assert (inbox.calls, len(inbox.rows())) == ([], 1)


def test_journal_of_another_user_is_not_trusted(inbox, crash, monkeypatch):
    inbox.put()
    crash(inbox, State.SUCCEEDED)
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    recover_crashed_drains()

    assert len(inbox.rows()) == 1


def test_process_without_the_handler_does_not_apply_default_limits(inbox, crash, configure):
    configure(MAX_ATTEMPTS=1)
    send("test.HandledByAnotherService", 0)
    crash(inbox, State.RUNNING)
    recover_crashed_drains()

    assert get_counters(inbox) == [(1, 0, False)]


def test_crash_is_not_logged_again_when_a_later_claim_dead_letters_the_message(work, crash, configure):
    work.put()
    crash(work, State.RUNNING)
    recover_crashed_drains()
    configure(MAX_ATTEMPTS=1)
    work.drain_repeatedly(1)

    assert own(DeadLetter).get().cause == Cause.WORKER_LOST
    assert work.logged() == [(1, "worker_lost")]


def test_log_names_the_crashed_worker_and_its_build(inbox, crash):
    crashed_worker = report_worker("shop", generation="old")
    inbox.put()
    directory = crash(inbox, State.RUNNING)
    directory.rename(directory.with_name(f"{crashed_worker}_{directory.name.partition('_')[2]}"))
    recover_crashed_drains()

    assert DeliveryLogEntry.objects.values_list("worker", "generation").get() == (crashed_worker, "old")


def test_retry_after_a_crash_does_not_wait_for_the_handlers_backoff(handlers, monkeypatch, crash):
    inbox = create_driver(Queue(INBOX), monkeypatch, backoff=3600)
    message_id = inbox.put()
    crash(inbox, State.RUNNING)
    recover_crashed_drains()

    assert get_counters(inbox) == [(1, 0, False)]
    assert inbox.row(message_id)["waits"] <= conf().backoff_base_seconds


def test_corrupt_journal_does_not_stop_draining_and_is_eventually_discarded(inbox, crash):
    directory = crash(inbox)
    (directory / str(uuid4())).write_bytes(b"\0\0\n")
    inbox.put()
    assert inbox.drain().counts == {"success": 1}
    assert directory.exists()

    os.utime(directory, (0, 0))
    recover_crashed_drains()
    assert not directory.exists()


def test_journal_outlasts_an_outage_of_any_length(inbox, crash, sql):
    inbox.put()
    os.utime(crash(inbox, State.SUCCEEDED), (0, 0))
    with transaction.atomic():
        sql("SET LOCAL transaction_read_only = on")
        recover_crashed_drains()
        transaction.set_rollback(True)

    recover_crashed_drains()

    assert get_counters(inbox) == []


@pytest.mark.parametrize("is_start_recorded", [False, True])
def test_suspect_that_is_killed_before_its_call_stays_as_it_was(inbox, crash, sql, is_start_recorded):
    inbox.put(max_attempts=1)
    sql(f"UPDATE wh_inbox SET attempts = 1, suspect = true WHERE {own_sql('wh_inbox')}")
    for _ in range(MAX_REFUNDS + 2):
        crash(inbox, State.STARTING)
        if is_start_recorded:
            sql(
                "SELECT queues_start_wh_inbox('wh_inbox', lease_token, message_id) FROM wh_inbox"
                f" WHERE {own_sql('wh_inbox')}"
            )
        recover_crashed_drains()

    assert get_counters(inbox) == [(1, 0, True)]


def test_expired_leases_alone_never_use_an_attempt(work):
    work.side_effect = always_fail
    work.put(max_attempts=2)
    for _ in range(4):
        work.claim()
        work.expire_leases()
    work.drain()

    assert get_counters(work) == [(2, 1, False)]
    work.drain_repeatedly(1)
    assert len(work.calls) == 2
    assert own(DeadLetter).get().cause == Cause.ATTEMPTS_EXHAUSTED


@pytest.mark.parametrize("limit", [1, 3])
def test_recorded_starts_use_attempts_when_their_lease_expires(work, limit):
    work.put(max_attempts=limit)
    for _ in range(limit):
        work.start_and_crash()
    work.drain()

    letter = own(DeadLetter).get()
    assert (letter.cause, letter.failure_reason) == (Cause.WORKER_LOST, FailureReason.LEASE_EXPIRED)
    assert (work.calls, letter.attempts_when_dlq) == ([], limit)
    assert letter.occurrences.get().last_reported_error is None


def test_expired_stream_lease_counts_only_for_the_first_message(work):
    for _ in range(2):
        work.put(stream="s")
    work.claim()
    work.expire_leases()
    work.claim()

    # The inbox remembers in a refunded attempt that the second message may have run, so that it cannot be cancelled.
    refunded = int(work.source == INBOX)
    assert get_counters(work) == [(1, 0, True), (refunded, refunded, False)]


def test_crash_is_remembered_when_the_next_claim_is_released(work):
    work.put(max_attempts=1)
    work.start_and_crash()
    work.claim()[1].release_all()
    work.drain()

    assert own(DeadLetter).get().cause == Cause.WORKER_LOST


def test_expired_lease_after_a_crash_does_not_use_the_last_attempt(work):
    work.put(max_attempts=2)
    work.start_and_crash()
    for _ in range(2):
        work.claim()
        work.expire_leases()

    assert work.drain().counts == {"success": 1}


def test_crash_is_forgotten_after_the_next_result(inbox, configure):
    def delay(call):
        raise Delay(60)

    inbox.side_effect = delay
    inbox.put()
    inbox.start_and_crash()
    inbox.drain()
    configure(MAX_ATTEMPTS=1)
    inbox.drain_repeatedly(1)

    assert own(DeadLetter).get().cause == Cause.ATTEMPTS_EXHAUSTED
