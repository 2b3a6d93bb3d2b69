"""The retry after a deploy, in the list of policies, the form and its preview."""

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import PermissionDenied

from deadletters.models import RecoveryPolicy
from deadletters.recovery import builds
from deadletters.recovery.policies.services import save_policy
from tests.support.claims import report_worker
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_recent_letter, create_user
from tests.support.html import get_text, select
from tests.support.policy_forms import post, submit
from tests.support.protocol import RemoteWorker
from tests.support.urls import get_url
from tests.support.waiting import create_policy

pytestmark = pytest.mark.django_db

RETRYING = {"name": "ours", "source": "wh_inbox", "mode": "manual", "retries_after_deploy": "on"}


def run_build(build):
    report_worker("shop", generation=build, types=["shop.PlaceOrder"], perspectives={})
    builds.check()


@pytest.mark.parametrize(("build", "state"), [("1.0", "on"), ("unversioned", "no_build")])
def test_list_says_whether_a_deploy_retries(lead_page, build, state):
    run_build(build)
    create_policy()

    cells = select(lead_page.get(get_url("policy_list")), "[data-deploy-retry]")

    assert [cell["data-deploy-retry"] for cell in cells] == ["off", *[state] * 4]


@pytest.mark.parametrize(
    ("values", "is_saved"),
    [
        ({"source": "billing"}, True),
        ({"source": ""}, True),
        ({"source": "memory"}, False),
        ({"source": "", "cause": "imported"}, False),
    ],
)
def test_field_needs_the_built_in_queues_or_a_celery_source(lead_page, settings, values, is_saved):
    configure_memory_connector(settings)
    RemoteWorker()

    submit(lead_page, get_url("policy_add"), **RETRYING | values)

    assert RecoveryPolicy.objects.filter(name="ours", retries_after_deploy=True).exists() == is_saved


def test_preview_counts_the_letters_that_are_retried_at_once(lead_page):
    policy = create_policy(message_type="shop.*", mode="manual")
    for build in ("1.0", "1.1", "1.1"):
        create_recent_letter(generation=build)
    run_build("1.0")

    response = post(lead_page, get_url("policy_edit", policy), retries_after_deploy="on")
    deletion = lead_page.get(get_url("policy_delete", policy))

    assert select(response, "#policy-review")
    assert "2 letters are tried at once" in get_text(response, "#policy-letters")
    assert "2 letters are tried at once" in get_text(deletion, "main")


def test_manual_policy_that_retries_does_not_override_one_that_sends_nothing(lead_page):
    create_policy(name="charges", message_type="*.charge", mode="manual")

    submit(lead_page, get_url("policy_add"), **RETRYING)

    assert [policy.name for policy in RecoveryPolicy.objects.filter(is_default=False)] == ["charges", "ours"]


def test_turning_the_field_on_needs_the_permission_to_add_a_policy():
    policy = create_policy(mode="manual")
    user = create_user("olga", "Operators")
    user.user_permissions.add(Permission.objects.get(codename="change_recoverypolicy"))
    policy.name = "renamed"
    save_policy(policy, user=user)

    policy.retries_after_deploy = True

    with pytest.raises(PermissionDenied):
        save_policy(policy, user=user)
