"""Add the time at which the steps of a recovery run began to fail."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0002_functions")]

    operations = [
        # For a while the initial migration created this column, in another position. Losing its value restarts a timer.
        RunPostgreSQL("ALTER TABLE deadletters_recovery_runs DROP COLUMN IF EXISTS failing_since", RunPostgreSQL.noop),
        migrations.AddField(model_name="recoveryrun", name="failing_since", field=models.DateTimeField(null=True)),
    ]
