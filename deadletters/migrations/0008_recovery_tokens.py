import django.contrib.postgres.functions
import django.db.models.deletion
from django.contrib.postgres.fields import ArrayField
from django.db import migrations, models

from queues.sql import RunPostgreSQL

# Recoveries without an outcome get a token: a queued message needs one, and a sent message gives its letter a warning.
ISSUE_TOKENS = """
INSERT INTO deadletters_recovery_tokens (
       dead_letter_id, cycle, occurrence_number, edited_version, item_id, issued_at, sent_at)
SELECT l.dead_letter_id, l.cycle + (l.redelivered_at IS NULL)::integer, l.occurrence_count, l.edited_version,
       l.current_item_id, o.recovery_sent_at, l.redelivered_at
  FROM wh_dead_letters l
  JOIN deadletters_occurrences o ON o.dead_letter_id = l.dead_letter_id AND o.number = l.occurrence_count
 WHERE (l.origin IS NOT NULL OR l.source_table = 'wh_outbox') AND o.recovery_sent_at IS NOT NULL
   AND coalesce(o.outcome, 'timed_out') IN ('timed_out', 'redelivered')
"""

# A run that was prepared earlier has not recorded the warnings of its letters. It now skips them as changed.
OUTDATE_PREVIEWS = """
UPDATE deadletters_recovery_items i SET row_version = 0
  FROM wh_dead_letters l
 WHERE i.state = 'waiting' AND l.dead_letter_id = i.dead_letter_id
   AND (l.origin ? 'warnings' OR l.dead_letter_id IN (SELECT dead_letter_id FROM deadletters_recovery_tokens))
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0007_reindex_foreign_errors"),
    ]

    operations = [
        migrations.CreateModel(
            name="RecoveryToken",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("secret", models.UUIDField(db_default=django.contrib.postgres.functions.RandomUUID(), unique=True)),
                ("cycle", models.IntegerField()),
                ("occurrence_number", models.IntegerField()),
                ("edited_version", models.IntegerField(null=True)),
                ("item_id", models.UUIDField(null=True)),
                ("issued_at", models.DateTimeField()),
                ("sent_at", models.DateTimeField(null=True)),
                ("failed_at", models.DateTimeField(null=True)),
                ("confirmed_at", models.DateTimeField(null=True)),
                ("succeeded_at", models.DateTimeField(null=True)),
                (
                    "dead_letter",
                    models.ForeignKey(
                        db_constraint=False,
                        db_index=False,
                        on_delete=django.db.models.deletion.CASCADE,
                        related_name="tokens",
                        to="deadletters.deadletter",
                    ),
                ),
            ],
            options={
                "db_table": "deadletters_recovery_tokens",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(name="deadletters_tokens_letter", fields=["dead_letter"])],
            },
        ),
        migrations.AddField(
            model_name="recoveryrun",
            name="warnings",
            field=ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField()))),
        ),
        migrations.AddField(model_name="recoveryrun", name="warned_count", field=models.IntegerField(db_default=0)),
        RunPostgreSQL([ISSUE_TOKENS, OUTDATE_PREVIEWS], migrations.RunSQL.noop),
    ]
