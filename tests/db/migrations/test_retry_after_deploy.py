"""The policies of version 0.4.0 keep the effect that people gave them, and its letters are not sent by the upgrade."""

from importlib import import_module

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from deadletters.lifecycle.policies.apply import process_updates
from deadletters.lifecycle.policies.defaults import DEFAULT_POLICIES
from deadletters.models import Decision, Generation, RecoveryPolicy, RecoveryStatus
from deadletters.models.recovery import DeployRetry
from deadletters.recovery import builds
from queues.core.outcomes import FailureReason
from queues.db import execute
from tests.support.budgets import AMPLE_SECONDS
from tests.support.claims import report_worker
from tests.support.factories import create_recent_letter
from tests.support.failing_tasks import get_decision
from tests.support.scheduling import refreshed
from tests.support.waiting import MINUTE, create_policy

pytestmark = pytest.mark.django_db

migration = import_module("deadletters.migrations.0063_retry_after_deploy")

CATCH_ALL = RecoveryPolicy.objects.filter(cause="attempts_exhausted", failure_reason=None)
THROTTLED = {"failure_reason": FailureReason.THROTTLED}


@pytest.fixture(autouse=True)
def old_database():
    execute("ALTER TABLE deadletters_generations ADD retries_ended_at timestamptz")
    RecoveryPolicy.objects.all().delete()
    for position, ((cause, reason), (mode, limit, delay)) in enumerate(migration.OLD_DEFAULTS.items()):
        values = {"mode": mode, "max_recoveries": limit, "first_delay_seconds": delay, "position": position}
        RecoveryPolicy.objects.create(name="old", is_default=True, cause=cause, failure_reason=reason, **values)


def migrate():
    execute(migration.MARK_RETRIED)
    with connection.schema_editor() as editor:
        migration.convert_policies(apps, editor)
    process_updates(seconds=AMPLE_SECONDS)


def describe(policy):
    return (
        policy.failure_reason,
        policy.mode,
        policy.max_recoveries,
        policy.first_delay_seconds,
        policy.retries_after_deploy,
    )


def test_unedited_defaults_become_the_new_ones():
    migrate()

    expected = {describe(RecoveryPolicy(**values)) for values in DEFAULT_POLICIES}
    assert set(map(describe, RecoveryPolicy.objects.all())) == expected


@pytest.mark.parametrize(
    ("fields", "retries"),
    [
        ({}, True),
        ({"source": ""}, True),
        ({"max_recoveries": 0}, True),
        ({"source": "celery"}, False),
        ({"mode": "manual"}, False),
    ],
)
def test_own_automatic_policy_keeps_its_retry_in_the_built_in_queues(fields, retries):
    policy = create_policy(**fields)

    migrate()

    policy.refresh_from_db()
    assert policy.retries_after_deploy == retries


def test_edited_default_is_kept_and_a_deleted_one_stays_deleted():
    RecoveryPolicy.objects.filter(**THROTTLED).update(max_recoveries=7)
    RecoveryPolicy.objects.filter(failure_reason=FailureReason.TRANSPORT_NOT_READY).delete()

    migrate()

    assert describe(RecoveryPolicy.objects.get(**THROTTLED)) == (FailureReason.THROTTLED, "recover", 7, 1800, True)
    assert not RecoveryPolicy.objects.filter(failure_reason=FailureReason.TRANSPORT_NOT_READY).exists()


@pytest.mark.parametrize("is_default", [False, True])
def test_policy_for_transport_exceptions_still_covers_a_refused_connection(is_default):
    reason = {"failure_reason": FailureReason.TRANSPORT_EXCEPTION}
    if is_default:
        RecoveryPolicy.objects.filter(**reason).update(mode="manual")
    else:
        create_policy(message_type="", mode="manual", **reason)

    migrate()

    decision = get_decision(create_recent_letter(failure_reason=FailureReason.TRANSPORT_NOT_READY))
    assert decision.policy_name.endswith("(not served)")
    assert decision.max_recoveries is None
    assert decision.deploy_retry is DeployRetry.OFF


def test_edited_catch_all_gains_no_letters():
    CATCH_ALL.update(max_recoveries=5)

    migrate()

    assert get_decision(create_recent_letter()).max_recoveries == 5
    assert get_decision(create_recent_letter(failure_reason=FailureReason.VALIDATION_ERROR)).decision is Decision.MANUAL


def test_deleted_catch_all_still_exempts_only_its_letters():
    CATCH_ALL.delete()

    migrate()

    assert get_decision(create_recent_letter()).deploy_retry is DeployRetry.OFF
    assert (
        get_decision(create_recent_letter(failure_reason=FailureReason.VALIDATION_ERROR)).deploy_retry is DeployRetry.ON
    )


def test_open_letters_follow_their_new_policies():
    now = timezone.now()
    times = {"dead_lettered_at": now, "next_recovery_at": now + 30 * MINUTE}
    bug, outage = create_recent_letter(**times), create_recent_letter(**times, **THROTTLED)

    migrate()

    assert refreshed(bug).next_recovery_at is None
    assert refreshed(outage).next_recovery_at == now + MINUTE


def test_letters_that_were_left_alone_are_not_scheduled():
    later = {"next_recovery_at": timezone.now() + MINUTE, "recovery_attempts": 3}
    create_policy(message_type="my_shop.*")
    own = create_recent_letter(message_type="my_shop.Pay", **THROTTLED, **later)
    letters = [
        create_recent_letter(**THROTTLED, status=RecoveryStatus.HELD, hold_reason="exhausted", recovery_attempts=3),
        create_recent_letter(**THROTTLED, **later),
        create_recent_letter(**THROTTLED, next_recovery_at=None),
    ]

    migrate()

    assert [get_decision(letter).decision for letter in letters] == [Decision.EXHAUSTED] * 3
    assert refreshed(own).recovery_status == RecoveryStatus.PENDING


@pytest.mark.parametrize(("have_retries_ended", "runs"), [(True, 0), (False, 1)])
def test_running_build_retries_only_what_it_would_have_before(have_retries_ended, runs):
    create_recent_letter(generation="1.1")
    report_worker("shop", generation="1.0", types=["shop.PlaceOrder"], perspectives={})
    Generation.objects.create(service="shop", build="1.0")
    if have_retries_ended:
        execute("UPDATE deadletters_generations SET retries_ended_at = now()")

    migrate()

    assert builds.check() == runs
