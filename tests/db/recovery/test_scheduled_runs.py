"""Automation recovers the newest of a schedule's failed runs. Each has its own `sent_at`, so the others are held."""

import pytest

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.contrib.alerts.findings import NO_ACTION
from deadletters.lifecycle.rules import GIVEN_UP, HELD, RECOVERED
from deadletters.models import DeadLetter, FailureGroup
from deadletters.notes.services import add_note_and_hold
from deadletters.recovery.plan import Duplicates, Plan
from queues import tasks
from tests.support.deploys import BUG, ORDER, Shop
from tests.support.failing_tasks import get_decision
from tests.support.html import get_text
from tests.support.runs import run_to_completion, start_run
from tests.support.timeline import Timeline

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

OUTAGE = ConnectionRefusedError("The warehouse is down.")
any_stream = pytest.mark.parametrize("stream", [None, "nightly"])
any_error = pytest.mark.parametrize("error", [BUG, OUTAGE], ids=["deploy", "outage"])


class BillingShop(Shop):
    def __init__(self, settings, **options):
        self.billed = []
        super().__init__(settings, Timeline(), max_attempts=1, **options)

    def handle(self, message):
        super().handle(message)
        self.billed.append(message.id)

    def fail_runs(self, payloads, stream=None, error=BUG):
        """Let a schedule send each payload, and return the IDs of the messages, which have all failed."""
        self.deploy("2.0", error, minutes=0)
        message_ids = []
        for payload in payloads:
            task_id = tasks.send.apply([ORDER, payload, stream], throw=True).id
            self.use_attempts()
            message_ids.append(DeadLetter.objects.get(source_id=task_id).source_id)
        return message_ids

    def repair(self, error=BUG):
        self.deploy("3.0" if error is BUG else "2.0", minutes=5)


def list_statuses():
    return list(DeadLetter.objects.order_by("first_dead_lettered_at").values_list("recovery_status", flat=True))


@any_stream
@any_error
def test_newest_run_is_repeated_and_the_others_need_attention(settings, stream, error):
    shop = BillingShop(settings)
    runs = shop.fail_runs([7] * 3, stream, error)

    shop.repair(error)
    shop.deploy("4.0", minutes=3)

    assert shop.billed == [runs[-1]]
    assert list_statuses() == [HELD, HELD, RECOVERED]
    assert all(get_decision(letter).needs_attention for letter in DeadLetter.objects.filter(recovery_status=HELD))


@any_stream
@any_error
def test_older_runs_of_a_coalescing_handler_are_closed(settings, stream, error):
    shop = BillingShop(settings, coalesce=True)
    runs = shop.fail_runs([7] * 3, stream, error)

    shop.repair(error)

    assert shop.billed == [runs[-1]]
    assert list_statuses() == [GIVEN_UP, GIVEN_UP, RECOVERED]


@any_stream
def test_one_run_recovers_the_held_runs_oldest_first(settings, operator, stream):
    shop = BillingShop(settings)
    *older, newest = shop.fail_runs([7] * 9, stream)
    shop.repair()

    held = Matching(filters=LetterFilter(status="held", hold="older_run"))
    run_to_completion(start_run(operator, held, Plan(include_held=True)))

    assert shop.billed == [newest, *older]


def test_operator_can_still_choose_to_give_up_all_but_the_newest(settings, operator):
    shop = BillingShop(settings)
    shop.fail_runs([7] * 3)
    shop.error = None

    run_to_completion(
        start_run(operator, Matching(filters=LetterFilter(type=ORDER)), Plan(duplicates=Duplicates.NEWEST))
    )

    assert list_statuses() == [GIVEN_UP, GIVEN_UP, RECOVERED]


def test_run_that_failed_before_an_older_one_was_repeated_still_runs(settings):
    shop = BillingShop(settings)
    first = shop.fail_runs([7], error=OUTAGE)
    shop.timeline.wait(2)
    second = shop.fail_runs([7], error=OUTAGE)

    shop.repair(OUTAGE)

    assert shop.billed == first + second


@pytest.mark.sweep
@any_error
def test_held_runs_do_not_delay_another_schedule_of_their_stream(settings, error):
    shop = BillingShop(settings)
    shop.fail_runs([7, 8] * 3, "nightly", error)

    shop.repair(error)

    assert shop.completed == [7, 8]
    assert list_statuses() == [HELD] * 4 + [RECOVERED] * 2


@pytest.mark.slow
def test_chat_and_group_ask_for_a_decision(settings, admin_client):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"}}
    create_default_alert_rules()
    shop = BillingShop(settings)
    shop.fail_runs([7] * 3)
    shop.work(10, step=5)

    shop.repair()
    shop.work(60, step=20)

    titles = shop.timeline.get_titles()
    assert titles
    assert not any(NO_ACTION in title for title in titles)
    page = admin_client.get(FailureGroup.objects.get().get_absolute_url())
    assert "newer run" in get_text(page, "[data-wait=inspect]")


@pytest.mark.parametrize(("noted", "completed"), [(0, [7, 8]), (2, [8])], ids=["oldest", "newest"])
def test_note_on_a_scheduled_run_also_holds_its_older_runs(settings, operator, noted, completed):
    shop = BillingShop(settings)
    shop.fail_runs([7, 7, 7, 8])
    letter = DeadLetter.objects.order_by("first_dead_lettered_at")[noted]
    add_note_and_hold(dead_letter_id=letter.pk, user=operator, text="Ran it by hand")

    shop.repair()

    assert sorted(shop.completed) == completed
