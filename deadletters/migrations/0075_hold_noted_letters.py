"""Hold the letters that a run has skipped because of a note. Runs used to leave them to the next policy or deploy.

A letter is left alone if it has an operator's own hold, or if an operator has since released, reopened or recovered it.
"""

from django.db import migrations

from queues.sql import RunPostgreSQL

# The statuses are 0 (open), 1 (recovering) and 2 (held). A recovery is cancelled, and its letter gets the reason
# 'upgraded', which unlike 'inspect' outlasts another failure. The new row version takes a letter out of any run.
HOLD_SKIPPED = """
WITH skipped AS (
    SELECT dead_letter_id, max(ended_at) AS skipped_at
      FROM deadletters_recovery_items WHERE state = 'skipped' AND reason = 'has_note' GROUP BY 1
)
UPDATE wh_dead_letters l
   SET recovery_status = CASE l.recovery_status WHEN 1 THEN 1 ELSE 2 END,
       last_event = CASE l.recovery_status WHEN 1 THEN 'cancel' ELSE 'hold' END,
       hold_reason = CASE l.recovery_status WHEN 1 THEN 'upgraded' ELSE 'inspect' END,
       next_recovery_at = NULL, due_since = NULL, row_version = l.row_version + 1
  FROM skipped s
 WHERE l.dead_letter_id = s.dead_letter_id AND l.recovery_status IN (0, 1, 2)
   AND (l.operator_disposition = 0 OR l.held_by_group IS NOT NULL)
   AND (l.decided_at > s.skipped_at) IS NOT TRUE
   AND NOT EXISTS (
       SELECT FROM deadletters_occurrences o
        WHERE o.dead_letter_id = l.dead_letter_id AND o.recovery_sent_at > s.skipped_at
          AND o.recovery_item_id IS NULL AND NOT o.is_recovery_counted)
   AND NOT EXISTS (
       SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
        WHERE i.dead_letter_id = l.dead_letter_id AND i.state <> 'skipped'
          AND r.kind = 'manual' AND r.confirmed_at > s.skipped_at)
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0074_stream_order_index")]

    operations = [RunPostgreSQL(HOLD_SKIPPED, migrations.RunSQL.noop)]
