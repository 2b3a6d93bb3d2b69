"""A registered function together with its validated options: `Handler`, and `Projection` for a perspective."""

import inspect
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Any
from uuid import UUID

from queues.core.exceptions import InvalidDeclaration, InvalidSetting
from queues.core.messages import MAX_NAME_LENGTH
from queues.core.outcomes import RetryLimits

if TYPE_CHECKING:  # It needs Pydantic, which is optional.
    from queues.core.declarations import Adapter

MAX_PERSPECTIVE_LENGTH = 100
MAX_CONCURRENCY = 1000

UNSET = sentinel("UNSET")
"""Marks an option that was not given, so that the settings apply.

None cannot serve this purpose, because for `max_attempts` and `max_delays` it means no limit.
"""
type Limit = int | UNSET | None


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
        adapter: Loads the payloads, if a `MessageType` was passed to `handles`.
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
    adapter: Adapter[Any] | None = None
    hook_for: str | None = None
    allows_automatic_recovery: bool = True

    def __post_init__(self) -> None:
        check_name("type", self.type, MAX_NAME_LENGTH)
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
        if self.adapter is None:
            return self.function
        load = self.adapter.load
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
            check_name("perspective", name, MAX_PERSPECTIVE_LENGTH)
        if not self.event_types:
            raise InvalidSetting("event types", self.event_types, "at least one type")
        for event_type in self.event_types:
            check_name("event type", event_type, MAX_NAME_LENGTH)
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


def is_celery_queue_name(name: object) -> bool:
    # A name must not contain a comma, because Celery's --queues option splits its value at commas.
    return isinstance(name, str) and re.fullmatch(r"[^\s,]+", name) is not None


def check_name(label: str, value: object, max_length: int) -> None:
    if not isinstance(value, str) or not 1 <= len(value) <= max_length or "\x00" in value:
        raise InvalidSetting(label, value, f"a string of 1 to {max_length} characters")
