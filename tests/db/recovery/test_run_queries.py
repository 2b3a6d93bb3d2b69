"""Reads of runs: what the list, the page of a run and the page of a letter are made of."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.filters import Cursor, ItemFilter, RunFilter
from deadletters.letters.queries import detail
from deadletters.models import FailureGroup, GroupFingerprint, ItemState, RecoveryItem, RecoveryRun, RunKind, RunState
from deadletters.models.reasons import ItemReason
from deadletters.recovery.queries import runs
from tests.support.factories import NOON, create_letter, create_run

pytestmark = pytest.mark.django_db

STATES = [ItemState.RECOVERED, ItemState.FAILED_AGAIN, ItemState.SENT, ItemState.SKIPPED]


def test_runs_are_listed_newest_first_with_their_letters_by_state():
    old, new = create_run([create_letter()]), create_run([create_letter() for _ in range(5)], states=STATES)

    page = runs.list_runs(RunFilter())

    assert [row.run.pk for row in page.rows] == [new.pk, old.pk]
    assert page.rows[0].totals == {
        "recovered": 1,
        "failed_again": 1,
        "sent": 1,
        "skipped": 1,
        "waiting": 1,
        "failed_differently": 0,
        "no_answer": 0,
    }
    assert page.next is None


def test_the_pages_of_the_list_show_every_run_once_at_equal_times_too():
    made = {create_run(created_at=NOON).pk for _ in range(30)}
    seen, filters = [], RunFilter(size=25)

    while filters is not None:
        page = runs.list_runs(filters)
        seen += [row.run.pk for row in page.rows]
        filters = RunFilter(size=25, after=page.next) if page.next else None

    assert len(seen) == 30
    assert set(seen) == made


@pytest.mark.parametrize(
    "filters",
    [
        RunFilter(state="paused"),
        RunFilter(kind="replay"),
        RunFilter(actor="vera"),
        RunFilter(group="00000000-0000-0000-0000-000000000007"),
    ],
    ids=["state", "kind", "actor", "group"],
)
def test_a_filter_leaves_the_others_out(filters):
    wanted = {"state": RunState.PAUSED, "kind": RunKind.REPLAY, "actor": "vera", "group": filters.group_id}
    named = {("group_id" if name == "group" else name): wanted[name] for name, _ in filters.terms.items()}
    found = create_run(**named)
    create_run(group_id=uuid4())

    assert [row.run.pk for row in runs.list_runs(filters).rows] == [found.pk]


def test_a_list_costs_the_same_however_many_runs_it_shows():
    def cost():
        with CaptureQueriesContext(connection) as queries:
            runs.list_runs(RunFilter())
        return len(queries)

    create_run([create_letter()])
    before = cost()
    for _ in range(5):
        create_run([create_letter()])

    assert cost() == before == 3


def test_the_letters_of_a_run_are_shown_in_its_order_whatever_their_state():
    letters = [create_letter() for _ in range(30)]
    run = create_run(letters, states=STATES)
    create_run(letters)

    first = runs.list_items(run.pk, ItemFilter(size=25))
    second = runs.list_items(run.pk, ItemFilter(size=25, after=first.next))

    shown = [item.dead_letter_id for item in (*first.rows, *second.rows)]
    assert shown == [letter.pk for letter in letters]
    assert second.next is None


def test_what_failed_comes_first_for_a_person_and_no_letter_is_lost_between_pages():
    run = create_run([create_letter() for _ in range(60)], states=[ItemState.WAITING] * 55 + STATES)
    shown, after = [], None
    while not shown or after:
        page = runs.list_items(run.pk, ItemFilter(size=25, after=after), failures_first=True)
        shown, after = [*shown, *page.rows], page.next

    assert [item.state for item in shown[:2]] == ["failed_again", "sent"]
    assert [(item.state, item.place) for item in shown] == sorted(
        ((item.state, item.place) for item in run.items.all()),
        key=lambda key: (runs.FAILURES_FIRST.index(key[0]), key[1]),
    )


def test_the_letters_of_one_state_are_shown_alone():
    run = create_run([create_letter() for _ in range(6)], states=STATES)

    assert [item.place for item in runs.list_items(run.pk, ItemFilter(state="failed_again")).rows] == [1]


def test_why_letters_ended_is_counted():
    run = create_run([create_letter() for _ in range(4)], states=[ItemState.SKIPPED] * 3)
    RecoveryItem.objects.filter(place__in=[0, 1]).update(reason="changed")
    RecoveryItem.objects.filter(place=2).update(reason="held")

    assert runs.count_reasons(run.pk) == [
        ("skipped", ItemReason.CHANGED.label, 2),
        ("skipped", ItemReason.HELD.label, 1),
    ]


def test_when_somebody_else_recovered_each_makes_no_reasons_of_one():
    run = create_run([create_letter() for _ in range(3)], states=[ItemState.SKIPPED] * 3)
    RecoveryItem.objects.update(reason="recovered", reason_params={"user": "vera"})

    assert runs.count_reasons(run.pk) == [("skipped", ItemReason.RECOVERED.label % {"user": "vera"}, 3)]


def test_letters_of_the_run_that_died_again_are_no_newcomers():
    letters = [create_letter(message_type="a.A") for _ in range(3)]
    run = create_run(letters[:2], scope={"filter": {"type": "a.A"}}, snapshot_at=NOON - timedelta(days=1))

    assert runs.count_new_matches(run) == 1


def test_the_runs_of_a_letter_are_known_newest_first():
    letter = create_letter()
    first, second = create_run([letter, create_letter()]), create_run([letter])

    assert [item.run_id for item in detail.get_records(letter).items] == [second.pk, first.pk]
    assert detail.get_records(create_letter()).items == []


def test_there_is_no_such_run():
    with pytest.raises(RecoveryRun.DoesNotExist):
        runs.get_run(uuid4())


@pytest.mark.parametrize(
    ("read", "index"),
    [
        (lambda run: runs.list_runs(RunFilter()), "deadletters_runs_newest"),
        (lambda run: runs.list_runs(RunFilter(after=Cursor(at=NOON, id=run.pk))), "deadletters_runs_newest"),
        (lambda run: runs.list_runs(RunFilter(group=str(uuid4()))), "deadletters_runs_group"),
        (lambda run: runs.list_items(run.pk, ItemFilter()), "deadletters_items_state"),
        (lambda run: runs.list_items(run.pk, ItemFilter(), failures_first=True), "deadletters_items_state"),
        (lambda run: runs.list_items(run.pk, ItemFilter(state="sent")), "deadletters_items_state"),
        (lambda run: runs.count_items(run.pk), "deadletters_items_state"),
    ],
    ids=["list", "a later page", "of a group", "letters", "what failed first", "of a state", "totals"],
)
def test_reads_use_their_indexes(read, index):
    run = create_run([create_letter() for _ in range(3)])
    with connection.cursor() as cursor:
        for way in ("seqscan", "bitmapscan", "sort"):
            cursor.execute(f"SET LOCAL enable_{way} = off")

    with CaptureQueriesContext(connection) as queries:
        read(run)

    assert any(index in plan_of(query["sql"]) for query in queries)


def plan_of(sql):
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {sql}")
        return "\n".join(line for (line,) in cursor.fetchall())


def test_runs_on_letters_of_a_group_that_are_of_no_group_are_found_by_their_faults():
    group = FailureGroup.objects.create(group_id=uuid4(), title="Torn")
    GroupFingerprint.objects.create(fingerprint="0" * 16, version=2, group=group)
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO deadletters_recovery_runs (run_id, kind, state, scope, plan, actor, created_at, finished_at, fingerprints)"
            " SELECT gen_random_uuid(), 'schedule', 'finished', '{}', '{}', 'schedule', now() - n * interval '1 min',"
            "        now(), ARRAY[lpad(to_hex(n), 16, '0')] FROM generate_series(1, 20000) n"
        )
        cursor.execute("SELECT gin_clean_pending_list('deadletters_runs_fingerprints')")  # as vacuum does
        cursor.execute("ANALYZE deadletters_recovery_runs")
        limits = {"runs": runs.MAX_GROUP_RUNS, "items": runs.MAX_SCANNED_ITEMS, "fingerprints": 50, "group": group.pk}
        cursor.execute("EXPLAIN " + runs._GROUP_RUNS_SQL, limits)
        plan = "\n".join(line for (line,) in cursor.fetchall())

    assert "deadletters_runs_fingerprints" in plan
