"""Drop the state of rebuilds that went stream by stream, and mark the queued events of catch-ups as replays."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

ASK_FOR_REBUILDS = """
UPDATE queues_perspectives SET rebuild_reason = 'unfinished'
 WHERE key IN (SELECT perspective_name FROM queues_pending_rebuilds)
"""
USE_KNOWN_REASON = "UPDATE queues_perspectives SET rebuild_reason = 'build_changed' WHERE rebuild_reason = 'unfinished'"
MARK_REPLAYS = "UPDATE wh_perspective_events SET status = status | 8 WHERE processed_at IS NULL AND position < 0"


class Migration(migrations.Migration):
    dependencies = [("queues", "0001_squashed_0004")]

    operations = [
        RunPostgreSQL(ASK_FOR_REBUILDS, USE_KNOWN_REASON),
        RunPostgreSQL(MARK_REPLAYS, migrations.RunSQL.noop),
        migrations.DeleteModel(name="PendingRebuild"),
        migrations.RemoveField(model_name="perspective", name="rewind_build"),
        migrations.RemoveField(model_name="perspective", name="rewind_expiry"),
        migrations.RemoveField(model_name="perspective", name="rewind_total"),
        migrations.AlterField(
            model_name="perspective",
            name="rebuild_reason",
            field=models.TextField(
                blank=True,
                choices=[
                    ("type_added", "It has missed earlier events of a type that was added."),
                    ("type_retired", "It has applied events of a type that was retired."),
                    ("ran_in_parallel", "Its streams are not independent, but they have run in parallel."),
                    ("overtaken", "Later events have overtaken a dead-lettered event."),
                    ("two_names", "It has also applied events under another name."),
                    ("build_changed", "Its code may have changed during its last rebuild."),
                    ("unfinished", "Its last rebuild had not finished when Deadletters was upgraded."),
                ],
                default="",
            ),
        ),
    ]
