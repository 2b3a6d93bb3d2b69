import django.contrib.postgres.fields
import django.db.models.deletion
import django.db.models.functions.datetime
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0010_message_successes"),
    ]

    operations = [
        migrations.CreateModel(
            name="RemoteSource",
            fields=[
                ("name", models.CharField(max_length=50, primary_key=True, serialize=False)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "db_table": "deadletters_remote_sources",
                "default_permissions": ("add", "change", "delete"),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SourceToken",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("digest", models.CharField(max_length=64, unique=True)),
                ("suffix", models.CharField(max_length=4)),
                ("created_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("expires_at", models.DateTimeField(null=True)),
                ("last_used_at", models.DateTimeField(null=True)),
                (
                    "source",
                    models.ForeignKey(
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="tokens",
                        to="deadletters.remotesource",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_source_tokens",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.CreateModel(
            name="SourceWorker",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source", models.CharField(max_length=50)),
                ("worker_id", models.UUIDField()),
                ("name", models.TextField(db_default="")),
                ("build", models.TextField(db_default="")),
                (
                    "destinations",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                (
                    "brokers",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                ("spool_id", models.TextField(db_default="")),
                ("spooled", models.BigIntegerField(db_default=0)),
                ("refused", models.BigIntegerField(db_default=0)),
                ("dropped", models.BigIntegerField(db_default=0)),
                (
                    "warnings",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), default=list, size=None),
                ),
                ("first_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("connected_since", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("last_seen_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("is_stopped", models.BooleanField(db_default=False)),
            ],
            options={
                "db_table": "deadletters_source_workers",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "constraints": [models.UniqueConstraint(fields=("source", "worker_id"), name="deadletters_workers_id")],
            },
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
                    ("run_stopped", "Recovery run stopped"),
                    ("worker_silent", "Workers silent"),
                    ("connector_silent", "Source silent"),
                ],
                max_length=20,
                verbose_name="condition",
            ),
        ),
    ]
