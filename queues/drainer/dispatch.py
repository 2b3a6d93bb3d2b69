"""Hide the differences between the inbox, the outbox and the perspectives from the rest of the drainer.

The first functions list the queues, lanes and handlers of each source. `prepare` then turns a claimed message into a
call: of its handler (inbox), of a transport (outbox) or of a projection (perspectives).
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import NamedTuple

from deadletters.common.failures.failure import Failure
from deadletters.common.scheduled_runs import RUNS_KEY, read_runs
from queues import hooks, outbox, perspectives
from queues.conf import conf, dead_letter_store
from queues.core import tracing, tuning
from queues.core.attempts import Event
from queues.core.calling import call_with_message, get_headers
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.exceptions import DeadLetterPurged, PayloadUnreadable
from queues.core.handlers import Handler
from queues.core.hooks import DeadLetter
from queues.core.messages import Message, MessageMeta
from queues.core.outcomes import Cause, FailureReason, OutcomeKind, Skipped
from queues.core.payloads import decode_payload, get_unset, read_metadata
from queues.core.registry import registry
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, Queue
from queues.drainer.delivery import WORKER_LOST_MESSAGE, Delivery, Result
from queues.models import PerspectiveSubscription
from queues.store import claims
from queues.store.bodies import Body, load_bodies
from queues.store.claims import ClaimedMessage, ClaimKind
from queues.transports.base import OutgoingMessage
from queues.transports.routes import find_route_key, has_route
from queues.workers import heartbeat

MAX_UNHANDLED_LANES = 20
"""The most message types without a handler that one poll returns, so that thousands cannot crowd out other work."""


def get_queues(source: str) -> list[Queue]:
    """Return the queues of a source that this process drains. Each subscribed perspective is a queue."""
    if source == PERSPECTIVES:
        # A perspective's key is its original name, which the tables keep using after a rename.
        return [Queue(source, key) for key in registry.perspective_keys.values()]
    return [Queue(source)]


def get_lane_names(queue: Queue) -> Sequence[str] | None:
    """Return the lanes of a queue that this process can deliver. For the outbox, see `select_destinations` instead."""
    if queue.perspective:
        return [queue.perspective]
    return registry.types() if queue.source == INBOX else None


def select_destinations(lanes: Iterable[str]) -> list[str]:
    """Return those lanes of the outbox that this process should publish."""
    # Workers of other services claim the messages for REMOTE_PREFIX over HTTP.
    destinations = [lane for lane in lanes if not lane.startswith(REMOTE_PREFIX)]
    if all(map(has_route, destinations)):
        return destinations
    # Leave a destination to the build that has its route. A failure here would open the circuit breaker for all builds.
    other_keys = {key for keys in heartbeat.list_drainer_values(OUTBOX, "routes") for key in keys}
    return [name for name in destinations if has_route(name) or find_route_key(name, other_keys) is None]


def find_types_of_other_builds(queue: Queue) -> set[str]:
    """Return the event types that a live worker applies to the perspective `queue`, and that this build does not."""
    projection = registry.projection(queue.perspective) if queue.perspective else None
    if projection is None:
        return set()
    reports = heartbeat.list_drainer_values(PERSPECTIVES, "perspectives")
    applied_types = {name for report in reports for name in report.get(queue.perspective, ())}
    return applied_types.difference(registry.with_other_names(projection.event_types))


def find_unhandled_lanes(queue: Queue) -> dict[str, list[ClaimKind]]:
    """Return the inbox message types that no live worker handles, so that the drain can dead-letter their messages.

    A type is included once one of its messages has been due for UNHANDLED_GRACE_SECONDS. Each type maps to the kinds of
    claim (streams or unordered messages) that would find those messages.
    """
    unknown = [name for name in claims.list_lanes(queue) if registry.get(name) is None]
    if not unknown:  # This process handles every type, so there is no need to ask about other workers.
        return {}
    unhandled = sorted(set(unknown) - heartbeat.get_handled_types())
    overdue = claims.find_due_lanes(queue, unhandled, min_overdue=timedelta(seconds=conf().unhandled_grace_seconds))
    return dict(list(overdue.items())[:MAX_UNHANDLED_LANES])


def get_handler(queue: Queue, lane: str) -> Handler | None:
    """Return this process's handler for a lane. The handler of an outbox destination publishes the message."""
    if queue.source == OUTBOX:
        return Handler(type="publish", function=outbox.deliver, atomic=outbox.is_atomic(lane))
    if queue.source == PERSPECTIVES:
        projection = registry.projection(lane)
        return projection.handler if projection else None
    return registry.get(lane)


def get_time_limit(handler: Handler | None) -> float:
    """Return a handler's time limit in seconds."""
    return handler.time_limit.total_seconds() if handler and handler.time_limit else conf().time_limit_seconds


def load_messages(source: str, rows: Sequence[ClaimedMessage]) -> dict[int, Body]:
    """Return the bodies of claimed messages, keyed by `row.position`.

    An outbox message that recovers a dead letter also needs data from that letter. This data is loaded into
    `Body.recovery` for all messages together, which saves a query for each publish.
    """
    bodies = load_bodies(source, [row.message_id for row in rows])
    # Only a recovery has a `dead_letter_id`. Its `cycle` tells it apart from other recoveries of the same letter.
    cycle_by_position = {row.position: (row.dead_letter_id, row.cycle) for row in rows if row.dead_letter_id}
    if source != OUTBOX or not cycle_by_position:
        return bodies
    store = dead_letter_store()
    if not store:
        return bodies
    max_bytes = tuning.CLAIM_BYTES // tuning.CLAIM_BATCH  # One message's share of a full claim's size limit.
    recoveries = store.load_recoveries(list(cycle_by_position.values()), max_bytes)
    for position in bodies.keys() & cycle_by_position.keys():
        bodies[position] = bodies[position]._replace(recovery=recoveries.get(cycle_by_position[position]))
    return bodies


class HandlerCall(NamedTuple):
    """A handler with its message, ready to be called."""

    function: Callable[[], object]
    headers: Mapping[str, object] | None = None  # The message's, or the dead letter's for an `on_dead_letter` hook.


class MustNotRun(Exception):
    """The message ends with `result` instead of reaching its handler, for example because its payload is unreadable."""

    def __init__(self, result: Result) -> None:
        super().__init__()  # Otherwise a traceback would print the result, with the message's body.
        self.result = result


def prepare(delivery: Delivery) -> HandlerCall:
    """Return the call that passes the message to its handler, or raise `MustNotRun`."""
    row = delivery.row
    handler = delivery.handler
    queue = delivery.lease.queue
    body = delivery.body or load_messages(queue.source, [row]).get(row.position)
    delivery.body = body
    if body is None:  # An operator has removed the message.
        raise MustNotRun(delivery.released())
    if delivery.is_redelivery and delivery.counters.needs_isolation:
        # `needs_isolation` shows that an earlier attempt was cut short. That attempt may already have sent this
        # recovery to the other system, so dead-letter the message instead of sending it again.
        raise MustNotRun(delivery.worker_lost(Event.CRASH_FOUND))
    if delivery.is_exhausted:
        # No attempts are left, so the message becomes a dead letter. The cause is a lost worker in two cases:
        # - `has_crashed`: the last attempt is known to have crashed or been interrupted.
        # - The message runs once and has used its attempt, but no error is stored. So that attempt crashed unnoticed,
        #   as happens when a power failure erases its start from the crash journal.
        is_lost = delivery.counters.has_crashed or (delivery.runs_once and body.error is None)
        if is_lost:
            raise MustNotRun(delivery.worker_lost(Event.CRASH_FOUND))
        raise MustNotRun(_reject_exhausted(delivery, body))
    if handler is None:
        raise MustNotRun(_reject_unhandled(delivery))

    try:
        if queue.source == OUTBOX:
            return HandlerCall(partial(handler.function, _build_outgoing_message(row, body)))
        if queue.perspective:
            return _prepare_event(delivery, queue.perspective, body)
        message = _build_message(delivery, body, handler.type)
        # `hook_for` marks an `on_dead_letter` hook, which receives a `DeadLetter` instead of a `Message`.
        argument = _prepare_hook(delivery, message) if handler.hook_for else message
        headers = get_headers(argument)
        unset = get_unset(read_metadata(body.metadata, conf().max_payload_depth)) if handler.adapter else ""
        function = partial(call_with_message, handler.get_entry_point(unset), argument)
        return HandlerCall(_with_tracing(function, message), headers)
    except PayloadUnreadable as error:
        raise MustNotRun(_reject(delivery, Cause.UNREADABLE, f"The payload cannot be read: {error}")) from None


def _prepare_hook(delivery: Delivery, message: Message) -> DeadLetter:
    """Return the `DeadLetter` to pass to an `on_dead_letter` hook.

    Also sets `delivery.hide_secrets`, so that the letter's secrets are masked if the hook fails.
    """
    letter = hooks.parse_dead_letter(message)
    delivery.hook_letter_id = letter.id
    with suppress(DeadLetterPurged):  # The letter may have been deleted since this message was queued.
        delivery.hide_secrets = letter.read().hide_secrets
    return letter


def _prepare_event(delivery: Delivery, perspective: str, body: Body) -> HandlerCall:
    """Return the call that applies an event to a perspective.

    If the perspective no longer subscribes to the event's type, the call skips the event. If this process cannot
    apply the event, raise `MustNotRun` with a result that postpones or dead-letters it.
    """
    event_type = delivery.event_type = body.message_type
    if event_type is None:
        raise MustNotRun(_reject(delivery, Cause.UNREADABLE, f"The event {body.event_id} is not in the event store."))
    projection = registry.projection(perspective)
    # Maps each name of the projection's event types, including former names, to the name that the projection uses.
    applied_types = registry.with_other_names(projection.event_types) if projection else {}
    if projection and event_type in applied_types:
        event = _build_message(delivery, body, applied_types[event_type])
        delivery.may_send = projection.may_send(is_replay=event.meta.is_replay)
        function = partial(perspectives.apply, projection, perspective, event)
        return HandlerCall(_with_tracing(function, event), get_headers(event))
    if not PerspectiveSubscription.objects.filter(perspective_name=perspective, event_type=event_type).exists():
        # Calling this returns a `Skipped`, which the drainer records as a success with this reason.
        return HandlerCall(partial(Skipped, f"The perspective no longer subscribes to {event_type}."))
    # The perspective subscribes to this event type, but this build does not apply it, as happens during a rolling
    # deploy. Leave the event to a worker of another build. If there is still no such worker after the grace period,
    # dead-letter the event.
    if event_type in delivery.lease.skipped_types:  # The event can stay due, since this drain's claims skip it.
        raise MustNotRun(delivery.released())
    is_recent = body.waited.total_seconds() < conf().unhandled_grace_seconds
    if is_recent or event_type in heartbeat.get_handled_types(perspective):
        raise MustNotRun(delivery.released(timedelta(seconds=conf().poll_interval_seconds)))
    error = f"No worker applies events of type {event_type} to the perspective {perspective}."
    raise MustNotRun(_reject(delivery, Cause.NO_HANDLER, error))


def _with_tracing(function: Callable[[], object], message: Message) -> Callable[[], object]:
    if not tracing.is_enabled():
        return function
    attributes: dict[str, str | int] = {
        "messaging.system": "deadletters",
        "messaging.operation.type": "process",
        "messaging.destination.name": message.type,
        "messaging.message.id": str(message.id),
        "deadletters.attempt": message.meta.attempts,
    }
    if message.meta.dead_letter_id:
        attributes["deadletters.dead_letter_id"] = str(message.meta.dead_letter_id)
    name = f"process {message.type}"
    return partial(tracing.call_in_span, function, name=name, headers=message.headers, attributes=attributes)


def _reject(delivery: Delivery, cause: Cause, error: str) -> Result:
    """Return a result that dead-letters the message without an attempt."""
    result = delivery.rejected(OutcomeKind.TERMINAL, cause)
    result.failure = Failure(message=error)
    if cause is Cause.UNREADABLE:
        result.reason = FailureReason.SERIALIZATION_ERROR
    return result


def _reject_unhandled(delivery: Delivery) -> Result:
    """Return a result that dead-letters a message for which no worker has a handler."""
    error = f"No worker handles messages of type {delivery.row.message_type}."
    if delivery.counters.has_crashed:
        # A handler has already started this message, and it may be unsafe to run it twice. So avoid the cause
        # NO_HANDLER, whose letters are recovered automatically once a handler is deployed.
        return _reject(delivery, Cause.WORKER_LOST, f"{WORKER_LOST_MESSAGE} {error}")
    return _reject(delivery, Cause.NO_HANDLER, error)


def _reject_exhausted(delivery: Delivery, body: Body) -> Result:
    """Return a result that dead-letters a message which had no attempts left when it was claimed.

    The dead letter gets the error that is stored in the message's row. This case arises if the attempt cap has been
    lowered, or if an earlier move to the dead letters has failed.
    """
    result = delivery.rejected(OutcomeKind.FAILURE, Cause.ATTEMPTS_EXHAUSTED)
    result.reason = FailureReason.MAX_ATTEMPTS_EXCEEDED
    # Prefer the reason that the last attempt stored, unless that is UNKNOWN or not a valid `FailureReason`.
    specific_reasons = set(FailureReason) - {FailureReason.UNKNOWN}
    if delivery.row.failure_reason in specific_reasons:
        result.reason = FailureReason(delivery.row.failure_reason)

    detail = None
    with suppress(ValueError, RecursionError):  # Any SQL client may have written this column.
        detail = json.loads(body.failure_detail or "null")
    if not isinstance(detail, dict):
        detail = None
    if body.error is not None or detail is not None:
        result.failure = Failure.from_stored(body.error, detail)
    return result


def _build_message(delivery: Delivery, body: Body, message_type: str) -> Message:
    row = delivery.row
    limits = conf().payload_limits()
    metadata = read_metadata(body.metadata, limits.max_depth)
    if RUNS_KEY in metadata and not delivery.runs:  # Coalescing may have added runs since the body was loaded.
        delivery.runs = read_runs(metadata[RUNS_KEY])
    return Message(
        id=body.event_id or row.message_id,
        type=message_type,
        payload=decode_payload(body.event_data, body.envelope_raw, limits=limits),
        headers=metadata.get("headers") or {},
        raw=body.envelope_raw,
        meta=MessageMeta(
            attempts=row.attempts + 1,
            delays=row.delays,
            cycle=row.cycle,
            source=delivery.lease.queue.source,
            position=row.position,
            stream=metadata.get("stream"),
            stream_id=body.stream_id or row.stream_id,
            sent_at=body.sent_at,
            max_attempts=delivery.limits.max_attempts,
            dead_letter_id=row.dead_letter_id,
            version=body.version,
            is_replay=body.is_replay,
        ),
    )


def _build_outgoing_message(row: ClaimedMessage, body: Body) -> OutgoingMessage:
    # The stored bytes are published unchanged. Decoding only verifies that a consumer can read them.
    decode_payload(body.event_data, body.envelope_raw, limits=conf().payload_limits())
    # Only a recovery has these. The token links the published message to its dead letter. See `load_messages`.
    token, preloaded = body.recovery or (None, None)
    return OutgoingMessage(
        message_id=row.message_id,
        message_type=row.message_type,
        destination=body.destination,
        event_data=body.event_data,
        envelope_raw=body.envelope_raw,
        envelope_bytes=row.body_bytes,
        metadata=read_metadata(body.metadata, conf().max_payload_depth),
        stream_id=row.stream_id,
        scope=body.scope,
        is_event=body.is_event,
        flags=body.flags,
        sent_at=body.sent_at,
        waited=body.waited,
        recovery_token=token,
        preloaded=preloaded,
    )
