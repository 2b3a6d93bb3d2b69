"""The attempts that the delivery log records in each mode."""

import pytest

from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import Delay, Terminal
from queues.core.sources import SHORT_NAMES
from tests.support.sources import always_fail

pytestmark = pytest.mark.django_db

ERRORS = {"delayed": Delay(3600), "failure": ValueError(), "terminal": Terminal("declined")}
OUTCOMES = {"off": [], "failures": [*ERRORS, "worker_lost"], "all": [*ERRORS, "worker_lost", "success"]}


@pytest.mark.parametrize("mode", OUTCOMES)
def test_mode_of_the_source_selects_the_outcomes(work, configure, mode):
    other_modes = dict.fromkeys(SHORT_NAMES.values(), "all" if mode == "off" else "off")
    configure(DELIVERY_LOG=other_modes | {SHORT_NAMES[work.source]: mode})

    def raise_error(call):
        if call.payload in ERRORS:
            raise ERRORS[call.payload].with_traceback(None)

    work.side_effect = raise_error
    work.put("succeeds after a crash")
    work.start_and_crash()
    for outcome in ERRORS:
        work.put(outcome)
    work.drain()

    assert sorted(outcome for _, outcome in work.logged()) == sorted(OUTCOMES[mode])


def test_recovery_is_logged_even_if_the_log_is_off(work, configure):
    configure(DELIVERY_LOG="off", MAX_ATTEMPTS=2)
    work.side_effect = lambda call: call.number > 2 or always_fail(call)
    work.put()
    work.drain_repeatedly(2)
    recover(DeadLetter.objects.get().pk, actor="olga")
    work.start_and_crash()
    work.drain()

    assert work.logged() == [(1, "worker_lost"), (2, "success")]


def test_result_is_recorded_even_if_the_log_cannot_be_written(inbox, sql):
    sql("DROP TABLE delivery_log CASCADE")
    inbox.side_effect = always_fail
    message_id = inbox.put()
    inbox.drain()

    assert inbox.row(message_id)["attempts"] == 1
