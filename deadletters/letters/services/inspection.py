"""Hold letters for inspection because of a note.

A note such as "Refunded by hand" can mean that a message must never run again. Policies and deploys cannot read it, so
the letter waits for an operator. Unlike the action Hold, this hold needs attention, so the letter is not forgotten.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple
from uuid import UUID

from django.db.models import Exists, OuterRef, Q
from django.utils.translation import ngettext

from deadletters.audit import log
from deadletters.audit.log import Actor
from deadletters.letters.services.note_holds import AUDIT_ACTION, find_note_holds
from deadletters.lifecycle.policy_updates import cancel_unwanted_recoveries
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERING, Event
from deadletters.lifecycle.transitions import Cancellation, apply_event, cancel_recoveries
from deadletters.models import DeadLetter, Disposition, HoldReason, RecoveryItem, RunKind
from deadletters.models.letters import PERIODIC_SQL, DeadLetterQuerySet
from queues.db import fetch_all, uuid_array

MAX_OLDER_CALLS = 10_000

# Of the identical calls that beat has sent, automation sends the newest that is not held. So holding only the noted
# letter would repeat the call through an older one. This query selects those older letters.
_OLDER_CALLS_SQL = f"""
SELECT older.dead_letter_id, noted.newest_id
  FROM (SELECT source_table, message_type, deadletters_get_call_id(l, destination) AS call_id,
               max(first_dead_lettered_at) AS failed_at,
               (array_agg(dead_letter_id ORDER BY first_dead_lettered_at DESC))[1] AS newest_id
          FROM wh_dead_letters l WHERE dead_letter_id = ANY (%s::uuid[]) AND {PERIODIC_SQL} GROUP BY 1, 2, 3) noted
 CROSS JOIN LATERAL (
       SELECT dead_letter_id FROM wh_dead_letters l
        WHERE (source_table, message_type) = (noted.source_table, noted.message_type)
          AND recovery_status IN ({OPEN}, {HELD}, {RECOVERING}) AND first_dead_lettered_at < noted.failed_at
          AND {PERIODIC_SQL} AND deadletters_get_call_id(l, destination) = noted.call_id
       OFFSET 0) older
 LIMIT {MAX_OLDER_CALLS}
"""  # noqa: S608 - built from constants


class HeldLetter(NamedTuple):
    """A letter that a note has held. `noted_id` got the note: it is this letter, or a newer identical call."""

    id: UUID
    noted_id: UUID
    reason_before: str | None
    reason: HoldReason


@dataclass(frozen=True, kw_only=True)
class NoteHold:
    """The letters that a note has held. An instance is falsy if there is nothing to report.

    Attributes:
        held: The number of letters that are held now.
        recovering: The number of letters whose recovery goes on. They are held if it fails.
        forbidden: The number of unresolved letters that were not held, because they are of other users' sources.
        cancellation: The automatic recoveries that were cancelled, and those that could no longer be cancelled.
        letters: The held and the recovering letters.
    """

    held: int = 0
    recovering: int = 0
    forbidden: int = 0
    cancellation: Cancellation = field(default_factory=Cancellation)
    letters: Sequence[HeldLetter] = ()

    def __bool__(self) -> bool:
        return bool(self.held or self.recovering or self.forbidden)

    def __add__(self, other: NoteHold) -> NoteHold:
        return NoteHold(
            held=self.held + other.held,
            recovering=self.recovering + other.recovering,
            forbidden=self.forbidden + other.forbidden,
            cancellation=self.cancellation | other.cancellation,
            letters=[*self.letters, *other.letters],
        )

    @property
    def is_complete(self) -> bool:
        """False if the message of some letter may still run."""
        return not (self.recovering or self.forbidden)

    def describe(self) -> str:
        """Return translated sentences with the counts."""
        sentences = []
        if count := self.held:
            text = ngettext("Held %(count)s letter for inspection.", "Held %(count)s letters for inspection.", count)
            sentences.append(text % {"count": f"{count:,}"})
        if self.cancellation.withdrawn:
            sentences.append(Cancellation(withdrawn=self.cancellation.withdrawn).describe())
        if count := self.recovering:
            text = ngettext(
                "%(count)s letter is being recovered and may still run. It is held if it fails.",
                "%(count)s letters are being recovered and may still run. They are held if they fail.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        if count := self.forbidden:
            text = ngettext(
                "%(count)s letter was not held, because your permission does not cover its source.",
                "%(count)s letters were not held, because your permission does not cover their sources.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        return " ".join(sentences)


def hold_for_note(letter_ids: Sequence[UUID]) -> NoteHold:
    """Hold the unresolved letters that a new note is about. The caller must then call `record_note_hold`."""
    noted_ids = {row.dead_letter_id: row.newest_id for row in fetch_all(_OLDER_CALLS_SQL, [uuid_array(letter_ids)])}
    noted_ids |= {letter_id: letter_id for letter_id in letter_ids}
    letter_ids = sorted(noted_ids)
    letters = _lock_unless_given_up(letter_ids)
    # A given-up letter stays closed, but reopening it restores this hold.
    given_up = DeadLetter.objects.filter(pk__in=letter_ids, recovery_status=GIVEN_UP, hold_reason=None)
    given_up.update(hold_reason=HoldReason.INSPECT)
    cancellation = _cancel_automatic_recoveries(letters)
    reasons_before = dict(letters.values_list("pk", "hold_reason"))
    held_ids = _hold(letters)  # Even those that an operator holds, so that the note's hold outlasts theirs.
    recovering = letters.filter(recovery_status=RECOVERING)
    recovering_ids = list(recovering.values_list("pk", flat=True))
    recovering.exclude(hold_reason=HoldReason.ERASED).update(hold_reason=HoldReason.NOTED)
    reasons = dict.fromkeys(held_ids, HoldReason.INSPECT) | dict.fromkeys(recovering_ids, HoldReason.NOTED)
    held = [HeldLetter(pk, noted_ids[pk], reasons_before[pk], reason) for pk, reason in reasons.items()]
    return NoteHold(held=len(held_ids), recovering=len(recovering_ids), cancellation=cancellation, letters=held)


def record_note_hold(hold: NoteHold, note_ids: Mapping[UUID, int], actor: Actor) -> None:
    """Audit a hold with the facts that `find_note_holds` reads. `note_ids` has the note of each noted letter."""
    entries = []
    for letter in hold.letters:
        after = {"hold_reason": letter.reason.value, "note_id": note_ids[letter.noted_id]}
        after |= hold.cancellation.for_letter(letter.id).as_json()
        entries.append({"dead_letter_id": letter.id, "before": {"hold_reason": letter.reason_before}, "after": after})
    if entries:
        log.record_many(entries, actor=actor, action=AUDIT_ACTION)


def hold_for_inspection(letter_ids: Sequence[UUID]) -> tuple[list[UUID], Cancellation]:
    """Lock letters, cancel their automatic recoveries, and hold those that are then open or held.

    Letters that an operator has already dealt with are left alone: those that are held individually, given up, or being
    recovered manually. Return the IDs of the held letters, and the cancelled recoveries. The caller audits them.
    """
    # `held_by_group` is set if the letter has only inherited the hold of its group.
    has_own_hold = Q(operator_disposition=Disposition.HOLD_INDEFINITELY, held_by_group=None)
    letters = _lock_unless_given_up(letter_ids).exclude(has_own_hold)
    cancellation = _cancel_automatic_recoveries(letters)
    return _hold(letters), cancellation


def _cancel_automatic_recoveries(letters: DeadLetterQuerySet) -> Cancellation:
    # `current_item_id` is the item that is recovering the letter.
    automatic_items = RecoveryItem.objects.filter(pk=OuterRef("current_item_id")).exclude(run__kind=RunKind.MANUAL)
    cancellation = cancel_recoveries(letters.filter(Exists(automatic_items)))
    if cancellation:
        cancel_unwanted_recoveries()  # Later letters of a stream must not overtake a cancelled letter.
    return cancellation


def _hold(letters: DeadLetterQuerySet) -> list[UUID]:
    held_ids = apply_event(letters.values_list("pk", flat=True), Event.HOLD, HoldReason.INSPECT)
    # A letter that was held after a database restore has kept the reason `RESTORED`. Replace that reason, because the
    # command `after-restore --release` releases all such letters at once.
    letters.filter(pk__in=held_ids, hold_reason=HoldReason.RESTORED).update(hold_reason=HoldReason.INSPECT)
    return held_ids


def is_held_by_note(letter: DeadLetter) -> bool:
    """Return True if a note has held a letter for inspection, and no operator holds it or its group."""
    if (letter.recovery_status, letter.hold_reason) != (HELD, HoldReason.INSPECT):
        return False
    if letter.operator_disposition == Disposition.HOLD_INDEFINITELY:
        return False
    return bool(find_note_holds(DeadLetter.objects.filter(pk=letter.pk)))


def _lock_unless_given_up(letter_ids: Sequence[UUID]) -> DeadLetterQuerySet:
    """Lock letters, and return those that no operator has given up."""
    letters = DeadLetter.objects.filter(pk__in=letter_ids)
    list(letters.locked().values_list("pk"))  # Evaluated only to lock the rows.
    return letters.exclude(operator_disposition=Disposition.MARK_PERMANENTLY_FAILED)
