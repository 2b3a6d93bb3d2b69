"""One claimed message's turn, and what runs it."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta

from queues.core.outcomes import FailureReason, RetryLimits, attempts_used, is_exhausted
from queues.core.registry import AfterDeath
from queues.core.sources import PERSPECTIVES, Queue
from queues.drainer.speed import Kind
from queues.store.bodies import Body
from queues.store.claims import Claimed

_LEASE_EXPIRED = int(FailureReason.LEASE_EXPIRED)  # five times as quick to compare as the enumeration's

Work = Callable[[], object]
"""The run of one message: it succeeds by returning."""


@dataclass(frozen=True, kw_only=True)
class Runner:
    """How messages of one kind are run: within which bounds, and what makes the work of one out of its body.

    `prepare` raises PayloadUnreadable, EventMissing, or Unhandled when this process cannot run the message.
    """

    budget: RetryLimits
    time_limit: timedelta
    atomic: bool
    after_death: AfterDeath
    prepare: Callable[["Turn", Body], Work]


@dataclass(slots=True)  # not frozen, which costs each message more than making it
class Turn:
    """One claimed message with what runs it, if this process can, and the budget that holds for it.

    budget: the runner's caps, else the source's; the message's own, clamped by the source's bounds, win. index: its
    place in the claim.
    """

    row: Claimed
    queue: Queue
    runner: Runner | None
    budget: RetryLimits
    index: int = 0

    @property
    def source(self) -> str:
        return self.queue.source

    @property
    def kind(self) -> Kind:
        return self.queue, self.row.message_type

    @property
    def charged(self) -> int:
        """Runs charged so far. A suspect's provisional charge counts once it was lost while it ran alone."""
        return attempts_used(
            self.row.attempts, self.row.delays, self.row.releases if self.row.was_started else self.releases
        )

    @property
    def releases(self) -> int:
        """Charges given back, the provisional one included: it ends with the next report."""
        return self.row.releases + self.row.suspect

    @property
    def holds(self) -> bool:
        """Its stream waits behind it once it is dead; what a perspective could not read it must not pass over."""
        if self.row.stream_id is None:
            return False
        policy = self.runner.after_death if self.runner else None
        return policy is AfterDeath.HOLD or (policy is None and self.source == PERSPECTIVES)

    @property
    def was_lost(self) -> bool:
        """The last run never reported: its process was lost."""
        return self.row.was_started or self.row.failure_reason == _LEASE_EXPIRED

    def one_run_later(self) -> "Turn":
        """Return the turn with one more run charged."""
        return replace(self, row=self.row._replace(attempts=self.row.attempts + 1))

    @property
    def is_spent(self) -> bool:
        return is_exhausted(self.charged, self.budget)

    @property
    def runs_alone(self) -> bool:
        """A run that may cost more than itself shares no transaction, and its start is recorded before it."""
        row = self.row
        if row.suspect or self.was_lost or (self.runner is not None and not self.runner.atomic):
            return True
        return is_exhausted(attempts_used(row.attempts + 1, row.delays, row.releases), self.budget)
