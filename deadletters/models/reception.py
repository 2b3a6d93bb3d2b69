"""Track whether workers can reach the dashboard, so that a dashboard outage is not mistaken for a worker crash.

A worker that sends no heartbeats is normally assumed to have crashed. That conclusion is wrong if the dashboard itself
was down or overloaded. So a worker's silence is measured only up to its source's `Reception.heard_until`, which stops
advancing during an outage. Queries get that time from `HEARD_UNTIL`.

A periodic *check* in `connectors/celery/reception.py` tests whether the dashboard is reachable, and updates the rows.
"""

from datetime import timedelta
from typing import Self

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Now

DATABASE = ""
"""The `Reception.source` of the row for all workers and connectors that use the database directly instead of HTTP."""
BEHIND_AFTER = timedelta(seconds=30)
"""How long workers' requests must keep failing before the dashboard warns that its data may be out of date."""
NORMAL_LAG = timedelta(seconds=75)
"""The longest normal time between two checks. It allows for cron running `run-scheduled` once a minute."""


class ReceptionQuerySet(models.QuerySet["Reception"]):
    def behind(self) -> Self:
        """Return the rows of the remote sources whose failures may be reaching the dashboard late.

        There are two possible causes: the workers' requests to the dashboard keep failing, or the dashboard has had an
        outage and the workers may not have reconnected yet.
        """
        return self.exclude(source=DATABASE).filter(
            # Requests have failed for a while, and until recently.
            Q(failed_at__gte=F("failing_since") + BEHIND_AFTER, failed_at__gt=Now() - NORMAL_LAG)
            # Checks are running, but have not advanced `heard_until`.
            | Q(heard_until__lt=F("checked_at") - NORMAL_LAG)
            # `heard_until` is old, for example because no checks are running.
            | Q(heard_until__lt=Now() - 2 * NORMAL_LAG)
        )


class Reception(models.Model):
    """Records whether the workers of one source have been able to reach the dashboard.

    Attributes:
        source: The name of a remote source, or `DATABASE`.
        heard_until: The time up to which the dashboard counts as reachable. A worker's silence after this time does not
            suggest a crash. Each successful check extends the time like a lease, so it is normally in the future.
        checked_at: When the periodic check of the dashboard's reachability last ran.
        reachable_since: Since when every check has run on time and has found the dashboard reachable.
        failing_since, failed_at: The start and the end of a series of failed requests to the dashboard. A request fails
            if it gets no answer, or is rejected because of overload. `failed_at` can be in the future: a URL that does
            not answer is assumed to stay down until the next check.
        heartbeat_delay: The extra time that workers may wait between heartbeats. It grows with the number of workers,
            and does not apply to the workers that poll for recoveries.
        urls: Maps each dashboard URL that the workers use to the Unix time of its last recorded use.
        answered_urls: The `urls` that have answered a check at least once. The process that runs the checks may have no
            network route to the other URLs.
    """

    source = models.CharField(max_length=50, primary_key=True)
    heard_until = models.DateTimeField(null=True)
    checked_at = models.DateTimeField(null=True)
    reachable_since = models.DateTimeField(null=True)
    failing_since = models.DateTimeField(null=True)
    failed_at = models.DateTimeField(null=True)
    heartbeat_delay = models.DurationField(db_default=timedelta(0))
    urls = models.JSONField(db_default=models.Value({}, models.JSONField()))
    answered_urls = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))

    objects = ReceptionQuerySet.as_manager()

    class Meta:
        db_table = "deadletters_receptions"
        required_db_vendor = "postgresql"
        default_permissions = ()


# The earlier of the current time and a source's `heard_until`. The subquery builds a JSON object with the sources whose
# `heard_until` is in the past. It is not correlated, so it runs once. Normally it returns NULL, which LEAST ignores.
HEARD_UNTIL_SQL = """least(statement_timestamp(), ((
    SELECT jsonb_object_agg(r.source, r.heard_until) FROM deadletters_receptions r
     WHERE r.heard_until < statement_timestamp()
) ->> {source})::timestamptz)"""
HEARD_UNTIL = models.Func(
    "source", template=HEARD_UNTIL_SQL.format(source="%(expressions)s"), output_field=models.DateTimeField()
)
"""Use this instead of `Now()` to measure how long a worker has been silent. The queried model needs a `source` field.

For a source without a `Reception` row, this is the current time. Falling back to the `DATABASE` row would be wrong,
because that source's workers may be the ones that run the checks. Their crash would then stop `heard_until` from
advancing, so they would count as live forever.
"""
