from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0036_perspectives"),
    ]

    operations = [
        migrations.AddField(
            model_name="deadletter",
            name="dequeued_at",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="deadletter",
            name="hold_reason",
            field=models.TextField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="deadletter",
            name="last_event",
            field=models.TextField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="deadletter",
            name="last_failed_at",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="deadletter",
            name="reopened_at",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="deadletter",
            name="warnings",
            field=models.JSONField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="occurrence",
            name="is_recovery_counted",
            field=models.BooleanField(db_default=False, editable=False),
        ),
        migrations.AddField(
            model_name="recoveryitem",
            name="is_retrying",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="pause_reason",
            field=models.TextField(db_default=""),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="by_name",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="dequeued_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="due_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="fits_by_name",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="logged_warning",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="other_letter_id",
            field=models.UUIDField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refusal_build",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refusal_code",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refusal_parameters",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refusal_source",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refusal_text",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="refused_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="released_for_build",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="recoverytoken",
            name="retry_error",
            field=models.TextField(null=True),
        ),
        migrations.AddField(
            model_name="taskdelivery",
            name="is_restored",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AlterField(
            model_name="alertrule",
            name="kind",
            field=models.CharField(
                choices=[
                    ("new_group", "New group"),
                    ("regression", "Regression"),
                    ("spike", "Spike"),
                    ("old_letter", "Letter open for too long"),
                    ("letters_held", "Letters held"),
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                ],
                max_length=20,
                verbose_name="condition",
            ),
        ),
        migrations.AlterField(
            model_name="occurrence",
            name="outcome",
            field=models.TextField(
                choices=[
                    ("recovered", "Recovered"),
                    ("redelivered", "Redelivered (unconfirmed)"),
                    ("failed_again", "Failed again"),
                    ("failed_differently", "Failed differently"),
                    ("timed_out", "Timed out"),
                    ("skipped", "Skipped"),
                    ("refused", "Not completed"),
                    ("withdrawn", "Withdrawn"),
                ],
                null=True,
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(("hold_reason__isnull", False)),
                fields=["error_fingerprint", "error_fingerprint_version", "hold_reason"],
                name="wh_dead_letters_system_holds",
            ),
        ),
        migrations.AddIndex(
            model_name="recoverytoken",
            index=models.Index(
                condition=models.Q(("logged_warning__isnull", False)),
                fields=["item_id"],
                name="deadletters_tokens_logged",
            ),
        ),
        RunPostgreSQL(
            RunPostgreSQL.noop, reverse_sql="DROP TRIGGER IF EXISTS deadletters_enter_status ON wh_dead_letters"
        ),
    ]
