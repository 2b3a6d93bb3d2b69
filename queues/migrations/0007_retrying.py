"""Record since when a message is retrying, and index the queued messages by lane and by subject."""

from django.contrib.postgres.indexes import GinIndex
from django.db import migrations, models
from django.db.migrations.operations.base import Operation
from django.db.models import Q
from django.db.models.fields.json import KeyTransform

from queues.sql import RunPostgreSQL

# The delivery log tells when the failures began, and whether the handler has raised Delay since. Without the log, a
# message that has used an attempt counts as retrying from now on.
MARK_RETRYING = """
UPDATE {table} w SET failing_since = (
       WITH attempts AS MATERIALIZED (
           SELECT logged_at, outcome FROM delivery_log
            WHERE message_id = w.{key} AND source = '{table}' AND cycle = w.cycle)
       SELECT CASE WHEN NOT EXISTS (SELECT FROM attempts) THEN now() ELSE min(logged_at) END FROM attempts
        WHERE logged_at > ALL (SELECT logged_at FROM attempts WHERE outcome = 'delayed'))
 WHERE w.attempts > w.delays + w.releases AND w.processed_at IS NULL AND w.scheduled_for < '9000-01-01 00:00+00'
"""
IS_QUEUED = Q(processed_at=None, cycle__gt=0)


def list_operations(model: str, table: str, key: str, lane: str) -> list[Operation]:
    indexes = [
        models.Index(
            name=f"{table}_lane",
            fields=[lane, "scheduled_for", "position"],
            include=["failing_since"],
            condition=IS_QUEUED,
        ),
        models.Index(
            name=f"{table}_retries",
            fields=[lane, "failing_since"],
            condition=IS_QUEUED & Q(failing_since__isnull=False),
        ),
        GinIndex(
            KeyTransform("subjects", "failure_detail"),
            name=f"{table}_subject",
            condition=Q(failure_detail__isnull=False),
            fastupdate=False,
        ),
    ]
    return [
        migrations.AddField(model, "failing_since", models.DateTimeField(null=True)),
        *(migrations.AddIndex(model, index) for index in indexes),
        RunPostgreSQL(MARK_RETRYING.format(table=table, key=key), migrations.RunSQL.noop),
    ]


class Migration(migrations.Migration):
    dependencies = [("queues", "0006_recovery_pauses")]

    operations = [
        *list_operations("inboxmessage", "wh_inbox", "message_id", "message_type"),
        *list_operations("outboxmessage", "wh_outbox", "message_id", "destination"),
        *list_operations("perspectiveevent", "wh_perspective_events", "event_work_id", "perspective_name"),
    ]
