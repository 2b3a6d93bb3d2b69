"""Bulk triage of selected or matching letters."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.letters import services
from deadletters.letters.services import bulk
from deadletters.models import DeadLetter, Disposition, Note, OperatorAction, RecoveryRun, RecoveryStatus
from tests.support.bulk import confirm, request_confirmation
from tests.support.factories import NOON, create_letter, create_user
from tests.support.html import HTMX, get_form_data, get_invalid_fields, get_links, get_text, select, select_one
from tests.support.listing import get_row_ids
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

OPEN, HELD, GIVEN_UP = RecoveryStatus.PENDING, RecoveryStatus.HELD, RecoveryStatus.PERMANENTLY_FAILED
ALL_OPEN = {"scope": "matching", "filter": "status=open"}
UNDO_LINK = ".messages a[href*='letters=']"


def selected(*letters):
    return {"scope": "selected", "letter": [letter.pk for letter in letters]}


def get_statuses():
    return sorted(DeadLetter.objects.values_list("recovery_status", flat=True))


def test_list_form_changes_only_the_selected_letters(page):
    letter, _other = create_letter(), create_letter()
    data = get_form_data(page.get("/letters/"), "#selection")

    confirmation = request_confirmation(page, **data, letter=letter.pk)
    assert get_row_ids(confirmation) == [letter.pk]
    assert get_statuses() == [OPEN, OPEN]

    assert confirm(page, confirmation).url == "/letters/?status=open"
    assert DeadLetter.objects.get(recovery_status=HELD) == letter


def test_matching_scope_changes_exactly_the_matching_letters(page):
    expected = {create_letter(message_type="a", dead_lettered_at=NOON) for _ in range(2)}
    create_letter(message_type="a", dead_lettered_at=NOON - timedelta(days=9))
    create_letter(message_type="b", dead_lettered_at=NOON)

    confirm(page, request_confirmation(page, scope="matching", filter="type=a&since=2026-01-14"))

    assert set(DeadLetter.objects.filter(recovery_status=HELD)) == expected


@pytest.mark.parametrize(("url", "scope"), [("/letters/", {"status": "open"}), ("/letters/?status=", {})])
def test_recover_all_creates_a_run_for_the_filter(page, url, scope):
    create_letter()

    page.post(get_url("run_create"), get_form_data(page.get(url), "#recover-all"))

    assert RecoveryRun.objects.get().scope == {"filter": scope}


def test_request_and_each_letter_are_audited(page):
    letters = [create_letter(), create_letter(status=HELD)]

    confirm(page, request_confirmation(page, "give_up", **selected(*letters)), reason="obsolete")

    assert set(OperatorAction.objects.values_list("dead_letter_id", "reason")) == {
        (letter_id, "obsolete") for letter_id in (None, letters[0].pk, letters[1].pk)
    }
    (audit_url,) = get_links(page.get("/letters/"), ".messages a[href^='/audit/']")
    assert all(str(letter.pk) in page.get(audit_url).text for letter in letters)


@pytest.mark.sweep
@pytest.mark.parametrize(
    "data",
    [
        {},
        {"scope": "selected"},
        {"scope": "matching", "filter": "size=25"},
        {"scope": "matching", "filter": "stauts=open"},
        {"scope": "everything", "filter": "status=open"},
        {**ALL_OPEN, "action": "burn"},
    ],
)
def test_invalid_selection_never_means_every_letter(page, data):
    create_letter()
    data = {"action": "hold", "requested_at": timezone.now().isoformat(), **data}

    assert page.post(get_url("bulk_confirm"), data).status_code == 422
    assert page.post(get_url("bulk_apply"), data).status_code == 422
    assert get_statuses() == [OPEN]


def test_too_many_matches_are_rejected(page, monkeypatch):
    monkeypatch.setattr(bulk, "MAX_LETTERS", 1)
    create_letter(), create_letter()

    assert request_confirmation(page, **ALL_OPEN).status_code == 422


def test_letters_that_fail_after_the_preview_are_excluded(page):
    create_letter()
    confirmation = request_confirmation(page, **ALL_OPEN)
    late = create_letter(dead_lettered_at=timezone.now())

    assert confirm(page, confirmation).status_code == 302
    assert DeadLetter.objects.get(recovery_status=OPEN) == late


def test_changed_matches_return_409_and_can_be_confirmed_again(page):
    _letter, other = create_letter(), create_letter()
    confirmation = request_confirmation(page, "give_up", **ALL_OPEN)
    DeadLetter.objects.filter(pk=other.pk).update(recovery_status=HELD)

    response = confirm(page, confirmation, reason="obsolete")

    assert response.status_code == 409
    assert get_text(response, ".conflict dd") == "2 → 1"
    assert get_statuses() == [OPEN, HELD]
    confirm(page, response)
    assert get_statuses() == [HELD, GIVEN_UP]
    assert OperatorAction.objects.get(action="triage").reason == "obsolete"


def test_different_matches_of_the_same_number_return_409(page):
    first, second = create_letter(), create_letter(status=HELD)
    confirmation = request_confirmation(page, "give_up", **ALL_OPEN)
    DeadLetter.objects.filter(pk=first.pk).update(recovery_status=HELD)
    DeadLetter.objects.filter(pk=second.pk).update(recovery_status=OPEN)

    assert confirm(page, confirmation).status_code == 409


@pytest.mark.parametrize(
    ("action", "change", "status"),
    [
        ("give_up", {"occurrence_count": 2}, 409),
        ("give_up", {"recovery_status": HELD, "operator_disposition": Disposition.HOLD_INDEFINITELY}, 409),
        ("assign", {"owner": "mei"}, 409),
        ("give_up", {"owner": "mei"}, 302),
        ("assign", {"recovery_status": HELD}, 302),
    ],
)
def test_only_relevant_changes_cause_a_conflict(page, action, change, status):
    confirmation = request_confirmation(page, action, **selected(create_letter()))
    DeadLetter.objects.update(**change)

    assert confirm(page, confirmation, owner="olga").status_code == status
    assert OperatorAction.objects.exists() == (status == 302)


def test_large_selection_needs_its_count_typed(page, monkeypatch):
    monkeypatch.setattr(bulk, "CONFIRM_ABOVE", 1)
    confirmation = request_confirmation(page, **selected(create_letter(), create_letter()))

    for text in ("", "1"):
        response = confirm(page, confirmation, typed_count=text, reason="outage")
        assert (response.status_code, get_invalid_fields(response)) == (422, {"typed_count"})
        assert get_form_data(response, "#bulk-confirm")["reason"] == ["outage"]
    assert get_statuses() == [OPEN, OPEN]
    confirm(page, confirmation, typed_count=" 2 ")
    assert get_statuses() == [HELD, HELD]


def test_inapplicable_letters_are_skipped_and_reported(page):
    letters = [create_letter(status=status) for status in (OPEN, RecoveryStatus.RECOVERED, RecoveryStatus.RECOVERED)]

    confirmation = request_confirmation(page, **selected(*letters))
    assert get_text(confirmation, "#bulk-confirm button") == "Hold 1 letter"
    assert get_text(confirmation, "#skipped").startswith("2 ")

    confirm(page, confirmation)
    assert "2 recovered" in get_text(page.get("/letters/"), ".messages")


def test_action_that_would_change_nothing_is_disabled(page):
    confirmation = request_confirmation(page, **selected(create_letter(status=RecoveryStatus.RECOVERED)))

    assert select_one(confirmation, "#bulk-confirm button").has_attr("disabled")


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("action", "before", "after"),
    [("hold", OPEN, HELD), ("release", HELD, OPEN), ("give_up", OPEN, GIVEN_UP), ("reopen", GIVEN_UP, OPEN)],
)
def test_status_change_can_be_reversed_for_the_changed_letters(page, action, before, after):
    letter, recovered = create_letter(status=before), create_letter(status=RecoveryStatus.RECOVERED)
    confirm(page, request_confirmation(page, action, **selected(letter, recovered)))
    assert DeadLetter.objects.get(pk=letter.pk).recovery_status == after

    (undo_url,) = get_links(page.get("/letters/"), UNDO_LINK)
    confirmation = page.get(undo_url)
    confirm(page, confirmation)

    assert get_row_ids(confirmation) == [letter.pk]
    assert DeadLetter.objects.get(pk=letter.pk).recovery_status == before


def test_large_change_has_no_undo_link(page, monkeypatch):
    monkeypatch.setattr("deadletters.web.letters.bulk.MAX_UNDO_LETTERS", 1)

    confirm(page, request_confirmation(page, **selected(create_letter(), create_letter())))

    assert get_statuses() == [HELD, HELD]
    assert not select(page.get("/letters/"), UNDO_LINK)


@pytest.mark.parametrize(("owner", "warns"), [("olga", False), ("ogla", True)])
def test_assign_sets_the_owner_and_warns_about_unknown_names(page, owner, warns):
    confirm(page, request_confirmation(page, "assign", **selected(create_letter())), owner=f" {owner} ")

    assert DeadLetter.objects.get().owner == owner
    assert bool(select(page.get("/letters/"), ".messages .warning")) == warns


@pytest.mark.usefixtures("viewer")
def test_owner_suggestions_are_active_users_who_can_triage(page):
    create_user("root", is_superuser=True)
    create_user("former", "Operators", is_active=False)

    options = select(page.get(get_url("user_autocomplete"), headers=HTMX), "option")

    assert [option["value"] for option in options] == ["olga", "root"]


def test_note_is_added_to_each_letter(page):
    letters = [create_letter(), create_letter()]

    confirm(page, request_confirmation(page, "note", **selected(*letters)), text="Called the bank")

    assert set(Note.objects.values_list("dead_letter", "text")) == {(each.pk, "Called the bank") for each in letters}


@pytest.mark.parametrize(("action", "field", "value"), [("assign", "owner", "x" * 500), ("note", "text", " ")])
def test_invalid_input_is_kept_with_a_field_error(page, action, field, value):
    response = confirm(page, request_confirmation(page, action, **selected(create_letter())), **{field: value})

    assert (response.status_code, get_invalid_fields(response)) == (422, {field})
    assert get_form_data(response, "#bulk-confirm")[field] == [value]
    assert not OperatorAction.objects.exists()


def test_service_works_in_batches_and_counts_missing_letters(operator, monkeypatch):
    monkeypatch.setattr(bulk, "BATCH_ROWS", 2)
    ids = [*(create_letter().pk for _ in range(5)), uuid4()]

    result = services.bulk_triage(user=operator, ids=ids, action="hold", description="")

    assert (result.count, result.skipped) == (5, {"gone": 1})
    summaries = OperatorAction.objects.filter(dead_letter_id=None).order_by("pk")
    assert [entry.action for entry in summaries] == ["bulk_triage_start", "bulk_triage"]


def test_service_query_count_does_not_grow_with_letters(operator, django_assert_max_num_queries):
    ids = [create_letter().pk for _ in range(20)]

    with django_assert_max_num_queries(15):
        services.bulk_triage(user=operator, ids=ids, action="hold", description="")
