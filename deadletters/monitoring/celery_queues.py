"""Judge each source's Celery queues from the lengths that its workers have measured. Start with `list_sources`."""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from django.db.models import TextChoices
from django.utils.translation import gettext_lazy as _

from deadletters.connectors.celery.queue_coverage import Coverage, CoveredQueue, load_coverage
from deadletters.connectors.celery.workers import has_workers
from deadletters.connectors.registry import load_all_connectors
from deadletters.models import CeleryQueue, QueueProblem
from deadletters.models.celery_queues import HISTORY, MAX_SAMPLE_AGE, NO_WORKER_AFTER, NO_WORKER_EVIDENCE
from queues.store.controls import database_now

TREND_POINTS = 12
STARTUP_TIME = timedelta(seconds=30)
"""How long after its first heartbeat a worker may still be missing from the broker's count of consumers."""


class QueueState(TextChoices):
    """The state of a queue, the worst first. `NOT_MEASURED` is evidence neither of a fault nor of its end."""

    NO_WORKER = "no_worker", _("No worker")
    FALLING_BEHIND = "falling_behind", _("Falling behind")
    NOT_MEASURED = "not_measured", _("Not measured")
    WAITING = "waiting", _("Waiting")
    EMPTY = "empty", _("Empty")


@dataclass(frozen=True, kw_only=True)
class QueueStatus:
    """The state of one queue. Its name is not masked, and is unique only together with `source` and `broker`.

    Attributes:
        since: Since when tasks have waited without a worker, for `NO_WORKER`. Since when the queue has not been empty,
            for `FALLING_BEHIND` and `WAITING`. Otherwise None.
        length: The number of waiting tasks. None if, and only if, the state is `NOT_MEASURED`.
        problem: The reason for `NOT_MEASURED`.
        fault: `NO_WORKER`, `FALLING_BEHIND` or None. A queue that is not measured keeps the fault of its last sample.
        last_length, measured_at: The last successful sample, however old.
        trend: The last length in each of `TREND_POINTS` parts of the last hour, oldest first. None if there is none.
        workers: The broker's count of consumers if it has one, and otherwise the live workers that consume the queue.
        is_duplicate: An earlier source in the list has the same queue in the same state, so totals skip this one.
    """

    source: str
    broker: str
    name: str
    state: QueueState
    since: datetime | None
    length: int | None
    problem: QueueProblem | None
    fault: QueueState | None
    last_length: int | None
    measured_at: datetime | None
    trend: list[int | None]
    workers: int
    is_duplicate: bool = False


@dataclass(frozen=True, kw_only=True)
class SourceQueues:
    """The Celery queues of one source.

    Attributes:
        queues: Sorted by state, the worst first, and then by length.
        omitted_count: How many more queues the source has, beyond `queue_coverage.MAX_QUEUES`. They are not measured.
        has_worker: The source has a live worker. If not, none of its queues is measured.
        last_seen_at: The source's last heartbeat.
    """

    source: str
    queues: list[QueueStatus]
    omitted_count: int
    has_worker: bool
    last_seen_at: datetime | None

    @property
    def length(self) -> int | None:
        """The tasks that wait in the measured queues, or None if no queue is measured."""
        lengths = [queue.length for queue in self.queues if queue.length is not None]
        return sum(lengths) if lengths else None

    @property
    def problem(self) -> QueueProblem | None:
        """The reason why no queue is measured, or None unless all queues have the same reason."""
        problems = {queue.problem for queue in self.queues}
        return problems.pop() if len(problems) == 1 else None


def list_sources(sources: Collection[str] | None = None, *, now: datetime | None = None) -> list[SourceQueues]:
    """Return the sources that have covered queues, sorted by name, in at most six queries. No permission is checked.

    Args:
        sources: The names of the sources to read, or None for all.
        now: The time on the database's clock.
    """
    names = sorted(name for name, connector in load_all_connectors().items() if has_workers(connector))
    names = [name for name in names if sources is None or name in sources]
    if not names:
        return []
    now = now or database_now()
    results = []
    counted: dict[tuple[object, ...], list[CeleryQueue]] = defaultdict(list)
    for source, coverage in load_coverage(names, now).items():
        queues = [_mark_duplicate(_judge(queue, coverage, now), queue.row, counted) for queue in coverage.queues]
        queues.sort(key=lambda queue: (QueueState.values.index(queue.state), -(queue.length or 0), queue.name))
        if queues:
            results.append(
                SourceQueues(
                    source=source,
                    queues=queues,
                    omitted_count=coverage.omitted_count,
                    has_worker=bool(coverage.live_brokers),
                    last_seen_at=coverage.last_seen_at,
                )
            )
    return results


def _mark_duplicate(
    status: QueueStatus, row: CeleryQueue, counted: dict[tuple[object, ...], list[CeleryQueue]]
) -> QueueStatus:
    """Return `status` as a duplicate if `counted` has its queue already. Otherwise add `row` to `counted`."""
    if not (row.broker and row.length):
        return status
    namesakes = counted[row.broker, row.name, status.state, status.fault]
    if any(map(row.agrees_with, namesakes)):
        return replace(status, is_duplicate=True)
    namesakes.append(row)
    return status


def _judge(queue: CoveredQueue, coverage: Coverage, now: datetime) -> QueueStatus:
    row = queue.row
    problem = _find_problem(row, coverage, now)
    workers = _count_workers(queue)
    fault: QueueState | None
    since: datetime | None
    if not workers and (stuck_since := _get_stuck_since(queue, now)):
        fault, since = QueueState.NO_WORKER, stuck_since
    else:
        fault, since = QueueState.FALLING_BEHIND if row.is_falling_behind else None, row.waiting_since
    if problem:
        state, since, workers = QueueState.NOT_MEASURED, None, queue.workers
    else:
        state = fault or (QueueState.WAITING if row.length else QueueState.EMPTY)
    return QueueStatus(
        source=row.source,
        broker=row.broker,
        name=row.name,
        state=state,
        since=since,
        length=None if problem else row.length,
        problem=problem,
        fault=fault,
        last_length=row.length,
        measured_at=row.measured_at,
        trend=_build_trend(row, now),
        workers=workers,
    )


def _find_problem(row: CeleryQueue, coverage: Coverage, now: datetime) -> QueueProblem | None:
    if row.broker not in coverage.live_brokers:
        return QueueProblem.NO_LIVE_WORKER
    if row.problem:
        return QueueProblem(row.problem)
    if row.measured_at and abs(now - row.measured_at) <= MAX_SAMPLE_AGE:
        return None
    return QueueProblem.NO_RECENT_SAMPLE if row.broker in coverage.measured_brokers else QueueProblem.OLD_CLIENT


def _count_workers(queue: CoveredQueue) -> int:
    """Prefer the broker's count, which includes workers without capture, and omits those that are disconnected."""
    row = queue.row
    if row.consumers is None:
        return queue.workers
    if queue.joined_at and row.measured_at and queue.joined_at > row.measured_at - STARTUP_TIME:
        return max(row.consumers, queue.workers)
    return row.consumers


def _get_stuck_since(queue: CoveredQueue, now: datetime) -> datetime | None:
    """Return since when a queue without a consumer has been stuck, or None if that is not yet `NO_WORKER_AFTER`."""
    row = queue.row
    if not (row.stuck_since and row.measured_at):
        return None
    # A worker that scales to zero may have come and gone between two samples.
    since = max(row.stuck_since, queue.left_at or row.stuck_since)
    return since if now - since >= NO_WORKER_AFTER and row.measured_at - since >= NO_WORKER_EVIDENCE else None


def _build_trend(row: CeleryQueue, now: datetime) -> list[int | None]:
    trend: list[int | None] = [None] * TREND_POINTS
    for seconds, length in row.history:
        steps_back = int(max(now.timestamp() - seconds, 0) // (HISTORY / TREND_POINTS).total_seconds())
        if steps_back < TREND_POINTS:
            trend[-1 - steps_back] = length
    return trend
