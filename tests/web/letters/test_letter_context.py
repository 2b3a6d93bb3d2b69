"""The context on a letter's page: its stream, related letters, list position and timeline."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupFingerprint,
    Note,
    Occurrence,
    OperatorAction,
    RecoveryStatus,
)
from queues import Terminal, handles, send
from queues.models import DeliveryLogEntry, PerspectiveCursor, StoredEvent, Stream
from tests.support.draining import drain
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.support.rows import insert_row
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def open_letter(page, letter, **params):
    response = page.get(letter.get_absolute_url(), params)
    assert response.status_code == 200
    return response


def get_adjacent(page, letter, list_query):
    adjacent = open_letter(page, letter, **{"in": list_query}).context["adjacent"]
    return adjacent["older"], adjacent["newer"]


def create_in_stream(stream_id, position, **fields):
    return create_letter(stream_id=stream_id, source_row={"position": position}, **fields)


def log_attempts(letter, errors, *, ending_at):
    """Log one failed attempt per error, a second apart."""
    DeliveryLogEntry.objects.bulk_create(
        DeliveryLogEntry(
            source="wh_inbox",
            message_id=letter.source_id,
            attempt=attempt,
            outcome="failure",
            failure_message=error,
            started_at=ending_at - timedelta(seconds=len(errors) - attempt + 1),
            duration_ms=5,
            logged_at=ending_at - timedelta(seconds=len(errors) - attempt + 0.8),
        )
        for attempt, error in enumerate(errors, 1)
    )


def test_stream_is_shown_by_the_name_that_its_sender_used(page, handlers):
    @handles("test.Order")
    def handler(message):
        raise Terminal(ValueError("no"))

    send("test.Order", {}, stream="order-1042")
    drain()

    assert get_text(open_letter(page, DeadLetter.objects.get()), "[data-stream]") == "order-1042"


@pytest.mark.parametrize("metadata", [{}, {"stream": "another-stream"}, {"stream": [1]}, []])
def test_stream_without_a_matching_name_is_shown_by_id(page, metadata):
    letter = create_letter(stream_id=uuid4(), metadata=json.dumps(metadata))

    assert get_text(open_letter(page, letter), "[data-stream]") == str(letter.stream_id)


def test_stream_shows_three_neighbours_on_each_side(page):
    stream_id = uuid4()
    for position in (10, 20, 30, 40, 60):
        create_in_stream(stream_id, position)
    for position in (50, 55, 70):
        insert_row("wh_inbox", stream_id=stream_id, position=position)
    create_in_stream(uuid4(), 47)

    response = open_letter(page, create_in_stream(stream_id, 45))

    assert [int(get_text(cell)) for cell in select(response, ".stream-position")] == [20, 30, 40, 45, 50, 55, 60]
    assert get_text(response, "#stream [aria-current] .stream-position") == "45"
    assert response.context["stream"].waiting == 3


@pytest.mark.parametrize(("position", "is_out_of_order"), [(5, True), (7, False)])
def test_later_applied_message_is_a_warning(page, position, is_out_of_order):
    stream_id = uuid4()
    create_in_stream(stream_id, 6, status=RecoveryStatus.RECOVERED)

    response = open_letter(page, create_in_stream(stream_id, position))

    assert bool(select(response, "[data-out-of-order]")) == is_out_of_order


def test_blocked_stream_identifies_the_blocking_letter(page):
    stream_id = uuid4()
    blocker, other = create_in_stream(stream_id, 1), create_in_stream(stream_id, 2)
    Stream.objects.create(queue="wh_inbox", stream_id=stream_id, due_at=NOON, held_by=blocker.pk)

    assert select(open_letter(page, blocker), ".status [data-blocks-stream]")
    assert not select(open_letter(page, other), "[data-blocks-stream]")
    assert get_links(open_letter(page, other), "[data-blocking-letter]") == [blocker.get_absolute_url()]


def test_perspective_letter_is_shown_among_its_streams_events(page):
    stream_id = uuid4()
    events = [
        StoredEvent.objects.create(event_id=uuid4(), stream_id=stream_id, event_type="shop.E", event_data={}, version=n)
        for n in range(1, 6)
    ]
    in_perspective = {"stream_id": stream_id, "perspective_name": "totals"}
    source_row = {"event_id": str(events[2].pk), "position": 3}
    letter = create_letter(source_table="wh_perspective_events", source_row=source_row, **in_perspective)
    PerspectiveCursor.objects.create(version=4, **in_perspective)
    insert_row("wh_perspective_events", event_id=events[4].pk, position=5, **in_perspective)

    stream = open_letter(page, letter).context["stream"]

    assert [entry.state for entry in stream.nearby] == ["applied", "applied", "dead-lettered", "applied", "waiting"]
    assert (stream.applied_later, stream.waiting) == (1, 1)


def test_related_letters_are_the_newest_with_the_same_error_or_subject(page):
    fingerprint = {"error_fingerprint": "a" * 16, "error_fingerprint_version": 2}
    same_error = [create_letter(**fingerprint) for _ in range(7)]
    same_subject = [create_letter(subjects=[("order", "42")]) for _ in range(7)]
    create_letter(error_fingerprint="a" * 16, error_fingerprint_version=1)

    response = open_letter(page, create_letter(subjects=[("order", "42")], **fingerprint))

    expected = [*reversed(same_subject[2:]), *reversed(same_error[2:])]
    assert get_links(response, "#similar li a") == [letter.get_absolute_url() for letter in expected]


def test_related_letters_of_one_type_have_distinct_link_texts(page):
    letters = [create_letter(subjects=[("order", "42")]) for _ in range(3)]

    response = open_letter(page, letters[0])

    assert len({link.get_text() for link in select(response, "#similar li a")}) == 2


def test_details_link_to_the_group(page):
    letter, _other = create_letter(), create_letter()
    rollup.roll_up()

    response = open_letter(page, letter)

    assert get_url("group_detail", FailureGroup.objects.get()) in get_links(response, "#details a")
    assert response.context["group_others"] == 1


def test_next_links_follow_the_filtered_list(page):
    letters = [create_letter(message_type=f"shop.{'A' if number % 2 else 'B'}") for number in range(6)]

    visited, links = [], [f"{letters[5].get_absolute_url()}?in=type%3Dshop.A"]
    while links:
        response = page.get(links[0])
        visited.append(response.context["letter"])
        links = get_links(response, "a[rel=next]")

    assert visited == [letters[5], letters[3], letters[1]]
    assert get_links(response, "a[rel=prev]")[0].startswith(letters[3].get_absolute_url())


def test_adjacent_letters_span_all_fingerprints_of_a_group(page):
    group = FailureGroup.objects.create(group_id=uuid4(), title="Merged")
    for number in range(3):
        GroupFingerprint.objects.create(fingerprint=f"{number:016x}", version=2, group=group)
    letters = [create_letter(error_fingerprint=f"{n % 3:016x}", error_fingerprint_version=2) for n in range(5)]

    for index in (1, 2, 3):
        assert get_adjacent(page, letters[index], f"group={group.pk}") == (letters[index - 1].pk, letters[index + 1].pk)


def test_letters_with_the_same_timestamp_are_adjacent_by_id(page):
    first, second, third = sorted((create_letter(dead_lettered_at=NOON) for _ in range(3)), key=lambda row: row.pk)

    assert get_adjacent(page, second, "") == (first.pk, third.pk)


@pytest.mark.parametrize("list_query", ["cause=terminal", "payload=wanted"])
def test_unindexed_filter_scans_only_nearby_letters(page, monkeypatch, list_query):
    monkeypatch.setattr("deadletters.letters.queries.listing.ADJACENT_SCAN_LIMIT", 2)
    matching = {"cause": "terminal", "payload": '{"a": "wanted"}'}
    near, letter, *_others = create_letter(**matching), create_letter(), create_letter(), create_letter()
    create_letter(**matching)
    search_index.update_index()

    assert get_adjacent(page, letter, list_query) == (near.pk, None)


def test_letter_opened_directly_has_no_adjacent_links(page):
    create_letter()

    assert not select(open_letter(page, create_letter()), "a[rel=next], a[rel=prev]")


@pytest.mark.parametrize(
    "params",
    [{"in": "nonsense=1"}, {"in": "since=soon"}, {"in": "\x00"}, {"before": "soon"}, {"before": "9999-01-01"}],
)
def test_invalid_parameter_is_400(page, params):
    assert page.get(create_letter().get_absolute_url(), params).status_code == 400


@pytest.mark.sweep
@pytest.mark.parametrize("name", ["letter_recover", "letter_set_status", "letter_assign", "letter_add_note"])
def test_action_keeps_the_list_position(page, name):
    letter = create_letter()
    response = open_letter(page, letter, **{"in": "type=shop.PlaceOrder"})
    form = select(response, f"form[action^='{get_url(name, letter)}']")[0]
    data = {**get_form_data(str(form), "form"), "decision": "hold", "text": "x"}

    assert page.post(form["action"], data).url == f"{letter.get_absolute_url()}?in=type%3Dshop.PlaceOrder"


def test_timeline_lists_all_events_newest_first(page):
    failed_at = timezone.now()  # The delivery log has partitions only for recent dates.
    letter = create_letter(occurrence_count=2, status=RecoveryStatus.RECOVERED, dead_lettered_at=failed_at)
    Note.objects.create(dead_letter=letter, text="x", author="olga", written_at=failed_at + timedelta(minutes=5))
    OperatorAction.objects.create(actor="vera", action="reveal", dead_letter_id=letter.pk, at=failed_at)
    log_attempts(letter, ["first", "second"], ending_at=failed_at)

    kinds = [event.kind for event in open_letter(page, letter).context["timeline"].events]

    assert kinds == ["note", "recovered", "sent", "dead-lettered", "action", "failure", "failure", "dead-lettered"]


def test_identical_attempts_are_collapsed(page):
    letter = create_letter(dead_lettered_at=timezone.now(), error="KeyError: sku")
    log_attempts(letter, ["OSError: disk"] * 2 + ["KeyError: sku"] * 3, ending_at=letter.dead_lettered_at)

    response = open_letter(page, letter)

    assert [len(select(event, ".attempts p")) for event in select(response, ".timeline > li")] == [3, 2]
    text = get_text(response, "main").replace(get_text(response, "#markdown"), "")
    assert text.count("KeyError: sku") == text.count("OSError: disk") == 1


def test_failure_is_not_merged_with_attempts_that_had_another_error(page):
    letter = create_letter(dead_lettered_at=timezone.now(), error="KeyError: sku")
    log_attempts(letter, ["OSError: disk"] * 2, ending_at=letter.dead_lettered_at)

    assert [event.kind for event in open_letter(page, letter).context["timeline"].events] == [
        "dead-lettered",
        "failure",
    ]


@pytest.mark.parametrize(("outcome", "is_shown"), [("failed_again", True), ("timed_out", False)])
def test_status_says_that_the_last_recovery_failed(page, outcome, is_shown):
    letter = create_letter(occurrence_count=2)
    Occurrence.objects.filter(number=1).update(recovery_sent_at=NOON, outcome=outcome, recovery_ended_at=NOON)

    assert bool(select(open_letter(page, letter), ".status [data-failed-again]")) == is_shown


def test_timeline_pages_contain_every_attempt_once(page):
    letter = create_letter(dead_lettered_at=timezone.now())
    log_attempts(letter, ["KeyError: sku"] * 120, ending_at=letter.dead_lettered_at)

    attempts, params = [], {}
    for _ in range(3):
        timeline = open_letter(page, letter, **params).context["timeline"]
        attempts += [entry.attempt for event in timeline.events for entry in event.attempts]
        params = {"before": timeline.older_than and timeline.older_than.isoformat()}

    assert attempts == list(range(120, 0, -1))
    assert timeline.older_than is None


def test_events_with_the_same_timestamp_stay_on_one_page(page):
    letter, now = create_letter(), timezone.now()
    Note.objects.bulk_create(Note(dead_letter=letter, text="x", author="olga", written_at=now) for _ in range(51))

    response = open_letter(page, letter)
    older = page.get(select_one(response, "#timeline .pager a")["href"], headers=HTMX)

    assert len(select(response, ".timeline > li")) == 51
    assert len(select(older, ".timeline > li")) == 1
    assert not select(older, "html")


def test_recovery_event_links_to_its_run(page):
    letter = create_letter(occurrence_count=2)
    item = create_run([letter]).items.get()
    Occurrence.objects.filter(number=1).update(
        recovery_sent_at=NOON, outcome="failed_again", recovery_ended_at=NOON, recovery_item_id=item.pk
    )

    assert get_links(open_letter(page, letter), ".event-sent a") == [get_url("run_detail", item.run_id)]
