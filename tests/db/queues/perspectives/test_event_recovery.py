"""Recovery of dead-lettered events, including those that later events have overtaken."""

import json

import pytest

from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, RecoveryStatus
from queues import Terminal, append_event, send
from queues.core.outcomes import Cause
from queues.models import InboxMessage, PerspectiveCursor
from tests.support.draining import drain
from tests.support.projecting import PERSPECTIVES, UNREPRESENTABLE, applied_versions, get_cursor
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


def test_letter_is_recovered_when_its_event_is_applied(project):
    state = project(max_attempts=1)
    state["raises"][1] = ValueError("broken")
    event = append_event("a", "test.Happened", UNREPRESENTABLE)
    drain(PERSPECTIVES)

    letter = own(DeadLetter).get()
    assert (letter.source_table, letter.perspective_name, letter.message_type) == (
        PERSPECTIVES, "totals", "test.Happened",
    )  # fmt: skip
    assert letter.cause == Cause.ATTEMPTS_EXHAUSTED
    assert json.loads(letter.envelope)["event_id"] == str(event.event_id)

    state["raises"].clear()
    assert recover(letter.dead_letter_id, "ann") is RecoverResult.SENT
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERING
    drain(PERSPECTIVES)

    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
    assert [(m.payload, m.meta.cycle, m.meta.attempts) for m in state["applied"]] == [(UNREPRESENTABLE, 2, 1)]
    assert get_cursor("a").version == 1


def test_overtaken_event_is_skipped_with_a_reason(project):
    state = project(after_death="continue")
    state["raises"][1] = Terminal("broken")
    for number in range(3):
        append_event("a", "test.Happened", number)
    drain(PERSPECTIVES)
    letter = own(DeadLetter).get()
    state["raises"].clear()
    recover(letter.dead_letter_id, "ann")
    drain(PERSPECTIVES)

    letter.refresh_from_db()
    assert (letter.recovery_status, letter.recovered_at) == (RecoveryStatus.HELD, None)
    occurrence = letter.occurrences.get()
    assert occurrence.outcome == "skipped"
    assert "version 3" in occurrence.skip_reason
    assert applied_versions(state) == [2, 3]


def drain_with_failures(state, *, failing, count=4):
    """Append and drain events, dead-lettering the `failing` versions. Then fix the projection."""
    for version in failing:
        state["raises"][version] = Terminal("broken")
    for number in range(count):
        append_event("a", "test.Happened", number)
    drain(PERSPECTIVES)
    state["raises"].clear()


def recover_version(version):
    """Recover the event with this version, drain, and return its letter's status."""
    letters = own(DeadLetter)
    (letter,) = [letter for letter in letters if json.loads(letter.envelope)["event_data"] == version - 1]
    assert recover(letter.dead_letter_id, "ann") == "sent"
    drain(PERSPECTIVES)
    letter.refresh_from_db()
    return letter.recovery_status


def test_commutative_projection_applies_event_out_of_order(project):
    state = project(after_death="continue", commutative=True)
    drain_with_failures(state, failing=[2])

    assert recover_version(2) == RecoveryStatus.RECOVERED

    assert applied_versions(state) == [1, 3, 4, 2]
    assert own(PerspectiveCursor).get().version == 4


def test_rewind_reapplies_all_except_dead_lettered_events(project):
    rewound = []
    state = project(after_death="continue", rewind=rewound.append)
    drain_with_failures(state, failing=[1, 3])
    stream = own(PerspectiveCursor).get().stream_id

    assert recover_version(3) == RecoveryStatus.RECOVERED
    assert (rewound, applied_versions(state)) == ([stream], [2, 4, 2, 3, 4])

    assert recover_version(1) == RecoveryStatus.RECOVERED
    assert (rewound, applied_versions(state)[-4:]) == ([stream, stream], [1, 2, 3, 4])
    assert own(PerspectiveCursor).get().version == 4


def test_failed_rewind_is_rolled_back(project):
    def failing_rewind(stream_id):
        send("test.Effect", "emptied")
        raise Terminal("not empty")

    state = project(after_death="continue", rewind=failing_rewind)
    drain_with_failures(state, failing=[1])
    effects = own(InboxMessage).count()

    assert recover_version(1) == RecoveryStatus.PENDING

    assert applied_versions(state) == [2, 3, 4]
    assert own(InboxMessage).count() == effects


def test_dead_lettered_event_blocks_its_stream_by_default(project):
    state = project()
    drain_with_failures(state, failing=[2])
    assert applied_versions(state) == [1]

    assert recover_version(2) == RecoveryStatus.RECOVERED

    assert applied_versions(state) == [1, 2, 3, 4]


def test_skipping_an_applied_event_unblocks_its_stream(project):
    state = project()
    drain_with_failures(state, failing=[2])
    own(PerspectiveCursor).update(version=2)

    assert recover_version(2) == RecoveryStatus.HELD

    assert applied_versions(state) == [1, 3, 4]


def test_applied_event_is_skipped_on_every_recovery(project):
    state = project(commutative=True)
    drain_with_failures(state, failing=[2])
    own(PerspectiveCursor).update(version=2)

    assert [recover_version(2), recover_version(2)] == [RecoveryStatus.HELD] * 2

    assert applied_versions(state) == [1, 3, 4]
