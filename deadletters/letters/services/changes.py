"""Changes of triage columns: what may be written, and what was."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.utils import timezone
from django.utils.translation import gettext as _

from deadletters.core.exceptions import field_error
from deadletters.models import Disposition, GroupState
from queues.core.text import make_storable

MAX_OWNER = 150
MAX_BUILD = 200
MAX_TICKET = 500
MAX_RUNBOOK = 2_000
MAX_COUNT = 1_000_000_000

SETTABLE_STATES = (GroupState.NEW, GroupState.ONGOING, GroupState.FIXED, GroupState.RESOLVED)
"""States that a person sets; the others are found out."""

_PROGRAM = re.compile(r"(?:javascript|vbscript|data):\S", re.IGNORECASE)

Cleaner = Callable[[object], object]


@dataclass(frozen=True, kw_only=True)
class ChangeSet:
    """The columns that were changed, before and after; empty when all of them had these values already."""

    before: Mapping[str, Any] = field(default_factory=dict)
    after: Mapping[str, Any] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.after)

    def as_json(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return both as JSON for the audit; times in ISO form."""
        return _json(self.before), _json(self.after)


def add_derived_change(changed: ChangeSet, row: object, name: str, value: object) -> ChangeSet:
    """Return the changes and one more that follows from them."""
    if value == getattr(row, name):
        return changed
    return ChangeSet(before={**changed.before, name: getattr(row, name)}, after={**changed.after, name: value})


def compare(row: object, changes: Mapping[str, object], cleaners: Mapping[str, Cleaner]) -> ChangeSet:
    """Return which of the changes change the row; raises ValidationError for a column or a value that may not be."""
    unknown = sorted(set(changes) - set(cleaners))
    if unknown:
        raise field_error(unknown[0], _("%(name)s is not changed by hand") % {"name": unknown[0]})
    cleaned = {name: cleaners[name](value) for name, value in changes.items()}
    after = {name: value for name, value in cleaned.items() if value != getattr(row, name)}
    _refuse_past(after.get("muted_until"))
    return ChangeSet(before={name: getattr(row, name) for name in after}, after=after)


def _refuse_past(until: object) -> None:
    if isinstance(until, datetime) and until <= timezone.now():
        raise field_error("muted_until", _("must be in the future"))


def text_cleaner(name: str, limit: int) -> Cleaner:
    """Return what takes one line of text; blank is none."""

    def clean(value: object) -> str | None:
        kept = " ".join(make_storable(str(value or "")).split())
        if len(kept) > limit:
            raise field_error(
                name, _("may have %(most)s characters; this has %(n)s") % {"most": f"{limit:,}", "n": f"{len(kept):,}"}
            )
        return kept or None

    return clean


def link_cleaner(name: str, limit: int) -> Cleaner:
    """Return what takes one line of text, a web address or words; an address of a program is neither."""
    clean_text = text_cleaner(name, limit)

    def clean(value: object) -> object:
        kept = clean_text(value)
        if _PROGRAM.match(str(kept)):
            raise field_error(name, _("must be a web address, such as https://wiki.example/payments, or words"))
        return kept

    return clean


def datetime_cleaner(name: str) -> Cleaner:
    """Return what takes a time with a zone, or none."""

    def clean(value: object) -> datetime | None:
        if value is None or value == "":
            return None
        if not isinstance(value, datetime) or value.tzinfo is None:
            raise field_error(name, _("must be a time with a zone"))
        return value

    return clean


def count_cleaner(name: str) -> Cleaner:
    """Return what takes a number from 1, or none."""

    def clean(value: object) -> int | None:
        if value is None or value == "":
            return None
        if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= MAX_COUNT:
            raise field_error(name, _("must be a whole number from 1 to %(most)s") % {"most": f"{MAX_COUNT:,}"})
        return value

    return clean


def clean_group_state(value: object) -> str:
    """Take a state that a person may set."""
    if value not in SETTABLE_STATES:
        raise field_error("state", _("must be one of %(known)s") % {"known": ", ".join(SETTABLE_STATES)})
    return str(value)


def clean_disposition(value: object) -> int:
    """Take an operator disposition."""
    if isinstance(value, bool) or value not in Disposition.values:
        raise field_error(
            "operator_disposition", _("must be one of %(known)s") % {"known": ", ".join(map(str, Disposition.values))}
        )
    return int(str(value))


def clean_group_disposition(value: object) -> int:
    """Take a group's disposition: none, or hold."""
    known = {str(int(each)): int(each) for each in (Disposition.NONE, Disposition.HOLD_INDEFINITELY)}
    if isinstance(value, bool) or str(value) not in known:
        raise field_error("operator_disposition", _("must be 0 (none) or 2 (hold)"))
    return known[str(value)]


def _json(values: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value.isoformat() if isinstance(value, datetime) else value for name, value in values.items()}
