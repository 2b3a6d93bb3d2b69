"""Search finds a letter by the identifiers that logging and tracing put in its headers."""

import json
from uuid import UUID, uuid4

import pytest
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.common.tokens import TOKEN_HEADER, format_token
from deadletters.contents.payloads import letters as masked
from deadletters.contents.payloads.identifiers import MAX_IDENTIFIERS
from deadletters.erasure.services import erase_subject
from deadletters.letters import search_index
from deadletters.letters.queries.omissions import select_for_action
from deadletters.live_queues.queries.lookup import find_messages
from deadletters.models import LetterSearchEntry
from queues import Terminal, handles, send, testing
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_user
from tests.support.html import select
from tests.support.listing import list_ids
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db

REQUEST = "3a8f801c-072b-4805-8f38-e1337f363ed4"
TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
TRACEPARENT = f"00-{TRACE}-{SPAN}-01"
XRAY = "1-5759e988-bd862e3fe1be46a994272793"
DATADOG = "7277407061855694839"
DATADOG_128 = f"6790a1b200000000{int(DATADOG):016x}"

CASES = {
    "django-structlog": ({"headers": {"__django_structlog__": {"request_id": REQUEST, "user_id": 7}}}, [REQUEST]),
    "django-guid": ({"headers": {"Correlation-ID": UUID(REQUEST).hex}}, [REQUEST, UUID(REQUEST).hex.upper()]),
    "W3C": ({"headers": {"traceparent": TRACEPARENT}}, [TRACEPARENT, TRACE, SPAN]),
    "B3": ({"headers": {"b3": f"{TRACE[16:]}-{SPAN}-1"}}, [TRACE[16:]]),
    "Jaeger": ({"headers": {"uber-trace-id": f"{TRACE[1:]}%3A{SPAN}%3A0%3A1"}}, [TRACE[1:], f"0{TRACE[1:]}"]),
    "Sentry": ({"headers": {"headers": {"sentry-trace": f"{TRACE}-{SPAN}-1"}}}, [TRACE]),
    "Datadog": ({"headers": {"headers": {"x-datadog-trace-id": DATADOG}}}, [DATADOG]),
    "Datadog with 128 bits": (
        {"headers": {"x-datadog-trace-id": DATADOG, "x-datadog-tags": f"_dd.p.dm=-0,_dd.p.tid={DATADOG_128[:16]}"}},
        [DATADOG, DATADOG_128, DATADOG_128.upper(), f"{int(DATADOG):032x}"],
    ),
    "Datadog in SQS": ({"headers": {"_datadog": json.dumps({"x-datadog-trace-id": DATADOG, "a": "1"})}}, [DATADOG]),
    "X-Ray": (
        {"properties": {"AWSTraceHeader": f"Root={XRAY};Parent={SPAN};Sampled=1"}},
        [XRAY, f"Root={XRAY};Parent={SPAN};Sampled=1", XRAY[2:].replace("-", "")],
    ),
    "AMQP": ({"properties": {"correlation_id": "checkout-7Qx"}}, ["checkout-7qx"]),
    "repeated bytes": ({"headers": {"X-Request-ID": [{"$bytes": "req_1a2b"}, {"$bytes": REQUEST}]}}, ["req_1a2b"]),
    "number": ({"headers": {"flow": int(DATADOG)}}, [DATADOG]),
    "no digit": ({"headers": {"flow": "VxStGXRa_ZbjdHiqB-myT"}}, ["VxStGXRa_ZbjdHiqB-myT"]),
    "SQL client": ({"correlation_id": REQUEST}, [REQUEST]),
}


def create_with_headers(headers, **fields):
    return create_letter(metadata=json.dumps({"headers": headers}), **fields)


def select_ids(term):
    querysets = select_for_action(LetterFilter(q=term), now=timezone.now())
    return [pk for letters in querysets for pk in letters.values_list("pk", flat=True)]


@pytest.mark.parametrize(("metadata", "terms"), CASES.values(), ids=CASES)
def test_identifier_finds_its_letter_before_and_after_indexing(metadata, terms):
    letter = create_letter(metadata=json.dumps(metadata))
    create_with_headers({"request_id": str(uuid4())})
    expected = {term: [letter.pk] for term in terms}

    assert {term: select_ids(term) for term in terms} == expected
    search_index.update_index()
    assert {term: select_ids(term) for term in terms} == expected


def test_request_id_of_a_reported_task_is_found_in_every_interface(page):
    letter = RemoteWorker().fail(headers={"__django_structlog__": {"request_id": REQUEST}})
    search_index.update_index()

    assert page.get(reverse("deadletters:search"), {"q": REQUEST}).url == letter.get_absolute_url()
    assert list_ids(page, q=REQUEST) == [letter.pk]
    assert str(letter.pk) in APIClient("Viewers").get("letters/", q=REQUEST).text
    assert list_ids(page, q=REQUEST, source="inbox") == []


def test_request_id_finds_the_letters_of_a_message_and_of_those_that_it_sent(page, handlers):
    @handles("test.Pay", atomic=False)
    def pay(message):
        if message.payload:
            send("test.Pay", message.payload - 1)
        raise Terminal("declined")

    send("test.Pay", 2, headers={"correlation-id": REQUEST})
    send("test.Pay", 1)
    testing.drain()
    search_index.update_index()

    assert len(list_ids(page, q=REQUEST)) == 3


def test_datadogs_long_trace_id_finds_only_its_own_letter_and_message(page):
    tags = {"x-datadog-tags": f"_dd.p.tid={DATADOG_128[:16]}"}
    own, other = tags | {"x-datadog-trace-id": DATADOG}, tags | {"x-datadog-trace-id": DATADOG[::-1]}
    letter, _ = create_with_headers(own), create_with_headers(other)
    search_index.update_index()

    assert page.get(reverse("deadletters:search"), {"q": DATADOG_128}).url == letter.get_absolute_url()

    send("test.Pay", 1, headers=own)
    send("test.Pay", 2, headers=other)
    (inbox,) = find_messages(DATADOG_128, 10).pages
    assert len(inbox.rows) == 1


def test_id_of_a_message_selects_only_its_own_letter(page):
    letter = create_with_headers({"id": REQUEST}, source_id=REQUEST)
    create_with_headers({"caused_by": REQUEST})
    search_index.update_index()

    assert list_ids(page, q=REQUEST) == [letter.pk]
    assert select_ids(REQUEST) == [letter.pk]


def test_id_of_a_task_does_not_select_its_children():
    create_with_headers({"parent_id": REQUEST, "root_id": REQUEST})
    search_index.update_index()

    assert select_ids(REQUEST) == []


@pytest.mark.parametrize("term", ["929", TRACE[:20], "100234", "2026-01-31", "north"])
def test_part_of_an_identifier_or_an_ordinary_value_finds_nothing(page, term):
    create_with_headers({"traceparent": TRACEPARENT, "offset": 100234, "day": "2026-01-31", "tenant": "north"})
    search_index.update_index()

    assert list_ids(page, q=term) == []


def test_stored_word_cannot_be_searched_as_text(page):
    create_with_headers({"request_id": REQUEST})
    search_index.update_index()

    assert list_ids(page, q=LetterSearchEntry.objects.get().text.split()[-1]) == []


def test_masked_header_is_not_found(page):
    secret = uuid4()
    token = format_token(secret)
    hidden = {"session_id": str(secret), "auth": {"id": secret.hex}, "json": json.dumps({"api_key": secret.hex})}
    create_with_headers({**hidden, TOKEN_HEADER: token, "copy": token, "url": f"amqp://shop:{secret.hex}@broker"})
    search_index.update_index()

    assert list_ids(page, q=str(secret)) == []
    assert list_ids(page, q=token) == []


def test_header_is_not_found_once_its_name_is_masked(page, settings):
    create_with_headers({"visitor": REQUEST})
    search_index.update_index()

    settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["visitor"]}

    assert list_ids(page, q=REQUEST) == []
    search_index.update_index()
    assert list_ids(page, q=REQUEST) == []


def test_erased_letter_is_not_found(page):
    create_with_headers({"request_id": REQUEST}, subjects=[("customer", "42")])
    search_index.update_index()

    erase_subject(user=create_user("root", is_superuser=True), subject_type="customer", subject_id="42", reason="Asked")

    assert list_ids(page, q=REQUEST) == []
    assert not LetterSearchEntry.objects.exists()


def test_letter_indexed_by_an_earlier_version_is_reported_and_then_found(page, monkeypatch):
    letter = create_with_headers({"request_id": REQUEST})
    with monkeypatch.context() as patch:
        patch.setattr(search_index, "find_identifiers", lambda metadata: [])
        patch.setattr(search_index, "get_view_version", lambda: masked.get_view_version()[::-1])
        search_index.update_index()

    assert select(page.get("/letters/", {"q": REQUEST}), "[data-limit=index]")
    assert not select(page.get("/letters/", {"q": letter.pk}), "[data-limit]")
    search_index.update_index()
    assert list_ids(page, q=REQUEST) == [letter.pk]


def test_identifiers_are_bounded_and_include_the_trace_id(page):
    letter = create_with_headers({"traceparent": TRACEPARENT} | {f"h{n}": f"flow-{n:0100}" for n in range(200)})
    search_index.update_index()

    assert sum(map(str.isupper, LetterSearchEntry.objects.get().text.split())) == MAX_IDENTIFIERS
    assert list_ids(page, q=TRACE) == [letter.pk]
