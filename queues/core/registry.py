"""The decorators that register handlers, projections and dead-letter hooks, and the registry behind them."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, StrEnum
from typing import Any, TypeVar
from uuid import UUID

from queues.core.exceptions import HandlerConflict, InvalidSetting
from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH, DeadLetter, get_hook_type
from queues.core.messages import MAX_NAME_LENGTH, Message
from queues.core.outcomes import RetryLimits

MAX_PERSPECTIVE_LENGTH = 100
MAX_CONCURRENCY = 1000


class Unset(Enum):
    """The default of a limit that falls back to the settings. None cannot be used, because it means no limit."""

    UNSET = "unset"


UNSET = Unset.UNSET
Limit = int | None | Unset
HandlerFunction = TypeVar("HandlerFunction", bound=Callable[[Message], object])
HookFunction = TypeVar("HookFunction", bound=Callable[[DeadLetter], object])


class AfterDeath(StrEnum):
    """Whether a stream continues or is blocked after one of its messages is dead-lettered."""

    CONTINUE = "continue"
    HOLD = "hold"


@dataclass(frozen=True, kw_only=True)
class Handler:
    """A registered function and the options of `handles`.

    Attributes:
        hook_for: For a dead-letter hook, the watched type.
        is_repeatable: If False, the failure of a single allowed attempt is terminal, so no default policy retries it.
    """

    type: str
    function: Callable[[Any], object]
    max_attempts: Limit = UNSET
    max_delays: Limit = UNSET
    time_limit: timedelta | None = None
    atomic: bool = True
    batch_commit: bool = False
    concurrency: int = 1
    after_death: AfterDeath = AfterDeath.CONTINUE
    hook_for: str | None = None
    is_repeatable: bool = True

    def __post_init__(self) -> None:
        _check_name("type", self.type, MAX_NAME_LENGTH)
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise InvalidSetting("handler", self.name, "a function or coroutine function, not a generator")
        self.get_retry_limits(RetryLimits(max_attempts=None, max_delays=None))  # Validates the limits.
        if self.time_limit is not None and self.time_limit <= timedelta(0):
            raise InvalidSetting("time_limit", self.time_limit, "more than 0 seconds")
        if type(self.concurrency) is not int or not 1 <= self.concurrency <= MAX_CONCURRENCY:
            raise InvalidSetting("concurrency", self.concurrency, f"an integer from 1 to {MAX_CONCURRENCY}")
        if self.batch_commit and not self.atomic:
            raise InvalidSetting("batch_commit", self.batch_commit, "False when atomic is False")

    @property
    def name(self) -> str:
        """The function's dotted path."""
        target = self.function if hasattr(self.function, "__qualname__") else type(self.function)
        return f"{target.__module__}.{target.__qualname__}"

    @property
    def location(self) -> tuple[str, int | None]:
        """The function's name and line number, which stay the same when its module is imported again."""
        code = getattr(inspect.unwrap(self.function), "__code__", None)
        return self.name, getattr(code, "co_firstlineno", None)

    def get_retry_limits(self, default: RetryLimits) -> RetryLimits:
        """Return the handler's limits, taking those that it does not set from `default`."""
        return RetryLimits(
            max_attempts=default.max_attempts if isinstance(self.max_attempts, Unset) else self.max_attempts,
            max_delays=default.max_delays if isinstance(self.max_delays, Unset) else self.max_delays,
        )


@dataclass(frozen=True, kw_only=True)
class Projection:
    """A function registered with `projects`. The type of its handler is the perspective's name."""

    handler: Handler
    event_types: tuple[str, ...]
    commutative: bool = False
    rewind: Callable[[UUID], object] | None = None

    def __post_init__(self) -> None:
        _check_name("perspective", self.perspective, MAX_PERSPECTIVE_LENGTH)
        if not self.event_types:
            raise InvalidSetting("event types", self.event_types, "at least one type")
        for event_type in self.event_types:
            _check_name("event type", event_type, MAX_NAME_LENGTH)

    @property
    def perspective(self) -> str:
        return self.handler.type


class Registry:
    """Holds one handler per message type and one projection per perspective."""

    def __init__(self) -> None:
        self._handlers: dict[str, Handler] = {}
        self._projections: dict[str, Projection] = {}

    def add(self, handler: Handler) -> None:
        """Register a handler. Raises HandlerConflict if another function handles the type."""
        existing = self._handlers.get(handler.type)
        if existing is not None and existing.location != handler.location:
            raise HandlerConflict(handler.type, existing.name, handler.name)
        self._handlers[handler.type] = handler

    def get(self, message_type: str) -> Handler | None:
        return self._handlers.get(message_type)

    def types(self) -> tuple[str, ...]:
        return tuple(sorted(self._handlers))

    def hooked_types(self) -> tuple[str, ...]:
        """Return the message types that have a dead-letter hook."""
        return tuple(sorted(handler.hook_for for handler in self._handlers.values() if handler.hook_for is not None))

    def add_projection(self, projection: Projection) -> None:
        """Register a projection. Raises HandlerConflict if another function projects the perspective."""
        name, handler = projection.perspective, projection.handler
        existing = self._projections.get(name)
        if existing is not None and existing.handler.location != handler.location:
            raise HandlerConflict(name, existing.handler.name, handler.name, verb="project")
        self._projections[name] = projection

    def projection(self, perspective: str) -> Projection | None:
        return self._projections.get(perspective)

    def projections(self) -> tuple[Projection, ...]:
        return tuple(self._projections[name] for name in sorted(self._projections))

    @contextmanager
    def temporary(self) -> Iterator["Registry"]:
        """Undo all registrations that are made inside the block. For tests."""
        saved = dict(self._handlers), dict(self._projections)
        try:
            yield self
        finally:
            self._handlers, self._projections = saved


registry = Registry()


def handles(
    message_type: str,
    *,
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    time_limit: float | None = None,
    atomic: bool = True,
    batch_commit: bool = False,
    concurrency: int = 1,
    after_death: str = AfterDeath.CONTINUE,
) -> Callable[[HandlerFunction], HandlerFunction]:
    """Register a function or coroutine function as the handler of a message type.

    The handler receives a `Message`. It succeeds by returning and fails by raising. It runs on a worker thread, and
    handlers of different types may run at the same time.

    Args:
        message_type: The type that was passed to `send`.
        max_attempts: Failed attempts after which the message is dead-lettered. None means no limit. The default is
            the MAX_ATTEMPTS setting.
        max_delays: How often the handler may raise `Delay`. None means no limit. The default is MAX_DELAYS.
        time_limit: Seconds per attempt. The default is TIME_LIMIT_SECONDS. An overdue async handler is cancelled. An
            overdue sync handler cannot be, so its process exits.
        atomic: Run the handler in a transaction that also deletes the message, so that its writes to the default
            database happen exactly once. If False, it runs in autocommit mode and must be idempotent.
        batch_commit: Let up to COMMIT_BATCH_SIZE messages share a transaction, each in a savepoint. This is faster,
            but locks are held until the batch commits, and the handler must never commit on its own.
        concurrency: How many messages of the type one process may run at once. Messages of one stream still run one
            at a time. Atomic handlers are also limited by MAX_CONNECTIONS.
        after_death: What a stream does after one of its messages is dead-lettered. With "continue", later messages
            run. With "hold", they wait until the dead letter is resolved or the stream is unblocked.

    Raises:
        InvalidSetting: An argument is invalid, or the function is a generator.
        HandlerConflict: The type already has another handler.
    """

    def register(function: HandlerFunction) -> HandlerFunction:
        handler = Handler(
            type=message_type,
            function=function,
            max_attempts=max_attempts,
            max_delays=max_delays,
            time_limit=_to_timedelta(time_limit),
            atomic=atomic,
            batch_commit=batch_commit,
            concurrency=concurrency,
            after_death=_parse_after_death(after_death),
        )
        registry.add(handler)
        return function

    return register


def on_dead_letter(
    message_type: str,
    *,
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    time_limit: float | None = None,
    atomic: bool = True,
    concurrency: int = 1,
) -> Callable[[HookFunction], HookFunction]:
    """Register a hook that receives a `DeadLetter` each time a message of a type is dead-lettered.

    The transaction that moves the message also stores an inbox message of the type `dead_letter:<message_type>`, and
    the hook handles that message. It is therefore retried, and can be dead-lettered, like any other handler. The
    arguments and errors are those of `handles`.
    """
    _check_name("type", message_type, MAX_HOOKED_TYPE_LENGTH)

    def register(function: HookFunction) -> HookFunction:
        handler = Handler(
            type=get_hook_type(message_type),
            function=function,
            max_attempts=max_attempts,
            max_delays=max_delays,
            time_limit=_to_timedelta(time_limit),
            atomic=atomic,
            concurrency=concurrency,
            hook_for=message_type,
        )
        registry.add(handler)
        return function

    return register


def projects(
    perspective: str,
    *event_types: str,
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    time_limit: float | None = None,
    batch_commit: bool = False,
    concurrency: int = 1,
    after_death: str = AfterDeath.HOLD,
    commutative: bool = False,
    rewind: Callable[[UUID], object] | None = None,
) -> Callable[[HandlerFunction], HandlerFunction]:
    """Register a function that applies events to a perspective (a projection, or read model).

    The function receives each event as a `Message`, in version order within its stream. Its writes commit together
    with the perspective's cursor. Arguments that are not listed here, and the errors, are those of `handles`.

    Args:
        perspective: The perspective's name.
        event_types: The types of event to apply.
        after_death: By default, a dead-lettered event blocks its stream. With "continue", later events are applied,
            and recovering the event requires `commutative` or `rewind`.
        commutative: Events may be applied in any order.
        rewind: A function that takes a stream ID and deletes the perspective's data for that stream. It is called
            before the stream's events are applied again, by a recovery or a rebuild.
    """

    def register(function: HandlerFunction) -> HandlerFunction:
        handler = Handler(
            type=perspective,
            function=function,
            max_attempts=max_attempts,
            max_delays=max_delays,
            time_limit=_to_timedelta(time_limit),
            batch_commit=batch_commit,
            concurrency=concurrency,
            after_death=_parse_after_death(after_death),
        )
        projection = Projection(handler=handler, event_types=event_types, commutative=commutative, rewind=rewind)
        registry.add_projection(projection)
        return function

    return register


def _check_name(label: str, value: object, max_length: int) -> None:
    if not isinstance(value, str) or not 1 <= len(value) <= max_length or "\x00" in value:
        raise InvalidSetting(label, value, f"a string of 1 to {max_length} characters")


def _to_timedelta(seconds: float | None) -> timedelta | None:
    return None if seconds is None else timedelta(seconds=seconds)


def _parse_after_death(value: str) -> AfterDeath:
    try:
        return AfterDeath(value)
    except ValueError:
        raise InvalidSetting("after_death", value, '"continue" or "hold"') from None
