"""Hold the letters that only a mute, a resolution or a waiting run keeps from being sent, before those effects end.

The statements call no SQL functions of ours. In doubt, as for an error that no worker has parsed, a letter is held.
"""

from django.db import migrations

from queues.sql import RunPostgreSQL

# A resolution kept letters from their schedule until its build was deployed, and from the retry after any other deploy.
# A person's run skipped the letters of a group that was muted after its start.
FIND_KEPT_BACK = """
CREATE TEMPORARY TABLE deadletters_kept_back ON COMMIT DROP AS
WITH in_runs AS (
    SELECT i.dead_letter_id, min(r.confirmed_at) FILTER (WHERE i.state = 'waiting' AND NOT r.waits) AS confirmed_at,
           bool_or(r.waits AND (i.state IN ('waiting', 'sent') OR i.reason IN ('duplicate', 'stream_blocked')
                                OR i.state IN ('failed_again', 'failed_differently') AND i.sends_left > 0)) AS waits
      FROM (SELECT *, has_gate OR plan @? '$.wait_seconds ? (@ > 0)' AS waits FROM deadletters_recovery_runs
             WHERE kind = 'manual' AND starts_at IS NOT NULL AND finished_at IS NULL AND stop_reason = '') r
      JOIN deadletters_recovery_items i USING (run_id)
     GROUP BY 1
), with_own_builds AS (
    SELECT name AS source FROM deadletters_remote_sources
    UNION SELECT source FROM deadletters_source_workers
    UNION SELECT source FROM deadletters_generations
)
SELECT l.dead_letter_id, kept.from_schedule, false AS would_be_sent,
       (by_group.is_muted AND g.muted_at > r.confirmed_at) IS TRUE AS from_run
  FROM wh_dead_letters l
  LEFT JOIN deadletters_group_fingerprints f
         ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
  LEFT JOIN deadletters_failure_groups g USING (group_id)
  LEFT JOIN in_runs r ON r.dead_letter_id = l.dead_letter_id
 CROSS JOIN LATERAL (
       SELECT (g.muted_until > now() OR g.muted_until_generation <> '')
              AND (l.source_table = ANY (g.muted_sources)) IS NOT FALSE AS is_muted,
              CASE WHEN g.state = 'fixed' AND (l.source_table = ANY (g.fixed_sources)) IS NOT FALSE
                   THEN g.fixed_in_generation END AS fixed_in) by_group
 CROSS JOIN LATERAL (
       SELECT (r.waits OR by_group.is_muted OR l.muted_until > now() OR EXISTS (
               SELECT FROM unnest(ARRAY[l.muted_until_generation, by_group.fixed_in]) AS awaited(build)
                WHERE awaited.build <> '' AND NOT EXISTS (
                      SELECT FROM deadletters_generations b
                       WHERE b.build = awaited.build AND b.deployed_at IS NOT NULL
                         AND (b.source = l.source_table
                              OR b.source = '' AND l.source_table NOT IN (TABLE with_own_builds))))
              ) IS TRUE AS from_schedule) kept
 WHERE l.recovery_status IN (0, 1, 2) AND (kept.from_schedule OR by_group.fixed_in IS NOT NULL)
"""

# A deploy overrides the hold 'exhausted' and ends 'needs_build'. The warnings listed here can end without a person.
MARK_WOULD_BE_SENT = r"""
UPDATE deadletters_kept_back k SET would_be_sent = true
  FROM wh_dead_letters l
 CROSS JOIN LATERAL (
       SELECT CASE WHEN l.source_reason = 'terminal' THEN 'terminal'
                   WHEN l.source_reason IN ('expired', 'retry_expired') THEN 'expired'
                   WHEN l.cause <> '' THEN l.cause
                   WHEN l.failure_reason = 6 THEN 'worker_lost'
                   ELSE 'attempts_exhausted' END AS cause) failure
  LEFT JOIN LATERAL (
       SELECT p.*, error.matches IS NULL AS is_uncertain
         FROM deadletters_recovery_policies p
        CROSS JOIN LATERAL (
              SELECT (p.mode = 'repeat'
                      AND l.source_reason IN ('worker_lost', 'task_interrupted', 'worker_died')) IS TRUE
                     OR p.error_class IN ('', l.error_class) AND p.error_code IN ('', l.error_code)
                        AND coalesce(p.failure_reason = l.failure_reason, true) AS matches) error
        WHERE error.matches IS NOT FALSE
          AND (p.cause = failure.cause
               OR p.cause = '' AND (p.mode = 'manual' OR failure.cause IN ('attempts_exhausted', 'imported')))
          AND p.source IN ('', CASE l.source_table WHEN 'broker' THEN 'wh_inbox' ELSE l.source_table END)
          AND (p.message_type = '' OR l.message_type LIKE replace(
               regexp_replace(p.message_type, '[\\%_]', '\\\&', 'g'), '*', '%'))
        ORDER BY p.is_default, p.position, p.id LIMIT 1) p ON true
 CROSS JOIN LATERAL (
       SELECT l.hold_reason IS DISTINCT FROM 'exhausted' AND (
              p.mode <> 'manual' AND l.recovery_attempts < p.max_recoveries
              OR l.cause = 'no_handler' AND p.is_default IS NOT FALSE) AS by_schedule,
              p.retries_after_deploy AND (p.source <> '' OR l.origin IS NULL)
              AND (p.cause <> '' OR failure.cause IN ('attempts_exhausted', 'imported')) AS by_deploy) sent
 WHERE l.dead_letter_id = k.dead_letter_id AND l.operator_disposition = 0
   AND (l.recovery_status <> 2 OR l.hold_reason IN ('exhausted', 'needs_build'))
   AND (l.origin IS NULL OR l.destination IS NOT NULL)
   AND CASE WHEN k.from_schedule THEN sent.by_schedule OR sent.by_deploy OR p.is_uncertain
            ELSE l.recovery_status <> 1 AND l.next_recovery_at IS NULL AND (sent.by_deploy OR p.is_uncertain) END
   AND NOT EXISTS (
       SELECT FROM jsonb_to_recordset(l.warnings) AS w(code text, has_receipts boolean)
        WHERE (w.code IN ('in_flight', 'may_be_running', 'route') OR w.code = 'may_not_return' AND w.has_receipts
               OR w.code = 'may_have_run' AND (p.mode = 'repeat' OR p.is_uncertain)) IS NOT TRUE)
"""

# A recovering letter gets its hold unless the recovery succeeds. The new row version takes a letter out of any run.
HOLD = """
UPDATE wh_dead_letters l
   SET recovery_status = CASE l.recovery_status WHEN 1 THEN 1 ELSE 2 END,
       last_event = CASE l.recovery_status WHEN 1 THEN l.last_event ELSE 'hold' END,
       hold_reason = CASE WHEN l.hold_reason NOT IN ('exhausted', 'needs_build') THEN l.hold_reason ELSE 'upgraded' END,
       next_recovery_at = NULL, due_since = NULL, row_version = l.row_version + 1
  FROM deadletters_kept_back k
 WHERE l.dead_letter_id = k.dead_letter_id AND (k.would_be_sent OR k.from_run)
"""

# A mute had postponed the scheduler's next check, which holds a letter that has no sends left.
CHECK_OTHERS = """
UPDATE wh_dead_letters l SET next_recovery_at = now()
  FROM deadletters_kept_back k
 WHERE l.dead_letter_id = k.dead_letter_id AND k.from_schedule AND l.next_recovery_at > now()
"""

# A rule discards the row of a letter that one of its incidents already has.
WATCH = """
INSERT INTO deadletters_incident_letters (rule_id, dead_letter_id)
SELECT r.id, l.dead_letter_id
  FROM deadletters_kept_back k
  JOIN wh_dead_letters l USING (dead_letter_id)
  JOIN deadletters_alert_rules r
    ON r.kind = 'incident' AND r.is_enabled AND r.source IN ('', l.source_table)
   AND starts_with(l.message_type, r.message_type) AND l.message_type <> 'deadletters.Alert'
 WHERE k.from_schedule OR k.would_be_sent
"""
ANNOUNCE = """
UPDATE deadletters_incidents SET named_tasks = '{}', due_at = now()
 WHERE id IN (SELECT n.incident_id
                FROM deadletters_incident_letters n JOIN deadletters_kept_back k USING (dead_letter_id)
               WHERE k.would_be_sent OR k.from_run)
"""

STATEMENTS = [FIND_KEPT_BACK, MARK_WOULD_BE_SENT, HOLD, CHECK_OTHERS, WATCH, ANNOUNCE]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0064_stalls")]

    operations = [RunPostgreSQL(statement, migrations.RunSQL.noop) for statement in STATEMENTS]
