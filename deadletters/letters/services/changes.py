"""Validate changes to the triage fields of letters and groups.

A cleaner takes a submitted value and returns the value to store, or raises `ValidationError` for its field.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.utils import timezone
from django.utils.translation import gettext as _

from deadletters.core.exceptions import field_error, reason_required
from deadletters.models import Disposition, GroupState
from queues.core.redaction import mask_text
from queues.core.text import make_storable

# Maximum lengths, in characters.
MAX_OWNER = 150
MAX_BUILD = 200
MAX_TICKET = 500
MAX_RUNBOOK = 2_000
MAX_REASON = 500

MAX_COUNT = 1_000_000_000

SETTABLE_STATES = (GroupState.NEW, GroupState.ONGOING, GroupState.FIXED, GroupState.RESOLVED)
"""The group states that a user can choose. The others are set automatically."""

_SCRIPT_URL = re.compile(r"(?:javascript|vbscript|data):\S", re.IGNORECASE)

Cleaner = Callable[[object], object]


@dataclass(frozen=True, kw_only=True)
class ChangeSet:
    """The old and new values of the fields that changed. It is false if nothing changed."""

    before: Mapping[str, Any] = field(default_factory=dict)
    after: Mapping[str, Any] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.after)

    def as_json(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return (before, after) for the audit log, with datetimes in ISO 8601 format."""
        before, after = (
            {name: value.isoformat() if isinstance(value, datetime) else value for name, value in values.items()}
            for values in (self.before, self.after)
        )
        return before, after


def compare(instance: object, changes: Mapping[str, object], cleaners: Mapping[str, Cleaner]) -> ChangeSet:
    """Clean the submitted values and return those that differ from the instance.

    Raises:
        ValidationError: A value is invalid, or its field has no cleaner.
    """
    if unknown := sorted(set(changes) - set(cleaners)):
        raise field_error(unknown[0], _("cannot be changed"), code="read_only")
    cleaned = {name: cleaners[name](value) for name, value in changes.items()}
    after = {name: value for name, value in cleaned.items() if value != getattr(instance, name)}
    # Only a new date is checked, so a form that still shows an expired one can be saved.
    muted_until = after.get("muted_until")
    if isinstance(muted_until, datetime) and muted_until <= timezone.now():
        raise field_error("muted_until", _("must be in the future"))
    return ChangeSet(before={name: getattr(instance, name) for name in after}, after=after)


def add_derived_change(changes: ChangeSet, instance: object, name: str, value: object) -> ChangeSet:
    """Return the change set with one more field, unless the instance already has that value."""
    if value == getattr(instance, name):
        return changes
    return ChangeSet(before={**changes.before, name: getattr(instance, name)}, after={**changes.after, name: value})


def text_cleaner(name: str, max_length: int) -> Cleaner:
    """Build a cleaner for one line of text. Blank text becomes None."""

    def clean(value: object) -> str | None:
        text = " ".join(make_storable(str(value or "")).split())
        if len(text) > max_length:
            message = _("must have at most %(limit)s characters (it has %(length)s)")
            raise field_error(
                name, message % {"limit": f"{max_length:,}", "length": f"{len(text):,}"}, code="max_length"
            )
        return text or None

    return clean


def link_cleaner(name: str, max_length: int) -> Cleaner:
    """Build a cleaner for a URL or plain text. URLs that could run a script are rejected."""

    def clean(value: object) -> object:
        text = text_cleaner(name, max_length)(value)
        if _SCRIPT_URL.match(str(text)):
            raise field_error(name, _("must be a web address, such as https://wiki.example/payments, or plain text"))
        return text

    return clean


def datetime_cleaner(name: str) -> Cleaner:
    """Build a cleaner for an optional aware datetime."""

    def clean(value: object) -> datetime | None:
        if value in (None, ""):
            return None
        if not isinstance(value, datetime) or value.tzinfo is None:
            raise field_error(name, _("must be a date and time with a time zone"))
        return value

    return clean


def count_cleaner(name: str) -> Cleaner:
    """Build a cleaner for an optional positive integer."""

    def clean(value: object) -> int | None:
        if value in (None, ""):
            return None
        if isinstance(value, bool) or not isinstance(value, int) or not 1 <= value <= MAX_COUNT:
            raise field_error(name, _("must be a whole number from 1 to %(limit)s") % {"limit": f"{MAX_COUNT:,}"})
        return value

    return clean


def clean_group_state(value: object) -> str:
    """Accept one of SETTABLE_STATES."""
    if value not in SETTABLE_STATES:
        raise field_error("state", _("must be one of %(choices)s") % {"choices": ", ".join(SETTABLE_STATES)})
    return str(value)


def clean_disposition(value: object) -> int:
    """Accept any `Disposition` value."""
    if isinstance(value, bool) or value not in Disposition.values:
        choices = ", ".join(map(str, Disposition.values))
        raise field_error("operator_disposition", _("must be one of %(choices)s") % {"choices": choices})
    return int(str(value))


def clean_group_disposition(value: object) -> int:
    """Accept the two dispositions that apply to a group: none and hold."""
    if str(value) not in (str(Disposition.NONE), str(Disposition.HOLD_INDEFINITELY)):
        raise field_error("operator_disposition", _("must be 0 (none) or 2 (hold)"))
    return int(str(value))


def clean_reason(reason: str) -> str:
    """Mask and truncate a required reason for the audit log. Raise `ValidationError` if it is blank."""
    reason = mask_text(make_storable(reason.replace("\r\n", "\n").strip()))[:MAX_REASON]
    if not reason:
        raise reason_required(_("for the audit log"))
    return reason
