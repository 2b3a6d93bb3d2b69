"""Mask and format the old and new values of an audit entry (`action`): its JSON objects `before` and `after`.

Other programs can write to the audit table, so nothing here assumes a particular JSON shape.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import Choices
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.audit.queries import MAX_JSON_LENGTH
from deadletters.base.labels import get_label, source_label
from deadletters.common.json_text import dump_json
from deadletters.common.text import truncate
from deadletters.models import Disposition, GroupState, HoldReason, OperatorAction, PolicyMode, RecoveryStatus
from queues.masking.documents import mask, mask_json
from queues.masking.text import MASK, is_secret, mask_subject

MAX_VALUE_LENGTH = 300

# Labels for the keys of `before` and `after`. Any other key gets its label from `get_label()`.
_FIELD_LABELS = {
    "operator_disposition": gettext_lazy("requested"),
    "fixed_in_generation": gettext_lazy("resolved in build"),
    "muted_until_generation": gettext_lazy("muted until build"),  # Only in old entries.
    "perspective": gettext_lazy("perspective"),
    "type": gettext_lazy("type"),
    "author": gettext_lazy("author"),
    "recovery_status": gettext_lazy("status"),
    "hold_reason": gettext_lazy("hold reason"),
    "task": gettext_lazy("task"),
    "mode": gettext_lazy("mode"),
    "state": gettext_lazy("status"),
    "message_type": gettext_lazy("task"),
    "subject_id": gettext_lazy("subject ID"),
    "is_active": gettext_lazy("active"),
    "is_enabled": gettext_lazy("enabled"),
    "is_staff": gettext_lazy("staff status"),
    "is_superuser": gettext_lazy("superuser status"),
    "max_recoveries": gettext_lazy("limit"),
    "retries_after_deploy": gettext_lazy("retry after a deploy"),
    "first_delay_seconds": gettext_lazy("first delay (seconds)"),
    "interval_seconds": gettext_lazy("interval (seconds)"),
    "sources": gettext_lazy("sources"),
    "messages": gettext_lazy("messages"),
    "too_late": gettext_lazy("too late"),
    "need_person": gettext_lazy("to be recovered manually"),
    "above": gettext_lazy("above"),
    "below": gettext_lazy("below"),
    "suffix": gettext_lazy("end of the token"),
    "grace_hours": gettext_lazy("hours until older tokens expire"),
    "muted_until_count": gettext_lazy("muted until letter count"),  # Only in old entries.
}
# IDs that no page shows, or that the entry has as its target.
_HIDDEN_KEYS = ("id", "note_id", "schedule_id", "auth_group_id", "dead_letter_id", "group_id")
_TIME_KEYS = ("until", "_at", "scheduled_for")  # The ends of the keys whose values are ISO times.
_NOTHING = "–"
# The keys whose values are model choices. Such a value is shown as the label of its choice.
_FIELD_CHOICES: dict[str, type[Choices]] = {
    "operator_disposition": Disposition,
    "recovery_status": RecoveryStatus,
    "hold_reason": HoldReason,
    "state": GroupState,
    "mode": PolicyMode,
}


class FieldChange(NamedTuple):
    """The displayed values of one field before and after a change. None means that the value was not recorded."""

    label: str
    before: object
    after: object


def get_changes(action: OperatorAction, exclude: Collection[str] = ()) -> list[FieldChange]:
    """Return the old and new value of each field that an audit entry has changed, with secrets masked."""
    before, after = (mask_subject_id(as_mapping(values)) for values in (action.before, action.after))
    return [
        FieldChange(
            label=get_field_label(name),
            before=format_value(name, before[name]) if name in before else None,
            after=format_value(name, after[name]) if name in after else None,
        )
        for name in list_changed_keys(before, after)
        if name not in exclude
    ]


def list_changed_keys(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the keys whose values differ. A missing value equals an empty one."""
    pairs = {name: (before.get(name), after.get(name)) for name in {**before, **after} if name not in _HIDDEN_KEYS}
    return [name for name, (old, new) in pairs.items() if old != new and not (old in (None, "") and new in (None, ""))]


def mask_values(text: str) -> str:
    """Mask the JSON text of an entry's `before` or `after`, which is cut off if it exceeds `MAX_JSON_LENGTH`."""
    document = mask_json(text, is_complete=len(text) <= MAX_JSON_LENGTH)
    if isinstance(document.value, dict):
        document = replace(document, value=mask_subject_id(document.value))
    return document.text


def mask_subject_id(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return recorded values with their "subject_id" masked according to their "subject_type", as for a legal hold."""
    if not values.get("subject_id"):
        return values
    subject_type = str(values.get("subject_type") or MASK)
    if MASK in subject_type:  # The type was cut off or is masked already, so assume that it makes the ID a secret.
        return {**values, "subject_id": MASK}
    return {**values, "subject_id": mask_subject(subject_type, str(values["subject_id"]))}


def get_field_label(name: str) -> str:
    return str(_FIELD_LABELS.get(name) or get_label(name))


def format_value(name: str, value: Any) -> str:
    """Return the recorded value of the field `name` as masked, truncated text for display."""
    value = MASK if is_secret(name) else mask(value)
    if value is None or value == "":
        return _NOTHING
    if isinstance(value, bool) or value in ("True", "False"):  # Entries about accounts have only text.
        return _("yes") if str(value) == "True" else _("no")
    if name == "source":
        value = source_label(str(value))
    elif name == "sources" and isinstance(value, list):
        value = ", ".join(source_label(str(source)) for source in value) or _NOTHING
    if name in _FIELD_CHOICES and value in _FIELD_CHOICES[name].values:
        return str(_FIELD_CHOICES[name](value).label).lower()
    if name.endswith(_TIME_KEYS):
        with suppress(ValueError, OverflowError):
            return f"{timezone.localtime(datetime.fromisoformat(str(value))):%Y-%m-%d %H:%M %Z}"
    return truncate(dump_json(value) if isinstance(value, dict | list) else str(value), MAX_VALUE_LENGTH)


def as_mapping(value: Any) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}
