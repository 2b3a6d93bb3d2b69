"""Warn on the letters whose route the RabbitMQ connector did not check when it imported them."""

from django.db import migrations

from queues.sql import RunPostgreSQL

WARN_SQL = """
UPDATE wh_dead_letters
   SET row_version = row_version + 1,
       origin = origin || jsonb_build_object('warnings', coalesce(origin -> 'warnings', '[]') || to_jsonb(
           'An earlier version imported it. Check that it failed in its destination, and that the destination does not '
           'only delay retries. If it fails again, it may not return to the dead-letter queue.'::text))
 WHERE origin ->> 'label' = 'RabbitMQ' AND destination IS NOT NULL AND recovered_at IS NULL
   AND metadata #> '{properties,routing_keys}' IS NULL
   AND (metadata #>> '{headers,x-death,0,reason}' = 'expired'
        OR metadata #>> '{headers,x-death,0,routing-keys,0}' <> destination
        OR metadata #>> '{headers,x-original-routingKey}' <> destination)
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0008_recovery_tokens")]

    operations = [RunPostgreSQL(WARN_SQL, RunPostgreSQL.noop)]
