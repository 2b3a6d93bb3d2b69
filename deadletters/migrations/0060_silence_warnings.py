"""Give imported letters the warnings that an import now gives, as far as their stored data tells.

The statements call no SQL functions of ours, which may not exist yet. Version 0.3.0 understands their results.
"""

from typing import Any

from django.conf import settings
from django.db import migrations

RECOVERING, RECOVERED = 1, 3

WARN_OF_SILENCE = f"""
UPDATE wh_dead_letters l
   SET row_version = row_version + 1, warnings = coalesce(warnings, '[]') || jsonb_build_object(
           'code', 'may_not_return', 'since', now(), 'has_receipts', source_table = ANY (%(with_receipts)s),
           'text', 'Nothing shows that its destination dead-letters it. If it fails again, it may not return.')
 WHERE origin ->> 'label' IN ('RabbitMQ', 'Amazon SQS', 'Kafka') AND recovery_status <> {RECOVERED}
   AND NOT origin ? 'unrecoverable_reason' AND (warnings @> '[{{"code": "may_not_return"}}]') IS NOT TRUE
   AND (NOT origin ? 'route'  -- It came from a file.
        OR strpos(warnings::text, 'no room for a token') > 0
        OR origin ->> 'label' = 'Amazon SQS' AND metadata #>> '{{properties, ApproximateReceiveCount}}' = '1'
           AND NOT metadata -> 'properties' ? 'DeadLetterQueueSourceArn'
           AND NOT coalesce(metadata -> 'headers', '{{}}') ?| ARRAY['MT-Reason', 'NServiceBus.FailedQ']
        OR origin ->> 'label' = 'RabbitMQ'
           AND NOT coalesce(metadata -> 'headers', '{{}}') ?| ARRAY[
               'MT-Reason', 'MT-Fault-ExceptionType', 'NServiceBus.FailedQ', 'x-exception-message',
               'x-exception-stacktrace']
           AND (metadata #>> '{{headers, x-death, 0, queue}}' = destination) IS NOT TRUE)
"""  # noqa: S608 - built from constants

STOP_TOMBSTONES = f"""
UPDATE wh_dead_letters
   SET row_version = row_version + 1, destination = origin #>> '{{route, chosen}}', next_recovery_at = NULL,
       origin = origin #- '{{route, configured}}' #- '{{route, doubt}}',
       metadata = jsonb_set(metadata, '{{properties, may_be_deletion}}', 'true'),
       warnings = coalesce(warnings, '[]') || jsonb_build_object(
           'code', 'other', 'since', now(),
           'text', 'This tombstone has no error, so it may only remove a record from the dead-letter topic. If you '
                   'choose a destination and recover it, its consumer gets a delete for this key.')
 WHERE origin ->> 'label' = 'Kafka' AND origin ? 'route' AND recovery_status NOT IN ({RECOVERING}, {RECOVERED})
   AND metadata -> 'properties' ? 'is_tombstone'
   AND NOT metadata -> 'properties' ?| ARRAY['original_topic', 'may_be_deletion']
   AND starts_with(error_text, 'A record without an error was found in ')
"""  # noqa: S608 - built from constants


def add_warnings(connection: Any) -> None:
    connectors = getattr(settings, "DEADLETTERS", {}).get("CONNECTORS", {})
    with_receipts = [name for name, config in connectors.items() if config.get("RECEIPTS")]
    with connection.cursor() as cursor:
        cursor.execute(WARN_OF_SILENCE, {"with_receipts": with_receipts})
        cursor.execute(STOP_TOMBSTONES)


def forwards(_apps: Any, schema_editor: Any) -> None:
    if schema_editor.connection.vendor == "postgresql":
        add_warnings(schema_editor.connection)


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0059_interruptions")]

    operations = [migrations.RunPython(forwards, migrations.RunPython.noop)]
