"""What a stepper does with runs: what it collects, how fast it sends, and what keeps it from none of them."""

import json
from uuid import uuid4

import pytest

from deadletters.audit.log import Actor
from deadletters.filters import LetterFilter
from deadletters.filters.selection import Letters, Matching
from deadletters.letters.services import recover
from deadletters.letters.services.transitions import RecoverResult
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupFingerprint,
    RecoveryItem,
    RecoveryRun,
    RunKind,
    RunState,
)
from deadletters.recovery import dispatcher, services, snapshot
from deadletters.recovery.dispatcher import ItemCounts, dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs as reading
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


def test_the_machine_needs_nobody_to_start_its_runs(shop):
    dead_letter_messages(2)
    shop.fix()
    letters = list(DeadLetter.objects.values_list("pk", flat=True))
    run_id = services.start_automatic(
        kind=RunKind.SCHEDULE, scope=Letters(ids=letters), plan=SINGLE_BATCH, by=Actor(name="schedule")
    )

    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 2}
    assert set(DeadLetter.objects.values_list("recovery_attempts", flat=True)) == {1}


def test_the_rate_bounds_what_is_sent(shop, olga):
    dead_letter_messages(5)
    run_id = start_run(olga, plan=Plan(canary=0, rate=0.001))
    for _ in range(5):
        dispatch_runs(5)

    assert reading.count_items(run_id)["sent"] == 1
    RecoveryRun.objects.filter(pk=run_id).update(rate_refilled_at="2000-01-01T00:00Z", rate_tokens=0)
    dispatch_runs(5)
    assert reading.count_items(run_id)["sent"] == 2


def test_letters_of_a_filter_beyond_the_newest_are_not_left_out(shop, olga, monkeypatch):
    dead_letter_messages(8)
    monkeypatch.setattr("deadletters.letters.queries.listing.SCAN_LIMIT", 3)
    run_id = services.prepare(user=olga, scope=Matching(filters=LetterFilter(cause="attempts_exhausted")))
    assert reading.get_run(run_id).snapshot_size == 8


def test_a_single_recovery_and_a_run_send_a_message_once(shop, olga):
    dead_letter_messages(1)
    shop.fix()
    run_id = start_and_dispatch(olga)
    again = recover(dead_letter_id=DeadLetter.objects.get().pk, user=olga)

    assert again.result is RecoverResult.RECOVERING
    assert again.by == "olga"
    run_to_completion(run_id)
    assert shop.ran == [0]


@pytest.mark.parametrize(
    ("column", "value", "said"),
    [
        ("scope", {"everything": True}, "invalid_scope"),
        ("scope", {"letters": ["no id"]}, "invalid_scope"),
        ("scope", {"filter": {"colour": "red"}}, "invalid_scope"),
        ("plan", {"canary": "five"}, "invalid_plan"),
    ],
)
def test_a_run_that_nobody_understands_ends_and_says_why(shop, olga, column, value, said):
    dead_letter_messages(1)
    run_id = start_run(olga)
    state = RunState.FREEZING if column == "scope" else RunState.RUNNING
    RecoveryRun.objects.filter(pk=run_id).update(**{column: value, "state": state})

    dispatch_runs(5)

    run = reading.get_run(run_id)
    assert run.state == RunState.STOPPED
    assert run.stop_reason == said


def test_a_run_that_cannot_be_stepped_does_not_keep_the_others(shop, olga, monkeypatch):
    dead_letter_messages(1)
    broken, other = [services.prepare(user=olga, scope=ALL_LETTERS) for _ in range(2)]
    for run_id in (broken, other):
        services.start(user=olga, run_id=run_id, plan=SINGLE_BATCH)
    go_on = dispatcher._step_running

    def fail(run, plan, counts):
        if run.run_id == broken:
            raise RuntimeError("not today")
        return go_on(run, plan, counts)

    monkeypatch.setattr(dispatcher, "_step_running", fail)
    dispatch_runs(5)
    assert item_counts(other) == {"sent": 1}
    assert reading.get_run(broken).state == RunState.RUNNING
    monkeypatch.undo()
    shop.fix()

    run_to_completion(other)
    run_to_completion(broken)
    assert item_counts(broken) == {"skipped": 1}


def test_a_scope_that_takes_too_long_to_collect_ends_the_run(shop, olga, monkeypatch):
    dead_letter_messages(1)
    monkeypatch.setattr(snapshot, "TIMEOUT_SECONDS", 0.05)
    slow = snapshot._INSERT_ITEMS_SQL.replace("WITH letters", "WITH slow AS (SELECT pg_sleep(20)), letters", 1)
    monkeypatch.setattr(snapshot, "_INSERT_ITEMS_SQL", slow.replace("FROM numbered l", "FROM slow, numbered l"))
    run_id = services.prepare(user=olga, scope=ALL_LETTERS)

    assert reading.get_run(run_id).stop_reason == "snapshot_timeout"
    assert not RecoveryItem.objects.exists()


def test_more_letters_than_a_run_may_have_are_refused_whole(shop, olga, monkeypatch):
    dead_letter_messages(3)
    monkeypatch.setattr(snapshot, "MAX_ITEMS", 2)
    run_id = services.prepare(user=olga, scope=ALL_LETTERS)

    assert reading.get_run(run_id).stop_reason == "too_many_letters"
    assert not RecoveryItem.objects.exists()


def test_a_group_of_several_fingerprints_is_one_run_in_the_order_of_its_streams(shop, olga):
    dead_letter_messages(4, stream="order-7")
    group = FailureGroup.objects.create(group_id=uuid4())
    for n, letter in enumerate(DeadLetter.objects.all()):
        DeadLetter.objects.filter(pk=letter.pk).update(error_fingerprint=f"{n % 2:016}")
    for n in range(2):
        GroupFingerprint.objects.create(fingerprint=f"{n:016}", version=2, group=group)

    run_id = services.prepare(user=olga, scope=Matching(filters=LetterFilter(group=str(group.pk))))

    items = RecoveryItem.objects.filter(run=run_id).order_by("place")
    rows = [json.loads(DeadLetter.objects.get(pk=item.dead_letter_id).envelope) for item in items]
    assert [row["event_data"] for row in rows] == [0, 1, 2, 3]


def test_a_run_is_not_counted_for_each_batch_that_it_sends(shop, olga, monkeypatch):
    dead_letter_messages(12)
    start_run(olga)
    monkeypatch.setattr(dispatcher, "STEP_ITEMS", 2)
    monkeypatch.setattr(dispatcher, "COUNT_CACHE_SECONDS", 1000)
    counted = []
    load = ItemCounts.load
    monkeypatch.setattr(ItemCounts, "load", lambda run: counted.append(1) or load(run))

    dispatch_runs(60)

    assert RecoveryItem.objects.filter(state="sent").count() == 12
    assert len(counted) == 2


def test_what_another_stepper_sent_is_counted_before_more_is_sent(shop, olga, monkeypatch):
    dead_letter_messages(6)
    run_id = start_run(olga, plan=Plan(canary=0, in_flight=4))
    monkeypatch.setattr(dispatcher, "STEP_ITEMS", 2)
    monkeypatch.setattr(dispatcher, "COUNT_CACHE_SECONDS", 1000)
    mine, others = {}, {}

    for counts in (mine, mine, others, mine, others):
        dispatcher._dispatch_next(set(), counts)

    assert item_counts(run_id) == {"sent": 4, "waiting": 2}
