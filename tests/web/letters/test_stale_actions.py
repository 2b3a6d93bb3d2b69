"""An action applies to the letter as it was displayed, or is rejected with the changes."""

import pytest

from deadletters.letters import services
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.notes import services as note_services
from queues import Terminal, handles
from tests.support.draining import drain
from tests.support.editing import edit
from tests.support.factories import create_letter
from tests.support.html import HTMX, get_form_data, get_text, select
from tests.support.letter_page import submit
from tests.support.urls import get_url

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

STATE_ACTIONS = {
    "recover": ("letter_recover", (), {}),
    "hold": ("letter_set_status", (), {"decision": "hold"}),
    "give up": ("letter_set_status", (), {"decision": "give_up"}),
    "edit": ("payload_edit", (), {"payload": "[1]", "step": "preview"}),
    "restore": ("payload_restore", (1,), {}),
    "purge": ("letter_purge", (), {}),
}
ACTIONS = {
    **STATE_ACTIONS,
    "assign": ("letter_assign", (), {"owner": "vera"}),
}


@pytest.fixture
def letter(lead):
    """A letter with two payload versions, so that every action applies to it."""
    letter = create_letter(message_type="test.Order", error="ValueError: first problem")
    edit(letter, '{"order_id": "43"}', lead)
    return DeadLetter.objects.get()


@pytest.fixture
def submit_stale(signed_in, lead, letter):
    """Submit an action for the original `letter`, check that it is rejected, and return the displayed changes."""

    def run(action):
        name, args, data = ACTIONS[action]
        before = list(DeadLetter.objects.order_by("pk").values())
        response = submit(signed_in(lead), name, letter, *args, reason="because", **data)
        assert response.status_code == 409
        assert list(DeadLetter.objects.order_by("pk").values()) == before
        return [get_text(change) for change in select(response, ".conflict dd")]

    return run


@pytest.mark.sweep
@pytest.mark.parametrize("action", ACTIONS)
def test_new_failure_is_a_conflict(submit_stale, letter, lead, handlers, action):
    @handles("test.Order")
    def handler(message):
        raise Terminal(KeyError("second problem"))

    services.recover(dead_letter_id=letter.pk, user=lead)
    drain()

    changes = submit_stale(action)

    assert "1 → 2" in changes
    assert "ValueError: first problem → KeyError: 'second problem'" in changes


@pytest.mark.sweep
@pytest.mark.parametrize("action", STATE_ACTIONS)
def test_edited_payload_is_a_conflict(submit_stale, lead, action):
    edit(DeadLetter.objects.get(), '{"order_id": "44"}', lead)

    assert submit_stale(action) == ["2 → 3", "lea"]


@pytest.mark.sweep
@pytest.mark.parametrize("action", STATE_ACTIONS)
def test_hold_by_another_user_is_a_conflict(submit_stale, letter, operator, action):
    changes = {"operator_disposition": Disposition.HOLD_INDEFINITELY.value}
    services.change_letter(dead_letter_id=letter.pk, user=operator, changes=changes)

    assert submit_stale(action) == ["Open → Held", "None → Hold", "olga"]


@pytest.mark.sweep
@pytest.mark.parametrize("action", STATE_ACTIONS)
def test_hold_by_a_policy_is_a_conflict(submit_stale, action):
    DeadLetter.objects.update(recovery_status=RecoveryStatus.HELD)

    assert submit_stale(action) == ["Open → Held", "lea"]


@pytest.mark.sweep
@pytest.mark.parametrize("action", STATE_ACTIONS)
def test_started_recovery_is_a_conflict(submit_stale, letter, operator, action):
    services.recover(dead_letter_id=letter.pk, user=operator)

    assert submit_stale(action) == ["Open → Recovering", "olga"]


def test_concurrent_change_of_the_same_field_is_a_conflict(submit_stale, letter, operator):
    services.change_letter(dead_letter_id=letter.pk, user=operator, changes={"owner": "theirs"})

    assert submit_stale("assign") == ["– → theirs", "olga"]


@pytest.mark.parametrize("action", STATE_ACTIONS)
def test_new_owner_and_note_are_not_a_conflict(signed_in, lead, letter, action):
    services.change_letter(dead_letter_id=letter.pk, user=lead, changes={"owner": "vera"})
    note_services.add_note(dead_letter_id=letter.pk, user=lead, text="looking")
    name, args, data = ACTIONS[action]

    assert submit(signed_in(lead), name, letter, *args, reason="because", **data).status_code in (200, 302)


@pytest.mark.parametrize("headers", [{}, HTMX], ids=["page", "htmx"])
def test_rejected_form_keeps_its_input_and_can_be_submitted_again(page, letter, headers):
    DeadLetter.objects.update(occurrence_count=2)
    response = submit(page, "letter_set_status", letter, headers=headers, decision="give_up", reason="cancelled")
    data = get_form_data(response, "details[open] form")

    page.post(get_url("letter_set_status", letter), data)

    assert data["reason"] == ["cancelled"]
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PERMANENTLY_FAILED
