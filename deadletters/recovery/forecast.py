"""Count the letters that a prepared run would send with a given plan, and why it would skip the others.

The review, the command line and the started run all take their number from `get_forecast`.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.utils.translation import gettext_lazy as _

from deadletters.contents.payloads.patches import Patch
from deadletters.models import RecoveryRun
from deadletters.recovery import patching
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.queries import preview, runs
from deadletters.recovery.queries.notes import NOTED_ITEMS_SQL
from queues.db import fetch_all

_REASONS = {
    "has_note": _("The letter or its subject has a note"),
    "has_warnings": _("The letter has warnings"),
    "held": _("The letter is held. Include held letters to send it"),
    "in_flight": _("Another delivery may still do the work. The letter’s page says until when"),
    "changed": _("The letter has changed since this run was created. Create a new run to include it"),
    "patch": _("The patch does not fit the payload"),
    "stream_blocked": _("Its stream is blocked by a letter that this run does not send"),
    "duplicate": _("A newer letter makes the same call"),
}


@dataclass(frozen=True, kw_only=True)
class Forecast:
    """The predicted outcomes of a run's waiting letters.

    Attributes:
        count: The number of letters to send.
        is_exact: False if not every letter was examined, so that `count` is an upper bound.
        skips: (code, translated reason, number of letters) for the others.
        dry_run: The effect of the run's patch on the first letters to send.
    """

    count: int
    is_exact: bool
    skips: Sequence[tuple[str, str, int]]
    dry_run: patching.DryRun | None


def get_forecast(run: RecoveryRun, plan: Plan, patch: Patch | None = None) -> Forecast:
    """Examine a run's first `preview.MAX_ITEMS` waiting letters. `patch` replaces the one that the run has stored."""
    waiting = runs.count_waiting(run.pk)
    letters = preview.list_obstacles(
        run.pk, with_warnings=plan.skip_warned, with_calls=plan.duplicates == Duplicates.NEWEST
    )
    reasons = {letter.letter_id: reason for letter in letters if (reason := _get_reason(letter, plan))}
    if plan.skip_noted:
        noted = fetch_all(NOTED_ITEMS_SQL, {"run": run.pk})
        reasons |= {row.dead_letter_id: "has_note" for row in noted if row.is_waiting}
    is_exact = waiting <= preview.MAX_ITEMS
    dry_run = None
    if patch or run.patch:
        dry_run = patching.dry_run(run, patch or Patch(run.patch), reasons.keys())
        is_exact = dry_run.checked == waiting - len(reasons)
        reasons |= dict.fromkeys(dry_run.skipped_ids, "patch")
    reasons |= _find_dependent_skips(letters, reasons.keys())
    return Forecast(
        count=waiting - len(reasons),
        is_exact=is_exact,
        skips=[(code, str(_REASONS[code]), count) for code, count in Counter(reasons.values()).most_common()],
        dry_run=dry_run,
    )


def _find_dependent_skips(letters: Sequence[preview.Obstacles], skipped_ids: Collection[UUID]) -> dict[UUID, str]:
    """Return the reasons of the further letters that are skipped because of another letter, by letter ID."""
    reasons = {}
    sent_calls = set()
    for letter in letters:
        if letter.letter_id in skipped_ids:
            continue
        if letter.blocker_id and (not letter.is_blocker_waiting or letter.blocker_id in skipped_ids):
            reasons[letter.letter_id] = "stream_blocked"
        elif letter.call_id and letter.call_id in sent_calls:
            reasons[letter.letter_id] = "duplicate"
        else:
            sent_calls.add(letter.call_id)
    return reasons


def _get_reason(letter: preview.Obstacles, plan: Plan) -> str:
    """Return the key of `_REASONS` for which a letter's own state has it skipped, or ""."""
    if letter.has_warnings:
        return "has_warnings"
    if letter.rejection is None or (letter.rejection == "held" and plan.include_held):
        return ""
    return letter.rejection if letter.rejection in _REASONS else "changed"
