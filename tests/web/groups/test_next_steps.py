"""A group's page gives the next steps of its letters."""

from uuid import uuid4

import pytest
from django.db import connection

from deadletters.common.failures.warnings import CAUGHT_WARNING
from deadletters.groups.queries import next_steps
from deadletters.groups.refingerprint import update_groups
from deadletters.models import FailureGroup, GroupFingerprint, RecoveryPolicy, RecoveryStatus, RunState
from deadletters.web.groups.forms import EFFECTS
from tests.support.factories import create_letter, create_run
from tests.support.grouping import create_group, submit_action
from tests.support.html import HTMX, get_form_data, get_links, get_text, select
from tests.support.protocol import RemoteWorker, with_warnings
from tests.support.scheduling import refreshed
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def open_group(page, **params):
    """Put all letters into one group, and return its page."""
    update_groups()
    group = FailureGroup.objects.first()
    GroupFingerprint.objects.update(group=group)
    return page.get(group.get_absolute_url(), params)


def get_steps(response):
    """Return each step with its count. A step that has all the letters leaves the count to the figures."""
    steps = select(response, "#next [data-wait]")
    if len(steps) == 1:
        return [(steps[0]["data-wait"], get_text(response, "#open-figure"))]
    return [(step["data-wait"], get_text(step, "[data-letters]")) for step in steps]


def test_letters_that_need_attention_come_before_those_of_a_policy(page):
    worker, secret = RemoteWorker(), uuid4().hex
    policy = RecoveryPolicy.objects.create(
        name=f"token={secret}",
        source="billing",
        message_type="billing.*",
        cause="imported",
        max_recoveries=3,
        first_delay_seconds=3_600,
    )
    scheduled = [worker.fail(id="first"), worker.fail(id="second", type="billing.refund")]
    warned = worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))

    response = open_group(page)

    assert get_steps(response) == [("has_warnings", "1 letter"), ("scheduled", "2 letters")]
    assert get_links(response, "#next .open a") == [warned.get_absolute_url()]
    (automatic,) = select(response, "#next .recovering")
    assert automatic.time["datetime"] == min(refreshed(letter).next_recovery_at for letter in scheduled).isoformat()
    assert select(response, f"#details [data-policy='{policy.pk}']")
    assert secret not in response.text


def test_steps_cover_only_the_chosen_source(page):
    RemoteWorker().fail()
    RemoteWorker("shipping").fail()

    assert get_steps(open_group(page)) == [("manual", "2 open")]
    assert get_steps(open_group(page, source="shipping")) == [("manual", "1 open")]


def test_letters_in_a_run_lead_to_it(page):
    letter = create_letter()
    update_groups()
    run = create_run([refreshed(letter)], state=RunState.RUNNING, starts_at=letter.dead_lettered_at)

    assert get_links(open_group(page), "#next .recovering a") == [run.get_absolute_url()]


def test_hold_of_the_group_can_be_ended_from_its_step(page):
    group = create_group()
    submit_action(page, group, "hold")
    response = open_group(page)
    (button,) = select(response, "[data-wait=held] button")

    page.post(get_url("group_triage", group), get_form_data(response, f"#{button['form']}"))

    assert not FailureGroup.objects.get().is_held


def test_group_is_done_only_if_every_letter_is_recovered(page):
    create_letter(status=RecoveryStatus.RECOVERED)
    assert select(open_group(page), "#next .recovered")

    create_letter(status=RecoveryStatus.REDELIVERED)
    assert not select(open_group(page), "#next .recovered")


def test_failed_query_is_not_shown_as_nothing_to_do(page, monkeypatch):
    create_letter()
    monkeypatch.setattr(next_steps, "count_waits", lambda *_args, **_kwargs: connection.cursor().execute("SELECT 1/0"))

    response = open_group(page)

    assert select(response, "#next .section-error")
    assert not select(response, ".status")


def test_group_list_and_its_poll_say_that_a_letter_needs_attention(page):
    RecoveryPolicy.objects.create(name="Billing", source="billing", max_recoveries=3, first_delay_seconds=3_600)
    worker = RemoteWorker()
    worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))
    worker.fail(id="scheduled")
    open_group(page)

    response = page.get(get_url("group_list"))
    poll = page.get(select(response, "#group-rows")[0]["hx-get"], headers=HTMX)

    for content in (response, poll):
        assert [each["data-kind"] for each in select(content, ".group-wait")] == ["needs_person"]


@pytest.mark.parametrize("action", ["hold", "mute", "resolve"])
def test_action_says_the_same_effect_on_the_group_page_and_in_the_list(page, action):
    group = create_group()

    pages = [page.get(url) for url in (group.get_absolute_url(), get_url("group_list"))]

    effects = [get_text(each, f".popover:has([name=action][value={action}]) .effect") for each in pages]
    assert effects == [str(EFFECTS[action])] * 2


def test_giving_up_says_its_effect(page):
    assert get_text(page.get(create_group().get_absolute_url()), ".popover:has([value=give_up]) .effect")


@pytest.mark.parametrize(("state", "chips"), [("ongoing", []), ("fixed", ["Resolved in build 2.1"])])
def test_group_has_a_chip_only_for_a_state_that_says_something(page, state, chips):
    group = create_group(state=state, fixed_in_generation="2.1")

    assert [get_text(chip) for chip in select(page.get(group.get_absolute_url()), "h1 .chip")] == chips
