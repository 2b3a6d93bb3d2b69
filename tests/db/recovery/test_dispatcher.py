"""The dispatcher: snapshots, rate limits, cached counts and error isolation."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.db.models import F
from django.db.models.functions import Now

from deadletters.audit.log import Actor
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Letters, Matching
from deadletters.letters.services import recover
from deadletters.lifecycle.transitions import RecoverResult
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    GroupFingerprint,
    ItemState,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RunKind,
    RunState,
)
from deadletters.recovery import dispatcher, services, snapshot, window
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from deadletters.recovery.window import ItemCounts
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_run
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    dead_letter_messages,
    item_counts,
    run_to_completion,
    start_and_dispatch,
    start_run,
)

pytestmark = pytest.mark.django_db(transaction=True)


def test_automatic_run_starts_without_confirmation(shop):
    dead_letter_messages(2)
    shop.fix()
    DeadLetter.objects.update(operator_disposition=Disposition.RETRY_NOW)
    letters = list(DeadLetter.objects.values_list("pk", flat=True))
    run_id = services.start_automatic(
        kind=RunKind.SCHEDULE, scope=Letters(ids=letters), plan=SINGLE_BATCH, by=Actor(name="schedule")
    )

    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 2}


def test_rate_limit(shop, other_operator):
    dead_letter_messages(5)
    run_id = start_run(other_operator, plan=Plan(canary=0, rate=0.001))
    for _ in range(5):
        dispatch_runs(AMPLE_SECONDS)

    assert runs.count_items(run_id)["sent"] == 1
    RecoveryRun.objects.filter(pk=run_id).update(rate_refilled_at="2000-01-01T00:00Z", rate_tokens=0)
    dispatch_runs(AMPLE_SECONDS)
    assert runs.count_items(run_id)["sent"] == 2


@pytest.fixture
def full_window(shop, other_operator, monkeypatch):
    """A run of 30 letters, which has just filled its window of 12."""
    monkeypatch.setattr(window, "BUSY_IN_FLIGHT", 4)
    dead_letter_messages(30)
    return start_and_dispatch(other_operator, Plan(canary=0, in_flight=12, stop_failures=1))


def end_items(count, state=ItemState.RECOVERED):
    sent = RecoveryItem.objects.filter(state=ItemState.SENT).order_by("position")
    RecoveryItem.objects.filter(pk__in=sent[:count]).update(state=state, ended_at=Now())
    dispatch_runs(AMPLE_SECONDS)


def test_window_is_refilled_whenever_a_third_is_free(full_window):
    for waiting in (18, 14, 10):
        end_items(3)
        assert item_counts(full_window)["waiting"] == waiting
        end_items(1)
        assert item_counts(full_window)["waiting"] == waiting - 4


def test_run_that_waits_for_a_larger_batch_requests_a_wakeup(full_window, monkeypatch):
    delays = []
    monkeypatch.setattr(dispatcher, "wake_dispatcher_after", delays.append)

    end_items(1)

    assert len(delays) == 1


def test_slow_letters_do_not_keep_the_rest_of_the_window_empty(full_window):
    RecoveryItem.objects.filter(state=ItemState.SENT).update(sent_at=Now() - timedelta(seconds=window.REFILL_SECONDS))

    end_items(1)

    assert item_counts(full_window)["sent"] == 12


def test_small_window_is_refilled_at_once(full_window, monkeypatch):
    monkeypatch.setattr(window, "BUSY_IN_FLIGHT", 13)

    end_items(1)

    assert item_counts(full_window)["sent"] == 12


def test_last_letters_are_sent_without_waiting_for_a_larger_batch(full_window):
    end_items(12)
    end_items(5)

    end_items(1)

    assert "waiting" not in item_counts(full_window)


def test_stop_rule_does_not_wait_for_a_larger_batch(full_window):
    end_items(1, ItemState.FAILED_AGAIN)

    assert runs.get_run(full_window).state == RunState.STOPPED


def test_snapshot_ignores_the_list_scan_limit(shop, other_operator, monkeypatch):
    dead_letter_messages(8)
    monkeypatch.setattr("deadletters.letters.queries.listing.SCAN_LIMIT", 3)
    run_id = services.prepare(user=other_operator, scope=Matching(filters=LetterFilter(cause="attempts_exhausted")))
    assert runs.get_run(run_id).snapshot_size == 8


def test_single_recovery_of_a_sent_item_is_rejected(shop, other_operator):
    dead_letter_messages(1)
    shop.fix()
    run_id = start_and_dispatch(other_operator)
    again = recover(dead_letter_id=DeadLetter.objects.get().pk, user=other_operator)

    assert again.result is RecoverResult.RECOVERING
    assert again.by == "olga"
    run_to_completion(run_id)
    assert shop.payloads == [0]


@pytest.mark.parametrize(
    ("column", "value", "reason"),
    [
        ("scope", {"filter": {"colour": "red"}}, "invalid_scope"),
        ("plan", {"canary": "five"}, "invalid_plan"),
    ],
)
def test_invalid_run_stops_with_a_reason(shop, other_operator, column, value, reason):
    dead_letter_messages(1)
    run_id = start_run(other_operator)
    state = RunState.PREPARING if column == "scope" else RunState.RUNNING
    RecoveryRun.objects.filter(pk=run_id).update(**{column: value, "state": state})

    dispatch_runs(AMPLE_SECONDS)

    run = runs.get_run(run_id)
    assert run.state == RunState.STOPPED
    assert run.stop_reason == reason


def test_failing_run_does_not_block_other_runs(shop, other_operator, monkeypatch):
    dead_letter_messages(1)
    broken, other = [services.prepare(user=other_operator, scope=ALL_LETTERS) for _ in range(2)]
    for run_id in (broken, other):
        services.start(user=other_operator, run_id=run_id, plan=SINGLE_BATCH)
    original = dispatcher._step_running

    def fail(run, plan, cache):
        if run.run_id == broken:
            raise RuntimeError("not today")
        return original(run, plan, cache)

    monkeypatch.setattr(dispatcher, "_step_running", fail)
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(other) == {"sent": 1}
    assert runs.get_run(broken).state == RunState.RUNNING
    monkeypatch.undo()
    shop.fix()

    run_to_completion(other)
    run_to_completion(broken)
    assert item_counts(broken) == {"skipped": 1}


@pytest.fixture
def rejecting_inbox(shop, sql):
    """Create a letter, then make every insert into the inbox fail with an error that is normally worth retrying."""
    dead_letter_messages(1)
    sql("""
        CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE serialization_failure; END $$;
        CREATE TRIGGER reject BEFORE INSERT ON wh_inbox FOR EACH ROW EXECUTE FUNCTION reject()
    """)
    yield
    sql("DROP FUNCTION reject CASCADE")


def test_run_that_keeps_failing_stops_and_leaves_its_letters_open(rejecting_inbox, other_operator):
    run_id = start_and_dispatch(other_operator)
    dispatch_runs(AMPLE_SECONDS)
    assert runs.get_run(run_id).state == RunState.RUNNING

    RecoveryRun.objects.update(failing_since=F("failing_since") - dispatcher.MAX_FAILING_TIME)
    dispatch_runs(AMPLE_SECONDS)

    run = runs.get_run(run_id)
    assert (run.state, run.stop_reason) == (RunState.STOPPED, "dispatch_failed")
    assert "OperationalError" in run.stop_message
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_successful_step_resets_the_failing_time(rejecting_inbox, other_operator, sql):
    run_id = start_and_dispatch(other_operator)
    assert runs.get_run(run_id).failing_since

    sql("DROP TRIGGER reject ON wh_inbox")
    dispatch_runs(AMPLE_SECONDS)

    assert runs.get_run(run_id).failing_since is None
    assert item_counts(run_id) == {"sent": 1}


def test_snapshot_timeout_stops_the_run(shop, other_operator, monkeypatch):
    dead_letter_messages(1)
    monkeypatch.setattr(snapshot, "TIMEOUT_SECONDS", 0.05)
    slow = snapshot._INSERT_ITEMS_SQL.replace("WITH letters", "WITH slow AS (SELECT pg_sleep(20)), letters", 1)
    monkeypatch.setattr(snapshot, "_INSERT_ITEMS_SQL", slow.replace("FROM numbered l", "FROM slow, numbered l"))
    run_id = services.prepare(user=other_operator, scope=ALL_LETTERS)

    assert runs.get_run(run_id).stop_reason == "snapshot_timeout"
    assert not RecoveryItem.objects.exists()


def test_oversized_run_is_rejected(shop, other_operator, monkeypatch):
    dead_letter_messages(3)
    monkeypatch.setattr(snapshot, "MAX_ITEMS", 2)
    run_id = services.prepare(user=other_operator, scope=ALL_LETTERS)

    assert runs.get_run(run_id).stop_reason == "too_many_letters"
    assert not RecoveryItem.objects.exists()


def test_stream_order_spans_fingerprints(shop, other_operator):
    dead_letter_messages(4, stream="order-7")
    group = FailureGroup.objects.create(group_id=uuid4())
    for n, letter in enumerate(DeadLetter.objects.all()):
        DeadLetter.objects.filter(pk=letter.pk).update(error_fingerprint=f"{n % 2:016}")
    for n in range(2):
        GroupFingerprint.objects.create(fingerprint=f"{n:016}", version=letter.error_fingerprint_version, group=group)

    run_id = services.prepare(user=other_operator, scope=Matching(filters=LetterFilter(group=str(group.pk))))

    items = RecoveryItem.objects.filter(run=run_id).order_by("position")
    rows = [json.loads(DeadLetter.objects.get(pk=item.dead_letter_id).envelope) for item in items]
    assert [row["event_data"] for row in rows] == [0, 1, 2, 3]


def test_item_counts_are_cached_between_steps(shop, other_operator, monkeypatch):
    dead_letter_messages(12)
    start_run(other_operator)
    monkeypatch.setattr(dispatcher, "MAX_ITEMS_PER_STEP", 2)
    monkeypatch.setattr(window, "COUNT_CACHE_SECONDS", 1000)
    loads = []
    load = ItemCounts.load
    monkeypatch.setattr(ItemCounts, "load", lambda *args: loads.append(1) or load(*args))

    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryItem.objects.filter(state="sent").count() == 12
    assert len(loads) == 2


@pytest.fixture
def unconfirmed_run():
    """A run whose five canaries are unconfirmed, and that has one more letter."""
    return create_run([create_letter() for _ in range(6)], states=[ItemState.REDELIVERED] * 5, state=RunState.RUNNING)


def test_canaries_that_fail_during_the_count_keep_their_places(unconfirmed_run):
    def fail_canaries_after_query(execute, sql, *args):
        result = execute(sql, *args)
        if not sql.startswith("UPDATE"):
            unconfirmed_run.items.filter(state=ItemState.REDELIVERED).update(state=ItemState.FAILED_AGAIN)
        return result

    with connection.execute_wrapper(fail_canaries_after_query):
        counts = ItemCounts.load(unconfirmed_run, Plan())

    assert counts.completed == 5
    assert counts.get_capacity(unconfirmed_run, Plan()) == 0


@pytest.mark.parametrize("queries_before", range(1, 5))
def test_last_item_in_flight_may_end_between_any_two_queries_of_the_count(queries_before):
    run = create_run([create_letter(), create_letter()], states=[ItemState.SENT], state=RunState.RUNNING)
    queries = []

    def end_item_after_query(execute, sql, *args):
        result = execute(sql, *args)
        queries.append(sql)
        if len(queries) == queries_before:
            run.items.filter(state=ItemState.SENT).update(state=ItemState.RECOVERED)
        return result

    with connection.execute_wrapper(end_item_after_query):
        counts = ItemCounts.load(run, Plan(canary=1))

    assert counts.in_flight == 1
    assert counts.extra == 0
    assert counts.next_extra_at is None


def test_canaries_that_fail_as_their_observation_ends_do_not_pass(unconfirmed_run):
    unconfirmed_run.items.filter(state=ItemState.REDELIVERED).update(state=ItemState.FAILED_AGAIN)

    dispatcher.end_canary(unconfirmed_run)

    assert not runs.get_run(unconfirmed_run.pk).has_passed_canary


def test_items_are_counted_only_as_far_as_the_plan_needs(shop, other_operator):
    dead_letter_messages(30)
    plan = Plan(canary=2, in_flight=4)
    run = RecoveryRun.objects.get(pk=start_run(other_operator, plan=plan))
    run.items.filter(position__lt=15).update(state="recovered")

    counts = ItemCounts.load(run, plan)

    assert (counts.waiting, counts.succeeded) == (4, plan.get_success_limit())
    assert counts.succeeded < 10


def test_another_dispatcher_invalidates_cached_counts(shop, other_operator, monkeypatch):
    dead_letter_messages(6)
    run_id = start_run(other_operator, plan=Plan(canary=0, in_flight=4))
    monkeypatch.setattr(dispatcher, "MAX_ITEMS_PER_STEP", 2)
    monkeypatch.setattr(window, "COUNT_CACHE_SECONDS", 1000)
    first_cache, second_cache = {}, {}

    for cache in (first_cache, first_cache, second_cache, first_cache, second_cache):
        dispatcher._dispatch_next([], cache)

    assert item_counts(run_id) == {"sent": 4, "waiting": 2}
