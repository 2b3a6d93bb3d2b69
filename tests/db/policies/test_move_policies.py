"""`move_to_dead_letters` applies policies in the same way as `policies.rules`."""

import itertools

import pytest

from deadletters.models import DeadLetter, Disposition, ExhaustedAction, RecoveryStatus
from deadletters.policies.rules import (
    DEFAULT_POLICIES,
    Decision,
    LetterState,
    cooldown_after,
    decide,
    get_policy,
)
from queues.core.outcomes import Cause, FailureReason
from tests.support.rows import insert_row, move_with_sql

pytestmark = pytest.mark.django_db


def move(source_id, cause, reason, sql):
    (row,) = sql(
        "SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', %s, %s, 'boom', NULL, 'b', p_cause => %s) AS id",
        source_id,
        int(reason),
        cause,
    )
    return DeadLetter.objects.get(pk=row["id"])


def expected_status(policy, *, attempts, disposition=Disposition.NONE):
    after = {
        Disposition.HOLD_INDEFINITELY: RecoveryStatus.HELD,
        Disposition.MARK_PERMANENTLY_FAILED: RecoveryStatus.PERMANENTLY_FAILED,
    }.get(disposition, RecoveryStatus.PENDING)
    state = LetterState(status=after, disposition=disposition, recovery_attempts=attempts, next_recovery_at=None)
    decision = decide(state, policy, now=None) if after is RecoveryStatus.PENDING else None
    return {Decision.HOLD: RecoveryStatus.HELD, Decision.GIVE_UP: RecoveryStatus.PERMANENTLY_FAILED}.get(
        decision, after
    )


def assert_follows_policy(letter, policy, *, attempts, disposition=Disposition.NONE):
    status = expected_status(policy, attempts=attempts, disposition=disposition)
    assert letter.recovery_status == status, policy.name
    if disposition == Disposition.RETRY_NOW:
        assert letter.next_recovery_at == letter.dead_lettered_at
    elif disposition or status != RecoveryStatus.PENDING or not policy.automatic:
        assert letter.next_recovery_at is None, policy.name
    else:
        cooldown = letter.next_recovery_at - letter.dead_lettered_at
        bounds = [cooldown_after(policy, attempts, jitter=jitter) for jitter in (0, 0.999999)]
        assert bounds[0] <= cooldown <= bounds[1], policy.name


@pytest.mark.parametrize("cause", Cause)
def test_first_failure_follows_the_policy(cause, sql):
    for reason in FailureReason:
        letter = move(insert_row("wh_inbox"), cause, reason, sql)

        assert_follows_policy(letter, get_policy(cause, reason, DEFAULT_POLICIES), attempts=0)


@pytest.mark.parametrize("disposition", Disposition)
@pytest.mark.parametrize("exhausted_action", ExhaustedAction)
def test_repeated_failure_follows_disposition_then_policy(exhausted_action, disposition, sql):
    sql(
        "UPDATE deadletters_recovery_policies SET max_recoveries = 2, exhausted_action = %s"
        " WHERE cause = 'attempts_exhausted'",
        exhausted_action,
    )
    for attempts, is_automatic in itertools.product((0, 1, 2, 5), (True, False)):
        sql(
            "UPDATE deadletters_recovery_policies SET is_automatic = %s WHERE cause = 'attempts_exhausted'",
            is_automatic,
        )
        letter = move(insert_row("wh_inbox"), Cause.ATTEMPTS_EXHAUSTED, FailureReason.UNKNOWN, sql)
        sql(
            "UPDATE wh_dead_letters SET recovery_status = 0 WHERE dead_letter_id = %s",
            letter.pk,
        )
        sql("SELECT recover_dead_letter(%s, 'ann')", letter.pk)
        sql(
            "UPDATE wh_dead_letters SET operator_disposition = %s, recovery_attempts = %s WHERE dead_letter_id = %s",
            disposition,
            attempts,
            letter.pk,
        )

        reopened = move(letter.source_id, Cause.ATTEMPTS_EXHAUSTED, FailureReason.UNKNOWN, sql)

        default = get_policy(Cause.ATTEMPTS_EXHAUSTED, FailureReason.UNKNOWN, DEFAULT_POLICIES)
        policy = type(default)(
            name="edited",
            cause=default.cause,
            reason=None,
            max_recoveries=2,
            cooldown=default.cooldown,
            exhausted_action=exhausted_action,
            automatic=is_automatic,
        )
        assert reopened.recovery_attempts == attempts
        assert_follows_policy(reopened, policy, attempts=attempts, disposition=disposition)


def test_letter_without_a_policy_stays_open(sql):
    sql("DELETE FROM deadletters_recovery_policies")

    letter = move(insert_row("wh_inbox"), Cause.ATTEMPTS_EXHAUSTED, FailureReason.UNKNOWN, sql)

    assert (letter.recovery_status, letter.next_recovery_at) == (RecoveryStatus.PENDING, None)


def test_giving_up_by_policy_unblocks_the_stream(sql):
    letter_id = move_with_sql(insert_row("wh_inbox"))
    sql("SELECT recover_dead_letter(%s, 'ann')", letter_id)
    sql("SELECT queues_admit_arrivals('wh_inbox', 10)")
    sql("UPDATE wh_streams SET held_by = %s", letter_id)
    sql("UPDATE deadletters_recovery_policies SET max_recoveries = 0, exhausted_action = 'give_up'")

    move_with_sql(DeadLetter.objects.get().source_id)

    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PERMANENTLY_FAILED
    assert sql("SELECT held_by FROM wh_streams") == [{"held_by": None}]


def test_cooldown_is_capped_at_one_day(sql):
    sql("UPDATE deadletters_recovery_policies SET max_recoveries = 1000")
    letter_id = move_with_sql(insert_row("wh_inbox"))
    sql("SELECT recover_dead_letter(%s, 'ann')", letter_id)
    sql("UPDATE wh_dead_letters SET recovery_attempts = 900")

    move_with_sql(DeadLetter.objects.get().source_id)

    letter = DeadLetter.objects.get()
    hours = (letter.next_recovery_at - letter.dead_lettered_at).total_seconds() / 3600
    assert 12 <= hours <= 24
