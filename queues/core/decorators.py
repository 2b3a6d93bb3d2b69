"""The public functions that register handlers, projections, dead-letter hooks and former names of types.

`handles`, `on_dead_letter` and `projects` wrap a function and its options in a `Handler`, and add it to the registry.
"""

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, TypedDict, Unpack, overload
from uuid import UUID

from queues.core.backoff import parse_handler_delays
from queues.core.exceptions import InvalidSetting
from queues.core.handlers import UNSET, AfterDeath, Handler, Limit, Projection, check_name
from queues.core.hooks import MAX_HOOKED_TYPE_LENGTH, DeadLetter, get_hook_type
from queues.core.message_types import MessageType, get_type_name
from queues.core.messages import MAX_NAME_LENGTH, Message
from queues.core.registry import registry
from queues.core.wrappers import check_function

type HandlerFunction = Callable[[Message], object]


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
            adapter=message_type.adapter if isinstance(message_type, MessageType) else None,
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
    check_name("type", name, MAX_HOOKED_TYPE_LENGTH)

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
    check_name("former name", former_name, MAX_NAME_LENGTH)
    check_name("type", name, MAX_NAME_LENGTH)
    registry.add_rename(former_name, name)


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
