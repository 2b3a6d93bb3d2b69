from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0031_destinations")]

    operations = [
        migrations.AddField("deadletter", "duplicate_of", models.UUIDField(editable=False, null=True)),
        migrations.AddField("recoveryitem", "call_id", models.UUIDField(editable=False, null=True)),
        RunPostgreSQL(
            RunPostgreSQL.noop,
            reverse_sql="DROP TRIGGER IF EXISTS deadletters_clear_duplicate_of ON wh_dead_letters",
        ),
    ]
