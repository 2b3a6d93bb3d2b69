import django.contrib.postgres.fields
import django.db.models.functions.comparison
import django.db.models.functions.text
from django.db import migrations, models

from queues.sql import RunPostgreSQL


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0027_task_deliveries"),
    ]

    operations = [
        migrations.RemoveIndex(
            model_name="deadletter",
            name="wh_dead_letters_refingerprint",
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="held_with",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.UUIDField(), db_default=[], default=list, editable=False, size=None
            ),
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="inherited_runs",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.UUIDField(), db_default=[], default=list, editable=False, size=None
            ),
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="regressed_after",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="failuregroup",
            name="upgraded_at",
            field=models.DateTimeField(editable=False, null=True),
        ),
        migrations.AddField(
            model_name="groupfingerprint",
            name="replaces",
            field=django.contrib.postgres.fields.ArrayField(
                base_field=models.TextField(), db_default=[], default=list, size=None
            ),
        ),
        migrations.AddField(
            model_name="groupfingerprint",
            name="site",
            field=models.CharField(max_length=16, null=True),
        ),
        migrations.AlterField(
            model_name="alertrule",
            name="message_type",
            field=models.CharField(
                blank=True,
                help_text="Only letters whose message type starts with this text. Leave empty for all letters.",
                max_length=200,
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                models.F("error_fingerprint"),
                models.F("error_fingerprint_version"),
                django.db.models.functions.comparison.Collate(
                    django.db.models.functions.text.Left("message_type", 200), "C"
                ),
                models.F("source_table"),
                models.F("dead_lettered_at"),
                condition=models.Q(("message_type__isnull", False)),
                name="wh_dead_letters_group_types",
            ),
        ),
        migrations.AddIndex(
            model_name="deadletter",
            index=models.Index(
                condition=models.Q(
                    models.Q(("error_fingerprint_version", 1), ("fingerprint_checked_at", None)),
                    models.Q(
                        models.Q(("error_text", None), ("error_text__regex", "^\\s*$"), _connector="OR"),
                        ("error_fingerprint_version", 2),
                    ),
                    ("error_fingerprint_version", 3),
                    _connector="OR",
                ),
                fields=["error_fingerprint_version", "error_fingerprint"],
                name="wh_dead_letters_refingerprint",
            ),
        ),
        migrations.AddIndex(
            model_name="failuregroup",
            index=models.Index(
                condition=models.Q(("upgraded_at__isnull", False)),
                fields=["upgraded_at"],
                name="deadletters_groups_upgraded",
            ),
        ),
        migrations.AddIndex(
            model_name="groupfingerprint",
            index=models.Index(fields=["site", "version"], name="deadletters_fingerprints_site"),
        ),
        RunPostgreSQL("UPDATE deadletters_failure_groups SET upgraded_at = now()", migrations.RunSQL.noop),
        # This view uses `site`, and Django 6 drops columns without CASCADE.
        RunPostgreSQL(migrations.RunSQL.noop, "DROP VIEW IF EXISTS deadletters_possibly_held"),
    ]
