"""Keep the running tasks of workers, and the times of successes."""

import django.db.models.functions.datetime
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0026_task_counts"),
    ]

    operations = [
        migrations.AddField(
            model_name="messagesuccess",
            name="succeeded_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.CreateModel(
            name="TaskDelivery",
            fields=[
                ("key", models.UUIDField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("reported_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("record", models.BinaryField(null=True)),
                ("worker_id", models.UUIDField(null=True)),
                ("url", models.TextField(db_default="")),
                ("missed_checks", models.SmallIntegerField(db_default=0)),
                ("checked_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("state", models.TextField(db_default="")),
                ("source_id", models.UUIDField(null=True)),
                ("started_at", models.DateTimeField(null=True)),
                ("dead_letter_id", models.UUIDField(null=True)),
            ],
            options={
                "db_table": "deadletters_task_deliveries",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [
                    models.Index(
                        condition=models.Q(("record__isnull", False)),
                        fields=["source"],
                        name="deadletters_deliveries_running",
                    ),
                    models.Index(
                        condition=models.Q(("dead_letter_id__isnull", False)),
                        fields=["dead_letter_id"],
                        name="deadletters_deliveries_letter",
                    ),
                ],
            },
        ),
    ]
