"""The `seed_dead_letters` command."""

from datetime import UTC, datetime
from io import StringIO
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from deadletters.models import DeadLetter, Disposition, FailureGroup, RecoveryStatus
from deadletters.parsing.fingerprints import compute_fingerprint
from deadletters.standalone.demo.seeding import loading
from deadletters.standalone.demo.seeding.edge_cases import build_edge_case_bodies
from deadletters.standalone.demo.seeding.groups import build_groups
from queues.core.outcomes import Cause, FailureReason
from queues.models import Source
from queues.stats import get_stats

pytestmark = pytest.mark.django_db

COUNT, GROUPS = 1_200, 60
UNTIL = "2026-05-01T12:00:00+00:00"


def seed(**options: Any) -> str:
    out = StringIO()
    arguments = {"count": COUNT, "groups": GROUPS, "until": datetime.fromisoformat(UNTIL), **options}
    call_command("seed_dead_letters", stdout=out, **arguments)
    return out.getvalue()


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


@pytest.mark.slow
def test_letters_are_reproducible() -> None:
    seed()
    first = digest()
    wipe()

    seed()

    assert digest() == first
    assert first[0][0] == COUNT


@pytest.mark.slow
def test_different_seed_adds_letters() -> None:
    seed()
    seed(seed=2, add=True)

    assert DeadLetter.objects.count() == 2 * COUNT


def test_counters_match_recount() -> None:
    seed()

    counted = fetch_all(
        "SELECT fingerprint, version::integer, source_table, recovery_status::integer, operator_disposition::integer,"
        " n FROM deadletters_group_counts WHERE n <> 0"
    )
    recounted = fetch_all(
        "SELECT error_fingerprint, error_fingerprint_version::integer, source_table, recovery_status,"
        " operator_disposition, count(*) FROM wh_dead_letters GROUP BY 1, 2, 3, 4, 5"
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


@pytest.mark.slow
def test_groups_are_titled_and_triaged() -> None:
    seed()

    assert FailureGroup.objects.count() == GROUPS
    assert not FailureGroup.objects.filter(title="").exists()
    assert {"new", "held", "fixed", "resolved"} <= set(FailureGroup.objects.values_list("state", flat=True))


def test_fingerprints_match_error_texts() -> None:
    seed()

    for letter in DeadLetter.objects.filter(error_fingerprint_version__gte=2).defer("envelope"):
        expected = compute_fingerprint(letter.error_text, cause=letter.cause or "", reason=letter.failure_reason)
        assert expected.value == letter.error_fingerprint, letter.error_text


def test_group_fingerprints_are_distinct() -> None:
    fingerprints = [sample.fingerprint for sample in build_groups(2_000, seed=1) if sample.fingerprint]

    assert len(set(fingerprints)) == len(fingerprints) == 1_999


@pytest.mark.slow
def test_edge_cases_are_included() -> None:
    seed()

    assert DeadLetter.objects.filter(error_text=None).exists()
    assert DeadLetter.objects.filter(error_text="").exists()
    assert DeadLetter.objects.filter(error_text__contains="<script>").exists()
    assert max(map(len, DeadLetter.objects.exclude(error_text=None).values_list("error_text", flat=True))) > 15_000
    assert DeadLetter.objects.exclude(envelope_raw=None).exists()
    assert len(build_edge_case_bodies()) > 15


@pytest.mark.slow
def test_columns_match_source() -> None:
    seed()

    outbox = DeadLetter.objects.filter(source_table=Source.OUTBOX)
    assert outbox.exists()
    assert not outbox.filter(destination=None).exists()
    perspectives = DeadLetter.objects.filter(source_table=Source.PERSPECTIVE)
    assert perspectives.exists()
    assert not perspectives.filter(perspective_name=None).exists()
    assert not perspectives.filter(stream_id=None).exists()
    inbox = DeadLetter.objects.filter(source_table=Source.INBOX)
    assert not inbox.exclude(destination=None, perspective_name=None).exists()


@pytest.mark.slow
def test_last_occurrence_matches_letter() -> None:
    seed()

    assert fetch_all(
        "SELECT count(*) FROM wh_dead_letters l WHERE l.occurrence_count <>"
        " (SELECT count(*) FROM deadletters_occurrences d"
        " WHERE d.dead_letter_id = l.dead_letter_id) OR NOT EXISTS (SELECT FROM deadletters_occurrences d"
        " WHERE d.dead_letter_id = l.dead_letter_id AND d.number = l.occurrence_count"
        " AND d.dead_lettered_at = l.dead_lettered_at AND d.error_text IS NOT DISTINCT FROM l.error_text)"
    ) == [(0,)]


@pytest.mark.slow
def test_recovering_letters_have_queued_messages() -> None:
    seed()

    waiting = fetch_all(
        "SELECT dead_letter_id FROM wh_inbox UNION ALL SELECT dead_letter_id FROM wh_outbox"
        " UNION ALL SELECT dead_letter_id FROM wh_perspective_events"
    )
    recovering = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERING)
    assert sorted(row[0] for row in waiting) == sorted(recovering.values_list("dead_letter_id", flat=True))
    assert waiting


@pytest.mark.slow
def test_letters_span_thirty_days() -> None:
    seed()

    until = datetime(2026, 5, 1, 12, tzinfo=UTC)
    times = distinct_values("dead_lettered_at")
    assert max(times) <= until
    assert (until - min(times)).days in (29, 30)
    assert len(distinct_values("generation")) == len(loading.BUILDS)


def test_existing_letters_require_add_option() -> None:
    seed()

    with pytest.raises(CommandError, match="--add"):
        seed()
    with pytest.raises(CommandError, match="--seed"):
        seed(add=True)
    assert DeadLetter.objects.count() == COUNT


def test_invalid_arguments_are_rejected() -> None:
    for bad in ({"groups": 3}, {"count": 50}, {"seed": -1}, {"subjects": 0}):
        with pytest.raises(CommandError):
            seed(**bad)


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_parallel_load_matches_serial_load(monkeypatch: pytest.MonkeyPatch) -> None:
    seed()
    serial = digest()
    wipe()
    monkeypatch.setattr(loading, "BATCH_SIZE", 250)

    output = seed()

    assert digest() == serial
    assert f"{COUNT:,} letters, " in output
