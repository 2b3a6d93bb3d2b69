"""The policies that a group's page names, and adding a policy or an alert rule from there."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.groups.refingerprint import update_groups
from deadletters.lifecycle import policy_updates
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupFingerprint,
    RecoveryPolicy,
    RecoveryStatus,
    SourceLimit,
)
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_links, get_text, select
from tests.support.notifications import check_alerts
from tests.support.protocol import RemoteWorker
from tests.support.scheduling import create_grouped_letter, refreshed, scan
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

FORM = "#policy-form"
INVALID = {"source_reason": "invalid_message", "error": "not a task"}


@pytest.fixture
def staff_page(signed_in, settings):
    settings.DEADLETTERS = {
        **settings.DEADLETTERS,
        "ALERT_CHANNELS": {"on-call": "json://127.0.0.1:9"},
        "BASE_URL": "https://example.com",
    }
    return signed_in(create_user("lea", "Leads", is_staff=True))


def get_offers(client, letter):
    rollup.roll_up()
    group = GroupFingerprint.objects.get(fingerprint=letter.error_fingerprint).group
    return get_links(client.get(group.get_absolute_url()), "[data-automation] a")


def test_prefilled_policy_recovers_the_open_letters_and_the_next_failure(staff_page):
    worker = RemoteWorker()
    first = worker.fail(id="first", **INVALID)
    others = [worker.fail(id="type", type="billing.refund", **INVALID), worker.fail(id="reason")]
    url = get_offers(staff_page, first)[0]

    assert staff_page.post(url, get_form_data(staff_page.get(url), FORM)).status_code == 302

    policy_updates.process_updates(seconds=AMPLE_SECONDS)
    second = worker.fail(id="second", **INVALID)
    rollup.roll_up()
    assert [bool(refreshed(letter).next_recovery_at) for letter in (first, second, *others)] == [1, 1, 0, 0]
    DeadLetter.objects.exclude(next_recovery_at=None).update(next_recovery_at=timezone.now() - timedelta(minutes=1))
    scan()
    dispatch_runs(AMPLE_SECONDS)
    (canary,) = worker.claim()
    assert canary["id"] in ("first", "second")


@pytest.mark.parametrize("fields", [{"cause": "terminal"}, {"source_table": "broker", "cause": "unreadable"}])
def test_prefilled_policy_matches_a_letter_of_a_queue(staff_page, fields):
    letter = create_grouped_letter(**fields)
    url = get_offers(staff_page, letter)[0]

    staff_page.post(url, get_form_data(staff_page.get(url), FORM))
    policy_updates.process_updates(seconds=AMPLE_SECONDS)

    assert refreshed(letter).next_recovery_at


def test_prefilled_form_has_the_defaults_and_never_the_third_mode(staff_page):
    url = get_offers(staff_page, RemoteWorker().fail(source_reason="worker_died"))[0]

    data = get_form_data(staff_page.get(url), FORM)

    assert data["mode"] == ["recover"]
    assert data["max_recoveries"] == ["10"]
    assert data["first_delay_seconds"] == ["60"]


def test_prefilled_policy_matches_a_terminal_error_of_a_task(staff_page):
    letter = RemoteWorker().fail(source_reason="terminal")
    url = get_offers(staff_page, letter)[0]

    assert "1 open letter will be sent" in get_text(staff_page.get(url), "#policy-letters")


def test_list_names_a_reason_like_the_form(staff_page):
    url = get_offers(staff_page, RemoteWorker().fail(**INVALID))[0]
    form = staff_page.get(url)

    response = staff_page.post(url, get_form_data(form, FORM), follow=True)

    assert get_text(form, "#id_failure_reason [selected]") in get_text(response, "#policies")


def test_link_opens_the_policy_that_the_letters_already_have(staff_page):
    url = get_offers(staff_page, create_letter(cause="terminal"))[0]
    staff_page.post(url, get_form_data(staff_page.get(url), FORM))

    response = staff_page.get(url, follow=True)

    assert response.context["before"] == RecoveryPolicy.objects.latest("pk")


def test_prefilled_policy_selects_only_the_error_of_the_group(staff_page):
    worker = RemoteWorker()
    outage, other = worker.fail(error="bank.Error [HTTP 503]"), worker.fail(id="2", error="bank.Error [HTTP 402]")
    url = get_offers(staff_page, outage)[0]

    staff_page.post(url, get_form_data(staff_page.get(url), FORM))
    policy_updates.process_updates(seconds=AMPLE_SECONDS)

    assert [bool(refreshed(letter).next_recovery_at) for letter in (outage, other)] == [True, False]
    assert staff_page.get(get_offers(staff_page, other)[0]).status_code == 200


def test_masked_error_code_is_not_prefilled(staff_page):
    secret = uuid4().hex
    letter = create_letter(
        payload=f'{{"password": "{secret}"}}', cause="terminal", error_class="auth.Wrong", error_code=secret
    )

    assert secret not in staff_page.get(get_offers(staff_page, letter)[0]).text


def test_masked_type_is_not_prefilled(staff_page):
    secret = uuid4().hex
    response = staff_page.get(
        get_offers(staff_page, create_letter(cause="terminal", message_type=f"amqp://shop:{secret}@broker"))[0]
    )

    assert secret not in response.text
    assert not select(response, "#policy-letters")


def test_prefilled_alert_rule_reports_the_next_failure(staff_page):
    worker = RemoteWorker()
    url = get_offers(staff_page, worker.fail())[1]

    form = staff_page.get(url)
    staff_page.post(url, get_form_data(form, "#alertrule_form"))

    assert "starts with" in get_text(form, "#rule-summary")
    assert check_alerts() == []
    worker.fail()
    assert len(check_alerts()) == 1


def test_links_are_offered_only_to_users_who_can_save_the_forms(staff_page, signed_in):
    letter = create_letter(cause="terminal")
    assert get_offers(signed_in(create_user("otto", "Operators", is_staff=True)), letter) == []
    assert get_offers(signed_in(create_user("leo", "Leads")), letter) == get_offers(staff_page, letter)[:1]

    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["billing"])
    assert get_offers(staff_page, letter) == []
    url = get_offers(staff_page, RemoteWorker().fail())[0]
    assert staff_page.post(url, get_form_data(staff_page.get(url), FORM)).status_code == 302


@pytest.fixture
def policy():
    return RecoveryPolicy.objects.create(
        name="Mail", source="billing", message_type="billing.mail", max_recoveries=3, first_delay_seconds=3_600
    )


def open_group(client):
    """Put all letters into one group, and return its page."""
    update_groups()
    group = FailureGroup.objects.first()
    GroupFingerprint.objects.update(group=group)
    return client.get(group.get_absolute_url())


@pytest.mark.parametrize("status", [RecoveryStatus.PENDING, RecoveryStatus.RECOVERED])
def test_group_with_a_policy_offers_to_change_it_instead_of_adding_one(staff_page, policy, status):
    create_letter(source_table="billing", message_type="billing.mail", status=status)

    response = open_group(staff_page)

    assert policy.name in get_text(response, "[data-policy]")
    assert get_links(response, "[data-policy] [data-change]") == [get_url("policy_edit", policy.pk)]
    assert not select(response, f"[data-automation] a[href^='{get_url('policy_add')}']")


@pytest.mark.parametrize(("task", "keys"), [("billing.mail", []), ("billing.charge", ["r"])])
def test_recover_is_the_main_action_unless_a_policy_will_do_it(staff_page, policy, task, keys):
    RemoteWorker().fail(type=task)

    response = open_group(staff_page)

    assert [button["data-key"] for button in select(response, ".primary:not(details *)")] == keys
    assert select(response, "button[data-key=r]")


def test_mixed_group_offers_a_policy_for_the_task_that_has_none(staff_page, policy):
    worker = RemoteWorker()
    worker.fail(id="older", type="billing.charge")
    worker.fail(id="newer", type="billing.mail")

    response = open_group(staff_page)

    assert "billing.mail" in get_text(response, "[data-policy]")
    form = staff_page.get(get_links(response, "[data-automation] a")[0])
    assert get_form_data(form, FORM)["message_type"] == ["billing.charge"]


def test_policy_is_only_named_to_users_who_cannot_change_it(staff_page, signed_in, policy):
    RemoteWorker().fail(type="billing.mail")
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["shipping"])

    for client in (staff_page, signed_in(create_user("otto", "Operators"))):
        (named,) = select(open_group(client), "[data-policy]")
        assert not select(named, "[data-policy] [data-change]")


@pytest.mark.parametrize("is_default", [True, False])
def test_group_names_the_manual_policy_of_its_letter_and_still_offers_automation(staff_page, is_default):
    if not is_default:
        RecoveryPolicy.objects.create(name="By hand", mode="manual")
    letter = create_letter(cause="attempts_exhausted")

    response = open_group(staff_page)

    (link,) = select(staff_page.get(letter.get_absolute_url()), "[data-policy]")
    assert [each["data-policy"] for each in select(response, ".group-policy")] == [link["data-policy"]]
    assert "None" not in get_text(response, "#details")
    assert select(response, f"[data-automation] a[href^='{get_url('policy_add')}']")


def test_group_says_none_only_if_its_letter_has_no_policy(staff_page):
    letter = RemoteWorker().fail()

    assert "None" in get_text(open_group(staff_page), "#details")
    assert not select(staff_page.get(letter.get_absolute_url()), "[data-policy]")
