"""Prepare a replay of a downloaded dead letter.

The downloaded file is read into an `Export`. This module finds the letter's handler, hook, projection or Celery task in
the Django project, rebuilds its argument, and returns a `Replay` that is ready to run.
"""

from celery import current_app
from django.utils.module_loading import autodiscover_modules

from deadletters.client.replay.base import Replay
from deadletters.client.replay.exports import MAX_DEPTH, Export
from deadletters.client.replay.tasks import prepare_task
from queues import hooks
from queues.conf import conf
from queues.core import calling
from queues.core.exceptions import CannotReplay, NoHandler, PayloadUnreadable, TimeLimitExceeded
from queues.core.handlers import Handler
from queues.core.messages import Message, MessageMeta, as_uuid
from queues.core.payloads import PayloadLimits, decode_payload, get_unset, parse_members
from queues.core.registry import registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.drainer.dispatch import get_time_limit


def prepare_replay(export: Export, **task_options: bool) -> Replay:
    """Return a `Replay` that calls the Celery task, handler, hook or projection of a downloaded dead letter.

    Args:
        export: The downloaded letter.
        task_options: `allow_pickle`, `by_position` and `accept_logged_errors`, as in `queues.testing.replay`. They
            apply only to Celery tasks.

    Raises:
        CannotReplay: The payload cannot be read, or cannot be passed to the task with these options.
        NoHandler: The project does not have the letter's code.
    """
    if not export.has_task:  # The letter is a message of these queues, not a Celery task.
        return _prepare_handler(export)
    autodiscover_modules("tasks")
    return prepare_task(current_app, export, **task_options)


def _prepare_handler(export: Export) -> Replay:
    """Return a `Replay` that calls an inbox handler, a hook or a projection with the letter's message.

    A projection is called directly, so the perspective's stored position in the stream does not change.
    """
    letter = export.letter
    body = export.body
    perspective = letter.get("perspective")
    source = PERSPECTIVES if perspective else INBOX
    handler, registered_type = _find_handler(letter["type"], perspective)
    try:
        if body is None:  # No unmasked payload was downloaded, so take the JSON bytes of the masked one.
            _, body = parse_members(export.text, limits=PayloadLimits(max_depth=MAX_DEPTH))["payload"]
        payload = decode_payload(None, body, limits=conf().payload_limits())
    except PayloadUnreadable as error:
        raise CannotReplay(f"The payload cannot be read: {error}.") from error

    # The first delivery is cycle 1, and each recovery starts the next cycle. So a letter that has been dead-lettered N
    # times last failed in cycle N. Only the messages of recoveries have a `dead_letter_id`.
    cycle = letter.get("times_dead_lettered") or 1
    meta = MessageMeta(
        attempts=max(letter["attempts"], 1),
        delays=letter.get("delays") or 0,
        cycle=cycle,
        source=source,
        position=0,
        stream=export.metadata.get("stream"),
        stream_id=as_uuid(letter.get("stream_id")),
        sent_at=letter["sent_at"],
        max_attempts=conf().get_retry_limits(source, handler).max_attempts,
        dead_letter_id=as_uuid(letter["dead_letter_id"]) if cycle > 1 else None,
        version=(letter.get("event_version") or 1) if perspective else None,
    )
    # A projection sees the event's ID as `message.id`, not the ID of the queue's row.
    message_id = as_uuid(letter.get("event_id")) or letter["message_id"]
    message = Message(id=message_id, type=registered_type, payload=payload, headers=export.headers, meta=meta, raw=body)

    def call_handler(deadline: float | None) -> object:
        calling.deadline_getter.set(lambda: deadline)  # An async handler is cancelled at this time.
        # `hook_for` is set for an `on_dead_letter` hook, which takes a `DeadLetter` instead of a `Message`.
        argument = hooks.parse_dead_letter(message) if handler.hook_for else message
        return calling.call_with_message(handler.get_entry_point(get_unset(export.metadata)), argument)

    return Replay(
        name=registered_type,
        export=export,
        function=call_handler,
        is_atomic=handler.atomic,
        time_limit=get_time_limit(handler),
        timeout_error=TimeLimitExceeded,
    )


def _find_handler(name: str, perspective: str | None) -> tuple[Handler, str]:
    """Return the handler or projection for the type `name`, and the type name that it was registered with.

    The two names differ if the type has been renamed with `rename_type`.

    Raises:
        NoHandler: No function is registered for the type.
    """
    if perspective:
        projection = registry.projection(perspective)
        applied_types = registry.with_other_names(projection.event_types) if projection else {}
        if projection is None or name not in applied_types:
            raise NoHandler(f"No projection applies {name} to {perspective}.")
        return projection.handler, applied_types[name]
    handler = registry.get(name)
    if handler is None:
        raise NoHandler(f"No handler is registered for {name}.")
    return handler, handler.type
