"""The status of waiting letters, on the pages of a group, a letter and a subject."""

from datetime import timedelta

import pytest
from django.utils import timezone
from django_celery_beat.models import PeriodicTask

from deadletters.letters import services
from deadletters.models import DeadLetter, Disposition, FailureGroup, RecoveryStatus
from deadletters.recovery import pausing
from deadletters.schedule import RECOVERY_SCHEDULE
from queues.workers.schedule import create_database_entries
from tests.support.grouping import get_letter_group
from tests.support.html import get_text, select, select_one
from tests.support.queued import create_worker
from tests.support.scheduling import create_grouped_letter

pytestmark = pytest.mark.django_db


@pytest.fixture
def letter():
    return create_grouped_letter(subjects=[("order", "7")], dead_lettered_at=timezone.now() - timedelta(hours=1))


def read_status(client, letter):
    """Return the label and the sentence of a letter's status, asserting that its three pages agree."""
    statuses = set()
    for url in (get_letter_group(letter).get_absolute_url(), letter.get_absolute_url(), "/subject/?type=order&id=7"):
        status = select_one(client.get(url), ".status:has([data-sentence])")
        statuses.add((get_text(status, "[data-kind]"), get_text(status, "[data-sentence]"), *status["class"]))
    assert len(statuses) == 1
    return statuses.pop()[:2]


def test_status_of_a_manual_letter_states_facts(page, signed_in, viewer, letter):
    expected = ("Needs attention.", "Not recovered automatically. A deploy may try it once more.")

    assert read_status(page, letter) == expected
    assert read_status(signed_in(viewer), letter) == expected


def test_status_of_several_letters_does_not_call_them_it(page, letter):
    create_grouped_letter(dead_lettered_at=letter.dead_lettered_at)

    assert "each letter" in get_text(page.get(get_letter_group(letter).get_absolute_url()), "[data-sentence]")


def test_held_letter_has_no_primary_button(page, letter):
    assert select(page.get(letter.get_absolute_url()), ".primary[data-key=r]")
    DeadLetter.objects.update(recovery_status=RecoveryStatus.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY)

    assert select(page.get(letter.get_absolute_url()), "[data-key=r]:not(.primary)")
    assert get_text(page.get("/groups/"), ".group-wait") == "Held"


def test_no_deploy_is_promised_for_a_terminal_error(page):
    letter = create_grouped_letter(subjects=[("order", "7")], cause="terminal")

    assert read_status(page, letter) == ("Needs attention.", "Not recovered automatically.")


def test_no_deploy_is_promised_while_the_schedule_is_disabled(page, letter):
    create_database_entries()
    PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name).update(enabled=False)

    assert "deploy" not in read_status(page, letter)[1]


def test_held_letter_is_called_held(page, operator, letter):
    services.change_letter(dead_letter_id=letter.pk, user=operator, action="hold")

    assert read_status(page, letter)[0] == "Held."


def test_letter_of_a_muted_group_is_called_muted(page, letter):
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(hours=1))

    assert read_status(page, letter)[0] == "Muted."


def test_sent_letter_is_being_recovered(page, operator, letter):
    create_worker(metadata={"types": [letter.message_type], "sources": ["wh_inbox"]})
    services.recover(dead_letter_id=letter.pk, user=operator)

    assert read_status(page, letter)[0] == "Being recovered."


@pytest.mark.parametrize(("source", "is_paused"), [("wh_inbox", True), ("wh_outbox", False)])
def test_no_deploy_is_promised_while_recovery_is_paused(page, operator, letter, source, is_paused):
    create_grouped_letter(source_table="wh_outbox", error="OSError: unrelated")
    pausing.pause(user=operator, sources=[source])

    _label, sentence = read_status(page, letter)

    assert ("paused" in sentence) is is_paused
    assert ("deploy" in sentence) is not is_paused
