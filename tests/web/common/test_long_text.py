"""Text that is too long is refused and shown again. With `maxlength`, a browser would silently cut off its end."""

import pytest
from django.contrib import admin
from django.urls import reverse

from deadletters.base.fields import MAX_NOTE, MAX_REASON
from deadletters.groups import rollup
from deadletters.models import DeadLetter, Note
from tests.support.admin_rows import admin_url
from tests.support.bulk import confirm, request_confirmation
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.html import get_form_data, select, select_one

pytestmark = pytest.mark.django_db

TOO_LONG = "word " * (MAX_NOTE // 5) + "the end"


@pytest.fixture
def letter(db):
    letter = create_letter(subjects=[("order", "7")])
    rollup.roll_up()
    return letter


def list_note_pages(letter):
    return [letter.get_absolute_url(), get_letter_group(letter).get_absolute_url(), "/subject/?type=order&id=7"]


def test_no_page_lets_the_browser_cut_text(admin_client, letter):
    lists = ["/letters/?task=a", "/groups/", "/subjects/", "/audit/", "/runs/", "/sources/", "/queues/inbox/"]
    changes = [admin_url(type(row), "change", row.pk) for row in (letter, get_letter_group(letter))]
    additions = [admin_url(model, "add") for model in admin.site._registry if model._meta.app_label != "account"]
    responses = [admin_client.get(url) for url in (*list_note_pages(letter), *lists, *changes, *additions)]
    responses.append(admin_client.get(reverse("deadletters:policy_add")))
    responses += [
        request_confirmation(admin_client, name, scope="selected", letter=[letter.pk]) for name in ("note", "assign")
    ]

    assert [response.request["PATH_INFO"] for response in responses if select(response, "[maxlength]")] == []


def test_long_note_is_refused_and_kept(page, letter):
    responses = [
        page.post(select_one(page.get(url), ".note-form")["action"], {"text": TOO_LONG})
        for url in list_note_pages(letter)
    ]
    responses.append(
        confirm(page, request_confirmation(page, "note", scope="selected", letter=[letter.pk]), text=TOO_LONG)
    )

    for response in responses:
        assert response.status_code == 422
        assert select_one(response, "textarea[name=text][aria-invalid]").text.strip() == TOO_LONG
    assert not Note.objects.exists()


def test_line_break_in_a_bulk_note_counts_as_one_character(page, letter):
    text = "a\r\n" * (MAX_NOTE // 2 - 1) + "ab"

    confirm(page, request_confirmation(page, "note", scope="selected", letter=[letter.pk]), text=text)

    assert len(Note.objects.get().text) == MAX_NOTE


@pytest.mark.parametrize("name", ["owner", "reason"])
def test_long_owner_or_comment_is_refused_and_kept(admin_client, letter, name):
    data = {"owner": "ann", name: "x" * (MAX_REASON + 1)}
    url = admin_url(DeadLetter, "change", letter.pk)
    responses = [
        admin_client.post(url, get_form_data(admin_client.get(url), "#deadletter_form") | data),
        confirm(
            admin_client, request_confirmation(admin_client, "assign", scope="selected", letter=[letter.pk]), **data
        ),
    ]

    for response in responses:
        assert select_one(response, f"[name={name}][aria-invalid]")["value"] == data[name]
    assert not DeadLetter.objects.get().owner


@pytest.mark.parametrize(
    ("url", "name"),
    [("/letters/", "search"), ("/groups/", "q"), ("/groups/", "owner"), ("/subjects/", "q"), ("/audit/", "q")],
)
def test_long_filter_is_refused_and_kept(page, url, name):
    response = page.get(url, {name: TOO_LONG}, follow=True)

    assert response.status_code in (400, 422)
    assert select_one(response, f"main input[name={name}]")["value"] == TOO_LONG
