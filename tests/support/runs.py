"""Helpers that create dead letters from `test.N` messages, and recover them in runs.

A *run* recovers a set of letters, and has one *item* for each letter. The *dispatcher* (`dispatch_runs`) advances the
runs and sends their letters. In production it runs in the background, but these helpers call it directly.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any
from uuid import UUID

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching, Scope
from deadletters.models import DeadLetter, RecoveryItem, RecoveryRun, RunState
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from queues.core.decorators import handles
from queues.core.messages import stream_uuid
from queues.core.sources import INBOX
from queues.store.controls import unblock_stream
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.rows import send_numbers

ALL_LETTERS = Matching(filters=LetterFilter(type="test.N"))
SINGLE_BATCH = Plan(canary=0, ramp=0, stop_failures=None)
"""A plan that sends at full speed, without a trial on a few letters first, and does not stop after failures."""


class OrderHandler:
    """A handler for test.N that records its payloads and fails until `fix` is called."""

    def __init__(self, **options: Any) -> None:
        self.fails: Callable[[Any], bool] = lambda payload: True
        self.error: type[Exception] = ValueError
        self.payloads: list[Any] = []
        handles("test.N", max_attempts=1, **options)(self.handle)

    def handle(self, message: Any) -> None:
        self.payloads.append(message.payload)
        if self.fails(message.payload):
            raise self.error("no such order")

    def fix(self, *still_failing: Any) -> None:
        """Succeed from now on, except for the given payloads, and clear the recorded payloads."""
        self.fails = lambda payload: payload in still_failing
        self.payloads.clear()


def drain_inbox() -> None:
    drain("wh_inbox")


def drain_past_letters(count: int, stream: str | None) -> None:
    """Drain `count` failing messages. If several share `stream`, unblock it after each, so that all become letters."""
    drain_inbox()
    stream_id = stream_uuid(stream)
    if stream_id and count > 1:
        while unblock_stream(INBOX, stream_id):
            drain_inbox()


def dead_letter_messages(count: int, stream: str | None = None) -> None:
    """Send `count` messages of type `test.N`, drain the inbox, and assert that each has become a dead letter."""
    before = DeadLetter.objects.count()
    send_numbers(count, stream)
    drain_past_letters(count, stream)
    assert DeadLetter.objects.count() == before + count


def start_run(user: Any, scope: Scope = ALL_LETTERS, plan: Plan = SINGLE_BATCH) -> UUID:
    """Prepare and start a recovery run for the letters in `scope`, and return its id. No letter is sent yet."""
    run_id = services.prepare(user=user, scope=scope)
    dispatch_runs(AMPLE_SECONDS)
    services.start(user=user, run_id=run_id, plan=plan, count=runs.count_waiting(run_id), acknowledge_warnings=True)
    return run_id


def start_and_dispatch(user: Any, plan: Plan = SINGLE_BATCH) -> UUID:
    """Start a run and send its first batch."""
    run_id = start_run(user, plan=plan)
    dispatch_runs(AMPLE_SECONDS)
    return run_id


def run_to_completion(run_id: UUID) -> RecoveryRun:
    """Dispatch runs and drain the inbox until the run has ended and all its sent letters have an outcome."""
    for _ in range(100):
        dispatch_runs(AMPLE_SECONDS)
        drain_inbox()
        run = runs.get_run(run_id)
        if run.state in (RunState.FINISHED, RunState.STOPPED) and not runs.count_items(run_id)["sent"]:
            return run
    raise AssertionError("the run does not end")


def item_counts(run_id: UUID) -> dict[str, int]:
    """Count a run's items by state, omitting zeros."""
    return {state: count for state, count in runs.count_items(run_id).items() if count}


def reason_counts(run_id: UUID) -> Counter[str]:
    """Count a run's items by reason code."""
    return Counter(RecoveryItem.objects.filter(run=run_id).exclude(reason="").values_list("reason", flat=True))
