from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0016_run_window"),
    ]

    operations = [
        migrations.AddField(
            model_name="recoveryitem",
            name="is_probe",
            field=models.BooleanField(db_default=False),
        ),
        migrations.AddField(
            model_name="recoverypolicy",
            name="waits_for_canary",
            field=models.BooleanField(db_default=False, default=False),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="cleared_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="last_probe_id",
            field=models.UUIDField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="next_probe_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="probe_count",
            field=models.IntegerField(db_default=0),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="wait_ends_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="waiting_since",
            field=models.DateTimeField(null=True),
        ),
        migrations.AddIndex(
            model_name="recoveryrun",
            index=models.Index(
                condition=models.Q(("wait_ends_at__isnull", False)),
                fields=["finished_at"],
                name="deadletters_runs_waits",
            ),
        ),
    ]
