"""Whether the dashboard could hear each source's workers. See `connectors/celery/reception.py`."""

from datetime import timedelta
from typing import Self

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Now

DATABASE = ""
"""Stands for all the workers and connectors that need only the database."""
BEHIND_AFTER = timedelta(seconds=30)
"""How long requests must keep failing before the dashboard says that it is behind."""
NORMAL_LAG = timedelta(seconds=75)
"""The time between two checks if cron starts `run-scheduled` once a minute, with a margin."""


class ReceptionQuerySet(models.QuerySet["Reception"]):
    def behind(self) -> Self:
        """The remote sources whose requests keep failing, or whose workers may not be back from an outage."""
        return self.exclude(source=DATABASE).filter(
            Q(failed_at__gte=F("failing_since") + BEHIND_AFTER, failed_at__gt=Now() - NORMAL_LAG)
            | Q(heard_until__lt=F("checked_at") - NORMAL_LAG)
            | Q(heard_until__lt=Now() - 2 * NORMAL_LAG)
        )


class Reception(models.Model):
    """How well the dashboard hears the workers of a remote source, or of `DATABASE`.

    Attributes:
        heard_until: Silence counts up to this time. Each check renews it like a lease, so it is normally in the future.
        reachable_since: The start of the current series of punctual checks that have found the dashboard reachable.
        failing_since, failed_at: The first and last of a series of requests that were refused for load or not answered.
            A URL that does not answer counts as failing until the next check is due.
        heartbeat_delay: The `SourceWorker.heartbeat_delay` for the workers that do not poll.
        urls: The URLs that the workers use, each with the Unix time of its last recorded use.
        answered_urls: Those that have answered a check. The periodic work may have no route to the others.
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


# The subquery is not correlated, so it runs once. Normally it returns NULL, which PostgreSQL's LEAST ignores.
HEARD_UNTIL_SQL = """least(statement_timestamp(), ((
    SELECT jsonb_object_agg(r.source, r.heard_until) FROM deadletters_receptions r
     WHERE r.heard_until < statement_timestamp()
) ->> {source})::timestamptz)"""
HEARD_UNTIL = models.Func(
    "source", template=HEARD_UNTIL_SQL.format(source="%(expressions)s"), output_field=models.DateTimeField()
)
"""Replaces `Now()` in a conclusion from silence, for a row that has a `source`.

It does not fall back on `DATABASE`. Those workers may run the checks themselves, and would stay live after their crash.
"""
