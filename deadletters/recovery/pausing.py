"""Pause and resume all recovery, for some sources or for every source.

A pause is a `SourcePause` row for one user (`paused_by`) and one source (`value`). That table also stores the pauses of
queues. To tell the two apart, a pause of recovery has the constant `RECOVERY` in the columns `source` and `kind`.
`lifecycle/pauses.py` reads these rows.

Pausing also withdraws the recoveries that are still queued. Their letters normally go back to waiting in a run or for
their policy, so they are sent again after `resume` without further action. `Withdrawals.need_attention` counts the
letters that an operator has to recover again.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import batched
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models.functions import Now
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.base import permissions, wakeups
from deadletters.base.exceptions import field_error
from deadletters.base.filters import get_source_table
from deadletters.base.filters.selection import MAX_SELECTED, Letters
from deadletters.base.source_permissions import describe_sources, get_allowed_sources
from deadletters.common.text import make_storable
from deadletters.letters.queries.sources import check_source
from deadletters.lifecycle.pauses import ALL_SOURCES, get_paused_sources, get_recovery_pauses, lock_pauses
from deadletters.lifecycle.rules import RECOVERING
from deadletters.lifecycle.transitions import CANCEL_BATCH_ROWS, MAX_CANCELLED
from deadletters.live_queues.pauses import clean_pause_reason, name_authors
from deadletters.models import DeadLetter, RecoveryRun, RunKind
from deadletters.recovery import services, snapshot, store
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.queries import runs
from queues.core.sources import BROKER, INBOX
from queues.db import fetch_all, uuid_array
from queues.models import SourcePause
from queues.models.controls import RECOVERY
from queues.store.controls import database_now

RUN_REASON = "Cancelled when recovery was paused"


@dataclass(frozen=True, kw_only=True)
class Withdrawals:
    """The effect of a pause on the recoveries that were under way.

    Attributes:
        withdrawn: The number of recoveries that were removed from their queues.
        need_attention: How many of the withdrawn recoveries an operator must start again after the pause.
        too_late: The number of recoveries that were not withdrawn, and may still run.
    """

    withdrawn: int = 0
    need_attention: int = 0
    too_late: int = 0

    def describe(self) -> str:
        """Return translated sentences with the counts that are not zero."""
        sentences = []
        if count := self.withdrawn - self.need_attention:
            text = ngettext(
                "%(count)s queued recovery was cancelled, and will be sent when you resume.",
                "%(count)s queued recoveries were cancelled, and will be sent when you resume.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        if count := self.need_attention:
            text = ngettext(
                "%(count)s queued recovery was cancelled, and you must start it again.",
                "%(count)s queued recoveries were cancelled, and you must start them again.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        if count := self.too_late:
            text = ngettext(
                "%(count)s recovery could not be cancelled, and may still run.",
                "%(count)s recoveries could not be cancelled, and may still run.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        return " ".join(sentences)


@dataclass(frozen=True, kw_only=True)
class Result:
    """The result of `pause` or `resume`.

    Attributes:
        is_changed: False if no pause was added or ended, for example because the request was repeated.
        message: A translated summary for the user.
    """

    is_changed: bool
    message: str
    withdrawals: Withdrawals = Withdrawals()


@transaction.atomic
def pause(*, user: Any, sources: Sequence[str] = (), reason: str = "", paused_at: datetime | None = None) -> Result:
    """Pause the recovery of these sources until `resume`, and withdraw their recoveries that are still queued.

    If the same user has already paused a source, that pause keeps its original reason.

    Args:
        user: The acting user.
        sources: Names as in the `source` filter. The default is every source that the user may recover.
        reason: Shown on every page.
        paused_at: The start time to store, by default now. See `joint_pauses`.

    Raises:
        PermissionDenied: The user may not recover the letters of these sources.
        ValidationError: A source is unknown.
    """
    actor, source_tables = _authorize(user, sources)
    for name in sources:
        check_source(name)
    lock_pauses()
    paused_by_actor = set(get_recovery_pauses().filter(paused_by=actor.name).values_list("value", flat=True))
    added = source_tables - paused_by_actor
    fields = {"paused_at": paused_at or database_now(), "reason": clean_pause_reason(reason), "until": None}
    for value in added:
        SourcePause.with_recovery.update_or_create(
            source=RECOVERY, kind=RECOVERY, value=value, paused_by=actor.name, defaults=fields
        )
    withdrawals = withdraw_queued(source_tables)
    if added:
        after = {
            "sources": _describe_for_audit(added),
            "withdrawn": withdrawals.withdrawn,
            "need_person": withdrawals.need_attention,
            "too_late": withdrawals.too_late,
        }
        log.record(actor=actor, action="pause_recovery", after=after, reason=reason)
    text = _("Paused recovery for %(sources)s.") if added else _("Recovery was already paused for %(sources)s.")
    summary = text % {"sources": describe(source_tables)}
    message = f"{summary} {withdrawals.describe()}".strip()
    return Result(is_changed=bool(added), message=message, withdrawals=withdrawals)


@transaction.atomic
def resume(
    *, user: Any, sources: Sequence[str] = (), reason: str = "", force: bool = True, paused_at: datetime | None = None
) -> Result:
    """End the pauses of recovery for these sources. The result's message names any sources that stay paused.

    Args:
        user: The acting user.
        sources: The same names that were passed to `pause`. To end a pause of all sources, pass no names.
        reason: A comment for the audit log.
        force: Also end the pauses of other users. A deploy script can pass False, so that it does not end an operator's
            emergency pause.
        paused_at: End only the pause that began at this time.

    Raises:
        PermissionDenied: The user may not recover the letters of these sources.
    """
    actor, source_tables = _authorize(user, sources)
    lock_pauses()
    pauses = get_recovery_pauses().filter(value__in=source_tables)
    if paused_at:
        pauses = pauses.filter(paused_at=paused_at)
    other_users_pauses = [] if force else list(pauses.exclude(paused_by=actor.name))
    if other_users_pauses:
        pauses = pauses.filter(paused_by=actor.name)
    if ended := set(pauses.values_list("value", flat=True)):
        pauses.update(until=Now())
        log.record(actor=actor, action="resume_recovery", after={"sources": _describe_for_audit(ended)}, reason=reason)
        wakeups.wake_scheduler()
        wakeups.wake_dispatcher()
        if other_users_pauses:
            message = _("Ended your pause.")
        else:
            message = _("Ended the pause of recovery for %(sources)s.") % {"sources": describe(ended)}
    else:
        message = _("Nothing was changed.")
    if remaining := set(get_recovery_pauses().values_list("value", flat=True)):
        message += " " + _("Recovery is still paused for %(sources)s.") % {"sources": describe(remaining)}
    elif not ended:
        message += " " + _("Recovery is not paused.")
    if other_users_pauses:
        message += " " + _("Use force to end the pause that %(users)s made.") % {
            "users": name_authors(other_users_pauses)
        }
    return Result(is_changed=bool(ended), message=message)


def describe(source_tables: Collection[str]) -> str:
    """Return the masked names of the paused sources, for display."""
    return _("all sources") if ALL_SOURCES in source_tables else describe_sources(source_tables)


def _describe_for_audit(source_tables: Collection[str]) -> str:
    """Return the names of the paused sources for the audit log, without translating or shortening them."""
    return "*" if ALL_SOURCES in source_tables else ", ".join(sorted(source_tables))


def _authorize(user: Any, names: Sequence[str]) -> tuple[Actor, set[str]]:
    """Check that `user` may recover the sources in `names`. Return the actor and those sources' stored names.

    Without `names`, the result has every source that the user may recover. For a user whose permission is not limited,
    that is the single value `ALL_SOURCES`.
    """
    if not names:
        # `allowed` is empty if the permission covers every source, or none. `authorize` rejects the second case.
        allowed = set(get_allowed_sources(user, permissions.RECOVER).names or ()) - {ALL_SOURCES}
        actor = authorize(user, permissions.RECOVER, sources=allowed or None)
        return actor, allowed or {ALL_SOURCES}
    tables = {get_source_table(name) or "" for name in names}
    actor = authorize(user, permissions.RECOVER, sources=tables)
    if "" in tables or any(table != make_storable(table) for table in tables):
        raise field_error("sources", _("must each name one source"))
    # The inbox includes `BROKER`, whose letters were rejected on their way to the inbox and are recovered into it.
    if INBOX in tables:
        return actor, tables | {BROKER}
    return actor, tables


def withdraw_queued(sources: Collection[str] = (ALL_SOURCES,)) -> Withdrawals:
    """Withdraw the queued recoveries of those `sources` that are paused.

    One call withdraws at most `MAX_CANCELLED` recoveries. The periodic `timeouts.sweep` withdraws the rest.
    """
    paused = get_paused_sources()
    if not paused:
        return Withdrawals()
    recovering = DeadLetter.objects.filter(paused.as_filter(), recovery_status=RECOVERING)
    if ALL_SOURCES not in sources:
        recovering = recovering.filter(source_table__in=sources)
    # `redelivered_at` is set once another system has accepted the message, which can then no longer be withdrawn.
    queued = recovering.filter(redelivered_at=None).order_by("-last_recovery_at")
    withdrawn, need_attention = _withdraw(list(queued.values_list("pk", flat=True)[:MAX_CANCELLED]))
    # `recovering` is evaluated only now, so it counts the letters that were not withdrawn.
    return Withdrawals(withdrawn=withdrawn, need_attention=need_attention, too_late=recovering.count())


def withdraw_returned(*, letter_ids: Sequence[UUID], **_kwargs: Any) -> None:
    """Withdraw the recoveries that have returned to their queue after a failed attempt, if their source is paused.

    A pause cannot withdraw a recovery that is already running. If that attempt fails, the message returns to its queue,
    and the signal `recoveries_returned` calls this function to prevent another attempt.
    """
    _withdraw(letter_ids)


def _withdraw(letter_ids: Sequence[UUID]) -> tuple[int, int]:
    """Withdraw the recoveries of these letters, if they are still queued and their source is paused.

    After the pause, most letters are sent again by their run or their policy. A letter that an operator has sent may
    have no active run and no policy, so this function starts a run for such letters.

    Return the number of withdrawn recoveries, and how many of them an operator must still start again by hand.
    """
    rows = []
    for batch in batched(letter_ids, CANCEL_BATCH_ROWS):
        rows += fetch_all("SELECT * FROM deadletters_withdraw_paused(%s::uuid[])", [uuid_array(batch)])
    # Each row is a withdrawn letter, in one of three cases:
    # - `is_waiting`: Its run or policy will send it again.
    # - `needs_run`: It gets a new run below.
    # - Neither: An operator must recover it again.
    waiting = len([row for row in rows if row.is_waiting])
    # A run has one actor and one plan, so group the letters. `is_due` means that a task's ETA has passed or was
    # overridden by an operator, so the new run must not wait for it.
    without_run = defaultdict(list)
    for row in rows:
        if row.needs_run:
            without_run[row.actor, row.source, row.is_due].append(row.dead_letter_id)
    for (actor, _source, is_due), ids in without_run.items():
        for batch in batched(ids, MAX_SELECTED):
            waiting += _start_run(batch, Actor(name=actor), ignore_eta=is_due)
    return len(rows), len(rows) - waiting


def _start_run(letter_ids: Sequence[UUID], actor: Actor, *, ignore_eta: bool) -> int:
    """Start a run that sends withdrawn letters again after the pause, and return its number of waiting items.

    The run skips any letter that changes in the meantime.
    """
    # An operator has already chosen to send these letters, so use no canary, stop rule or other restriction.
    plan = Plan(
        canary=0,
        ramp=0,
        stop_failures=None,
        include_held=True,
        duplicates=Duplicates.CONCURRENT.value,
        ignore_eta=ignore_eta,
    )
    scope = Letters(ids=letter_ids)
    run_id = services.start_automatic(kind=RunKind.MANUAL, scope=scope, plan=plan, by=actor, reason=RUN_REASON)
    assert run_id is not None  # `start_automatic` returns None only for a build retry.
    store.update_run(run_id, confirmed_at=Now())
    # Take the snapshot now, so that the run skips any letter that is held from now on.
    snapshot.take_snapshot(RecoveryRun.objects.get(pk=run_id))
    return runs.count_waiting(run_id)
