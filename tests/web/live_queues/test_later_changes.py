"""An action on many queued messages respects what has happened since its confirmation was shown."""

from datetime import timedelta

import pytest

from deadletters.letters import services as letter_services
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERING
from deadletters.live_queues import services
from deadletters.models import DeadLetter, OperatorAction, SourceLimit
from queues import Terminal, append_event, projects, send
from queues.perspectives import subscribe
from queues.store import controls
from tests.contrib.alerts.conftest import timeline as timeline
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.html import get_text
from tests.support.queued import create_pause
from tests.support.waiting import run_schedule
from tests.web.common.test_source_limits import join
from tests.web.live_queues.conftest import MAIL
from tests.web.live_queues.test_bulk import get_result

pytestmark = pytest.mark.django_db


def send_with_one_attempt(order, **options):
    return send(MAIL, {"order": order}, max_attempts=1, **options).message_id


def get_counts(response):
    return [int(word) for word in get_result(response).split() if word.isdigit()]


def test_selected_message_that_has_become_a_letter_is_held(timeline, page, shop, confirm, submit, settings):
    timeline.run(20, step=10)
    first, _not_selected, last = send_with_one_attempt(1), send_with_one_attempt(2), shop.mail(3)
    confirmation = confirm("dead_letter", ids=[first, last])
    shop.fail()

    response = submit(confirmation)
    settings.QUEUES = {**settings.QUEUES, "GENERATION": "1.1"}
    timeline.run(30, step=2)

    letter = DeadLetter.objects.get(source_id=first)
    assert shop.mailed == {2: 1}
    assert letter.recovery_status == HELD
    assert OperatorAction.objects.get(dead_letter_id=letter.pk).reason == "wrong mail"
    assert get_counts(response) == [1, 1]


def test_message_that_becomes_a_letter_during_the_batch_is_held(page, shop, confirm, submit, monkeypatch):
    send_with_one_attempt(1)
    confirmation = confirm("dead_letter")
    lock_unclaimed = controls.lock_unclaimed

    def fail_and_lock(*args):
        shop.fail()
        return lock_unclaimed(*args)

    monkeypatch.setattr(controls, "lock_unclaimed", fail_and_lock)

    response = submit(confirmation)

    assert DeadLetter.objects.get().recovery_status == HELD
    assert get_text(page.get(response.url), "#count").startswith("1 ")


def test_message_that_a_policy_has_recovered_is_still_removed(timeline, shop, confirm, submit):
    send_with_one_attempt(1)
    confirmation = confirm("dead_letter")
    shop.fail(ConnectionRefusedError)
    timeline.work()
    timeline.wait(2)
    create_pause(MAIL)
    run_schedule()
    assert DeadLetter.objects.get().recovery_status == RECOVERING

    response = submit(confirmation)

    assert DeadLetter.objects.get().recovery_status == HELD
    assert get_counts(response) == [1]


@pytest.mark.parametrize(
    ("actions", "status"), [(["give_up"], GIVEN_UP), (["hold", "release"], OPEN), (["retry_now"], OPEN)]
)
def test_later_decision_on_the_letter_stands(shop, confirm, submit, admin_user, actions, status):
    send_with_one_attempt(1)
    confirmation = confirm("dead_letter")
    shop.fail()
    for action in actions:
        letter_services.change_letter(dead_letter_id=DeadLetter.objects.get().pk, user=admin_user, action=action)

    submit(confirmation)

    assert DeadLetter.objects.get().recovery_status == status


def test_only_the_letter_of_the_selected_perspective_is_held(handlers, confirm, submit):
    def refuse(_message):
        raise Terminal("invalid")

    for name in ("totals", "search"):
        projects(name, "shop.Placed", independent_streams=True)(refuse)
    subscribe()
    append_event("basket", "shop.Placed", {})
    confirmation = confirm("dead_letter", "perspective=totals", source="perspectives")
    drain("wh_perspective_events")

    submit(confirmation)

    statuses = dict(DeadLetter.objects.values_list("perspective_name", "recovery_status"))
    assert statuses == {"totals": HELD, "search": OPEN}


def test_holding_the_letter_needs_the_permission_for_its_source(signed_in, shop, confirm, submit):
    send_with_one_attempt(1)
    client = signed_in(join(create_user("ines"), ["wh_inbox"], "deadletters.triage"))
    confirmation = confirm("dead_letter", client=client)
    shop.fail()
    SourceLimit.objects.update(sources=["billing"])

    assert submit(confirmation, client=client).status_code == 403
    assert DeadLetter.objects.get().recovery_status == OPEN


def test_run_now_starts_only_the_stopped_messages_that_the_confirmation_counted(shop, confirm, submit, admin_user):
    stopped_before, stopped_later, stopped_again, _waiting = [shop.mail(order) for order in range(4)]
    for message_id in (stopped_before, stopped_again):
        services.stop(source="wh_inbox", message_id=message_id, user=admin_user)
    confirmation = confirm("run_now")
    services.run_now(source="wh_inbox", message_id=stopped_again, user=admin_user)
    for message_id in (stopped_later, stopped_again):
        services.stop(source="wh_inbox", message_id=message_id, user=admin_user)

    response = submit(confirmation)
    drain()

    assert shop.mailed == {0: 1, 3: 1}
    assert get_counts(response) == [2, 2, 2]  # Due, waiting for a worker, and unchanged


def test_confirmation_of_run_now_counts_the_messages_that_are_scheduled_for_later(shop, confirm, operator):
    shop.mail(1)
    shop.fail()
    shop.mail(2)
    services.stop(source="wh_inbox", message_id=shop.mail(3), user=operator)
    for order in (4, 5):
        send(MAIL, {"order": order}, delay=timedelta(days=7))

    assert get_text(confirm("run_now"), "#delayed").endswith(" 2")
