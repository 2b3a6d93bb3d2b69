"""Queries for the run list and the run detail page."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.base.filters import Cursor, ItemFilter, RunFilter
from deadletters.letters.queries import detail
from deadletters.models import FailureGroup, GroupFingerprint, ItemState, RecoveryItem, RunKind, RunState
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery.queries import runs
from tests.support.factories import NOON, create_letter, create_run
from tests.support.isolation import fresh_tables

pytestmark = pytest.mark.django_db

STATES = [ItemState.RECOVERED, ItemState.FAILED_AGAIN, ItemState.SENT, ItemState.SKIPPED]


def test_runs_are_listed_newest_first_with_totals():
    old, new = create_run([create_letter()]), create_run([create_letter() for _ in range(5)], states=STATES)

    page = runs.list_runs(RunFilter())

    assert [row.run.pk for row in page.rows] == [new.pk, old.pk]
    assert page.rows[0].totals == {
        "recovered": 1,
        "failed_again": 1,
        "sent": 1,
        "skipped": 1,
        "waiting": 1,
        "redelivered": 0,
        "failed_differently": 0,
        "timed_out": 0,
    }
    assert page.next is None


def test_pagination_handles_equal_timestamps():
    created = {create_run(created_at=NOON).pk for _ in range(30)}
    seen, filters = [], RunFilter(size=25)

    while filters is not None:
        page = runs.list_runs(filters)
        seen += [row.run.pk for row in page.rows]
        filters = RunFilter(size=25, after=page.next) if page.next else None

    assert len(seen) == 30
    assert set(seen) == created


@pytest.mark.parametrize(
    "filters",
    [
        RunFilter(state="paused"),
        RunFilter(kind="build_retry"),
        RunFilter(actor="vera"),
        RunFilter(group="00000000-0000-0000-0000-000000000007"),
    ],
    ids=["state", "kind", "actor", "group"],
)
def test_run_filters(filters):
    values = {"state": RunState.PAUSED, "kind": RunKind.BUILD_RETRY, "actor": "vera", "group": filters.group_id}
    fields = {("group_id" if name == "group" else name): values[name] for name, _ in filters.terms.items()}
    matching = create_run(**fields)
    create_run(group_id=uuid4())

    assert [row.run.pk for row in runs.list_runs(filters).rows] == [matching.pk]


def test_list_query_count_is_constant():
    def count_queries():
        with CaptureQueriesContext(connection) as queries:
            runs.list_runs(RunFilter())
        return len(queries)

    create_run([create_letter()])
    before = count_queries()
    for _ in range(5):
        create_run([create_letter()])

    assert count_queries() == before == 3


def test_items_are_listed_in_queue_order():
    letters = [create_letter() for _ in range(30)]
    run = create_run(letters, states=STATES)
    create_run(letters)

    first = runs.list_items(run.pk, ItemFilter(size=25))
    second = runs.list_items(run.pk, ItemFilter(size=25, after=first.next))

    listed = [item.dead_letter_id for item in (*first.rows, *second.rows)]
    assert listed == [letter.pk for letter in letters]
    assert second.next is None


def test_failures_first_order_is_stable_across_pages():
    run = create_run([create_letter() for _ in range(60)], states=[ItemState.WAITING] * 55 + STATES)
    listed, after = [], None
    while not listed or after:
        page = runs.list_items(run.pk, ItemFilter(size=25, after=after), failures_first=True)
        listed, after = [*listed, *page.rows], page.next

    assert [item.state for item in listed[:2]] == ["failed_again", "sent"]
    assert [(item.state, item.position) for item in listed] == sorted(
        ((item.state, item.position) for item in run.items.all()),
        key=lambda key: (runs.FAILURES_FIRST.index(key[0]), key[1]),
    )


def test_items_can_be_filtered_by_state():
    run = create_run([create_letter() for _ in range(6)], states=STATES)

    assert [item.position for item in runs.list_items(run.pk, ItemFilter(state="failed_again")).rows] == [1]


def test_reasons_are_counted():
    run = create_run([create_letter() for _ in range(4)], states=[ItemState.SKIPPED] * 3)
    RecoveryItem.objects.filter(position__in=[0, 1]).update(reason="changed")
    RecoveryItem.objects.filter(position=2).update(reason="held")

    assert runs.count_reasons(run.pk) == [
        ("skipped", ItemReason.CHANGED.label, 2),
        ("skipped", "the letter or its group was held", 1),
    ]


def test_reasons_with_equal_parameters_are_merged():
    run = create_run([create_letter() for _ in range(3)], states=[ItemState.SKIPPED] * 3)
    RecoveryItem.objects.update(reason="recovered", reason_params={"user": "vera"})

    assert runs.count_reasons(run.pk) == [("skipped", ItemReason.RECOVERED.label % {"user": "vera"}, 3)]


def test_new_matches_exclude_letters_of_the_run():
    letters = [create_letter(message_type="a.A") for _ in range(3)]
    run = create_run(letters[:2], scope={"filter": {"type": "a.A"}}, snapshot_at=NOON - timedelta(days=1))

    assert runs.count_new_matches(run) == 1


def test_runs_of_a_letter_are_listed_newest_first():
    letter = create_letter()
    first, second = create_run([letter, create_letter()]), create_run([letter])

    assert [item.run_id for item in detail.get_records(letter).items] == [second.pk, first.pk]
    assert detail.get_records(create_letter()).items == []


@pytest.mark.parametrize(
    ("run_query", "index"),
    [
        (lambda run: runs.list_runs(RunFilter()), "deadletters_runs_newest"),
        (lambda run: runs.list_runs(RunFilter(after=Cursor(at=NOON, id=run.pk))), "deadletters_runs_newest"),
        (lambda run: runs.list_runs(RunFilter(group=str(uuid4()))), "deadletters_runs_group"),
        (lambda run: runs.list_items(run.pk, ItemFilter()), "deadletters_items_state"),
        (lambda run: runs.list_items(run.pk, ItemFilter(), failures_first=True), "deadletters_items_state"),
        (lambda run: runs.list_items(run.pk, ItemFilter(state="sent")), "deadletters_items_state"),
        (lambda run: runs.count_items(run.pk), "deadletters_items_state"),
    ],
    ids=["list", "a later page", "of a group", "letters", "failures first", "of a state", "totals"],
)
def test_queries_use_indexes(run_query, index):
    with fresh_tables("wh_dead_letters", "deadletters_recovery_runs", "deadletters_recovery_items"):
        run = create_run([create_letter() for _ in range(3)])
    with connection.cursor() as cursor:
        for method in ("seqscan", "bitmapscan", "sort"):
            cursor.execute(f"SET LOCAL enable_{method} = off")

    with CaptureQueriesContext(connection) as queries:
        run_query(run)

    assert any(index in explain(query["sql"]) for query in queries)


def explain(sql):
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {sql}")
        return "\n".join(line for (line,) in cursor.fetchall())


@pytest.mark.slow
@pytest.mark.query_budget
def test_group_runs_use_the_fingerprint_index():
    group = FailureGroup.objects.create(group_id=uuid4(), title="Torn")
    GroupFingerprint.objects.create(fingerprint="0" * 16, version=2, group=group)
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO deadletters_recovery_runs (run_id, kind, state, scope, plan, actor,"
            " created_at, finished_at, fingerprints)"
            " SELECT gen_random_uuid(), 'schedule', 'finished', '{}', '{}', 'schedule', now() - n * interval '1 min',"
            "        now(), ARRAY[lpad(to_hex(n), 16, '0')] FROM generate_series(1, 20000) n"
        )
        cursor.execute("SELECT gin_clean_pending_list('deadletters_runs_fingerprints')")  # as vacuum does
        cursor.execute("ANALYZE deadletters_recovery_runs")
        limits = {"runs": runs.MAX_GROUP_RUNS, "items": runs.MAX_SCANNED_ITEMS, "fingerprints": 50, "group": group.pk}
        cursor.execute("EXPLAIN " + runs._GROUP_RUNS_SQL, limits | {"group_ids": [group.pk]})
        plan = "\n".join(line for (line,) in cursor.fetchall())

    assert "deadletters_runs_fingerprints" in plan
