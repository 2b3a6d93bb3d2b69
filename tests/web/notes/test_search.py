"""Finding notes with the search box in the header."""

from datetime import timedelta
from html import unescape
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.letters import search_index, services
from deadletters.models import Note
from deadletters.notes import services as note_services
from deadletters.web.search import MAX_ROWS
from queues import Subject, Terminal, attribute, handles, send
from queues.masking.text import MASK
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.support.factories import NOON, create_letter, create_user
from tests.support.grouping import create_group
from tests.support.html import get_links, get_text, select, select_one

pytestmark = pytest.mark.django_db


def find(client, text):
    return client.get("/search", {"q": text})


def list_texts(response):
    return [get_text(text) for text in select(response, "#found-notes .text")]


def note_order(user, text, order="7"):
    create_letter(subjects=[("order", order)])
    return note_services.add_subject_note(subject_type="order", subject_id=order, text=text, user=user)


def test_note_is_found_at_once_and_links_to_its_letter_group_or_subject(page, operator):
    letter, group = create_letter(), create_group()
    note_services.add_note(dead_letter_id=letter.pk, text="Refund the letter", user=operator)
    note_services.add_note(group_id=group.pk, text="Refund the group", user=operator)
    note_order(operator, "Refund the order")
    note_order(operator, "Unrelated", order="8")

    response = find(page, "refund")

    assert list_texts(response) == ["Refund the order", "Refund the group", "Refund the letter"]
    assert get_links(response, "#found-notes a") == [
        "/subject/?type=order&id=7",
        f"{group.get_absolute_url()}#notes",
        f"{letter.get_absolute_url()}#notes",
    ]


@pytest.mark.parametrize(
    ("text", "is_found"),
    [("STRASSE", True), ("card  called", True), ("50%", True), ("card refund", False), ("c_rd", False), ("c%d", False)],
)
def test_note_must_contain_every_word_in_any_order_and_case(page, operator, text, is_found):
    note_order(operator, "Called Hauptstraße 5.\nThe card covers 50%.")

    assert bool(list_texts(find(page, text))) is is_found


def test_word_at_the_end_of_a_long_note_is_found_and_shown(page, operator):
    note_order(operator, "word " * 790 + "zebra")

    assert list_texts(find(page, "zebra"))[0].endswith("zebra")


def test_matching_note_is_not_skipped_by_a_redirect_to_the_only_other_result(page, operator):
    create_letter(subjects=[("order", "1042")])
    rollup.roll_up()
    search_index.update_index()
    assert find(page, "1042").status_code == 302

    note_order(operator, "Replaces 1042")

    assert list_texts(find(page, "1042")) == ["Replaces 1042"]


def test_empty_search_shows_the_newest_notes_by_the_time_of_writing(page, operator):
    note_order(operator, "Today")
    Note.objects.create(dead_letter=create_letter(), text="Restored", author="ada", written_at=NOON - timedelta(days=9))

    assert not select_one(page.get("/runs/"), "header input[type=search]").has_attr("required")
    assert list_texts(find(page, "")) == ["Today", "Restored"]


def test_older_matches_are_on_the_next_page(page, operator):
    note_order(operator, "Unrelated")
    for number in range(MAX_ROWS + 2):
        note_order(operator, f"Refund {number}")

    first_page = find(page, "refund")
    second_page = page.get("/search" + unescape(select_one(first_page, "#found-notes [rel=next]")["href"]))

    assert len(list_texts(first_page)) == MAX_ROWS
    assert list_texts(second_page) == ["Refund 1", "Refund 0"]
    assert not select(second_page, "[rel=next]")


def test_letter_of_a_note_is_named_by_its_masked_first_subject(page, operator):
    secret = uuid4().hex
    for subjects in ([("order", "22170"), ("customer", "7")], [("api_key", secret)], []):
        letter = create_letter(message_type="shop.Send", subjects=subjects)
        note_services.add_note(dead_letter_id=letter.pk, text="Refunded", user=operator)

    response = find(page, "")

    names = [get_text(link) for link in select(response, "#found-notes a")]
    assert names == ["shop.Send", f"api_key {MASK} · shop.Send", "order 22170 · shop.Send"]
    assert secret not in response.text


def test_note_of_a_bulk_action_is_listed_once(page, operator):
    note_order(operator, "Earlier")
    ids = [create_letter().pk for _ in range(40)]
    services.bulk_triage(user=operator, ids=ids, action="note", changes={"text": "Wait for billing"}, description="")

    assert list_texts(find(page, "")) == ["Wait for billing", "Earlier"]
    assert "and 39 others" in get_text(find(page, "billing"), "#found-notes")


def test_note_on_a_subject_without_letters_links_to_it_unless_its_id_is_masked(page, operator, settings):
    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}
    for order in ("ACCT-123456", "9"):
        note_services.add_subject_note(subject_type="order", subject_id=order, text="Refund", user=operator)

    response = find(page, "refund")

    assert len(list_texts(response)) == 2
    assert get_links(response, "#found-notes a") == ["/subject/?type=order&id=9"]
    assert "Refund" in get_text(page.get("/subject/?type=order&id=9"), "#notes")
    assert "123456" not in response.text


@pytest.mark.parametrize("is_noted_first", [True, False])
def test_note_does_not_name_a_subject_whose_id_a_letter_masks(page, operator, handlers, is_noted_first):
    @handles("test.Ship")
    def ship(_message):
        raise attribute(Terminal("no"), Subject("order", "87372-1144"))

    def fail():
        send("test.Ship", {"password": "87372-1144"})
        drain()
        search_index.update_index()

    def add_note():
        note_services.add_subject_note(subject_type="order", subject_id="87372-1144", text="Refunded", user=operator)

    for step in (add_note, fail) if is_noted_first else (fail, add_note):
        step()

    assert list_texts(find(page, "refunded"))
    assert "87372" not in find(page, "refunded").text


def test_note_that_is_dated_by_a_faster_clock_is_not_in_the_future(page):
    letter = create_letter(subjects=[("order", "7")])
    Note.objects.create(dead_letter=letter, text="New", author="ada", written_at=timezone.now() + timedelta(hours=1))

    for url in (letter.get_absolute_url(), "/subject/?type=order&id=7"):
        assert get_text(select(page.get(url), "#notes time")[0]) == "just now"


def test_masked_value_cannot_be_guessed(page, operator):
    password = "hunter" + "2" * 6
    note_order(operator, f"Logged in with password={password} again")

    assert list_texts(find(page, "again")) == [f"Logged in with password={MASK} again"]
    assert not list_texts(find(page, password[:7]))


def test_new_masking_rule_applies_at_once_and_the_copy_is_rebuilt(page, operator, settings):
    note_order(operator, "Refund ACCT-123456")
    assert list_texts(find(page, "ACCT-12"))

    settings.QUEUES = {**settings.QUEUES, "MASK_PATTERNS": [r"ACCT-\d{6}"]}
    assert not list_texts(find(page, "ACCT-12"))
    assert select(find(page, "refund"), "[data-limit=index]")

    search_index.update_index()
    assert not list_texts(find(page, "ACCT-12"))
    assert list_texts(find(page, "refund")) == [f"Refund {MASK}"]
    assert not select(find(page, "refund"), "[data-limit=index]")


def test_erased_text_is_removed_from_the_copy(page, operator):
    note_order(operator, "Same card as ines-4")

    Note.objects.update(text="Same card as [erased]")
    assert Note.objects.get().search_text is None

    search_index.update_index()
    assert list_texts(find(page, "card")) == ["Same card as [erased]"]
    assert not list_texts(find(page, "ines-4"))


def test_time_with_any_offset_selects_older_notes(page):
    assert page.get("/search", {"before": "2027-01-01T00:00:00+23:00"}).status_code == 200


@pytest.mark.parametrize(("field", "links"), [("order", ["/subject/?type=order&id=87372-1144"]), ("password", [])])
def test_note_on_a_retrying_subject_names_it_unless_its_message_masks_the_id(page, operator, handlers, field, links):
    @handles("test.Ship")
    def ship(_message):
        raise attribute(ValueError("no"), Subject("order", "87372-1144"))

    send("test.Ship", {field: "87372-1144"})
    drain()
    note_services.add_subject_note(subject_type="order", subject_id="87372-1144", text="Refunded", user=operator)

    for response in (find(page, "refunded"), find(page, "")):
        assert get_links(response, "#found-notes a") == links
        assert ("87372" in response.text) is bool(links)

    InboxMessage.objects.all().delete()

    assert get_links(find(page, "refunded"), "#found-notes a") == links


@pytest.mark.parametrize("error", [Terminal, ValueError], ids=["letter", "retrying"])
@pytest.mark.parametrize("is_masked_first", [True, False])
def test_found_note_confirms_no_guess_at_a_masked_subject(page, handlers, settings, error, is_masked_first):
    @handles("test.Ship")
    def ship(message):
        raise attribute(error("no"), Subject("customer", message.payload["email"]))

    def mask_addresses():
        settings.QUEUES = {**settings.QUEUES, "MASK_KEYS": ["email"]}
        search_index.update_index()

    if is_masked_first:
        mask_addresses()
    send("test.Ship", {"email": "lena@shop.example"})
    drain()
    search_index.update_index()
    user = create_user("sue", "Support")
    for subject in ("customer:lena@shop.example", "customer:nina@shop.example", "order:9"):
        subject_type, subject_id = subject.split(":")
        note_services.add_subject_note_and_hold(
            subject_type=subject_type, subject_id=subject_id, text=f"Phoned {subject[:10]}", user=user
        )
    mask_addresses()

    response = find(page, "")

    assert len(list_texts(response)) == 3
    assert get_links(response, "#found-notes a") == ["/subject/?type=order&id=9"]
    assert "@shop.example" not in response.text
