"""The pages of runs, groups and letters while a policy's run waits for an error to clear."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.messages import get_messages
from django.utils import timezone
from django_celery_beat.models import PeriodicTask

from deadletters.base.filters.selection import Letters
from deadletters.groups.refingerprint import update_groups
from deadletters.models import DeadLetter, FailureGroup, RecoveryPolicy, RecoveryRun, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.schedule import RECOVERY_SCHEDULE
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.factories import create_letter, create_run
from tests.support.html import HTMX, get_form_data, get_links, get_text, select
from tests.support.runs import OrderHandler, dead_letter_messages, start_run
from tests.support.scheduling import scan
from tests.support.urls import get_url
from tests.support.waiting import MINUTE, create_policy, run_schedule, settle

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("automatic_default")]

START_FORM = "form[action$='/start']"


@pytest.fixture
def orders(handlers):
    orders = OrderHandler()
    create_policy()
    dead_letter_messages(3)
    update_groups()
    return orders


@pytest.fixture
def run(orders):
    """A policy's run whose first canary has failed."""
    run_schedule(after=MINUTE)
    return RecoveryRun.objects.get()


def get_header(page):
    return page.get(FailureGroup.objects.get().get_absolute_url(), **HTMX)


def get_summary(page):
    return get_text(get_header(page), ".waiting-run summary")


def get_facts(response):
    return {get_text(row, "dt"): row for row in select(response, ".canaries > div")}


def test_operator_follows_a_wait_until_the_error_clears(page, orders, run):
    response = page.get(run.get_absolute_url())
    facts = get_facts(response)
    assert get_summary(page).startswith("Waiting for the error to clear")
    assert get_links(facts["Last try"]) == [get_url("letter_detail", run.last_canary.dead_letter_id)]
    assert facts["Next try"].time["datetime"] == run.next_canary_at.isoformat()

    orders.fix()
    page.post(get_url("run_action", run), get_form_data(response, "#send-canary") | {"action": "end_wait"})
    settle()
    run_schedule(after=MINUTE)

    assert get_summary(page).startswith("The error cleared")
    assert get_text(get_header(page), ".waiting-run summary small").startswith("3 of 3 letters")


def test_group_does_not_say_that_the_error_cleared_if_letters_failed_again(page, orders):
    RecoveryPolicy.objects.update(max_recoveries=1)
    orders.fix()
    orders.fails = lambda _payload: len(orders.payloads) > 1

    run_schedule(after=MINUTE)

    assert "2 letters failed again" in get_summary(page)


def test_run_of_a_policy_shows_no_options_and_no_deadline(page, run):
    response = page.get(run.get_absolute_url())

    assert list(get_facts(response)) == [
        "Waiting since",
        "Tries",
        "Last try",
        "Next try",
    ]
    assert get_text(response, "#run-selection").startswith("Automatic recovery in inbox")
    assert "tried first" not in get_text(response, "#plan")
    assert "holds" in get_text(response, "#run-help")


def test_run_promises_no_canary_while_no_letter_is_due(page, run):
    DeadLetter.objects.update(recovery_attempts=8)
    for _ in range(2):
        advance(MINUTE)
        settle()

    response = page.get(run.get_absolute_url())

    assert get_facts(response)["Next try"].time is None
    assert not select(response, "#send-canary")


def test_run_says_that_the_schedule_is_disabled(page, run):
    PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name).update(enabled=False)

    response = page.get(run.get_absolute_url())

    assert "switched off" in get_text(response, "#wait")
    assert "Next try" not in get_facts(response)
    assert not select(response, "[value=end_wait]")


def test_stopping_the_run_of_a_policy_says_that_its_letters_are_held(page, run):
    response = page.post(get_url("run_action", run), {"action": "stop"})

    assert "held" in str(next(iter(get_messages(response.wsgi_request))))
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.HELD}


@pytest.mark.parametrize("interface", ["page", "api", "command"])
def test_pause_cancels_a_queued_canary(page, run, interface):
    advance(MINUTE)
    dispatch_runs(AMPLE_SECONDS)

    if interface == "page":
        page.post(get_url("run_action", run), {"action": "pause"})
    elif interface == "api":
        APIClient("Operators").post(f"runs/{run.pk}/pause/", {})
    else:
        shell.run("runs", "pause", run.pk)

    assert not run.items.filter(state="sent").exists()


def test_letter_shows_its_sends_and_its_next_time(page, run):
    letter = DeadLetter.objects.get(recovery_attempts=1)

    response = page.get(letter.get_absolute_url())

    assert get_text(response, "[data-sends]").startswith("Sent 1 of 10 recoveries")
    assert "outages" in get_text(response, "[data-sentence]")
    assert select(response, "[data-wait=scheduled] small time")[0]["datetime"] == letter.next_recovery_at.isoformat()


def test_letter_at_a_closed_gate_leads_to_its_run(page, run):
    letter = DeadLetter.objects.filter(recovery_attempts=0).first()

    assert run.get_absolute_url() in get_links(page.get(letter.get_absolute_url()), "[data-wait=scheduled] a")
    wait = APIClient("Viewers").get(f"letters/{letter.pk}/").json()["wait"]
    assert wait["run_id"] == str(run.pk)
    assert wait["sends_left"] == 10


def test_group_shows_when_the_next_letter_is_tried(page, run):
    (step,) = select(get_header(page), "[data-wait=scheduled]")

    assert step.time["datetime"] == run.next_canary_at.isoformat()
    assert run.get_absolute_url() in get_links(step)


def test_letter_leads_to_a_run_that_starts_later(page, operator):
    letter, starts_at = create_letter(cause="terminal"), timezone.now() + timedelta(hours=3)
    run_id = start_run(operator, Letters(ids=[letter.pk]), Plan(starts_at=starts_at))

    (wait,) = select(page.get(letter.get_absolute_url()), "[data-wait=in_run]")

    assert get_links(wait) == [get_url("run_detail", run_id)]
    assert wait.time["datetime"] == starts_at.isoformat()


def test_letter_leads_to_the_earlier_letter_of_its_stream(page):
    stream_id = uuid4()
    earlier = create_letter(stream_id=stream_id, cause="terminal")
    letter = create_letter(stream_id=stream_id, next_recovery_at=timezone.now())
    scan()

    response = page.get(letter.get_absolute_url())

    assert earlier.get_absolute_url() in get_links(response, "[data-wait=stream_blocked] a")


def test_review_refuses_the_pace_that_waited(page):
    run = create_run([create_letter()])
    review = page.get(run.get_absolute_url())

    response = page.post(get_url("run_start", run), get_form_data(review, START_FORM) | {"preset": "wait"})

    assert response.status_code == 422
    assert RecoveryRun.objects.get().awaits_start
