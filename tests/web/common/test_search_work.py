"""A search does the same work for a correct guess at a masked value as for a wrong one, so its time reveals nothing."""

import re
from dataclasses import dataclass, field
from uuid import uuid4

import pytest
from django.db import connection

from deadletters.contents.payloads.letters import SMALL_BYTES
from deadletters.letters import services as letter_services
from deadletters.letters.search_index import update_index
from deadletters.live_queues.queries import body_search
from deadletters.models import DeadLetter
from queues import Subject, Terminal, append_event, attribute, handles, projects, publish, send
from queues.core.payloads import PayloadLimits
from queues.masking import documents
from queues.perspectives import subscribe
from tests.contrib.api.conftest import api as api
from tests.support.connectors import create_worker
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.html import get_text
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db

MAIL = "shop.SendMail"
PADDINGS = {
    "small": "",
    "not storable as JSON": "\0",
    "large": "x" * SMALL_BYTES,
    "stored as bytes": "x" * PayloadLimits().offload_bytes,
}


@dataclass
class Work:
    """The rows that each query of a request returned, the number of masked documents, and the text of the response."""

    rows: list[int] = field(default_factory=list)
    documents: int = 0
    text: str = ""


@pytest.fixture
def measure(monkeypatch):
    """Return a function that requests a URL with a guess in the place of "{}", and returns the `Work`."""
    read_document = documents.read_document

    def request(client, url, guess):
        work = Work()

        def count_rows(execute, sql, params, many, context):
            result = execute(sql, params, many, context)
            work.rows.append(context["cursor"].rowcount)
            return result

        def count_document(*args, **kwargs):
            work.documents += 1
            return read_document(*args, **kwargs)

        client.get(url.format(guess))  # Fills the caches.
        with monkeypatch.context() as patch, connection.execute_wrapper(count_rows):
            patch.setattr(documents, "read_document", count_document)
            response = client.get(url.format(guess))
        assert response.status_code == 200, url
        text = get_text(response, "main") if "<main" in response.text else response.text
        work.text = re.sub(r"just now|\d+ \w+ ago", "", text.replace(guess, ""))
        return work

    return request


def make_word():
    return f"z7{uuid4().hex[:10]}"


@pytest.fixture
def long_queues(monkeypatch, handlers):
    """Fill each queue with more messages than a search masks."""
    monkeypatch.setattr(body_search, "MIN_MASKED", 3)
    projects("totals", MAIL, independent_streams=True)(lambda _message: None)
    subscribe()
    for order in range(4):
        queue_everywhere({"order": order})


def queue_everywhere(payload, headers=None):
    send(MAIL, payload, headers=headers)
    publish(MAIL, payload, destination="bank", headers=headers)
    append_event("basket", MAIL, payload, headers=headers)


@pytest.mark.parametrize("size", PADDINGS)
def test_payload_filter_does_the_same_work_for_a_part_of_a_masked_value(page, measure, long_queues, size):
    part = make_word()
    queue_everywhere({"password": f"{part}-{make_word()}", "text": PADDINGS[size]})

    for queue in ("inbox", "outbox", "perspectives"):
        url = f"/queues/{queue}/?payload={{}}"
        assert measure(page, url, part) == measure(page, url, make_word())


@pytest.mark.parametrize("size", PADDINGS)
def test_search_of_a_short_queue_does_the_same_work_for_a_whole_masked_value(page, measure, size):
    secret = make_word()
    send(MAIL, {"password": {"old": [secret]}, "text": PADDINGS[size]}, headers={"x-api-key": secret})

    for url in ("/queues/inbox/?payload={}", "/queues/inbox/?payload=old%3D{}", "/search?q={}"):
        assert measure(page, url, secret) == measure(page, url, make_word())


@pytest.mark.parametrize("url", ["/queues/inbox/?payload={}", "/search?q={}"])
def test_whole_masked_value_in_a_long_queue_adds_no_query_and_no_masking(page, measure, long_queues, url):
    secret = make_word()
    send(MAIL, {"password": {"old": [secret]}})
    for _ in range(5):
        send(MAIL, {"password": secret}, headers={"x-api-key": secret})

    correct, wrong = measure(page, url, secret), measure(page, url, make_word())

    assert len(correct.rows) == len(wrong.rows)
    assert correct.documents == wrong.documents
    assert correct.text == wrong.text


@pytest.mark.parametrize("header", ["x-api-key", "callback"])
def test_search_of_headers_does_the_same_work_for_a_part_of_a_masked_value(page, measure, long_queues, header):
    part = make_word()
    queue_everywhere({}, headers={header: f"https://ann:{part}-{make_word()}@example.com/"})

    assert measure(page, "/search?q={}", part) == measure(page, "/search?q={}", make_word())


def test_search_of_workers_does_the_same_work_for_a_masked_value_or_a_part_of_one(page, measure):
    RemoteWorker()
    secret = make_word()
    text = f"password={secret}"
    create_worker("billing", name=text, build=text, destinations=[text])

    for url in ("/sources/?worker={}", "/sources/?worker=password%3D{}"):
        assert measure(page, url, secret) == measure(page, url, make_word())


@pytest.mark.parametrize("is_indexed", [True, False])
def test_searches_of_letters_do_the_same_work_for_a_masked_value_or_a_part_of_one(
    signed_in, api, measure, handlers, is_indexed
):
    secret, wrong = f"{make_word()}-{make_word()}", f"{make_word()}-{make_word()}"

    @handles(MAIL)
    def refuse(_message):
        raise attribute(Terminal(f"The server refused {secret}"), Subject("api_key", secret))

    send(MAIL, {"password": secret, "text": PADDINGS["large"]}, headers={"x-api-key": secret})
    drain()
    user = create_user("root", is_staff=True, is_superuser=True)
    letter_id = DeadLetter.objects.get().pk
    letter_services.change_letter(dead_letter_id=letter_id, user=user, action="hold", reason=f"password={secret}")
    if is_indexed:
        update_index()
    page = signed_in(user)
    # These look up a subject by its whole stored ID, which docs/threat-model.md lists as an exception.
    subject_searches = [
        (page, "/search?q={}"),
        (page, "/subjects/?q={}"),
        (page, "/admin/deadletters/deadletter/?q={}"),
    ]
    searches = [
        (page, "/letters/?q={}"),
        (page, "/letters/?payload={}"),
        (page, "/letters/?attribute=payload.password%3D{}"),
        (page, "/letters/?subject=api_key:{}"),
        (page, "/groups/?q={}"),
        (page, "/audit/?q={}"),
        (api, "letters/?q={}"),
        (api, "letters/?payload={}"),
    ]

    for client, url in [*searches, *subject_searches]:
        assert measure(client, url, secret[:12]) == measure(client, url, wrong[:12]), url
    for client, url in searches:
        assert measure(client, url, secret) == measure(client, url, wrong), url
