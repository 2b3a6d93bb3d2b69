"""The benchmarks' sample letters are varied and consistent with the counters."""

from datetime import UTC, datetime
from typing import Any

import pytest
from django.db import connection

from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from queues.core.outcomes import Cause, FailureReason
from queues.maintenance.stats import get_stats
from queues.models import Source
from tests.support.seeding import loading, seed_letters

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

COUNT, GROUPS = 1_200, 60


def seed() -> None:
    seed_letters(count=COUNT, groups=GROUPS, until=datetime(2026, 5, 1, 12, tzinfo=UTC))


def fetch_all(statement: str) -> list[tuple[Any, ...]]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall()


def digest() -> list[tuple[Any, ...]]:
    """Return a row count and checksum for each seeded table, ignoring generated ids."""
    return [
        fetch_all(f"SELECT count(*), md5(string_agg({expression}, ' ' ORDER BY {key})) FROM {table} t")[0]
        for table, expression, key in (
            ("wh_dead_letters", "t::text", "dead_letter_id"),
            ("deadletters_occurrences", "(to_jsonb(t) - 'id')::text", "dead_letter_id, number"),
            ("deadletters_subjects", "t::text", "dead_letter_id, position"),
        )
    ]


def wipe() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        cursor.execute(
            "TRUNCATE wh_inbox, wh_outbox, wh_perspective_events, wh_dead_letters, deadletters_occurrences,"
            " deadletters_subjects CASCADE"
        )


def distinct_values(column: str) -> set[Any]:
    return set(DeadLetter.objects.values_list(column, flat=True))


def test_letters_cover_every_choice() -> None:
    seed()

    assert distinct_values("recovery_status") == set(RecoveryStatus.values) - {RecoveryStatus.REDELIVERED}
    assert distinct_values("operator_disposition") == set(Disposition.values)
    assert distinct_values("cause") == {str(cause) for cause in Cause}
    assert distinct_values("failure_reason") == {int(reason) for reason in FailureReason}
    assert distinct_values("source_table") == set(Source.values)
    assert distinct_values("occurrence_count") == {1, 2, 3, 4, 5}


def test_counters_match_recount() -> None:
    seed()

    counted = fetch_all(
        "SELECT fingerprint, version::integer, source_table, recovery_status::integer, operator_disposition::integer,"
        " is_scheduled, n FROM deadletters_group_counts WHERE n <> 0"
    )
    recounted = fetch_all(
        "SELECT error_fingerprint, error_fingerprint_version::integer, source_table, recovery_status,"
        " operator_disposition, next_recovery_at IS NOT NULL, count(*) FROM wh_dead_letters GROUP BY 1, 2, 3, 4, 5, 6"
    )
    assert sorted(counted) == sorted(recounted)
    assert sum(row[-1] for row in counted) == COUNT
    subjects = fetch_all("SELECT subject_key, recovery_status::integer, n FROM deadletters_subject_counts WHERE n <> 0")
    recounted_subjects = fetch_all(
        "SELECT s.subject_key, l.recovery_status, count(*) FROM deadletters_subjects s"
        " JOIN wh_dead_letters l USING (dead_letter_id) GROUP BY 1, 2"
    )
    assert sorted(subjects) == sorted(recounted_subjects)
    assert fetch_all(
        "SELECT count(*) FROM deadletters_group_deltas UNION ALL SELECT count(*) FROM deadletters_subject_deltas"
    ) == [(0,), (0,)]


def test_queue_counters_match_letters() -> None:
    seed()
    dead = dict(
        fetch_all(
            "SELECT source_table, count(*) FROM wh_dead_letters WHERE recovery_status NOT IN (1, 3)"
            " AND source_table <> 'broker' GROUP BY source_table"
        )
    )

    sources = get_stats().sources
    assert {source.source: source.counters.dead_lettered - source.counters.returned for source in sources} == dead
    assert [source.adds_up for source in sources] == [True] * 3
    assert sum(source.counters.depth for source in sources) > 0


@pytest.mark.django_db(transaction=True)
def test_parallel_load_matches_serial_load(monkeypatch: pytest.MonkeyPatch) -> None:
    seed()
    serial = digest()
    wipe()
    monkeypatch.setattr(loading, "BATCH_SIZE", 250)

    seed()

    assert digest() == serial
