"""Remove what only the default of giving letters to logged exceptions needed."""

from django.db import migrations

from queues.sql import RunPostgreSQL

REMOVE_RUN_OPTION = """
UPDATE deadletters_recovery_items SET reason = 'no_receipt'
 WHERE reason = 'logged_error'
   AND run_id IN (SELECT run_id FROM deadletters_recovery_runs WHERE plan @> '{"accept_logged_errors": true}');
UPDATE deadletters_recovery_runs SET plan = plan - 'accept_logged_errors' WHERE plan ? 'accept_logged_errors';
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0069_merge_decisions")]

    operations = [
        migrations.RemoveField(model_name="taskcount", name="without_exception"),
        RunPostgreSQL(REMOVE_RUN_OPTION, migrations.RunSQL.noop),
    ]
