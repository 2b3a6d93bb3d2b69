from datetime import timedelta
from typing import Any

import django.contrib.postgres.fields
from django.db import migrations, models


def add_receptions(apps: Any, schema_editor: Any) -> None:
    """Start from the last heartbeat, because this upgrade is an outage too. Running tasks have recorded the URLs."""
    if schema_editor.connection.vendor != "postgresql":
        return
    receptions, sources, workers, deliveries = (
        apps.get_model("deadletters", name).objects.using(schema_editor.connection.alias)
        for name in ("Reception", "RemoteSource", "SourceWorker", "TaskDelivery")
    )
    if not (last_seen_at := workers.aggregate(at=models.Max("last_seen_at"))["at"]):
        return
    for source in ["", *sources.values_list("name", flat=True)]:
        urls = deliveries.filter(source=source, record__isnull=False).exclude(url="").values_list("url", flat=True)[:1]
        receptions.create(
            source=source,
            heard_until=last_seen_at,
            checked_at=last_seen_at,
            urls=dict.fromkeys(urls, last_seen_at.timestamp()),
        )


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0045_pollers"),
    ]

    operations = [
        migrations.CreateModel(
            name="Reception",
            fields=[
                ("source", models.CharField(max_length=50, primary_key=True, serialize=False)),
                ("heard_until", models.DateTimeField(null=True)),
                ("checked_at", models.DateTimeField(null=True)),
                ("reachable_since", models.DateTimeField(null=True)),
                ("failing_since", models.DateTimeField(null=True)),
                ("failed_at", models.DateTimeField(null=True)),
                ("heartbeat_delay", models.DurationField(db_default=timedelta(0))),
                ("urls", models.JSONField(db_default=models.Value({}, models.JSONField()))),
                (
                    "answered_urls",
                    django.contrib.postgres.fields.ArrayField(
                        base_field=models.TextField(),
                        db_default=models.Value(
                            [], django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), size=None)
                        ),
                        size=None,
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_receptions",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AddField(
            model_name="sourceworker",
            name="heartbeat_delay",
            field=models.DurationField(db_default=timedelta(0)),
        ),
        migrations.RunPython(add_receptions, migrations.RunPython.noop),
    ]
