"""The lists of queued messages, a message's page, and the actions on it."""

import json
from datetime import datetime, timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.base.filters import SOURCES
from deadletters.live_queues.queries import messages
from deadletters.models import DeadLetter, OperatorAction
from queues import Delay, handles, send
from queues.core.sources import STOPPED_UNTIL
from queues.models import DeliveryLogEntry, Destination, InboxMessage
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_links, get_text, select, select_one
from tests.support.queued import (
    WORKER_ID,
    create_message,
    create_messages_in_every_state,
    create_pause,
    create_worker,
    from_now,
    lease_columns,
)
from tests.support.rows import insert_row, store_event
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

ACTIONS = ["message_run_now", "message_stop", "message_dead_letter"]


def message_url(message_id, source="inbox"):
    return get_url("message_detail", source, message_id)


def load_form(page, name, message_id):
    """Return the URL and the data of an action form on the message's page."""
    url = get_url(name, "inbox", message_id)
    return url, get_form_data(page.get(message_url(message_id)), f"form[action='{url}']")


def submit(page, name, message_id, **fields):
    url, data = load_form(page, name, message_id)
    return page.post(url, data | fields)


def test_list_shows_the_state_of_each_message(page):
    create_worker(instance_id=WORKER_ID, metadata={"types": ["by.Hand"]})
    expected = create_messages_in_every_state()

    response = page.get("/queues/inbox/")

    for state, ids in expected.items():
        assert get_links(response, f"tr:has(.message-{state}) a.cell-title") == [message_url(pk) for pk in ids]
    assert "host-a" in get_text(select(response, "tr:has(.message-in_flight)")[0])
    assert DeadLetter.objects.get().get_absolute_url() in get_links(response, "tr:has(.message-held) a")


@pytest.mark.parametrize("direction", [1, -1])
def test_pages_have_no_gaps_or_duplicates(page, direction):
    due = from_now(hours=-1)
    for n in range(60):
        create_message(scheduled_for=due if n % 2 else due + timedelta(microseconds=n * direction))

    listed, urls = [], ["/queues/inbox/?size=25"]
    while urls:
        response = page.get(urls[0])
        listed += [row.id for row in response.context["page"].rows]
        urls = get_links(response, "a[rel=next]")

    assert listed == list(InboxMessage.objects.order_by("scheduled_for", "position").values_list("pk", flat=True))


@pytest.mark.parametrize(
    ("source", "name", "column"),
    [
        ("inbox", "type", "message_type"),
        ("outbox", "type", "message_type"),
        ("outbox", "destination", "destination"),
        ("perspectives", "perspective", "perspective_name"),
    ],
)
def test_filter_form_selects_messages(page, source, name, column):
    insert_row(SOURCES[source])
    wanted = insert_row(SOURCES[source], stream_id=uuid4(), **{column: "wanted"})
    form = get_form_data(page.get(f"/queues/{source}/"), "main [role=search]")
    assert name in form

    response = page.get(f"/queues/{source}/", form | {name: "wanted"})

    assert get_links(response, "a.cell-title") == [message_url(wanted, source)]


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("/queues/inbox/", ["state", "type"]),
        ("/queues/perspectives/", ["state", "perspective"]),
        ("/queues/outbox/?destination=bank", ["state", "type", "destination"]),
    ],
)
def test_rare_filters_are_folded_unless_they_are_used(page, url, shown):
    response = page.get(url)

    assert [field["name"] for field in select(response, ".filter-bar > .filter [name]")] == shown
    assert select(response, ".more-filters [name=payload]")


@pytest.mark.parametrize("query", ["x=1", "state=dead", "q=42", "destination=bank", "after=x", "size=7"])
def test_invalid_filter_lists_nothing(page, query):
    create_message()

    response = page.get(f"/queues/inbox/?type=kept&{query}")

    assert response.status_code == 400
    assert select(response, "[role=alert]")
    assert not select(response, "table")
    assert get_form_data(response, "main [role=search]")["type"] == ["kept"]


def test_unknown_message_id_links_to_a_letter_search(page):
    message_id = uuid4()

    assert f"/letters/?q={message_id}" in get_links(page.get(f"/queues/inbox/?q={message_id}"))


def test_partial_scan_is_reported(page, monkeypatch):
    monkeypatch.setattr(messages, "SCAN_LIMIT", 2)
    for n in range(3):
        create_message(message_type=f"type.{n}", scheduled_for=from_now(minutes=n - 60))
    create_pause("type.2")

    response = page.get("/queues/inbox/?state=paused")

    assert select(response, "[data-truncated]")
    assert not select(response, "[data-row]")
    assert select_one(page.get("/queues/inbox/?type=type.2"), "[data-row]")


@pytest.mark.slow
@pytest.mark.query_budget
def test_query_counts_do_not_grow_with_rows(page):
    def capture():
        urls = ("/queues/inbox/", "/queues/", "/queues/streams/", "/queues/workers/")
        result = []
        for url in urls:
            with CaptureQueriesContext(connection) as queries:
                assert page.get(url).status_code == 200
            result.append([query["sql"] for query in queries])
        return result

    create_messages_in_every_state()
    before = capture()
    for _ in range(3):
        create_messages_in_every_state()

    assert [len(queries) for queries in capture()] == [len(queries) for queries in before]


def test_secrets_are_masked_and_markup_is_escaped(page):
    message_id = create_message(
        message_type="<marquee>",
        error="ValueError: password=hunter2 <marquee>",
        event_data=json.dumps({"password": "hunter2"}),
        metadata=json.dumps({"headers": {"authorization": "Bearer hunter2"}}),
        failure_detail=json.dumps({"detail": {"token": "hunter2"}}),
    )

    for url in ("/queues/inbox/", message_url(message_id)):
        response = page.get(url)
        assert b"hunter2" not in response.content
        assert "<marquee>" in get_text(response)
        assert not select(response, "marquee")


def test_message_links_to_its_unreachable_destination(page):
    Destination.objects.create(name="bank", state="open", opened_at=from_now(), retry_at=from_now(hours=1))
    down, up = (insert_row("wh_outbox", stream_id=None, destination=name) for name in ("bank", "mail"))

    assert get_links(page.get(message_url(down, "outbox")), "#state a") == ["/queues/#queue-outbox"]
    assert get_links(page.get(message_url(up, "outbox")), "#state a") == []


def test_message_in_flight_shows_attempt_worker_and_build(page, handlers):
    handles("t.T", max_attempts=4)(lambda message: None)
    create_worker(instance_id=WORKER_ID, metadata={"generation": "build-9"})
    message_id = create_message(message_type="t.T", attempts=2, started_at=from_now(minutes=-2), **lease_columns())

    response = page.get(message_url(message_id))

    assert "host-a" in get_text(response, "#state")
    assert {"attempt 2 of 4", "build-9"} <= {get_text(value) for value in select(response, "#facts dd")}


@pytest.mark.parametrize(
    ("error", "explanation"), [(Delay(3600), "handler"), (ValueError(), "First failed"), (None, "sender")]
)
def test_delayed_message_explains_the_delay(page, handlers, error, explanation):
    @handles("t.T")
    def fail(message):
        raise error

    message_id = send("t.T", 1).message_id if error else create_message(attempts=0)
    if error:
        drain()
    InboxMessage.objects.update(scheduled_for=from_now(hours=1))

    assert explanation in get_text(page.get(message_url(message_id)), "#state")


def test_perspective_message_shows_the_stored_event(page):
    url = message_url(insert_row("wh_perspective_events"), "perspectives")
    assert not select(page.get(url), "#payload pre")

    store_event()

    assert json.loads(get_text(page.get(url), "#payload pre")) == {"a": 1}


@pytest.mark.parametrize(
    "payload", ['"' + "x" * 300_000 + '"', "[" * 3000 + "]" * 3000, "null", "9" * 5000], ids=lambda text: text[:4]
)
def test_unusual_payload_is_shown(page, payload):
    assert select(page.get(message_url(create_message(event_data=payload))), "#payload pre")


def test_dead_lettered_message_is_404_with_a_link_to_its_letter(page):
    letter = create_letter()

    response = page.get(message_url(letter.source_id))

    assert response.status_code == 404
    assert get_links(response, "#actions a") == [letter.get_absolute_url()]


def test_poll_answers_only_after_a_change_and_ends_with_the_message(page):
    url = message_url(create_message())
    headers = HTMX | json.loads(select_one(page.get(url), "#message")["hx-headers"])
    assert page.get(url, headers=headers).status_code == 204

    InboxMessage.objects.update(scheduled_for=STOPPED_UNTIL)
    assert select(page.get(url, headers=headers), "#message[hx-trigger] .message-stopped")

    InboxMessage.objects.all().delete()
    response = page.get(url, headers=headers)
    assert response.status_code == 200
    assert select(response, "#message:not([hx-trigger])")


def test_stop_and_run_now(page, woken):
    message_id = create_message()

    assert submit(page, "message_stop", message_id, reason="the bank is down").status_code == 302
    assert InboxMessage.objects.get().scheduled_for == STOPPED_UNTIL
    stopped = page.get(message_url(message_id))
    assert "the bank is down" in get_text(stopped, "#timeline")
    assert not select(stopped, "form[action$='/stop']")

    assert submit(page, "message_run_now", message_id).status_code == 302
    assert InboxMessage.objects.get().scheduled_for <= from_now()
    assert woken[-1] == "wh_inbox"


def test_dead_letter_requires_a_reason(page):
    response = submit(page, "message_dead_letter", create_message(), reason=" ")

    assert (response.status_code, get_invalid_fields(response)) == (422, {"reason"})
    assert InboxMessage.objects.exists()


def test_dead_letter_redirects_to_the_letter(page):
    response = submit(page, "message_dead_letter", create_message(), reason="wrong tenant")

    letter = DeadLetter.objects.get()
    assert response["Location"] == letter.get_absolute_url()
    assert "wrong tenant" in letter.error_text


def test_run_now_conflicts_with_a_message_in_flight(page):
    response = submit(page, "message_run_now", create_message(**lease_columns()))

    assert response.status_code == 409
    assert select(response, "[role=alert]")
    assert not OperatorAction.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize("name", ACTIONS)
@pytest.mark.parametrize("change", [{"scheduled_for": STOPPED_UNTIL}, {"cycle": 2}], ids=["stopped", "recovered"])
def test_action_conflicts_with_a_change_since_the_page_loaded(page, name, change):
    url, data = load_form(page, name, create_message())
    InboxMessage.objects.update(**change)

    response = page.post(url, data | {"reason": "typed"})

    assert response.status_code == 409
    assert select(response, "[role=alert]")
    assert not OperatorAction.objects.exists()
    if name != "message_run_now":
        assert get_form_data(response, f"form[action='{url}']")["reason"] == ["typed"]


def test_stop_applies_although_the_message_was_retried_meanwhile(page):
    url, data = load_form(page, "message_stop", create_message())
    InboxMessage.objects.update(attempts=8, scheduled_for=from_now(minutes=1))

    assert page.post(url, data).status_code == 302


@pytest.mark.parametrize("name", ACTIONS)
def test_action_conflicts_with_a_message_that_left_the_queue(page, name):
    url, data = load_form(page, name, create_message())
    InboxMessage.objects.all().delete()

    assert page.post(url, data | {"reason": "x"}).status_code == 409
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("days", [0, 1])
def test_message_behind_a_delayed_one_shows_until_when(page, days):
    send("shop.Pack", 1, stream="order-1")
    review = send("shop.AskForReview", 1, stream="order-1", delay=timedelta(days=7))
    charge = send("shop.Charge", 1, stream="order-1", delay=timedelta(days=days))
    send("shop.Charge", 1, stream="order-2")
    due_at = InboxMessage.objects.get(pk=review.message_id).scheduled_for

    for url in (message_url(charge.message_id), get_url("message_list", "inbox")):
        times = select(page.get(url), "[data-behind] time")
        assert [datetime.fromisoformat(time["datetime"]) for time in times] == [due_at]


def test_message_behind_a_stopped_one_shows_no_time(page):
    stream_id = uuid4()
    create_message(stream_id=stream_id, scheduled_for=STOPPED_UNTIL)

    response = page.get(message_url(create_message(stream_id=stream_id)))

    assert not select(select_one(response, "[data-behind]"), "time")


@pytest.mark.parametrize(("outcome", "has_duration"), [("worker_lost", False), ("failure", True)])
@pytest.mark.parametrize("attempts", [1, 2])
def test_lost_attempt_has_no_duration_although_an_earlier_version_stored_zero(page, outcome, has_duration, attempts):
    message_id = uuid4()
    for attempt in range(1, attempts + 1):
        DeliveryLogEntry.objects.create(
            source="wh_inbox", message_id=message_id, attempt=attempt, outcome=outcome, duration_ms=0
        )

    assert ("0 ms" in get_text(page.get(message_url(message_id)), "#timeline")) is has_duration
