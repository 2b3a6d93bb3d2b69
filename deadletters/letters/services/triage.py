"""Recover or triage a single letter."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F, Q
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange, field_error
from deadletters.core.labels import get_label
from deadletters.core.wakeups import wake_scheduler
from deadletters.letters.queries.counts import RECOVERABLE_STATUSES
from deadletters.letters.queries.rows import LIST_FIELDS
from deadletters.letters.services import transitions
from deadletters.letters.services.changes import (
    MAX_BUILD,
    MAX_OWNER,
    ChangeSet,
    Cleaner,
    add_derived_change,
    clean_disposition,
    compare,
    datetime_cleaner,
    text_cleaner,
)
from deadletters.letters.services.transitions import RecoverResult
from deadletters.models import DeadLetter, Disposition, OperatorAction, RecoveryStatus
from deadletters.policies import apply
from queues import wakeups
from queues.models import Source

CLEANERS: Mapping[str, Cleaner] = {
    "owner": text_cleaner("owner", MAX_OWNER),
    "operator_disposition": clean_disposition,
    "muted_until": datetime_cleaner("muted_until"),
    "muted_until_generation": text_cleaner("muted_until_generation", MAX_BUILD),
}


@dataclass(frozen=True, kw_only=True)
class RecoverResponse:
    """The result of a recovery request. After a conflict, `by` and `at` identify the earlier action, if known."""

    result: RecoverResult
    by: str = ""
    at: datetime | None = None

    @property
    def is_sent(self) -> bool:
        return self.result is RecoverResult.SENT


@transaction.atomic
def recover(
    *,
    dead_letter_id: UUID,
    user: Any,
    reason: str = "",
    occurrence: int | None = None,
    version: int | None = None,
    status: int | None = None,
    decision_token: str | None = None,
) -> RecoverResponse:
    """Send a letter's message back to its queue. Rejected requests are audited too.

    The optional arguments describe the letter as the user saw it. If one is out of date, nothing is sent.

    Args:
        dead_letter_id: The letter to recover.
        user: The acting user.
        reason: An optional comment for the audit log.
        occurrence: How many times the message had been dead-lettered.
        version: The payload version, which is 1 for an unedited letter.
        status: The recovery status.
        decision_token: The value of `get_decision_token`.

    Raises:
        PermissionDenied: The user may not recover letters.
        DeadLetter.DoesNotExist: There is no such letter.
    """
    actor = authorize(user, permissions.RECOVER)
    letter = DeadLetter.objects.locked().only(*LIST_FIELDS).get(pk=dead_letter_id)
    is_decided = status not in (None, letter.recovery_status) or decision_token not in (
        None,
        get_decision_token(letter),
    )
    result: RecoverResult | None
    if occurrence not in (None, letter.occurrence_count):
        result = RecoverResult.FAILED_AGAIN
    elif version not in (None, letter.edited_version or 1):
        result = RecoverResult.EDITED
    elif letter.recovery_status in RECOVERABLE_STATUSES and is_decided:
        result = RecoverResult.DECIDED
    else:
        result = transitions.recover(letter.pk, actor.name)
    if result is None:
        raise DeadLetter.DoesNotExist

    log.record(actor=actor, action="recover", dead_letter_id=letter.pk, after={"outcome": str(result)}, reason=reason)
    if result is not RecoverResult.SENT:
        return _describe_conflict(letter, result)
    # Imported letters are redelivered through the outbox, and broker letters through the inbox.
    source = letter.source_table if letter.source_table in Source.values else Source.OUTBOX
    wakeups.wake(Source.INBOX if source == Source.BROKER else source)
    return RecoverResponse(result=result)


@transaction.atomic
def change_letter(
    *, dead_letter_id: UUID, user: Any, changes: Mapping[str, object], reason: str = "", row_version: int | None = None
) -> ChangeSet:
    """Update a letter's triage fields. Nothing is written or audited if no value differs.

    A new disposition also sets the recovery status. During a recovery, it takes effect only if the message fails again.

    Args:
        dead_letter_id: The letter to change.
        user: The acting user.
        changes: New values for the fields in CLEANERS.
        reason: An optional comment for the audit log.
        row_version: The version of the letter that the user saw.

    Raises:
        PermissionDenied: The user may not triage.
        DeadLetter.DoesNotExist: There is no such letter.
        ValidationError: A value is invalid, or the letter's status does not allow the disposition.
        StaleChange: The letter no longer has `row_version`.
    """
    actor = authorize(user, permissions.TRIAGE)
    letter = DeadLetter.objects.locked().only("row_version", "recovery_status", *CLEANERS).get(pk=dead_letter_id)
    if row_version not in (None, letter.row_version):
        raise StaleChange
    change_set = compare(letter, changes, CLEANERS)
    updates = dict(change_set.after)
    disposition = updates.pop("operator_disposition", None)

    # A letter that a policy held or gave up, or that was redelivered, has no disposition. Only its status changes.
    is_closed = letter.recovery_status in (
        RecoveryStatus.HELD,
        RecoveryStatus.PERMANENTLY_FAILED,
        RecoveryStatus.REDELIVERED,
    )
    if is_closed and letter.operator_disposition == changes.get("operator_disposition") == Disposition.NONE:
        disposition = Disposition.NONE
        change_set = add_derived_change(change_set, letter, "recovery_status", RecoveryStatus.PENDING.value)
    if not change_set:
        return change_set

    if disposition is not None and (state := transitions.set_disposition(letter.pk, disposition)):
        message = _("cannot be changed: the letter is %(state)s") % {"state": get_label(state)}
        raise field_error("operator_disposition", message, code="wrong_status")
    if updates:
        DeadLetter.objects.filter(pk=letter.pk).update(**updates, row_version=F("row_version") + 1)
    apply.apply_policies([letter.pk])
    if disposition == Disposition.RETRY_NOW:
        wake_scheduler()
    before, after = change_set.as_json()
    log.record(actor=actor, action="triage", dead_letter_id=letter.pk, before=before, after=after, reason=reason)
    return change_set


def get_decision_token(letter: DeadLetter) -> str:
    """Return a value for a hidden form field that changes whenever the letter's disposition is set."""
    return f"{letter.operator_disposition} {letter.decided_at.isoformat() if letter.decided_at else ''}".strip()


def find_conflict(dead_letter_id: UUID, decision_token: str | None) -> RecoverResponse | None:
    """Return who has recovered the letter or changed its disposition since the token was issued, if anyone."""
    letter = DeadLetter.objects.only(*LIST_FIELDS).filter(pk=dead_letter_id).first()
    if letter is None:
        return None
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        return _describe_conflict(letter, RecoverResult.RECOVERING)
    if letter.recovery_status == RecoveryStatus.RECOVERED:
        return _describe_conflict(letter, RecoverResult.RECOVERED)
    if decision_token not in (None, get_decision_token(letter)):
        return _describe_conflict(letter, RecoverResult.DECIDED)
    return None


def _describe_conflict(letter: DeadLetter, result: RecoverResult) -> RecoverResponse:
    if result is RecoverResult.DECIDED:
        target = Q(group_id=letter.held_by_group) if letter.held_by_group else Q(dead_letter_id=letter.pk)
        decisions = OperatorAction.objects.filter(
            target, action="triage", after__has_any_keys=["operator_disposition", "recovery_status"]
        )
        if decision := decisions.order_by("at").last():
            return RecoverResponse(result=result, by=decision.actor, at=decision.at)
    elif (
        occurrence := letter.occurrences.exclude(recovery_sent_at=None)
        .defer("failure_detail")
        .order_by("number")
        .last()
    ):
        return RecoverResponse(result=result, by=occurrence.recovery_actor or "", at=occurrence.recovery_sent_at)
    return RecoverResponse(result=result)
