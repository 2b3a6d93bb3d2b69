"""The gate of a policy's run, which keeps letters waiting until their error has cleared.

- A new run's gate is closed (`run.is_gate_closed`), and `run.waiting_since` is the time when it closed. The dispatcher
  then calls `step`, which sends one letter a minute as a canary. A success opens the gate. Start reading at `step`.
- While the gate is open, the dispatcher sends letters as in any other run, limited by `window`. It closes the gate
  again if too many fail, or if none are left to send (`should_close`).

A letter passes through the gate like this:

1. When the letter is due, the scheduler adds it to the run (`add_letters`). The letter *joins* the gate.
2. If it is sent and fails again, it waits for its policy's next delay (its *backoff*), and then joins again.
3. If the run skips it instead, the letter *leaves* the gate. It is *returned to the scheduler*, which decides about it
   afresh. Its skipped item stays in the run.

Three columns record these steps:

- `letter.due_since` is when the scheduler first found the letter due, or NULL if it has not yet.
- `letter.next_recovery_at` is when the scheduler checks the letter next, or NULL if no check is scheduled. Joining the
  gate sets it to one day (`MAX_WAIT`) after `due_since`. Leaving the gate resets it to `due_since`.
- `item.sends_left` is how many more times the policy may send the letter. Leaving the gate sets it to NULL. The filter
  `NOT_RETURNED_TO_SCHEDULER` tests this column.

The caller must have locked the run for every public function except `get_next_canary_time`.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from uuid import UUID

from django.db.models import BooleanField, DateTimeField, Exists, F, Func, Max, OuterRef, Q, QuerySet, Value
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Coalesce, Greatest, Now

from deadletters.audit.log import Actor, record, record_many
from deadletters.base.wakeups import wake_dispatcher, wake_dispatcher_after
from deadletters.conf import conf
from deadletters.connectors.registry import get_connectors
from deadletters.lifecycle.decisions import LetterDecision, apply_policies, decide
from deadletters.lifecycle.pauses import get_resume_time
from deadletters.lifecycle.rules import CANARY_INTERVAL, MAX_WAIT, OPEN
from deadletters.lifecycle.transitions import lock_calls
from deadletters.models import (
    ConnectorState,
    DeadLetter,
    Decision,
    Disposition,
    GroupFingerprint,
    ItemState,
    Occurrence,
    RecoveryItem,
    RecoveryOutcome,
    RecoveryRun,
    RecoveryToken,
    RunState,
)
from deadletters.models.letters import DeadLetterQuerySet
from deadletters.models.recovery import NOT_RETURNED_TO_SCHEDULER, RANDOM_ORDER
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import duplicates, snapshot, store
from deadletters.recovery.duplicates import CloseResult
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from deadletters.recovery.window import FAILED, ItemCounts
from queues.core.sources import OUTBOX
from queues.logs import get_logger
from queues.models.messages import IS_PERIODIC
from queues.store.controls import database_now
from queues.workers import wakeups

log = get_logger(__name__)

ACTOR = Actor(name="schedule")
MAX_CANDIDATES = 20
"""The maximum number of items that one step tries as its canary. If an item is skipped, the step tries the next."""
MAX_BACKOFFS_ENDED = 5_000
"""Opening a gate ends the backoff of at most this many letters. Any others wait for their full backoff."""
MAX_OTHER_OUTCOMES = 1_000
"""How many of the latest recovery outcomes are searched for a success outside the run, which also opens its gate."""

_IS_PERIODIC = Q(origin__contains={"is_periodic": True}) | Q(IS_PERIODIC)
"""Matches the letters of tasks and messages that beat has sent."""

_RUN_ITEMS = RecoveryItem.objects.filter(run=OuterRef("pk")).filter(NOT_RETURNED_TO_SCHEDULER)
_HAS_WAITING_ITEM = Exists(_RUN_ITEMS.filter(state=ItemState.WAITING))
_IS_CANARY_DUE = Q(next_canary_at=None) | Q(next_canary_at__lte=Now())
_HAS_DELIVERED_CANARY = Exists(
    _RUN_ITEMS.filter(sent_at__gte=OuterRef("waiting_since"), state__in=[ItemState.RECOVERED, ItemState.REDELIVERED])
)
HAS_CANARY_WORK = Q(_HAS_WAITING_ITEM, _IS_CANARY_DUE) | Q(_HAS_DELIVERED_CANARY)
"""Matches the runs with a closed gate that have work: a canary is due, or a canary is recovered or unconfirmed."""


def step(run: RecoveryRun, plan: Plan) -> bool:
    """Take the next step of a run whose gate is closed. Return False if there is nothing to do yet."""
    now = database_now()
    # Read this before looking for outcomes. In the other order, the last outcome could arrive between the two, and the
    # run would finish without acting on it.
    has_sent_items = run.items.filter(state=ItemState.SENT).exists()
    store.withdraw_blocked_items(run.pk)
    # Once the newest of several identical calls is recovered, give up the letters that were skipped as its duplicates.
    close_result = duplicates.close_older(run)
    if close_result is not CloseResult.NOTHING_TO_CLOSE:
        return close_result is CloseResult.BATCH_PROCESSED
    if return_skipped_to_scheduler(run):
        return True
    if _has_succeeded(run, now):
        _open(run, now)
        return True
    if not _has_letters_to_send(run):
        if has_sent_items:
            return False  # Their outcomes may still open the gate.
        return _finish(run)
    if run.next_canary_at and now < run.next_canary_at:
        return False
    if not run.items.filter(state=ItemState.WAITING).exists():
        return False  # The remaining letters have not joined again yet.
    return _send_canary(run, plan, now)


def get_next_canary_time(run: RecoveryRun, plan: Plan, now: datetime) -> datetime | None:
    """Return when a closed gate sends its next canary, or None if no letter could be sent then. Needs no lock."""
    next_at = run.next_canary_at or run.waiting_since or now
    return next_at if _select_candidates(run, plan, max(next_at, now)).exists() else None


def _select_candidates(run: RecoveryRun, plan: Plan, now: datetime) -> QuerySet[RecoveryItem]:
    """Return the items that could be sent as a canary at `now`."""
    items = store.get_sendable_items(run, plan).filter(store.IS_FIRST_IN_STREAM, NOT_RETURNED_TO_SCHEDULER)
    # A task that waits for its ETA (`delayed_until`) would not show whether the error has cleared.
    return items.exclude(delayed_until__gt=now)


def _send_canary(run: RecoveryRun, plan: Plan, now: datetime) -> bool:
    """Send one letter through a closed gate. Return True if any item was sent or skipped."""
    if not lock_calls():  # This lock keeps two transactions from sending identical calls.
        wake_dispatcher_after(store.LOCKED_RETRY_SECONDS)
        return False
    items = _select_candidates(run, plan, now)
    if run.canary_count == 0:
        # Try the oldest letter first, which keeps the run in order if the error has already cleared.
        items = items.order_by("-is_canary", "position")
    else:
        # Shuffle the letters that have the most sends left. Letters that can never succeed are often adjacent, and
        # trying them in order would keep the gate closed.
        items = items.order_by("-sends_left", RANDOM_ORDER)
    candidates = list(items.values_list("pk", flat=True)[:MAX_CANDIDATES])
    if not candidates:
        # The query may have read every item, so do not repeat it before the next interval.
        store.update_run(run.pk, next_canary_at=now + CANARY_INTERVAL)
        return bool(store.skip_rejected_items(run.pk, plan))

    for item_id in candidates:
        sent_by_source, skipped = store.send_batch(run, plan, [item_id])
        if sent_by_source:
            store.update_run(run.pk, next_canary_at=now + CANARY_INTERVAL, canary_count=F("canary_count") + 1)
            wake_dispatcher_after(CANARY_INTERVAL.total_seconds())
            for source in sent_by_source:
                wakeups.wake(source)
            return True
        if not skipped:
            return False  # Try again later. For example, an operator is saving a hold of the group.
    store.skip_rejected_items(run.pk, plan)  # Every candidate was skipped, so the whole group is probably held.
    return True


def _has_letters_to_send(run: RecoveryRun) -> bool:
    """Return True if any of the run's letters waits, or will be due again."""
    return run.items.filter(state=ItemState.WAITING).exists() or run.items.filter(_will_be_added_again()).exists()


def _will_be_added_again() -> Q:
    """Return a filter for the failed or timed-out items whose letters are scheduled to join the run again."""
    # `current_item_id` shows that no other run has sent the letter since this item did.
    letters = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"), current_item_id=OuterRef("pk"))
    scheduled = letters.filter(recovery_status=OPEN, due_since__isnull=False).exclude(next_recovery_at=None)
    return Q(Exists(scheduled), state__in=[*FAILED, ItemState.TIMED_OUT])


def _finish(run: RecoveryRun) -> bool:
    """Finish a run that has nothing left to send, after returning its skipped letters to the scheduler.

    Return True if the run has finished, or has returned a batch of letters. Return False if the run has to wait.
    """
    if return_or_hold_letters(run):
        return True  # The next step handles the next batch.
    if _has_unreturned_letters(run) or _awaits_unconfirmed_canary(run) or _awaits_duplicates(run):
        return False
    store.end_run(run.pk, RunState.FINISHED)
    log.info("recovery_run_finished", run_id=str(run.pk))
    return True


def _has_unreturned_letters(run: RecoveryRun) -> bool:
    """Return True if a skipped letter has not been returned to the scheduler yet, perhaps because it is locked."""
    return run.items.filter(NOT_RETURNED_TO_SCHEDULER, state=ItemState.SKIPPED).exists()


def _awaits_unconfirmed_canary(run: RecoveryRun) -> bool:
    """Return True if the run must stay active because an unconfirmed canary may still turn out to have failed.

    A failed canary would come back as a letter, which this run must try again. The run waits until every canary has
    passed its `deadline_at`, which is the plan's timeout for an outcome.
    """
    canaries_without_failure = _get_unconfirmed_canaries(run).filter(~_has_failed_as_new_letter())
    canaries_before_deadline = run.get_canaries().filter(deadline_at__gt=Now())
    return canaries_without_failure.exists() and canaries_before_deadline.exists()


def _awaits_duplicates(run: RecoveryRun) -> bool:
    """Return True if the run must stay active to give up duplicates of a periodic task once they become due.

    For example, a task fails at 10:00 and at 10:04, and its policy first waits for 5 minutes. The run recovers the
    first letter at 10:05, which also does the work of the second. When the second is due at 10:09, this run gives it up
    as a duplicate. If this run had finished, a new run would send that letter.
    """
    periodic = DeadLetter.objects.filter(_IS_PERIODIC, pk=OuterRef("dead_letter_id"))
    recovered_items = run.items.filter(Exists(periodic), state=ItemState.RECOVERED)
    last_sent_at = recovered_items.aggregate(at=Max("sent_at"))["at"]
    if last_sent_at is None:
        return False
    not_yet_due = _select_group_letters(run).filter(_IS_PERIODIC, recovery_status=OPEN, due_since=None)
    possible_duplicates = not_yet_due.filter(first_dead_lettered_at__lte=last_sent_at)
    wait_until = last_sent_at + MAX_WAIT  # A letter that is due even later does not keep the run active.
    return possible_duplicates.filter(next_recovery_at__lte=wait_until).exists()


def _has_succeeded(run: RecoveryRun, now: datetime) -> bool:
    """Return True if a letter that was sent since the gate closed has succeeded, so that the gate may open.

    A canary whose consumer does not report results is only unconfirmed. For the outbox, that counts as a success at
    once. For any other source, it counts once the canary has had time to fail again and has not.
    """
    if run.get_canaries().filter(state=ItemState.RECOVERED).exists() or _has_other_success(run):
        return True
    canaries = _get_unconfirmed_canaries(run)
    if not canaries.exists():
        return False
    return run.only_source == OUTBOX or _has_passed_observation(canaries, run.only_source, now)


def _get_unconfirmed_canaries(run: RecoveryRun) -> QuerySet[RecoveryItem]:
    """Return the canaries that were delivered to a consumer which does not report its successes."""
    return run.get_canaries().filter(state=ItemState.REDELIVERED)


def _has_passed_observation(canaries: QuerySet[RecoveryItem], source: str, now: datetime) -> bool:
    """Return True if one of the unconfirmed `canaries` has gone `observation_seconds` without failing again.

    A connector that polls learns of a failure only when it imports. For such a `source`, the time is measured up to the
    last complete import (`caught_up_at`), instead of up to `now`.
    """
    connector = get_connectors().get(source)
    checked_at: datetime | None = now
    if connector and connector.polls:
        checked_at = ConnectorState.objects.filter(name=source).values_list("caught_up_at", flat=True).first()
    if checked_at is None:
        return False
    cutoff = checked_at - timedelta(seconds=conf().observation_seconds)
    # A canary has had the whole time to fail only if it was delivered (`ended_at`) and due by the cutoff. The `due_at`
    # of its `RecoveryToken` is the message's ETA, or the time of the consumer's next attempt.
    recently_due = RecoveryToken.objects.filter(dead_letter=OuterRef("dead_letter_id"), due_at__gt=cutoff)
    return canaries.filter(~Exists(recently_due), ~_has_failed_as_new_letter(), ended_at__lte=cutoff).exists()


def _has_failed_as_new_letter() -> Exists:
    """Return a filter for the items whose message has failed again, but was imported as a separate letter.

    A recovery's message carries a token that links it to the original letter. If the message comes back without the
    token, it becomes a new letter.
    """
    # The `OuterRef`s in `copies` refer to the original letter. Another letter is a copy if all of these hold:
    # - It has the same source and message hash (`digest`, in the JSON column `origin`).
    # - It has inherited a count of `recovery_attempts`.
    # - It was imported after the original was last sent.
    copies = DeadLetter.objects.alias(
        digest=KT("origin__digest"), imported_at=Cast(KT("origin__imported_at"), DateTimeField())
    ).filter(
        digest=OuterRef("digest"),
        source_table=OuterRef("source_table"),
        recovery_attempts__gt=0,
        origin__isnull=False,
        imported_at__gt=OuterRef("last_recovery_at"),
    )
    letters = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")).annotate(digest=KT("origin__digest"))
    return Exists(letters.filter(Exists(copies)))


def _has_other_success(run: RecoveryRun) -> bool:
    """Return True if a letter of the run's group and source was sent and recovered since the gate closed.

    This finds the successes outside this run, such as those of an operator or a build retry.
    """
    # An `Occurrence` records the recovery that followed its failure.
    latest = Occurrence.objects.filter(recovery_ended_at__gte=run.waiting_since).order_by("-recovery_ended_at")
    recovered = Occurrence.objects.filter(
        pk__in=latest.values("pk")[:MAX_OTHER_OUTCOMES],
        outcome=RecoveryOutcome.RECOVERED,
        recovery_sent_at__gte=run.waiting_since,
    )
    return _select_group_letters(run).filter(pk__in=list(recovered.values_list("dead_letter_id", flat=True))).exists()


def _select_group_letters(run: RecoveryRun) -> DeadLetterQuerySet:
    """Return the letters of the run's group and source, including those that are not in the run."""
    group_fingerprints = GroupFingerprint.objects.filter(group=run.group_id)
    matching_fingerprints = group_fingerprints.filter(
        fingerprint=OuterRef("error_fingerprint"), version=OuterRef("error_fingerprint_version")
    )
    return DeadLetter.objects.filter(Exists(matching_fingerprints), source_table=run.only_source)


def _open(run: RecoveryRun, now: datetime) -> None:
    """Open the gate. Letters of the group that are waiting out their backoff become due, and join the run at once."""
    store.update_run(run.pk, waiting_since=None, next_canary_at=None, opened_at=now)
    sent_before = _select_group_letters(run).filter(recovery_attempts__gt=0, recovery_status=OPEN)
    in_backoff = sent_before.filter(next_recovery_at__isnull=False).exclude(_is_at_gate())
    letter_ids = list(in_backoff.select_for_update(skip_locked=True).values_list("pk", flat=True)[:MAX_BACKOFFS_ENDED])
    # This ends the backoffs, because the policies ignore a backoff that began before the `opened_at` set above.
    apply_policies(letter_ids)
    decisions = decide(letter_ids, now=now)
    run.refresh_from_db()
    # Add only the letters that are due now, and that the policies assign to this run.
    due_decisions = {
        letter_id: decision
        for letter_id, decision in decisions.items()
        if decision.run_id == run.pk and decision.is_due(now)
    }
    add_letters(run, due_decisions)
    # Identical calls of a periodic task are sent only once. More of them may have joined while the canary was running.
    duplicates.skip_older_periodic(run)
    if _has_letters_to_send(run):
        _record(run, "run_continue", canaries=run.canary_count)


def should_close(run: RecoveryRun, plan: Plan, counts: ItemCounts) -> bool:
    """Return True if an open gate must close, because too many letters have failed or none are left to send."""
    if _has_too_many_failures(run, plan, counts):
        return True
    if not counts.in_flight:  # No outcome is expected, so close unless an item can be sent now.
        return not store.get_sendable_items(run, plan).filter(store.IS_FIRST_IN_STREAM).exists()
    if counts.waiting:
        return False  # Stay open even if no item can be sent now. The next outcome may unblock one.
    # Every item has been sent, and some are still in flight. If a letter has failed, close the gate now, so that the
    # letter is sent as a canary when it joins again.
    return counts.failed > 0


def _has_too_many_failures(run: RecoveryRun, plan: Plan, counts: ItemCounts) -> bool:
    """Return True if the run's latest outcomes break the plan's stop rule: by default, 10 failures in the last 50.

    Earlier outcomes do not count, because the successes of a long run would hide that the error has returned.
    """
    if not plan.stop_failures or counts.failed < plan.stop_failures:
        return False
    outcomes = run.items.filter(NOT_RETURNED_TO_SCHEDULER, sent_at__gte=run.opened_at)
    outcomes = outcomes.exclude(state__in=[ItemState.WAITING, ItemState.SENT, ItemState.SKIPPED])
    sample_size = round(plan.stop_failures / plan.stop_share)
    latest_states = list(outcomes.order_by("-sent_at").values_list("state", flat=True)[:sample_size])
    failures = [state for state in latest_states if state in (*FAILED, ItemState.TIMED_OUT)]
    return len(failures) >= plan.stop_failures


def close(run: RecoveryRun, counts: ItemCounts) -> None:
    """Close an open gate. If any letter has failed, the first canary waits for `CANARY_INTERVAL`."""
    now = database_now()
    next_canary_at = now + CANARY_INTERVAL if counts.failed else None
    store.update_run(run.pk, waiting_since=now, next_canary_at=next_canary_at)
    if counts.failed:
        _record(run, "run_wait_again")
        wake_dispatcher_after(CANARY_INTERVAL.total_seconds())


def add_letters(run: RecoveryRun, decisions: Mapping[UUID, LetterDecision]) -> None:
    """Add due letters to their policy's run, as waiting items. The caller must have locked the letters."""
    sends_left = {letter_id: decision.sends_left or 0 for letter_id, decision in decisions.items()}
    snapshot.add_letters(run, sends_left)
    letters = DeadLetter.objects.filter(pk__in=decisions)
    _join_gate(run, letters)
    if letters.filter(_IS_PERIODIC).exists():
        duplicates.skip_older_periodic(run)
    wake_dispatcher()


def return_skipped_to_scheduler(run: RecoveryRun) -> bool:
    """Hand a batch of skipped letters, except duplicates, back to the scheduler. Return True if there were any."""
    # Duplicates stay in the run, which gives them up once the identical call has been recovered.
    skipped_items = run.items.filter(state=ItemState.SKIPPED).exclude(reason=Decision.DUPLICATE)
    return _return_to_scheduler(skipped_items) > 0


def return_or_hold_letters(run: RecoveryRun) -> int:
    """Hand a batch of skipped letters back to the scheduler as their run ends. Return the size of the batch.

    If a user has stopped the run, hold its letters instead. Otherwise the scheduler would start another run for them.
    """
    if run.stop_reason == StopReason.BY_USER:
        return _hold_letters(run)
    return _return_to_scheduler(run.items.filter(state=ItemState.SKIPPED))


def _hold_letters(run: RecoveryRun) -> int:
    """Hold a batch of letters after a user has stopped their policy's run, and return their number.

    Two sets of letters are held: those that the run is still recovering, and those of its group and source that are
    scheduled for automatic recovery.
    """
    scheduled = _select_group_letters(run).filter(recovery_status=OPEN, next_recovery_at__isnull=False)
    held_ids: list[UUID] = []
    for selection in (runs.select_recovering(run), scheduled):
        letters = selection.filter(operator_disposition=Disposition.NONE)  # Keep an operator's earlier decision.
        held_ids += letters.locked().values_list("pk", flat=True)[: store.SKIP_BATCH_SIZE - len(held_ids)]
    hold = {"operator_disposition": Disposition.HOLD_INDEFINITELY}
    DeadLetter.objects.filter(pk__in=held_ids).update(**hold, row_version=F("row_version") + 1)
    apply_policies(held_ids)
    entries = [
        {"dead_letter_id": pk, "before": {"operator_disposition": Disposition.NONE}, "after": hold} for pk in held_ids
    ]
    actor = Actor(name=(run.stop_params or {}).get("user", ACTOR.name))
    record_many(entries, actor=actor, action="triage", reason="Its recovery run was stopped.")
    return len(held_ids)


def _return_to_scheduler(items: QuerySet[RecoveryItem]) -> int:
    """Make a batch of the items' letters due for the scheduler again, and return their number.

    A letter that another transaction has locked is left for the next step.
    """
    batch = items.filter(NOT_RETURNED_TO_SCHEDULER).values_list("dead_letter_id", "pk")[: store.SKIP_BATCH_SIZE]
    item_id_by_letter = dict(batch)
    if not item_id_by_letter:
        return 0
    returned_letter_ids = _leave_gate(set(item_id_by_letter))
    return _mark_returned([item_id_by_letter[letter_id] for letter_id in returned_letter_ids])


def _record(run: RecoveryRun, action: str, **values: object) -> None:
    """Write a change of the gate to both the audit log and the application log."""
    record(actor=ACTOR, action=action, run_id=run.pk, group_id=run.group_id, after=values or None)
    log.info(action, run_id=str(run.pk), **values)


# The remaining functions read and write the three columns that the module docstring describes.


def _is_at_gate() -> Q:
    """Return a filter for the letters that have joined a gate and have not left it."""
    return Q(Func("next_recovery_at", "due_since", function="deadletters_has_joined_gate", output_field=BooleanField()))


def _join_gate(run: RecoveryRun, letters: DeadLetterQuerySet) -> None:
    """Mark locked letters as waiting at the gate, by postponing the scheduler's next check of them.

    The scheduler checks a letter again one day (`MAX_WAIT`) after it became due, and holds the letter if it is still
    waiting. The day starts again after an interruption, such as a pause of the run or of its source.
    """
    now = database_now()
    interrupted_at = now if run.state == RunState.PAUSED else run.interrupted_at
    resumed_at = get_resume_time(run.only_source)
    due_since = Greatest(  # PostgreSQL's GREATEST ignores NULL.
        Coalesce("due_since", Value(now)), Value(interrupted_at, DateTimeField()), Value(resumed_at, DateTimeField())
    )
    deadline = Func(due_since, function="deadletters_get_gate_deadline")
    letters.update(due_since=due_since, next_recovery_at=deadline)


def _leave_gate(letter_ids: set[UUID]) -> set[UUID]:
    """Take letters out of the gate, so that the scheduler checks them at once.

    Return the ids of the letters that are no longer at the gate. A letter that another transaction has locked stays
    there.
    """
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    locked = letters.filter(_is_at_gate()).select_for_update(skip_locked=True)
    locked_ids = list(locked.values_list("pk", flat=True))
    DeadLetter.objects.filter(pk__in=locked_ids).update(next_recovery_at=F("due_since"))
    ids_still_at_gate = set(letters.filter(_is_at_gate()).values_list("pk", flat=True))
    return letter_ids - ids_still_at_gate


def _mark_returned(item_ids: list[UUID]) -> int:
    """Record that these items' letters were returned to the scheduler, by clearing `sends_left`. Return the count."""
    return RecoveryItem.objects.filter(pk__in=item_ids).update(sends_left=None)
