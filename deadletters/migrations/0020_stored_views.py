"""Store a masked view of each letter, and the version of the rules that masked it.

No table is rewritten. Existing rows get the version "0", which no rules have, so the workers rebuild them.
"""

import django.contrib.postgres.fields
from django.db import migrations, models
from django.db.models.functions import Now


def add_rules_version(model_name, index_name, **options):
    return [
        migrations.AddField(model_name, "rules_version", models.TextField(db_default="0", **options)),
        migrations.AlterField(model_name, "rules_version", models.TextField(db_default="", **options)),
        migrations.AddIndex(model_name, models.Index(fields=["rules_version"], name=index_name)),
    ]


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0019_erasures")]

    operations = [
        migrations.CreateModel(
            name="IndexVersion",
            fields=[
                ("rules_version", models.TextField(primary_key=True, serialize=False)),
                ("first_used_at", models.DateTimeField(db_default=Now())),
                ("last_used_at", models.DateTimeField(db_default=Now())),
            ],
            options={
                "db_table": "deadletters_index_versions",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
            },
        ),
        *add_rules_version("failuregroup", "deadletters_groups_version", editable=False),
        migrations.RemoveIndex("subjectcount", "deadletters_subjects_unindexed"),
        *add_rules_version("subjectcount", "deadletters_subjects_version"),
        migrations.RemoveIndex("lettersearchentry", "deadletters_search_pending"),
        *add_rules_version("lettersearchentry", "deadletters_search_version"),
        migrations.AddField("lettersearchentry", "reset_at", models.DateTimeField(db_default=Now())),
        migrations.AddField("lettersearchentry", "error_line", models.TextField(null=True)),
        migrations.AddField("lettersearchentry", "payload", models.TextField(null=True)),
        migrations.AddField("lettersearchentry", "hidden_reason", models.TextField(db_default="")),
        migrations.AddField(
            "lettersearchentry",
            "attributes",
            django.contrib.postgres.fields.ArrayField(models.TextField(), null=True),
        ),
        migrations.AddField("lettersearchentry", "is_incomplete", models.BooleanField(db_default=False)),
        migrations.AddIndex(
            "lettersearchentry",
            models.Index(
                condition=models.Q(is_incomplete=True), fields=["dead_letter_id"], name="deadletters_search_incomplete"
            ),
        ),
    ]
