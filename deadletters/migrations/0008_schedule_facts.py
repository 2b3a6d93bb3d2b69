from django.db import migrations, models

from queues.sql import RunPostgreSQL

TEXTS = ("app", "digest", "sent_queue", "failure_error")
FLAGS = ("has_current_beat", "has_current_workers", "is_send_failure", "is_placeholder")
TIMES = (
    "reported_at",
    "sent_at",
    "beat_sent_at",
    "queued_sent_at",
    "started_at",
    "run_sent_at",
    "run_state_since",
    "earlier_sent_at",
    "earlier_state_since",
    "succeeded_at",
    "success_sent_at",
    "failed_at",
    "failure_sent_at",
)
STATES = [("running", "Running"), ("retrying", "Retrying"), ("ended", "Ended")]

CONVERT_TO_0_9 = """
-- Version 0.9.0 has no placeholders, and room for only one entry with each name. Keep the latest report.
DELETE FROM deadletters_schedules WHERE id NOT IN (
       SELECT DISTINCT ON (name) id FROM deadletters_schedules WHERE NOT is_placeholder
        ORDER BY name, is_reported DESC, reported_at DESC NULLS LAST, id);

-- It fails on a timing with an unknown key.
UPDATE deadletters_schedules SET timing = timing - 'countdown';

-- It finds successes in the task counts, which may have expired. A monthly entry would then be reported as missed.
UPDATE deadletters_schedules s SET counts_from = succeeded_at
 WHERE succeeded_at > counts_from AND NOT EXISTS (
       SELECT FROM deadletters_task_counts c
        WHERE c.source = s.source AND c.task IN (s.task, s.message_type) AND c.last_success_at IS NOT NULL);

-- Its beat does not name the entries in their tasks, which this marker would still claim after the next upgrade.
DELETE FROM queues_due_work WHERE name = 'schedules reported';
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0007_note_subjects")]

    operations = [
        *(migrations.AddField("schedule", name, models.TextField(default="", db_default="")) for name in TEXTS),
        *(
            migrations.AddField("schedule", name, models.BooleanField(default=False, db_default=False))
            for name in FLAGS
        ),
        *(migrations.AddField("schedule", name, models.DateTimeField(null=True)) for name in TIMES),
        migrations.AddField("schedule", "run_state", models.TextField(choices=STATES, null=True)),
        migrations.AddField("schedule", "earlier_state", models.TextField(choices=STATES, null=True)),
        migrations.AddField("schedule", "failure_letter_id", models.UUIDField(null=True)),
        migrations.AlterField("schedule", "name", models.TextField()),
        RunPostgreSQL(RunPostgreSQL.noop, CONVERT_TO_0_9),
        migrations.AddConstraint(
            "schedule", models.UniqueConstraint(name="deadletters_schedules_entry", fields=["name", "app"])
        ),
    ]
