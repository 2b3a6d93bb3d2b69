"""Read and write the rows of the queue tables directly, as a service in another language would.

A `source` argument is the name of a queue table, one of `SOURCES`. The helpers ignore the extra rows that the
`unrelated_rows` fixture adds (see `unrelated`).
"""

import json
import uuid
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.contrib.postgres.functions import TransactionNow
from django.db import connection

from queues import NewMessage, send_many
from queues.models import InboxMessage, OutboxMessage, PerspectiveEvent, Stream
from tests.support.unrelated import own

SOURCES = ("wh_inbox", "wh_outbox", "wh_perspective_events")
PRIMARY_KEYS = {"wh_inbox": "message_id", "wh_outbox": "message_id", "wh_perspective_events": "event_work_id"}
MODELS = {"wh_inbox": InboxMessage, "wh_outbox": OutboxMessage, "wh_perspective_events": PerspectiveEvent}
A_SECOND_AGO = TransactionNow() - timedelta(seconds=1)
BODY = {"event_data": {"a": 1}, "metadata": {"headers": {"tenant": "7"}}}
# Default values for the columns that are specific to each table.
SOURCE_COLUMNS = {
    "wh_inbox": {"handler_name": "shop.handlers.place", "source_commit_sequence": 77},
    "wh_outbox": {"destination": "bank", "envelope_type": "Envelope", "is_event": True},
    "wh_perspective_events": {"perspective_name": "totals", "event_id": uuid.UUID(int=5)},
}


def insert_row(source, **columns):
    """Insert a message into the queue table `source`, and return its id. `columns` override the default values."""
    values = {
        PRIMARY_KEYS[source]: uuid.uuid4(),
        "stream_id": uuid.UUID(int=9),
        "attempts": 7,
        **SOURCE_COLUMNS[source],
        **columns,
    }
    if source != "wh_perspective_events":
        values = {"message_type": "by.Hand", **{name: json.dumps(body) for name, body in BODY.items()}, **values}
    names = ", ".join(f'"{name}"' for name in values)
    placeholders = ", ".join(["%s"] * len(values))
    with connection.cursor() as cursor:
        cursor.execute(f"INSERT INTO {source} ({names}) VALUES ({placeholders})", [*values.values()])
    return values[PRIMARY_KEYS[source]]


def store_event(event_id=SOURCE_COLUMNS["wh_perspective_events"]["event_id"]):
    """Insert an event into the event store. By default, it is the event that `insert_row` queues for a perspective."""
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_event_store (event_id, stream_id, event_type, event_data, metadata, version, envelope_raw)"
            " VALUES (%s, %s, 'shop.OrderPlaced', %s, %s, 1, %s)",
            [event_id, uuid.UUID(int=9), *map(json.dumps, BODY.values()), b'{"a": 1}'],
        )


def list_message_ids(source: str) -> list[UUID]:
    """Return the ids of the messages that the test has put in the queue table `source`, in queue order."""
    return list(own(MODELS[source]).order_by("position").values_list("pk", flat=True))


def make_messages_due(source: str) -> None:
    """Skip retry delays: make the test's streams, and its messages in the queue table `source`, due now."""
    own(MODELS[source]).filter(scheduled_for__gt=TransactionNow()).update(scheduled_for=A_SECOND_AGO)
    own(Stream).filter(due_at__gt=TransactionNow()).update(due_at=A_SECOND_AGO)


def expire_message_leases(source: str) -> None:
    """Expire the leases on the test's streams, and on its messages in the queue table `source`."""
    for model in (MODELS[source], Stream):
        own(model).filter(lease_token__isnull=False).update(lease_expiry=A_SECOND_AGO)


def get_only_row(source):
    """Return the test's only message in the queue table `source`, as a dict of its columns."""
    (message_id,) = list_message_ids(source)
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT * FROM {source} WHERE {PRIMARY_KEYS[source]} = %s", [message_id])
        names = [column.name for column in cursor.description]
        (row,) = cursor.fetchall()
        return dict(zip(names, row, strict=True))


INSTANCE_ID = UUID(int=7)


def move_with_sql(
    source_id: UUID, *, source: str = "wh_inbox", error: str | None = "boom", **options: Any
) -> UUID | None:
    """Turn a queued message into a dead letter with the SQL function `move_to_dead_letters`. Return the letter's id.

    Each of `options` is passed to that function as a named argument, with the prefix `p_` added to its name.
    """
    extra = "".join(f", p_{name} => %s" for name in options)
    with connection.cursor() as cursor:
        cursor.execute(  # The failure reason 2 is `FailureReason.TRANSPORT_EXCEPTION`.
            f"SELECT move_to_dead_letters(gen_random_uuid(), %s, %s, 2, %s, %s, 'build-1'{extra})",
            [source, source_id, error, INSTANCE_ID, *options.values()],
        )
        return cursor.fetchone()[0]


def send_numbers(count: int, stream: str | None = None) -> None:
    """Send `test.N` messages with the payloads 0, 1, 2 and so on."""
    send_many([NewMessage(type="test.N", payload=n, stream=stream) for n in range(count)])
