"""Let a run wait for its canary: send one letter (a *probe*) at a time until one succeeds.

A run waits if its plan has `wait_seconds`. It starts by waiting, continues as a normal run after a probe has succeeded,
and waits again if the error returns. The caller of each function that takes a run has locked it.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from uuid import UUID

from django.db.models import Exists, F, Min, OuterRef, Q, Value
from django.db.models.functions import Coalesce, Now
from django.utils.translation import gettext as _

from deadletters.audit.log import Actor, record
from deadletters.base.rights import describe_sources
from deadletters.base.wakeups import wake_dispatcher_after
from deadletters.common.failures.reasons import LOST_WORKER_REASONS
from deadletters.connectors.registry import load_all_connectors
from deadletters.lifecycle.rules import Decision, Event
from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.lifecycle.transitions import apply_event, lock_calls
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryRun, RecoveryStatus, RunKind
from deadletters.models.letters import DeadLetterQuerySet
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery import patching, store
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.window import ItemCounts
from queues.core.sources import BROKER, INBOX, PERSPECTIVES
from queues.db import execute, fetch_all, fetch_value
from queues.logs import get_logger
from queues.store.controls import database_now
from queues.workers import wakeups

log = get_logger(__name__)

MIN_INTERVAL = timedelta(seconds=15)
MAX_INTERVAL = timedelta(minutes=10)
"""Also the longest wait for a probe, so that a lost probe delays the next no more than a failed one does."""
MAX_IDLE_TIME = timedelta(minutes=2)
"""How long failed letters wait for a policy's run to end, while slow letters keep it open. They then become probes."""
MAX_CANDIDATES = 20
"""Items that one step tries to send, if they turn out to be held or changed."""
REFUNDS = 6
"""Recoveries that a letter gets back because the error returned. Bad letters look like a flapping dependency."""
MAX_REFUNDS = 30
"""The limit in a run whose letters succeed only after many returns, for example behind a rate limit."""
LAST_POSITION = 2**63 - 1
ACTOR = Actor(name="schedule")
FAILED_WAITS = (StopReason.ERROR_DID_NOT_CLEAR, StopReason.NO_PROBE_SENT, StopReason.NO_RECEIPTS)


def get_interval(waited: timedelta) -> timedelta:
    """Return the time from one probe to the next: a quarter of the wait so far, within the limits."""
    return min(max(waited / 4, MIN_INTERVAL), MAX_INTERVAL)


def find_unconfirmed_sources(sources: Iterable[str]) -> list[str]:
    """Return those of the sources that cannot be probed, because nothing confirms that a recovery has succeeded."""
    confirmed = {name for name, connector in load_all_connectors().items() if connector.sends_receipts}
    return sorted(set(sources) - confirmed - {INBOX, BROKER, PERSPECTIVES})


def explain_refusal(sources: Iterable[str]) -> str:
    """Return why the letters of these sources cannot wait for a canary, translated, or "" if they can."""
    if unconfirmed := find_unconfirmed_sources(sources):
        message = _("Cannot wait for the error to clear, because no receipt would confirm a success in %(sources)s.")
        return message % {"sources": describe_sources(unconfirmed)}
    return ""


def begin_wait(run: RecoveryRun, plan: Plan) -> None:
    """Make a run wait. Its first wait sets the deadline for all, and starts with a probe."""
    now = database_now()
    is_first = run.wait_ends_at is None
    store.update_run(
        run.pk,
        has_passed_canary=True,  # The probes take the place of the canary.
        wait_ends_at=run.wait_ends_at or now + timedelta(seconds=plan.wait_seconds),
        waiting_since=now,
        next_probe_at=now if is_first else now + MIN_INTERVAL,
        last_probe_id=None,
        cleared_at=None,
    )
    _record(run, "run_wait" if is_first else "run_wait_again")


def advance_next_probe(run: RecoveryRun) -> None:
    """Shorten the current interval of a run that letters have joined, so that they do not inherit its backoff."""
    if run.next_probe_at:
        sent_at = run.last_probe.sent_at if run.last_probe else None
        store.update_run(run.pk, next_probe_at=min(run.next_probe_at, (sent_at or database_now()) + MIN_INTERVAL))


def step(run: RecoveryRun, plan: Plan) -> bool:
    """Take the next step of a run that is waiting. Return False if there is nothing to do yet."""
    assert run.wait_ends_at
    assert run.next_probe_at
    now = database_now()
    # Read these first. A letter that fails in between then counts as in flight, or as waiting, but never as neither.
    in_flight = run.items.filter(state=ItemState.SENT).exists()
    awaits_probe = _awaits_probe(run, now)
    store.withdraw_blocked_items(run.pk)
    return_failed_items(run, sent_before=now)

    has_passed = Q(state=ItemState.RECOVERED) | Q(state=ItemState.REDELIVERED, reason=ItemReason.LOGGED_ERROR)
    if probe := run.items.filter(has_passed, is_probe=True, sent_at__gte=run.waiting_since).order_by("sent_at").first():
        # Good letters tend to be next to each other. Send those before bad ones can make the run wait again.
        neighbours = _find_probes(run, plan.canary, near=probe.position)
        run.items.filter(pk__in=neighbours, sent_at=None).update(is_canary=True)
        execute("SELECT deadletters_postpone_tried_items(%s)", [run.pk])
        _end_wait(run, cleared_at=now)
        _record(run, "run_continue", probes=run.probe_count)
        return True
    if awaits_probe or now < min(run.next_probe_at, run.wait_ends_at):
        return False
    if plan.duplicates != Duplicates.CONCURRENT:
        store.skip_unconfirmed_calls(run)
    if not run.items.filter(state=ItemState.WAITING).exists():
        if not in_flight:
            _end_wait(run, cleared_at=None)  # The run then finishes.
        return not in_flight
    if unconfirmed := find_unconfirmed_sources(run.sources or ()):  # The settings have changed since the start.
        _stop(run, StopReason.NO_RECEIPTS, source=unconfirmed[0])
    elif now >= run.wait_ends_at:
        _stop(run, StopReason.ERROR_DID_NOT_CLEAR if run.probe_count else StopReason.NO_PROBE_SENT)
    else:
        return not is_suspended(run) and _send_probe(run, plan, now)
    return True


def _awaits_probe(run: RecoveryRun, now: datetime) -> bool:
    """Return True if a probe keeps its place. One that waits for its ETA gives way to a letter that is due sooner."""
    assert run.wait_ends_at
    is_awaited, is_not_overdue = Q(sent_at__gt=now - MAX_INTERVAL), Q(delayed_until__gt=now - MAX_INTERVAL)
    if now < run.wait_ends_at:
        is_awaited |= is_not_overdue
    scheduled = store.get_scheduled_items(run).filter(is_probe=True)
    if run.items.filter(is_awaited, state=ItemState.SENT, is_probe=True).exclude(pk__in=scheduled).exists():
        return True
    eta = scheduled.filter(is_not_overdue).aggregate(first=Min("delayed_until"))["first"]
    if eta is None:
        return False
    return eta <= now or not run.items.filter(state=ItemState.WAITING).exclude(delayed_until__gte=eta).exists()


def is_suspended(run: RecoveryRun) -> bool:
    """Return True if a policy started the run, and the recovery schedule has been disabled since."""
    return run.kind == RunKind.SCHEDULE and not is_recovery_enabled()


def should_wait_again(run: RecoveryRun, plan: Plan, counts: ItemCounts) -> bool:
    """Return True if letters that failed with their old error reach the failure limit of a run that can wait.

    The limit is also applied to the latest outcomes alone. Otherwise the successes of a long run would hide the error.
    A policy also waits for its last few letters if the error is intermittent: a letter has returned and then succeeded.
    It waits, too, if slow letters keep its run open, or if killed workers would stop it.
    """
    if not (run.wait_ends_at and plan.stop_failures and counts.failed):
        return False
    outcomes = run.items.filter(sent_at__gte=run.restarted_at, ended_at__isnull=False).exclude(state=ItemState.SKIPPED)
    failed_again = outcomes.filter(state=ItemState.FAILED_AGAIN)
    if run.kind == RunKind.SCHEDULE and not counts.waiting:
        if (counts.in_flight or counts.delayed) and failed_again.filter(ended_at__lt=Now() - MAX_IDLE_TIME).exists():
            return True
        if counts.failed < plan.stop_failures and not counts.in_flight and failed_again.exists():
            return run.items.filter(state=ItemState.RECOVERED, return_count__gt=0).exists()
    if counts.failed < plan.stop_failures:
        return False
    size = min(round(plan.stop_failures / plan.stop_share), counts.completed)
    latest = list(outcomes.order_by("-ended_at").values_list("state", flat=True)[:size])
    if latest.count(ItemState.FAILED_AGAIN) >= plan.stop_failures:
        return True
    would_stop = plan.should_stop(failed=counts.failed, completed=counts.completed, is_canary=False)
    is_transient = Q(state=ItemState.FAILED_AGAIN)
    if run.kind == RunKind.SCHEDULE:  # One killed worker can reach the limit. A probe shows whether that goes on.
        lost = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"), source_reason__in=LOST_WORKER_REASONS)
        is_transient |= Q(Exists(lost), state=ItemState.FAILED_DIFFERENTLY)
    return would_stop and 2 * outcomes.filter(is_transient).count() > counts.failed


def return_failed_items(run: RecoveryRun, *, sent_before: datetime) -> int:
    """Make the items that the outage has failed wait again, and return their number. See `probes.sql`."""
    # A task that raised at first may now catch the error. Its developer has declared that to be a failure too.
    allows_caught = run.kind == RunKind.MANUAL and not run.plan.get("skip_warned")
    arguments = [run.pk, sent_before, allows_caught, REFUNDS, MAX_REFUNDS]
    return int(fetch_value("SELECT deadletters_return_failed_items(%s, %s, %s, %s, %s)", arguments))


def hold_unsent_letters(run: RecoveryRun) -> int:
    """Hold a batch of the letters that a policy's run has waited for in vain, and return their number.

    Probes use no recoveries, so the policy would otherwise start the same wait again. A letter that joined late, and
    still has time, becomes due for the next run instead.
    """
    if run.kind != RunKind.SCHEDULE or run.stop_reason not in FAILED_WAITS:
        return 0
    item_ids = list(run.items.filter(state=ItemState.WAITING).values_list("pk", flat=True)[: store.SKIP_BATCH_SIZE])
    items = run.items.filter(pk__in=item_ids)
    letters = DeadLetter.objects.filter(pk__in=items.values("dead_letter_id"), recovery_status=RecoveryStatus.PENDING)
    # A letter that an operator has changed since it joined the run follows that decision.
    unchanged = letters.filter(Exists(items.filter(dead_letter_id=OuterRef("pk"), row_version=OuterRef("row_version"))))
    is_overdue = _has_expired_item(Q(run=run) | Q(reason=ItemReason.WAITS_AGAIN), run.plan["wait_seconds"])
    _hold(unchanged if run.stop_reason == StopReason.NO_RECEIPTS else unchanged.filter(is_overdue))
    late_ids = list(unchanged.locked().values_list("pk", flat=True))
    DeadLetter.objects.filter(pk__in=late_ids).update(next_recovery_at=Now())
    items.update(state=ItemState.SKIPPED, reason=ItemReason.HELD_AFTER_WAIT, ended_at=Now())
    items.filter(dead_letter_id__in=late_ids).update(reason=ItemReason.WAITS_AGAIN)
    return len(item_ids)


def hold_overdue_letters(letter_ids: Sequence[UUID]) -> list[UUID]:
    """Hold those of a policy's letters whose wait is over, and return the others.

    A letter can leave its run as a probe, by failing with another terminal error or after its timeout. It then joins
    another run, but its first deadline still applies, until an operator releases the letter.
    """
    is_failed_probe = Q(is_probe=True, state__in=[ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY])
    is_overdue = _has_expired_item(is_failed_probe, Plan.for_waiting().wait_seconds)
    held = _hold(DeadLetter.objects.filter(is_overdue, pk__in=letter_ids))
    return [letter_id for letter_id in letter_ids if letter_id not in held]


def _has_expired_item(condition: Q, wait_seconds: float) -> Exists:
    """Match the letters that joined a policy's run at least `wait_seconds` ago, and have not been released since."""
    items = RecoveryItem.objects.filter(
        condition,
        dead_letter_id=OuterRef("pk"),
        run__kind=RunKind.SCHEDULE,
        created_at__lte=Now() - timedelta(seconds=wait_seconds),
        created_at__gt=Coalesce(OuterRef("decided_at"), Value(datetime.fromtimestamp(0, UTC))),
    )
    return Exists(items)


def _hold(letters: DeadLetterQuerySet) -> set[UUID]:
    return set(apply_event(letters.locked().values_list("pk", flat=True), Event.HOLD, Decision.EXHAUSTED))


def _find_probes(run: RecoveryRun, limit: int, *, near: int | None, prefer: str = "") -> list[UUID]:
    execute("SELECT deadletters_sort_streams(%s)", [run.pk])
    rows = fetch_all("SELECT deadletters_find_probes(%s, %s, %s, %s)", [run.pk, limit, near, prefer])
    return [item_id for (item_id,) in rows]


def _send_probe(run: RecoveryRun, plan: Plan, now: datetime) -> bool:
    assert run.waiting_since
    if plan.duplicates != Duplicates.NEWEST:  # Otherwise the run must see the probe succeed, to close its duplicates.
        plan = replace(plan, deadline_seconds=min(plan.deadline_seconds, int(MAX_INTERVAL.total_seconds())))
    # Any single order would let bad letters starve good ones. So take turns: newest, longest waiting, newest, random.
    turns = [("newest", LAST_POSITION), ("longest_wait", 0), ("newest", LAST_POSITION), ("", None)]
    prefer, near = turns[run.probe_count % len(turns)]
    candidates = _find_probes(run, MAX_CANDIDATES, near=near, prefer=prefer)
    if not lock_calls():
        wake_dispatcher_after(store.LOCKED_RETRY_SECONDS)
        return False
    sendable = set(store.get_sendable_items(run, plan).filter(pk__in=candidates).values_list("pk", flat=True))
    candidates = [item_id for item_id in candidates if item_id in sendable]
    # The backoff is that of the newest letter. Only the first letter of a stream can be tried.
    newest = run.items.filter(pk__in=_find_probes(run, 1, near=LAST_POSITION, prefer="newest"))
    since = max([run.waiting_since, *newest.values_list("created_at", flat=True)])
    next_probe_at = now + get_interval(now - since)
    if not candidates:  # Every letter waits for its next repeat, or behind a letter that is not in this run.
        store.update_run(run.pk, next_probe_at=next_probe_at)
        return False
    for item_id in candidates:
        item = run.items.filter(pk=item_id)
        item.update(is_canary=True, is_probe=True)
        send_batch = patching.send_batch if run.patch else store.send_batch
        sent_by_source, skipped = send_batch(run, plan, [item_id])
        if sent_by_source:
            count = F("probe_count") + 1
            store.update_run(run.pk, next_probe_at=next_probe_at, last_probe_id=item_id, probe_count=count)
            for source in sent_by_source:
                wakeups.wake(source)
            return True
        item.update(is_canary=False, is_probe=False)
        if not skipped:
            return False
    store.skip_rejected_items(run.pk, plan)  # Probably the whole group has been held or muted.
    return True


def _end_wait(run: RecoveryRun, *, cleared_at: datetime | None) -> None:
    """Shrink the window to the size of the canary. It and the stop rule then count only the items sent from now on."""
    store.update_run(run.pk, waiting_since=None, next_probe_at=None, cleared_at=cleared_at, restarted_at=Now())


def _stop(run: RecoveryRun, reason: StopReason, **params: object) -> None:
    store.set_stop_reason(run.pk, reason, probes=run.probe_count, **params)
    _record(run, "run_wait_failed", probes=run.probe_count)


def _record(run: RecoveryRun, action: str, **values: object) -> None:
    record(actor=ACTOR, action=action, run_id=run.pk, group_id=run.group_id, after=values or None)
    log.info(action, run_id=str(run.pk), **values)
