"""Operators' decisions come before the policy, however a message is dead-lettered."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters import periodic_work
from deadletters.common.failures.failure import Failure
from deadletters.groups import refingerprint
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.lifecycle import creation, policy_updates
from deadletters.lifecycle.policy_scopes import PolicyScope
from deadletters.models import DeadLetter, Disposition, FailureGroup, RecoveryPolicy, RecoveryRun, RecoveryStatus
from queues.core.dead_letters import FailedMessage, RejectedMessage
from queues.core.outcomes import Cause, FailureReason
from queues.models import InboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import MemoryConnector
from tests.support.rows import insert_row, move_with_sql
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]

ERROR = "ValueError: no such order"
HOLD = {"operator_disposition": Disposition.HOLD_INDEFINITELY}


def fail_in_drainer(message_id, source="wh_inbox"):
    token = uuid4()
    key = "event_work_id" if source == "wh_perspective_events" else "message_id"
    insert_row(source, **{key: message_id}, lease_token=token, lease_expiry=timezone.now(), instance_id=uuid4())
    message = FailedMessage(
        source=source,
        source_id=message_id,
        cause=Cause.ATTEMPTS_EXHAUSTED,
        reason=FailureReason.UNKNOWN,
        failure=Failure(message=ERROR),
        last_reported=None,
        attempts=3,
        instance_id=uuid4(),
        generation="build-1",
        lease_token=token,
        blocks_stream=source == "wh_perspective_events",
    )
    creation.move_failed([message])


def fail_in_perspective(message_id):
    fail_in_drainer(message_id, "wh_perspective_events")


def fail_by_sql(message_id):
    move_with_sql(insert_row("wh_inbox", message_id=message_id), error=ERROR)


def fail_manually(message_id):
    creation.move_manually(
        "wh_inbox", [creation.ManualMove(insert_row("wh_inbox", message_id=message_id))], error=ERROR
    )


def fail_in_connector(message_id):
    MemoryConnector("memory").add(identity=str(message_id), failure_id=str(uuid4()), failure=Failure(message=ERROR))


def fail_on_receipt(message_id):
    message = RejectedMessage(
        message_id=message_id,
        message_type="test.N",
        queue="orders",
        stream_id=None,
        body=b"?",
        event_data="null",
        metadata="{}",
        failure=Failure(message=ERROR),
        instance_id=uuid4(),
        generation="build-1",
    )
    creation.add_rejected([message])


REPEATABLE = [fail_in_drainer, fail_in_perspective, fail_by_sql, fail_manually, fail_in_connector]
BLOCKING = (fail_in_perspective, fail_by_sql, fail_manually)
EVERY_WAY = pytest.mark.parametrize("fail", [*REPEATABLE, fail_on_receipt])


def set_policies(recoveries, delay=0):
    """Replace the policies with an automatic one for each cause."""
    RecoveryPolicy.objects.all().delete()
    for cause in Cause:
        RecoveryPolicy.objects.create(name=cause, cause=cause, max_recoveries=recoveries, first_delay_seconds=delay)


def create_letter_by(fail, message_id=None):
    """Dead-letter a message, and assign its letter to a group."""
    message_id = message_id or uuid4()
    fail(message_id)
    refingerprint.update_groups()
    return DeadLetter.objects.get(source_id=message_id)


def change_only_group(user, changes):
    change_group(group_id=own(FailureGroup).get().pk, user=user, changes=changes)


def get_statuses():
    return set(own(DeadLetter).values_list("recovery_status", flat=True))


@EVERY_WAY
def test_policy_without_recoveries_holds_the_letter(fail, sql):
    set_policies(0)

    letter = create_letter_by(fail)

    assert (letter.recovery_status, letter.next_recovery_at) == (RecoveryStatus.HELD, None)
    assert bool(sql(f"SELECT 1 FROM queues_stream_blocks WHERE {own_sql('queues_stream_blocks')}")) is (
        fail in BLOCKING
    )


@EVERY_WAY
def test_policy_schedules_the_first_recovery(fail):
    set_policies(1, delay=3600)

    letter = create_letter_by(fail)

    assert timedelta(minutes=60) <= letter.next_recovery_at - letter.dead_lettered_at <= timedelta(minutes=61)


@pytest.mark.sweep
@EVERY_WAY
@pytest.mark.parametrize("recoveries", [0, 1])
def test_new_letter_of_a_held_group_is_neither_exhausted_nor_sent(fail, recoveries, operator, sql):
    set_policies(1, delay=3600)
    create_letter_by(fail)
    change_only_group(operator, HOLD)
    set_policies(recoveries)
    policy_updates.enqueue_policy_update(PolicyScope(cause=own(DeadLetter).get().cause))

    fail(uuid4())
    refingerprint.update_groups()
    periodic_work.recover_due_letters()

    assert get_statuses() == {RecoveryStatus.HELD}
    assert not own(RecoveryRun).exists()
    assert len(sql(f"SELECT 1 FROM queues_stream_blocks WHERE {own_sql('queues_stream_blocks')}")) == (
        2 if fail in BLOCKING else 0
    )


@pytest.mark.sweep
@pytest.mark.parametrize("fail", REPEATABLE)
@pytest.mark.parametrize(
    ("on_letter", "on_group", "status"),
    [
        ({}, {}, RecoveryStatus.HELD),
        ({}, {**HOLD, "held_at": timezone.now()}, RecoveryStatus.HELD),
        (HOLD, {}, RecoveryStatus.HELD),
        ({"operator_disposition": Disposition.RETRY_NOW}, {}, RecoveryStatus.PENDING),
    ],
)
def test_repeated_failure_follows_operators_before_the_policy(fail, on_letter, on_group, status):
    set_policies(1, delay=3600)
    letter = create_letter_by(fail)
    own(DeadLetter).update(recovery_status=RecoveryStatus.RECOVERING, **on_letter)
    FailureGroup.objects.update(row_version=2, **on_group)  # The change has not reached the letter.
    set_policies(0)

    letter = create_letter_by(fail, letter.source_id)

    assert (letter.recovery_status, letter.occurrence_count) == (status, 2)


def test_scheduled_recovery_checks_the_group_when_it_sends(sql):
    set_policies(1)
    letter = create_letter_by(fail_in_drainer)
    FailureGroup.objects.update(**HOLD, held_at=timezone.now())

    assert sql("SELECT deadletters_recover_letter(%s, 'schedule', true) AS outcome", letter.pk) == [{"outcome": "held"}]
    assert not own(InboxMessage).exists()


def test_letter_moved_by_sql_is_not_sent_before_its_group_is_known(monkeypatch):
    set_policies(1)
    fail_by_sql(uuid4())
    monkeypatch.setattr(refingerprint, "refingerprint", lambda: 0)  # As if it had a backlog.

    periodic_work.recover_due_letters()

    assert not own(RecoveryRun).exists()
    assert own(DeadLetter).get().next_recovery_at > timezone.now()


def test_each_letter_of_a_batch_gets_the_decision_of_its_own_group_and_policy(sql):
    held_group = FailureGroup.objects.create(group_id=uuid4(), held_at=timezone.now(), **HOLD)
    held_group.fingerprints.create(fingerprint="held", version=2)
    RecoveryPolicy.objects.filter(failure_reason=FailureReason.THROTTLED).update(max_recoveries=0)
    statuses = {
        ("other", FailureReason.UNKNOWN): RecoveryStatus.PENDING,
        ("other", FailureReason.THROTTLED): RecoveryStatus.HELD,
        ("held", FailureReason.UNKNOWN): RecoveryStatus.HELD,
        ("held", FailureReason.THROTTLED): RecoveryStatus.HELD,
    }
    common = {"cause": Cause.ATTEMPTS_EXHAUSTED, "fingerprint_version": 2, "error_text": "boom"}
    moves = [
        {"source_id": str(insert_row("wh_inbox")), "fingerprint": fingerprint, "failure_reason": reason, **common}
        for fingerprint, reason in [*statuses] * 3
    ]

    sql("SELECT * FROM deadletters_move_batch('wh_inbox', %s, NULL, 'b')", json.dumps(moves))

    letters = own(DeadLetter).values_list("error_fingerprint", "failure_reason", "recovery_status")
    assert set(letters) == {(*key, status) for key, status in statuses.items()}


def import_old_failure(days):
    failed_at = timezone.now() - timedelta(days=days)
    MemoryConnector("memory").add(
        identity="1", failure_id=str(days), failure=Failure(message=ERROR), failed_at=failed_at
    )
    refingerprint.update_groups()
    return own(DeadLetter).get()


@pytest.mark.parametrize("event", ["failure", "assign", "release", "policy"])
def test_delay_of_an_imported_letter_counts_from_its_import(event, operator):
    set_policies(3, delay=3600)
    started_at = timezone.now()
    letter = import_old_failure(days=3)

    if event == "failure":
        assert import_old_failure(days=2).occurrence_count == 2
    elif event == "assign":
        services.change_letter(dead_letter_id=letter.pk, user=operator, changes={"owner": "bob"})
    elif event == "release":
        for action in ("hold", "release"):
            services.change_letter(dead_letter_id=letter.pk, user=operator, action=action)
    else:
        policy_updates.enqueue_policy_update(PolicyScope(cause="imported"))
        policy_updates.process_updates(seconds=AMPLE_SECONDS)

    assert own(DeadLetter).get().next_recovery_at >= started_at + timedelta(minutes=30)


def test_assigning_a_letter_does_not_reschedule_it(operator):
    letter = create_letter_by(fail_in_drainer)
    later = timezone.now() + timedelta(days=2)
    own(DeadLetter).update(next_recovery_at=later)

    services.change_letter(dead_letter_id=letter.pk, user=operator, changes={"owner": "bob"})

    assert own(DeadLetter).get().next_recovery_at == later
