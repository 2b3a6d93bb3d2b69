"""The queue summary, pauses, blocked streams, destinations and workers."""

from datetime import UTC, datetime
from uuid import UUID, uuid4

import pytest
from django.urls import reverse

from deadletters.live_queues.queries import depth, lanes, pauses, streams
from deadletters.models import OperatorAction
from queues import send
from queues.models import Destination, InboxMessage, SourcePause, Stream
from tests.support.clock import advance
from tests.support.factories import create_build, create_letter, create_run
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_links, get_text, select, select_one
from tests.support.queued import (
    block_stream,
    create_message,
    create_messages_in_every_state,
    create_pause,
    create_worker,
    from_now,
)
from tests.support.rows import insert_row
from tests.support.schedules import sends, start_beat
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

PAGES = ["/queues/", "/queues/inbox/", "/queues/streams/", "/queues/workers/"]


def create_unreachable(name="bank", **fields):
    return Destination.objects.create(
        name=name, state="open", opened_at=from_now(), retry_at=from_now(hours=1), **fields
    )


@pytest.mark.parametrize("url", PAGES)
def test_poll_returns_only_its_section(page, url):
    section = select_one(page.get(url), "main [data-poll]:not(#health)")

    response = page.get(section["hx-get"], headers=HTMX)

    assert select(response, f"#{section['id']}[data-poll]")
    assert not select(response, "main")


@pytest.mark.parametrize("url", PAGES[1:])
def test_empty_list_has_an_empty_state(page, url):
    assert select(page.get(url), ".empty-state")


def test_viewer_is_offered_no_actions(signed_in, viewer):
    message_id = create_messages_in_every_state()["delayed"][0]
    create_unreachable()
    client = signed_in(viewer)

    for url in (*PAGES, get_url("message_detail", "inbox", message_id)):
        assert not select(client.get(url), "main form[method=post]"), url


def test_each_count_links_to_that_many_messages(page):
    create_messages_in_every_state()

    response = page.get("/queues/")

    links = select(response, "#queue-inbox .queue-state")
    counts = [int(get_text(link, "b")) for link in links]
    assert counts == [page.get(link["href"]).context["page"].total for link in links]
    assert [link["href"].partition("=")[2] for link in links] == ["in_flight", "held", "paused", "stopped"]
    assert get_text(response, "#queue-inbox .queue-total") == "12 messages"
    assert [get_text(count).split()[0] for count in select(response, "#queue-counts b")] == ["6", "1"]
    assert sum(int(get_text(cell) or 0) for cell in select(response, "#queue-inbox [data-label='Due now']")) == 6


def get_state_counts(response):
    return {link["href"].partition("=")[2]: get_text(link, "b") for link in select(response, ".queue-state")}


def test_counts_of_a_long_queue_agree_with_its_rows(page, monkeypatch):
    monkeypatch.setattr(depth, "SCAN_LIMIT", 2)
    for _ in range(4):
        create_message(scheduled_for=from_now(hours=-1))

    response = page.get("/queues/")

    assert get_text(response, "#queue-counts b") == "4 messages"
    assert get_state_counts(response) == {}
    assert get_text(response, "#queue-inbox .queue-total") == "4 messages"


def test_paused_and_blocked_messages_are_counted_beyond_the_scan(page, monkeypatch):
    monkeypatch.setattr(depth, "SCAN_LIMIT", 2)
    stream_id = block_stream().stream_id
    create_pause("a.Paused")
    for _ in range(3):
        create_message(scheduled_for=from_now(hours=-3), stream_id=stream_id)
        create_message(scheduled_for=from_now(hours=-2), message_type="a.Paused")
    create_message(scheduled_for=from_now(hours=-1))

    response = page.get("/queues/")

    assert get_text(response, "#queue-counts b") == "4 messages"
    assert get_state_counts(response) == {"held": "3", "paused": "3"}


@pytest.mark.parametrize(("limits", "text"), [({"MAX_EXACT_DEPTH": 2, "COUNT_CAP": 2}, "3+"), ({"MAX_LANES": 1}, "4+")])
def test_sum_of_incomplete_rows_is_a_lower_bound(page, monkeypatch, limits, text):
    for name, limit in limits.items():
        monkeypatch.setattr(lanes, name, limit)
    create_worker(metadata={"types": ["a", "b"]})
    for name in "aaaab":
        create_message(scheduled_for=from_now(hours=-1), message_type=name)

    assert get_text(page.get("/queues/"), "#queue-counts b") == f"{text} messages"


def test_only_streams_in_which_messages_wait_are_counted(page):
    block_stream(1)
    assert not select(page.get("/queues/"), ".queue-heading [href$='/streams/']")

    create_message(stream_id=block_stream(2).stream_id)
    assert get_text(page.get("/queues/"), ".queue-heading [href$='/streams/'] b") == "1"


def test_summary_mentions_missed_schedules(page):
    start_beat({"carts": sends()})
    assert not select(page.get("/queues/"), "#queue-counts [href$='/schedules/']")

    advance(hours=3)
    assert get_text(page.get("/queues/"), "#queue-counts [href$='/schedules/']") == "1 scheduled job"


def test_summary_warns_until_a_worker_handles_the_due_messages(page):
    create_message(scheduled_for=from_now(minutes=-1))
    assert select(page.get("/queues/"), "#no-workers")

    create_worker()
    assert get_text(page.get("/queues/"), "tr:has([data-unserved]) .cell-title") == "by.Hand"

    create_worker(metadata={"types": ["by.Hand"]})
    assert not select(page.get("/queues/"), "#no-workers, [data-unserved]")


@pytest.mark.parametrize(
    ("scope", "value", "stored"),
    [
        ("inbox", "", ("wh_inbox", "source", "")),
        ("inbox_type", " shop.PlaceOrder ", ("wh_inbox", "type", "shop.PlaceOrder")),
        ("destination", "bank", ("wh_outbox", "destination", "bank")),
        ("perspective", "totals", ("wh_perspective_events", "type", "totals")),
    ],
)
def test_pause_and_resume(page, woken, scope, value, stored):
    data = {"scope": scope, "value": value, "reason": "<outage>", "allow_unknown": "on"}
    response = page.post(get_url("pause_create"), data, follow=True)

    assert SourcePause.objects.values_list("source", "kind", "value").get() == stored
    row = select_one(response, ".queue-pause")
    assert all(text in get_text(row.parent.parent) for text in ("olga", "<outage>", stored[2]))

    assert page.post(select_one(row, "form")["action"]).status_code == 302
    assert not SourcePause.objects.exists()
    assert woken == [stored[0]]


def test_pause_expiry_is_read_in_the_viewer_time_zone(page):
    page.post(get_url("pause_create"), {"scope": "inbox", "until": "2099-01-01T12:00", "zone": "Asia/Tokyo"})

    assert SourcePause.objects.get().until == datetime(2099, 1, 1, 3, tzinfo=UTC)


@pytest.mark.parametrize(
    ("data", "field"),
    [
        ({"scope": "inbox", "value": "x"}, "value"),
        ({"scope": "inbox_type"}, "value"),
        ({"scope": "inbox_type", "value": "\x00"}, "value"),
        ({"scope": "inbox_type", "value": "x" * 501}, "value"),
        ({"scope": "everything"}, "scope"),
        ({}, "scope"),
        ({"scope": "inbox", "until": "soon"}, "until"),
        ({"scope": "inbox", "until": "2001-01-01T00:00"}, "until"),
    ],
)
def test_invalid_pause_keeps_the_input(page, data, field):
    response = page.post(get_url("pause_create"), {"reason": "typed", **data})

    assert (response.status_code, get_invalid_fields(response)) == (422, {field})
    assert get_form_data(response, "#pause [open] form")["reason"] == ["typed"]
    assert not SourcePause.objects.exists()


def test_second_pause_of_the_same_user_conflicts(page):
    create_pause()
    SourcePause.objects.update(paused_by="olga")

    response = page.post(get_url("pause_create"), {"scope": "inbox"})

    assert response.status_code == 409
    assert "olga" in get_text(response, ".queue-pause")
    assert not OperatorAction.objects.exists()


def test_second_resume_conflicts(page):
    url = get_url("pause_delete", create_pause())

    assert [page.post(url).status_code for _ in range(2)] == [302, 409]
    assert OperatorAction.objects.count() == 1


def test_expired_pause_is_not_listed(page):
    create_pause("t.Expired", until=from_now(hours=-1))

    assert not select(page.get("/queues/"), ".queue-pause")


def test_staff_get_a_link_to_the_pauses_that_are_not_listed(page, admin_client, monkeypatch):
    monkeypatch.setattr(pauses, "MAX_LISTED", 2)
    for n in range(3):
        create_pause(f"t.{n}")

    response = page.get("/queues/")

    assert (len(select(response, ".queue-pause")), get_links(response, "#older-pauses a")) == (2, [])
    assert get_links(admin_client.get("/queues/"), "#older-pauses a") == [
        reverse("admin:queues_sourcepause_changelist")
    ]


@pytest.mark.parametrize(("cap", "waiting"), [(100, "3"), (2, "2+")])
def test_blocked_stream_shows_its_letter_and_waiting_messages(page, monkeypatch, cap, waiting):
    monkeypatch.setattr(streams, "COUNT_CAP", cap)
    letter = block_stream()
    for source in ("wh_inbox", "wh_inbox", "wh_inbox", "wh_outbox"):
        insert_row(source, stream_id=letter.stream_id)

    row = select_one(page.get("/queues/streams/"), "tbody tr")

    assert get_links(row, "a.cell-title") == [letter.get_absolute_url()]
    assert get_links(row, "[data-label=Waiting] a") == [f"/queues/inbox/?stream={letter.stream_id}"]
    assert get_text(row, "[data-label=Waiting]") == waiting


def test_blocked_streams_are_paginated(page):
    for number in range(30):
        block_stream(number, queue="wh_inbox" if number % 2 else "wh_perspective_events:totals")

    first = page.get("/queues/streams/?size=25")
    second = page.get(get_links(first, "a[rel=next]")[0])

    assert len({*get_links(first, "a.cell-title"), *get_links(second, "a.cell-title")}) == 30
    assert not select(second, "a[rel=next]")
    assert page.get("/queues/streams/?after=nonsense").status_code == 400


def test_unblock_applies_only_to_the_letter_that_was_shown(page):
    block_stream()
    url, data = get_url("stream_unblock"), get_form_data(page.get("/queues/streams/"), "tbody form")

    assert page.post(url, data | {"letter": uuid4()}).status_code == 409
    assert [page.post(url, data).status_code for _ in range(2)] == [302, 409]
    assert Stream.objects.get().held_by is None
    assert OperatorAction.objects.get().action == "unblock_stream"


def test_stream_of_a_deleted_letter_can_be_unblocked(page):
    Stream.objects.create(queue="wh_inbox", stream_id=UUID(int=1), due_at=from_now(), held_by=UUID(int=8))
    response = page.get("/queues/streams/")

    page.post(get_url("stream_unblock"), get_form_data(response, "tbody form"))

    assert Stream.objects.get().held_by is None


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("stream_unblock", {}),
        ("stream_unblock", {"stream": "x", "letter": UUID(int=1)}),
        ("stream_unblock", {"queue": "\x00", "stream": UUID(int=1), "letter": UUID(int=1)}),
        ("destination_retry", {"name": "\x00"}),
    ],
)
def test_malformed_hidden_fields_are_400(page, name, data):
    assert page.post(get_url(name), data).status_code == 400


def test_unreachable_destination_is_listed_first_with_a_masked_error(page):
    create_unreachable("bank", last_error="password=hunter2")
    Destination.objects.create(name="archive", last_error="refused password=hunter2")

    response = page.get("/queues/")

    bank, archive = select(response, "#queue-outbox [data-row]")
    assert [get_text(row, ".cell-title") for row in (bank, archive)] == ["bank", "archive"]
    assert "password=" in get_text(bank, "[data-unreachable]")
    assert select(bank, "[data-unreachable] time")
    assert select_one(bank, "[data-unreachable] button")["value"] == "bank"
    assert "refused" in get_text(archive, ".menu-body")
    assert not select(archive, "[data-unreachable]")
    assert b"hunter2" not in response.content


def test_retry_makes_a_destination_due(page, woken):
    create_unreachable()

    assert page.post(get_url("destination_retry"), {"name": "bank"}).status_code == 302
    assert Destination.objects.get().retry_at <= from_now()
    assert woken == ["wh_outbox"]


@pytest.mark.parametrize("name", ["reachable", "unknown"])
def test_retry_conflicts_unless_the_destination_is_unreachable(page, name):
    Destination.objects.create(name="reachable")

    assert page.post(get_url("destination_retry"), {"name": name}).status_code == 409


def test_workers_show_their_health_build_and_current_message(page):
    running = {"id": str(uuid4()), "type": "shop.PlaceOrder", "attempt": 3, "started_at": from_now().isoformat()}
    create_worker(metadata={"generation": "build-9", "message": running})
    create_worker(host_name="host-b", last_heartbeat_at=from_now(minutes=-5), metadata={"types": ["by.Hand"]})
    create_message(scheduled_for=from_now(minutes=-1))

    response = page.get("/queues/workers/")

    alive, silent = select(response, "#workers tbody tr")
    assert get_text(alive, "[data-status] .chip") == "Running"
    assert get_text(silent, "[data-status]") == "No heartbeat"
    assert all(text in get_text(alive) for text in ("build-9", "shop.PlaceOrder"))
    assert "by.Hand" in get_text(response, "#unhandled")


def test_celery_worker_is_listed_and_counted_once_with_the_activity_of_its_pool(page):
    worker = create_worker(metadata={"name": "celery@a", "celery_queues": ["inbox"]})
    running = {"id": str(uuid4()), "type": "shop.PlaceOrder", "attempt": 3, "started_at": from_now().isoformat()}
    create_worker(metadata={"worker": str(worker.pk), "draining": "wh_inbox", "message": running})
    for _ in range(3):
        create_worker(metadata={"worker": str(worker.pk), "draining": None})
    create_worker(metadata={"name": "celery@b", "is_stopped": True})

    alive, stopped = select(page.get("/queues/workers/"), "#workers tbody tr")

    assert all(text in get_text(alive) for text in ("celery@a", "shop.PlaceOrder"))
    assert get_text(stopped, "[data-status]") == "Stopped"
    assert b"\ndeadletters_workers 1.0" in page.get("/metrics").content


@pytest.mark.parametrize(
    ("report", "text"), [({"consumed_queues": ["celery", "inbox"]}, "celery, inbox"), ({}, "inbox")]
)
def test_worker_lists_every_queue_that_it_has_reported(page, report, text):
    create_worker(metadata={"celery_queues": ["inbox"], **report})

    assert get_text(page.get("/queues/workers/"), ".worker-queues") == text


def test_build_links_to_its_build_retries(page):
    for build in ("build-1", "build-2 & more"):
        create_build(service="shop", build=build)
    letters = [create_letter()]
    build_retry = create_run(
        letters, kind="build_retry", generation="build-2 & more", group_id=uuid4(), states=["recovered"]
    )
    create_run(letters, kind="manual", generation="build-1")

    (link,) = get_links(page.get("/queues/workers/"), "#builds a")

    assert get_links(page.get(link), "a.cell-title") == [build_retry.get_absolute_url()]


def test_builds_are_bounded_and_not_polled(page, django_assert_max_num_queries):
    for number in range(12):
        create_build(service="shop", build=f"build-{number}")

    with django_assert_max_num_queries(36):
        response = page.get("/queues/workers/")

    assert len(select(response, "#builds tbody tr")) == 10
    assert page.get("/queues/workers/", headers=HTMX).context["builds"] is None


def test_only_a_user_who_may_see_the_delivery_log_gets_a_link(page, admin_client):
    (link,) = get_links(admin_client.get("/queues/"), "#delivery-log")

    assert link == reverse("admin:queues_deliverylogentry_changelist")
    assert not select(page.get("/queues/"), "#delivery-log")


def test_hook_is_named_in_words_and_links_to_its_messages(page):
    send("shop.Pay", {})
    InboxMessage.objects.update(message_type="dead_letter:shop.Pay")

    link = select_one(page.get("/queues/"), "#queue-inbox > table a.cell-title")

    assert get_text(link) == "Dead-letter hook for shop.Pay"
    assert get_text(page.get(link["href"]), "a.cell-title") == "Dead-letter hook for shop.Pay"
