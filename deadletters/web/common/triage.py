"""Parsing and saving of the triage form (owner, ticket, mute, ...) that letters and groups share."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Generic, TypeVar

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, QueryDict
from django.utils import timezone
from django.utils.translation import gettext as _

from deadletters.core import users
from deadletters.core.exceptions import StaleChange, error_field, error_message, field_error
from deadletters.letters import services

Row = TypeVar("Row")


@dataclass(frozen=True, kw_only=True)
class TriageFormState:
    """The values and errors to render, by field name. After a conflict, `theirs` has the stored values that differ."""

    values: Mapping[str, str]
    errors: Mapping[str, str] = field(default_factory=dict)
    theirs: Mapping[str, str] = field(default_factory=dict)
    reason: str = ""


@dataclass(frozen=True, kw_only=True)
class TriageResult(Generic[Row]):
    """The result of submitting a triage form. `form` is set only if the submission was rejected."""

    row: Row
    status: int = 200
    message: str = ""
    warning: str = ""
    form: TriageFormState | None = None

    @property
    def error_context(self) -> dict[str, Any]:
        return {"form": self.form, "stale": self.status == 409}

    @property
    def success_context(self) -> dict[str, Any]:
        return {"form_message": self.message, "form_warning": self.warning}

    def add_messages(self, request: HttpRequest) -> None:
        """Show the success message and any warning on the next page."""
        messages.success(request, self.message)
        if self.warning:
            messages.warning(request, self.warning)


def get_triage_form(row: object, fields: Sequence[str]) -> TriageFormState:
    """Return a form filled with the row's current values."""
    values = {}
    for name in fields:
        value = getattr(row, name)
        if isinstance(value, datetime):
            value = format_local_datetime(value)
        values[name] = "" if value is None else str(value)
    return TriageFormState(values=values)


def submit_triage_form(
    request: HttpRequest,
    row: Row,
    fields: Sequence[str],
    *,
    change: Callable[..., services.ChangeSet],
    reload: Callable[[], Row],
    is_stale: bool = False,
) -> TriageResult[Row]:
    """Save the submitted values that differ from the row's. The status is 422 for invalid input, 409 for a conflict.

    Args:
        request: The POST request.
        row: The letter or group.
        fields: The names of the form's fields.
        change: The service to call with `user`, `changes` and `reason`.
        reload: Fetches the row again after a conflict.
        is_stale: True if the caller has already detected a conflict.
    """
    stored = get_triage_form(row, fields).values
    submitted = {name: request.POST.get(name, "") for name in fields if name in request.POST}
    reason = request.POST.get("reason", "")
    try:
        if is_stale:
            raise StaleChange
        changes = {
            name: parse_triage_value(name, text.strip())
            for name, text in submitted.items()
            if text.strip() != stored[name]
        }
        changed = change(user=request.user, changes=changes, reason=get_reason(request.POST))
    except ValidationError as exc:
        form = TriageFormState(
            values={**stored, **submitted}, errors={error_field(exc): error_message(exc)}, reason=reason
        )
        return TriageResult(row=row, status=422, form=form)
    except StaleChange:
        row = reload()
        stored = get_triage_form(row, fields).values
        theirs = {name: stored[name] or "–" for name, text in submitted.items() if text != stored[name]}
        form = TriageFormState(values={**stored, **submitted}, theirs=theirs, reason=reason)
        return TriageResult(row=row, status=409, form=form)
    message = _("Saved.") if changed else _("No changes to save.")
    return TriageResult(row=row, message=message, warning=get_owner_warning(changed.after.get("owner")))


def get_owner_warning(owner: str | None) -> str:
    """Return a warning if the owner is not a user who can triage. It is not an error, because owners can be teams."""
    if not owner or users.is_assignable(owner):
        return ""
    warning = _("No user with triage permission is named “%(owner)s”.") % {"owner": owner}
    if suggestion := users.suggest_assignee(owner):
        warning += " " + _("Did you mean “%(name)s”?") % {"name": suggestion}
    return warning


def get_reason(data: QueryDict) -> str:
    """Return the submitted reason, truncated to the stored length."""
    return data.get("reason", "").strip()[: services.MAX_NOTE]


def parse_triage_value(name: str, text: str) -> object:
    """Convert a submitted value to the type of its column. Raises ValidationError."""
    if name == "muted_until":
        return parse_local_datetime(name, text)
    if name == "muted_until_count":
        if text and not (text.isascii() and text.isdigit() and len(text) <= 10):
            raise field_error(name, _("must be a whole number"))
        return int(text) if text else None
    return text


def parse_local_datetime(name: str, text: str) -> datetime | None:
    """Parse the field `name`, assuming the viewer's time zone if it has no offset. Raises ValidationError."""
    if not text:
        return None
    try:
        value = datetime.fromisoformat(text)
        return (value if value.tzinfo else timezone.make_aware(value)).astimezone(UTC)
    except (ValueError, OverflowError) as exc:
        raise field_error(name, _("must be a date and a time, such as 2026-01-31T12:00")) from exc


def format_local_datetime(value: datetime) -> str:
    """Format a value for a `datetime-local` input, in the viewer's time zone."""
    return f"{timezone.localtime(value):%Y-%m-%dT%H:%M}"
