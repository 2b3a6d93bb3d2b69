"""Adding a recovery policy or an alert rule from the page of a group."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group
from django.utils import timezone

from deadletters.admin import policy_terms
from deadletters.alerts.conditions import CONDITIONS
from deadletters.common.failures.warnings import CAUGHT_WARNING
from deadletters.lifecycle.policies import apply
from deadletters.models import AlertRule, DeadLetter, GroupFingerprint, RecoveryPolicy, SourceLimit
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.triage.groups import rollup
from tests.support.admin_rows import admin_url
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_user
from tests.support.html import get_form_data, get_links, get_text, select
from tests.support.protocol import RemoteWorker, with_warnings
from tests.support.scheduling import create_grouped_letter, refreshed, scan

pytestmark = pytest.mark.django_db

FORM = "#recoverypolicy_form"
TIME_LIMIT = {"source_reason": "soft_time_limit_exceeded", "error": "time limit exceeded"}
INVALID = {"source_reason": "invalid_message", "error": "not a task"}
COOLDOWN = {"waits_for_canary": ""}


@pytest.fixture
def lead(signed_in, settings):
    settings.DEADLETTERS = {
        **settings.DEADLETTERS,
        "ALERT_CHANNELS": {"on-call": "json://127.0.0.1:9"},
        "BASE_URL": "https://example.com",
    }
    return signed_in(create_user("lea", "Leads", is_staff=True))


def get_offers(client, letter):
    rollup.roll_up()
    group = GroupFingerprint.objects.get(fingerprint=letter.error_fingerprint).group
    return get_links(client.get(group.get_absolute_url()), "#automation a")


def summarize(client, url, **changes):
    data = get_form_data(client.get(url), FORM) | changes | {"_simulate": "1"}
    return get_text(client.post(url, data), "#policy-summary")


def test_prefilled_policy_recovers_the_open_letters_and_the_next_failure(lead):
    worker = RemoteWorker()
    first = worker.fail(id="first", **INVALID)
    others = [worker.fail(id="type", type="billing.refund", **INVALID), worker.fail(id="reason")]
    url = get_offers(lead, first)[0]

    assert lead.post(url, get_form_data(lead.get(url), FORM) | COOLDOWN).status_code == 302

    apply.process_updates(seconds=AMPLE_SECONDS)
    second = worker.fail(id="second", **INVALID)
    rollup.roll_up()
    assert [bool(refreshed(letter).next_recovery_at) for letter in (first, second, *others)] == [1, 1, 0, 0]
    DeadLetter.objects.exclude(next_recovery_at=None).update(next_recovery_at=timezone.now() - timedelta(minutes=1))
    scan()
    dispatch_runs(AMPLE_SECONDS)
    assert {recovery["id"] for recovery in worker.claim()} == {"first", "second"}


@pytest.mark.parametrize("fields", [{"cause": "terminal"}, {"source_table": "broker", "cause": "unreadable"}])
def test_prefilled_policy_matches_a_letter_of_a_queue(lead, fields):
    letter = create_grouped_letter(**fields)
    url = get_offers(lead, letter)[0]

    lead.post(url, get_form_data(lead.get(url), FORM))
    apply.process_updates(seconds=AMPLE_SECONDS)

    assert refreshed(letter).next_recovery_at


def test_summary_counts_only_the_letters_that_would_be_recovered(lead, monkeypatch):
    worker = RemoteWorker()
    worker.fail(id="other group", error="OSError")
    worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))
    DeadLetter.objects.filter(pk=worker.fail(id="held").pk).update(recovery_status=2, operator_disposition=2)
    RecoveryPolicy.objects.create(name="Never billing", message_type="billing.*", is_automatic=False)
    url = get_offers(lead, worker.fail())[0]

    summary = get_text(lead.get(url), "#policy-summary")
    monkeypatch.setattr(policy_terms, "COUNT_SECONDS", 0)

    assert "For 1 open letter " in summary
    assert "1 open letter with a warning" in summary
    assert "Never billing" in summary
    assert "at least" in get_text(lead.get(url), "#policy-summary")


def test_summary_of_a_policy_without_recoveries_counts_the_letters_that_it_gives_up(lead):
    worker = RemoteWorker()
    worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))
    url = get_offers(lead, worker.fail())[0]

    summary = summarize(lead, url, **COOLDOWN, max_recoveries="0", exhausted_action="give_up")

    assert "For 1 open letter " in summary
    assert "1 open letter with a warning" in summary


def test_summary_sets_apart_muted_letters_and_those_that_are_given_up_at_once(lead):
    worker = RemoteWorker()
    DeadLetter.objects.filter(pk=worker.fail(id="muted").pk).update(muted_until=timezone.now() + timedelta(days=9))
    DeadLetter.objects.filter(pk=worker.fail(id="exhausted").pk).update(recovery_attempts=3)

    summary = summarize(lead, get_offers(lead, worker.fail())[0], exhausted_action="give_up")

    assert "For 1 open letter " in summary
    assert "1 open letter with a mute" in summary
    assert "gives up 1 open letter " in summary


@pytest.mark.parametrize(
    ("changes", "words"), [({"cooldown_seconds": "604800", **COOLDOWN}, "24 h"), ({}, "one at a time")]
)
def test_summary_says_when_the_first_letter_is_sent(lead, changes, words):
    assert words in summarize(lead, get_offers(lead, RemoteWorker().fail())[0], **changes)


@pytest.mark.parametrize(("source", "is_manual"), [("", False), ("wh_inbox", True)])
def test_summary_of_a_manual_policy_says_whether_letters_wait_for_a_handler(lead, source, is_manual):
    policy, _ = RecoveryPolicy.objects.get_or_create(cause="no_handler", source=source, is_automatic=False)

    summary = get_text(lead.get(admin_url(RecoveryPolicy, "change", policy.pk)), "#policy-summary")

    assert ("for a person" in summary) == is_manual


def test_summary_warns_of_a_group_that_is_never_recovered_automatically(lead):
    url = get_offers(lead, RemoteWorker().fail(source_reason="worker_died"))[0]

    summary = get_text(lead.get(url), "#policy-summary")

    assert "For 0 open letters" in summary
    assert "next failure" in summary


def test_form_offers_only_the_choices_of_the_source(lead):
    url = get_offers(lead, RemoteWorker().fail(**TIME_LIMIT))[0]

    form = lead.get(url)
    rejected = lead.post(url, get_form_data(form, FORM) | {"failure_reason": "8"})

    assert get_text(form, "#id_failure_reason [selected]").startswith("Time limit")
    assert not select(form, "select#id_cause, #id_failure_reason [value='8']")
    assert rejected.context["adminform"].form.has_error("failure_reason", "no_match")


def test_list_names_a_reason_like_the_form(lead):
    url = get_offers(lead, RemoteWorker().fail(**INVALID))[0]
    form = lead.get(url)

    response = lead.post(url, get_form_data(form, FORM), follow=True)

    assert get_text(form, "#id_failure_reason [selected]") in get_text(response, "#result_list")


def test_existing_policy_keeps_values_that_are_not_offered(lead):
    RemoteWorker()
    policy = RecoveryPolicy.objects.create(name="old", source="billing", failure_reason=8, is_automatic=False)
    url = admin_url(RecoveryPolicy, "change", policy.pk)

    lead.post(url, get_form_data(lead.get(url), FORM) | {"name": "new"})

    policy.refresh_from_db()
    assert (policy.name, policy.cause, policy.failure_reason) == ("new", "", 8)


def test_link_opens_the_policy_that_the_letters_already_have(lead):
    url = get_offers(lead, create_letter())[0]
    lead.post(url, get_form_data(lead.get(url), FORM))

    response = lead.get(url, follow=True)

    assert response.context["original"] == RecoveryPolicy.objects.latest("pk")


def test_prefilled_policy_selects_only_the_error_of_the_group(lead):
    worker = RemoteWorker()
    outage, other = worker.fail(error="bank.Error [HTTP 503]"), worker.fail(id="2", error="bank.Error [HTTP 402]")
    url = get_offers(lead, outage)[0]

    lead.post(url, get_form_data(lead.get(url), FORM))
    apply.process_updates(seconds=AMPLE_SECONDS)

    policy = RecoveryPolicy.objects.latest("pk")
    assert (policy.waits_for_canary, policy.is_safe_to_repeat) == (True, False)
    assert [bool(refreshed(letter).next_recovery_at) for letter in (outage, other)] == [True, False]
    assert lead.get(get_offers(lead, other)[0]).status_code == 200


def test_prefilled_cooldowns_outlast_a_night_without_receipts(lead):
    url = get_offers(lead, create_letter(source_table="wh_outbox"))[0]

    lead.post(url, get_form_data(lead.get(url), FORM))

    policy = RecoveryPolicy.objects.get(error_class="ValueError")
    assert policy.cooldown_seconds * (2**policy.max_recoveries - 1) / 2 > 10 * 3600


def test_summary_counts_the_letters_that_lack_only_the_declaration(lead):
    worker = RemoteWorker()
    worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))
    worker.fail(id="killed", source_reason="worker_died", error="it died")
    worker.fail(id="other warning", warnings=["Read this."])
    worker.fail(id="other error", error="OSError", **with_warnings(CAUGHT_WARNING))
    url = get_offers(lead, worker.fail())[0]

    assert "2 open letters that it now leaves out" in summarize(lead, url)
    assert "For 3 open letters" in summarize(lead, url, is_safe_to_repeat="on")


def test_masked_error_code_is_not_prefilled(lead):
    secret = uuid4().hex
    letter = create_letter(payload=f'{{"password": "{secret}"}}', error_class="auth.Wrong", error_code=secret)

    assert secret not in lead.get(get_offers(lead, letter)[0]).text


def test_masked_type_is_not_prefilled(lead):
    secret = uuid4().hex
    response = lead.get(get_offers(lead, create_letter(message_type=f"amqp://shop:{secret}@broker"))[0])

    assert secret not in response.text
    assert not select(response, "#policy-summary")


def test_summary_does_not_confirm_a_guess_at_a_masked_type_in_the_group(lead):
    masked, newest = create_letter(message_type="shop password=hunter2"), create_letter()
    rollup.roll_up()
    GroupFingerprint.objects.filter(fingerprint=masked.error_fingerprint).update(
        group=GroupFingerprint.objects.get(fingerprint=newest.error_fingerprint).group
    )
    url = get_offers(lead, newest)[0]

    right, wrong = (summarize(lead, url, message_type=f"*{guess}*").replace(guess, "") for guess in ("hunt", "fish"))

    assert right == wrong


def test_prefilled_alert_rule_reports_the_next_failure(lead):
    worker = RemoteWorker()
    url = get_offers(lead, worker.fail())[1]

    form = lead.get(url)
    lead.post(url, get_form_data(form, "#alertrule_form"))

    assert "starts with" in get_text(form, "#rule-summary")
    rule = AlertRule.objects.get()
    assert len(list(CONDITIONS[rule.kind](rule, timezone.now()))) == 1


def test_links_are_offered_only_to_users_who_can_save_the_forms(lead, signed_in):
    letter = create_letter()
    refused = [create_user("otto", "Operators", is_staff=True), create_user("leo", "Leads")]
    assert [get_offers(signed_in(user), letter) for user in refused] == [[], []]

    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["billing"])
    assert get_offers(lead, letter) == []
    url = get_offers(lead, RemoteWorker().fail())[0]
    assert lead.post(url, get_form_data(lead.get(url), FORM)).status_code == 302
