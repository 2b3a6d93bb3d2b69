"""Explain what a run is waiting for.

Start with `get_wait`, which finds the reason that is shown to the user.

The dispatcher uses two other functions to decide whether a run may pass its canary phase. `get_observation` says
whether unconfirmed canaries could still fail. `may_hide_failure` says whether a failure could go unnoticed.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from django.db import models
from django.db.models import Count, Max, Min, OuterRef, Q, Subquery
from django.utils.translation import gettext_lazy as _

from deadletters.common.failures.warnings import WarningCode
from deadletters.conf import conf
from deadletters.connectors.registry import get_connectors
from deadletters.lifecycle.pauses import ALL_SOURCES, get_recovery_pauses
from deadletters.live_queues.queries import pauses
from deadletters.models import ConnectorState, DeadLetter, ItemState, RecoveryItem, RecoveryRun, RunState
from deadletters.models.run_reasons import ItemReason, format_reason
from deadletters.models.tokens import RecoveryToken
from deadletters.recovery import gate, store
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from deadletters.recovery.window import ItemCounts
from deadletters.schedule import is_recovery_enabled
from queues.models.messages import MODELS
from queues.store.controls import database_now

MAX_LISTED_LETTERS = 10
_IS_UNCONFIRMED = Q(state=ItemState.REDELIVERED)


class WaitKind(models.TextChoices):
    """The kinds of `Wait`. Each label is the message that the user sees."""

    START = "start", _("Waiting for its start time")
    CANARY = "canary", _("Waiting for the letters tried first: %(count)s without a result")
    ERROR = "error", _("Waiting for the error to clear")
    OBSERVATION = "observation", _("Waiting to see whether the unconfirmed letters tried first fail again")
    IMPORT = "import", _("Waiting for %(connector)s to report whether the letters tried first failed again")
    OUTCOMES = "outcomes", _("Waiting for recovering letters: %(count)s without a result")
    DELAY = "delay", _("Waiting for recovering letters: %(count)s scheduled for later")
    RETRY = "retry", _("Waiting for a task's next attempt: %(count)s without a result")
    PAUSED_QUEUE = "paused_queue", _("Waiting for a paused queue: %(count)s without a result")
    SAME_CALL = "same_call", _("Waiting for an identical call that is being recovered outside this run")
    RATE = "rate", _("Waiting for the rate limit")
    SCHEDULE_DISABLED = "schedule_disabled", _("Automatic recovery is switched off, so this run sends nothing")
    RECOVERY_PAUSED = "recovery_paused", _("Waiting until recovery is resumed")


@dataclass(frozen=True, kw_only=True)
class Wait:
    """The reason why a run sends nothing at the moment.

    Attributes:
        kind: What the run is waiting for.
        since: When the wait began.
        until: When the wait ends at the latest, if that is known.
        count: The number of letters in flight.
        letter_ids: The oldest of the letters in flight.
        next_send_at: When the run sends another letter, even if no outcome has arrived by then.
        connector: The connector whose import the run is waiting for.
        due_at: When the first of the letters that are delayed or retrying is due.
        error: The masked error of the first letter that is retrying.
    """

    kind: WaitKind
    since: datetime
    until: datetime | None = None
    count: int = 0
    letter_ids: Sequence[UUID] = ()
    next_send_at: datetime | None = None
    connector: str = ""
    due_at: datetime | None = None
    error: str = ""

    @property
    def can_end(self) -> bool:
        """True if an operator can end this wait, with `services.end_wait`."""
        return self.kind not in (
            WaitKind.RATE,
            WaitKind.SAME_CALL,
            WaitKind.SCHEDULE_DISABLED,
            WaitKind.RECOVERY_PAUSED,
        )

    def describe(self) -> str:
        """Return a translated sentence, without the times."""
        text = format_reason(WaitKind, self.kind, {"count": self.count, "connector": self.connector})
        return f"{text} ({self.error})" if self.error else text


def get_wait(run: RecoveryRun) -> Wait | None:
    """Return the reason why a started run is sending nothing at the moment.

    Return None if the run can take its next step, or if it is paused, is stopping or has ended.
    """
    if run.stop_reason or run.state not in (RunState.READY, RunState.RUNNING):
        return None
    plan = runs.get_plan(run)
    if not plan:
        return None
    now = database_now()
    if run.state == RunState.READY:
        return _get_start_wait(run, now)
    if run.is_automatic and not is_recovery_enabled():
        return Wait(kind=WaitKind.SCHEDULE_DISABLED, since=run.started_at or now)
    if wait := _get_pause_wait(run, plan):
        return wait
    if gate_closed_at := run.waiting_since:  # Set only while the gate of a policy's run is closed.
        return _get_gate_wait(run, plan, now, since=gate_closed_at)
    return _get_window_wait(run, plan, now)


def _get_pause_wait(run: RecoveryRun, plan: Plan) -> Wait | None:
    """Return a `Wait` if a pause of recovery keeps the run from sending any of its letters. Otherwise None."""
    pause = get_recovery_pauses().filter(value__in=[ALL_SOURCES, *(run.sources or ())]).first()
    # A pause matters only to a run with letters left to send. A policy's run can gain letters at any time.
    if pause is None or not (run.has_gate or run.items.filter(state=ItemState.WAITING).exists()):
        return None
    # If only some sources are paused, the run may still be able to send the letters of the others.
    if pause.value != ALL_SOURCES and store.get_sendable_items(run, plan).exists():
        return None
    return Wait(kind=WaitKind.RECOVERY_PAUSED, since=pause.paused_at)


def _get_window_wait(run: RecoveryRun, plan: Plan, now: datetime) -> Wait | None:
    """Return the wait of a running run that has no gate, or whose gate is open."""
    counts = ItemCounts.load(run, plan)
    can_judge_canaries = counts.can_judge_canaries(run, plan)
    if not run.has_gate and counts.get_stop_reason(run, plan):
        return None  # The run stops in its next step. A policy's run would close its gate instead.
    if can_judge_canaries and counts.waiting:  # The canaries have their outcomes, but some may be unconfirmed.
        return get_observation(run, plan)
    can_send = counts.waiting and counts.get_capacity(run, plan) > 0
    if not can_send:  # Everything has been sent, or the window is full.
        return _get_outcome_wait(run, plan, now, counts.next_extra_at)
    if not store.get_sendable_items(run, plan).exists():
        # The window has room, but every waiting item is blocked. If the run has nothing in flight, assume that the
        # cause is an identical call outside this run.
        wait = _get_outcome_wait(run, plan, now)
        return wait or Wait(kind=WaitKind.SAME_CALL, since=run.started_at or now)
    return _get_rate_wait(run, plan, now)


def _get_start_wait(run: RecoveryRun, now: datetime) -> Wait | None:
    if run.starts_at and run.starts_at > now:
        return Wait(kind=WaitKind.START, since=run.confirmed_at or run.created_at, until=run.starts_at)
    return None


def _get_gate_wait(run: RecoveryRun, plan: Plan, now: datetime, *, since: datetime) -> Wait:
    """Return the `Wait` of a run whose gate closed at `since`.

    The run normally waits for the error to clear. If it has items in flight and no further canary to send, it waits for
    the outcomes of those items.
    """
    next_send_at = gate.get_next_canary_time(run, plan, now)
    in_flight = _get_outcome_wait(run, plan, now)
    if in_flight and not next_send_at:
        return in_flight
    return Wait(
        kind=WaitKind.ERROR,
        since=since,
        count=in_flight.count if in_flight else 0,
        letter_ids=in_flight.letter_ids if in_flight else (),
        next_send_at=next_send_at,
    )


def _get_rate_wait(run: RecoveryRun, plan: Plan, now: datetime) -> Wait | None:
    """Return a `Wait` if the rate limit does not allow another letter yet. Otherwise None."""
    if plan.rate and run.rate_refilled_at:
        # The limit is a token bucket, which held `rate_tokens` at `rate_refilled_at`. A letter needs one whole token.
        until = run.rate_refilled_at + timedelta(seconds=max(1 - run.rate_tokens, 0) / plan.rate)
        if until > now:
            return Wait(kind=WaitKind.RATE, since=run.rate_refilled_at, until=until)
    return None


def may_hide_failure(run: RecoveryRun) -> bool:
    """Return True if some of the run's letters could fail again without the run noticing.

    Only letters with the warning `MAY_NOT_RETURN` are considered, because their failures may never be reported. The
    result is True in either of these cases:

    - One of these letters was sent, and is unconfirmed or has no outcome.
    - Some of these letters are waiting to be sent, and none has had an outcome yet.
    """
    items = _get_items_that_may_not_return(run)
    # An item that was lost with its worker (`CLAIM_LOST`) does not count for the first case.
    has_no_outcome = Q(state__in=[ItemState.SENT, ItemState.TIMED_OUT]) & ~Q(reason=ItemReason.CLAIM_LOST)
    if items.filter(_IS_UNCONFIRMED | has_no_outcome).exists():
        return True
    outcomes = [ItemState.RECOVERED, ItemState.REDELIVERED, ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY]
    # A recovery that was refused or interrupted (`REFUSED`) does not count as an outcome for the second case.
    has_outcome = items.filter(state__in=outcomes).exclude(reason=ItemReason.REFUSED).exists()
    return not has_outcome and items.filter(state=ItemState.WAITING).exists()


def _get_items_that_may_not_return(run: RecoveryRun) -> models.QuerySet[RecoveryItem]:
    warnings = Subquery(DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")).values("warnings"))
    return run.items.alias(warnings=warnings).filter(Q(warnings__contains=[{"code": WarningCode.MAY_NOT_RETURN}]))


def get_observation(run: RecoveryRun, plan: Plan) -> Wait | None:
    """Return a `Wait` if the run is still watching whether its unconfirmed canaries fail again. Otherwise None.

    The only sign that an unconfirmed canary has failed is that it comes back as a letter. The run therefore waits for
    the setting `observation_seconds`. If a canary's connector polls for failures, the run then also waits for the
    connector's next complete import.
    """
    # A canary with the warning `MAY_NOT_RETURN` is still in flight. The outcomes of other letters say nothing about
    # it, so wait until it has its own outcome or times out.
    if _get_items_that_may_not_return(run).filter(state=ItemState.SENT).exists():
        return _get_outcome_wait(run, plan, database_now())
    canaries = run.items.filter(_IS_UNCONFIRMED)
    redelivered_at = canaries.aggregate(latest=Max("ended_at"))["latest"]
    if redelivered_at is None:
        return None
    # A `RecoveryToken` tracks one sent message. Its `due_at` is the message's ETA, or the consumer's next attempt.
    tokens = RecoveryToken.objects.filter(dead_letter__in=canaries.values("dead_letter_id"), item_id__in=canaries)
    # The observation starts only when the last canary is both delivered and due.
    due_at = tokens.aggregate(latest=Max("due_at"))["latest"] or redelivered_at
    observed_until = max(redelivered_at, due_at) + timedelta(seconds=conf().observation_seconds)
    if database_now() < observed_until:
        return Wait(kind=WaitKind.OBSERVATION, since=redelivered_at, until=observed_until)
    sources = DeadLetter.objects.filter(pk__in=canaries.values("dead_letter_id")).values_list("source_table", flat=True)
    connectors = get_connectors()
    polled = {source for source in sources if source in connectors and connectors[source].polls}
    # `caught_up_at` records a connector's last complete import.
    imported = ConnectorState.objects.filter(caught_up_at__gte=observed_until).values_list("name", flat=True)
    # These sources have not yet imported all the failures of the observation period.
    if unobserved := polled - set(imported):
        until = observed_until + timedelta(seconds=plan.deadline_seconds)
        return Wait(kind=WaitKind.IMPORT, since=redelivered_at, until=until, connector=min(unobserved))
    return None


def _get_outcome_wait(run: RecoveryRun, plan: Plan, now: datetime, next_send_at: datetime | None = None) -> Wait | None:
    """Return the wait for the run's items in flight, or None if there are none."""
    sent = run.items.filter(state=ItemState.SENT)
    totals = sent.aggregate(
        count=Count("*"), since=Min("sent_at"), until=Max("deadline_at"), due_at=Min("delayed_until")
    )
    if not totals["count"]:
        return None
    oldest = sent.order_by("sent_at", "position")[:MAX_LISTED_LETTERS]
    letter_ids = list(oldest.values_list("dead_letter_id", flat=True))
    retrying = list(
        sent.filter(is_retrying=True).order_by("delayed_until").values_list("dead_letter_id", flat=True)[:1]
    )
    if _is_any_in_paused_queue(letter_ids, now):
        kind = WaitKind.PAUSED_QUEUE
    elif retrying:
        kind = WaitKind.RETRY
    elif not sent.exclude(delayed_until__gt=now).exists():  # Every item in flight is delayed.
        kind = WaitKind.DELAY
    elif plan.is_in_canary(run):
        kind = WaitKind.CANARY
    else:
        kind = WaitKind.OUTCOMES
    error = next(iter(runs.get_retry_errors(retrying).values()), "")
    return Wait(kind=kind, letter_ids=letter_ids, error=error, next_send_at=next_send_at, **totals)


def _is_any_in_paused_queue(letter_ids: Sequence[UUID], now: datetime) -> bool:
    if not pauses.get_active(now).exists():
        return False
    return any(
        model._default_manager.filter(pauses.is_paused(source, now), dead_letter_id__in=letter_ids).exists()
        for source, model in MODELS.items()
    )
