"""Find the Celery queues of a source that are worth measuring, and the workers that consume them.

A queue is *covered* if a worker consumes it, a task is routed to it or a beat entry names it, and for `MEMORY` after
that or after its last sample with tasks. Routes and beat entries name no broker, so their queues are looked for on each
broker that has a live worker.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from deadletters.common.heartbeats import MEASURES_QUEUES
from deadletters.common.text import excerpt
from deadletters.connectors.celery.task_queues import find_routed
from deadletters.connectors.registry import get_connectors
from deadletters.models import CeleryQueue, Schedule
from deadletters.models.sources import IS_LIVE_SQL
from queues.conf import conf
from queues.db import fetch_all

MEMORY = timedelta(days=7)
MAX_QUEUES = 200
"""How many queues of a source are measured and listed. A project may give each of its workers a private queue."""
MAX_NAME_LENGTH = 255
_IGNORED_PREFIXES = ("deadletters-parked-", "bcast.")
"""Parked failures are not tasks, and the queue of a broadcast ends with its worker."""

# A worker without queues has a row too, because it shows that its source and its broker have a worker. The live
# workers of other sources are included, because one service may send tasks to another.
#
# A fleet can have a private queue for each worker. So besides the `known` queues, only the `limit` most used ones of
# each broker are returned, with the number of the others. A returned queue has all its rows, or it could lack a worker.
_CONSUMERS_SQL = f"""
WITH consumers AS (
SELECT source, brokers, coalesce(queue, '') AS queue, is_live, sum(workers)::integer AS workers,
       max(first_seen_at) AS joined_at, max(last_seen_at) AS last_seen_at, bool_or(can_measure) AS can_measure
  FROM (SELECT source, brokers, destinations, {IS_LIVE_SQL} AS is_live, count(*) AS workers,
               max(first_seen_at) AS first_seen_at, max(last_seen_at) AS last_seen_at,
               bool_or(%(check)s = ANY (checks)) AS can_measure
          FROM deadletters_source_workers
         WHERE (source = ANY (%(sources)s) AND last_seen_at > %(since)s) OR {IS_LIVE_SQL}
         GROUP BY 1, 2, 3, 4) alike
       LEFT JOIN unnest(CASE WHEN is_live THEN destinations ELSE destinations[:50] END) AS queue ON true
 GROUP BY 1, 2, 3, 4
), ranked AS (
SELECT *, row_number() OVER (
          PARTITION BY source, brokers ORDER BY is_live DESC, is_direct, workers DESC, queue) AS rank
  FROM (SELECT *, queue LIKE '%%.dq2' AS is_direct FROM consumers) c
), marked AS (
SELECT *, bool_or(rank <= %(limit)s OR length(queue) > {MAX_NAME_LENGTH} OR queue IN (SELECT unnest(%(known)s::text[])))
          OVER (PARTITION BY source, queue) AS is_kept
  FROM ranked
), omitted AS (
SELECT source, count(DISTINCT queue) AS count FROM marked WHERE NOT is_kept AND (is_live OR NOT is_direct) GROUP BY 1
)
SELECT source, brokers, queue, is_live, workers, joined_at, last_seen_at, can_measure,
       coalesce(omitted.count, 0) AS omitted_count
  FROM marked LEFT JOIN omitted USING (source) WHERE is_kept ORDER BY is_live DESC, cardinality(brokers) DESC, brokers
"""  # noqa: S608 - built from constants


class _Consumers(NamedTuple):
    """The live, or the other, workers that have the same addresses for their broker and consume one queue."""

    source: str
    brokers: list[str]
    queue: str
    is_live: bool
    workers: int
    joined_at: datetime
    last_seen_at: datetime
    can_measure: bool
    omitted_count: int


@dataclass
class CoveredQueue:
    """A queue, and what the heartbeats say about it.

    Attributes:
        row: The stored row, or an unsaved one. Its `covered_at` is up to date.
        workers: The number of live workers that consume the queue. If the source has none, those of other sources on
            the same broker, unless their samples show that they have another queue.
        joined_at: When the newest of the source's own `workers` started.
        left_at: The last heartbeat among the workers that consumed the queue and are no longer live.
        is_named: A route or a beat entry names the queue.
    """

    row: CeleryQueue
    workers: int = 0
    joined_at: datetime | None = None
    left_at: datetime | None = None
    is_named: bool = False


@dataclass
class Coverage:
    """The covered queues of one source.

    Attributes:
        queues: At most `MAX_QUEUES` queues, the most important first. `omitted_count` counts the others.
        live_brokers: Each `CeleryQueue.broker` that has a live worker. In `measured_brokers`, one of them can measure.
        last_seen_at: The source's last heartbeat within `MEMORY`.
        broker_by_address: The `CeleryQueue.broker` for each address, because a broker can have failover URLs and
            aliases.
    """

    queues: list[CoveredQueue] = field(default_factory=list)
    omitted_count: int = 0
    live_brokers: set[str] = field(default_factory=set)
    measured_brokers: set[str] = field(default_factory=set)
    last_seen_at: datetime | None = None
    broker_by_address: dict[str, str] = field(default_factory=dict)

    def identify_broker(self, addresses: Sequence[str]) -> str:
        """Return the `CeleryQueue.broker` of a worker's addresses, and remember that they belong together."""
        addresses = [address[:MAX_NAME_LENGTH] for address in addresses] or [""]
        known = (self.broker_by_address[address] for address in addresses if address in self.broker_by_address)
        broker = next(known, addresses[0])
        for address in addresses:
            self.broker_by_address.setdefault(address, broker)
        return broker


def load_coverage(sources: Collection[str], now: datetime) -> dict[str, Coverage]:
    """Return the coverage of each source, in four queries."""
    stored: dict[str, list[CeleryQueue]] = defaultdict(list)
    rows = {}
    names = CeleryQueue.objects.filter(source__in=sources).values("name")
    for row in CeleryQueue.objects.filter(name__in=names).order_by("pk"):
        if row.length and row.measured_at:
            row.covered_at = max(row.covered_at, row.measured_at)
        stored[row.source].append(row)
        rows[row.source, row.broker, row.name] = row
    named: dict[str, set[str]] = defaultdict(set)
    for source, name in find_routed(sources) | _find_scheduled(sources):
        named[source].add(name)
    known = {name for _source, _broker, name in rows}.union(*named.values())
    consumers: dict[str, list[_Consumers]] = defaultdict(list)
    params = {
        "sources": list(sources),
        "since": now - MEMORY,
        "check": MEASURES_QUEUES,
        "known": list(known),
        "limit": MAX_QUEUES,
    }
    live_by_queue: dict[str, list[_Consumers]] = defaultdict(list)
    for group in map(_Consumers._make, fetch_all(_CONSUMERS_SQL, params)):
        consumers[group.source].append(group)
        if group.is_live:
            live_by_queue[group.queue].append(group)
    coverages = {source: _cover(source, stored[source], consumers[source], named[source], now) for source in sources}
    for coverage in coverages.values():
        for queue in coverage.queues:
            queue.workers = queue.workers or _count_shared_workers(queue.row, live_by_queue[queue.row.name], rows)
    return coverages


def _count_shared_workers(
    row: CeleryQueue, consumers: list[_Consumers], rows: Mapping[tuple[str, str, str], CeleryQueue]
) -> int:
    """Count the `consumers` that have the queue of `row`. `rows` has the stored rows by (source, broker, name)."""
    count = 0
    for group in consumers:
        keys = [(group.source, address, row.name) for address in group.brokers]
        if row.broker in group.brokers and all(row.agrees_with(rows[key]) for key in keys if key in rows):
            count += group.workers
    return count


def _find_scheduled(sources: Collection[str]) -> set[tuple[str, str]]:
    """Return the (source, queue) pairs that the project's beat entries name."""
    own_sources = get_connectors().keys() & set(sources)
    pairs = set()
    entries = Schedule.objects.filter(is_enabled=True).values_list("source", "queue", "sent_queue").distinct()
    for source, named_queue, sent_queue in entries:
        queue = named_queue or sent_queue  # A router can choose the queue from the arguments.
        if source in sources:
            pairs.add((source, queue))
        elif source not in get_connectors() and queue not in conf().get_celery_queues():
            # The task is `queues.send`, or no worker has registered it yet.
            pairs.update((own_source, queue) for own_source in own_sources)
    return pairs


def _cover(
    source: str, stored: list[CeleryQueue], consumers: list[_Consumers], named: set[str], now: datetime
) -> Coverage:
    coverage = Coverage(broker_by_address={row.broker: row.broker for row in stored})
    coverage.last_seen_at = max((group.last_seen_at for group in consumers), default=None)
    queues = {(row.broker, row.name): CoveredQueue(row) for row in stored}

    def cover(broker: str, name: str, at: datetime) -> CoveredQueue:
        if (broker, name) not in queues:
            queues[broker, name] = CoveredQueue(CeleryQueue(source=source, broker=broker, name=name, covered_at=at))
        queue = queues[broker, name]
        queue.row.covered_at = max(queue.row.covered_at, at)
        return queue

    for group in consumers:
        broker = coverage.identify_broker(group.brokers)
        queue = cover(broker, excerpt(group.queue, MAX_NAME_LENGTH), group.last_seen_at)
        if group.is_live:
            queue.workers += group.workers
            queue.joined_at = max(queue.joined_at or group.joined_at, group.joined_at)
            coverage.live_brokers.add(broker)
            if group.can_measure:
                coverage.measured_brokers.add(broker)
        else:
            queue.left_at = max(queue.left_at or group.last_seen_at, group.last_seen_at)
    for broker in coverage.live_brokers:
        for name in named:
            cover(broker, excerpt(name, MAX_NAME_LENGTH), now).is_named = True

    relevant = _select_relevant(source, queues.values(), coverage.live_brokers, now)
    coverage.queues = sorted(relevant, key=_rank)[:MAX_QUEUES]
    coverage.omitted_count = len(relevant) - len(coverage.queues) + (consumers[0].omitted_count if consumers else 0)
    return coverage


def _select_relevant(
    source: str, queues: Collection[CoveredQueue], live_brokers: set[str], now: datetime
) -> list[CoveredQueue]:
    # In another service, a queue with one of these names is the application's.
    wakeup_names = conf().get_celery_queues() if source in get_connectors() else []
    current_names = {queue.row.name for queue in queues if queue.row.broker in live_brokers}
    relevant = []
    for queue in queues:
        # A stored queue has carried tasks, even if no worker is left to report its route.
        has_tasks = queue.is_named if queue.row.broker in live_brokers else queue.row.pk is not None
        has_only_wakeups = queue.row.name in wakeup_names and not has_tasks
        has_moved = queue.row.name in current_names and queue.row.broker not in live_brokers
        if not has_only_wakeups and _is_relevant(queue, now, has_moved=has_moved):
            relevant.append(queue)
    return relevant


def _is_relevant(queue: CoveredQueue, now: datetime, *, has_moved: bool) -> bool:
    row = queue.row
    if not row.name or row.name.startswith(_IGNORED_PREFIXES) or row.covered_at <= now - MEMORY:
        return False
    if queue.workers:
        return True
    # A probe renews RabbitMQ's `x-expires`, so it would keep the queue of a worker that has gone from expiring.
    if _is_direct(row) and not queue.is_named:
        return False
    return bool(row.length) or not has_moved  # Nothing more will be sent to a queue that has moved to another broker.


def _is_direct(row: CeleryQueue) -> bool:
    """Return True for the queue that Celery's `worker_direct` gives to one worker."""
    return row.name.endswith(".dq2")


def _rank(queue: CoveredQueue) -> tuple[object, ...]:
    """Return a sort key that puts private queues last. Stored queues keep their place, and with it their history."""
    row = queue.row
    is_private = queue.workers < 2 and not row.length
    is_unused = not (queue.workers or row.length)
    return not queue.is_named, _is_direct(row), is_private, is_unused, row.pk is None, row.pk or 0, row.name
