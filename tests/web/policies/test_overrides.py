"""A Lead of one source cannot make its policies override one that covers every source."""

import pytest
from django.contrib.auth.models import Group

from deadletters.base.source_permissions import SourceDenied
from deadletters.models import RecoveryPolicy, SourceLimit
from deadletters.recovery.policies.order import overlap
from deadletters.recovery.policies.services import delete_policy, move_policy, save_policy
from tests.support.factories import create_user

pytestmark = pytest.mark.django_db


@pytest.fixture
def team_lead():
    SourceLimit.objects.create(auth_group_id=Group.objects.get(name="Deadletters Leads").pk, sources=["billing"])
    return create_user("lea", "Leads")


def build_own(pattern, **fields):
    return RecoveryPolicy(name=pattern, message_type=pattern, source="billing", **fields)


def create_own(pattern, **fields):
    policy = build_own(pattern, **fields)
    policy.save()
    return policy


def create_global(pattern="*.charge", mode="manual"):
    return RecoveryPolicy.objects.create(name=pattern, message_type=pattern, mode=mode)


def test_only_an_unlimited_user_moves_a_policy_above_a_global_one(team_lead, admin_user):
    create_global()
    own = create_own("billing.*")

    with pytest.raises(SourceDenied):
        move_policy(own.pk, is_up=True, user=team_lead)

    assert move_policy(own.pk, is_up=True, user=admin_user) is not None


def test_new_policy_is_refused_if_its_place_is_above_a_global_one(team_lead):
    create_global("billing.*", mode="recover")

    with pytest.raises(SourceDenied):
        save_policy(build_own("billing.charge"), user=team_lead)


@pytest.mark.parametrize("mode", ["manual", "recover"])
def test_policy_that_sends_nothing_or_comes_last_can_be_added(team_lead, mode):
    create_global()

    save_policy(build_own("billing.*", mode=mode), user=team_lead)

    assert RecoveryPolicy.objects.filter(source="billing").exists()


def test_policy_cannot_be_widened_once_it_is_above_a_global_one(team_lead):
    create_global()
    own = create_own("billing.mail")
    move_policy(own.pk, is_up=True, user=team_lead)
    own.message_type = "billing.*"

    with pytest.raises(SourceDenied):
        save_policy(own, user=team_lead)


def test_exception_cannot_be_taken_from_a_policy_that_is_above_a_global_one(team_lead):
    exception = create_own("billing.charge", mode="manual")
    create_own("billing.*")
    create_global()
    exception.message_type = "billing.refund"

    with pytest.raises(SourceDenied):
        save_policy(exception, user=team_lead)
    with pytest.raises(SourceDenied):
        move_policy(exception.pk, is_up=False, user=team_lead)
    with pytest.raises(SourceDenied):
        delete_policy(exception.pk, user=team_lead)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"message_type": "shop.*"}, {"message_type": "*.charge"}, True),
        ({"message_type": "shop.*"}, {"message_type": "bank.*"}, False),
        ({"message_type": "shop.mail"}, {"message_type": "*charge*"}, False),
        ({"message_type": "shop.mail"}, {"error_class": "KeyError"}, True),
        ({"error_class": "OSError"}, {"error_class": "KeyError"}, False),
        ({"error_class": "OSError", "mode": "repeat"}, {"error_class": "KeyError"}, True),
        ({}, {"cause": "terminal"}, False),
        ({"mode": "manual"}, {"cause": "terminal"}, True),
        ({"source": "shop"}, {"source": "bank"}, False),
    ],
)
def test_policies_overlap_if_a_letter_could_match_both(first, second, expected):
    assert overlap(RecoveryPolicy(**first), RecoveryPolicy(**second)) is expected
    assert overlap(RecoveryPolicy(**second), RecoveryPolicy(**first)) is expected
