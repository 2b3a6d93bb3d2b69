"""Store one option for logged errors instead of two lists, and let a policy name expired tasks."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

# Each worker then sends its options again with its next heartbeat.
FORGET_DESCRIPTIONS = "UPDATE deadletters_source_workers SET description_digest = ''"
CAUSES = [
    *("attempts_exhausted", "terminal", "delay_cap", "worker_lost", "no_handler", "unreadable", "imported"),
    *("operator", "expired"),
]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0055_group_minutes")]

    operations = [
        migrations.RemoveField(model_name="sourceworker", name="patterns_hash"),
        migrations.RemoveField(model_name="sourceworker", name="fail_on_logged_error"),
        migrations.RemoveField(model_name="sourceworker", name="ignore_logged_errors"),
        migrations.AddField(
            model_name="sourceworker",
            name="logged_errors",
            field=models.JSONField(db_default=models.Value([], models.JSONField())),
        ),
        migrations.AddField(
            model_name="sourceworker",
            name="patterns_hash",
            field=models.GeneratedField(
                db_persist=True,
                expression=models.Func(
                    "logged_errors", 0, function="jsonb_hash_extended", output_field=models.BigIntegerField()
                ),
                output_field=models.BigIntegerField(),
            ),
        ),
        RunPostgreSQL(FORGET_DESCRIPTIONS, FORGET_DESCRIPTIONS),
        migrations.AlterField(
            model_name="recoverypolicy",
            name="cause",
            field=models.CharField(
                blank=True, choices=[(cause, cause.replace("_", " ")) for cause in CAUSES], max_length=20
            ),
        ),
    ]
