from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0015_policy_scopes"),
    ]

    operations = [
        migrations.AddField(
            model_name="failuregroup",
            name="muted_at",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="confirmed_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="restarted_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="has_passed_canary",
            field=models.BooleanField(db_default=False),
        ),
        RunPostgreSQL(
            "UPDATE deadletters_recovery_runs SET has_passed_canary = true WHERE batch > 0",
            "UPDATE deadletters_recovery_runs SET batch = 1 WHERE has_passed_canary",
        ),
        RunPostgreSQL(
            "UPDATE deadletters_recovery_runs SET confirmed_at = least(starts_at, now())"
            " WHERE kind = 'manual' AND starts_at IS NOT NULL AND finished_at IS NULL",
            migrations.RunSQL.noop,
        ),
        migrations.RemoveField(
            model_name="recoveryrun",
            name="batch",
        ),
    ]
