"""Recovering a subject's only letter on the subject's page."""

import pytest
from django.utils import timezone

from deadletters.client.messaging.messages import EXPECTED_KEY
from deadletters.groups import rollup
from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus
from deadletters.notes import services as note_services
from queues.models import InboxMessage
from tests.support.factories import create_letter, create_user
from tests.support.grouping import get_letter_group
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.web.recovery.test_header_pause import create_member

pytestmark = pytest.mark.django_db

URL = "/subject/?type=order&id=7"
FORM = "#recover-letter"


def create_order_letter(**fields):
    return create_letter(subjects=[("order", "7")], **fields)


@pytest.fixture
def letter():
    """The order's only open letter, among its old letters and those of another order."""
    create_order_letter(status=RecoveryStatus.PERMANENTLY_FAILED, error="OSError: disk full")
    create_order_letter(status=RecoveryStatus.RECOVERED, error="OSError: disk full")
    create_letter(subjects=[("order", "8")])
    letter = create_order_letter()
    rollup.roll_up()
    return letter


def press_recover(client, response, headers=HTMX):
    data = get_form_data(response, FORM) | {"latest_note": select_one(response, "[form=recover-letter]")["value"]}
    return client.post(select_one(response, FORM)["action"], data, headers=headers)


def poll(client, response):
    return client.get(select_one(response, "#page-poll")["hx-get"], headers=HTMX)


def add_note(letter):
    return note_services.add_note(dead_letter_id=letter.pk, text="Wait", user=create_user("ada", "Operators"))


def test_only_letter_is_sent_without_a_run(page, letter):
    response = press_recover(page, page.get(URL))

    assert InboxMessage.objects.get().dead_letter_id == letter.pk
    assert not RecoveryRun.objects.exists()
    assert get_text(response, "#subject-status").startswith("Being recovered.")
    assert not select(response, FORM)


def test_browser_without_javascript_returns_to_the_subject(page, letter):
    assert press_recover(page, page.get(URL), headers={}).url == URL
    assert InboxMessage.objects.count() == 1


def test_outcome_offers_the_open_letters_with_the_same_error(page, letter):
    create_letter(status=RecoveryStatus.RECOVERED)
    started = press_recover(page, page.get(URL))
    DeadLetter.objects.filter(pk=letter.pk).update(
        recovery_status=RecoveryStatus.RECOVERED, recovered_at=timezone.now()
    )

    response = poll(page, started)

    assert "succeeded just now. 1 other letter with the same error" in get_text(response, "#subject-status")
    assert get_links(response, "#subject-status a") == [get_letter_group(letter).get_absolute_url()]


def test_second_operator_with_a_stale_page_sends_nothing(page, signed_in, letter):
    colleague = signed_in(create_user("ada", "Operators"))
    stale_page = colleague.get(URL)
    press_recover(page, page.get(URL))

    response = press_recover(colleague, stale_page)

    assert response.status_code == 409
    assert "olga already started a recovery" in get_text(response, "[role=alert]")
    assert InboxMessage.objects.count() == 1


def test_stale_page_does_not_send_a_letter_that_has_failed_again(page, letter):
    stale_page = page.get(URL)
    DeadLetter.objects.filter(pk=letter.pk).update(occurrence_count=2)

    assert press_recover(page, stale_page).status_code == 409
    assert not InboxMessage.objects.exists()


def test_new_note_stops_the_recovery_once(page, letter):
    stale_page = page.get(URL)
    add_note(letter)

    refusal = press_recover(page, stale_page)
    assert refusal.status_code == 409
    assert "Wait" in get_text(refusal, "#timeline")
    assert not InboxMessage.objects.exists()

    assert press_recover(page, refusal).status_code == 200
    assert InboxMessage.objects.exists()


@pytest.mark.parametrize("has_other_note", [False, True])
def test_own_note_counts_as_seen_unless_another_has_arrived(page, letter, has_other_note):
    note_url = select_one(page.get(URL), ".note-form")["action"]
    if has_other_note:
        add_note(letter)

    response = page.post(note_url, {"text": "Fixed", "note_only": "on", "latest_note": 0}, headers=HTMX)

    assert bool(select(response, "[name=latest_note]")) is not has_other_note


@pytest.mark.parametrize(
    "change",
    [
        {"recovery_status": RecoveryStatus.HELD},
        {"warnings": [{"code": "has_copy", "text": "There is a copy."}]},
        {"failure_detail": {"detail": {EXPECTED_KEY: True}}},
    ],
    ids=["hold", "warning", "expected error"],
)
def test_letter_with_a_hold_or_warning_opens_its_own_page(page, letter, change):
    stale_page = page.get(URL)
    DeadLetter.objects.filter(pk=letter.pk).update(**change)

    assert press_recover(page, stale_page)["HX-Redirect"] == letter.get_absolute_url()
    assert not InboxMessage.objects.exists()
    assert not select(page.get(URL), FORM)
    assert get_links(page.get(URL), "#subject-header a.primary") == [letter.get_absolute_url()]


def test_poll_keeps_the_button_for_its_letter_and_only_links_to_another(page, letter):
    loaded = page.get(URL)
    assert select_one(poll(page, loaded), FORM)["action"] == select_one(loaded, FORM)["action"]

    DeadLetter.objects.filter(pk=letter.pk).update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)
    other = create_order_letter()

    assert not select(poll(page, loaded), FORM)
    assert get_links(poll(page, loaded), "#subject-header a.primary") == [other.get_absolute_url()]


def test_poll_does_not_turn_a_review_into_a_direct_recovery(page, letter):
    other = create_order_letter()
    loaded = page.get(URL)
    assert get_text(loaded, "#recover-subject") == "Recover 2 letters"

    DeadLetter.objects.filter(pk=other.pk).update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)

    assert not select(poll(page, loaded), FORM)


def test_letter_of_another_subject_is_refused(page, letter):
    assert page.post(f"/subject/recover?type=order&id=8&letter={letter.pk}").status_code == 404


def test_viewer_is_offered_no_recovery(signed_in, viewer, letter):
    assert not select(signed_in(viewer).get(URL), "#subject-header .primary")


def test_old_recovery_is_not_the_outcome_of_a_later_letter_that_was_given_up(page):
    create_order_letter(status=RecoveryStatus.RECOVERED)
    create_order_letter(status=RecoveryStatus.PERMANENTLY_FAILED, dead_lettered_at=timezone.now())

    assert "succeeded" not in get_text(page.get(URL), "#subject-status")


def test_button_does_not_send_another_letter_than_the_status_names(signed_in, letter):
    create_order_letter(source_table="wh_outbox", destination="partner")

    response = signed_in(create_member(["recover"], sources=["wh_inbox"])).get(URL)

    assert get_links(response, "#subject-header a.primary") == [letter.get_absolute_url()]
