"""Start recovery runs for the letters that are due under their policies.

All state is in the database, so any worker can scan, and concurrent scans are safe.
"""

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from django.db import DatabaseError, transaction
from django.db.models import DurationField, ExpressionWrapper, OuterRef, Q, Subquery
from django.db.models.functions import Random

from deadletters.audit.log import Actor
from deadletters.base import wakeups
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Letters, Matching
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.lifecycle.policies.breaker import get_status
from deadletters.lifecycle.policies.decisions import apply_policies, decide
from deadletters.lifecycle.rules import Decision
from deadletters.models import (
    DeadLetter,
    GroupFingerprint,
    ItemState,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RunKind,
    RunState,
)
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery import probes, services, snapshot
from deadletters.recovery.plan import Plan
from deadletters.triage.groups import refingerprint
from deadletters.triage.letters.queries.sources import get_filter_value
from queues.db import fetch_all, fetch_value
from queues.logs import get_logger
from queues.store.controls import database_now

log = get_logger(__name__)

SCAN_ROWS = 500
"""Letters per transaction, and therefore the most in a run."""
SCAN_WINDOW = timedelta(seconds=45)
"""Tasks that start within this window count as one scan for the circuit breaker."""
RECENT_FAILURE_AGE = timedelta(minutes=5)
"""The circuit breaker never counts an older letter as a recent failure."""
RECHECK_DELAY = timedelta(minutes=30)
"""A letter assigned to a run becomes due again after this delay, in case the run skips it."""
UNGROUPED_DELAY = timedelta(seconds=30)
"""A due letter that has not been refingerprinted yet is postponed by this much."""
RESUME_JITTER = timedelta(minutes=10)
"""Letters postponed by a suspension are spread over this period after it."""
RUN_LOCK_SECONDS = 0.5
"""The dispatcher locks a run before its letters, so waiting any longer for a run could end in a deadlock."""
PLAN = Plan(canary=0, ramp=0, stop_failures=None)
"""A scheduled run mixes unrelated errors, so one letter's failure says nothing about the others."""


@dataclass(frozen=True, kw_only=True)
class ScanResult:
    """The number of letters checked, and whether the time ran out before the scan was complete."""

    scanned: int
    has_more: bool


def recover_due(*, seconds: float, requested_only: bool = False) -> ScanResult:
    """Process due letters until none are left or about `seconds` have passed.

    With `requested_only`, only the letters for which an operator has chosen "Retry now" are processed.
    """
    deadline = time.monotonic() + seconds
    refingerprint.refingerprint()  # A letter that was moved by SQL is not recovered before its group is known.
    scan_start = database_now()
    previous = get_status(scan_start).scans
    if previous and scan_start - previous[0].started_at < SCAN_WINDOW:
        scan_start = previous[0].started_at
    scanned = 0
    while True:
        count = _process_batch(scan_start, requested_only=requested_only)
        scanned += count
        if count < SCAN_ROWS or time.monotonic() >= deadline:
            return ScanResult(scanned=scanned, has_more=count == SCAN_ROWS)


@transaction.atomic
def _process_batch(scan_start: datetime, *, requested_only: bool) -> int:
    """Process the most overdue letters and return their number. None stays due, so none can starve later ones."""
    if not try_lock():
        return 0
    now = database_now()
    rows = fetch_all("SELECT deadletters_due_letters(%s, %s, %s)", [SCAN_ROWS, now, requested_only])
    due_ids = [letter_id for (letter_id,) in rows]
    if not due_ids:
        return 0

    decisions = decide(postpone_letters_in_runs(due_ids, now), now=now)
    requested = [letter_id for letter_id, row in decisions.items() if row.decision is Decision.REQUESTED]
    by_policy = [letter_id for letter_id, row in decisions.items() if row.decision is Decision.DUE]
    apply_policies(list(decisions.keys() - {*requested, *by_policy}), reschedule=False)
    ungrouped = [letter_id for letter_id, row in decisions.items() if row.decision is Decision.AWAITS_GROUP]
    DeadLetter.objects.filter(pk__in=ungrouped).update(next_recovery_at=now + UNGROUPED_DELAY)
    if requested:  # An operator's request bypasses the circuit breaker.
        start_run(requested, scan_start, reason="Retry requested by an operator")
    waiting_policies = set(RecoveryPolicy.objects.filter(waits_for_canary=True).values_list("pk", flat=True))
    _add_to_waiting_runs([pk for pk in by_policy if decisions[pk].policy_id in waiting_policies], now)
    by_policy = [pk for pk in by_policy if decisions[pk].policy_id not in waiting_policies]
    sources = dict(DeadLetter.objects.filter(pk__in=by_policy).values_list("pk", "source_table"))
    for source in sorted(set(sources.values())):  # One source's failure loop must not suspend the others.
        _recover_unless_suspended([pk for pk in by_policy if sources[pk] == source], source, scan_start)
    return len(due_ids)


def _recover_unless_suspended(ids: Sequence[UUID], source: str, scan_start: datetime) -> None:
    letters = DeadLetter.objects.filter(pk__in=ids)
    status = get_status(scan_start, source)
    if until := status.until:
        log.warning("schedule_suspended", source=source, until=until.isoformat(), letters=len(ids))
        letters.update(next_recovery_at=until + ExpressionWrapper(Random() * RESUME_JITTER, DurationField()))
        return
    recent = 0
    if status.scans:
        since = max(status.scans[0].started_at, scan_start - RECENT_FAILURE_AGE)
        # A new letter can be part of a loop only if it failed soon after the previous recoveries.
        may_repeat = Q(recoveries_total__gt=0) | Q(dead_lettered_at__lt=status.scans[0].started_at + RECENT_FAILURE_AGE)
        recent = letters.filter(may_repeat, dead_lettered_at__gt=since).count()
    run_id = start_run(ids, scan_start)
    RecoveryRun.objects.filter(pk=run_id).update(recent_failure_count=recent, sources=[source])


def _add_to_waiting_runs(ids: Sequence[UUID], now: datetime) -> None:
    """Add letters to the waiting run of their group and source. Its probes take the place of the circuit breaker."""
    groups = GroupFingerprint.objects.filter(
        fingerprint=OuterRef("error_fingerprint"), version=OuterRef("error_fingerprint_version")
    )
    letters = DeadLetter.objects.filter(pk__in=probes.hold_overdue_letters(ids))
    letters.update(next_recovery_at=now + UNGROUPED_DELAY)  # Applies to those that cannot be added yet.
    by_run = defaultdict(list)
    for letter_id, source, group_id in letters.values_list("pk", "source_table", Subquery(groups.values("group_id"))):
        if group_id:
            by_run[group_id, source].append(letter_id)
    for (group_id, source), letter_ids in by_run.items():
        try:
            with statement_timeout(RUN_LOCK_SECONDS):
                run = _lock_waiting_run(group_id, source, now)
        except DatabaseError as error:
            if not is_timeout(error):
                raise
            continue
        snapshot.add_letters(run, letter_ids)
        probes.advance_next_probe(run)
        DeadLetter.objects.filter(pk__in=letter_ids).update(next_recovery_at=now + RECHECK_DELAY)
        wakeups.wake_dispatcher()


def _lock_waiting_run(group_id: UUID, source: str, now: datetime) -> RecoveryRun:
    """Return the run that a policy has started for a group and source. Start one if it has ended or is out of time."""
    runs = RecoveryRun.objects.select_for_update().filter(kind=RunKind.SCHEDULE, group_id=group_id)
    is_open = Q(finished_at=None, stop_reason="", plan__wait_seconds__gt=0) & ~Q(wait_ends_at__lte=now)
    if run := runs.filter(is_open, sources=[source]).first():
        return run
    scope = Matching(filters=LetterFilter(group=str(group_id), source=get_filter_value(source)))
    run_id = services.start_automatic(
        kind=RunKind.SCHEDULE, scope=scope, plan=Plan.for_waiting(), by=Actor(name="schedule"), group_id=group_id
    )
    assert run_id is not None  # Only build retries can be duplicates.
    # The run takes no snapshot of its scope, because the policy may cover only some of those letters.
    runs.filter(pk=run_id).update(state=RunState.READY, sources=[source])
    return runs.get(pk=run_id)


def try_lock() -> bool:
    """Take the scheduler's advisory lock until the transaction ends. Return False if another process has it."""
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.recover_due'))"))


def postpone_letters_in_runs(ids: Sequence[UUID], now: datetime) -> list[UUID]:
    """Postpone the letters that already wait in an active run, and return the others. The caller locks the letters."""
    # A manual run that is only prepared may never be started, so it does not count.
    is_active = Q(run__state__in=[RunState.RUNNING, RunState.PAUSED]) | Q(
        run__state=RunState.READY, run__kind__in=[RunKind.SCHEDULE, RunKind.BUILD_RETRY]
    )
    is_pending = Q(state=ItemState.WAITING) | Q(reason=ItemReason.DUPLICATE)
    items = RecoveryItem.objects.filter(is_active, is_pending, dead_letter_id__in=ids)
    # A run skips a letter that has changed since it joined.
    version = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")).values("row_version")[:1]
    in_runs = set(items.filter(row_version=Subquery(version)).values_list("dead_letter_id", flat=True))
    DeadLetter.objects.filter(pk__in=in_runs).update(next_recovery_at=now + RECHECK_DELAY)
    return [letter_id for letter_id in ids if letter_id not in in_runs]


def start_run(ids: Sequence[UUID], starts_at: datetime, *, reason: str = "") -> UUID:
    """Start a scheduled run for letters that the caller has locked, and return its id."""
    DeadLetter.objects.filter(pk__in=ids).update(next_recovery_at=database_now() + RECHECK_DELAY)
    run_id = services.start_automatic(
        kind=RunKind.SCHEDULE,
        scope=Letters(ids=ids),
        plan=PLAN,
        by=Actor(name="schedule"),
        starts_at=starts_at,
        reason=reason,
    )
    assert run_id is not None  # Only build retries can be duplicates.
    log.info("scheduled_run_started", run_id=str(run_id), letters=len(ids))
    return run_id
