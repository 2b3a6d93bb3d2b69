"""Track whether the dashboard can receive heartbeats, so that its own outage is not mistaken for worker crashes.

A worker may be silent only because the dashboard is down or overloaded. Silence is therefore not measured up to the
present, but up to the source's `Reception.heard_until`: the time until which a heartbeat would have been received.

`heard_until` works like a lease. The periodic `check` extends it while heartbeats arrive or the dashboard's URLs answer
a test request. During an outage it stands still, so no worker's status changes. For example:

1. A successful check at 12:00:00 extends it by `MAX_GAP`, to 12:00:30.
2. The dashboard goes down at 12:00:10. No check extends the lease, so silence after 12:00:30 does not count.
3. The dashboard returns. Checks extend the lease again once workers have had `RETURN_TIME` to reconnect.

The web processes record which URLs the workers use (`record_url`) and when a request fails (`record_overload`).
Each remote source has a `Reception` row. The row named `DATABASE` is for the workers that use the database directly.
"""

import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from django.db import Error, connection, transaction
from django.db.models import F, Max
from django.db.models.functions import Now

from deadletters.base.timeouts import statement_timeout
from deadletters.connectors.celery.reachability import UPGRADING, find_problems
from deadletters.connectors.remote.pace import choose_heartbeat_delay
from deadletters.models import Reception, RemoteSource, SourceWorker, TaskDelivery
from deadletters.models.reception import DATABASE
from queues.logs import get_logger
from queues.store.controls import database_now

log = get_logger(__name__)

CHECK_INTERVAL = timedelta(seconds=20)
MAX_GAP = timedelta(seconds=30)
"""A check or a heartbeat is late if this much time has passed since the previous one.

`heard_until` can run ahead of the last check by this much. `MAX_GAP` plus one heartbeat interval is less than
`WORKER_TIMEOUT`, so a worker still counts as live if an outage begins just after a check.
"""
RETURN_TIME = timedelta(seconds=38)
"""How long workers need to reconnect after an outage: the client's timeout or `Retry-After`, plus its back-off."""
MAX_DELAY = timedelta(minutes=10)
"""How much longer a worker may be silent while some of its source's requests fail.

Without a limit, one client that keeps causing failed requests could hide all crashes.
"""
MAX_OUTAGE = timedelta(days=1)
"""After this long, silence counts as a crash even without proof that the dashboard is reachable.

That proof may never come, because the process that runs the checks may have no network route to the web server.
"""
MAX_URLS = 8
URL_SECONDS = 60
"""How often a web process records a source's URL."""
OVERLOAD_SECONDS = 5
"""How often a web process records that it is overloaded, for each source."""
WRITE_TIMEOUT_SECONDS = 1

# Records the current time for a URL, and keeps only the most recently used URLs. Parameters: source, URL, limit.
_URL_SQL = """
INSERT INTO deadletters_receptions AS r (source, urls)
VALUES (%s, jsonb_build_object(%s::text, extract(epoch FROM statement_timestamp())))
    ON CONFLICT (source) DO UPDATE SET urls = (
       SELECT jsonb_object_agg(key, value)
         FROM (SELECT * FROM jsonb_each(r.urls || excluded.urls) ORDER BY value DESC LIMIT %s) newest)
"""
# Starts or extends a series of failed requests. `failing_since` is the start of the series, and `failed_at` its end.
_OVERLOAD_SQL = """
INSERT INTO deadletters_receptions AS r (source, failing_since, failed_at)
VALUES (%s, statement_timestamp(), statement_timestamp())
    ON CONFLICT (source) DO UPDATE
   SET failing_since = coalesce(r.failing_since, excluded.failed_at),
       failed_at = greatest(r.failed_at, excluded.failed_at)
"""

next_writes: dict[tuple[str, str], float] = {}
"""The `time.monotonic()` value at which this process may next run a statement, by (SQL, source).

It stays small, with at most two entries for each source that has presented a valid token.
"""


def record_url(source: str, url: str) -> None:
    """Record the URL at which a source's worker has reached the dashboard, at most once per `URL_SECONDS`."""
    _write_throttled(URL_SECONDS, _URL_SQL, source, url, MAX_URLS)


def record_overload(source: str) -> None:
    """Record that a worker's request has failed because of load, at most once per `OVERLOAD_SECONDS`."""
    _write_throttled(OVERLOAD_SECONDS, _OVERLOAD_SQL, source)


def _write_throttled(interval: float, sql: str, source: str, *params: Any) -> None:
    """Run `sql` for a source, unless this process has done so in the last `interval` seconds."""
    if time.monotonic() < next_writes.get((sql, source), 0):
        return
    next_writes[sql, source] = time.monotonic() + interval
    # A failure here must not fail the worker's request. If the database is down, the next check will be late, which
    # also excuses the workers' silence.
    with suppress(Error), statement_timeout(WRITE_TIMEOUT_SECONDS), connection.cursor() as cursor:
        cursor.execute(sql, [source, *params])


def get_heard_until(source: str, receptions: Mapping[str, Reception], now: datetime) -> datetime:
    """Return the time up to which the dashboard could have received a source's heartbeats. It is at most `now`.

    `receptions` has all `Reception` rows by source. A source without its own row uses the `DATABASE` row.
    """
    reception = receptions.get(source) or receptions.get(DATABASE)
    return min(reception.heard_until or now, now) if reception else now


def check_if_late() -> None:
    """Run the reception check now, if the periodic job that normally runs it is late.

    The job may be late because the workers that run it have crashed. Without checks, `heard_until` stands still, so
    those workers would stay live and no alert would report their crash.
    """
    if Reception.objects.filter(source=DATABASE, checked_at__lt=Now() - MAX_GAP).exists():
        check()


def check() -> set[str]:
    """Test whether the dashboard can receive each source's heartbeats, and save the result in its `Reception`.

    Returns:
        The names of the remote sources that can reach the dashboard. If any remote worker has sent a recent heartbeat,
        that is all of them. Otherwise, one of a source's dashboard URLs must have answered a test request.
    """
    now = database_now()
    sources = list(RemoteSource.objects.values_list("name", flat=True))
    Reception.objects.exclude(source=DATABASE).exclude(source__in=RemoteSource.objects.values("name")).delete()
    Reception.objects.bulk_create([Reception(source=name) for name in [DATABASE, *sources]], ignore_conflicts=True)
    _advance(DATABASE, now, reached_at=now)
    if not sources:
        return set()

    workers = SourceWorker.objects.filter(source__in=sources)
    # The more workers there are, the longer the interval between their heartbeats. `heartbeat_delay` is the time that
    # is added to the usual interval.
    delay = choose_heartbeat_delay(workers.live().count())
    Reception.objects.filter(source__in=sources).exclude(heartbeat_delay=delay).update(heartbeat_delay=delay)
    heartbeat_at = workers.filter(last_seen_at__gt=now - MAX_GAP).aggregate(at=Max("last_seen_at"))["at"]
    # A recent heartbeat does not prove that every worker can get through. Others may use another web server, or wait
    # for a connection. So the sources that have a late worker get all their URLs tested.
    late = workers.live().filter(last_seen_at__lte=now - MAX_GAP - F("heartbeat_delay"))
    overdue_sources = set(late.values_list("source", flat=True).distinct())
    urls_by_reception = {}
    for reception in Reception.objects.filter(source__in=sources):
        urls = _list_urls(reception, now)
        # If heartbeats are arriving on time, skip the URLs that have answered before. The others are still tested, to
        # learn whether they can answer at all. Only a URL that has once answered can later reveal an outage.
        if heartbeat_at and reception.source not in overdue_sources:
            urls -= set(reception.answered_urls)
        urls_by_reception[reception] = urls
    problems = find_problems(set().union(*urls_by_reception.values()))

    reachable = set()
    for reception, urls in urls_by_reception.items():
        if _advance_remote_source(reception, urls, problems, heartbeat_at, now):
            reachable.add(reception.source)
    return reachable


def _advance_remote_source(
    reception: Reception, urls: set[str], problems: Mapping[str, str], heartbeat_at: datetime | None, now: datetime
) -> bool:
    """Update a remote source's `Reception` from the URL tests. Return True if the dashboard is known to be reachable.

    Args:
        reception: The source's row.
        urls: The source's URLs that were tested.
        problems: A description of the problem for each URL that failed the test.
        heartbeat_at: The time of the latest heartbeat of any remote source, or None if none is recent.
        now: The time of this check.
    """
    answered = urls - problems.keys()
    unanswered = urls - answered
    # A URL counts as failed only if this process has a route to it: it has answered an earlier check, or the dashboard
    # itself says that it is being upgraded.
    upgrading = {url for url in unanswered if problems[url] == UPGRADING}
    has_failed = bool(upgrading) or any(url in reception.answered_urls for url in unanswered)
    reached_at = now if answered else heartbeat_at
    is_reachable = reached_at is not None
    if has_failed or not is_reachable:
        for url in unanswered:
            log.warning("dashboard_unreachable", source=reception.source, url=url, error=problems[url])
    # If there is no recent heartbeat and none of the URLs has ever answered, this process may simply have no network
    # route to them. An outage then looks the same as a crash of the last worker. Assume that the dashboard is up, so
    # that `heard_until` advances.
    if not is_reachable and not has_failed:
        reached_at = now
    _advance(reception.source, now, reached_at=reached_at, has_failed=has_failed, answered=answered | upgrading)
    return is_reachable


def find_down_urls(urls: Iterable[str]) -> set[str]:
    """Return the given URLs that have answered an earlier check, but do not answer now."""
    answered = {url for reception in Reception.objects.all() for url in reception.answered_urls}
    problems = find_problems(answered.intersection(urls))
    for url, problem in problems.items():
        log.warning("dashboard_unreachable", url=url, error=problem)
    return set(problems)


def _list_urls(reception: Reception, now: datetime) -> set[str]:
    """Return the dashboard URLs to test for a source: those that its workers used most recently."""
    last_use = max(reception.urls.values(), default=0)
    if last_use < (now - MAX_OUTAGE).timestamp():
        # No recent URL is recorded. `record_url` may have failed, or a restore may have undone its write, so use the
        # URLs that are stored with the running tasks.
        tasks = TaskDelivery.objects.running().filter(source=reception.source).exclude(url="")
        return set(tasks.values_list("url", flat=True).distinct()[:MAX_URLS])
    # Select the URLs that were still in use shortly before `last_use`. If `heard_until` is earlier, as in an outage,
    # use that time instead, so that a URL that has gone down is still tested. The margin is needed because a URL's use
    # is recorded only every `URL_SECONDS`.
    cutoff = min(last_use, (reception.heard_until or now).timestamp()) - 3 * URL_SECONDS
    return {url for url, used_at in reception.urls.items() if used_at > cutoff}


@transaction.atomic
def _advance(
    source: str, now: datetime, *, reached_at: datetime | None, has_failed: bool = False, answered: Collection[str] = ()
) -> None:
    """Store the result of a check in a source's `Reception`.

    `Reception.heard_until` is the time until which the dashboard could have received heartbeats. It moves forward if
    the dashboard has been up. Does nothing if a later check has already been stored.

    Args:
        source: The name of a remote source, or `DATABASE`.
        now: The time of this check.
        reached_at: When the dashboard was last known to work, or None if it is down.
        has_failed: A URL that answered an earlier check does not answer now.
        answered: The URLs that have answered this check.
    """
    reception = Reception.objects.select_for_update().filter(source=source).exclude(checked_at__gt=now).first()
    if reception is None:
        return
    previous_check = reception.checked_at or now
    # First update the series of failed requests, which lasts from `failing_since` to `failed_at`.
    if has_failed:  # The URL may stay down until the next check, so the series lasts until then.
        reception.failing_since = reception.failing_since or now
        reception.failed_at = now + CHECK_INTERVAL
    elif reception.failed_at and reception.failed_at < min(now, previous_check + MAX_GAP) - RETURN_TIME:
        # All workers have had time to reconnect since the last failure, so end the series. If this check is late, the
        # time since it became late does not count, because the dashboard may have been down.
        reception.failing_since = reception.failed_at = None
    # During such a series, keep `heard_until` behind by `MAX_DELAY`, so that workers may be silent for that much
    # longer.
    lag = MAX_DELAY if reception.failed_at else timedelta(0)

    # Then extend `heard_until`. `reachable_since` is the start of the current run of successful, punctual checks.
    heard_until = reception.heard_until or now + MAX_GAP
    if reached_at is None:  # The dashboard is down.
        reception.reachable_since = None
    elif reception.reachable_since is None:  # The dashboard has just come up, and workers need time to reconnect.
        reception.reachable_since = now
    elif now > previous_check + MAX_GAP:
        # This check is late, so the dashboard may have been down since the previous check. Advance only as far as that
        # check. If cron starts the checks once a minute, each of them takes this branch.
        reception.reachable_since = now
        heard_until = max(heard_until, previous_check - lag)
    elif now >= reception.reachable_since + max(RETURN_TIME, lag):
        # The dashboard has been up for long enough. Assume that it stays up until the next check is late.
        heard_until = max(heard_until, reached_at + MAX_GAP - lag)
    reception.heard_until = heard_until
    reception.checked_at = now
    reception.answered_urls = sorted(reception.urls.keys() & {*reception.answered_urls, *answered})
    reception.save()
