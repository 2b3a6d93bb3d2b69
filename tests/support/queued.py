"""Factories for queued messages, workers and blocked streams."""

from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

from django.utils import timezone

from deadletters.models import DeadLetter
from queues.core.sources import STOPPED_UNTIL
from queues.models import ServiceInstance, SourcePause, Stream
from tests.support.factories import create_letter
from tests.support.rows import insert_row

WORKER_ID = UUID(int=70)


def from_now(**duration: float) -> datetime:
    return timezone.now() + timedelta(**duration)


def create_message(**columns: Any) -> UUID:
    """Insert an inbox message, by default without a stream."""
    return insert_row("wh_inbox", **{"stream_id": None, **columns})


def create_worker(**fields: Any) -> ServiceInstance:
    """Create the record of a running queue worker."""
    defaults = {"service_name": "shop", "host_name": "host-a", "process_id": 7, "instance_id": uuid4()}
    return ServiceInstance.objects.create(**defaults | fields)


def create_pause(value: str = "", **fields: Any) -> SourcePause:
    """Pause the inbox messages whose type is `value`. If `value` is empty, pause the whole inbox."""
    kind = "type" if value else "source"
    return SourcePause.objects.create(source="wh_inbox", kind=kind, value=value, paused_by="lea", **fields)


def lease_columns() -> dict[str, Any]:
    """Return the column values that mark a message or stream as leased to the worker `WORKER_ID` for a minute."""
    return {"lease_token": uuid4(), "lease_expiry": from_now(minutes=1), "instance_id": WORKER_ID}


def block_stream(number: int = 1, queue: str = "wh_inbox", **fields: Any) -> DeadLetter:
    """Create a letter that blocks the stream `UUID(int=number)`."""
    letter = create_letter(stream_id=UUID(int=number), **fields)
    Stream.objects.create(queue=queue, stream_id=UUID(int=number), due_at=STOPPED_UNTIL, held_by=letter.pk)
    return letter


def create_messages_in_every_state() -> dict[str, list[UUID]]:
    """Create inbox messages in every state. Return their ids by state, each list in order of due time."""
    leased_stream, blocked_stream = uuid4(), uuid4()
    letter = block_stream(blocked_stream.int)
    Stream.objects.create(queue="wh_inbox", stream_id=leased_stream, due_at=from_now(minutes=-1), **lease_columns())
    paused_type = create_pause(f"paused.{leased_stream.hex}").value

    def create(minutes: int, **columns: Any) -> UUID:
        """Create a message that is due in `minutes`. A negative number makes it already due."""
        return create_message(scheduled_for=from_now(minutes=minutes), **columns)

    return {
        "in_flight": [create(-9, **lease_columns()), create(-8, stream_id=leased_stream)],
        "waiting": [
            # This message waits for the earlier message of its stream.
            create(-7, stream_id=leased_stream),
            # These two wait only for a worker: the recovery of the blocking letter, and a message whose lease expired.
            create(-5, stream_id=blocked_stream, dead_letter_id=letter.pk),
            create(-3, **lease_columns() | {"lease_expiry": from_now(seconds=-1)}),
        ],
        "held": [
            create(-6, stream_id=blocked_stream),
            create(-4, stream_id=blocked_stream, dead_letter_id=uuid4()),
            create(59, stream_id=blocked_stream),
        ],
        "paused": [create(-4, message_type=paused_type)],
        "retrying": [create(30, failing_since=from_now(minutes=-2))],
        "delayed": [create(60)],
        "stopped": [create_message(scheduled_for=STOPPED_UNTIL, stream_id=blocked_stream)],
    }
