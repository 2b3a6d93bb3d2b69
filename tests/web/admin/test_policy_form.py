"""Declaring a task safe to repeat, and saving a policy that may match nothing."""

import pytest

from deadletters.audit.descriptions import describe
from deadletters.models import OperatorAction, RecoveryPolicy, SourceWorker
from tests.support.admin_rows import admin_url
from tests.support.html import get_text, select, select_one
from tests.support.protocol import RemoteWorker

pytestmark = pytest.mark.django_db

POLICY = {"name": "ours", "source": "billing", "message_type": "billing.charge", "is_automatic": "on"}
POLICY |= {"max_recoveries": "3", "cooldown_seconds": "60", "exhausted_action": "hold"}
DECLARED = {"is_safe_to_repeat": "on"}
LOGGED = {"type": "mail.send", "warnings": ["It logged an error."], "warning_codes": ["may_have_run"]}


@pytest.fixture
def worker():
    return RemoteWorker()


@pytest.fixture
def save(admin_client, worker):
    worker.fail(error="bank.Unavailable [HTTP 503]: later")
    worker.beat()

    def post(policy=None, **values):
        url = admin_url(RecoveryPolicy, "change", policy.pk) if policy else admin_url(RecoveryPolicy, "add")
        return admin_client.post(url, POLICY | values)

    return post


def list_codes(response):
    return [error.code for errors in response.context["adminform"].form.errors.as_data().values() for error in errors]


@pytest.mark.parametrize(
    ("values", "code"),
    [
        ({**DECLARED, "message_type": "billing.*"}, "not_one_task"),
        ({**DECLARED, "source": "", "cause": "imported"}, "not_one_task"),
        ({**DECLARED, "source": "wh_inbox", "cause": "worker_lost"}, "built_in_queue"),
        ({**DECLARED, "is_automatic": ""}, "not_automatic"),
        ({**DECLARED, "max_recoveries": "0"}, "not_automatic"),
        ({"error_class": "bank.*"}, "no_match"),
        ({"error_class": "OSError: down"}, "no_match"),
        ({"error_class": "ExceptionGroup"}, "exception_group"),
    ],
)
def test_invalid_policy_is_refused(save, values, code):
    assert list_codes(save(**values)) == [code]


def test_link_cannot_preselect_the_declaration(admin_client):
    response = admin_client.get(admin_url(RecoveryPolicy, "add"), DECLARED)

    assert not select_one(response, "#id_is_safe_to_repeat").has_attr("checked")


@pytest.mark.parametrize(
    "values",
    [{"message_type": "other"}, {"source": "shop"}, {"_saveasnew": "1", "error_code": "1"}],
)
def test_declaration_does_not_carry_over(save, values):
    RemoteWorker("shop")
    save(**DECLARED)

    assert list_codes(save(RecoveryPolicy.objects.get(name="ours"), **DECLARED, **values)) == ["carried_over"]


def test_audit_log_names_the_declared_task(save, admin_client):
    save(**DECLARED)
    policy = RecoveryPolicy.objects.get(name="ours")
    save(policy, **DECLARED, max_recoveries="4")
    admin_client.post(admin_url(RecoveryPolicy, "delete", policy.pk), {"post": "yes"})

    lines = [describe(entry) for entry in OperatorAction.objects.filter(action__startswith="policy").order_by("pk")]
    assert ["billing.charge" in line for line in lines] == [True, False, True]
    assert all("ours" in line for line in lines)


@pytest.mark.parametrize(
    ("values", "hint"),
    [
        ({"message_type": "billing.chrage"}, "billing.chrage"),
        ({"error_class": "Unavailable"}, "bank.Unavailable"),
        ({"error_code": "503"}, "HTTP 503"),
        ({"error_class": "bank.Unavailable", "failure_reason": "6"}, "reason"),
        ({"source": "", "cause": "attempts_exhausted"}, "cause"),
        ({"source": "", "cause": "imported"}, "Never billing"),
    ],
)
def test_policy_that_may_match_nothing_needs_a_confirmation(save, values, hint):
    RecoveryPolicy.objects.create(name="Never billing", source="billing", is_automatic=False)

    response = save(**values)

    assert hint in get_text(response, "#policy-doubt")
    assert not RecoveryPolicy.objects.filter(name="ours").exists()
    confirmed = values | {"_confirm": select_one(response, "#policy-doubt input")["value"]}
    assert select(save(**confirmed | {"error_code": "edited"}), "#policy-doubt")
    assert save(**confirmed).status_code == 302


@pytest.mark.parametrize("message_type", ["mail.send", "mail.*"])
def test_policy_whose_letters_all_have_warnings_needs_a_confirmation(save, worker, message_type):
    worker.fail(id="logged", **LOGGED)

    response = save(message_type=message_type)

    assert "Safe to repeat" in get_text(response, "#policy-doubt")
    confirmation = select_one(response, "#policy-doubt input")["value"]
    assert save(message_type=message_type, _confirm=confirmation).status_code == 302


@pytest.mark.parametrize("is_saved", [False, True])
def test_declaration_that_frees_letters_of_other_policies_needs_its_own_confirmation(save, worker, is_saved):
    RecoveryPolicy.objects.create(name="mail", message_type="mail.*", cause="imported", max_recoveries=3)
    for number, error in enumerate(["OSError: down", "KeyError: stats", "KeyError: stats"]):
        worker.fail(id=str(number), error=error, **LOGGED)
    values = {"message_type": "mail.send", "error_class": "OSError"}
    values["_confirm"] = select_one(save(**values), "#policy-doubt input")["value"]
    if is_saved:
        assert save(**values).status_code == 302
    policy = RecoveryPolicy.objects.filter(name="ours").first()

    response = save(policy, **values, **DECLARED)

    assert "2 open letters" in get_text(response, "#policy-doubt")
    assert "2 open letters" in get_text(response, "#policy-summary")
    values["_confirm"] = select_one(response, "#policy-doubt input")["value"]
    assert save(policy, **values, **DECLARED).status_code == 302


def test_declaration_needs_a_confirmation_if_its_letters_cannot_be_counted(save, monkeypatch):
    monkeypatch.setattr("deadletters.admin.policy_terms.COUNT_SECONDS", 0)

    assert select(save(**DECLARED), "#policy-doubt")


def test_summary_warns_that_a_letter_can_leave_an_error_policy(save):
    assert "another error" in get_text(save(error_class="bank.Unavailable", _simulate="1"), "#policy-summary")
    assert "another error" not in get_text(save(_simulate="1"), "#policy-summary")


def test_registered_task_needs_a_confirmation_only_if_its_policy_is_overridden(save):
    SourceWorker.objects.update(routes={"mail.send": "default"})

    assert save(message_type="mail.*").status_code == 302
    assert "ours" in get_text(save(name="never", message_type="mail.*", is_automatic=""), "#policy-doubt")


def test_confirmation_does_not_reveal_a_masked_type(save):
    SourceWorker.objects.update(routes={"shop password=hunter2": "default"})

    assert select(save(message_type="*hunt*"), "#policy-doubt")
