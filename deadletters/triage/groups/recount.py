"""Repair the counts after rows were loaded or removed without their triggers. See `counts.sql`."""

from django.db import connection, transaction

from deadletters.triage.groups import rollup

LOCK_TIMEOUT = "10s"

# Each statement appends the difference between the actual and the recorded counts, for the roll-up to apply.
_CORRECT_GROUPS = """
INSERT INTO deadletters_group_deltas (fingerprint, version, source_table, recovery_status, operator_disposition,
                                      is_scheduled, n, seen_at)
SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, sum(n),
       CASE WHEN sum(n) > 0 THEN max(seen_at) END
  FROM (SELECT fingerprint, version, source_table, recovery_status, operator_disposition, is_scheduled, -n AS n,
               NULL AS seen_at
          FROM deadletters_group_counters
        UNION ALL
        SELECT error_fingerprint, error_fingerprint_version, source_table, recovery_status, operator_disposition,
               next_recovery_at IS NOT NULL, 1, dead_lettered_at
          FROM wh_dead_letters) c
 GROUP BY 1, 2, 3, 4, 5, 6 HAVING sum(n) <> 0
"""
# The roll-up changes both of these tables alike, so a delta cannot correct a difference between them.
_CORRECT_SOURCES = """
INSERT INTO deadletters_source_counts AS s (source_table, recovery_status, operator_disposition, n)
SELECT source_table, recovery_status, operator_disposition, sum(n)
  FROM (SELECT source_table, recovery_status, operator_disposition, n FROM deadletters_group_counts
        UNION ALL
        SELECT source_table, recovery_status, operator_disposition, -n FROM deadletters_source_counts) c
 GROUP BY 1, 2, 3 HAVING sum(n) <> 0 ORDER BY 1, 2, 3
ON CONFLICT (source_table, recovery_status, operator_disposition) DO UPDATE SET n = s.n + excluded.n
"""
_CORRECT_SUBJECTS = """
INSERT INTO deadletters_subject_deltas (subject_key, recovery_status, subject_type, subject_id, n, seen_at)
SELECT subject_key, recovery_status, min(type), min(id), sum(n), max(seen_at)
  FROM (SELECT subject_key, recovery_status, type, id, -n AS n, last_seen_at AS seen_at FROM deadletters_subject_counts
        UNION ALL
        SELECT subject_key, recovery_status, subject_type, subject_id, -n, seen_at FROM deadletters_subject_deltas
        UNION ALL
        SELECT s.subject_key, l.recovery_status, s.type, s.id, 1, l.dead_lettered_at
          FROM deadletters_subjects s JOIN wh_dead_letters l USING (dead_letter_id)) c
 GROUP BY 1, 2 HAVING sum(n) <> 0
"""
_CORRECT_QUEUES = """
INSERT INTO queues_counter_deltas (source, sent, removed)
SELECT source, greatest(sum(n), 0), greatest(-sum(n), 0)
  FROM (SELECT source, succeeded + dead_lettered + removed - sent - returned AS n FROM queues_source_counters()
        UNION ALL SELECT 'wh_inbox', count(*) FROM wh_inbox
        UNION ALL SELECT 'wh_outbox', count(*) FROM wh_outbox
        UNION ALL SELECT 'wh_perspective_events', count(*) FROM wh_perspective_events) c
 GROUP BY 1 HAVING sum(n) <> 0
"""


def recount() -> int:
    """Make the counts of groups, subjects and queues match their rows, and return the number of corrected counts.

    Workers can keep running: each statement compares rows and counts in one snapshot. Trends are history and are
    left unchanged.
    """
    corrected = correct_counts()
    rollup.roll_up()
    return corrected


def correct_counts() -> int:
    """Like `recount`, but leave the corrections to the next roll-up."""
    corrected = 0
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT set_config('lock_timeout', %s, true)", [LOCK_TIMEOUT])
        cursor.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_recount'))")  # Two would correct twice.
        for statement in (_CORRECT_GROUPS, _CORRECT_SOURCES, _CORRECT_SUBJECTS, _CORRECT_QUEUES):
            cursor.execute(statement)
            corrected += cursor.rowcount
    return corrected
