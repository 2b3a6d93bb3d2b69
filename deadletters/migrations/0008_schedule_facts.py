from django.db import migrations, models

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
        # The earlier schema has room for only one entry with each name.
        migrations.RunSQL(
            migrations.RunSQL.noop,
            "DELETE FROM deadletters_schedules s USING deadletters_schedules t WHERE s.name = t.name AND s.id > t.id",
        ),
        migrations.AddConstraint(
            "schedule", models.UniqueConstraint(name="deadletters_schedules_entry", fields=["name", "app"])
        ),
    ]
