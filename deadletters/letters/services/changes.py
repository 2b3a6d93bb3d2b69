"""Helpers that the services share: `ChangeSet` describes a change, and `require_reason` checks a comment."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Self
from uuid import UUID

from django.utils.translation import gettext as _

from deadletters.base.exceptions import reason_required
from deadletters.base.fields import clean_reason
from deadletters.letters.queries.released import ReleasedMessages
from deadletters.lifecycle.transitions import Cancellation


@dataclass(frozen=True, kw_only=True)
class ChangeSet:
    """The changes that a service has made to a letter or group. An instance is falsy if nothing has changed.

    Attributes:
        before: The old values of the changed fields, by field name.
        after: Their new values.
        cancellation: The recoveries that were cancelled, and those that could no longer be cancelled.
        released: The queued messages that can run now, because the letter no longer blocks their stream.
            `save_values` leaves this unset.
    """

    before: Mapping[str, Any] = field(default_factory=dict)
    after: Mapping[str, Any] = field(default_factory=dict)
    cancellation: Cancellation = field(default_factory=Cancellation)
    released: ReleasedMessages | None = None

    def __bool__(self) -> bool:
        return bool(self.after or self.cancellation)

    @classmethod
    def compare(cls, instance: object, values: Mapping[str, Any]) -> Self:
        """Return the `ChangeSet` that assigning `values` to a model instance would make. Equal values are left out."""
        after = {name: value for name, value in values.items() if value != getattr(instance, name)}
        return cls(before={name: getattr(instance, name) for name in after}, after=after)

    def as_json(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return (before, after) for the audit log, with datetimes in ISO 8601 format and UUIDs as strings."""
        before = {name: _to_json(value) for name, value in self.before.items()}
        after = {name: _to_json(value) for name, value in self.after.items()}
        return before, after


def _to_json(value: Any) -> Any:
    if isinstance(value, datetime):
        return value.isoformat()
    return str(value) if isinstance(value, UUID) else value


def require_reason(reason: str, purpose: str = "") -> str:
    """Return `clean_reason(reason)`. Raise `ValidationError` if it is blank. For `purpose`, see `reason_required`."""
    reason = clean_reason(reason)
    if not reason:
        raise reason_required(purpose or _("for the audit log"))
    return reason
