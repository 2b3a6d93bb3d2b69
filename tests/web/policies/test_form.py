"""Adding, changing and deleting a policy. Each test runs on the Policies page and in the admin."""

from uuid import uuid4

import pytest
from django.contrib.auth.models import Permission

from deadletters.audit.descriptions import describe
from deadletters.common.failures.warnings import CAUGHT_WARNING
from deadletters.lifecycle import policy_updates
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    OperatorAction,
    PolicyUpdateJob,
    RecoveryPolicy,
    RecoveryStatus,
    SourceWorker,
)
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support import policy_forms
from tests.support.admin_rows import admin_url
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX, get_form_data, get_text, select
from tests.support.policy_forms import FORM
from tests.support.protocol import RemoteWorker, with_warnings
from tests.support.scheduling import refreshed, scan
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

CHARGE = {"name": "ours", "source": "billing", "message_type": "billing.charge"}
THIRD = {"mode": "repeat"}


class Editor:
    def __init__(self, client, is_admin):
        self.client, self.is_admin = client, is_admin

    def get_url(self, policy=None):
        if self.is_admin:
            return admin_url(RecoveryPolicy, "change", policy.pk) if policy else admin_url(RecoveryPolicy, "add")
        return get_url("policy_edit", policy) if policy else get_url("policy_add")

    def get_delete_url(self, policy):
        return admin_url(RecoveryPolicy, "delete", policy.pk) if self.is_admin else get_url("policy_delete", policy)

    def post(self, policy=None, **values):
        return policy_forms.post(self.client, self.get_url(policy), **({} if policy else CHARGE) | values)

    def save(self, policy=None, **values):
        return policy_forms.submit(self.client, self.get_url(policy), **({} if policy else CHARGE) | values)

    def delete(self, policy):
        return self.client.post(self.get_delete_url(policy), {"post": "yes"})

    def list_codes(self, response):
        form = response.context["adminform"].form if self.is_admin else response.context["form"]
        return [error.code for errors in form.errors.as_data().values() for error in errors]


@pytest.fixture
def worker():
    return RemoteWorker()


@pytest.fixture
def letter(worker):
    letter = worker.fail(error="bank.Unavailable [HTTP 503]: later", attempts=4)
    worker.beat()
    return letter


@pytest.fixture(params=["page", "admin"])
def editor(request, signed_in, letter):
    is_admin = request.param == "admin"
    return Editor(signed_in(create_user("lea", "Leads", is_staff=is_admin)), is_admin)


@pytest.fixture
def page_editor(signed_in, letter):
    """For the preview, whose template the admin shares."""
    return Editor(signed_in(create_user("lea", "Leads")), is_admin=False)


def get_ours():
    return RecoveryPolicy.objects.get(name="ours")


def get_last_entry():
    return OperatorAction.objects.filter(action__startswith="policy").latest("pk")


def test_defaults_give_an_automatic_policy(editor, letter):
    editor.save(name="")
    policy_updates.process_updates(seconds=AMPLE_SECONDS)

    policy = RecoveryPolicy.objects.get(is_default=False)
    assert (policy.mode, policy.max_recoveries, policy.first_delay_seconds) == ("recover", 10, 60)
    assert "billing.charge" in policy.name
    assert refreshed(letter).next_recovery_at
    assert get_last_entry().after["letters"]["counts"] == {"later": 1}


def test_automatic_policy_is_saved_only_with_the_values_that_were_previewed(editor):
    previewed = get_form_data(editor.post(), FORM)

    response = editor.client.post(editor.get_url(), previewed | {"max_recoveries": "11"})

    assert select(response, "#policy-review")
    assert not RecoveryPolicy.objects.filter(name="ours").exists()
    assert editor.client.post(editor.get_url(), previewed).status_code == 302


def refresh(editor, headers=HTMX, **values):
    """Return the form's data with `values`, and the response to the request that htmx sends when they change."""
    data = get_form_data(editor.client.get(editor.get_url()), FORM) | CHARGE | values
    return data, editor.client.post(editor.get_url(), data | {"_preview": ""}, headers=headers)


def test_refreshed_panel_lets_only_its_own_values_be_saved(page_editor):
    data, panel = refresh(page_editor, max_recoveries="3")
    data["_previewed"] = select(panel, "[name=_previewed]")[0]["value"]

    assert "up to 3 times" in get_text(panel, "#policy-sends")
    assert not select(panel, "form, #policy-review")
    assert select(page_editor.client.post(page_editor.get_url(), data | {"max_recoveries": "4"}), "#policy-review")
    assert not RecoveryPolicy.objects.filter(name="ours").exists()
    page_editor.client.post(page_editor.get_url(), data)
    assert get_ours().max_recoveries == 3


def test_refreshed_panel_gives_the_errors_instead_of_a_digest(page_editor):
    _data, panel = refresh(page_editor, **THIRD, message_type="billing.*")

    assert "one task" in get_text(panel, "#policy-preview .field-error")
    assert not select(panel, "[name=_previewed]")


def test_refresh_needs_the_permission_to_save_its_values(signed_in, letter):
    user = create_user("eddy", "Operators")
    user.user_permissions.add(Permission.objects.get(codename="change_recoverypolicy"))
    client, url = signed_in(user), get_url("policy_edit", RecoveryPolicy.objects.create(**CHARGE))
    data = get_form_data(client.get(url), FORM) | {"message_type": "*", "_preview": ""}

    assert client.post(url, data, headers=HTMX).status_code == 403


def test_preview_names_a_letter_by_its_masked_subject(page_editor, letter):
    secret = uuid4().hex
    DeadLetterSubject.objects.create(
        dead_letter=letter, position=0, type="order", id=f"7 password={secret}", subject_key=uuid4()
    )

    response = page_editor.post()

    assert get_text(response, "#policy-letters a").startswith("order 7")
    assert secret not in response.text


def test_preview_saves_nothing(editor):
    response = editor.post(mode="manual", _preview="")

    assert select(response, "#policy-letters")
    assert not select(response, "style, [style]")
    assert not RecoveryPolicy.objects.filter(name="ours").exists()
    assert not PolicyUpdateJob.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("values", "code"),
    [
        ({**THIRD, "message_type": "billing.*"}, "not_one_task"),
        ({**THIRD, "source": ""}, "not_one_task"),
        ({**THIRD, "source": "wh_inbox"}, "built_in_queue"),
        ({**THIRD, "max_recoveries": "0"}, "no_sends"),
        ({**THIRD, "source": "shpo"}, "invalid_choice"),
        ({"source": "broker"}, "invalid_choice"),
        ({"error_class": "bank.*"}, "no_match"),
        ({"error_class": "OSError: down"}, "no_match"),
        ({"error_class": "ExceptionGroup"}, "exception_group"),
        ({"cause": "attempts_exhausted"}, "no_match"),
        ({"source": "wh_inbox", "cause": "imported"}, "no_match"),
        ({"failure_reason": "8"}, "no_match"),
        ({"source": "", "message_type": " ** ", "cause": "attempts_exhausted"}, "duplicate"),
        ({"message_type": "a" * 501}, "max_length"),
        ({"message_type": "a\0"}, "null_characters_not_allowed"),
        ({"max_recoveries": "-1"}, "min_value"),
        ({"first_delay_seconds": str(2**31)}, "max_value"),
    ],
)
def test_invalid_policy_is_refused(editor, values, code):
    response = editor.post(**values)

    assert editor.list_codes(response) == [code]
    assert not select(response, "#policy-letters")


def test_link_cannot_choose_the_mode(editor):
    assert not select(editor.client.get(editor.get_url(), THIRD), "[value=repeat][checked]")


def test_third_mode_does_not_carry_over(editor):
    editor.save(**THIRD)

    assert editor.list_codes(editor.post(get_ours(), message_type="other")) == ["carried_over"]


def test_audit_log_names_the_task_when_the_third_mode_begins_or_ends(editor):
    editor.save(**THIRD)
    editor.save(get_ours(), max_recoveries="4")
    editor.delete(get_ours())

    added, changed, deleted = OperatorAction.objects.filter(action__startswith="policy").order_by("pk")
    assert "billing.charge" in describe(added)
    assert "billing.charge" not in describe(changed)
    assert "billing.charge" in describe(deleted)
    assert (changed.actor, changed.before["max_recoveries"], changed.after["max_recoveries"]) == ("lea", 10, 4)


def test_stale_form_is_refused_but_a_move_does_not_make_it_stale(editor):
    policy = RecoveryPolicy.objects.create(**CHARGE)
    data = get_form_data(editor.client.get(editor.get_url(policy)), FORM)
    RecoveryPolicy.objects.filter(pk=policy.pk).update(position=7)

    editor.client.post(editor.get_url(policy), data | {"name": "first"})
    response = editor.client.post(editor.get_url(policy), data | {"name": "second"})

    assert editor.list_codes(response) == ["stale"]
    policy.refresh_from_db()
    assert (policy.name, policy.position) == ("first", 7)
    assert not PolicyUpdateJob.objects.exists()


def test_existing_policy_keeps_values_that_are_not_offered(editor):
    policy = RecoveryPolicy.objects.create(name="old", source="retired", failure_reason=8, mode="manual")

    editor.post(policy, name="ours")

    assert (get_ours().source, get_ours().failure_reason) == ("retired", 8)


def make_manual(editor, policy):
    return editor.post(policy, mode="manual")


def add_manual(editor, _policy):
    return editor.post(name="never", message_type="*.charge", mode="manual")


def delete_in_bulk(editor, policy):
    if not editor.is_admin:
        return editor.delete(policy)
    data = {"action": "delete_selected", "_selected_action": [policy.pk], "post": "yes"}
    return editor.client.post(admin_url(RecoveryPolicy, "changelist"), data)


@pytest.mark.parametrize("stop", [make_manual, add_manual, Editor.delete, delete_in_bulk])
def test_stopping_automation_cancels_queued_recoveries_at_once(editor, worker, letter, stop):
    editor.save()
    policy_updates.process_updates(seconds=AMPLE_SECONDS)
    advance(minutes=2)
    scan()
    dispatch_runs(AMPLE_SECONDS)
    assert refreshed(letter).recovery_status == RecoveryStatus.RECOVERING

    response = stop(editor, get_ours())

    assert worker.claim() == []
    assert "Cancelled 1 recovery" in editor.client.get(response.url).text
    assert "1 recovery cancelled" in describe(get_last_entry())


def test_deletion_says_first_which_letters_other_policies_will_send(editor):
    policy = RecoveryPolicy.objects.create(**CHARGE, mode="manual")
    RecoveryPolicy.objects.create(name="all", source="billing")

    text = get_text(editor.client.get(editor.get_delete_url(policy)), "#policy-effects")

    assert "send 1 open letter" in text
    assert "0 open letters" not in text


@pytest.mark.parametrize(
    ("values", "status"),
    [({"max_recoveries": "3"}, 302), ({"max_recoveries": "11"}, 403), (THIRD, 403), ({"message_type": "b*"}, 403)],
)
def test_change_that_may_send_more_needs_the_permission_to_add(editor, signed_in, values, status):
    user = create_user("eddy", "Operators", is_staff=True)
    user.user_permissions.add(Permission.objects.get(codename="change_recoverypolicy"))
    editor.client = signed_in(user)

    assert editor.save(RecoveryPolicy.objects.create(**CHARGE), **values).status_code == status


def test_form_offers_the_tasks_and_errors_that_are_not_masked(editor):
    secret = uuid4().hex
    SourceWorker.objects.update(routes={"mail.send": "default", f"shop password={secret}": "default"})
    create_letter(payload=f'{{"password": "{secret}"}}', error_class="auth.Wrong", error_code=secret)

    response = editor.client.get(editor.get_url())

    assert {"billing.charge", "mail.send"} <= {each["value"] for each in select(response, "#known-message_type option")}
    assert select(response, "#known-error_class [value='bank.Unavailable']")
    assert select(response, "#known-error_code [value='HTTP 503']")
    assert secret not in response.text


def test_form_offers_only_the_causes_and_reasons_of_the_source(editor):
    response = editor.post()

    assert [option["value"] for option in select(response, "#id_cause option")] == [
        "",
        "terminal",
        "imported",
        "expired",
    ]
    assert not select(response, "#id_failure_reason [value='8']")


@pytest.mark.parametrize(
    ("values", "hint"),
    [
        ({"message_type": "billing.chrage"}, "billing.chrage"),
        ({"message_type": "billing.chrage", "mode": "manual"}, "billing.chrage"),
        ({"error_class": "Unavailable"}, "bank.Unavailable"),
        ({"error_code": "503"}, "HTTP 503"),
        ({"error_class": "bank.Unavailable", "failure_reason": "6"}, "More conditions"),
        ({"source": "", "cause": "attempts_exhausted"}, "More conditions"),
        ({"error_code": "HTTP 503"}, "Never 503"),
        ({}, "Never 503"),
    ],
)
def test_policy_that_may_match_nothing_says_so_before_it_is_saved(page_editor, values, hint):
    RecoveryPolicy.objects.create(name="Never 503", error_code="HTTP 503", mode="manual")

    response = page_editor.post(**values)

    assert hint in get_text(response, "#policy-doubt")
    assert not RecoveryPolicy.objects.filter(name="ours").exists()
    assert page_editor.client.post(page_editor.get_url(), get_form_data(response, FORM)).status_code == 302


def test_preview_lists_the_known_tasks_for_which_the_policy_decides(page_editor):
    SourceWorker.objects.update(routes=dict.fromkeys(["billing.mail", "billing.refund", "mail.send"], "default"))
    RecoveryPolicy.objects.create(name="never", message_type="*.refund", mode="manual")

    response = page_editor.post(message_type="billing.*")

    assert [name.text for name in select(response, "#policy-tasks code")] == ["billing.charge", "billing.mail"]
    assert not select(response, "#policy-doubt")


def test_preview_does_not_confirm_a_guess_at_a_masked_type(page_editor, worker):
    worker.fail(id="masked", type="shop password=hunter2")
    SourceWorker.objects.update(routes={"shop password=hunter2": "default"})

    right, wrong = (
        get_text(page_editor.post(message_type=f"*{guess}*"), "#policy-preview").replace(guess, "")
        for guess in ("hunt", "fish")
    )

    assert right == wrong


def test_preview_counts_only_the_letters_that_would_be_sent(page_editor, worker, letter):
    worker.fail(id="logged", **with_warnings(CAUGHT_WARNING))
    worker.fail(id="terminal", source_reason="terminal")
    DeadLetter.objects.filter(pk=worker.fail(id="unrouted").pk).update(destination=None)
    DeadLetter.objects.filter(pk=worker.fail(id="exhausted").pk).update(recovery_attempts=10)

    response = page_editor.post()

    text = get_text(response, "#policy-letters")
    assert "1 open letter will be sent" in text
    assert "holds 1 open letter" in text
    assert text.count("skips 1 open letter") == 2
    assert "would also send 1 open letter" in text
    assert [link["href"] for link in select(response, "#policy-letters a")] == [letter.get_absolute_url()]
    assert "2 open letters will be sent" in get_text(page_editor.post(**THIRD), "#policy-letters")


def test_preview_says_when_its_count_did_not_finish(page_editor, monkeypatch):
    monkeypatch.setattr("deadletters.recovery.policies.simulate.SIMULATE_SECONDS", 0)

    text = get_text(page_editor.post(), "#policy-letters")

    assert "Not every open letter" in text
    assert " 0 " not in text


@pytest.mark.parametrize(
    ("values", "sends", "runs"),
    [
        ({}, "10 times over 4 h to 8 h", "40 more"),
        ({"first_delay_seconds": 6 * 3600}, "4 times over 1 d", "16 more"),
        ({"first_delay_seconds": 2 * 86_400}, "once, 2 d after", "about 4 more"),
        ({"max_recoveries": 2**31 - 1, "first_delay_seconds": 0}, "1,440 times", "5,760 more"),
    ],
)
def test_preview_gives_the_true_number_of_sends_and_runs(page_editor, values, sends, runs):
    text = get_text(page_editor.post(**values), "#policy-sends")

    assert sends in text
    assert runs in text


def test_change_of_mode_moves_a_policy_and_its_generated_name_follows(editor):
    editor.save(name="broad", message_type="billing.*", error_class="KeyError")
    editor.save(name="")
    broad, charge = RecoveryPolicy.objects.filter(is_default=False)

    editor.save(charge, mode="manual")
    assert list(RecoveryPolicy.objects.filter(is_default=False)) == [charge, broad]
    assert RecoveryPolicy.objects.first().name == "Handle billing.charge manually"

    editor.save(charge, mode="recover")
    assert list(RecoveryPolicy.objects.filter(is_default=False)) == [broad, charge]


def test_preview_says_how_to_include_the_terminal_letters_that_it_leaves_out(editor, worker):
    for number in range(3):
        worker.fail(id=str(number), source_reason="terminal")
    DeadLetter.objects.exclude(source_reason="terminal").delete()
    worker.fail(id="other task", type="billing.refund", source_reason="terminal")

    text = get_text(editor.post(), "#policy-letters")
    advised = editor.post(cause="terminal")

    assert "leaves out 3 open letters" in text
    assert f"“{get_text(advised, '#id_cause [selected]')}”" in text
    assert "3 open letters will be sent" in get_text(advised, "#policy-letters")
    assert "leaves out" not in get_text(advised, "#policy-letters")


def test_preview_counts_each_cause_that_it_leaves_out(page_editor):
    for cause in ("attempts_exhausted", "terminal", "unreadable", "unreadable"):
        create_letter(cause=cause)

    text = get_text(page_editor.post(source="", message_type=""), "#policy-letters")

    assert "leaves out 1 open letter" in text
    assert "leaves out 2 open letters" in text


@pytest.mark.parametrize("case", ["manual", "another error", "an earlier policy", "given up", "masked task"])
def test_preview_leaves_out_no_letter_that_its_cause_would_not_include(page_editor, worker, case):
    task = f"billing.charge://shop:{uuid4().hex}@broker" if case == "masked task" else "billing.charge"
    worker.fail(id="terminal", type=task, source_reason="terminal")
    values = {
        "manual": {"mode": "manual", "_preview": ""},
        "another error": {"error_class": "OtherError"},
    }.get(case, {})
    if case == "an earlier policy":
        page_editor.save(name="theirs", cause="terminal", mode="manual")
    elif case == "given up":
        DeadLetter.objects.update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)

    assert "leaves out" not in get_text(page_editor.post(message_type="billing.charge*", **values), "#policy-letters")
