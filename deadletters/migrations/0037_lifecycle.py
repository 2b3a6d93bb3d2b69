from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0036_perspectives"),
    ]

    operations = [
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
            model_name="recoverytoken",
            name="refusal_code",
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
    ]
