"""Arrange each source's Celery queues for the Queues page."""

from collections.abc import Iterable
from dataclasses import dataclass

from deadletters.monitoring.celery_queues import QueueState, QueueStatus, SourceQueues


@dataclass(frozen=True)
class CeleryTable:
    """One source's part of the table."""

    source: SourceQueues

    @property
    def rows(self) -> list[QueueStatus]:
        return [queue for queue in self.source.queues if not self._is_folded(queue)]

    @property
    def folded_rows(self) -> list[QueueStatus]:
        return [queue for queue in self.source.queues if self._is_folded(queue)]

    @property
    def distinct_task_count(self) -> int:
        """The waiting tasks that no other source's table counts."""
        return sum(queue.length or 0 for queue in self.source.queues if not queue.is_duplicate)

    @property
    def unmeasured_count(self) -> int:
        return self.source.omitted_count + sum(queue.length is None for queue in self.source.queues)

    @property
    def has_several_brokers(self) -> bool:
        return len({queue.broker for queue in self.source.queues}) > 1

    def _is_folded(self, queue: QueueStatus) -> bool:
        if self.source.problem:  # One line explains all these queues, so a row adds only an earlier length.
            return not queue.last_length
        return queue.state is QueueState.EMPTY and queue.workers > 0


def build_celery_tables(sources: Iterable[SourceQueues]) -> list[CeleryTable]:
    """Return a table for each source, those with faults first. The others keep their order, however busy they are."""

    def list_faults(source: SourceQueues) -> list[bool]:
        states = {queue.state for queue in source.queues}
        return [QueueState.NO_WORKER in states, QueueState.FALLING_BEHIND in states, not source.has_worker]

    return [CeleryTable(source) for source in sorted(sources, key=list_faults, reverse=True)]
