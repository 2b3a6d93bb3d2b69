"""Give skipped items the codes of the decisions into which theirs were merged."""

from django.db import migrations

from queues.sql import RunPostgreSQL

RENAME_REASONS = """
UPDATE deadletters_recovery_items i SET reason = renamed.new
  FROM (VALUES ('due', 'scheduled'), ('requested', 'in_run'), ('unscheduled', 'manual'), ('group_held', 'held'),
               ('restored', 'inspect'), ('no_outcome', 'inspect'), ('needs_build', 'refused'),
               ('muted', 'changed'), ('awaits_build', 'changed')) AS renamed(old, new)
 WHERE i.state = 'skipped' AND i.reason = renamed.old
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0068_runs_send_once")]

    operations = [RunPostgreSQL(RENAME_REASONS, migrations.RunSQL.noop)]
