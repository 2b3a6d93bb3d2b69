"""The SQL functions implement `policies.rules.TRANSITIONS`."""

import json
from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.policies.rules import TRANSITIONS, Event, next_disposition, next_status
from tests.support.factories import create_letter
from tests.support.rows import PRIMARY_KEYS, insert_row

pytestmark = pytest.mark.django_db

DISPOSITIONS = {Event.RETRY_NOW: 1, Event.HOLD: 2, Event.RELEASE: 0, Event.GIVE_UP: 3, Event.REOPEN: 0}
EQUIVALENT_EVENTS = {
    # Release and reopen set the same disposition; the status determines which one it is.
    (RecoveryStatus.PERMANENTLY_FAILED, Event.RELEASE): Event.REOPEN,
    (RecoveryStatus.REDELIVERED, Event.RELEASE): Event.REOPEN,
    **{
        (status, Event.REOPEN): Event.RELEASE
        for status in RecoveryStatus
        if status not in (RecoveryStatus.PERMANENTLY_FAILED, RecoveryStatus.REDELIVERED)
    },
}


@pytest.fixture
def apply_event(sql):
    """Return a function that applies an event through SQL and returns True if it was accepted."""

    def set_disposition(letter, event):
        (row,) = sql("SELECT deadletters_set_disposition(%s, %s) AS result", letter.pk, DISPOSITIONS[event])
        return row["result"] == ""

    def send(letter, event):
        (row,) = sql("SELECT recover_dead_letter(%s, 'ann') AS result", letter.pk)
        return row["result"] == "sent"

    def settle(letter, event):
        sql("SELECT deadletters_settle_recovered(ARRAY[%s::uuid])", letter.pk)
        return True

    def dead_letter(letter, event):
        source_id = insert_row("wh_inbox", **{PRIMARY_KEYS["wh_inbox"]: letter.source_id}, dead_letter_id=letter.pk)
        (row,) = sql(
            "SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', %s, 2, 'x', NULL, 'b', p_cause => 'operator')"
            " AS id",
            source_id,
        )
        return row["id"] == letter.pk

    def time_out(letter, event):
        (row,) = sql("SELECT deadletters_hold_lost_letters(10, '5 minutes') AS n")
        return row["n"] == 1

    def save_decision(letter, event):
        decision = {"dead_letter_id": str(letter.pk), "row_version": letter.row_version}
        decision["decision"] = "hold" if event is Event.POLICY_HOLD else "give_up"
        return bool(sql("SELECT * FROM deadletters_write_recovery_decisions(%s)", json.dumps([decision])))

    actions = dict.fromkeys(DISPOSITIONS, set_disposition) | dict.fromkeys(
        (Event.POLICY_HOLD, Event.POLICY_GIVE_UP), save_decision
    )
    actions |= {Event.SENT: send, Event.HANDLED: settle, Event.DEAD_LETTERED: dead_letter, Event.TIMED_OUT: time_out}
    return lambda letter, event: actions[event](letter, event)


@pytest.mark.parametrize("event", Event)
@pytest.mark.parametrize("status", RecoveryStatus)
def test_sql_follows_the_transition_table(status, event, apply_event):
    letter = create_letter(status=status, dead_lettered_at=timezone.now() - timedelta(days=1))
    before = DeadLetter.objects.filter(pk=letter.pk).values().get()

    accepted = apply_event(letter, event)

    event = EQUIVALENT_EVENTS.get((status, event), event)
    expected = next_status(status, event)
    after = DeadLetter.objects.filter(pk=letter.pk).values().get()
    assert accepted == (expected is not None)
    if expected is None:
        assert after == before
    else:
        assert after["recovery_status"] == expected
        assert after["operator_disposition"] == next_disposition(Disposition.NONE, event)


def test_transition_table_covers_every_event():
    assert {event for _status, event in TRANSITIONS} == set(Event)
