"""The interface between the queues and the application that stores dead letters.

`queues` does not create dead letters itself. When a message must be dead-lettered, the drainer describes it in a
`FailedMessage` and calls `DeadLetterStore.move`, in the transaction that records the attempt.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from deadletters.common.failures.failure import Failure
from queues.core.hooks import StoredBody
from queues.core.outcomes import Cause, FailureReason, OutcomeKind

ALERT_PREFIX = "alert:"
"""Outbox destinations with this prefix are reserved for notifications, which a pause of the whole outbox leaves out."""

CONNECTOR_PREFIX = "connector:"
"""Outbox destinations with this prefix are reserved for redelivering letters that came from other systems."""

REMOTE_PREFIX = f"{CONNECTOR_PREFIX}remote:"
"""Drainers skip the destinations with this prefix. The workers of other services claim their messages over HTTP."""


@dataclass(frozen=True, kw_only=True)
class FailedMessage:
    """A claimed message that is about to be dead-lettered.

    Attributes:
        source: The table that holds the message.
        source_id: The message's primary key in that table.
        failure: The error, or None if none was recorded.
        last_reported: After a worker crash, the error text of the last attempt that reported one.
        instance_id: The worker that dead-letters the message.
        generation: That worker's build.
        lease_token: The message is moved only if it still has this lease.
        blocks_stream: Block the message's stream until the dead letter is resolved.
        may_have_secrets: False if the message need not be read to find secrets that the error quotes.
        runs_once: The handler is not atomic and has one attempt, so it is not safe to repeat.
        is_retry_forbidden: The cause is terminal only because the handler does not allow automatic recovery.
    """

    source: str
    source_id: UUID
    cause: Cause
    reason: FailureReason
    failure: Failure | None
    last_reported: str | None
    attempts: int
    instance_id: UUID
    generation: str
    lease_token: UUID
    blocks_stream: bool = False
    may_have_secrets: bool = True
    runs_once: bool = False
    is_retry_forbidden: bool = False
    message_type: str = ""


class MessageIdentity(NamedTuple):
    """Identifies a queued message. A recovery keeps its `position`, and a new message with the same ID does not."""

    message_id: UUID
    position: int
    cycle: int
    dead_letter_id: UUID | None


class LoadedRecovery(NamedTuple):
    """The token of a recovered outbox message, and any data that the store has loaded for its own transport."""

    token: str
    preloaded: Any = None


@dataclass(frozen=True, kw_only=True)
class RecoveryAttempt:
    """The result of one attempt to handle a message that is being recovered.

    Attributes:
        source: The table that the message was claimed from.
        cycle: The message's delivery cycle.
        skip_reason: Set if the message was removed from its queue without calling its handler.
    """

    dead_letter_id: UUID
    source: str
    cycle: int
    outcome: OutcomeKind
    skip_reason: str | None = None


@dataclass(frozen=True, kw_only=True)
class RejectedMessage:
    """A message from a broker that cannot be stored in the inbox.

    Attributes:
        body: The original bytes.
        event_data: A placeholder for the body, as JSON text.
        metadata: The headers, the content type and encoding, and the stream name, as JSON text.
    """

    message_id: UUID
    message_type: str
    queue: str
    stream_id: UUID | None
    body: bytes
    event_data: str
    metadata: str
    failure: Failure
    instance_id: UUID
    generation: str


class DeadLetterStore(Protocol):
    """The class named by the DEAD_LETTER_STORE setting. Every method runs in the caller's transaction."""

    def lock(self, dead_letter_ids: Sequence[UUID]) -> None:
        """Lock dead letters in id order. To avoid deadlocks, call this before locking messages or streams."""

    def move(self, messages: Sequence[FailedMessage]) -> Mapping[UUID, UUID]:
        """Dead-letter messages that share a source and a lease. Return `{source id: letter id}` for those moved."""
        ...

    def settle(self, attempts: Sequence[RecoveryAttempt]) -> None:
        """Update dead letters with the results of their recovery attempts."""

    def add_counts(self, source: str, counts: Mapping[str, Mapping[str, int]], age: float) -> None:
        """Optional. Add the counts of the last `age` seconds, by message type, destination or perspective.

        Each has any of "succeeded", "logged_error", "failed" and "failed_attempts".
        """

    def settle_late_publish(self, message: MessageIdentity) -> None:
        """Close the letter, if any, of an outbox message that was dead-lettered while it was being published."""

    def load_recoveries(
        self, cycles: Sequence[tuple[UUID, int]], max_bytes: int
    ) -> Mapping[tuple[UUID, int], LoadedRecovery]:
        """Load what is needed to publish recovered outbox messages, given the (letter id, cycle) of each.

        Nothing larger than `max_bytes` is loaded for one message. A message that has no token is omitted.
        """
        ...

    def get_max_attempts(self, dead_letter_id: UUID) -> int | None:
        """Return the `max_attempts` with which a letter's message was first sent."""
        ...

    def find_perspectives_with_letters(self) -> set[str]:
        """Return the keys of the perspectives that have a letter which is neither recovered nor given up."""
        ...

    def count_given_up_events(self, limit: int) -> dict[str, int]:
        """Count up to `limit` of each perspective's dead events whose letters are closed or purged, by key.

        A perspective is left out if it has no dead events, or more than `limit` unresolved letters to compare.
        """
        ...

    def reorder_events(self, perspective: str, limit: int) -> bool:
        """Move up to `limit` letters of a perspective to their places in a catch-up. Return True if more may remain."""
        ...

    def find_unrecovered(self, source: str, source_ids: Sequence[UUID]) -> set[UUID]:
        """Return the subset of `source_ids` that have an unrecovered dead letter."""
        ...

    def read(self, dead_letter_id: UUID) -> StoredBody | None:
        """Return a dead letter's current body, including edits, or None if the letter does not exist."""
        ...

    def is_recovery_scheduled(self, dead_letter_id: UUID) -> bool:
        """Return True if a policy is going to send a dead letter, or its recovery is under way."""
        ...

    def hide_secrets(self, source: str, errors: Sequence[tuple[UUID, str]], *, for_page: bool = False) -> list[str]:
        """Given (message id, error) pairs, return the errors without the values that are masked in their messages.

        With `for_page`, a notice replaces each error for which a large message would have to be read.
        """
        ...

    def add_rejected(self, messages: Sequence[RejectedMessage]) -> None:
        """Create dead letters for rejected broker messages, skipping those that already have one."""
