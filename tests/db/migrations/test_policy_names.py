"""A policy's name that version 0.5.0 generated still counts as generated after the upgrade."""

from importlib import import_module

import pytest

from deadletters.models import PolicyMode, RecoveryPolicy
from deadletters.recovery.policies.forms import _get_default_name
from queues.db import execute

pytestmark = pytest.mark.django_db

LONG_TYPE = "shop." + "é" * 90


def migrate():
    execute(import_module("deadletters.migrations.0078_manual_mode_label").RENAME_POLICIES)


@pytest.mark.parametrize(
    ("fields", "old_name"),
    [
        ({"message_type": "shop.Charge", "error_class": "KeyError"}, "Leave shop.Charge to a person"),
        ({"error_class": "KeyError", "source": "celery"}, "Leave KeyError to a person"),
        ({"source": "celery"}, "Leave celery to a person"),
        ({}, "Leave all letters to a person"),
        ({"message_type": LONG_TYPE}, f"Leave {LONG_TYPE} to a person"[:100]),
    ],
)
def test_generated_name_is_replaced_by_the_one_that_the_form_generates(fields, old_name):
    policy = RecoveryPolicy.objects.create(name=old_name, mode=PolicyMode.MANUAL, position=1, **fields)

    migrate()

    policy.refresh_from_db()
    assert policy.name == _get_default_name(policy)


@pytest.mark.parametrize(
    ("mode", "name"),
    [(PolicyMode.MANUAL, "Leave refunds to a person"), (PolicyMode.RECOVER, "Leave shop.Charge to a person")],
)
def test_name_that_an_operator_has_chosen_is_kept(mode, name):
    policy = RecoveryPolicy.objects.create(name=name, mode=mode, position=1, message_type="shop.Charge")

    migrate()

    policy.refresh_from_db()
    assert policy.name == name
