"""The list of subjects and the page of one subject."""

from collections import Counter
from datetime import timedelta
from urllib.parse import urlencode
from uuid import UUID, uuid4

import pytest
from django.core.exceptions import PermissionDenied
from django.db import connection
from django.test.utils import CaptureQueriesContext

from deadletters.base.filters import Cursor
from deadletters.groups import rollup
from deadletters.letters import search_index, services
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    GroupFingerprint,
    Note,
    OperatorAction,
    RecoveryRun,
    RecoveryStatus,
)
from deadletters.notes import services as note_services
from deadletters.web.subjects import affected_queries, detail_queries
from queues.core.messages import stream_uuid
from queues.masking.text import MASK
from queues.models import Stream, StreamBlock
from tests.support.factories import NOON, create_letter
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.support.rows import insert_row
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

NAMES = [
    ("order", "42"),
    ("order", "a/b/../c"),
    ("order", ".."),
    ("order", ""),
    ("urn:x:order", "1"),
    ("order", "?a=b&c=d#e%2F%"),
    ("order", " é\t\u202e"),
    ("order", "<img src=x onerror=alert(1)>"),
    ("javascript", "alert(1)"),
    ("x" * 500, "y" * 500),
    ("order", "\u202eאבג 🦆👩‍👩‍👧"),
    ("order", "a\\u0000b"),
]


def open_subject(page, subject_id="1", **params):
    return page.get("/subject/", {"type": "order", "id": subject_id, **params})


def create_order_letter(*other_subjects, **fields):
    return create_letter(subjects=[("order", "1"), *other_subjects], **fields)


def get_events(response):
    history = response.context["history"]
    return [*history.shown, *history.folded]


def find(page, **params):
    return [(row.type, row.id) for row in page.get("/subjects/", params).context["page"].rows]


@pytest.mark.sweep
@pytest.mark.parametrize("name", NAMES, ids=range(len(NAMES)))
def test_letter_links_to_its_subject_whatever_the_name(page, name):
    letter = create_letter(subjects=[name])
    create_letter(subjects=[(name[0], name[1] + "2")])

    response = page.get(get_links(page.get(letter.get_absolute_url()), "#state a.subject")[0])

    assert (response.context["subject_type"], response.context["subject_id"]) == name
    assert [row.letter for row in response.context["page"].rows] == [letter]
    assert not select(response, "main img")


def test_counts_include_letters_that_are_not_rolled_up(page):
    for status in (RecoveryStatus.PENDING, RecoveryStatus.PENDING, RecoveryStatus.HELD, RecoveryStatus.RECOVERED):
        create_order_letter(status=status)
    rollup.roll_up()
    create_order_letter(status=RecoveryStatus.PERMANENTLY_FAILED)

    links = select(open_subject(page), "#letter-counts a")

    assert [get_text(link) for link in links] == ["2 open", "1 held", "1 recovered", "1 given up"]
    assert len(page.get(links[1]["href"]).context["page"].rows) == 1


def test_errors_are_summarized_with_open_ones_first(page, monkeypatch):
    monkeypatch.setattr(detail_queries, "FEW_LETTERS", 4)
    for _ in range(3):
        create_order_letter(error="OSError: disk", status=RecoveryStatus.RECOVERED)
    create_order_letter(error="KeyError: old", status=RecoveryStatus.RECOVERED)
    latest = create_order_letter(error="KeyError: password=hunter2")
    create_letter(subjects=[("order", "2")], error="TypeError: other order")
    rollup.roll_up()

    response = open_subject(page)

    assert [(error.message, error.open, error.total) for error in response.context["summary"].errors] == [
        (f"KeyError: password={MASK}", 1, 2),
        ("OSError: disk", 0, 3),
    ]
    group = FailureGroup.objects.get(fingerprints__fingerprint=latest.error_fingerprint)
    assert get_links(response, "#errors li:first-child a") == [
        latest.get_absolute_url(),
        get_url("group_detail", group),
    ]


def test_merged_fingerprints_are_one_error(page):
    create_order_letter(error="OSError: disk")
    create_order_letter(error="KeyError: sku")
    rollup.roll_up()
    GroupFingerprint.objects.update(group=FailureGroup.objects.first())

    assert [error.total for error in open_subject(page).context["summary"].errors] == [2]


def test_summary_of_a_large_subject_says_that_it_is_a_sample(page, monkeypatch):
    monkeypatch.setattr(detail_queries, "SUMMARY_LETTERS", 2)
    for _ in range(3):
        create_order_letter()

    response = open_subject(page)

    assert response.context["summary"].errors[0].total == 2
    assert select(response, "[data-sample]")


def test_title_of_a_subject_with_many_letters_names_only_subjects_that_all_share(page):
    for number in range(detail_queries.FEW_LETTERS + 1):
        create_order_letter(("customer", "7"), ("line", str(number)))

    response = open_subject(page)

    assert [get_text(link) for link in select(response, "#subject-header .subject")] == ["customer 7"]
    assert len(select(response, "#related li")) > 1


def test_related_subjects_are_ranked_by_shared_letters(page):
    create_order_letter(("customer", "7"), ("api_key", "hunter2"))
    create_order_letter(("customer", "7"))
    create_letter(subjects=[("customer", "7"), ("line", "9")])

    response = open_subject(page)

    assert [get_text(item) for item in select(response, "#related li")] == [
        "customer 7 2 letters",
        f"api_key {MASK} 1 letter",
    ]
    assert "hunter2" not in response.text


@pytest.mark.parametrize("subject", [("api_key", "hunter2"), ("link", "https://shop.example/?token=hunter2")])
def test_secret_subject_cannot_be_opened_annotated_or_matches(page, subject):
    create_letter(subjects=[subject])
    rollup.roll_up()
    search_index.update_index()
    query = urlencode({"type": subject[0], "id": subject[1]})

    assert page.get(f"/subject/?{query}").status_code == 404
    assert page.post(f"/subject/notes?{query}", {"text": "x"}).status_code == 404
    assert find(page, q=subject[1]) == find(page, q=" ".join(subject)) == []
    assert "hunter2" not in page.get("/subjects/").text


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_note_is_shown_on_its_subject_and_as_a_related_note(page, headers):
    create_letter(subjects=[("order", "3")])
    create_order_letter(("order", "2"))
    url = select_one(open_subject(page), "#notes form")["action"]

    response = page.post(url, {"text": "refunded, token=abc123", "note_only": "on"}, headers=headers, follow=True)

    assert get_text(response, "#notes .text") == f"refunded, token={MASK}"
    assert not select(response, ".event-note .subject")
    assert get_text(open_subject(page, "2"), ".event-note .subject") == "order 1"
    assert not select(open_subject(page, "3"), "#notes .text")


def test_note_is_audited_without_the_subject_id(page):
    create_letter(subjects=[("order", "42")])

    for _ in range(2):  # The second request is a double submit.
        page.post(get_url("subject_add_note"), {"text": "refunded"})

    action = OperatorAction.objects.exclude(action="note_hold", text=None).get()
    assert (action.actor, action.after) == ("olga", {"note_id": Note.objects.get().pk, "subject_type": "order"})


@pytest.mark.parametrize("headers", [{}, HTMX])
@pytest.mark.parametrize("subject_id", ["1", "no letters"])
def test_rejected_note_keeps_the_input(page, headers, subject_id):
    create_order_letter()
    text = "x" * 4_001

    response = page.post(f"/subject/notes?type=order&id={subject_id}", {"text": text}, headers=headers)

    assert response.status_code == 422
    assert get_form_data(response, "#notes form")["text"] == [text]
    assert not Note.objects.exists()


def test_note_service_checks_the_permission(viewer):
    create_order_letter()

    with pytest.raises(PermissionDenied):
        note_services.add_subject_note(subject_type="order", subject_id="1", text="x", user=viewer)


@pytest.mark.slow
@pytest.mark.parametrize(("large_subject", "scan_limit"), [(2_000, 1_000), (1, 1), (1, 1_000)])
def test_pages_cover_all_letters_with_either_query_plan(page, monkeypatch, large_subject, scan_limit):
    monkeypatch.setattr(detail_queries, "PAGE_SIZE", 5)
    monkeypatch.setattr(detail_queries, "LARGE_SUBJECT", large_subject)
    monkeypatch.setattr(detail_queries, "SCAN_LIMIT", scan_limit)
    letters = [
        create_order_letter(dead_lettered_at=NOON + timedelta(minutes=n // 2), occurrence_count=2) for n in range(8)
    ]
    create_letter(subjects=[("order", "2")], dead_lettered_at=NOON + timedelta(hours=9))

    first = open_subject(page)
    second = page.get(get_links(first, "a[rel=next]")[0])

    expected = sorted(letters, key=lambda letter: (letter.dead_lettered_at, letter.pk), reverse=True)
    assert [row.letter for response in (first, second) for row in response.context["page"].rows] == expected
    assert {event.letter for event in get_events(second)} == {letter.pk for letter in expected[5:]}
    assert not select(second, "a[rel=next]")
    whole_list = page.get(get_links(first, "#letters .section-head a")[0])
    assert [row.letter for row in whole_list.context["page"].rows] == expected


def test_streams_show_their_name_queued_messages_and_blocker(page):
    stream = {"stream_id": stream_uuid("order-1"), "metadata": '{"stream": "order-1"}'}
    blocker = create_order_letter(**stream)
    create_order_letter(**stream)
    create_order_letter(source_table="wh_outbox", **stream)
    for _ in range(3):
        insert_row("wh_inbox", stream_id=blocker.stream_id)
    Stream.objects.create(queue="wh_inbox", stream_id=blocker.stream_id, due_at=NOON, held_by=blocker.pk)

    response = open_subject(page)

    assert [get_text(stream) for stream in select(response, "#streams dd")] == [
        "order-1 Inbox · 2 letters · Blocked · 3 queued",
        "order-1 Outbox",
    ]
    assert blocker.get_absolute_url() in get_links(response, "#streams a")


def test_status_names_a_stream_only_while_it_is_blocked(page):
    letter = create_order_letter(stream_id=stream_uuid("order-1"), metadata='{"stream": "order-1"}')
    Stream.objects.create(queue="wh_inbox", stream_id=letter.stream_id, due_at=NOON, held_by=letter.pk)

    assert get_links(open_subject(page), ".status [data-blocks-stream] a") == [letter.get_absolute_url()]
    for response in (open_subject(page), page.get(letter.get_absolute_url())):
        assert "blocks the stream order-1" in get_text(response, ".status")

    Stream.objects.update(held_by=None)

    for response in (open_subject(page), page.get(letter.get_absolute_url())):
        assert "blocks" not in get_text(response, ".status")


def test_status_names_a_stream_that_a_letter_on_a_later_page_blocks(page, monkeypatch):
    monkeypatch.setattr(detail_queries, "PAGE_SIZE", 1)
    oldest = create_order_letter(stream_id=stream_uuid("order-1"), metadata='{"stream": "order-1"}')
    create_order_letter(dead_lettered_at=oldest.dead_lettered_at + timedelta(hours=1))
    of_another_order = create_letter(subjects=[("order", "2")], stream_id=uuid4())
    for letter in (oldest, of_another_order):
        Stream.objects.create(queue="wh_inbox", stream_id=letter.stream_id, due_at=NOON, held_by=letter.pk)
        StreamBlock.objects.create(queue="wh_inbox", stream_id=letter.stream_id, position=1, dead_letter_id=letter.pk)

    response = open_subject(page)

    assert get_links(response, ".status [data-blocks-stream] a") == [oldest.get_absolute_url()]
    assert "order-1" in get_text(response, ".status")


def test_blocked_stream_is_not_folded_away_with_the_others(page):
    blocker, *_others = [create_order_letter(stream_id=uuid4()) for _ in range(4)]
    Stream.objects.create(queue="wh_inbox", stream_id=blocker.stream_id, due_at=NOON, held_by=blocker.pk)

    response = open_subject(page)

    assert "Blocked" in get_text(response, "#streams dd")
    assert len(select(response, "#all-streams li")) == 4


def test_history_combines_the_events_of_all_letters(page, operator):
    letter = create_order_letter(occurrence_count=2, error="password=hunter2")
    create_order_letter(status=RecoveryStatus.RECOVERED)
    create_letter(subjects=[("order", "2")], occurrence_count=9)
    note_services.add_note(text="ask Marta", user=operator, dead_letter_id=letter.pk)
    services.change_letter(dead_letter_id=letter.pk, user=operator, changes={"owner": "vera"})

    response = open_subject(page)

    events = get_events(response)
    kinds = Counter(event.kind for event in events)
    assert kinds == {"dead-lettered": 3, "recovered": 1, "note": 1, "action": 1}
    assert [event.at for event in events] == sorted((event.at for event in events), reverse=True)
    assert "hunter2" not in response.text


def test_history_tells_failure_note_and_recovery_newest_first(page):
    letter = create_order_letter(error="OSError: disk full")
    page.post("/subject/notes?type=order&id=1", {"text": "Disk replaced."})
    url = get_url("letter_recover", letter.pk)
    page.post(url, get_form_data(page.get(letter.get_absolute_url()), f"form[action='{url}']"))

    events = select(open_subject(page), "#timeline li")

    for event, text in zip(events, ["olga", "Disk replaced.", "disk full"], strict=True):
        assert text in get_text(event)


@pytest.mark.parametrize("url", ["/subjects/", "/subject/?type=order&id=1"])
def test_poll_renders_the_page_only_after_a_change(page, url):
    poll = select_one(page.get(url), "#page-poll")
    version = page.get(poll["hx-get"], headers=HTMX | {"X-Version": "none"})["X-Version"]
    assert page.get(poll["hx-get"], headers=HTMX | {"X-Version": version}).status_code == 204
    create_order_letter(error="OSError: disk full")
    rollup.roll_up()

    response = page.get(poll["hx-get"], headers=HTMX | {"X-Version": version})

    assert "disk full" in "".join(get_text(select_one(response, part)) for part in poll["hx-select-oob"].split(","))


@pytest.mark.parametrize(("count", "has_table"), [(10, False), (11, True)])
def test_history_replaces_the_table_of_few_letters(page, count, has_table):
    letters = [create_order_letter(occurrence_count=2) for _ in range(count)]

    response = open_subject(page)

    assert bool(select(response, "#letters table")) == has_table
    links = get_links(response, "#letters a.cell-title" if has_table else "#timeline > ol a")
    assert {link.partition("?")[0] for link in links} == {letter.get_absolute_url() for letter in letters}


def test_empty_state_appears_only_after_the_last_letter(page):
    letter = create_order_letter()
    cursor = Cursor(at=letter.dead_lettered_at, id=letter.pk)
    first_page_link = ".empty-state a[href^='/subject/']"

    assert not select(open_subject(page), first_page_link)
    assert not select(open_subject(page, "without letters"), first_page_link)
    assert select(open_subject(page, after=str(cursor)), first_page_link)


def test_newer_events_do_not_hide_the_note_of_a_group(page, monkeypatch):
    monkeypatch.setattr(detail_queries, "SHOWN_EVENTS", 1)
    monkeypatch.setattr(detail_queries, "MAX_EVENTS", 1)
    create_order_letter(occurrence_count=3, dead_lettered_at=NOON)
    rollup.roll_up()
    for days, text in [(2, "Older."), (1, "Do not recover.")]:
        written_at = NOON - timedelta(days=days)
        Note.objects.create(group=FailureGroup.objects.get(), text=text, author="ann", written_at=written_at)

    response = open_subject(page)

    assert get_text(response, "#timeline > ol .text") == "Do not recover."
    assert get_text(response, "#earlier-events .text") == "Older."


def test_status_is_that_of_the_most_urgent_letter(page):
    letter = create_order_letter(dead_lettered_at=NOON)
    create_order_letter(status=RecoveryStatus.RECOVERING, dead_lettered_at=NOON + timedelta(hours=1))

    assert get_links(open_subject(page), ".status.open a") == [letter.get_absolute_url()]


def test_status_does_not_reassure_while_letters_are_unchecked(page, monkeypatch):
    monkeypatch.setattr(detail_queries, "FEW_LETTERS", 1)
    create_order_letter(dead_lettered_at=NOON)
    create_order_letter(status=RecoveryStatus.RECOVERING, dead_lettered_at=NOON + timedelta(hours=1))

    assert "2 letters are waiting" in get_text(open_subject(page), ".status:not(.recovering)")


@pytest.mark.parametrize(
    ("status", "label"),
    [
        (RecoveryStatus.RECOVERED, "Recovered."),
        (RecoveryStatus.HELD, "Held."),
        (RecoveryStatus.PERMANENTLY_FAILED, "Closed."),
        (RecoveryStatus.REDELIVERED, "Unconfirmed."),
    ],
)
def test_subject_is_recovered_only_if_every_letter_is(page, status, label):
    create_order_letter(status=RecoveryStatus.RECOVERED)
    create_order_letter(status=status, operator_disposition=Disposition.HOLD_INDEFINITELY)

    response = open_subject(page)

    assert get_text(response, ".status b") == label
    assert bool(select(response, ".status.recovered")) == (status == RecoveryStatus.RECOVERED)


def test_same_error_counts_only_the_letters_outside_the_subject(page):
    for subject_id in "11234":
        create_letter(subjects=[("order", subject_id)])
    rollup.roll_up()

    assert get_text(open_subject(page), "#same-error") == "3 other letters"


def test_summary_does_not_repeat_a_single_letter(page):
    create_order_letter()

    assert not select(open_subject(page), "#errors, #sources")


def test_lists_show_the_latest_error_masked(page):
    latest = create_order_letter(error="KeyError: password=hunter2", dead_lettered_at=NOON + timedelta(days=1))
    create_order_letter(error="OSError: disk", dead_lettered_at=NOON)
    rollup.roll_up()

    for params in ({}, {"type": "order"}):
        response = page.get("/subjects/", params)
        assert get_text(response, ".latest-error a") == f"KeyError: password={MASK}"
        assert select_one(response, ".cell-time time")["datetime"] == latest.dead_lettered_at.isoformat()


@pytest.mark.parametrize("error", [None, ""])
def test_list_links_to_a_latest_letter_without_an_error(page, error):
    letter = create_order_letter(error=error)
    rollup.roll_up()

    assert select_one(page.get("/subjects/"), ".latest-error a")["href"] == letter.get_absolute_url()


def submit_action(page, form_id):
    """Create four letters for one subject, two of them open and one held, and submit one of its action forms."""
    subject_id = "a:b/ ?&é%"
    for status in (RecoveryStatus.PENDING, RecoveryStatus.PENDING, RecoveryStatus.HELD, RecoveryStatus.RECOVERED):
        create_letter(subjects=[("order", subject_id)], status=status)
    create_letter(subjects=[("order", f"{subject_id}2")])
    rollup.roll_up()
    response = open_subject(page, subject_id)
    return page.post(select_one(response, form_id)["action"], get_form_data(response, form_id))


def test_recover_prepares_a_run_for_the_open_and_held_letters(page):
    submit_action(page, "#recover-subject")

    assert RecoveryRun.objects.get().items.count() == 3


def test_hold_asks_to_confirm_the_open_letters(page):
    assert "2 letters" in get_text(submit_action(page, "#hold-subject"), "h1")


def test_subject_without_open_letters_has_no_actions(page):
    create_order_letter(status=RecoveryStatus.RECOVERED)

    assert not select(open_subject(page), "#subject-header form")


def test_list_is_filtered_and_sorted_across_types(page):
    for _ in range(2):
        create_letter(subjects=[("customer", "7")])
    create_order_letter()
    create_letter(subjects=[("order", "2")], status=RecoveryStatus.HELD)
    rollup.roll_up()

    assert find(page) == [("customer", "7"), ("order", "1")]
    assert find(page, sort="last_seen") == [("order", "1"), ("customer", "7")]
    assert find(page, type="order") == [("order", "1")]
    assert find(page, status="held") == [("order", "2")]


def test_tabs_count_the_subjects_of_each_type(page, monkeypatch):
    monkeypatch.setattr("deadletters.subjects.listing.MAX_COUNTED", 2)
    for number in range(4):
        create_letter(subjects=[("order", str(number)), ("customer", "7")])
    create_letter(subjects=[("invoice", "1")], status=RecoveryStatus.HELD)
    rollup.roll_up()

    tabs = select(page.get("/subjects/"), "#types a")

    assert [get_text(tab) for tab in tabs] == ["All", "orders 2+", "customers 1", "invoices"]
    assert [row.id for row in page.get(tabs[2]["href"]).context["page"].rows] == ["7"]
    assert get_text(page.get("/subjects/?status=held&type=invoice"), "#types [aria-current]") == "invoices 1"


def test_list_leads_to_the_letters_without_a_subject(page):
    create_order_letter()
    letter = create_letter()

    response = page.get(select_one(page.get("/subjects/"), "#without-subject")["href"])
    page.post(get_url("run_create"), {"scope": "matching", "filter": "subject=-"})

    assert [row.letter for row in response.context["page"].rows] == [letter]
    assert RecoveryRun.objects.get().items.get().dead_letter_id == letter.pk


@pytest.mark.parametrize("term", ["order 1042", "Order #1042", "order:1042", "order 10", "order"])
def test_search_term_can_start_with_a_type(page, term):
    create_letter(subjects=[("order", "1042"), ("invoice", "1042")])
    rollup.roll_up()
    search_index.update_index()

    assert find(page, q=term) == [("order", "1042")]


def test_search_finds_an_id_with_or_without_a_number_sign(page):
    create_letter(subjects=[("order", "1042"), ("ticket", "#1042")])
    rollup.roll_up()

    assert find(page, q="#1042") == [("ticket", "#1042"), ("order", "1042")]


def test_search_finds_an_id_that_starts_with_a_type(page):
    create_letter(subjects=[("order", "order:1042")])
    rollup.roll_up()

    assert find(page, q="order:1042") == [("order", "order:1042")]


def test_search_matches_id_prefixes_and_whole_ids(page):
    for subject_id in ("A-1", "A-10", "B-1", "A%"):
        create_letter(subjects=[("order", subject_id)])
    create_letter(subjects=[("order", "A-2")], status=RecoveryStatus.RECOVERED)
    create_letter(subjects=[("line", "A-1")])
    rollup.roll_up()
    search_index.update_index()

    def matches(**params):
        return set(find(page, **params))

    assert matches(q="A-1") == {("order", "A-1"), ("order", "A-10"), ("line", "A-1")}
    assert matches(type="order", q="A-1") == {("order", "A-1"), ("order", "A-10")}
    assert matches(type="order", q="A-2") == {("order", "A-2")}
    assert matches(q="A%") == {("order", "A%")}
    assert matches(q="a-1") == matches(q="A-1")
    assert matches(q="A-2") == {("order", "A-2")}


def test_search_does_not_match_prefix_of_masked_id(page):
    create_letter(subjects=[("api_key", "hunter2"), ("order", "hunter3")])
    rollup.roll_up()
    search_index.update_index()

    context = page.get("/subjects/", {"q": "hunter"}).context

    assert len(context["page"].rows) == 1


def test_exact_match_comes_first_and_only_once(page):
    for number in range(26):
        for _ in range(2):
            create_letter(subjects=[("order", f"7{number}")])
    create_letter(subjects=[("order", "7")])
    create_letter(subjects=[("line", "7")])
    rollup.roll_up()
    search_index.update_index()

    first = page.get("/subjects/", {"q": "7", "size": "25"}).context["page"]
    rest = page.get("/subjects/", {"q": "7", "size": "25", "after": str(first.next)}).context["page"]
    assert {(row.type, row.id) for row in first.rows[:2]} == {("order", "7"), ("line", "7")}
    assert [row.id for row in [*first.rows, *rest.rows]].count("7") == 2
    assert len({(row.type, row.id) for row in [*first.rows, *rest.rows]}) == 28


@pytest.mark.parametrize("sort", ["letters", "last_seen"])
@pytest.mark.parametrize("term", ["", "A"])
def test_pages_contain_every_subject_once(page, sort, term):
    for letter in range(4):
        create_letter(subjects=[("order", f"A{letter}-{number}") for number in range(15)])
    rollup.roll_up()
    search_index.update_index()

    first = page.get("/subjects/", {"sort": sort, "q": term}).context["page"]
    rest = page.get("/subjects/", {"sort": sort, "q": term, "after": str(first.next)}).context["page"]
    assert len(rest.rows) == 10
    assert len({row.id for row in [*first.rows, *rest.rows]}) == 60
    assert rest.next is None


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/subjects/?nope=1", 400),
        ("/subjects/?after=x", 400),
        ("/subjects/?q=%00", 400),
        ("/subject/?type=order&id=1&after=x", 400),
        ("/subject/", 404),
        ("/subject/?id=1", 404),
        ("/subject/?type=a%00&id=1", 404),
        (f"/subject/?type=a&id={'x' * 1_001}", 404),
        ("/subject/?type=order&id=nothing", 200),
    ],
)
@pytest.mark.parametrize("headers", [{}, HTMX])
def test_invalid_parameters_are_rejected(page, path, status, headers):
    assert page.get(path, headers=headers).status_code == status


def test_empty_list_shows_an_empty_state(page):
    assert select(page.get("/subjects/"), ".empty-state")


@pytest.mark.parametrize("change_index", [search_index.update_index, search_index.clear_index])
def test_query_count_does_not_grow_with_rows(page, change_index):
    counts = []
    for number in (2, 30):
        for n in range(number):
            create_letter(subjects=[("order", "1"), (f"kind{n}", "x")], stream_id=uuid4(), error=f"Error{n}: x")
        rollup.roll_up()
        search_index.update_index()
        change_index()
        with CaptureQueriesContext(connection) as queries:
            page.get("/subject/", {"type": "order", "id": "1"})
            page.get("/subjects/")
            page.get("/subjects/", {"type": "order", "q": "1"})
        counts.append(len(queries))
    assert counts[0] == counts[1]


@pytest.mark.parametrize("is_rolled_up", [True, False])
@pytest.mark.parametrize("max_compared", [5_000, 5], ids=["small subject", "large subject"])
def test_last_failure_is_that_of_an_old_letter_that_failed_again(page, monkeypatch, max_compared, is_rolled_up):
    monkeypatch.setattr(affected_queries, "MAX_COMPARED_LETTERS", max_compared, raising=False)
    oldest, *_others = (create_letter(dead_letter_id=UUID(int=n), subjects=[("order", "7")]) for n in range(1, 53))
    create_letter(dead_lettered_at=NOON + timedelta(days=1), subjects=[("order", "8")], status=RecoveryStatus.HELD)
    rollup.roll_up()
    DeadLetter.objects.filter(pk=oldest.pk).update(dead_lettered_at=NOON + timedelta(days=1), occurrence_count=2)
    if is_rolled_up:
        rollup.roll_up()

    assert get_links(page.get("/subjects/"), ".latest-error a") == [oldest.get_absolute_url()]
