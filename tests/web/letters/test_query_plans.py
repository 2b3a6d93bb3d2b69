"""The most frequent queries use their indexes."""

from datetime import timedelta
from uuid import UUID

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.base.filters import Cursor, LetterFilter, SubjectFilter
from deadletters.groups import rollup
from deadletters.groups.queries import recent
from deadletters.letters.queries import keyset, listing
from deadletters.letters.queries.rows import LIST_FIELDS
from deadletters.models import DeadLetter, FailureGroup
from deadletters.subjects import listing as subjects
from deadletters.subjects.queries import count_by_subject, get_subject_key
from deadletters.web.subjects import detail_queries
from tests.support.factories import NOON

pytestmark = [pytest.mark.slow, pytest.mark.query_budget, pytest.mark.django_db]

FILL = """
INSERT INTO wh_dead_letters (dead_letter_id, source_table, source_id, message_type, envelope, failure_reason,
                             attempts_when_dlq, generation, dead_lettered_at, recovery_status, recovered_at)
SELECT gen_random_uuid(), 'wh_inbox', gen_random_uuid(), 'type.' || n %% 50, '{}', n %% 90, 1, '',
       %s - n * interval '1 s',
       CASE n %% 100 WHEN 0 THEN 0 ELSE 3 END, %s
  FROM generate_series(1, 6000) n
"""
SUBJECTS = """
INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)
SELECT dead_letter_id, 0, 'order', dead_letter_id::text, deadletters_subject_key('order', dead_letter_id::text)
  FROM wh_dead_letters
"""


@pytest.fixture
def letters():
    """Create 6,000 letters of 50 types, of which 1% are open."""
    with connection.cursor() as cursor:
        cursor.execute(FILL, [NOON, NOON])
        cursor.execute("ANALYZE wh_dead_letters")
        cursor.execute(SUBJECTS)
        cursor.execute("ANALYZE deadletters_subjects")


def explain_page(filters):
    (matching,) = listing.get_querysets(filters, timezone.now())
    ordered = matching.filter(keyset.older_than(filters.after)).order_by(*keyset.ORDER)
    return ordered.only(*LIST_FIELDS)[:51].explain()


@pytest.mark.parametrize(
    ("filters", "index"),
    [
        (LetterFilter(), "wh_dead_letters_newest"),
        (LetterFilter(after=Cursor(at=NOON - timedelta(hours=1), id=UUID(int=5))), "wh_dead_letters_newest"),
        (LetterFilter(status="open"), "wh_dead_letters_by_status"),
        (LetterFilter(reason="validation_error"), "wh_dead_letters_by_reason"),
        (LetterFilter(source="billing"), "wh_dead_letters_by_source"),
        (LetterFilter(type="type.7"), "wh_dead_letters_by_type"),
        (LetterFilter(subject="order:42"), "deadletters_subjects_key"),
        (LetterFilter(q="0192f0c0-1111-7000-8000-00000000aaaa"), "deadletters_search_"),
    ],
    ids=["newest", "a later page", "state", "reason", "source", "type", "subject", "ID in a header"],
)
def test_page_query_uses_an_index(letters, filters, index):
    plan = explain_page(filters)

    assert index in plan
    assert "Seq Scan on wh_dead_letters" not in plan


def test_search_for_a_message_id_uses_its_index(letters):
    plan = explain_page(LetterFilter(q=str(DeadLetter.objects.first().source_id)))

    assert "wh_dead_letters_one_per_message" in plan
    assert "Seq Scan on wh_dead_letters" not in plan


def explain(sql):
    """Return the plan of captured SQL."""
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN {sql}")
        return "\n".join(line for (line,) in cursor.fetchall())


@pytest.fixture
def grouped(letters):
    """Spread the letters over 90 groups, and give about 300 of them a common subject."""
    with connection.cursor() as cursor:
        cursor.execute("UPDATE wh_dead_letters SET error_fingerprint = lpad(failure_reason || '', 16, '0')", [])
        cursor.execute(
            "INSERT INTO deadletters_subjects (dead_letter_id, position, type, id, subject_key)"
            " SELECT dead_letter_id, 1, 'customer', '7', deadletters_subject_key('customer', '7')"
            "   FROM wh_dead_letters WHERE failure_reason < 5"
        )
        rollup.roll_up()
        cursor.execute(
            "ANALYZE wh_dead_letters, deadletters_subjects, deadletters_subject_counts, deadletters_group_counts,"
            " deadletters_group_hours"
        )
        # The tables are too small for the planner to prefer an index, so only check that it can use one.
        for method in ("seqscan", "bitmapscan", "sort"):
            cursor.execute(f"SET LOCAL enable_{method} = off")


def test_group_page_query_needs_no_sort(grouped):
    group = FailureGroup.objects.first()

    plan = explain_page(LetterFilter(group=str(group.pk)))
    assert "wh_dead_letters_by_group" in plan
    assert "Sort" not in plan


@pytest.mark.parametrize(
    ("run_query", "index"),
    [
        (
            lambda: recent.get_recent_letters(LetterFilter(group=str(FailureGroup.objects.first().pk))),
            "wh_dead_letters_by_group",
        ),
        (lambda: detail_queries.get_letter_page("order", "x", None), "deadletters_subjects_key"),
        (lambda: subjects.get_page(SubjectFilter()), "deadletters_subjects_top"),
        (lambda: subjects.get_page(SubjectFilter(type="customer")), "deadletters_subjects_top_type"),
        (subjects.list_filter_types, "deadletters_subjects_top_type"),
        (lambda: count_by_subject([get_subject_key("customer", "7")]), "subject_counts_pkey"),
    ],
    ids=["letters of a group", "letters of a subject", "subjects", "subjects of a type", "types", "counts"],
)
def test_group_and_subject_queries_use_an_index(grouped, run_query, index):
    with CaptureQueriesContext(connection) as queries:
        run_query()

    plans = [
        explain(query["sql"]) for query in queries if not query["sql"].startswith("SELECT deadletters_subject_key")
    ]
    assert any(index in plan for plan in plans)
    assert not any("Seq Scan on wh_dead_letters" in plan for plan in plans)
    assert not any("Seq Scan on deadletters_subject_counts" in plan for plan in plans)
