"""The interface that a connector implements. This module can be imported before Django is set up.

Start with `Connector`. Its `fetch` yields `Batch` objects, which hold the failures (`ImportedMessage`) and the
consumers' other reports, such as a `Receipt`. Its `redeliver` sends a letter's message again, with a recovery token
that the consumer returns in those reports.

`RawRecord` and `OriginalMessage` are for envelope readers: functions that users write to unwrap their own format of
dead letters.
"""

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto
from typing import Any, ClassVar, NamedTuple, Self

from django.utils.functional import cached_property

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.redelivery import Redelivery
from deadletters.common.text import excerpt
from queues.core.outcomes import FailureReason


class ConnectorError(Exception):
    """The source cannot be used. The message is shown to operators, so it should say what to check."""


class Route(NamedTuple):
    """The facts that decide to which queue a letter is sent. A letter stores them as `origin["route"]`.

    A broker does not always say where a dead-lettered message failed, so `destination` is the first known queue among
    `chosen`, `failed_in`, `configured` and `guess`. An empty string means that a fact is unknown.

    Attributes:
        chosen: The queue that an operator has chosen.
        failed_in: The queue where the message failed.
        configured: The queue that the connector's `destinations` option gives for the message.
        rules_digest: The hash of the `destinations` option when `configured` was computed.
        guess: A queue where the message may have failed.
        doubt: The text of a warning that `failed_in` or `guess` may be wrong.
        imported: The value of `destination` when the letter was imported. The message's stored properties, such as its
            routing key, lead to this queue.
        type, routing_key: The message's values, against which the rules of `destinations` are matched.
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
        """Parse a letter's stored route. If none is stored, assume that the message failed in `destination`."""
        return cls(failed_in=destination or "", imported=destination or "") if stored is None else cls(**stored)

    def as_json(self) -> dict[str, str]:
        return {name: excerpt(value, 1_000) for name, value in self._asdict().items() if value}

    @property
    def destination(self) -> str | None:
        return self.chosen or self.failed_in or self.configured or self.guess or None

    @property
    def warnings(self) -> list[LetterWarning]:
        """Return a list with a warning that the destination may be wrong, or an empty list.

        The warning's text is `doubt`. It no longer applies once an operator has chosen a queue, or if the connector's
        `destinations` option confirms the doubtful queue.
        """
        is_settled = self.chosen or self.configured == (self.failed_in or self.guess)
        return [LetterWarning(WarningCode.ROUTE, self.doubt)] if self.doubt and not is_settled else []


@dataclass(frozen=True, kw_only=True)
class RawRecord:
    """A record as it is in a dead-letter topic or queue. It is passed to an envelope reader.

    An envelope reader is a function that a user writes to unwrap a custom dead-letter format.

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
    """A failed message, with its error and origin, as an envelope reader returns it. Only `body` is required.

    An envelope reader is a function that a user writes to unwrap a custom dead-letter format.

    Attributes:
        body: The original value or body. Text is sent as UTF-8.
        key: Its Kafka key, routing key or message group. Defaults to that of the record.
        headers: Its headers or message attributes, as a mapping or as pairs of a name and a value.
        error_message: The error's text.
        error_type: The name of the exception's class.
        stack_trace: The traceback, as its language prints it.
        origin: The topic or queue from which the consumer read the message.
        partition: On Kafka, the message's partition in `origin`. Numbers can also be given as strings of digits.
        offset: On Kafka, the message's offset in that partition.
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
    """Identifies a message by its contents.

    A consumer may drop the recovery token when it dead-letters a recovered message again. The import then uses the
    likeness to find the message's letter.

    Attributes:
        digest: The hash of the message's contents.
        origin: The queue or topic in which the consumer says that the message failed, or "".
    """

    digest: str
    origin: str


@dataclass(frozen=True, kw_only=True)
class ImportedMessage:
    """One failure of a message in another system. Only `body`, `type` and `destination` are required.

    Three attributes link a failure to an existing letter. `identity` says which message failed, `token` says which
    recovery of that message failed, and `failure_id` tells repeated failures of that message or recovery apart.

    Attributes:
        body: The exact bytes. A JSON body can also be searched and edited.
        decoded: For a body that is not JSON, the lists and dictionaries into which the consumer has decoded it. Pages,
            searches and the rules that find subjects use this value instead of `body`. It is never sent.
        type: The message type or task name.
        destination: Where `Connector.redeliver` sends the message, usually a queue name. None means that an operator
            must choose one.
        route: The facts from which `destination` was chosen. Only the built-in broker connectors set it, because their
            `destination` is not always the queue where the message failed.
        unrecoverable_reason: Why the message can never be sent. Set it together with a `destination` of None.
        consumer_queue: The consumer's own name for the queue where the message failed, if that is not `destination`.
            It replaces `destination` when a later failure is compared with the letter.
        identity: The source's own id for the message, such as a task id. A later failure with the same identity, type,
            destination and body reopens the letter. Never derive it from the content, because separate messages can
            have equal content. Without an identity, every import creates a letter.
        variant: Anything else that makes two messages with one identity different, such as their routing keys.
        token: The value of `Redelivery.token`, if the message carries one.
        likeness: Identifies the message by its contents, in case the consumer has dropped the token. Only the built-in
            broker connectors set it, for messages in a custom dead-letter format.
        failure_id: Distinguishes failures that have the same identity and token. A failure with the same identity,
            token and `failure_id` as an earlier one is ignored, so a batch can safely be imported twice. Pass None if
            the source cannot tell failures apart. A repeat is then ignored while its letter is open or held, and
            otherwise counts as a new failure.
        failure_alias: Another `failure_id` under which this failure may have been stored. Only reports and files
            set it.
        is_first_fetch: True if the source knows that it has never returned this failure before. The failure is then
            never ignored as a duplicate.
        is_rejected: The consumer that reports this failure has also rejected the message. The broker may therefore
            dead-letter the message, and report the same failure again.
        headers: Values can be strings, bytes, numbers, booleans, None, datetimes, lists and dictionaries. Their types
            are preserved.
        properties: Any other values that redelivery needs. They are stored like headers.
        parameters: The names of a task's positional arguments, such as "user, password, *rest".
        failure: The error, with any subjects and detail.
        reason: A `FailureReason`, which policies match. The built-in connectors narrow it with a `SourceReason`.
        failed_at: An aware datetime. Defaults to the time of the import.
        sent_at: When the message was sent, for sources whose `failed_at` may be later than the real failure. A new
            letter is purged if the personal data of one of its subjects has been erased since this time.
        attempts: How many times the source tried the message, or 0 if that is unknown.
        build: The version of the application that failed, if known.
        stream: Messages with the same stream name are redelivered in the order in which they failed.
        imported_from: Where the message was found, such as the name of a dead-letter queue. For display only.
        label: Replaces `Connector.label`, if the connector has messages of several systems.
        message_format: Replaces `Connector.message_format`, if the connector has messages of several formats.
        warnings: Texts that an operator should read before recovering the letter. A plain string or an unknown code
            gets `WarningCode.OTHER`.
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
    failure_alias: str | None = None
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
        succeeded_at: An aware datetime, from the clock of `ImportedMessage.failed_at`. If both a success and a
            failure are reported, the one that happened later decides the letter's status.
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
    """A consumer's report that it has discarded a redelivered message without running it.

    Attributes:
        token: The value of `Redelivery.token`.
        code: A short name for the reason.
        text: Tells the operator what to do.
        build: The version of the consumer, if known.
        parameters: The task's parameter names in the consumer's current code. They are given if a change to the
            parameters would pass an argument to the wrong parameter.
        fits_by_name: The consumer would accept the task if it could match the arguments to the parameters by name.
    """

    token: str
    code: str
    text: str
    build: str | None = None
    parameters: str | None = None
    fits_by_name: bool = False


class Success(NamedTuple):
    """A consumer's report that a message without a recovery token has succeeded, for example on a second delivery.

    Attributes:
        identity: The message's `ImportedMessage.identity`.
        succeeded_at: An aware datetime, from the same clock as `ImportedMessage.failed_at`.
        digest: The hash of the message, from `compute_message_digest`. A success with both a time and a digest closes
            the letter that has the same identity and digest. Any other success only adds a warning to the letter.
        has_logged_problem: The task logged a warning or an error before it returned, so the success closes no letter.
    """

    identity: str
    succeeded_at: datetime | None = None
    digest: str = ""
    has_logged_problem: bool = False


class Ending(NamedTuple):
    """A worker's report that a task which it had reported as running has ended.

    Attributes:
        running_id: The `record_id` of the earlier report that the task was running.
        state: The task's Celery state, such as "SUCCESS" or "RETRY".
        has_logged_problem: The task logged a warning or an error.
    """

    running_id: str
    state: str
    has_logged_problem: bool = False


@dataclass(frozen=True, kw_only=True)
class Batch:
    """The failures and other reports from a source that are stored together, in one transaction.

    Attributes:
        messages: The failures.
        receipts: Redelivered messages that their consumer has processed successfully. A plain token also works.
        successes: Messages that succeeded without a token, for example on a second delivery. A plain identity also
            works. The message's unrecovered letter is closed, or gets a warning that the work has been done (see
            `Success`). This also applies if the failure is imported later.
        refusals: Redelivered messages that a worker has discarded.
        retries: Redelivered messages that a worker will try again.
        endings: Tasks that a worker had reported as running, and that have now ended.
        is_inferred: The crashes among `messages` were only inferred from a worker's missing heartbeats, so the tasks
            may still be running.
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

    A broker and a worker can both report the same message, so one source may have to update a letter of the other.
    Only `BROKER` and `WORKER` are *trusted* to do that. The other kinds get their input from HTTP reports or files, so
    they change only the letters of their own source.

    Attributes:
        BROKER: A dead-letter queue. It can also change the letters of the outbox, of a `WORKER` and of a
            `REMOTE_WORKER`.
        WORKER: Consumers that have access to the database. They can also change the letters of a `BROKER`.
        REMOTE_WORKER: Consumers that report over HTTP.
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

    def without_trust(self) -> SourceKind:
        """Return the equivalent kind that may change only the letters of its own source."""
        return {SourceKind.BROKER: SourceKind.BROKER_FILE, SourceKind.WORKER: SourceKind.REMOTE_WORKER}.get(self, self)


class Connector:
    """The base class of connectors. A subclass takes its OPTIONS as keyword arguments.

    Each process creates one instance when it starts, so the constructor must not connect to anything. It raises
    `ValueError` for an invalid option. The methods can be called from several threads and processes at once.

    Attributes:
        name: The key in the CONNECTORS setting. It is the source of the connector's letters.
        label: The name of the other system, for display.
        message_format: "celery" if all its messages are for Celery workers. Edits are then limited to arguments.
        reason_labels: A label, in the other system's terms, for each failure reason that its letters can have. If this
            is empty, they can have any reason.
        polls: Whether the periodic import and `dead_letters import` call `fetch`.
        imports_exclusively: Whether only one import runs at a time. Set it to False if each host has its own failures
            to import. The connector then cannot use a cursor.
        source_keeps_messages: Whether `fetch`, given an old cursor, yields messages that have since been recovered, as
            Kafka's does. `after-restore` then imports from the source, which must remove nothing, and holds them too.
        supports_edits: Whether `redeliver` can send an edited body, or to another destination.
        supports_dry_run: Whether `peek` leaves every message in the source.
        uses_default_exchange: Whether a redelivered message reaches its queue through AMQP's default exchange instead
            of its original exchange. The message keeps its routing key.
        keeps_order: Whether a destination delivers all messages in the order in which they were sent, and not only the
            messages within each stream.
        sends_receipts: Whether consumers confirm every success. If so, a redelivered letter stays in Recovering until
            its receipt arrives or times out. Otherwise it becomes Unconfirmed immediately.
    """

    label: ClassVar[str] = ""
    message_format: ClassVar[str] = ""
    reason_labels: ClassVar[Mapping[int, str]] = {}
    polls: bool = True
    imports_exclusively: ClassVar[bool] = True
    source_keeps_messages: ClassVar[bool] = False
    supports_edits: ClassVar[bool] = True
    supports_dry_run: ClassVar[bool] = False
    uses_default_exchange: ClassVar[bool] = False
    keeps_order: ClassVar[bool] = False
    sends_receipts: bool = False

    def __init__(self, name: str) -> None:
        self.name = name

    @cached_property
    def kind(self) -> SourceKind:
        """The `SourceKind`, which decides whose letters the connector may change.

        A subclass can set it as a class attribute. The default is `BROKER`, or `REPORTER` if `polls` is False.
        """
        return SourceKind.BROKER if self.polls else SourceKind.REPORTER

    def fetch(self, cursor: Any) -> Generator[Batch]:
        """Yield batches of failed messages, and return when there are no more. Do not wait for new ones.

        The caller can close the generator after any batch. Unacknowledged messages must then stay in the source.

        Args:
            cursor: The last `Batch.cursor` that was saved, or None.

        Raises:
            ConnectorError: The source is unreachable or misconfigured.
        """
        raise NotImplementedError

    def peek(self, cursor: Any, count: int) -> Generator[Batch]:  # noqa: ARG002
        """Yield batches as `fetch` does, but for a dry run.

        The caller needs only `count` messages, and acknowledges none of them.
        """
        return self.fetch(cursor)

    def count_pending(self, cursor: Any) -> int | None:  # noqa: ARG002
        """Estimate how many messages `fetch` would yield, for the progress bar. Return None if that is unknown."""
        return None

    def list_queues(self) -> Collection[str]:
        """Return the destinations that an operator can choose, besides those where recent letters failed."""
        return ()

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:  # noqa: ARG002
        """Return the names in `queues` that have no consumer. Answer quickly, because a page waits for the result.

        Raises:
            ConnectorError: The consumers cannot be checked.
        """
        return ()

    def redeliver(self, message: Redelivery) -> None:
        """Send a message to its destination once, and return only after the source has accepted it.

        An exception that is not listed below counts as a failed attempt. After three failed attempts, the letter
        reopens with that error.

        Raises:
            NotReady: The source is unavailable and certainly does not have the message.
            PublishUnconfirmed: The message was sent, but no confirmation arrived. It is not sent again. If no
                receipt arrives either, the letter is held with a warning.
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
