"""The interface between the queues and the application that stores dead letters.

`queues` does not create dead letters itself. When a message must be dead-lettered, the drainer describes it in a
`FailedMessage` and calls `DeadLetterStore.move`, in the transaction that records the attempt.

The drainer reports each attempt of a recovery to `DeadLetterStore.settle`. The dashboard's store is
`deadletters.store.Store`.

A *policy* is a rule in the dashboard that recovers letters automatically.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from deadletters.common.failures.failure import Failure
from deadletters.common.scheduled_runs import RunEvent
from queues.core.hooks import StoredBody
from queues.core.outcomes import Cause, FailureReason, OutcomeKind

CONNECTOR_PREFIX = "connector:"
"""Outbox destinations with this prefix are reserved for recovering letters from other systems, such as Kafka."""

REMOTE_PREFIX = f"{CONNECTOR_PREFIX}remote:"
"""Drainers skip the destinations with this prefix. The workers of other services claim their messages over HTTP."""


@dataclass(frozen=True, kw_only=True)
class FailedMessage:
    """A claimed message that is about to be dead-lettered.

    Attributes:
        source: The table that holds the message.
        source_id: The message's primary key in that table.
        cause: Why the message is being dead-lettered, such as exhausted attempts.
        reason: The category of the error, such as a throttled request.
        failure: The error, or None if none was recorded.
        last_reported: After a worker crash, the error text of the last attempt that reported one.
        instance_id: The worker that dead-letters the message.
        generation: That worker's build.
        lease_token: Identifies the drainer's lease. If the drainer has lost that lease, the message stays in its queue.
        blocks_stream: Block the message's stream until the dead letter is resolved.
        is_unordered: The letter may be recovered before or after the other letters of its stream.
        is_coalescing: The handler has `coalesce=True`, so one call does the work of all equal messages.
        may_have_secrets: False if the payload and headers are known to have no secrets. The store then need not load
            them to mask the error.
        runs_once: The handler is not atomic and has one attempt, so it is not safe to repeat.
        is_retry_forbidden: `cause` is TERMINAL only because the handler has opted out of automatic recovery. The error
            itself was an ordinary one.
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
    is_unordered: bool = False
    is_coalescing: bool = False
    may_have_secrets: bool = True
    runs_once: bool = False
    is_retry_forbidden: bool = False
    message_type: str = ""


class MessageIdentity(NamedTuple):
    """Identifies one delivery cycle of a queued message.

    The message ID alone is not enough, because a later message can reuse it.

    Attributes:
        position: The message's sequence number in its table. A recovery keeps it, but a new message gets a new one.
        cycle: 1 for the first delivery, and one more for each recovery.
        dead_letter_id: The dead letter that is being recovered, or None if the message is not a recovery.
    """

    message_id: UUID
    position: int
    cycle: int
    dead_letter_id: UUID | None


class LoadedRecovery(NamedTuple):
    """The data that the dead-letter store supplies for publishing a recovery through the outbox.

    Attributes:
        token: The recovery token, which links the published message to its dead letter.
        preloaded: Any data that the store's own transport needs for publishing. `queues` only passes it on.
    """

    token: str
    preloaded: Any = None


@dataclass(frozen=True, kw_only=True)
class RecoveryAttempt:
    """The result of one attempt to handle a message that is being recovered.

    Attributes:
        source: The table that the message was claimed from.
        cycle: The message's delivery cycle: 1 for the first delivery, and one more for each recovery.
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
    """The interface of the class that stores dead letters, which the DEAD_LETTER_STORE setting names.

    Every method runs in the caller's transaction.
    """

    def lock(self, dead_letter_ids: Sequence[UUID]) -> None:
        """Lock dead letters in id order. To avoid deadlocks, call this before locking messages or streams."""

    def move(self, messages: Sequence[FailedMessage]) -> Mapping[UUID, UUID]:
        """Move failed messages from their queue to the dead letters. All must have the same source and lease.

        Returns:
            The dead letter's ID for each message that was moved, by its `source_id`. A message that no longer has its
            lease is not moved.
        """
        ...

    def settle(self, attempts: Sequence[RecoveryAttempt]) -> None:
        """Update dead letters with the results of their recovery attempts."""

    def add_counts(self, source: str, counts: Mapping[str, Mapping[str, int]], age: float) -> None:
        """Add a drainer's recent counts of successes and failures to the store's statistics. This method is optional.

        Args:
            source: The queue that the counts are for.
            counts: For each message type, destination or perspective, a mapping with any of the keys "succeeded",
                "logged_error", "failed", "failed_attempts", "timed_attempts" and "duration_ms".
            age: How many seconds ago the counting began.
        """

    def record_runs(self, events: Sequence[RunEvent]) -> None:
        """Store the steps of the messages that Celery beat has sent, all or none. This method is optional."""

    def settle_late_publish(self, message: MessageIdentity) -> None:
        """Record that an outbox message was published after its drainer had lost the lease on it.

        The message may have been dead-lettered while the slow publish was in progress. Its dead letter is then normally
        closed, because the message has arrived after all.
        """

    def load_recoveries(
        self, cycles: Sequence[tuple[UUID, int]], max_bytes: int
    ) -> Mapping[tuple[UUID, int], LoadedRecovery]:
        """Load the data that the outbox needs to publish recovered messages.

        Each message needs a recovery token, which links the published message to its dead letter.

        Args:
            cycles: The (dead letter ID, delivery cycle) of each message.
            max_bytes: The maximum size of the data that is preloaded for one message.

        Returns:
            The data for each pair in `cycles`. A pair that has no token is omitted.
        """
        ...

    def get_max_attempts(self, dead_letter_id: UUID) -> int | None:
        """Return the `max_attempts` with which a letter's message was first sent."""
        ...

    def find_perspectives_with_letters(self) -> set[str]:
        """Return the `Perspective.key` of each perspective with a letter that is neither recovered nor given up."""
        ...

    def count_given_up_events(self, limit: int) -> dict[str, int]:
        """Count the events that are missing from each perspective because their letters were given up.

        This includes every letter that was closed or deleted without being recovered.

        Returns:
            The count by `Perspective.key`, capped at `limit`. A perspective is omitted if it has applied all its
            dead-lettered events. To keep the query cheap, it is also omitted if it has over `limit` unresolved letters.
        """
        ...

    def reorder_events(self, perspective: str, limit: int) -> bool:
        """Update the queue positions of a perspective's dead letters, so that they fit the order of a catch-up.

        A catch-up queues earlier events for the perspective, and gives each event a stream and a position. Events that
        are dead letters need a stream and position by the same rule, so that they run in the right order when they are
        recovered. Each call updates at most `limit` letters.

        Returns:
            True if more letters may remain.
        """
        ...

    def find_unrecovered(self, source: str, source_ids: Sequence[UUID]) -> Mapping[UUID, str]:
        """Return the message type of each of `source_ids` that has an unrecovered dead letter."""
        ...

    def read(self, dead_letter_id: UUID) -> StoredBody | None:
        """Return a dead letter's current body, including edits, or None if the letter does not exist."""
        ...

    def is_recovery_scheduled(self, dead_letter_id: UUID) -> bool:
        """Return True if a policy is going to recover the letter, or its recovery is under way."""
        ...

    def hide_secrets(self, source: str, errors: Sequence[tuple[UUID, str]], *, for_page: bool = False) -> list[str]:
        """Return the error texts of queued messages, masking any secret that a text quotes from its message.

        Args:
            source: The table that holds the messages.
            errors: Pairs of a message ID and an error text.
            for_page: Keep a web page fast by not loading large messages. Their errors are replaced with a notice.

        Returns:
            The masked error texts, in the order of `errors`.
        """
        ...

    def remember_secrets(self) -> AbstractContextManager[None]:
        """Return a context manager within which `hide_secrets` and `move` load each message only once."""
        ...

    def add_rejected(self, messages: Sequence[RejectedMessage]) -> None:
        """Create dead letters for rejected broker messages, skipping those that already have one."""
