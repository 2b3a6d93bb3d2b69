"""Letters that are inserted with SQL, for benchmarks that need many."""

from deadletters.models import RecoveryStatus
from tests.bench.harness import execute

TABLES = """wh_dead_letters, deadletters_occurrences, deadletters_subjects, deadletters_search_entries,
            deadletters_recovery_items, deadletters_recovery_runs, wh_inbox, wh_arrivals"""

# The IDs ascend like UUIDv7 values. The letters cycle through the given statuses.
INSERT_LETTERS = """
INSERT INTO wh_dead_letters (
       dead_letter_id, source_table, source_id, message_type, envelope, failure_reason, error_text, cause,
       attempts_when_dlq, delays_when_dlq, generation, error_fingerprint, error_fingerprint_version, recovery_status,
       recovered_at, next_recovery_at)
SELECT (lpad(to_hex(n), 12, '0') || left(md5(n::text), 20))::uuid, 'wh_inbox',
       (lpad(to_hex(n), 12, '0') || right(md5(n::text), 20))::uuid, 'bench.noop', jsonb_build_object('event_data', n),
       99, 'declined', 'attempts_exhausted', 10, 0, 'build-1', left(md5(mod(n, 50)::text), 16), 2, status,
       CASE WHEN status = 3 THEN now() END, CASE WHEN status = 0 THEN now() - interval '1 hour' * random() END
  FROM generate_series(1, %s) AS n, (SELECT %s::int[] AS statuses) given,
       LATERAL (SELECT statuses[1 + mod(n, cardinality(statuses))] AS status) chosen
"""
INSERT_OCCURRENCES = """
INSERT INTO deadletters_occurrences (
       dead_letter_id, number, generation, cause, failure_reason, error_text, attempts, error_fingerprint,
       error_fingerprint_version)
SELECT dead_letter_id, 1, generation, cause, failure_reason, error_text, 10, error_fingerprint, 2 FROM wh_dead_letters
"""


def create_letters(count: int, statuses: list[RecoveryStatus]) -> None:
    execute(f"TRUNCATE {TABLES} CASCADE")
    execute(INSERT_LETTERS, count, [status.value for status in statuses])
    execute(INSERT_OCCURRENCES)
    execute("VACUUM ANALYZE wh_dead_letters, deadletters_occurrences")
