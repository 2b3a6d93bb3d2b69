import django.db.models.functions.datetime
from django.db import migrations, models

from queues.sql import RunPostgreSQL

# A letter's warning about a recovery that succeeded comes from a confirmed token, which earlier versions did not store.
# The negative id and cycle keep it from counting as the letter's latest token.
CONFIRM_OLD_RECOVERIES = """
WITH tokens AS (
    INSERT INTO deadletters_recovery_tokens (id, dead_letter_id, cycle, occurrence_number, issued_at, confirmed_at)
    SELECT -o.id, o.dead_letter_id, -1, o.number, o.recovery_sent_at, coalesce(o.recovery_ended_at, o.recovery_sent_at)
      FROM deadletters_occurrences o JOIN wh_dead_letters l USING (dead_letter_id)
     WHERE (l.origin IS NOT NULL OR l.source_table = 'wh_outbox')
       AND o.outcome = 'recovered' AND o.recovery_sent_at IS NOT NULL
       AND NOT EXISTS (SELECT FROM deadletters_recovery_tokens t
                        WHERE t.dead_letter_id = o.dead_letter_id AND t.confirmed_at IS NOT NULL)
    RETURNING dead_letter_id
)
UPDATE deadletters_recovery_items SET row_version = 0
 WHERE state = 'waiting' AND dead_letter_id IN (SELECT dead_letter_id FROM tokens)
"""


class Migration(migrations.Migration):
    dependencies = [
        ("deadletters", "0009_warn_about_rabbitmq_routes"),
    ]

    operations = [
        migrations.AddField(
            model_name="recoverytoken",
            name="copy_failed_at",
            field=models.DateTimeField(null=True),
        ),
        migrations.CreateModel(
            name="MessageSuccess",
            fields=[
                ("id", models.BigAutoField(primary_key=True, serialize=False)),
                ("source_id", models.UUIDField()),
                ("connector", models.CharField(max_length=50)),
                ("imported_at", models.DateTimeField(db_default=django.db.models.functions.datetime.Now())),
            ],
            options={
                "db_table": "deadletters_message_successes",
                "default_permissions": (),
                "required_db_vendor": "postgresql",
                "indexes": [models.Index(fields=["imported_at"], name="deadletters_successes_oldest")],
                "constraints": [
                    models.UniqueConstraint(fields=("source_id", "connector"), name="deadletters_successes_message")
                ],
            },
        ),
        RunPostgreSQL(CONFIRM_OLD_RECOVERIES, RunPostgreSQL.noop),
    ]
