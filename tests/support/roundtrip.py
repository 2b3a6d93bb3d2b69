"""Helpers that take a message through its whole lifecycle: send, fail, display and recover.

A typical test registers a `FailingHandler`, sends a message, and calls `drain_until_dead_lettered`. It then checks the
letter with `render_all_views`, and ends with `fix_and_recover`. `INBOX_SENDERS` and `NON_INBOX_SOURCES` let the test
repeat this for each way to send a message, and for each queue.
"""

import io
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID, uuid4

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.urls import reverse

from deadletters.letters.search_index import update_index
from deadletters.models import DeadLetter, Occurrence, RecoveryStatus
from queues import Terminal, append_event, handles, projects, publish, send
from queues.conf import conf
from queues.core.messages import stream_uuid
from queues.core.payloads import decode_payload
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.perspectives import subscribe
from queues.transports.base import OutgoingMessage
from queues.transports.inbox import InboxTransport
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.html import HTMX
from tests.support.rows import make_messages_due
from tests.support.unrelated import own

TYPE = "test.Mortal"
PERSPECTIVE = "test.totals"
DESTINATION = "test.orders"


@dataclass
class FailingHandler:
    """A handler or projection that records its payloads and raises `error()` until `is_fixed` is set."""

    error: Callable[[], BaseException] = lambda: Terminal("it cannot be done")
    is_fixed: bool = False
    payloads: list[Any] = field(default_factory=list)

    def __call__(self, message: Any) -> None:
        self.handle_payload(message.payload)

    def handle_payload(self, payload: Any) -> None:
        self.payloads.append(payload)
        if not self.is_fixed:
            raise self.error()


@dataclass
class FailingTransport(FailingHandler):
    """A `FailingHandler` that stands in for an outbox transport. It also records each message's bytes in `sent`."""

    sent: list[bytes] = field(default_factory=list)

    def __call__(self, message: OutgoingMessage) -> None:
        raw = message.envelope_raw
        self.sent.append(message.event_data.encode() if raw is None else raw)
        self.handle_payload(decode_payload(message.event_data, raw, limits=conf().payload_limits()))


def register_failing_handler(error: Callable[[], BaseException] | None = None, **options: Any) -> FailingHandler:
    """Register a FailingHandler for TYPE."""
    handler = FailingHandler() if error is None else FailingHandler(error=error)
    handles(TYPE, **options)(handler)
    return handler


def send_with_python(text: str) -> None:
    """Parse the JSON `text`, and send it as a payload with `queues.send`."""
    send(TYPE, json.loads(text))


def send_with_command(text: str) -> None:
    """Send a JSON text as a line of `manage.py queues send -`."""
    line = f'{{"type":"{TYPE}","payload":{text}}}\n'.encode()
    send_lines(line)


def send_with_sql(text: str) -> None:
    """Insert the JSON `text` into the inbox with SQL, as a service in another language would."""
    insert(text)


INBOX_SENDERS = (send_with_python, send_with_command, send_with_sql)


def send_lines(data: bytes) -> str:
    """Pipe lines to `manage.py queues send` and return its stderr."""
    stderr = io.StringIO()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
        call_command("queues", "send", "-", stderr=stderr)
    return stderr.getvalue()


def insert(text: str, *, raw: bytes | None = None, message_type: str = TYPE) -> UUID:
    """Insert an inbox row with only the required columns."""
    message_id = uuid4()
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_inbox (message_id, message_type, event_data, envelope_raw) VALUES (%s, %s, %s::jsonb, %s)",
            [message_id, message_type, text, raw],
        )
    return message_id


@dataclass(frozen=True, kw_only=True)
class SourceCase:
    """A test parameter that bundles the helper functions for one queue: the outbox or a perspective.

    Attributes:
        source: The name of the queue's table.
        register_failing: Installs a failing transport or projection, and returns it.
        write: Queues a JSON text through the Python API.
        insert: Queues a JSON text with SQL.
    """

    source: str
    register_failing: Callable[..., FailingHandler]
    write: Callable[[str], object]
    insert: Callable[..., UUID]


def register_failing_transport(
    patch: pytest.MonkeyPatch, error: Callable[[], BaseException] | None = None
) -> FailingTransport:
    """Patch `InboxTransport.publish` to call a new `FailingTransport`, and return that transport.

    The test's settings must route `DESTINATION` to the inbox transport.
    """
    transport = FailingTransport() if error is None else FailingTransport(error=error)
    patch.setattr(InboxTransport, "publish", lambda _, message: transport(message))
    return transport


def register_failing_projection(
    _: pytest.MonkeyPatch, error: Callable[[], BaseException] | None = None
) -> FailingHandler:
    """Register and subscribe a failing projection."""
    projection = FailingHandler() if error is None else FailingHandler(error=error)
    projects(PERSPECTIVE, TYPE, independent_streams=True, after_death="continue")(projection)
    subscribe()
    return projection


def insert_outgoing(text: str, *, raw: bytes | None = None, stream: str | None = None) -> UUID:
    """Insert an outbox row with only the required columns."""
    message_id = uuid4()
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_outbox (message_id, message_type, destination, event_data, envelope_raw, stream_id)"
            " VALUES (%s, %s, %s, %s::jsonb, %s, %s)",
            [message_id, TYPE, DESTINATION, text, raw, stream_uuid(stream)],
        )
    return message_id


def insert_event(text: str, *, raw: bytes | None = None, stream: str | None = None) -> UUID:
    """Append an event with SQL, by default to a new stream."""
    event_id = uuid4()
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO wh_event_store (event_id, event_type, event_data, envelope_raw, stream_id, version)"
            " SELECT %s, %s, %s::jsonb, %s, s.id, 1 + (SELECT count(*) FROM wh_event_store WHERE stream_id = s.id)"
            "   FROM (SELECT %s::uuid) AS s(id)",
            [event_id, TYPE, text, raw, stream_uuid(stream) or uuid4()],
        )
    return event_id


NON_INBOX_SOURCES = (
    SourceCase(
        source=OUTBOX,
        register_failing=register_failing_transport,
        write=lambda text: publish(TYPE, json.loads(text), destination=DESTINATION),
        insert=insert_outgoing,
    ),
    SourceCase(
        source=PERSPECTIVES,
        register_failing=register_failing_projection,
        write=lambda text: append_event("order-1", TYPE, json.loads(text)),
        insert=insert_event,
    ),
)


def drain_until_dead_lettered(attempts: int = 1, source: str = "wh_inbox") -> DeadLetter:
    """Process the messages in `source`, skipping retry delays, `attempts` times. Return the only dead letter."""
    for _ in range(attempts):
        make_messages_due(source)
        drain(source)
    return own(DeadLetter).get()


def fix_and_recover(letter: DeadLetter, handler: FailingHandler) -> bool:
    """Fix the handler, recover the letter from its page and drain. Return True if it was recovered."""
    handler.is_fixed = True
    post_recover(letter)
    drain(letter.source_table)
    letter.refresh_from_db(fields=["recovery_status"])
    occurrence = Occurrence.objects.filter(dead_letter=letter).latest("number")
    return letter.recovery_status == RecoveryStatus.RECOVERED and occurrence.outcome == "recovered"


def post_recover(letter: DeadLetter) -> None:
    response = logged_in_client().post(reverse("deadletters:letter_recover", args=[letter.pk]))
    assert response.status_code == 302


def logged_in_client(group: str = "Leads", *, admin: bool = False) -> Client:
    """Return a test client that is signed in as a member of `group`, and as a superuser if `admin` is true.

    The client returns server errors as responses instead of raising them.
    """
    name = f"{group}-admin" if admin else group
    user = User.objects.filter(username=name).first() or create_user(name, group, is_staff=admin, is_superuser=admin)
    client = Client(raise_request_exception=False)
    client.force_login(user)
    return client


def render_all_views(letter: DeadLetter) -> dict[str, str]:
    """Request every page, fragment and export that shows the letter. Assert 200 and return the bodies by name."""
    reader = logged_in_client("Viewers")
    administrator = logged_in_client(admin=True)
    page = reverse("deadletters:letter_detail", args=[letter.pk])
    responses = {
        "list": reader.get("/letters/"),
        "list fragment": reader.get("/letters/", headers=HTMX),
        "page": reader.get(page),
        "live fragment": reader.get(f"{page}live", headers=HTMX),
        "export": reader.get(reverse("deadletters:letter_export", args=[letter.pk])),
        "jsonl": reader.get("/letters/export.jsonl"),
        "csv": reader.get("/letters/export.csv"),
        "admin list": administrator.get("/admin/deadletters/deadletter/"),
        "admin page": administrator.get(f"/admin/deadletters/deadletter/{letter.pk}/change/"),
        "admin log": administrator.get("/admin/queues/deliverylogentry/"),
    }
    assert {name: response.status_code for name, response in responses.items()} == dict.fromkeys(responses, 200)
    return {name: _get_body(response) for name, response in responses.items()}


def download_payload(letter: DeadLetter) -> bytes:
    """Return the bytes of the letter's payload download."""
    response = logged_in_client().post(reverse("deadletters:payload_download", args=[letter.pk]), {"reason": "a test"})
    assert response.status_code == 200
    return response.getvalue()


def filter_matches(letters: Sequence[DeadLetter], **filters: str) -> bool:
    """Return True if the letter list, requested with the query parameters `filters`, shows exactly `letters`."""
    update_index()
    response = logged_in_client("Viewers").get("/letters/", filters)
    assert response.status_code == 200
    return {row.letter.pk for row in response.context["page"].rows} == {letter.pk for letter in letters}


def _get_body(response: Any) -> str:
    return (response.getvalue() if response.streaming else response.content).decode()
