"""Prepare, start, pause, resume and stop recovery runs.

An operator's run takes two steps. `prepare` creates the run and its snapshot. After the operator has seen the preview,
`start` confirms the run. Only then does the dispatcher send letters.

A function that takes a `user` checks the recover permission for the run's sources, changes the run and writes an audit
entry with `reason`, all in one transaction. It raises `PermissionDenied`, `RecoveryRun.DoesNotExist`, or a
`ValidationError` for the field "state" if the run's state does not allow the action.
"""

from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID, uuid7

from django.core.exceptions import ValidationError
from django.db import IntegrityError, transaction
from django.db.models import Q
from django.db.models.functions import Now
from django.utils import timezone, translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_ignoring_limits, authorize_selection
from deadletters.base import permissions, wakeups
from deadletters.base.exceptions import StaleChange, field_error
from deadletters.base.fields import MAX_REASON, clean_reason
from deadletters.base.filters.selection import BuildRetry, Letters, Matching, Scope
from deadletters.base.source_permissions import describe_sources, get_allowed_sources
from deadletters.client.messaging.messages import CELERY_FORMAT
from deadletters.connectors import destinations
from deadletters.connectors.registry import load_all_connectors
from deadletters.contents.payloads.patches import Patch
from deadletters.letters.queries import pages
from deadletters.letters.services.edit import can_reveal
from deadletters.lifecycle.transitions import Cancellation, cancel_recoveries
from deadletters.models import DeadLetter, Decision, ItemState, RecoveryRun, RunKind, RunState
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import noted, snapshot, store
from deadletters.recovery.dispatcher import continue_stopping, dispatch_run, end_canary
from deadletters.recovery.forecast import get_forecast
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.queries import preview, runs
from deadletters.recovery.waits import WaitKind, get_wait
from deadletters.recovery.window import ItemCounts
from queues.core.sources import BROKER, INBOX, PERSPECTIVES
from queues.masking.text import mask_text
from queues.store.controls import database_now

CONFIRM_ABOVE = 100
"""Starting a larger run requires the user to confirm the number of letters."""
MAX_INLINE_SNAPSHOT = 1_000
"""The snapshot of a larger run is taken by a worker instead of during the request."""


@transaction.atomic
def prepare(*, user: Any, scope: Scope, reason: str = "", group_id: UUID | None = None, destination: str = "") -> UUID:
    """Create a run that selects its letters and then waits for `start`. Return its id.

    Args:
        user: The acting user. The run skips the letters of sources that this user may not recover.
        scope: The letters to recover, by their ids or by a filter.
        reason: A comment, which is stored on the run and in the audit log.
        group_id: The group to which the run belongs. The default is the group in the scope's filter, if any.
        destination: A queue to send the letters to, as in `set_destination`.

    Raises:
        PermissionDenied: The user may recover none of the letters.
    """
    sources = get_allowed_sources(user, permissions.RECOVER)
    if not sources.is_all and user.has_perm(permissions.RECOVER):  # The permission is limited to some sources.
        actor = authorize_selection(user, permissions.RECOVER, *snapshot.get_querysets(scope))
    else:  # The user has the permission for all sources or for none, so the letters make no difference.
        actor = authorize_selection(user, permissions.RECOVER)

    is_small = isinstance(scope, Letters)
    if isinstance(scope, Matching):
        group_id = group_id or scope.filters.group_id
        count, _is_exact = pages.count(scope.filters, MAX_INLINE_SNAPSHOT, now=timezone.now())
        is_small = count <= MAX_INLINE_SNAPSHOT
    run = _create_run(scope, Plan(), actor, reason, kind=RunKind.MANUAL, group_id=group_id, sources=sources.as_list())
    log.record(
        actor=actor, action="run_prepare", run_id=run.pk, group_id=group_id, after=scope.as_json(), reason=reason
    )
    if destination:
        # The destination is checked against `run.sources`. Until the snapshot, that field lists the sources that the
        # user may recover, so narrow it to the sources of the selected letters.
        run.sources = sorted(source for source in _find_sources(scope) if source in sources)
        _save_destination(user, run, destination, reason)
    if is_small:
        dispatch_run(run.pk)  # The run has not been started, so this only takes its snapshot.
    else:
        wakeups.wake_dispatcher()
    return run.run_id


def _find_sources(scope: Scope) -> set[str]:
    """Return the sources of a scope's letters."""
    sources: set[str] = set()
    for letters in snapshot.get_querysets(scope):
        sources.update(letters.order_by().values_list("source_table", flat=True).distinct())
    return sources


def start_automatic(
    *,
    kind: RunKind,
    scope: Scope,
    plan: Plan,
    by: Actor,
    group_id: UUID | None = None,
    generation: str | None = None,
    starts_at: datetime | None = None,
    reason: str = "",
) -> UUID | None:
    """Create a run that starts without an operator's confirmation. No permission is checked.

    Args:
        kind: The trigger of the run.
        scope: The letters to recover.
        plan: The run's options.
        by: The actor who is shown as having started the run.
        group_id: The group to which the run belongs, if any.
        generation: The name of the build, for a build retry.
        starts_at: The start time, or None to start immediately.
        reason: A comment, which is stored on the run.

    Returns:
        The run's id, or None if it is a build retry and the group already has an unfinished retry on that build.
    """
    try:
        with transaction.atomic():
            run = _create_run(
                scope,
                plan,
                by,
                reason,
                kind=kind,
                group_id=group_id,
                generation=generation,
                generation_source=scope.source if isinstance(scope, BuildRetry) else "",
                starts_at=starts_at or Now(),
            )
    except IntegrityError:
        return None
    wakeups.wake_dispatcher()
    return run.run_id


@transaction.atomic
def set_patch(*, user: Any, run_id: UUID, patch: Patch | None, row_version: int | None = None) -> None:
    """Set or remove the JSON Patch that a prepared run applies to each letter. No letter is edited yet.

    The user needs the permissions to recover and to edit payloads. Raises `StaleChange` if `row_version` is given and
    the run has changed since that version.
    """
    authorize_ignoring_limits(user, permissions.EDIT_PAYLOAD)
    actor, run = _lock_unstarted(user, run_id, row_version)
    authorize(user, permissions.EDIT_PAYLOAD, sources=run.sources)
    store.update_run(
        run_id,
        patch=patch.text if patch else "",
        patched_by=actor.name if patch else "",
        patcher_can_reveal=can_reveal(user, run.sources),
    )
    log.record(
        actor=actor,
        action="run_patch" if patch else "run_remove_patch",
        run_id=run_id,
        group_id=run.group_id,
        after={"operations": patch.describe()} if patch else None,
    )


@transaction.atomic
def set_destination(
    *, user: Any, run_id: UUID, destination: str, reason: str = "", row_version: int | None = None
) -> None:
    """Choose the queue to which a prepared run will send all its letters. With "", each goes to its own queue.

    `destination` must be a known queue of the run's source. The run selects its letters again, because it may have
    skipped some for having no destination. No letter changes until it is sent.

    The user needs the permissions to recover and to edit payloads. Raises `StaleChange` if `row_version` is given and
    the run has changed since that version.
    """
    authorize_ignoring_limits(user, permissions.EDIT_PAYLOAD)
    _actor, run = _lock_unstarted(user, run_id, row_version)
    _save_destination(user, run, destination, reason)
    item_count, _by_model = run.items.all().delete()
    store.update_run(
        run_id, state=RunState.PREPARING, snapshot_at=None, snapshot_size=None, warnings=[], warned_count=0
    )
    if item_count <= MAX_INLINE_SNAPSHOT:
        dispatch_run(run_id)
    else:
        wakeups.wake_dispatcher()


@transaction.atomic
def start(
    *,
    user: Any,
    run_id: UUID,
    plan: Plan,
    reason: str = "",
    count: int | None = None,
    row_version: int | None = None,
    acknowledge_warnings: bool = False,
) -> None:
    """Start a prepared run, immediately or at `plan.starts_at`.

    Args:
        user: The acting user, who also needs the permission to edit payloads if the run has a patch or a destination.
        run_id: The id that `prepare` returned.
        plan: The run's options.
        reason: A comment. If it is empty, the run keeps the reason that was given to `prepare`.
        count: The number of waiting letters that the user has seen. Required for more than `CONFIRM_ABOVE` letters.
        row_version: The run's `row_version` when the user saw the preview, or None to skip that check.
        acknowledge_warnings: The user has read `RecoveryRun.warnings`, and wants to send those letters anyway.

    Raises:
        ValidationError: `count` is missing or wrong, there are unacknowledged warnings (code "has_warnings"), or an
            option of the plan cannot apply to the run's letters.
        StaleChange: The run has changed since `row_version`.
    """
    actor, run = _lock_unstarted(user, run_id, row_version)
    if run.patch or run.destination:
        authorize(user, permissions.EDIT_PAYLOAD, sources=run.sources)
    _check_plan(user, run, plan)
    waiting = runs.count_waiting(run_id)
    _check_count(count, waiting)
    reason = clean_reason(reason)
    comment = reason or run.reason
    if len(comment) <= MAX_REASON:  # Version 0.8.0 accepted longer comments than the audit log now does.
        reason = comment
    if plan.skip_noted:
        waiting -= noted.skip_and_hold(run_id, actor, reason)
    if plan.skip_warned:
        waiting -= snapshot.skip_warned_items(run_id, Decision.HAS_WARNINGS)
    elif run.warned_count and not acknowledge_warnings:
        message = _("The run was not started, because its letters have warnings that you must acknowledge:")
        text = " ".join([message, *map(mask_text, run.warnings)])
        raise ValidationError({"acknowledge_warnings": ValidationError(text, code="has_warnings")})

    if plan.by_name or plan.by_position:
        plan = replace(plan, refused_signatures=_get_chosen_signatures(run_id, plan))
    forecast = get_forecast(run, plan)
    store.update_run(
        run_id,
        plan=plan.as_json(),
        confirmed_at=Now(),
        starts_at=plan.starts_at or Now(),
        reason=comment,
        snapshot_size=forecast.count,
    )
    details = {"plan": plan.as_json(), "letters": waiting}
    if run.warned_count:
        details["letters_with_warnings"] = run.warned_count
    if forecast.skips:
        details["to_skip"] = waiting - forecast.count
    _audit_and_wake(actor, run, "run_start", details, reason)


def _check_count(count: int | None, waiting: int) -> None:
    """Require the user's `count` to be the number of waiting letters. A small run needs no `count`."""
    if count is not None and count != waiting:
        raise field_error("count", _("must be the number of waiting letters, %(count)s") % {"count": f"{waiting:,}"})
    if count is None and waiting > CONFIRM_ABOVE:
        raise field_error("count", _("must be given for more than %(limit)s letters") % {"limit": CONFIRM_ABOVE})


@transaction.atomic
def pause(*, user: Any, run_id: UUID, reason: str = "") -> Cancellation:
    """Stop sending until the run is resumed, and withdraw the recoveries that are still queued."""
    actor, run = _authorize_and_lock(user, run_id)
    # A READY run with `starts_at` has been started, and only waits for its start time or for the dispatcher.
    if run.state != RunState.RUNNING and not (run.state == RunState.READY and run.starts_at):
        raise _state_error(_("The run is not running."), "not_running")
    store.update_run(run_id, state=RunState.PAUSED)
    after: dict[str, Any] = {"state": RunState.PAUSED}
    if withdrawn := store.withdraw_items(run_id):
        after["withdrawn"] = len(withdrawn)
    _audit_and_wake(actor, run, "run_pause", after, reason)
    return Cancellation(withdrawn=withdrawn)


@transaction.atomic
def resume(*, user: Any, run_id: UUID, reason: str = "") -> None:
    """Continue a paused run.

    A run pauses itself if its canaries might have failed unnoticed. Resuming such a run accepts its canaries as passed,
    unless too many are known to have failed by now. In that case, the run stops.
    """
    actor, run = _authorize_and_lock(user, run_id)
    if run.state != RunState.PAUSED:
        raise _state_error(_("The run is not paused."), "not_paused")
    state = RunState.RUNNING if run.started_at else RunState.READY
    if run.pause_reason:  # The run has paused itself. A user's pause has no `pause_reason`.
        plan = runs.get_plan(run)
        has_passed = plan is not None and not ItemCounts.load(run, plan).get_stop_reason(run, plan)
        store.update_run(run_id, pause_reason="", has_passed_canary=has_passed)
    # Reset these fields, so that the time spent paused does not count:
    # - `interrupted_at` restarts the time limit for the letters that wait in a policy's run.
    # - `rate_tokens` and `rate_refilled_at` empty the rate limiter's token bucket, which prevents a burst.
    # - `failing_since` is cleared. The dispatcher stops a run whose steps have kept raising errors since that time.
    refilled_at = Now() if run.started_at else None
    store.update_run(
        run_id, state=state, interrupted_at=Now(), rate_tokens=0, rate_refilled_at=refilled_at, failing_since=None
    )
    _audit_and_wake(actor, run, "run_resume", {"state": state}, reason)


@transaction.atomic
def end_wait(*, user: Any, run_id: UUID, reason: str = "", seen_at: datetime | None = None) -> None:
    """Let a run continue at once, instead of waiting. The effect depends on the wait that `get_wait` reports:

    - A run that waits for its start time starts now.
    - A policy's run that waits for an error to clear sends its next canary, if a letter is due.
    - A run that waits to see whether unconfirmed canaries fail again ends its canary phase. It still pauses if those
      canaries might have failed unnoticed.
    - A run that waits for outcomes times out its items in flight. They count neither as failures nor as successes, so
      the run replaces any canaries among them with other letters.

    `seen_at` is when the user saw the wait. A wait that began later, and letters that were sent later, are not
    affected.
    """
    actor, run = _authorize_and_lock(user, run_id)
    wait = get_wait(run)
    seen_at = seen_at or database_now()
    if not (wait and wait.can_end and wait.since <= seen_at):
        raise _state_error(_("The run has no wait that can be ended."), "not_waiting")
    details: dict[str, Any] = {"wait": wait.kind.value}
    if wait.kind == WaitKind.START:
        store.update_run(run_id, starts_at=Now())
    elif wait.kind == WaitKind.ERROR:
        store.update_run(run_id, next_canary_at=Now())
    elif wait.kind in (WaitKind.OBSERVATION, WaitKind.IMPORT):
        end_canary(run)
    else:
        details["letters"] = store.time_out_items(run_id, seen_at)
        if not details["letters"]:
            raise _state_error(_("The letters are being changed. Try again."), "not_waiting")
    _audit_and_wake(actor, run, "run_end_wait", details, reason)


@transaction.atomic
def stop(*, user: Any, run_id: UUID, reason: str = "") -> Cancellation:
    """End a run, started or not. Waiting letters are skipped, and recoveries that are still queued are withdrawn.

    Stopping a policy's run also holds its letters, because the scheduler would otherwise start another run for them.

    A run that has already ended can still be stopped while it has queued messages. That only withdraws the messages,
    and does not change the run's state or stop reason.

    Returns:
        The letters whose recoveries were withdrawn, and those for which it was too late.
    """
    actor, run = _authorize_and_lock(user, run_id, allow_queued=True)
    cancellation = cancel_recoveries(runs.select_recovering(run))  # First, because letters are locked before items.
    if run.stop_reason or run.has_ended:
        _audit_and_wake(actor, run, "run_stop", cancellation.as_json(), reason)
        return cancellation
    unsent = runs.count_waiting(run_id)
    store.set_stop_reason(run_id, StopReason.BY_USER, user=actor.name)
    # `continue_stopping` skips only one batch of waiting items. Set RUNNING, so that the dispatcher handles the rest.
    store.update_run(run_id, state=RunState.RUNNING)
    continue_stopping(RecoveryRun.objects.get(pk=run_id))
    _audit_and_wake(actor, run, "run_stop", {"not_sent": unsent, **cancellation.as_json()}, reason)
    return cancellation


def describe_unconfirmed_calls(run: RecoveryRun) -> str:
    """Return the names of the run's sources whose consumers do not report successes, or "" if there are none.

    The plan option `Duplicates.NEWEST` cannot work in these sources, because the run would never learn that the newest
    call has succeeded. A source is listed only if it has a waiting item with a `call_id`.
    """
    calls = run.items.filter(state=ItemState.WAITING, call_id__isnull=False).values("dead_letter_id")
    # The three built-in sources below need no receipts, because this project's own workers handle their messages.
    with_receipts = {name for name, connector in load_all_connectors().items() if connector.sends_receipts}
    confirming_sources = with_receipts | {INBOX, BROKER, PERSPECTIVES}
    unconfirmed = set(run.sources or ()) - confirming_sources
    letters = DeadLetter.objects.filter(pk__in=calls, source_table__in=unconfirmed)
    sources = sorted(letters.values_list("source_table", flat=True).order_by().distinct())
    return describe_sources(sources) if sources else ""


def _create_run(scope: Scope, plan: Plan, actor: Actor, reason: str, **fields: Any) -> RecoveryRun:
    # Make relative times in the filter absolute, so that the preview shows the same period that the snapshot uses.
    if isinstance(scope, Matching):
        scope = Matching(filters=scope.filters.with_absolute_times(timezone.now()))
    with translation.override("en"):  # Stored text must not depend on the current user's language.
        description = scope.describe()
    return RecoveryRun.objects.create(
        run_id=uuid7(),
        scope=scope.as_json(),
        scope_label=description,
        plan=plan.as_json(),
        actor=actor.name,
        actor_id=actor.id,
        reason=clean_reason(reason),
        **fields,
    )


def _save_destination(user: Any, run: RecoveryRun, destination: str, reason: str) -> None:
    actor = authorize(user, permissions.EDIT_PAYLOAD, sources=run.sources)
    if destination:
        destinations.check_choice(run.sources, destination)
    store.update_run(run.pk, destination=destination, sources=run.sources)
    log.record(
        actor=actor,
        action="choose_destination" if destination else "reset_destination",
        run_id=run.pk,
        group_id=run.group_id,
        before={"destination": run.destination},
        after={"destination": destination},
        reason=reason,
    )


def _authorize_and_lock(user: Any, run_id: UUID, *, allow_queued: bool = False) -> tuple[Actor, RecoveryRun]:
    """Check the permission and lock a run. Raise `ValidationError` if the run is stopping or has ended.

    With `allow_queued`, such a run is accepted while it still has queued messages.
    """
    authorize_ignoring_limits(user, permissions.RECOVER)
    run = RecoveryRun.objects.select_for_update().get(pk=run_id)
    actor = authorize(user, permissions.RECOVER, sources=run.sources)
    if run.stop_reason or run.has_ended:
        is_accepted = allow_queued and runs.has_queued_messages(run)
        if not is_accepted:
            raise _state_error(_("The run has already finished or been stopped."), "ended")
    return actor, run


def _lock_unstarted(user: Any, run_id: UUID, row_version: int | None) -> tuple[Actor, RecoveryRun]:
    """Check the permission, and lock a run that is prepared but has not been started.

    Raise `StaleChange` if `row_version` is given and is not the run's current version.
    """
    actor, run = _authorize_and_lock(user, run_id)
    if not run.awaits_start:
        raise _state_error(_("The run is not ready, or has already been started."), "not_ready")
    if row_version not in (None, run.row_version):
        raise StaleChange
    return actor, run


def _check_plan(user: Any, run: RecoveryRun, plan: Plan) -> None:
    """Check that the user may choose the plan, and that its options can apply to the run's letters."""
    if plan.duplicates != Duplicates.NEWEST:
        return
    # The run gives up the older ones among identical calls, which is a triage action.
    authorize(user, permissions.TRIAGE, sources=run.sources)

    # Letters are compared by `call_id`. A Celery task without a `call_id`, such as a member of a chord, is never a
    # duplicate. Any other letter without a `call_id` might be a duplicate, and the run could not tell.
    is_celery_task = Q(origin__contains={"message_format": CELERY_FORMAT}, origin__isnull=False)
    items_without_call_id = run.items.filter(state=ItemState.WAITING, call_id=None)
    letters = DeadLetter.objects.filter(pk__in=items_without_call_id.values("dead_letter_id"))
    if letters.exclude(is_celery_task).exists():
        raise field_error("duplicates", _("cannot be closed, because some letters cannot be compared as calls"))

    unconfirmed_sources = describe_unconfirmed_calls(run)
    if unconfirmed_sources:
        problem = _("cannot be closed, because nothing would confirm a success in %(sources)s")
        raise field_error("duplicates", problem % {"sources": unconfirmed_sources})


def _get_chosen_signatures(run_id: UUID, plan: Plan) -> list[str]:
    """Return the signatures of the letters to which the plan's option `by_name` or `by_position` applies.

    If the task's parameters have changed, a worker can refuse the letter. The chosen option tells the worker how to
    pass the arguments instead. It applies to every letter that has the same signature as a refused letter of the run.

    Raises:
        ValidationError: The option would apply to none of the letters that the run sends.
    """
    option = "by_name" if plan.by_name else "by_position"
    # Each row is one signature. `fits_by_name` means that the worker would accept its arguments by name.
    rows = [row for row in preview.find_refused_signatures(run_id) if plan.by_position or row.fits_by_name]
    if not rows:
        raise field_error(option, _("applies only if a worker refused a letter's arguments and offered this option"))
    if not plan.include_held and all(row.held == row.letters for row in rows):
        raise field_error(option, _("would apply only to held letters, which the run does not include"))
    return [row.signature for row in rows]


def _state_error(message: str, code: str) -> ValidationError:
    return ValidationError({"state": ValidationError(message, code=code)})


def _audit_and_wake(actor: Actor, run: RecoveryRun, action: str, after: dict[str, Any], reason: str) -> None:
    before = {"state": run.state}
    log.record(
        actor=actor, action=action, run_id=run.pk, group_id=run.group_id, before=before, after=after, reason=reason
    )
    wakeups.wake_dispatcher()
