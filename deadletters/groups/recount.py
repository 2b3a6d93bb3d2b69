"""Repair the stored counts after rows were loaded or deleted without firing the triggers that count them.

Normally, triggers record each change as a delta row, and the periodic roll-up adds the deltas to the stored counts (see
`counts.sql` and `roll_up.sql` in `lifecycle/sql/groups/`). The statements here compare the counts with the actual rows,
and write the difference.
"""

from django.db import connection, transaction

from deadletters.groups import rollup

LOCK_TIMEOUT = "10s"

# Counts the letters, subtracts the recorded counts (including pending deltas), and inserts any difference as a delta.
# The view `deadletters_group_counters` has the recorded counts, and `n` is a number of letters.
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
# Makes the counts by source equal the sums of the counts by group. The roll-up applies each delta to both tables, so a
# delta cannot correct a difference between them. This statement therefore updates the counts directly.
_CORRECT_SOURCES = """
INSERT INTO deadletters_source_counts AS s (source_table, recovery_status, operator_disposition, n)
SELECT source_table, recovery_status, operator_disposition, sum(n)
  FROM (SELECT source_table, recovery_status, operator_disposition, n FROM deadletters_group_counts
        UNION ALL
        SELECT source_table, recovery_status, operator_disposition, -n FROM deadletters_source_counts) c
 GROUP BY 1, 2, 3 HAVING sum(n) <> 0 ORDER BY 1, 2, 3
ON CONFLICT (source_table, recovery_status, operator_disposition) DO UPDATE SET n = s.n + excluded.n
"""
# Like `_CORRECT_GROUPS`, for the number of letters of each subject.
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
# According to its counters, a queue has sent + returned - succeeded - dead_lettered - removed messages. "Returned"
# messages are those that a recovery has put back. If the queue's table has more rows than that, the difference is
# recorded as sent. If it has fewer, the difference is recorded as removed.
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

    Workers can keep running, because each statement compares rows and counts in one database snapshot. The numbers of
    past failures, which the trend charts show, are left unchanged.
    """
    corrected = correct_counts()
    rollup.roll_up()
    return corrected


def correct_counts() -> int:
    """Record corrections for all wrong counts, and return their number. Most take effect at the next roll-up."""
    corrected = 0
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT set_config('lock_timeout', %s, true)", [LOCK_TIMEOUT])
        # Two concurrent recounts would each record the same correction.
        cursor.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_recount'))")
        for statement in (_CORRECT_GROUPS, _CORRECT_SOURCES, _CORRECT_SUBJECTS, _CORRECT_QUEUES):
            cursor.execute(statement)
            corrected += cursor.rowcount
    return corrected
