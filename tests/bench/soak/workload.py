"""The messages of the soak test. A message's number determines its source, stream, handler and behaviour."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from uuid import uuid4

from django.db import transaction

from queues import NewMessage, append_event, publish, send_many
from queues.core.messages import stream_uuid
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES
from queues.perspectives import subscribe
from tests.bench.harness import execute
from tests.bench.modes import MODES, get_mode

EVENT_TYPE, PERSPECTIVE, DESTINATION = "soak.event", "soak_counts", "soak.elsewhere"
BATCH_SIZE = 500
STREAMS_PER_SOURCE = 97

INSERT_UNREADABLE = {
    INBOX: """
        INSERT INTO wh_inbox (message_id, message_type, stream_id, envelope_raw, envelope_bytes, event_data)
        VALUES (%s, %s, %s, %s, 2, '{}')""",
    OUTBOX: f"""
        INSERT INTO wh_outbox (
               message_id, message_type, stream_id, envelope_raw, envelope_bytes, event_data, destination)
        VALUES (%s, %s, %s, %s, 2, '{{}}', '{DESTINATION}')""",
    PERSPECTIVES: """
        SELECT queues_append_event(p_event_id => %s, p_event_type => %s, p_stream_id => %s, p_envelope_raw => %s,
                                   p_envelope_bytes => 2, p_event_data => '{}')""",
}


class Behaviour(StrEnum):
    SUCCEED = "succeed"
    DELAY_ONCE = "delay_once"
    FAIL = "fail"
    CRASH = "crash"
    UNREADABLE = "unreadable"


@dataclass(frozen=True, kw_only=True)
class SoakMessage:
    """A message to send. An outbox message is published to the inbox and handled there."""

    number: int
    behaviour: Behaviour
    source: str
    mode: str
    stream: str | None

    @property
    def type(self) -> str:
        return EVENT_TYPE if self.source == PERSPECTIVES else f"soak.{self.mode}"

    @property
    def payload(self) -> dict[str, object]:
        return {"number": self.number, "behaviour": self.behaviour.value, "mode": self.mode, "stream": self.stream}


def build_messages(count: int) -> list[SoakMessage]:
    """Return messages of which 5 % fail, 5 % are delayed, 1 % are unreadable, and one per mode crashes its worker.

    The inbox gets 80 %, and the outbox and the event store 10 % each. All events and a third of the other messages
    are in streams, and a quarter of those streams mix handler modes. The moduli are coprime, so every combination
    occurs.
    """
    crash_from = {mode: count * (index + 1) // (len(MODES) + 1) for index, mode in enumerate(MODES)}
    messages = []
    for number in range(count):
        source = {8: OUTBOX, 9: PERSPECTIVES}.get(number // 3 % 10, INBOX)
        stream_number = number % STREAMS_PER_SOURCE
        stream = f"{source}-{stream_number}" if number % 3 == 0 or source == PERSPECTIVES else None
        mode = get_mode(stream_number if stream and stream_number % 4 else number % 103)
        if source == PERSPECTIVES:
            mode = "concurrent"

        percentile = number * 37 % 101
        if source == INBOX and number >= crash_from.get(mode, count):
            del crash_from[mode]
            behaviour = Behaviour.CRASH
        elif percentile < 10:
            behaviour = Behaviour.FAIL if percentile < 5 else Behaviour.DELAY_ONCE
        else:
            behaviour = Behaviour.UNREADABLE if percentile == 10 else Behaviour.SUCCEED
        messages.append(SoakMessage(number=number, behaviour=behaviour, source=source, mode=mode, stream=stream))
    return messages


def send_messages(messages: Sequence[SoakMessage]) -> None:
    subscribe()
    for start in range(0, len(messages), BATCH_SIZE):
        with transaction.atomic():
            inbox = []
            for message in messages[start : start + BATCH_SIZE]:
                if message.behaviour is Behaviour.UNREADABLE:  # The Python API would reject it.
                    sql = INSERT_UNREADABLE[message.source]
                    execute(sql, uuid4(), message.type, stream_uuid(message.stream), b"\xff{")
                elif message.source == OUTBOX:
                    publish(message.type, message.payload, destination=DESTINATION, stream=message.stream)
                elif message.source == PERSPECTIVES:
                    append_event(message.stream, message.type, message.payload)
                else:
                    inbox.append(NewMessage(type=message.type, payload=message.payload, stream=message.stream))
            send_many(inbox)
