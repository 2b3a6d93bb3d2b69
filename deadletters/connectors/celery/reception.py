"""Decide up to which time the silence of a source's workers means anything.

Silence alone proves nothing, because the dashboard may be the one that is down or overloaded. It is therefore measured
up to `HEARD_UNTIL` instead of the present. That time stands still during an outage, and until the workers have had time
to return, so live workers stay live and silent ones stay silent.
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
from deadletters.connectors.celery.reachability import find_problems
from deadletters.connectors.remote.pace import choose_heartbeat_delay
from deadletters.models import Reception, RemoteSource, SourceWorker, TaskDelivery
from deadletters.models.reception import DATABASE
from queues.logs import get_logger
from queues.store.controls import database_now

log = get_logger(__name__)

CHECK_INTERVAL = timedelta(seconds=20)
MAX_GAP = timedelta(seconds=30)
"""A check or a heartbeat is late after this time. Together with one heartbeat interval, it is below WORKER_TIMEOUT."""
RETURN_TIME = timedelta(seconds=38)
"""The client's longest wait before it repeats a heartbeat: a timeout or `Retry-After`, plus its back-off."""
MAX_DELAY = timedelta(minutes=10)
"""The most silence that is excused while only some requests fail. Otherwise a noisy client could hide all crashes."""
MAX_OUTAGE = timedelta(days=1)
"""A longer silence counts without evidence, because this process may have no route to the web server."""
MAX_URLS = 8
URL_SECONDS = 60
"""How often a web process records a source's URL."""
OVERLOAD_SECONDS = 5
"""How often a web process records that it is overloaded, for each source."""
WRITE_TIMEOUT_SECONDS = 1

_URL_SQL = """
INSERT INTO deadletters_receptions AS r (source, urls)
VALUES (%s, jsonb_build_object(%s::text, extract(epoch FROM statement_timestamp())))
    ON CONFLICT (source) DO UPDATE SET urls = (
       SELECT jsonb_object_agg(key, value)
         FROM (SELECT * FROM jsonb_each(r.urls || excluded.urls) ORDER BY value DESC LIMIT %s) newest)
"""
_OVERLOAD_SQL = """
INSERT INTO deadletters_receptions AS r (source, failing_since, failed_at)
VALUES (%s, statement_timestamp(), statement_timestamp())
    ON CONFLICT (source) DO UPDATE
   SET failing_since = coalesce(r.failing_since, excluded.failed_at),
       failed_at = greatest(r.failed_at, excluded.failed_at)
"""

next_writes: dict[tuple[str, str], float] = {}
"""When this process may repeat a statement. It has two entries for each source that has presented a valid token."""


def record_url(source: str, url: str) -> None:
    """Remember where a worker has reached the dashboard. Nearly all calls make no query."""
    _write_throttled(URL_SECONDS, _URL_SQL, source, url, MAX_URLS)


def record_overload(source: str) -> None:
    """Remember that a worker's request has failed because of load. Nearly all calls make no query."""
    _write_throttled(OVERLOAD_SECONDS, _OVERLOAD_SQL, source)


def _write_throttled(interval: float, sql: str, source: str, *params: Any) -> None:
    if time.monotonic() < next_writes.get((sql, source), 0):
        return
    next_writes[sql, source] = time.monotonic() + interval
    # The response must not depend on this. If the database is away, the next check is late, which has the same effect.
    with suppress(Error), statement_timeout(WRITE_TIMEOUT_SECONDS), connection.cursor() as cursor:
        cursor.execute(sql, [source, *params])


def get_heard_until(source: str, receptions: Mapping[str, Reception], now: datetime) -> datetime:
    """Return the time up to which a source's silence counts, given all receptions by their source."""
    reception = receptions.get(source) or receptions.get(DATABASE)
    return min(reception.heard_until or now, now) if reception else now


def check_if_late() -> None:
    """Stand in for the periodic check, so that alerts can report the crash of the workers that run it."""
    if Reception.objects.filter(source=DATABASE, checked_at__lt=Now() - MAX_GAP).exists():
        check()


def check() -> set[str]:
    """Advance each `heard_until`. Return the remote sources with evidence that a live worker would be heard now."""
    now = database_now()
    sources = list(RemoteSource.objects.values_list("name", flat=True))
    Reception.objects.exclude(source=DATABASE).exclude(source__in=RemoteSource.objects.values("name")).delete()
    Reception.objects.bulk_create([Reception(source=name) for name in [DATABASE, *sources]], ignore_conflicts=True)
    _advance(DATABASE, now, reached_at=now)
    if not sources:
        return set()

    workers = SourceWorker.objects.filter(source__in=sources)
    delay = choose_heartbeat_delay(workers.live().count())
    Reception.objects.filter(source__in=sources).exclude(heartbeat_delay=delay).update(heartbeat_delay=delay)
    heartbeat_at = workers.filter(last_seen_at__gt=now - MAX_GAP).aggregate(at=Max("last_seen_at"))["at"]
    # One worker's heartbeat says nothing about those that use another web server, or that wait for a connection.
    late = workers.live().filter(last_seen_at__lte=now - MAX_GAP - F("heartbeat_delay"))
    overdue = set(late.values_list("source", flat=True).distinct())
    urls_by_reception = {}
    for reception in Reception.objects.filter(source__in=sources):
        urls = _list_urls(reception, now)
        if heartbeat_at and reception.source not in overdue:  # All is well, so only find out which URLs have a route.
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
    """Store what the requests to a source's URLs have shown. Return True if a live worker would be heard now."""
    answered = urls - problems.keys()
    unanswered = urls - answered
    has_failed = any(url in reception.answered_urls for url in unanswered)
    reached_at = now if answered else heartbeat_at
    is_reachable = reached_at is not None
    if has_failed or not is_reachable:
        for url in unanswered:
            log.warning("dashboard_unreachable", source=reception.source, url=url, error=problems[url])
    if not is_reachable and not has_failed:  # Without a route, an outage looks the same as the last worker's crash.
        reached_at = now
    _advance(reception.source, now, reached_at=reached_at, has_failed=has_failed, answered=answered)
    return is_reachable


def find_down_urls(urls: Iterable[str]) -> set[str]:
    """Return the given URLs that have answered an earlier check, but do not answer now."""
    answered = {url for reception in Reception.objects.all() for url in reception.answered_urls}
    problems = find_problems(answered.intersection(urls))
    for url, problem in problems.items():
        log.warning("dashboard_unreachable", url=url, error=problem)
    return set(problems)


def _list_urls(reception: Reception, now: datetime) -> set[str]:
    """Return the URLs that live workers may be using or, if there are none, that the last workers used."""
    last_use = max(reception.urls.values(), default=0)
    if last_use < (now - MAX_OUTAGE).timestamp():
        # The write of `record_url` can fail, or be undone by a restore. A running task is stored together with its URL.
        tasks = TaskDelivery.objects.running().filter(source=reception.source).exclude(url="")
        return set(tasks.values_list("url", flat=True).distinct()[:MAX_URLS])
    cutoff = min(last_use, (reception.heard_until or now).timestamp()) - 3 * URL_SECONDS
    return {url for url, used_at in reception.urls.items() if used_at > cutoff}


@transaction.atomic
def _advance(
    source: str, now: datetime, *, reached_at: datetime | None, has_failed: bool = False, answered: Collection[str] = ()
) -> None:
    """Store the result of a check. `reached_at` is when the dashboard last worked, or None if it is down."""
    reception = Reception.objects.select_for_update().filter(source=source).exclude(checked_at__gt=now).first()
    if reception is None:
        return
    previous_check = reception.checked_at or now
    if has_failed:  # The URL may stay down until just before the next check, and only then can its workers return.
        reception.failing_since = reception.failing_since or now
        reception.failed_at = now + CHECK_INTERVAL
    elif reception.failed_at and reception.failed_at < min(now, previous_check + MAX_GAP) - RETURN_TIME:
        reception.failing_since = reception.failed_at = None
    excused = MAX_DELAY if reception.failed_at else timedelta(0)

    heard_until = reception.heard_until or now + MAX_GAP
    if reached_at is None:
        reception.reachable_since = None
    elif reception.reachable_since is None:
        reception.reachable_since = now
    elif now > previous_check + MAX_GAP:
        # Everything may have been down since the previous check. With cron, each check takes this branch.
        reception.reachable_since = now
        heard_until = max(heard_until, previous_check - excused)
    elif now >= reception.reachable_since + max(RETURN_TIME, excused):
        heard_until = max(heard_until, reached_at + MAX_GAP - excused)
    reception.heard_until = heard_until
    reception.checked_at = now
    reception.answered_urls = sorted(reception.urls.keys() & {*reception.answered_urls, *answered})
    reception.save()
