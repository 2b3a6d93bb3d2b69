"""Letters that are held without anyone's decision are brought to a person's attention."""

from datetime import timedelta

import pytest
from django.db.models.functions import Now
from django.urls import reverse
from django.utils import timezone

from deadletters.alerts.services import check_rules
from deadletters.lifecycle.rules import HOLD_REASONS, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import AlertKind, AlertRule, DeadLetter, Decision, Disposition, FailureGroup
from deadletters.reports.backlog import get_backlog
from deadletters.triage.groups import rollup
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, select

pytestmark = pytest.mark.django_db

TOMORROW = timezone.now() + timedelta(days=1)


@pytest.fixture(autouse=True)
def rule():
    return AlertRule.objects.create(
        kind=AlertKind.NEEDS_PERSON, channel="chat", created_at=timezone.now() - timedelta(days=1)
    )


def hold(reason=Decision.REFUSED):
    letter = create_letter(dead_lettered_at=timezone.now() - timedelta(hours=1))
    apply_event([letter.pk], Event.HOLD, reason)
    rollup.roll_up()
    return letter.pk


def check():
    bodies = []
    _, failed = check_rules(lambda _channel, notification: bodies.append(notification.body))
    assert not failed
    return bodies


@pytest.mark.parametrize("reason", HOLD_REASONS)
def test_group_alerts_once_in_each_episode(reason):
    first = hold(reason)
    (body,) = check()
    assert str(reason.general_sentence) in body
    second = hold(reason)
    assert check() == []

    apply_event([first, second], Event.GIVE_UP)
    rollup.roll_up()
    assert check() == []
    hold(reason)
    assert len(check()) == 1


@pytest.mark.parametrize(
    ("model", "values"),
    [
        (DeadLetter, {"operator_disposition": Disposition.HOLD_INDEFINITELY}),
        (AlertRule, {"created_at": Now() - timedelta(minutes=1)}),
        (DeadLetter, {"muted_until": TOMORROW}),
        (FailureGroup, {"muted_until": TOMORROW}),
        (AlertRule, {"source": "billing"}),
        (AlertRule, {"message_type": "other."}),
    ],
)
def test_deliberate_upgraded_muted_and_unrelated_holds_do_not_alert(model, values):
    hold()
    model.objects.update(**values)

    assert check() == []


def test_refused_letter_gets_old_and_needs_attention():
    AlertRule.objects.update(kind=AlertKind.OLD_LETTER)
    hold()

    assert len(check()) == 1
    assert [row.letters for row in get_backlog(now=timezone.now()).needing_person] == [1]


def test_group_that_also_has_open_letters_offers_to_recover_the_held_ones(client):
    create_letter()
    hold()
    client.force_login(create_user("root", is_superuser=True))
    page = client.get(FailureGroup.objects.get().get_absolute_url())

    data = get_form_data(page, ".group-actions form:has([name=filter][value*=held])")
    review = client.post(reverse("deadletters:run_create"), data, follow=True)

    assert select(review, "[name=include_held][checked]")
