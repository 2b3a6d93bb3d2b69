"""Apply the new rules of automatic recovery to existing letters, so that the upgrade itself sends none of them.

The statuses are 0 (open), 1 (recovering) and 2 (held).
"""

from django.db import migrations

from queues.sql import RunPostgreSQL

# A worker stores `started_at` before it calls a handler that runs once. It does so too for a message that runs alone
# after a crash. If that message has used only one attempt, it is marked as well, which leaves it to an operator.
MARK_RUNS_ONCE = """
UPDATE wh_dead_letters SET source_reason = 'runs_once'
 WHERE source_table = 'wh_inbox' AND recovery_status <> 3 AND cause = 'attempts_exhausted' AND source_reason IS NULL
   AND source_row ->> 'started_at' IS NOT NULL
   AND source_row @@ '$.attempts - $.delays - $.releases <= 1'
"""

# An outage no longer rules out a build. Letters that have met one on the running build wait for another build.
MARK_RETRIED = """
WITH running AS (
    SELECT DISTINCT ON (source, service) source, build FROM deadletters_generations
     WHERE deployed_at IS NOT NULL ORDER BY source, service, last_seen_at DESC
), ruled_out AS (
    SELECT l.dead_letter_id, array_agg(DISTINCT o.generation) AS builds
      FROM wh_dead_letters l
      JOIN deadletters_occurrences o USING (dead_letter_id)
      JOIN running r ON r.build = o.generation AND r.source IN ('', l.source_table)
     WHERE l.recovery_status IN (0, 1, 2) AND l.occurrence_count > 1 AND o.failure_reason IN (1, 2, 8)
       AND o.generation <> l.generation AND o.generation <> ALL (l.retried_on_generations)
     GROUP BY 1
)
UPDATE wh_dead_letters l SET retried_on_generations = l.retried_on_generations || r.builds
  FROM ruled_out r WHERE l.dead_letter_id = r.dead_letter_id
"""

# A message that an operator has removed no longer delays the later letters of its stream, unless it blocks the stream.
HOLD_BEHIND_REMOVED = """
WITH removed AS (
    SELECT source_table, perspective_name, stream_id, source_row -> 'position' AS position FROM wh_dead_letters l
     WHERE cause = 'operator' AND recovery_status IN (0, 2) AND stream_id <> '00000000-0000-0000-0000-000000000000'
       AND NOT EXISTS (SELECT FROM queues_stream_blocks b WHERE b.dead_letter_id = l.dead_letter_id)
)
UPDATE wh_dead_letters l
   SET recovery_status = 2, hold_reason = 'upgraded', last_event = 'hold', next_recovery_at = NULL, due_since = NULL,
       row_version = l.row_version + 1
 WHERE (l.recovery_status = 0 OR l.recovery_status = 2 AND l.hold_reason = 'exhausted') AND l.operator_disposition = 0
   AND EXISTS (SELECT FROM removed r
                WHERE r.stream_id = l.stream_id AND r.source_table = l.source_table
                  AND r.perspective_name IS NOT DISTINCT FROM l.perspective_name
                  AND r.position < l.source_row -> 'position')
"""

# An unfinished retry after a deploy gets the default age limit.
LIMIT_RUNS = """
UPDATE deadletters_recovery_runs SET scope = jsonb_set(scope, '{build_retry,max_age_days}', '7')
 WHERE kind = 'build_retry' AND finished_at IS NULL
"""

STATEMENTS = [MARK_RUNS_ONCE, MARK_RETRIED, HOLD_BEHIND_REMOVED, LIMIT_RUNS]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0075_hold_noted_letters")]

    operations = [RunPostgreSQL(statement, migrations.RunSQL.noop) for statement in STATEMENTS]
