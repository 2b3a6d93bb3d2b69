"""Decide how many letters a run may have in flight.

The window starts at the number of canaries and grows with each success, so a handler that is still broken gets few
letters before the stop rule applies. Start reading at `ItemCounts.get_capacity`.

A send costs much less per letter in a large batch. So while the workers still have plenty of letters, a run lets the
free places in its window add up (see `ItemCounts.is_batch_too_small`).

A letter that was lost, for example with a killed worker, must not fill a place in the window until it times out. But a
lost letter looks the same as a letter whose consumer is slow or down. A run tells them apart as follows:

1. A letter is *overdue* if it has no outcome 30 seconds after it became due. Most letters are due as soon as they are
   sent, and a delayed letter is due when its delay ends.
2. While a letter is overdue, the run may send *extra* letters beyond its window: one after those 30 seconds, another
   after 1 minute, another after 2 minutes, and so on.
3. Suppose that letter A is overdue, and that letter B was sent after A became due. If B gets an outcome, the consumer
   works, so A is probably lost. A is then *overtaken*, and no longer fills the window.

A build retry judges its canaries differently from an operator's run. Nobody has chosen its letters, so some of them
may never succeed, and nobody is watching to start it again. It therefore replaces failed canaries until one succeeds,
or until `MAX_BUILD_CANARIES` have failed. The plan's stop rule applies to the failures of the letters that follow.
"""

import math
import time
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Self

from django.db.models import Count, Max, Min, Q
from django.db.models.functions import Coalesce

from deadletters.lifecycle.rules import MAX_BUILD_CANARIES
from deadletters.models import ItemState, RecoveryRun
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery.plan import Plan
from queues.db import fetch_all
from queues.store.controls import database_now

OVERDUE_AFTER = timedelta(seconds=30)
"""A letter without an outcome is overdue after this time. The run may then send its first extra letter."""
COUNT_CACHE_SECONDS = 1.0
REFILL_SECONDS = 1.0
"""A letter is *just sent* for this time. That is also the longest that a run waits for a larger batch."""
BUSY_IN_FLIGHT = 100
"""With fewer letters in flight, the workers may soon be idle, so a run fills each free place at once."""

_SUCCEEDED = (ItemState.RECOVERED, ItemState.REDELIVERED)
FAILED = (ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY)

# The counts come from one statement, because outcomes arrive without the run's lock. Between two statements, an item
# could move to a state that has been counted already, and its place in the window would seem free.
#
# Nearly all items are waiting or have succeeded, and counting them all would slow every step of a large run. Those two
# counts therefore have a LIMIT, above which the exact number changes no decision. Counting too few successes would
# inflate the failure rate and could stop the run, so the limit for successes grows with each failure.
#
# `ItemCounts` describes each column. The subquery `facts` names three conditions on an item:
# - `keeps_place`: the item fills a place in the window while it is in flight. See `ItemCounts.delayed` for the rule.
# - `is_recent`: the item was sent since the gate last opened. This is always true if the run has no `opened_at`.
# - `is_excused`: the item does not count as a failure, for one of these reasons:
#     'wait_ended'        An operator has ended the wait for the item's outcome.
#     'claim_lost'        The worker that had claimed the item's message was lost.
#     `excuses_canaries`  The item is a canary of a build retry that has passed its canary phase.
_COUNTS_SQL = """
SELECT totals.*, waiting.count AS waiting, succeeded.count AS succeeded
  FROM (SELECT count(*) FILTER (WHERE state = 'sent' AND keeps_place) AS in_flight,
               count(*) FILTER (WHERE state = 'sent' AND keeps_place
                                  AND sent_at > statement_timestamp() - %(refill_time)s) AS just_sent,
               count(*) FILTER (WHERE state = 'sent' AND NOT keeps_place) AS delayed,
               count(*) FILTER (WHERE state <> 'sent' AND is_recent AND NOT is_excused) AS failed,
               count(*) FILTER (WHERE reason = 'claim_lost') AS lost
          FROM deadletters_recovery_items
         CROSS JOIN LATERAL (
               SELECT (%(is_in_canary)s OR delayed_until IS NULL OR is_retrying) AS keeps_place,
                      (%(opened_at)s::timestamptz IS NULL OR sent_at >= %(opened_at)s) AS is_recent,
                      (state = 'timed_out' AND reason IN ('wait_ended', 'claim_lost')
                       OR is_canary AND %(excuses_canaries)s) AS is_excused) facts
         WHERE run_id = %(run)s AND state IN ('sent', 'timed_out', 'failed_again', 'failed_differently')) totals
 CROSS JOIN (
       SELECT count(*) FROM (
              SELECT FROM deadletters_recovery_items
               WHERE run_id = %(run)s AND state = 'waiting' LIMIT %(max_waiting)s) items) waiting
 CROSS JOIN LATERAL (
       SELECT count(*) FROM (
              SELECT FROM deadletters_recovery_items
               WHERE run_id = %(run)s AND state IN ('recovered', 'redelivered')
                 AND (%(opened_at)s::timestamptz IS NULL OR sent_at >= %(opened_at)s)
               LIMIT %(max_succeeded)s + totals.failed * %(successes_per_failure)s) items) succeeded
"""


@dataclass(kw_only=True)
class ItemCounts:
    """A run's item counts, cached briefly so that a large run is not recounted for every step.

    In a policy's run, `succeeded` and `failed` count only the items that were sent since the gate last opened.

    Attributes:
        waiting: Unsent items, counted up to the plan's in-flight limit.
        in_flight: Sent items without an outcome, excluding the delayed ones.
        delayed: Sent items that take no place in the window, because they have an ETA or their handler raised `Delay`.
            Two kinds of items count as `in_flight` despite a delay: all items in the canary phase, and items that wait
            for a retry, which may be about to fail.
        succeeded: Recovered and unconfirmed items. Counting stops once more successes would change no decision.
        failed: Failed and timed out items. Some are excused, for example if an operator has ended the wait for them.
        lost: Items that timed out because their worker was lost after claiming the message. They are not `failed`.
        just_sent: The `in_flight` items that were sent within `REFILL_SECONDS`.
        overtaken: The `in_flight` items that are probably lost, because they are overdue and an item that was sent
            later has an outcome. Unlike the `lost` items, they have not timed out yet.
        extra: The number of items that may be sent beyond the window, because an outcome is overdue.
        next_extra_at: When `extra` grows by one, if there is still no outcome.
        run_timestamp: The run's `dispatched_at` after this process's last step. If the run now has another value,
            another process has taken a step, and these counts are stale.
        counted_at: The value of `time.monotonic` when the items were counted.
    """

    waiting: int
    in_flight: int
    delayed: int
    succeeded: int
    failed: int
    lost: int = 0
    just_sent: int = 0
    overtaken: int = 0
    extra: int = 0
    next_extra_at: datetime | None = None
    run_timestamp: datetime | None = None
    counted_at: float = field(default_factory=time.monotonic)

    @classmethod
    def load(cls, run: RecoveryRun, plan: Plan) -> Self:
        """Count the items of a run in the database."""
        params = {
            "run": run.pk,
            "is_in_canary": plan.is_in_canary(run),
            "excuses_canaries": run.is_build_retry and run.has_passed_canary,
            "opened_at": run.opened_at,
            "refill_time": timedelta(seconds=REFILL_SECONDS),
            "max_waiting": plan.in_flight,
            "max_succeeded": plan.get_success_limit(),
            "successes_per_failure": plan.get_successes_per_failure(),
        }
        counts = cls(**fetch_all(_COUNTS_SQL, params)[0]._asdict())
        if _is_build_retry_in_canary(run, plan) and counts.failed + counts.in_flight >= MAX_BUILD_CANARIES:
            return counts  # No extra letter may be sent.
        # `_count_overdue` can read the whole run, so call it only if an extra letter could be sent. That requires a
        # waiting item, and room below the plan's in-flight limit (`plan.in_flight`), which extra letters cannot exceed.
        is_below_limit = 0 < counts.in_flight < plan.in_flight
        if counts.waiting and is_below_limit and counts.get_window(run, plan) < plan.in_flight:
            counts._count_overdue(run, plan)
        return counts

    def _count_overdue(self, run: RecoveryRun, plan: Plan) -> None:
        """Set `overtaken`, `extra` and `next_extra_at`, which let the run send more items while outcomes are overdue.

        For example, A, B and C were sent 100, 90 and 70 seconds ago, and only B has an outcome. B has overtaken A, so A
        is probably lost and no longer fills the window. C has not been overtaken, but its 70 seconds without an outcome
        allow two extra letters.
        """
        is_in_flight = Q(state=ItemState.SENT)
        if not plan.is_in_canary(run):  # This is the condition `keeps_place` of `_COUNTS_SQL`.
            is_in_flight &= Q(delayed_until=None) | Q(is_retrying=True)
        now = database_now()
        in_flight = run.items.filter(is_in_flight).annotate(due_at=Coalesce("delayed_until", "sent_at"))
        oldest_due_at = in_flight.aggregate(at=Min("due_at"))["at"]
        overdue_cutoff = now - OVERDUE_AFTER
        if oldest_due_at is None:
            return
        if oldest_due_at > overdue_cutoff:  # No item is overdue yet, so this only sets `next_extra_at`.
            self._allow_extra_letters(oldest_due_at, now)
            return

        with_outcome = run.items.filter(state__in=[*_SUCCEEDED, *FAILED])
        last_sent_at = with_outcome.aggregate(at=Max("sent_at"))["at"]
        # An item is overtaken if it is overdue, and became due before `last_sent_at`. If no item has an outcome,
        # nothing is overtaken. `oldest_due_at` then serves as a cutoff that matches no item.
        overtaken_before = min(last_sent_at, overdue_cutoff) if last_sent_at else oldest_due_at
        is_overtaken = Q(due_at__lt=overtaken_before)
        totals = in_flight.aggregate(
            overtaken=Count("pk", filter=is_overtaken), oldest_not_overtaken=Min("due_at", filter=~is_overtaken)
        )
        self.overtaken = totals["overtaken"]
        if totals["oldest_not_overtaken"]:
            self._allow_extra_letters(totals["oldest_not_overtaken"], now)

    def _allow_extra_letters(self, oldest_due_at: datetime, now: datetime) -> None:
        """Let the run send extra letters beyond its window, depending on how long an outcome has been missing.

        The time is measured from `oldest_due_at`. One extra letter is allowed after 30 seconds (`OVERDUE_AFTER`), two
        after 1 minute, three after 2 minutes, and so on.
        """
        periods = (now - oldest_due_at) / OVERDUE_AFTER
        self.extra = int(math.log2(periods)) + 1 if periods >= 1 else 0
        self.next_extra_at = oldest_due_at + OVERDUE_AFTER * 2**self.extra

    @property
    def completed(self) -> int:
        return self.succeeded + self.failed

    def get_stop_reason(self, run: RecoveryRun, plan: Plan) -> StopReason | None:
        """Return why the run must stop, or None if it may continue."""
        if _is_build_retry_in_canary(run, plan):
            if self.failed >= MAX_BUILD_CANARIES and not self.succeeded:
                return StopReason.CANARY_FAILED
        else:
            is_canary = self.can_judge_canaries(run, plan)
            if plan.should_stop(failed=self.failed, completed=self.completed, is_canary=is_canary):
                return StopReason.CANARY_FAILED if plan.is_in_canary(run) else StopReason.TOO_MANY_FAILURES
        if self._keeps_losing_claims(run, plan):
            return StopReason.CLAIMS_LOST
        return None

    def _keeps_losing_claims(self, run: RecoveryRun, plan: Plan) -> bool:
        """Return True if the run should stop because workers keep crashing after they claim its messages.

        Both of these must have happened since the run's latest success or failure:

        - At least `plan.stop_failures` items were lost with their worker.
        - One of those items was sent after another had been lost. A single crash can lose any number of messages, which
          is no reason to stop.

        For example, with `stop_failures` at 10, the run continues after a crash that loses 50 letters. It stops if it
        then sends another letter and loses that too.
        """
        if not (self.waiting and plan.stop_failures and self.lost >= plan.stop_failures):
            return False
        lost = run.items.filter(state=ItemState.TIMED_OUT, reason=ItemReason.CLAIM_LOST)
        # A loss begins a series of crashes if it meets both conditions:
        # - `precedes_another_lost_send`: another item was sent after this loss, and was lost too.
        # - `starts_enough_losses`: there are at least `stop_failures` losses from this one onwards.
        # The run stops if it has had no success or failure since the latest series began.
        last_sent_at = lost.order_by("-sent_at").values("sent_at")[:1]
        precedes_another_lost_send = Q(ended_at__lt=last_sent_at)
        loss_times = lost.order_by("-ended_at").values("ended_at")
        nth_latest_loss_at = loss_times[plan.stop_failures - 1 : plan.stop_failures]
        starts_enough_losses = Q(ended_at__lte=nth_latest_loss_at)
        possible_starts = lost.filter(precedes_another_lost_send, starts_enough_losses)
        series_started_at = possible_starts.aggregate(at=Max("ended_at"))["at"]
        if series_started_at is None:
            return False
        later_outcomes = run.items.filter(state__in=[*_SUCCEEDED, *FAILED], ended_at__gt=series_started_at)
        return not later_outcomes.exists()

    def is_current(self, run: RecoveryRun) -> bool:
        """Return True if these cached counts are recent, and no other process has taken a step of the run since."""
        return self.run_timestamp == run.dispatched_at and time.monotonic() - self.counted_at < COUNT_CACHE_SECONDS

    def can_judge_canaries(self, run: RecoveryRun, plan: Plan) -> bool:
        """Return True if the run is in its canary phase, and has enough outcomes to judge the canaries."""
        if _is_build_retry_in_canary(run, plan):
            return self.succeeded > 0
        if not plan.is_in_canary(run):
            return False
        has_items_left = bool(self.waiting or self.in_flight)
        return self.completed >= plan.canary or not has_items_left

    def get_window(self, run: RecoveryRun, plan: Plan) -> int:
        """Return the size of the window.

        In the canary phase, each completed canary shrinks the window, so that only `plan.canary` letters are tried. A
        build retry keeps the full size, because it replaces failed canaries.
        """
        if _is_build_retry_in_canary(run, plan):
            return plan.canary
        if plan.is_in_canary(run):
            return plan.canary - self.completed
        return plan.get_window(self.succeeded)

    def get_capacity(self, run: RecoveryRun, plan: Plan) -> int:
        """Return how many more items the run may send now. The result can be negative.

        Overdue outcomes enlarge the window (see `extra` and `overtaken`), but never beyond the plan's in-flight limit.
        """
        if self.can_judge_canaries(run, plan):
            return 0  # Send nothing until the dispatcher has judged the canaries.
        max_in_flight = min(self.get_window(run, plan) + self.extra + self.overtaken, plan.in_flight)
        if _is_build_retry_in_canary(run, plan):
            # Stay within `MAX_BUILD_CANARIES`, even if every canary in flight fails too.
            max_in_flight = min(max_in_flight, MAX_BUILD_CANARIES - self.failed)
        return max_in_flight - self.in_flight

    def is_batch_too_small(self, capacity: int) -> bool:
        """Return True if the run should wait for more outcomes, instead of sending `capacity` items now.

        A batch must be half as large as `just_sent`, unless it is the last. Fast workers therefore get more letters
        whenever a third of the window is free, however often that is. Older items do not count, because slow or lost
        letters could otherwise keep the rest of the window empty.
        """
        return self.in_flight >= BUSY_IN_FLIGHT and 0 < capacity < min(self.just_sent // 2, self.waiting)


def _is_build_retry_in_canary(run: RecoveryRun, plan: Plan) -> bool:
    """Return True for a build retry that is in its canary phase, and so still replaces failed canaries."""
    return run.is_build_retry and plan.is_in_canary(run)
