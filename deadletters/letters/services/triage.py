"""One dead letter: its recovery, and the triage of people."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import authorize
from deadletters.core import permissions
from deadletters.core import wakeups as steps
from deadletters.core.exceptions import StaleChange, field_error
from deadletters.core.labels import get_label
from deadletters.letters.services import changes as values
from deadletters.letters.services.changes import ChangeSet, Cleaner, compare
from deadletters.letters.services.transitions import RecoverResult, set_disposition
from deadletters.letters.services.transitions import recover as send_again
from deadletters.models import DeadLetter, Disposition, Occurrence, OperatorAction, RecoveryStatus
from deadletters.policies import apply
from queues import wakeups
from queues.models import Source

CHANGEABLE: Mapping[str, Cleaner] = {
    "owner": values.text_cleaner("owner", values.MAX_OWNER),
    "operator_disposition": values.clean_disposition,
    "muted_until": values.datetime_cleaner("muted_until"),
    "muted_until_generation": values.text_cleaner("muted_until_generation", values.MAX_BUILD),
}

_UNDER_WAY: Mapping[int, RecoverResult] = {
    RecoveryStatus.RECOVERING: RecoverResult.RECOVERING,
    RecoveryStatus.RECOVERED: RecoverResult.RECOVERED,
}
_SEEN = ("deaths", "edited_version", "recovery_status", "operator_disposition", "decided_at")


@dataclass(frozen=True, kw_only=True)
class RecoverResponse:
    """What became of a request to recover; everything but SENT changed nothing but the audit.

    `by` and `at` say who was first, when somebody was.
    """

    sent: RecoverResult
    by: str = ""
    at: datetime | None = None

    @property
    def is_sent(self) -> bool:
        return self.sent is RecoverResult.SENT


@transaction.atomic
def recover(
    *,
    dead_letter_id: UUID,
    user: Any,
    death: int | None = None,
    version: int | None = None,
    decided: str | None = None,
) -> RecoverResponse:
    """Send one letter's message back to its source. Raises PermissionDenied, DeadLetter.DoesNotExist.

    death, version: the numbers of the death and of the payload that the person saw; one request that arrives twice
    recovers once. decided: the decision that they saw, see `decision_of`; a newer one wins.
    """
    by = authorize(user, permissions.RECOVER)
    unseen = _unseen(dead_letter_id, death, version, decided)
    sent = unseen or send_again(dead_letter_id, by.name)
    if sent is None:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    log.record(actor=by, action="recover", dead_letter_id=dead_letter_id, after={"outcome": str(sent)})
    if sent is not RecoverResult.SENT:
        return _who_decided(dead_letter_id) if sent is RecoverResult.DECIDED else _who_recovered(dead_letter_id, sent)
    source = DeadLetter.objects.values_list("source_table", flat=True).get(pk=dead_letter_id)
    wakeups.wake(Source.INBOX if source == Source.BROKER else source)
    return RecoverResponse(sent=sent)


def get_decision_token(letter: DeadLetter) -> str:
    """Return what people decided about a letter, and when, as a form carries it: it differs once somebody did anew."""
    return f"{letter.operator_disposition} {letter.decided_at.isoformat() if letter.decided_at else ''}".strip()


def _unseen(dead_letter_id: UUID, death: int | None, version: int | None, decided: str | None) -> RecoverResult | None:
    """Return what happened to the letter that the person has not seen; locks it where they say what they saw."""
    if death is None and version is None and decided is None:
        return None
    letter = DeadLetter.objects.select_for_update().only(*_SEEN).filter(pk=dead_letter_id).first()
    if letter is None:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    if death not in (None, letter.deaths):
        return RecoverResult.DIED_AGAIN
    if version not in (None, letter.edited_version or 1):
        return RecoverResult.EDITED
    can_be_sent = letter.recovery_status in (RecoveryStatus.PENDING, RecoveryStatus.HELD)
    return RecoverResult.DECIDED if can_be_sent and decided not in (None, get_decision_token(letter)) else None


def find_conflict(dead_letter_id: UUID, decided: str | None) -> RecoverResponse | None:
    """Say who recovered a letter, or decided about it, since a person saw the decision `decided`; None = nobody did."""
    letter = DeadLetter.objects.only(*_SEEN).filter(pk=dead_letter_id).first()
    if letter is None:
        return None
    if sent := _UNDER_WAY.get(letter.recovery_status):
        return _who_recovered(dead_letter_id, sent)
    return _who_decided(dead_letter_id) if decided not in (None, get_decision_token(letter)) else None


def _who_decided(dead_letter_id: UUID) -> RecoverResponse:
    """Say who decided last about a letter, or about the group that holds it."""
    group_id = DeadLetter.objects.values_list("held_by_group", flat=True).get(pk=dead_letter_id)
    about = {"group_id": group_id} if group_id else {"dead_letter_id": dead_letter_id}
    told = OperatorAction.objects.filter(
        **about, action="triage", after__has_any_keys=["operator_disposition", "recovery_status"]
    )
    latest = told.order_by("-at").first()
    return RecoverResponse(
        sent=RecoverResult.DECIDED, by=latest.actor if latest else "", at=latest.at if latest else None
    )


def _who_recovered(dead_letter_id: UUID, sent: RecoverResult) -> RecoverResponse:
    death = Occurrence.objects.filter(dead_letter=dead_letter_id, recovery_sent_at__isnull=False)
    latest = death.order_by("-number").first()
    if latest is None:
        return RecoverResponse(sent=sent)
    return RecoverResponse(sent=sent, by=latest.recovery_actor or "", at=latest.recovery_sent_at)


@transaction.atomic
def change_letter(
    *, dead_letter_id: UUID, user: Any, changes: Mapping[str, object], reason: str = "", row_version: int | None = None
) -> ChangeSet:
    """Change triage columns of a letter (see CHANGEABLE); nothing is written when nothing differs.

    A disposition takes the recovery status with it, unless the letter is in flight; a recovered letter has none.
    One that is open again is recovered by the schedule as its policy says, if anything is left of that.
    row_version: the version that the person saw. Raises PermissionDenied, DeadLetter.DoesNotExist, ValidationError, StaleChange.
    """
    by = authorize(user, permissions.TRIAGE)
    columns = ("row_version", "recovery_status", *CHANGEABLE)
    letter = DeadLetter.objects.select_for_update().only(*columns).filter(pk=dead_letter_id).first()
    if letter is None:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    if row_version not in (None, letter.row_version):
        raise StaleChange
    changed = _with_opening(letter, changes, compare(letter, changes, CHANGEABLE))
    if changed:
        _write(dead_letter_id, dict(changed.after))
        apply.apply_policies([dead_letter_id])
        if changed.after.get("operator_disposition") == Disposition.RETRY_NOW:
            steps.wake_scheduler()
        before, after = changed.as_json()
        log.record(actor=by, action="triage", dead_letter_id=dead_letter_id, before=before, after=after, reason=reason)
    return changed


def _with_opening(letter: DeadLetter, changes: Mapping[str, object], changed: ChangeSet) -> ChangeSet:
    """Add that a letter is opened which its policy holds or gave up: no person's decision changes by that."""
    is_closed = letter.recovery_status in (RecoveryStatus.HELD, RecoveryStatus.PERMANENTLY_FAILED)
    undecided = letter.operator_disposition == Disposition.NONE
    if not (is_closed and undecided and changes.get("operator_disposition") == Disposition.NONE):
        return changed
    before = {**changed.before, "recovery_status": letter.recovery_status}
    return ChangeSet(before=before, after={**changed.after, "recovery_status": int(RecoveryStatus.PENDING)})


def _write(dead_letter_id: UUID, after: dict[str, Any]) -> None:
    opens = after.pop("recovery_status", None) is not None
    disposition = after.pop("operator_disposition", Disposition.NONE if opens else None)
    if disposition is not None and (refused := set_disposition(dead_letter_id, disposition)):
        raise field_error(
            "operator_disposition", _("cannot be changed: the letter is %(state)s") % {"state": get_label(refused)}
        )
    if after:
        DeadLetter.objects.filter(pk=dead_letter_id).update(**after, row_version=F("row_version") + 1)
