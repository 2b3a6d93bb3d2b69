"""The interface that a connector implements. It can be imported before Django is set up."""

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from functools import cached_property
from typing import Any, ClassVar, NamedTuple, Self

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt
from queues.core.outcomes import FailureReason


class ConnectorError(Exception):
    """The source cannot be used. The message is shown to operators, so it should say what to check."""


class Route(NamedTuple):
    """The facts that decide where a letter is sent, stored as `origin["route"]`. An empty string means unknown.

    Attributes:
        chosen: An operator's choice.
        failed_in: The queue where the message failed.
        configured: The queue that the `destinations` option gives. `rules_digest` identifies that option's value.
        guess: A queue where the message may have failed.
        doubt: A warning about `failed_in` or `guess`.
        imported: The destination at the time of the import, to which the stored properties route the message.
        type, routing_key: The values that the rules of `destinations` match.
    """

    chosen: str = ""
    failed_in: str = ""
    configured: str = ""
    rules_digest: str = ""
    guess: str = ""
    doubt: str = ""
    imported: str = ""
    type: str = ""
    routing_key: str = ""

    @classmethod
    def load(cls, stored: Mapping[str, str] | None, destination: str | None) -> Self:
        """Return a letter's route. A letter that has none failed in its destination."""
        return cls(failed_in=destination or "", imported=destination or "") if stored is None else cls(**stored)

    def as_json(self) -> dict[str, str]:
        return {name: excerpt(value, 1_000) for name, value in self._asdict().items() if value}

    @property
    def destination(self) -> str | None:
        return self.chosen or self.failed_in or self.configured or self.guess or None

    @property
    def warnings(self) -> list[LetterWarning]:
        """The doubt, unless an operator has decided or `destinations` names the same queue."""
        is_settled = self.chosen or self.configured == (self.failed_in or self.guess)
        return [LetterWarning(WarningCode.ROUTE, self.doubt)] if self.doubt and not is_settled else []


class Triage(NamedTuple):
    """The decision and the latest note of an operator of another system, who is named by `actor`."""

    is_held: bool = False
    note: str = ""
    actor: str = ""


@dataclass(frozen=True, kw_only=True)
class RawRecord:
    """The argument of an envelope reader: a record as it is in the dead-letter topic or queue.

    Attributes:
        body: The value or body.
        key: Kafka's key, RabbitMQ's routing key or the message group on SQS.
        headers: The headers or message attributes. Text is `str`, and a repeated name has its last value.
    """

    body: bytes
    key: bytes | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class OriginalMessage:
    """The result of an envelope reader: the message that failed, its error and its origin. Only `body` is required.

    Attributes:
        body: The original value or body. Text is sent as UTF-8.
        key: Its Kafka key, routing key or message group. Defaults to that of the record.
        headers: Its headers or message attributes, as a mapping or as pairs of a name and a value.
        error_message: The error's text.
        error_type: The name of the exception's class.
        stack_trace: The traceback, as its language prints it.
        origin: The topic or queue from which the consumer read the message.
        partition: On Kafka, its partition there. A number can also be given in digits.
        offset: On Kafka, its offset there.
        consumer_group: On Kafka, the group in which it failed.
        attempts: How many times the consumer tried it.
        detail: Anything else in the envelope. It is shown beside the error, masked, and never sent.
    """

    body: bytes | str
    key: bytes | str | None = None
    headers: Mapping[str, Any] | Sequence[tuple[str, Any]] | None = None
    error_message: str | None = None
    error_type: str | None = None
    stack_trace: str | None = None
    origin: str | None = None
    partition: int | str | None = None
    offset: int | str | None = None
    consumer_group: str | None = None
    attempts: int | str | None = None
    detail: Mapping[str, Any] | None = None


class Likeness(NamedTuple):
    """Recognises a failed recovery whose consumer has dropped the token.

    Attributes:
        digest: The hash of the message's contents.
        origin: Where its consumer says that it has failed, or "".
    """

    digest: str
    origin: str


@dataclass(frozen=True, kw_only=True)
class ImportedMessage:
    """One failure of a message in another system.

    Attributes:
        body: The exact bytes. A JSON body can also be searched and edited.
        decoded: For a body that is not JSON, the lists and dictionaries that its consumer has decoded. They are
            shown, searched and read by subject rules in its place, but never sent.
        type: The message type or task name.
        destination: Where `Connector.redeliver` sends the message, usually a queue name. If it is None, an operator
            must choose one, unless `unrecoverable_reason` says why the message can never be sent.
        route: Only for the built-in brokers, whose `destination` is not always the queue where the message failed.
        consumer_queue: The consumer's own name for the queue where the message failed, if that is not `destination`.
            It replaces `destination` when a later failure is compared with the letter.
        identity: The source's own id for the message, such as a task id. A later failure with the same identity, type,
            destination and body reopens the letter. Never derive it from the content. Without it, every import creates
            a letter.
        variant: Anything else that makes two messages with one identity different, such as their routing keys.
        token: The value of `Redelivery.token`, if the message carries one.
        likeness: Only for the built-in brokers, if the message is in a team's own format.
        failure_id: Distinguishes failures that have the same identity and token. A failure that matches an earlier one
            in all three is ignored, which makes it safe to import a batch twice. None means that the source cannot
            tell failures apart. A match is then ignored only while its letter still awaits recovery.
        is_first_fetch: The source knows that it has not handed out this failure before, so it is never ignored.
        is_rejected: The consumer that reports this failure has rejected the message, so its broker may report it too.
        headers: Values can be strings, bytes, numbers, booleans, None, datetimes, lists and dictionaries. Their types
            are preserved.
        properties: Any other values that redelivery needs. They are stored like headers.
        parameters: The names of a task's positional arguments, such as "user, password, *rest".
        failure: The error, with any subjects and detail.
        reason: A `FailureReason`, which policies match. The built-in connectors narrow it with a `SourceReason`.
        failed_at: An aware datetime. Defaults to the time of the import.
        sent_at: The message's own time, if `failed_at` may be later than its failure. A new letter is purged if one of
            its subjects has been erased since.
        attempts: How many times the source tried the message, or 0 if that is unknown.
        build: The version of the application that failed, if known.
        stream: Messages with the same stream name are redelivered in the order in which they failed.
        imported_from: Where the message was found, such as the name of a dead-letter queue. For display only.
        label: Replaces `Connector.label`, if the connector has messages of several systems.
        message_format: Replaces `Connector.message_format` in the same way.
        warnings: Read by an operator before recovering the letter. A plain sentence or an unknown code is `OTHER`.
        triage: The hold and the note that the failure has in its source. A change is imported even with a duplicate.
    """

    body: bytes
    decoded: Any = None
    type: str
    destination: str | None
    route: Route | None = None
    unrecoverable_reason: str = ""
    consumer_queue: str = ""
    identity: str | None = None
    variant: str = ""
    token: str | None = None
    likeness: Likeness | None = None
    failure_id: str | None = ""
    is_first_fetch: bool = False
    is_rejected: bool = False
    headers: Mapping[str, Any] = field(default_factory=dict)
    properties: Mapping[str, Any] = field(default_factory=dict)
    parameters: str = ""
    failure: Failure | None = None
    reason: int | SourceReason = FailureReason.BROKER_DEAD_LETTER
    failed_at: datetime | None = None
    sent_at: datetime | None = None
    attempts: int = 0
    build: str = ""
    stream: str | None = None
    imported_from: str = ""
    label: str = ""
    message_format: str = ""
    warnings: Sequence[LetterWarning | str] = ()
    triage: Triage | None = None

    @property
    def failure_reason(self) -> int:
        return self.reason.failure_reason if isinstance(self.reason, SourceReason) else self.reason

    @property
    def is_crash(self) -> bool:
        return self.reason is SourceReason.WORKER_DIED


@dataclass(frozen=True, kw_only=True)
class Receipt:
    """A consumer's confirmation that it has processed a redelivered message.

    Attributes:
        token: The value of `Redelivery.token`.
        succeeded_at: An aware datetime, from the clock of `ImportedMessage.failed_at`. With it, the later of a success
            and a failure decides the letter's status, in whichever order they are imported.
        type: The type of the message that succeeded. It is needed to confirm a letter of another connector.
        logged_warning: The first warning that the consumer logged while it processed the message.
    """

    token: str
    succeeded_at: datetime | None = None
    type: str = ""
    logged_warning: str = ""


class Retry(NamedTuple):
    """A consumer's report that it will try a redelivered message again at `due_at`."""

    token: str
    due_at: datetime
    error: str = ""


class Refusal(NamedTuple):
    """A consumer's report that it has discarded a redelivered message without running it. `text` says what to do."""

    token: str
    code: str
    text: str
    build: str | None = None
    parameters: str | None = None
    """The consumer's own parameter names, if they would move an argument."""
    fits_by_name: bool = False


class Success(NamedTuple):
    """A message that succeeded without a token. The time is from the clock of `ImportedMessage.failed_at`.

    With a time and the `digest` from `compute_message_digest`, it closes the letter of the same call.
    """

    identity: str
    succeeded_at: datetime | None = None
    digest: str = ""
    has_logged_problem: bool = False


class Ending(NamedTuple):
    """The Celery state in which a task has ended, and the ID of the record that reported it as running."""

    running_id: str
    state: str
    has_logged_problem: bool = False


@dataclass(frozen=True, kw_only=True)
class Batch:
    """Messages and receipts that are stored in one transaction.

    Attributes:
        receipts: Redelivered messages that their consumer has processed successfully. A string is a receipt's token.
        successes: The identities of messages that succeeded without a token, for example because the broker delivered
            them twice. Their unrecovered letters get a warning that the work has been done, also if the failure is
            imported later.
        refusals: Only for the reports of Deadletters' own Celery workers, like `retries` and `endings`.
        is_inferred: Its crashes follow from the silence of a worker, which may still be running.
        cursor: A JSON value that is saved in the same transaction and passed to the next `Connector.fetch`.
        acknowledge: Removes the batch from the source. It is called only after the transaction has committed.
        acknowledged_cursor: Replaces `cursor` once `acknowledge` has returned.
        warnings: Sentences about a problem with the source that does not stop the import. The Sources page shows them.
            Repeat them in every import for as long as they apply, in an empty batch if necessary.
        warnings_if_interrupted: Further warnings, which apply only if the previous import failed or was killed.
        is_incomplete: The source has failures that this import cannot fetch, so it must not be shown as up to date.
    """

    messages: Sequence[ImportedMessage] = ()
    receipts: Sequence[Receipt | str] = ()
    refusals: Sequence[Refusal] = ()
    retries: Sequence[Retry] = ()
    successes: Sequence[Success | str] = ()
    endings: Sequence[Ending] = ()
    is_inferred: bool = False
    cursor: Any = None
    acknowledge: Callable[[], object] | None = None
    acknowledged_cursor: Any = None
    warnings: Sequence[str] = ()
    warnings_if_interrupted: Sequence[str] = ()
    is_incomplete: bool = False


class SourceKind(Enum):
    """Where a connector's failures come from, and therefore which letters the connector may change.

    A broker and a worker can see the same message, so one may have to update the other's letter. A report or a file
    is untrusted input, so it changes only the letters of its own source.

    Attributes:
        BROKER: A dead-letter queue. It can change the letters of the outbox and of both kinds of worker.
        WORKER: The consumers themselves, with access to the database. They can change the letters of brokers.
        REMOTE_WORKER: Consumers that send reports.
        REPORTER: Any other program or file.
        BROKER_FILE: A file of a broker's messages, from a user whose permissions are limited to some sources.
    """

    BROKER = auto()
    WORKER = auto()
    REMOTE_WORKER = auto()
    REPORTER = auto()
    BROKER_FILE = auto()

    @property
    def is_worker(self) -> bool:
        return self in (SourceKind.WORKER, SourceKind.REMOTE_WORKER)

    @property
    def is_trusted(self) -> bool:
        return self in (SourceKind.BROKER, SourceKind.WORKER)

    def without_trust(self) -> "SourceKind":
        return {SourceKind.BROKER: SourceKind.BROKER_FILE, SourceKind.WORKER: SourceKind.REMOTE_WORKER}.get(self, self)


class Connector:
    """The base class of connectors. A subclass takes its OPTIONS as keyword arguments.

    Each process creates one instance when it starts, so the constructor must not connect to anything. It raises
    `ValueError` for an invalid option. The methods can be called from several threads and processes at once.

    Attributes:
        name: The key in the CONNECTORS setting. It is the source of the connector's letters.
        label: The name of the other system, for display.
        message_format: "celery" if all its messages are for Celery workers. Edits are then limited to arguments.
        reason_labels: The failure reasons that its letters can have, in the other system's terms. Empty for any.
        polls: Whether the periodic task and `dead_letters import` call `fetch`.
        imports_exclusively: Whether only one import runs at a time. Turn it off if each host has its own failures to
            import. Such a connector cannot use a cursor.
        supports_edits: Whether `redeliver` can send an edited body, or to another destination.
        supports_dry_run: Whether `peek` leaves every message in the source.
        uses_default_exchange: Whether `redeliver` replaces the AMQP exchange of a message, but keeps its routing key.
        keeps_order: Whether a destination delivers all messages in the order in which they were sent, and not only
            those of a stream.
        carries_tokens: Whether a redelivered message still has its token if it fails again. If not, its identity is
            enough to prove that the recovery has failed.
        sends_receipts: Whether consumers confirm every success. If so, a redelivered letter stays in Recovering until
            its receipt arrives or times out. Otherwise it becomes Unconfirmed immediately.
    """

    label: ClassVar[str] = ""
    message_format: ClassVar[str] = ""
    reason_labels: ClassVar[Mapping[int, str]] = {}
    polls: bool = True
    imports_exclusively: ClassVar[bool] = True
    supports_edits: ClassVar[bool] = True
    supports_dry_run: ClassVar[bool] = False
    uses_default_exchange: ClassVar[bool] = False
    keeps_order: ClassVar[bool] = False
    carries_tokens: ClassVar[bool] = True
    sends_receipts: bool = False

    def __init__(self, name: str) -> None:
        self.name = name

    @cached_property
    def kind(self) -> SourceKind:
        """The kind of source. Set it as a class attribute. The default is `BROKER`, or `REPORTER` without `polls`."""
        return SourceKind.BROKER if self.polls else SourceKind.REPORTER

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:
        """Yield batches of failed messages, and return when there are no more. Do not wait for new ones.

        The caller can close the generator after any batch. Unacknowledged messages must then stay in the source.

        Args:
            cursor: The last `Batch.cursor` that was saved, or None.

        Raises:
            ConnectorError: The source is unreachable or misconfigured.
        """
        raise NotImplementedError

    def peek(self, cursor: Any, count: int) -> Generator[Batch, None, None]:  # noqa: ARG002
        """Like `fetch`, for a dry run, which needs only `count` messages and acknowledges none."""
        return self.fetch(cursor)

    def count_pending(self, cursor: Any) -> int | None:  # noqa: ARG002
        """Estimate how many messages `fetch` would yield, for the progress bar. Return None if that is unknown."""
        return None

    def list_queues(self) -> Collection[str]:
        """Return the destinations that an operator can choose, besides those where recent letters failed."""
        return ()

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:  # noqa: ARG002
        """Return those of the queues that nobody consumes, or raise `ConnectorError`. A page waits for the answer."""
        return ()

    def redeliver(self, message: Redelivery) -> None:
        """Send a message to its destination once, and return only after the source has accepted it.

        An exception that is not listed below counts as a failed attempt. After three, the letter reopens with it.

        Raises:
            NotReady: The source is unavailable and certainly does not have the message.
            PublishUnconfirmed: The message was sent, but no confirmation arrived. It is not sent again: unless a
                receipt arrives, the letter is held with a warning.
            Terminal: Another attempt cannot succeed.
        """
        raise NotImplementedError

    def accepts_receipt(self, destination: str, properties: Mapping[str, Any], consumer_group: str) -> bool:  # noqa: ARG002
        """Return whether a consumer's receipt confirms a letter. Override it if several consumers get each message.

        Args:
            destination: The letter's `Redelivery.destination`.
            properties: The letter's `Redelivery.properties`.
            consumer_group: The name that the consumer has passed to `confirm_recovery` or to the API, or "".
        """
        return True

    def close(self) -> None:
        """Close any idle connections. The connector can still be used afterwards."""
