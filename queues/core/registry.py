"""The decorators that register handlers, projections and dead-letter hooks, and the registry behind them.

`handles`, `on_dead_letter` and `projects` wrap a function and its options in a `Handler`, and add it to `registry`,
the one `Registry` of the process. The drainer looks there for the function to call for each message.

A message type can have several names, because `rename_type` lets messages that were queued under an old name reach the
handler of the new name. The registry's lookups therefore accept any name of a type.
"""

import inspect
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Any, TypedDict, Unpack, overload
from uuid import UUID

from queues.core.backoff import parse_handler_delays
from queues.core.exceptions import HandlerConflict, InvalidDeclaration, InvalidSetting
from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH, DeadLetter, get_hook_type
from queues.core.messages import MAX_NAME_LENGTH, Message, MessageType, get_type_name
from queues.core.outcomes import RetryLimits
from queues.core.wrappers import check_function

MAX_PERSPECTIVE_LENGTH = 100
MAX_CONCURRENCY = 1000

UNSET = sentinel("UNSET")
"""Marks an option that was not given, so that the settings apply.

None cannot serve this purpose, because for `max_attempts` and `max_delays` it means no limit.
"""
type Limit = int | UNSET | None
type HandlerFunction = Callable[[Message], object]


class AfterDeath(StrEnum):
    """Whether a stream continues or is blocked after one of its messages is dead-lettered."""

    CONTINUE = "continue"
    HOLD = "hold"


@dataclass(frozen=True, kw_only=True)
class Handler:
    """A registered function and the options of `handles`.

    Attributes:
        backoff: The delays after the first and later failed attempts. If empty, the settings apply.
        after_death: None if the handler leaves the choice to `QueueSettings.blocks_stream`.
        declaration: The `MessageType` that was passed to `handles`, if any.
        hook_for: For a dead-letter hook, the message type whose dead letters it receives. Otherwise None.
        allows_automatic_recovery: False for a handler that may not be safe to repeat. If its message has only one
            attempt, any error is then treated as `Terminal`, which the default recovery policies do not retry.
    """

    type: str
    function: Callable[[Any], object]
    max_attempts: Limit = UNSET
    max_delays: Limit = UNSET
    backoff: tuple[timedelta, ...] = ()
    time_limit: timedelta | None = None
    atomic: bool = True
    batch_commit: bool = False
    concurrency: int = 1
    after_death: AfterDeath | None = None
    celery_queue: str | None = None
    coalesce: bool = False
    declaration: MessageType[Any] | None = None
    hook_for: str | None = None
    allows_automatic_recovery: bool = True

    def __post_init__(self) -> None:
        _check_name("type", self.type, MAX_NAME_LENGTH)
        self.get_retry_limits(RetryLimits(max_attempts=None, max_delays=None))  # Validates the limits.
        if self.time_limit is not None and self.time_limit <= timedelta(0):
            raise InvalidSetting("time_limit", self.time_limit, "more than 0 seconds")
        if type(self.concurrency) is not int or not 1 <= self.concurrency <= MAX_CONCURRENCY:
            raise InvalidSetting("concurrency", self.concurrency, f"an integer from 1 to {MAX_CONCURRENCY}")
        if self.batch_commit and not self.atomic:
            raise InvalidSetting("batch_commit", self.batch_commit, "False when atomic is False")
        if self.celery_queue is not None and not is_celery_queue_name(self.celery_queue):
            raise InvalidSetting("celery_queue", self.celery_queue, "a queue name without spaces or commas")
        if type(self.coalesce) is not bool:
            raise InvalidSetting("coalesce", self.coalesce, "True or False")
        if self.batch_commit and self.coalesce:
            raise InvalidSetting("batch_commit", self.batch_commit, "False when coalesce is True")

    @property
    def name(self) -> str:
        """The function's dotted path."""
        target = self.function if hasattr(self.function, "__qualname__") else type(self.function)
        return f"{target.__module__}.{target.__qualname__}"

    @property
    def location(self) -> tuple[str, int | None]:
        """The function's dotted path and line number, which identify it even after its module is imported again."""
        code = getattr(inspect.unwrap(self.function), "__code__", None)
        return self.name, getattr(code, "co_firstlineno", None)

    def get_entry_point(self, unset: str) -> Callable[[Any], object]:
        """Return the function to call with a message whose payload is plain JSON. It can raise `PayloadMismatch`.

        `unset` lists the payload's fields that the sender has not set.
        """
        if self.declaration is None:
            return self.function
        load = self.declaration.adapter.load
        return lambda message: self.function(message._replace(payload=load(message.payload, unset)))

    def get_retry_limits(self, default: RetryLimits) -> RetryLimits:
        """Return the handler's limits, taking those that it does not set from `default`."""
        return RetryLimits(
            max_attempts=default.max_attempts if self.max_attempts is UNSET else self.max_attempts,
            max_delays=default.max_delays if self.max_delays is UNSET else self.max_delays,
        )


@dataclass(frozen=True, kw_only=True)
class Projection:
    """A function that is registered with `projects`, and its options. `projects` describes the attributes.

    `handler` holds the function and the options shared with `handles`. `handler.type` is the perspective's name.
    """

    handler: Handler
    event_types: tuple[str, ...]
    independent_streams: bool
    commutative: bool = False
    rewind: Callable[[UUID], object] | None = None
    reset: Callable[[], object] | None = None
    sends_on_replay: bool = False
    start: str = "beginning"
    former_names: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for name in self.names:
            _check_name("perspective", name, MAX_PERSPECTIVE_LENGTH)
        if not self.event_types:
            raise InvalidSetting("event types", self.event_types, "at least one type")
        for event_type in self.event_types:
            _check_name("event type", event_type, MAX_NAME_LENGTH)
        if type(self.independent_streams) is not bool:
            raise InvalidSetting("independent_streams", self.independent_streams, "True or False")
        if type(self.sends_on_replay) is not bool:
            raise InvalidSetting("sends_on_replay", self.sends_on_replay, "True or False")
        if self.start not in ("beginning", "now"):
            raise InvalidSetting("start", self.start, '"beginning" or "now"')
        if contradiction := self._find_contradiction():
            raise InvalidDeclaration(f"The perspective {self.perspective} {contradiction}")

    def _find_contradiction(self) -> str | None:
        """Describe how the options contradict each other, or return None if they are consistent.

        The text completes an error message that begins with "The perspective <name>".
        """
        if self.is_sequential and self.rewind:
            return "has streams that share data, so one stream cannot be rewound. Replace rewind= with reset=."
        if self.is_sequential and self.handler.concurrency > 1:
            return "applies one event at a time. Remove concurrency=."
        if self.perspective in self.former_names:
            return "lists its own name in former_names. Remove it there."
        return None

    @property
    def perspective(self) -> str:
        return self.handler.type

    @property
    def names(self) -> tuple[str, ...]:
        """The perspective's current name, followed by its former names."""
        return (self.perspective, *self.former_names)

    def may_send(self, *, is_replay: bool) -> bool:
        """Return True if the function may create messages and events while it applies an old or a new event."""
        return self.sends_on_replay or not is_replay

    @property
    def is_sequential(self) -> bool:
        """True if the perspective applies one event at a time across all streams (`independent_streams=False`)."""
        return not self.independent_streams


class Registry:
    """The handlers, dead-letter hooks and projections that this process has registered.

    Each message type has at most one handler, and each perspective one projection. Lookups also accept former names.

    Attributes:
        renames: `{former name: new name}` for the `rename_type` calls in this build (this version of the code).
        stored_renames: The (former name, new name) pairs of all builds, as last read from the database.
        perspective_keys: The key of each perspective, by its current name, as last read from the database. The key is
            the perspective's first name, which the tables keep using after a rename.
    """

    def __init__(self) -> None:
        self._handlers: dict[str, Handler] = {}
        self._projections: dict[str, Projection] = {}
        self._declarations: dict[str, MessageType[Any]] = {}
        self.renames: dict[str, str] = {}
        self.stored_renames: Collection[tuple[str, str]] = ()
        self.perspective_keys: Mapping[str, str] = {}
        self._list_reserved_queues: Callable[[], Collection[str]] = tuple

    def add(self, handler: Handler) -> None:
        """Register a handler. Raises HandlerConflict if another function handles the type, under any of its names."""
        self._reject_conflict(handler, self.renames.items())
        self._reject_reserved_queue(handler)
        self._handlers[handler.type] = handler

    def add_declaration(self, declaration: MessageType[Any]) -> None:
        """Register a `MessageType`, which describes the errors."""
        _check_name("type", declaration.name, MAX_NAME_LENGTH)
        existing = self._declarations.get(declaration.name, declaration)
        # Unlike the class itself, its `repr` stays the same if its module is imported again.
        if repr(existing.payload_class) != repr(declaration.payload_class):
            raise InvalidDeclaration(
                f"{declaration.name} is declared with both {existing.payload_class} and {declaration.payload_class}."
                " Keep one MessageType, and import it where it is needed."
            )
        self._declarations[declaration.name] = declaration

    def get_declaration(self, message_type: str) -> MessageType[Any] | None:
        """Return the `MessageType` of a type's handler, or else one that is declared under any of the type's names."""
        if (handler := self.get(message_type)) and handler.declaration:
            return handler.declaration
        names = self.with_other_names([message_type])
        return next((self._declarations[name] for name in names if name in self._declarations), None)

    def reserve_celery_queues(self, list_names: Callable[[], Collection[str]]) -> None:
        """Refuse each present or future handler whose `celery_queue` is one of the names that `list_names` returns."""
        self._list_reserved_queues = list_names
        for handler in self._handlers.values():
            self._reject_reserved_queue(handler)

    def _reject_reserved_queue(self, handler: Handler) -> None:
        if handler.celery_queue in self._list_reserved_queues():
            expected = f'a name that is not in QUEUES["CELERY_QUEUES"]. Rename it, or remove it from {handler.name}'
            raise InvalidSetting("celery_queue", handler.celery_queue, expected)

    def _reject_conflict(self, handler: Handler, renames: Iterable[tuple[str, str]]) -> None:
        """Raise `HandlerConflict` if another function handles the same type, even under an older or newer name."""
        for name in _follow_renames([handler.type], renames):
            existing = self._handlers.get(name)
            if existing is not None and existing.location != handler.location:
                raise HandlerConflict(handler.type, existing.name, handler.name)

    def add_rename(self, former_name: str, name: str) -> None:
        """Declare a former name of a type. See `rename_type` for the errors."""
        if self.renames.get(former_name) == name:
            return
        if former_name in self.renames:
            raise InvalidDeclaration(
                f"The type {former_name} is renamed to both {self.renames[former_name]} and {name}. Keep one of them."
            )
        if name in _follow_renames([former_name], self.renames.items()):
            raise InvalidDeclaration(f"{former_name} and {name} already name one type. Remove this rename_type() call.")
        for handler in self._handlers.values():
            self._reject_conflict(handler, [*self.renames.items(), (former_name, name)])
        self.renames[former_name] = name

    def with_other_names(self, types: Iterable[str]) -> dict[str, str]:
        """Return a mapping from every known name of the given message types to the name that was passed in.

        For example, after `rename_type("Old", "New")`, passing `["New"]` gives `{"New": "New", "Old": "New"}`.

        Renames that other builds have stored in the database count too. There is one exception: if this build
        registers both names of a stored rename, they remain two separate types.
        """
        stored_renames = [pair for pair in self.stored_renames if not all(map(self._is_registered, pair))]
        return _follow_renames(types, [*self.renames.items(), *stored_renames])

    def get_current_name(self, message_type: str) -> str:
        """Return the name that this build uses for a message type that may have been renamed.

        The first of these that exists is returned:

        1. The newest name in this build's `rename_type` calls.
        2. Any name of the type for which a handler or projection is registered.
        3. `message_type` itself.
        """
        names = self.with_other_names([message_type])
        # The newest name is the target of a rename, and has not been renamed itself.
        newest = [name for name in names if name in self.renames.values() and name not in self.renames]
        if newest:
            return newest[0]
        registered_names = (name for name in names if self._is_registered(name))
        return next(registered_names, message_type)

    def _is_registered(self, name: str) -> bool:
        """Return True if a handler or projection is registered for exactly this type name, ignoring renames."""
        if name in self._handlers:
            return True
        return any(name in projection.event_types for projection in self._projections.values())

    def get(self, message_type: str) -> Handler | None:
        """Return the handler of a type, which may be registered under another of the type's names."""
        if handler := self._handlers.get(message_type):
            return handler
        names = self.with_other_names([message_type])
        return next((self._handlers[name] for name in names if name in self._handlers), None)

    def handlers(self) -> tuple[Handler, ...]:
        return tuple(self._handlers.values())

    def types(self) -> tuple[str, ...]:
        """Return the message types that have a handler, including their other names from renames."""
        return tuple(sorted(self.with_other_names(self._handlers)))

    def dedicated_types(self) -> dict[str, str]:
        """Return the `celery_queue` of each message type that has one, including the type's other names."""
        queues = {handler.type: handler.celery_queue for handler in self.handlers() if handler.celery_queue}
        return {name: queues[own_name] for name, own_name in self.with_other_names(queues).items()}

    def hooked_types(self) -> tuple[str, ...]:
        """Return the message types that have a dead-letter hook, including their other names from renames."""
        types = [handler.hook_for for handler in self._handlers.values() if handler.hook_for is not None]
        return tuple(sorted(self.with_other_names(types)))

    def add_projection(self, projection: Projection) -> None:
        """Register a projection. See `projects` for the errors."""
        name, handler = projection.perspective, projection.handler
        existing = self._projections.get(name)
        if existing is not None and existing.handler.location != handler.location:
            raise HandlerConflict(name, existing.handler.name, handler.name, verb="project")
        for other in self._projections.values():
            shared = set(other.names) & set(projection.names)
            if shared and other is not existing:
                raise InvalidDeclaration(
                    f"The perspectives {other.perspective} and {name} both use the name {min(shared)}."
                    " Remove it from former_names, or give one of them a new name."
                )
        self._projections[name] = projection

    def projection(self, perspective: str) -> Projection | None:
        """Return the projection of a perspective, or None if this process has not registered one.

        `perspective` can be the current name, a former name, or the key under which the database knows the perspective.
        """
        for name, key in self.perspective_keys.items():
            if key == perspective:
                return self._projections.get(name)
        for projection in self._projections.values():
            if perspective in projection.names:
                return projection
        return None

    def projections(self) -> tuple[Projection, ...]:
        return tuple(self._projections[name] for name in sorted(self._projections))

    def describe_projections(self) -> dict[str, list[str]]:
        """Return `{perspective name: event types}` for the projections of this process.

        Each perspective is listed under its current name, its former names and its database key. The event types
        include their other names from renames.
        """
        types_by_name: dict[str, list[str]] = {}
        for projection in self.projections():
            key = self.perspective_keys.get(projection.perspective, projection.perspective)
            for name in (*projection.names, key):
                types_by_name[name] = list(self.with_other_names(projection.event_types))
        return types_by_name

    @contextmanager
    def temporary(self) -> Iterator[Registry]:
        """Undo all registrations that are made inside the block. For tests."""
        saved = {name: copy(value) for name, value in vars(self).items()}
        try:
            yield self
        finally:
            vars(self).update(saved)


def _follow_renames(types: Iterable[str], renames: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Find all the earlier and later names of some message types. Return `{name: the type that was passed in}`.

    `renames` has (former name, new name) pairs, which are followed in both directions. With the renames A to B and
    B to C, the type B gives `{"B": "B", "A": "B", "C": "B"}`.
    """
    links: list[tuple[str, str]] = []
    for former_name, new_name in renames:
        links += [(former_name, new_name), (new_name, former_name)]
    # Renaming a type also renames its hook messages, such as "dead_letter:A" to "dead_letter:B".
    links += [(get_hook_type(first), get_hook_type(second)) for first, second in links]
    type_by_name = {name: name for name in types}
    while True:  # Each round adds the names that are one rename away from a name that is already known.
        new_names = {
            linked: type_by_name[name] for name, linked in links if name in type_by_name and linked not in type_by_name
        }
        if not new_names:
            return type_by_name
        type_by_name |= new_names


registry = Registry()


class HandlerOptions(TypedDict, total=False):
    """The keyword arguments of `handles`."""

    max_attempts: Limit
    max_delays: Limit
    backoff: float | timedelta | Sequence[float | timedelta] | None
    time_limit: float | None
    atomic: bool
    batch_commit: bool
    concurrency: int
    after_death: str | None
    celery_queue: str | None
    coalesce: bool


@overload
def handles[F: HandlerFunction](message_type: str, **options: Unpack[HandlerOptions]) -> Callable[[F], F]: ...
@overload
def handles[Payload, Returned](
    message_type: MessageType[Payload], **options: Unpack[HandlerOptions]
) -> Callable[[Callable[[Message[Payload]], Returned]], Callable[[Message[Payload]], Returned]]: ...
def handles[F: HandlerFunction](
    message_type: MessageType[Any] | str,
    *,
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    backoff: float | timedelta | Sequence[float | timedelta] | None = None,
    time_limit: float | None = None,
    atomic: bool = True,
    batch_commit: bool = False,
    concurrency: int = 1,
    after_death: str | None = None,
    celery_queue: str | None = None,
    coalesce: bool = False,
) -> Callable[[F], F]:
    """Register a function or coroutine function as the handler of a message type.

    The handler receives a `Message`. It succeeds by returning and fails by raising. It runs on a worker thread, and
    handlers of different types may run at the same time. Define it in the `handlers.py` of an installed app.

    Args:
        message_type: The type that was passed to `send`. With a `MessageType`, the payload is an instance of its class,
            and a payload that does not fit becomes a dead letter without a call of the handler.
        max_attempts: Failed attempts after which the message is dead-lettered. None means no limit. The default is
            the MAX_ATTEMPTS setting.
        max_delays: How often the handler may raise `Delay`. None means no limit. The default is MAX_DELAYS.
        backoff: The delay after a failed attempt, or a list of the delays after the first, second and later failures,
            whose last item repeats. A delay is a number of seconds or a timedelta, greater than 0 and at most 30 days.
            Jitter adds up to 10%. By default, and after a crash, the BACKOFF_* settings apply.
        time_limit: Seconds per attempt. The default is TIME_LIMIT_SECONDS. An async handler that exceeds the limit is
            cancelled. A sync handler cannot be cancelled, so its process exits.
        atomic: Run the handler in a transaction that also deletes the message, so that its writes to the default
            database happen exactly once. If False, it runs in autocommit mode and must be idempotent.
        batch_commit: Let up to COMMIT_BATCH_SIZE messages share a transaction, each in a savepoint. This is faster,
            but locks are held until the batch commits, and the handler must never commit on its own.
        concurrency: How many messages of the type one process may run at once. Messages of one stream still run one
            at a time. Atomic handlers are also limited by MAX_CONNECTIONS.
        after_death: What a stream does after one of its messages is dead-lettered. With "continue", later messages
            run. With "hold", they wait until the dead letter is resolved or the stream is unblocked. By default
            they wait, unless the handler has `coalesce` or a schedule has sent the message. Only "continue" also lets
            the letters be recovered out of order.
        celery_queue: Only the Celery workers that consume this queue run the type. It must not be a queue of the
            CELERY_QUEUES setting. By default, the workers of the inbox run the type.
        coalesce: Just before a message's first attempt, remove the messages directly behind it in its stream that have
            the same type, payload and headers, and are due or have no longer a delay. It excludes `batch_commit`.

    Returns:
        A decorator that registers the function and returns it unchanged.

    Raises:
        InvalidSetting: An argument is invalid, or the function is a generator, or is async with a synchronous wrapper.
        HandlerConflict: The type already has another handler.

    Example:
        @handles("payments.ChargeCard", max_attempts=5, time_limit=60)
        def charge_card(message):
            gateway.charge(message.payload["order_id"], idempotency_key=message.id)
    """

    def register(function: F) -> F:
        check_function("handler", function)
        handler = Handler(
            type=get_type_name(message_type),
            declaration=message_type if isinstance(message_type, MessageType) else None,
            function=function,
            max_attempts=max_attempts,
            max_delays=max_delays,
            backoff=parse_handler_delays(backoff),
            time_limit=_to_timedelta(time_limit),
            atomic=atomic,
            batch_commit=batch_commit,
            concurrency=concurrency,
            after_death=None if after_death is None else _parse_after_death(after_death),
            celery_queue=celery_queue,
            coalesce=coalesce,
        )
        registry.add(handler)
        return function

    return register


def on_dead_letter[F: Callable[[DeadLetter], object]](
    message_type: MessageType[Any] | str,
    *,
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    time_limit: float | None = None,
    atomic: bool = True,
    concurrency: int = 1,
) -> Callable[[F], F]:
    """Register a hook: a function that receives a `DeadLetter` each time a message of a type is dead-lettered.

    The transaction that creates the dead letter also stores an inbox message of the type `dead_letter:<message_type>`,
    and the hook handles that message. The hook is therefore retried, and can be dead-lettered, like any other handler.
    It runs again if the message fails again after a recovery, so it should be idempotent.

    Args:
        message_type: The type of the messages whose dead letters the hook receives. Their payloads are plain JSON.
        max_attempts: Failed attempts of the hook after which its own message is dead-lettered. None means no limit.
            The default is the MAX_ATTEMPTS setting.
        max_delays: How often the hook may raise `Delay`. None means no limit. The default is MAX_DELAYS.
        time_limit: Seconds per attempt. The default is TIME_LIMIT_SECONDS.
        atomic: Run the hook in the transaction that deletes its message. If False, it runs in autocommit mode.
        concurrency: How many calls of the hook one process may run at once.

    Returns:
        A decorator that registers the function and returns it unchanged.

    Raises:
        InvalidSetting: An argument is invalid, or the function is a generator, or is async with a synchronous wrapper.
        HandlerConflict: The type already has another hook.

    Example:
        @on_dead_letter("payments.ChargeCard")
        def mark_payment_failed(letter):
            if not letter.is_recovery_scheduled:
                Order.objects.filter(pk=letter.payload["order_id"], status="new").update(status="payment_failed")
    """
    name = get_type_name(message_type)
    _check_name("type", name, MAX_HOOKED_TYPE_LENGTH)

    def register(function: F) -> F:
        check_function("hook", function)
        handler = Handler(
            type=get_hook_type(name),
            function=function,
            max_attempts=max_attempts,
            max_delays=max_delays,
            time_limit=_to_timedelta(time_limit),
            atomic=atomic,
            concurrency=concurrency,
            hook_for=name,
        )
        registry.add(handler)
        return function

    return register


def projects[F: HandlerFunction](
    perspective: str,
    *event_types: str,
    independent_streams: bool,
    start: str = "beginning",
    former_names: Sequence[str] = (),
    max_attempts: Limit = UNSET,
    max_delays: Limit = UNSET,
    time_limit: float | None = None,
    batch_commit: bool = False,
    concurrency: int = 1,
    after_death: str = AfterDeath.HOLD,
    commutative: bool = False,
    rewind: Callable[[UUID], object] | None = None,
    reset: Callable[[], object] | None = None,
    sends_on_replay: bool = False,
) -> Callable[[F], F]:
    """Register a projection, which applies events to a perspective.

    The function receives each event as a `Message`, in version order within its stream. Its writes commit together
    with the perspective's position in that stream, so each event is applied once.

    Args:
        perspective: The perspective's name, up to 100 characters.
        event_types: The types of event to apply. At least one is required.
        independent_streams: True if an event reads and writes only the data of its own stream, so that streams can run
            in parallel. False if streams share data, such as a daily total. The perspective then applies one event at
            a time. If event A was committed before event B was appended, A is applied first.
        start: With "beginning", workers apply the existing events to a new perspective. With "now", the perspective
            only ever receives the events that are appended after its first deploy, even in a rebuild.
        former_names: The names that the perspective had in earlier builds. It keeps the positions, queued events and
            dead letters that it had under those names.
        max_attempts: Failed attempts after which an event is dead-lettered. None means no limit. The default is the
            MAX_ATTEMPTS setting.
        max_delays: How often the function may raise `Delay`. None means no limit. The default is MAX_DELAYS.
        time_limit: Seconds per attempt. The default is TIME_LIMIT_SECONDS.
        batch_commit: Let up to COMMIT_BATCH_SIZE events share a transaction, as in `handles`.
        concurrency: How many events, of different streams, one process may apply at once.
        after_death: With "hold", a dead-lettered event blocks its stream. With "continue", later events are applied,
            and recovering the failed event then requires `commutative`, `rewind` or `reset`.
        commutative: True if applying the events in any order gives the same result.
        rewind: A function that takes a stream ID and deletes the perspective's data for that stream. It is called
            before the stream's events are applied again, by a recovery or a rebuild.
        reset: A function that deletes all of the perspective's data. It is called before the whole perspective is
            rebuilt. If it is omitted, the rebuild calls `rewind` for every stream.
        sends_on_replay: Allow `send`, `publish` and `append_event` while an old event is applied, for a backfill.
            Otherwise such a call fails the event, because a rebuild would repeat the work for every past event.

    Returns:
        A decorator that registers the function and returns it unchanged.

    Raises:
        InvalidSetting: An argument is invalid, or the function is a generator, or is async with a synchronous wrapper.
        InvalidDeclaration: The arguments contradict each other, or another perspective uses one of the names.
        HandlerConflict: The perspective already has another function.

    Example:
        @projects("totals", "orders.LineAdded", independent_streams=True)
        def update_total(event):
            total, _ = OrderTotal.objects.get_or_create(stream_id=event.meta.stream_id, defaults={"cents": 0})
            total.cents += event.payload["cents"]
            total.save()
    """
    if isinstance(former_names, str):
        raise InvalidSetting("former_names", former_names, "a list of names")

    def register(function: F) -> F:
        for label, callback in (("projection", function), ("rewind", rewind), ("reset", reset)):
            if callback is not None:
                check_function(label, callback)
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
        projection = Projection(
            handler=handler,
            event_types=event_types,
            commutative=commutative,
            rewind=rewind,
            reset=reset,
            independent_streams=independent_streams,
            sends_on_replay=sends_on_replay,
            start=start,
            former_names=tuple(former_names),
        )
        registry.add_projection(projection)
        return function

    return register


def rename_type(former_name: str, name: str) -> None:
    """Declare that a message or event type has a new name. Call it in a `handlers` module.

    Handlers, hooks and projections then receive the messages of both names. Handlers and projections see the name that
    they registered as `message.type`, and `read_stream` gives the new name. The rename is stored in the database, so
    it still applies after a rollback to an older build.

    Args:
        former_name: The name that the type had before.
        name: The new name.

    Raises:
        InvalidSetting: A name is invalid.
        InvalidDeclaration: The former name already has another new name, or the renames form a cycle.
        HandlerConflict: The two names have different handlers.

    Example:
        rename_type("billing.ChargeCard", "payments.ChargeCard")
    """
    _check_name("former name", former_name, MAX_NAME_LENGTH)
    _check_name("type", name, MAX_NAME_LENGTH)
    registry.add_rename(former_name, name)


def is_celery_queue_name(name: object) -> bool:
    # A name must not contain a comma, because Celery's --queues option splits its value at commas.
    return isinstance(name, str) and re.fullmatch(r"[^\s,]+", name) is not None


def _check_name(label: str, value: object, max_length: int) -> None:
    if not isinstance(value, str) or not 1 <= len(value) <= max_length or "\x00" in value:
        raise InvalidSetting(label, value, f"a string of 1 to {max_length} characters")


def _to_timedelta(seconds: float | None) -> timedelta | None:
    if seconds is None:
        return None
    try:
        return timedelta(seconds=seconds)
    except TypeError, ValueError, OverflowError:
        raise InvalidSetting("time_limit", seconds, "a number of seconds") from None


def _parse_after_death(value: str) -> AfterDeath:
    try:
        return AfterDeath(value)
    except ValueError:
        raise InvalidSetting("after_death", value, '"continue" or "hold"') from None
