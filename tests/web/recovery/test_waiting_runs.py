"""Choosing to wait for an error to clear, on a run's review and in a policy, and following the wait."""

from datetime import timedelta

import pytest

from deadletters.models import FailureGroup, RecoveryPolicy, RecoveryRun
from deadletters.triage.groups.refingerprint import update_groups
from tests.support.admin_rows import admin_url
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_run, create_user
from tests.support.html import HTMX, get_form_data, get_links, get_text, select
from tests.support.runs import OrderHandler, dead_letter_messages
from tests.support.urls import get_url
from tests.support.waiting import create_waiting_policy, pass_time, run_schedule, settle

pytestmark = pytest.mark.django_db(transaction=True)

START_FORM = "form[action$='/start']"


@pytest.fixture
def orders(handlers):
    orders = OrderHandler()
    create_waiting_policy()
    dead_letter_messages(3)
    update_groups()
    return orders


def get_header(page):
    return page.get(FailureGroup.objects.get().get_absolute_url(), **HTMX)


def get_facts(response):
    return {get_text(row, "dt"): row for row in select(response, ".probe-facts > div")}


@pytest.mark.slow
def test_group_shows_the_wait_that_an_operator_chose_until_the_error_clears(page, orders):
    page.post(get_url("run_create"), {"scope": "matching", "filter": "type=test.N"})
    run = RecoveryRun.objects.get()
    data = get_form_data(page.get(run.get_absolute_url()), START_FORM)
    assert page.post(get_url("run_start", run), data | {"preset": "wait"}).status_code == 302
    settle()
    run.refresh_from_db()

    header = get_header(page)
    assert get_text(header, ".waiting-run summary").startswith("Waiting for the error to clear")
    assert get_links(get_facts(header)["Last probe"]) == [get_url("letter_detail", run.last_probe.dead_letter_id)]
    assert get_facts(header)["Next probe"].time["datetime"] == run.next_probe_at.isoformat()

    orders.fix()
    data = get_form_data(page.get(run.get_absolute_url()), "form.probe-now")
    assert page.post(get_url("run_action", run), data | {"action": "end_wait"}).status_code == 302
    settle()
    header = get_header(page)
    assert get_text(header, ".waiting-run summary").startswith("The error cleared")
    assert get_text(header, ".waiting-run summary small").startswith("3 of 3 letters")
    assert "Next probe" not in get_facts(header)


def test_group_does_not_say_that_the_error_cleared_if_letters_failed_again(page, orders):
    run_schedule()
    orders.fix()
    orders.fails = lambda _payload: len(orders.payloads) > 1
    pass_time(timedelta(minutes=1))
    settle()
    assert "2 letters failed again" in get_text(get_header(page), ".waiting-run summary")


def test_group_says_why_a_wait_ended(page, orders):
    run_schedule()
    pass_time(timedelta(days=1))
    settle()
    assert "had not cleared" in get_text(get_header(page), ".waiting-run summary")


def test_review_refuses_to_wait_for_a_source_without_receipts(page, settings):
    run = create_run([configure_memory_connector(settings).add()], sources=["memory"])
    review = page.get(run.get_absolute_url())
    assert select(review, "input[value=wait][disabled]")

    response = page.post(get_url("run_start", run), get_form_data(review, START_FORM) | {"preset": "wait"})
    assert response.status_code == 422
    assert RecoveryRun.objects.get().awaits_start


@pytest.mark.parametrize(
    ("changes", "errors"),
    [
        ({}, set()),
        ({"source": ""}, {"source"}),
        ({"source": "wh_outbox"}, {"waits_for_canary"}),
        ({"source": "memory", "cause": "imported"}, {"waits_for_canary"}),
        ({"max_recoveries": 0}, {"max_recoveries"}),
    ],
)
def test_policy_can_wait_only_if_it_could_confirm_a_probe_and_recover(signed_in, settings, changes, errors):
    configure_memory_connector(settings)
    data = {"name": "outages", "source": "wh_inbox", "cause": "attempts_exhausted", "exhausted_action": "hold"}
    data |= {"is_automatic": "on", "waits_for_canary": "on", "max_recoveries": 1, "cooldown_seconds": 60, **changes}

    response = signed_in(create_user("lea", "Leads", is_staff=True)).post(admin_url(RecoveryPolicy, "add"), data)

    assert RecoveryPolicy.objects.filter(waits_for_canary=True).exists() == (not errors)
    if errors:
        assert set(response.context["adminform"].form.errors) == errors
