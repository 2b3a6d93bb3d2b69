from django.db import migrations, models

from queues.sql import RunPostgreSQL

ADD = "ALTER TABLE wh_dead_letters ADD COLUMN IF NOT EXISTS diagnostics jsonb"
# The reversal leaves an empty column. Until the `migrate` of 0.9.0 has replaced this release's functions, senders that
# create a letter still write to it.
EMPTY = f"ALTER TABLE wh_dead_letters DROP COLUMN diagnostics; {ADD}"


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0009_celery_queues")]

    operations = [
        RunPostgreSQL(
            ADD,
            EMPTY,
            state_operations=[
                migrations.AddField("deadletter", "diagnostics", models.JSONField(editable=False, null=True))
            ],
        ),
    ]
