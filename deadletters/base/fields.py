"""Form fields for times, names, comments and notes, shared by the services, the pages, the admin and the API."""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _

from deadletters.common.text import MASK, make_storable
from deadletters.models.activity import ERASED
from queues.masking.text import mask_text

MAX_REASON = 500
"""Maximum length of a comment, in characters."""
MAX_NOTE = 4_000
"""Maximum length of a note, in characters."""
SAFE_YEARS = range(1970, 9001)
"""Times near the years 1 and 9999 overflow in other time zones, and the tables reject them."""
EXPECTED_TIME = _("must be a time between the years 1970 and 9000, such as 2026-01-31T12:00+00:00")


class LocalDateTimeField(forms.DateTimeField):
    """A date and time that is shown and entered in the current time zone, and cleaned to UTC.

    On the dashboard, the view decorator `require_permission` activates the user's time zone. The field's template shows
    that time zone in the label, and submits it with the form.
    """

    widget = forms.DateTimeInput(attrs={"type": "datetime-local"}, format="%Y-%m-%dT%H:%M")

    def __init__(self, *, years: range = SAFE_YEARS, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.years = years

    def to_python(self, value: Any) -> datetime | None:
        with suppress(OverflowError):
            parsed: datetime | None = super().to_python(value)
            if parsed is None:
                return None
            if parsed.year in self.years:
                return parsed.astimezone(UTC)  # PostgreSQL refuses offsets of 16 hours or more, which Python accepts.
        message = _("Enter a time between the years %(first)s and %(last)s.")
        raise ValidationError(message % {"first": self.years[0], "last": self.years[-1]}, code="invalid")


def parse_iso_time(text: str, *, years: range = SAFE_YEARS) -> datetime | None:
    """Return an ISO 8601 time in UTC, or None for "". A time without an offset is read in the active time zone.

    Raises:
        ValidationError: The text is not such a time, or is out of range.
    """
    messages = {"invalid": _("Enter a time such as 2026-01-31T12:00+00:00.")}
    field = LocalDateTimeField(required=False, years=years, input_formats=[], error_messages=messages)
    timestamp: datetime | None = field.clean(text)
    return timestamp


class ReasonField(forms.CharField):
    """A comment on an action, stored in the audit log. Optional by default."""

    def __init__(self, **kwargs: Any) -> None:
        kwargs.setdefault("label", _("Comment"))
        kwargs.setdefault("help_text", _("Recorded in the audit log."))
        kwargs.setdefault("max_length", MAX_REASON)
        kwargs.setdefault("required", False)
        super().__init__(**kwargs)


class MaskedTextMixin:
    """Masks the stored `name` and `reason` in a model form, because another user may have written them.

    If the masked text is submitted unchanged, the stored text is kept.
    """

    instance: Any
    initial: Any
    cleaned_data: dict[str, Any]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in ("name", "reason"):
            text = getattr(self.instance, name, None)
            if text and isinstance(text, str):  # A new row can have an expression for its database default.
                self.initial[name] = mask_text(text)

    def clean_name(self) -> Any:
        return self._restore("name")

    def clean_reason(self) -> Any:
        return self._restore("reason")

    def _restore(self, name: str) -> Any:
        stored, submitted = getattr(self.instance, name), self.cleaned_data[name]
        return stored if isinstance(stored, str) and submitted == mask_text(stored) else submitted


def remove_maxlength(field: forms.BoundField) -> forms.BoundField:
    """Let the form refuse text that is too long. With `maxlength`, a browser silently cuts off what the user pastes."""
    field.field.widget.attrs.pop("maxlength", None)
    return field


def clean_reason(reason: str) -> str:
    """Return a user's comment as it is stored: normalised and masked. Cleaning the result again changes nothing.

    Raises:
        ValidationError: The comment is too long. It is never cut, because masking may not recognise half of a secret.
    """
    reason = make_storable(reason.replace("\r\n", "\n").strip())
    # A mask can be longer than the text that it has replaced, so it counts as one character.
    length = len(reason.replace(MASK, "*").replace(ERASED, "*"))
    if length > MAX_REASON:
        message = _("A comment can have at most %(limit)s characters; this one has %(length)s.")
        params = {"limit": f"{MAX_REASON:,}", "length": f"{length:,}"}
        raise ValidationError({"reason": ValidationError(message % params, code="max_length")})
    return mask_text(reason)


def clean_note(text: str) -> str:
    """Normalise a note for storage. Raise `ValidationError` if it is blank or too long."""
    text = make_storable(text.replace("\r\n", "\n").strip())
    if not text:
        raise ValidationError(_("A note needs some text."), code="required")
    if len(text) > MAX_NOTE:
        message = _("A note can have at most %(limit)s characters; this one has %(length)s.")
        raise ValidationError(message % {"limit": f"{MAX_NOTE:,}", "length": f"{len(text):,}"}, code="max_length")
    return text
