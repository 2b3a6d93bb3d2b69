from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0008_schedule_facts")]

    operations = [
        migrations.CreateModel(
            name="CeleryQueue",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("broker", models.TextField()),
                ("name", models.TextField()),
                ("covered_at", models.DateTimeField()),
                ("probe_worker_id", models.UUIDField(null=True)),
                ("probe_started_at", models.DateTimeField(null=True)),
                ("problem", models.TextField(default="")),
                ("length", models.BigIntegerField(null=True)),
                ("measured_at", models.DateTimeField(null=True)),
                ("consumers", models.BigIntegerField(null=True)),
                ("waiting_since", models.DateTimeField(null=True)),
                ("stuck_since", models.DateTimeField(null=True)),
                ("base_length", models.BigIntegerField(null=True)),
                ("history", models.JSONField(default=list)),
            ],
            options={
                "db_table": "deadletters_celery_queues",
                "required_db_vendor": "postgresql",
                "default_permissions": (),
                "constraints": [
                    models.UniqueConstraint(fields=("source", "broker", "name"), name="deadletters_celery_queues_key")
                ],
            },
        ),
        migrations.AddField(model_name="sourceworker", name="probed_at", field=models.DateTimeField(null=True)),
        migrations.AddIndex(
            model_name="sourceworker",
            index=models.Index(
                condition=models.Q(("probed_at__isnull", False)),
                fields=["source", "probed_at"],
                name="deadletters_workers_probed",
            ),
        ),
    ]
