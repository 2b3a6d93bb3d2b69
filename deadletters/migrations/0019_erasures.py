"""Remember erased subjects, and delete the counts of subjects that have no letters."""

import django.contrib.postgres.fields
import django.db.models.functions.datetime
from django.db import migrations, models

from queues.sql import RunPostgreSQL

DELETE_SQL = """
DELETE FROM deadletters_subject_counts c
 WHERE c.n = 0 AND NOT EXISTS (SELECT FROM deadletters_subjects s WHERE s.subject_key = c.subject_key)
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0018_erasable_audit"),
    ]

    operations = [
        migrations.CreateModel(
            name="Erasure",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("digest", models.CharField(max_length=64)),
                ("key_id", models.CharField(max_length=16)),
                ("actor_id", models.TextField()),
                (
                    "sources",
                    django.contrib.postgres.fields.ArrayField(base_field=models.TextField(), null=True, size=None),
                ),
                ("can_reveal", models.BooleanField()),
                ("last_occurrence_id", models.BigIntegerField()),
                ("started_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("advanced_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
                ("finished_at", models.DateTimeField(null=True)),
                ("step", models.TextField(default="")),
                ("position", models.TextField(null=True)),
                ("batch_size", models.IntegerField(null=True)),
                ("erased", models.JSONField(default=dict)),
                ("mentions", models.JSONField(default=dict)),
                (
                    "kept_letter_ids",
                    django.contrib.postgres.fields.ArrayField(base_field=models.UUIDField(), default=list, size=None),
                ),
            ],
            options={
                "db_table": "deadletters_erasures",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        migrations.AddIndex(
            model_name="failuregroup",
            index=models.Index(fields=["sample_letter_id"], name="deadletters_groups_sample"),
        ),
        migrations.AddIndex(
            model_name="erasure",
            index=models.Index(fields=["digest"], name="deadletters_erasures_digest"),
        ),
        RunPostgreSQL(DELETE_SQL, RunPostgreSQL.noop),
    ]
