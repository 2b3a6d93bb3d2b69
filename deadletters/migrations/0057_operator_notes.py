"""Copy each letter's latest note to its operator columns, and mark the letters of catch-ups as replays."""

from django.db import migrations

from queues.sql import RunPostgreSQL

COPY_NOTES = """
UPDATE wh_dead_letters l SET operator_notes = n.text, operator_actor = n.author
  FROM (SELECT DISTINCT ON (dead_letter_id) dead_letter_id, text, author FROM deadletters_notes
         WHERE dead_letter_id IS NOT NULL ORDER BY dead_letter_id, written_at DESC, id DESC) n
 WHERE l.dead_letter_id = n.dead_letter_id AND l.operator_notes IS NULL
"""
MARK_REPLAYS = """
UPDATE wh_dead_letters SET source_row = source_row || '{"status": 8}'
 WHERE source_table = 'wh_perspective_events' AND perspective_name IS NOT NULL AND source_row @? '$.position ? (@ < 0)'
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0056_logged_errors")]

    operations = [
        RunPostgreSQL(COPY_NOTES, migrations.RunSQL.noop),
        RunPostgreSQL(MARK_REPLAYS, migrations.RunSQL.noop),
    ]
