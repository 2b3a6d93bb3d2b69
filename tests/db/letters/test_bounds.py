"""Size limits and secret masking, from sending a message to displaying its letter."""

import io
import json
import logging
import re

import pytest
from django.core.management import CommandError, call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from deadletters.contents.payloads.masked import MAX_SEARCHED_BYTES
from deadletters.letters.search_index import update_index
from deadletters.models import DeadLetter, Note, OperatorAction
from queues import InvalidMessage, NewMessage, Subject, Terminal, attribute, detail, send, send_many
from queues.conf import conf
from queues.core.payloads import PLACEHOLDER_KEY
from queues.models import DeliveryLogEntry, InboxMessage
from tests.support import roundtrip
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.html import HTMX
from tests.support.roundtrip import (
    download_payload,
    drain_until_dead_lettered,
    fix_and_recover,
    insert,
    logged_in_client,
    register_failing_handler,
    render_all_views,
)

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

MAX_PAGE = 1_000_000
MIB = 1024 * 1024
DASHBOARD = ("list", "list fragment", "page", "live fragment")


def test_payload_over_1_mib_is_offloaded_and_delivered_whole():
    handler = register_failing_handler()
    big = {"text": "x" * MIB, "id": 1970670598291982291}
    send(roundtrip.TYPE, big)

    row = InboxMessage.objects.get()
    assert json.loads(row.event_data)[PLACEHOLDER_KEY] == f"stored as {row.envelope_bytes:,} raw bytes"
    assert len(row.event_data) < 3_000
    letter = drain_until_dead_lettered()
    assert json.loads(download_payload(letter)) == big
    assert letter.envelope_bytes == len(download_payload(letter)) == row.envelope_bytes
    assert fix_and_recover(letter, handler)
    assert handler.payloads == [big, big]


def test_payload_of_1_mib_is_stored_as_json():
    text = json.dumps({"text": "x" * (MIB - len('{"text":""}'))}, separators=(",", ":"))
    send_many([NewMessage(type=roundtrip.TYPE, raw=text.encode())])

    assert len(text) == MIB == conf().payload_limits().offload_bytes
    assert json.loads(InboxMessage.objects.get().event_data) == json.loads(text)


def test_payload_over_the_limit_is_rejected_by_every_sender(configure):
    assert conf().max_payload_bytes == 64 * MIB
    configure(MAX_PAYLOAD_BYTES=2 * MIB)
    too_long = b'"' + b"x" * (2 * MIB - 1) + b'"'
    assert len(too_long) == conf().max_payload_bytes + 1

    with pytest.raises(InvalidMessage, match=r"2,097,153 bytes; the limit is 2,097,152"):
        send_many([NewMessage(type=roundtrip.TYPE, raw=too_long)])
    with pytest.raises(InvalidMessage, match=r"2,097,15\d bytes; the limit is 2,097,152"):
        send(roundtrip.TYPE, "x" * (2 * MIB - 1))
    with pytest.raises(CommandError):
        roundtrip.send_with_command(too_long.decode())
    assert not InboxMessage.objects.exists()


@pytest.mark.slow
def test_pages_load_only_the_start_of_an_offloaded_payload():
    register_failing_handler()
    send(roundtrip.TYPE, {"text": "x" * 10 * MIB})
    letter = drain_until_dead_lettered()
    update_index(AMPLE_SECONDS)
    reader = logged_in_client("Viewers")
    urls = [
        reverse(f"deadletters:{name}", args=[letter.pk]) for name in ("letter_detail", "letter_status", "letter_export")
    ]

    with CaptureQueriesContext(connection) as queries:
        responses = [reader.get(url) for url in [*urls, "/letters/", "/letters/export.jsonl"]]
        sizes = [len(response.getvalue() if response.streaming else response.content) for response in responses]
    assert max(sizes) < 100_000
    stored_size = re.compile(r'pg_column_size\("?\w+"?\."envelope_raw"\)')  # This does not read the value.
    read = [query["sql"] for query in queries if "envelope_raw" in stored_size.sub("", query["sql"])]
    assert all('"envelope_raw" IS NOT NULL' in sql for sql in read)
    assert not any('"envelope_raw", "' in sql for sql in read)  # In a list of selected columns.
    assert not any(str(MAX_SEARCHED_BYTES + 1) in sql for sql in read)
    assert "data-hidden" in responses[0].text


# Other SQL clients are not subject to the senders' limits.
@pytest.mark.slow
@pytest.mark.parametrize(
    "column",
    ["error", "last_reported", "message_type", "destination", "generation", "owner", "cause", "perspective_name"],
)
def test_huge_text_column_keeps_pages_small(column):
    letter = create_letter(**{column: "ab cd " * 350_000})

    views = render_all_views(letter)
    assert {name: len(views[name]) for name in DASHBOARD if len(views[name]) > MAX_PAGE} == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"payload": json.dumps({"text": "x" * 2_000_000})},
        {"payload": json.dumps({"list": list(range(300_000))})},
        {"payload": json.dumps({f"key {n}": n for n in range(100_000)})},
        {"payload": json.dumps([[[[n]]] for n in range(30_000)])},
        {"metadata": json.dumps({"headers": {f"h{n}": "x" * 1_000 for n in range(2_000)}})},
        {"metadata": json.dumps({"headers": {"h": "x" * 250_000}})},
        {"subjects": [("order", "x" * 2_000_000)]},
        {"subjects": [(f"t{n}", "x" * 500) for n in range(3_000)]},
        {"occurrence_count": 300},
    ],
    ids=lambda fields: f"{next(iter(fields))} {len(str(fields)):,}",
)  # fmt: skip
def test_huge_structure_keeps_pages_small(fields):
    letter = create_letter(**fields)

    views = render_all_views(letter)
    assert {name: len(views[name]) for name in DASHBOARD if len(views[name]) > MAX_PAGE} == {}


def test_truncated_text_shows_its_original_length():
    letter = create_letter(error="x" * 200_000, last_reported="y" * 200_000, payload=json.dumps({"a": "z" * 50_000}))

    page = render_all_views(letter)["page"]
    assert page.count("(truncated, 200,000 characters)") == 3  # Both errors, and the copy as Markdown.
    assert "(truncated, 50,000 characters)" in page


SECRETS = {
    "password": "hunter2-password",
    "bearer": "abcdefghijklmnop",
    "url": "hunter2-url",
    "card": "4111111111111111",
    "cookie": "hunter2-cookie",
}
SECRET_TEXT = (
    f"password={SECRETS['password']} Authorization: Bearer {SECRETS['bearer']} "
    f"amqp://app:{SECRETS['url']}@mq:5672/ card_number={SECRETS['card']}\nCookie: sid={SECRETS['cookie']}"
)
SECRET_FIELDS = {
    "password": SECRETS["password"],
    "nested": [{"card_number": int(SECRETS["card"])}, f"Bearer {SECRETS['bearer']}"],
    "dsn": f"postgresql://app:{SECRETS['url']}@db/x",
    "Cookie": f"sid={SECRETS['cookie']}",
}
HEADERS = {
    "Authorization": f"Bearer {SECRETS['bearer']}",
    "Cookie": f"sid={SECRETS['cookie']}",
    "X-Password": SECRETS["password"],
    "X-Dsn": f"amqp://app:{SECRETS['url']}@mq/",
    "X-Card-Number": SECRETS["card"],
}


def find_leaks(text):
    return [name for name, secret in SECRETS.items() if secret in text]


@pytest.fixture
def secret_letter():
    """A letter whose payload, headers, error and note contain every secret, and its handler."""
    handler = register_failing_handler(
        lambda: detail(
            attribute(Terminal(f"refused: {SECRET_TEXT}"), Subject("order", "42")),
            {**SECRET_FIELDS, "text": SECRET_TEXT},
        )
    )
    send(roundtrip.TYPE, {**SECRET_FIELDS, "text": SECRET_TEXT}, headers=HEADERS)
    letter = drain_until_dead_lettered()
    Note.objects.create(dead_letter=letter, text=SECRET_TEXT, author="olga")
    return letter, handler


def test_secrets_are_masked_in_every_view(secret_letter):
    letter, _ = secret_letter

    views = render_all_views(letter)
    views["admin log entry"] = get_admin_page("queues_deliverylogentry", DeliveryLogEntry.objects.latest("id").pk)
    assert {name: find_leaks(content) for name, content in views.items() if find_leaks(content)} == {}
    assert "••••" in views["page"]


def test_handler_and_download_get_the_real_secrets(secret_letter):
    letter, handler = secret_letter

    assert find_leaks(download_payload(letter).decode()) == list(SECRETS)
    assert fix_and_recover(letter, handler)
    assert handler.payloads[-1] == {**SECRET_FIELDS, "text": SECRET_TEXT}


def test_secrets_are_masked_in_the_poll_after_a_second_failure(secret_letter):
    letter, _ = secret_letter
    logged_in_client().post(reverse("deadletters:letter_recover", args=[letter.pk]))
    drain()

    live = (
        logged_in_client("Viewers")
        .get(reverse("deadletters:letter_status", args=[letter.pk]), headers=HTMX)
        .content.decode()
    )
    assert "refused" in live
    assert find_leaks(live) == []


@pytest.mark.django_db(transaction=True)
def test_secrets_are_not_in_logs_or_command_output(secret_letter, caplog, capfd, monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    caplog.set_level(logging.DEBUG)
    insert(json.dumps(SECRET_FIELDS))
    insert("{}", raw=json.dumps(SECRET_TEXT).encode()[:-1])
    output = io.StringIO()
    call_command("queues", "drain", "inbox", "--until-empty", stdout=output, stderr=output)
    line = json.dumps({"type": roundtrip.TYPE, "payload": SECRET_FIELDS, "headers": HEADERS, "unknown": SECRET_TEXT})
    with pytest.raises(CommandError) as refusal:
        roundtrip.send_lines(line.encode())
    output.write(str(refusal.value))

    out, err = capfd.readouterr()
    assert DeadLetter.objects.count() == 3
    assert "became a dead letter" in caplog.text + out + err
    assert find_leaks(caplog.text + out + err + output.getvalue()) == []


def test_secrets_are_not_in_the_audit_log(secret_letter):
    letter, _ = secret_letter
    logged_in_client().get("/letters/", {"q": SECRET_TEXT[:200]})
    logged_in_client().get("/letters/export.csv", {"q": SECRET_TEXT[:200], "incomplete": "yes"})
    logged_in_client().get(reverse("deadletters:letter_export", args=[letter.pk]))

    entries = json.dumps(list(OperatorAction.objects.values_list("action", "after", "reason")))
    assert "export" in entries
    assert find_leaks(entries) == []


def get_admin_page(model, key):
    response = logged_in_client(admin=True).get(reverse(f"admin:{model}_change", args=[key]))
    assert response.status_code == 200
    return response.content.decode()
