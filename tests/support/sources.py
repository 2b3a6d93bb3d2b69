"""Run the same test against each of the built-in queues: the inbox, the outbox and a perspective.

The queues differ in how a message is sent, and in what processes it: a handler, a transport or a projection.
`SourceDriver` hides these differences. A *source* is the table of a queue, such as "wh_inbox".
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.db import connection, transaction

from queues import append_event, handles, projects, publish, send
from queues.conf import conf
from queues.core.messages import Message
from queues.core.payloads import decode_payload
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, Queue
from queues.drainer import DrainReport
from queues.models import DeliveryLogEntry
from queues.perspectives import subscribe
from queues.store import claims
from queues.transports.base import OutgoingMessage
from queues.transports.inbox import InboxTransport
from tests.support.claims import claim_messages
from tests.support.draining import drain
from tests.support.rows import PRIMARY_KEYS, expire_message_leases, list_message_ids, make_messages_due

TYPE = "test.Work"
PERSPECTIVE = "test.totals"
DESTINATION = "test.orders"
QUEUES = (Queue(source=INBOX), Queue(source=OUTBOX), Queue(source=PERSPECTIVES, perspective=PERSPECTIVE))


@dataclass(frozen=True, kw_only=True)
class Call:
    """A record of one call to the test's handler, transport or projection.

    Attributes:
        number: 1 for the first call with this payload, 2 for the second, and so on.
        message: The message that a handler or projection received. None for a transport.
    """

    payload: Any
    stream_id: UUID | None
    number: int
    message: Message | None = None


@dataclass
class SourceDriver:
    """Sends messages to one queue, drains the queue, and records each call to its handler, transport or projection.

    Attributes:
        side_effect: Runs during each call. To make a message fail, set it to a function that raises.
        calls: The calls so far, in order.
    """

    queue: Queue
    side_effect: Callable[[Call], object] = lambda call: None
    calls: list[Call] = field(default_factory=list)

    @property
    def source(self) -> str:
        return self.queue.source

    @property
    def payloads(self) -> list[Any]:
        """The payload of each call, in order."""
        return [call.payload for call in self.calls]

    def record_call(self, payload: Any, stream_id: UUID | None, message: Message | None = None) -> None:
        """Record a call to the handler, transport or projection, and run `side_effect`."""
        number = 1 + sum(call.payload == payload for call in self.calls)
        call = Call(payload=payload, stream_id=stream_id, number=number, message=message)
        self.calls.append(call)
        self.side_effect(call)

    def put(self, payload: Any = 0, *, stream: str | None = None, **columns: Any) -> UUID:
        """Queue a message through the public API, override `columns` in its row, and return the row id.

        An event without a `stream` gets a new stream.
        """
        with transaction.atomic():
            work_id = _SENDERS[self.source](payload, stream)
            if columns:
                changes = ", ".join(f"{name} = %s" for name in columns)
                self._execute(f"UPDATE {self.source} SET {changes} WHERE {self.key} = %s", *columns.values(), work_id)
        return work_id

    @property
    def key(self) -> str:
        """The name of the primary key column of the queue's table."""
        return PRIMARY_KEYS[self.source]

    def drain(self) -> DrainReport:
        return drain(self.source)

    def drain_repeatedly(self, times: int) -> None:
        """Drain several times, skipping retry delays."""
        for _ in range(times):
            self.make_all_due()
            self.drain()

    def row(self, work_id: UUID) -> dict[str, Any] | None:
        """Return a queue row, or None."""
        return next(iter(self.rows(work_id)), None)

    def rows(self, *work_ids: UUID) -> list[dict[str, Any]]:
        """Return the queue's rows with the ids `work_ids` as dicts, or all the test's rows if no id is given.

        Each dict has the extra key `waits`: the number of seconds until the message is due.
        """
        with connection.cursor() as cursor:
            cursor.execute(
                f"SELECT w.*, extract(epoch FROM w.scheduled_for - clock_timestamp()) AS waits FROM {self.source} w"
                f" WHERE w.{self.key} = ANY (%s) ORDER BY w.position",
                [list(work_ids) or list_message_ids(self.source)],
            )
            names = [column.name for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]

    def logged(self) -> list[tuple[int, str]]:
        """Return (attempt, outcome) for each of the source's delivery log entries."""
        entries = DeliveryLogEntry.objects.filter(source=self.source).order_by("id")
        return list(entries.values_list("attempt", "outcome"))

    def claim(self, limit: int = 100, per_stream: int = 50) -> tuple[list[claims.ClaimedMessage], claims.Lease]:
        """Claim due messages as a worker in another process would. Return the messages and their lease."""
        return claim_messages(self.queue, limit=limit, per_stream=per_stream)

    def start_and_crash(self) -> claims.ClaimedMessage:
        """Simulate a drainer that starts the first due message and crashes."""
        rows, lease = self.claim(limit=1)
        lease.record_start(rows[0].message_id)
        self.expire_leases()
        return rows[0]

    def make_all_due(self) -> None:
        make_messages_due(self.source)

    def expire_leases(self) -> None:
        expire_message_leases(self.source)

    def _execute(self, statement: str, *arguments: Any) -> None:
        with connection.cursor() as cursor:
            cursor.execute(statement, arguments)


def always_fail(call: Call) -> None:
    raise ValueError(f"attempt {call.number}")


def attempt_counters(row: dict[str, Any]) -> tuple[int, int, bool]:
    """Return the `attempts`, `releases` and `suspect` columns of a queued message's row.

    `releases` is the number of attempts that do not count towards the attempt cap. `suspect` is true if the message may
    have crashed a worker.
    """
    return row["attempts"], row["releases"], row["suspect"]


def _send(payload: Any, stream: str | None) -> UUID:
    return send(TYPE, payload, stream=stream).message_id


def _publish(payload: Any, stream: str | None) -> UUID:
    return publish(TYPE, payload, destination=DESTINATION, stream=stream).message_id


def _append(payload: Any, stream: str | None) -> UUID:
    event = append_event(stream or uuid4(), TYPE, payload)
    with connection.cursor() as cursor:
        cursor.execute("SELECT event_work_id FROM wh_perspective_events WHERE event_id = %s", [event.event_id])
        (work_id,) = cursor.fetchone()
    return UUID(str(work_id))


_SENDERS: dict[str, Callable[[Any, str | None], UUID]] = {INBOX: _send, OUTBOX: _publish, PERSPECTIVES: _append}


def create_driver(queue: Queue, patch: pytest.MonkeyPatch, **options: Any) -> SourceDriver:
    """Create a `SourceDriver` for `queue`, and install the handler, transport or projection that reports to it.

    `options` are passed to `handles` or `projects`. By default, a dead letter does not block its stream. For the
    outbox, `options` are ignored, and the test's settings must route `DESTINATION` to the inbox transport.
    """
    driver = SourceDriver(queue=queue)
    if queue.source == OUTBOX:
        patch.setattr(InboxTransport, "publish", lambda _, message: _record_publish(driver, message))
        return driver
    register = handles if queue.source == INBOX else partial(projects, PERSPECTIVE, independent_streams=True)
    decorator = register(TYPE, **{"after_death": "continue", **options})
    decorator(lambda message: driver.record_call(message.payload, message.meta.stream_id, message))
    subscribe()
    return driver


def _record_publish(driver: SourceDriver, message: OutgoingMessage) -> None:
    payload = decode_payload(message.event_data, message.envelope_raw, limits=conf().payload_limits())
    driver.record_call(payload, message.stream_id)
