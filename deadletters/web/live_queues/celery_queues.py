"""Arrange each source's Celery queues for the Queues page."""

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
    def unmeasured_count(self) -> int:
        return self.source.omitted_count + sum(queue.length is None for queue in self.source.queues)

    @property
    def has_several_brokers(self) -> bool:
        return len({queue.broker for queue in self.source.queues}) > 1

    def _is_folded(self, queue: QueueStatus) -> bool:
        if self.source.problem:  # One line explains all these queues, so a row adds only an earlier length.
            return not queue.last_length
        return queue.state is QueueState.EMPTY and queue.workers > 0
