"""Notes are shown wherever an operator decides to recover letters."""

from io import StringIO
from secrets import token_hex
from unittest.mock import Mock
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext

from deadletters.groups import rollup
from deadletters.models import DeadLetterSubject, Note, RecoveryStatus
from deadletters.notes.queries import get_related_notes
from deadletters.recovery import preview
from tests.support.factories import create_letter, create_run
from tests.support.grouping import get_letter_group
from tests.support.html import HTMX, get_form_data, get_text, select, select_one
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]
TARGETS = ["dead_letter", "group", "subject_key"]


def create_customer_letter(number=1):
    """Create a letter. Each number, 1 or 2, has its own customer and group."""
    letter = create_letter(error=["KeyError: x", "TypeError: y"][number - 1], subjects=[("customer", str(number))])
    rollup.roll_up()
    return letter


def add_note(letter, target, text="Do not recover."):
    targets = {
        "dead_letter": letter,
        "group": get_letter_group(letter),
        "subject_key": letter.subjects.get().subject_key,
    }
    Note.objects.create(text=text, author="colleague", **{target: targets[target]})


def get_notes(response):
    return [get_text(note) for note in select(response, ":is(#related-notes, #noted-letters, #note-list) > ol .text")]


@pytest.mark.parametrize("target", TARGETS)
def test_note_is_shown_on_each_page_that_recovers(page, target):
    letter = create_customer_letter()
    add_note(letter, target)
    add_note(create_customer_letter(2), target, "Unrelated.")
    run = create_run([letter])
    buttons = {
        letter.get_absolute_url(): get_url("letter_recover", letter.pk),
        run.get_absolute_url(): get_url("run_start", run.pk),
    }

    for url, action in buttons.items():
        response = page.get(url)
        assert get_notes(response) == ["Do not recover."]
        assert select(response, f"form[action='{action}']")
    assert select_one(page.get(run.get_absolute_url()), "ol.notes").find_next("form", action=action)
    assert "Do not recover." in get_text(page.get("/subject/?type=customer&id=1"), "#timeline")


def test_newer_notes_do_not_hide_the_note_of_another_target(page, monkeypatch):
    monkeypatch.setattr("deadletters.web.recovery.review.MAX_INLINE_PREVIEW", 1)
    first, *others = [create_customer_letter(1), *(create_customer_letter(2) for _ in range(6))]
    for target in TARGETS:
        add_note(first, target, target)
    for number, letter in enumerate(others):
        add_note(letter, "dead_letter", "Added in bulk.")
        add_note(letter, "group", f"Update {number}")

    response = page.get(create_run([first, *others]).get_absolute_url())

    assert get_notes(response)[:5] == ["Update 5", "Update 4", "Update 3", "Update 2", "group"]
    assert get_notes(response)[5:] == [*["Added in bulk."] * 6, "dead_letter", "subject_key"]


def create_noted_orders(count, target="dead_letter"):
    letters = [create_letter(subjects=[("order", str(number))]) for number in range(count)]
    rollup.roll_up()
    for letter in letters:
        add_note(letter, target)
    return letters


def get_noted_subjects(response):
    return [get_text(subject) for subject in select(response, "#noted-letters h3 .subject")]


@pytest.mark.parametrize("target", ["dead_letter", "subject_key"])
def test_review_leads_to_every_letter_with_the_same_note(page, monkeypatch, target):
    monkeypatch.setattr("deadletters.recovery.queries.notes.PAGE_SIZE", 2)
    run = create_run([*create_noted_orders(3, target), create_letter()])

    first = page.get(run.get_absolute_url())
    second = page.get(select_one(first, "#noted-letters [rel=next]")["href"])

    assert first.context["notes"].total == 3
    assert first.context["notes"].remaining == 1
    assert get_noted_subjects(first) + get_noted_subjects(second) == ["order 2", "order 1", "order 0"]
    assert not select(second, "#noted-letters [rel=next]")
    assert get_noted_subjects(page.get(run.get_absolute_url(), {"notes_page": 9})) == get_noted_subjects(first)


def test_note_on_a_subject_of_many_letters_does_not_bury_another(page):
    (order,), letters = create_noted_orders(1), [create_customer_letter() for _ in range(3)]
    add_note(letters[0], "subject_key")

    assert get_noted_subjects(page.get(create_run([*letters, order]).get_absolute_url()))[1] == "order 0"


def test_review_counts_a_letter_once_and_mentions_its_older_notes(page):
    letter = create_customer_letter()
    for target in ["subject_key", *["dead_letter"] * 22]:
        add_note(letter, target, "password=hunter2")

    response = page.get(create_run([letter]).get_absolute_url())

    assert response.context["notes"].total == 1
    assert get_text(response, "[data-older]").startswith("2 ")
    assert "hunter2" not in response.text


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("choice", [{}, {"skip_noted": "on"}])
def test_review_skips_letters_with_notes_on_request(page, target, choice):
    letters = create_noted_orders(2, target)
    run = create_run([*letters, create_letter()])
    review = page.get(run.get_absolute_url())

    response = page.post(get_url("run_start", run), get_form_data(review, "#start .action-form") | choice, follow=True)

    assert bool(select(review, "[name=skip_noted]")) == (target != "group")
    skipped = {item.dead_letter_id for item in run.items.filter(state="skipped", reason="has_note")}
    assert skipped == ({letter.pk for letter in letters} if choice and target != "group" else set())
    assert [get_text(name) for name in select(response, "#items .cell-title")] == [
        "order 0",
        "order 1",
        "shop.PlaceOrder",
    ]


@pytest.mark.parametrize("target", ["dead_letter", "subject_key"])
def test_new_note_on_a_later_page_stops_the_start_and_is_shown(page, monkeypatch, target):
    monkeypatch.setattr("deadletters.recovery.queries.notes.PAGE_SIZE", 1)
    letters = create_noted_orders(3)
    run = create_run(letters)
    data = get_form_data(page.get(run.get_absolute_url()), "#start .action-form")
    add_note(letters[1], target, "Paid by phone.")

    response = page.post(get_url("run_start", run), data)

    assert response.status_code == 409
    assert "Paid by phone." in get_notes(response)


def test_command_names_each_letter_with_a_note():
    create_noted_orders(2)
    output = StringIO()

    call_command("dead_letters", "recover", "--everything", "--dry-run", "--skip-noted", stdout=output, stderr=output)

    assert "(order 0)" in output.getvalue()
    assert "(order 1)" in output.getvalue()


@pytest.mark.parametrize("own_sql", [False, True])
@pytest.mark.parametrize("view", ["letter_recover", "run_start"])
def test_note_that_is_newer_than_the_page_is_a_conflict_once(page, operator, view, own_sql):
    letter = create_customer_letter()
    target = letter if view == "letter_recover" else create_run([letter])
    url = get_url(view, target.pk)
    data = get_form_data(page.get(target.get_absolute_url()), f"form[action='{url}']")
    Note.objects.create(group=get_letter_group(letter), text="Wait.", author=operator.username if own_sql else "ann")

    response = page.post(url, data)

    assert (response.status_code, get_notes(response)) == (409, ["Wait."])
    assert page.post(url, get_form_data(response, f"form[action='{url}']")).status_code == 302


@pytest.mark.parametrize(("has_unread_note", "status"), [(False, 302), (True, 409)])
def test_adding_a_note_acknowledges_no_other_note(page, has_unread_note, status):
    letter = create_customer_letter()
    url = get_url("letter_recover", letter.pk)
    data = get_form_data(page.get(letter.get_absolute_url()), f"form[action='{url}']")
    if has_unread_note:
        add_note(letter, "group")

    note = {"text": "Fixed.", "note_only": "on", "latest_note": data["latest_note"]}
    response = page.post(get_url("letter_add_note", letter.pk), note, headers=HTMX)
    data |= {field["name"]: field["value"] for field in select(response, "input[hx-swap-oob]")}

    assert page.post(url, data).status_code == status


@pytest.mark.parametrize("text", ["Fixed.", " "], ids=["saved", "rejected"])
def test_related_notes_stay_on_the_page_after_a_note_is_submitted(page, text):
    letter = create_customer_letter()
    add_note(letter, "group")

    response = page.post(get_url("letter_add_note", letter.pk), {"text": text, "note_only": "on"}, headers=HTMX)

    assert "Do not recover." in get_notes(response)


def test_poll_of_a_letter_shows_the_note_that_its_form_acknowledges(page):
    letter = create_customer_letter()
    poll_url = select_one(page.get(letter.get_absolute_url()), "#state")["hx-get"]
    add_note(letter, "subject_key")

    response = page.get(poll_url, headers=HTMX)

    assert get_notes(response) == ["Do not recover."]
    assert select_one(response, "[name=latest_note]")["value"] == str(Note.objects.get().pk)


def test_letter_does_not_count_its_own_notes_as_omitted(page, monkeypatch):
    monkeypatch.setattr("deadletters.notes.queries.MAX_RELATED_NOTES", 2)
    letter = create_customer_letter()
    for target in ["group"] * 2 + ["dead_letter"] * 6:
        add_note(letter, target)

    assert get_text(page.get(letter.get_absolute_url()), ".older-notes > p").endswith(": 1")


def test_editor_shows_a_new_note_as_a_conflict_once(admin_client):
    letter = create_customer_letter()
    url, edit = get_url("payload_edit", letter.pk), {"payload": '{"a": 1}'}
    data = get_form_data(admin_client.get(url))
    add_note(letter, "group")

    response = admin_client.post(url, data | edit)

    assert (response.status_code, get_notes(response)) == (409, ["Do not recover."])
    assert admin_client.post(url, get_form_data(response)).status_code == 200


def test_page_and_command_mask_notes(page):
    letter, secret, output = create_customer_letter(), token_hex(), StringIO()
    add_note(letter, "group", f"Wait for password={secret}")

    call_command("dead_letters", "recover", str(letter.pk), "--dry-run", stdout=output, stderr=output)

    for text in (output.getvalue(), *get_notes(page.get(letter.get_absolute_url()))):
        assert "Wait for" in text
        assert secret not in text


def test_preview_says_when_notes_could_not_be_loaded(page, monkeypatch):
    def fail(run, page):
        raise OperationalError

    url = create_run([create_customer_letter()]).get_absolute_url()
    assert not select(page.get(url), "#related-notes")
    monkeypatch.setattr("deadletters.recovery.preview.get_run_notes", fail)

    assert "could not be loaded" in get_text(select_one(page.get(url), "#related-notes"))


@pytest.mark.parametrize(
    ("keeps_failing", "has_note", "status"), [(True, True, 302), (False, False, 302), (False, True, 409)]
)
def test_failed_check_for_new_notes_stops_the_start_once(page, monkeypatch, keeps_failing, has_note, status):
    letter = create_customer_letter()
    run = create_run([letter])
    data = get_form_data(page.get(run.get_absolute_url()), "#start .action-form")
    if has_note:
        add_note(letter, "dead_letter")
    get_run_notes = Mock(wraps=preview.get_run_notes, side_effect=OperationalError, __name__="get_run_notes")
    monkeypatch.setattr(preview, "get_run_notes", get_run_notes)

    response = page.post(get_url("run_start", run), data)

    run.refresh_from_db()
    assert (response.status_code, run.confirmed_at) == (409, None)
    if not keeps_failing:
        get_run_notes.side_effect = None
    assert page.post(get_url("run_start", run), get_form_data(response, "#start .action-form")).status_code == status


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("headers", [{}, HTMX], ids=["page", "htmx"])
def test_row_of_the_list_opens_a_letter_that_has_a_colleagues_note(page, target, headers):
    letter = create_customer_letter()
    add_note(letter, target)

    data = {"action": "recover", "row_version": letter.row_version}
    response = page.post(get_url("letter_row_action", letter.pk), data, headers=headers)

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.PENDING
    letter_page = page.get(response.url)
    assert get_notes(letter_page) == ["Do not recover."]
    form = "form[action*='/recover']"
    page.post(select_one(letter_page, form)["action"], get_form_data(letter_page, form))
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING


def test_row_of_the_list_recovers_past_the_users_own_note(page, operator):
    letter = create_customer_letter()
    Note.objects.create(dead_letter=letter, text="Fixed.", author=operator.username)

    data = {"action": "recover", "row_version": letter.row_version}
    page.post(get_url("letter_row_action", letter.pk), data, headers=HTMX)

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING


def test_notes_are_read_without_scanning_the_subjects_of_other_letters():
    letter, tenant = create_customer_letter(), {"type": "tenant", "id": "1", "subject_key": uuid4()}
    add_note(letter, "group")
    DeadLetterSubject.objects.bulk_create(
        DeadLetterSubject(dead_letter_id=uuid4(), position=0, **tenant) for _ in range(2000)
    )
    with CaptureQueriesContext(connection) as queries:
        get_related_notes([letter.pk])

    with connection.cursor() as cursor:
        cursor.execute("ANALYZE deadletters_subjects")
        cursor.execute(f"EXPLAIN {queries[0]['sql']}")
        plan = str(cursor.fetchall())

    assert "Seq Scan on deadletters_subjects" not in plan
    assert "Filter: (subject_key =" not in plan


def test_newer_notes_on_subjects_do_not_fold_the_note_of_the_group(page):
    subjects = [("order", str(number)) for number in range(6)]
    letter = create_letter(subjects=subjects)
    rollup.roll_up()
    Note.objects.create(group=get_letter_group(letter), author="vera", text="Do not recover")
    for subject in letter.subjects.all():
        Note.objects.create(subject_key=subject.subject_key, author="vera", text="Called")

    assert "Do not recover" in get_text(page.get(letter.get_absolute_url()), "#note-list > .notes")
