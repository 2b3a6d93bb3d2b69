"""Record when each build was deployed, and the visibility timeout of each worker's broker."""

from django.db import migrations, models

from queues.sql import RunPostgreSQL

# The workers may be stopped, so the builds that were seen last stand for the live ones. The rollout of any build after
# the oldest of those is unfinished, unless its build retry shows otherwise. The next check corrects a wrong guess.
MARK_DEPLOYED = """
WITH builds AS (
    SELECT *, max(last_seen_at) OVER (PARTITION BY source, service) AS service_seen_at FROM deadletters_generations
), oldest_live AS (
    SELECT source, service, min(first_seen_at) AS first_seen_at FROM builds
     WHERE last_seen_at >= service_seen_at - interval '2 minutes' GROUP BY 1, 2
)
UPDATE deadletters_generations g SET deployed_at = g.first_seen_at
  FROM oldest_live o
 WHERE (o.source, o.service) = (g.source, g.service)
   AND (g.first_seen_at <= o.first_seen_at OR num_nonnulls(g.retries_started_at, g.retries_ended_at) > 0
        OR g.source <> '' AND NOT EXISTS (SELECT FROM deadletters_source_workers w WHERE w.source = g.source))
"""

# A running worker does not describe itself again.
SET_VISIBILITY_TIMEOUTS = """
UPDATE deadletters_source_workers
   SET visibility_timeout = coalesce((
       SELECT max(CASE split_part(address, ':', 1) WHEN 'redis' THEN 3600 WHEN 'sqs' THEN 1800 END)
         FROM unnest(brokers) AS address), 0)
"""


class Migration(migrations.Migration):
    dependencies = [("deadletters", "0050_build_retry_kind")]

    operations = [
        migrations.AddField("generation", "deployed_at", models.DateTimeField(null=True)),
        migrations.AddField("sourceworker", "visibility_timeout", models.IntegerField(db_default=0)),
        migrations.AddIndex(
            "sourceworker",
            models.Index(name="deadletters_workers_visibility", fields=["source", "visibility_timeout"]),
        ),
        RunPostgreSQL([MARK_DEPLOYED, SET_VISIBILITY_TIMEOUTS], []),
    ]
