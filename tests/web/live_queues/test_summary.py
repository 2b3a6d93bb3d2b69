"""The table of the Queues page, and the reason that a message gives when no worker runs it."""

import json

import pytest
from django.db import DatabaseError, connection
from django.test.utils import CaptureQueriesContext

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.live_queues.queries import lanes
from deadletters.templatetags.deadletters_queues import rate
from queues.models import Destination, InboxMessage, ServiceInstance
from tests.support.factories import NOON
from tests.support.html import HTMX, get_text, select, select_one
from tests.support.queued import block_stream, create_message, create_pause, create_worker, from_now
from tests.support.rows import insert_row
from tests.web.live_queues.conftest import MAIL

pytestmark = pytest.mark.django_db

SUBJECT_URL = "/subject/?type=order&id=1042"
DEDICATED = {"types": [MAIL], "dedicated_types": {MAIL: "mails"}}


def get_names(response, selector="#queue-inbox > table"):
    return [get_text(title) for title in select(response, f"{selector} .cell-title")]


def count_attempts(name, *, succeeded=0, failed=0):
    add_counts("wh_inbox", {name: {"succeeded": succeeded, "failed_attempts": failed}})


def test_faults_come_first_and_only_idle_healthy_types_are_folded(page):
    create_worker(metadata={"types": ["c.Queued", "e.Retrying"]})
    count_attempts("a.Idle", succeeded=99, failed=1)
    count_attempts("b.OftenFails", succeeded=9, failed=1)
    create_message(message_type="c.Queued")
    count_attempts("d.Failing", failed=2)
    create_message(message_type="e.Retrying", failing_since=NOON)
    create_pause("f.Paused")
    create_message(message_type="g.Unhandled", scheduled_for=from_now(minutes=-1))

    response = page.get("/queues/")

    assert get_names(response) == ["g.Unhandled", "f.Paused", "e.Retrying", "d.Failing", "c.Queued", "b.OftenFails"]
    assert [get_text(chip) for chip in select(response, ".lanes .chip")] == [
        "No worker",
        "Paused",
        "Retrying",
        "Failing",
    ]
    assert get_names(response, "#idle-types:not([open])")[0] == "a.Idle"  # The demo's handlers follow.
    assert select(response, "#idle-types .menu-body input[name=value][value='a.Idle']")


def test_faults_keep_their_rows_beyond_the_limit(page, monkeypatch):
    monkeypatch.setattr(lanes, "MAX_LANES", 1)
    create_worker(metadata={"types": list("abc")})
    for name in "aabbcc":
        create_message(message_type=name, failing_since=NOON)
        insert_row("wh_outbox", destination=f"connector:{name}", failing_since=NOON)
    create_message(message_type="y.Unhandled", scheduled_for=from_now(minutes=-1), failing_since=NOON)
    create_pause("z.Paused")
    Destination.objects.create(name="z.bank", state="open", opened_at=NOON, retry_at=NOON)

    response = page.get("/queues/")

    assert get_names(response) == ["y.Unhandled", "z.Paused", "a"]
    assert get_text(response, "tr:has([data-unserved]) [data-label=Retrying]") == "1"
    assert get_names(response, "#queue-outbox") == ["z.bank", "connector:a"]


def test_pause_can_be_ended_while_its_queue_cannot_be_counted(page, monkeypatch):
    def fail(*_args, **_kwargs):
        raise DatabaseError

    monkeypatch.setattr(lanes, "list_lanes", fail)
    create_pause(MAIL)

    response = page.get("/queues/")

    assert select(response, "#queue-inbox .section-error")
    assert select(response, "#queue-inbox .queue-pause form")
    assert "message" not in get_text(response, "#queue-counts")


@pytest.mark.slow
@pytest.mark.query_budget
def test_500_types_need_no_more_queries_than_a_few(page):
    def add_types(numbers):
        for number in numbers:
            count_attempts(f"type.{number}", succeeded=1)
            if number % 5 == 0:
                create_message(message_type=f"type.{number}", failing_since=NOON, scheduled_for=NOON, error="KeyError")
            if number % 25 == 1:
                create_pause(f"type.{number}")

    def count_queries():
        with CaptureQueriesContext(connection) as queries:
            assert page.get("/queues/").status_code == 200
        return len(queries)

    add_types(range(10))
    before = count_queries()
    add_types(range(10, 500))

    assert count_queries() <= before


@pytest.mark.parametrize(("fraction", "text"), [(1, "100%"), (0.99999, "99.9%"), (0.4, "40%"), (0.00001, "<0.1%")])
def test_failure_rate_is_not_rounded_to_all_or_none(fraction, text):
    assert rate(fraction) == text


@pytest.fixture
def message_url(shop):
    """The URL of a due message that has failed once, and so has a subject. No worker is running."""
    message_id = shop.mail(1042)
    shop.fail()
    InboxMessage.objects.update(scheduled_for=from_now(minutes=-30))
    ServiceInstance.objects.all().delete()
    return f"/queues/inbox/{message_id}/"


def get_reasons(page, message_url):
    """Return what the pages of the message, of its subject and of the queues say about missing workers."""
    urls = (message_url, SUBJECT_URL, "/queues/")
    return [" ".join(get_text(reason) for reason in select(page.get(url), "[data-unserved]")) for url in urls]


@pytest.mark.parametrize(
    ("before", "reason", "after"),
    [
        ({"types": ["shop.Other"]}, "handles this type", {"types": [MAIL]}),
        (DEDICATED | {"celery_queues": ["inbox"]}, "Celery queue mails", DEDICATED | {"celery_queues": ["mails"]}),
    ],
)
def test_message_and_its_subject_name_the_missing_worker_until_it_starts(page, message_url, before, reason, after):
    create_worker(metadata=before)
    assert all(reason in text for text in get_reasons(page, message_url))
    assert reason in get_text(page.get(SUBJECT_URL), "#subject-status")
    assert get_text(page.get("/queues/inbox/"), ".message-status .chip") == "No worker"
    poll_headers = HTMX | json.loads(select_one(page.get(message_url), "#message")["hx-headers"])

    create_worker(metadata=after)

    assert get_reasons(page, message_url) == ["", "", ""]
    assert page.get(message_url, headers=poll_headers).status_code == 200


def test_paused_message_needs_no_worker(page, message_url):
    create_pause(MAIL)

    assert get_reasons(page, message_url) == ["", "", ""]


def test_message_that_is_not_due_needs_no_worker(page, message_url):
    InboxMessage.objects.update(scheduled_for=from_now(hours=1))

    assert get_reasons(page, message_url) == ["", "", ""]


def test_sentence_counts_the_messages_in_blocked_streams(page):
    stream_id = block_stream().stream_id
    for _ in range(3):
        create_message(stream_id=stream_id)

    response = page.get("/queues/")

    assert get_text(response, "#queue-counts a[href='/queues/streams/']") == "3 messages"
    assert "No message" not in get_text(response, "#queue-counts")
