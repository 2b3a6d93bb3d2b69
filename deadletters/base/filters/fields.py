"""Form fields for filter parameters.

Every field cleans to a string, so that a filter can be written back to a URL, a search or a command line.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import MAXYEAR, MINYEAR, date, datetime, time, timedelta
from datetime import timezone as fixed_offset
from typing import Any
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError
from django.core.validators import RegexValidator
from django.utils import timezone
from django.utils.dateparse import parse_datetime
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from deadletters.base.fields import parse_iso_time
from queues.core.sources import ALL_STREAMS

MAX_TEXT = 200
"""Default maximum length of a value."""

MAX_NAME = 500
"""Maximum length of a message type, destination or perspective name."""

UNASSIGNED = "-"
"""The `owner` value that selects unassigned rows."""

_RELATIVE_TIME = re.compile(r"(?P<count>\d{1,4})(?P<unit>[mhd])")
_PRINTED_AGE = re.compile(r"(?P<count>\d{1,4}) (?P<unit>min|minutes?|h|hours?|d|days?) ago(?: \([^()]{1,40}\))?")
_PRINTED_TIME = re.compile(
    r"(?P<day>[\w ,-]{8,13}?),? (?P<time>\d?\d:\d\d(?::\d\d(?:\.\d{1,6})?)?)"
    r"(?: (?P<zone>[\w:+-]{2,9}))?(?: \(\d\d:\d\d UTC\))?"
)
_PRINTED_DAYS = ("%Y-%m-%d", "%b %d, %Y", "%d %b %Y")  # The server's format, and those of English browsers.
_PRINTED_OFFSET = re.compile(r"(?:UTC|GMT)(?:(?P<sign>[+-])(?P<hours>\d\d?)(?::(?P<minutes>\d\d))?)?")
_TIME_UNITS = {"m": timedelta(minutes=1), "h": timedelta(hours=1), "d": timedelta(days=1)}


def parse_uuid(text: str) -> UUID | None:
    """Parse a UUID that is written with or without hyphens. Return None for any other text."""
    try:
        return UUID(text) if len(text) in (32, 36) else None
    except ValueError:
        return None


def parse_time(text: str, now: datetime) -> datetime:
    """Convert an ISO 8601 date or time, or an age such as "30m", "24h" or "7d", to an aware datetime.

    An age counts back from `now`. A value without a UTC offset is read in the active time zone.

    Raises:
        ValidationError: The text has neither format, or is out of range.
    """
    if age := _RELATIVE_TIME.fullmatch(text):
        return now - int(age["count"]) * _TIME_UNITS[age["unit"]]
    with suppress(ValidationError):
        if timestamp := parse_iso_time(text, years=range(MINYEAR, MAXYEAR + 1)):  # A filter only compares its times.
            return timestamp
    raise ValidationError(_("Enter a time such as 24h, 7d or 2026-01-31T12:00."), code="invalid")


def _normalize_choice(text: str) -> str:
    return text.lower().replace(" ", "_")


def _read_printed_time(text: str) -> str | None:
    """Convert a time as pages print it, such as "2027-01-05 06:00 UTC" or "3 h ago", to a value for `parse_time`."""
    if age := _PRINTED_AGE.fullmatch(text):
        return age["count"] + age["unit"][0]
    match = _PRINTED_TIME.fullmatch(text)
    if not match:
        return None
    for day_format in _PRINTED_DAYS:
        with suppress(ValueError, OverflowError):
            day = datetime.strptime(match["day"], day_format).date()  # noqa: DTZ007 - only the date is used
            local = timezone.make_aware(datetime.combine(day, time.fromisoformat(match["time"].zfill(5))))
            if offset := _PRINTED_OFFSET.fullmatch(match["zone"] or ""):
                shift = timedelta(hours=int(offset["hours"] or 0), minutes=int(offset["minutes"] or 0))
                return local.replace(tzinfo=fixed_offset(-shift if offset["sign"] == "-" else shift)).isoformat()
            if match["zone"] in (None, local.tzname()):
                return local.isoformat()
    return None


class TextField(forms.CharField):
    """Optional free text, and the base class of all filter fields.

    Subclasses normalize input in `to_python()` and check its format in `validate()`.
    """

    # PostgreSQL cannot store a lone surrogate. CharField already rejects NUL.
    default_validators = [RegexValidator("[\ud800-\udfff]", _("Enter valid Unicode text."), inverse_match=True)]

    suggestions: Sequence[str] = ()
    """Values that autocomplete can offer without a database query."""

    def __init__(self, *, max_length: int = MAX_TEXT, **kwargs: Any) -> None:
        super().__init__(required=False, max_length=max_length, **kwargs)

    def display(self, value: str) -> str:
        """Return the human-readable form of a valid value."""
        return value

    def read_displayed(self, text: str) -> str | None:  # noqa: ARG002
        """Return the value that pages print as `text`, which may have several words, or None if there is none."""
        return None


class PatternField(TextField):
    """Text that must match a regular expression in full."""

    def __init__(self, pattern: str, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.pattern = re.compile(pattern, re.DOTALL)

    def validate(self, value: str) -> None:
        if value and not self.pattern.fullmatch(value):
            raise ValidationError(self.error_messages["invalid"], code="invalid")


class ChoiceField(TextField):
    """A choice from a `{value: label}` mapping. A label stands for its value, in any case: "Given up" is `given_up`."""

    def __init__(self, choices: Mapping[str, Any], **kwargs: Any) -> None:
        super().__init__(widget=forms.Select(choices=[("", _("Any")), *choices.items()]), **kwargs)
        self.choices = choices
        self.suggestions = tuple(choices)

    def to_python(self, value: Any) -> str:
        text = super().to_python(value) or ""
        return self.read_displayed(text) or _normalize_choice(text)

    def read_displayed(self, text: str) -> str | None:
        name = _normalize_choice(text)
        if not name or name in self.choices:
            return name or None
        return next((value for value, label in self.choices.items() if _normalize_choice(str(label)) == name), None)

    def validate(self, value: str) -> None:
        if value and value not in self.choices:
            raise ValidationError(
                _("“%(value)s” is not valid. Choose from: %(choices)s."),
                code="invalid_choice",
                params={"value": value[:MAX_TEXT], "choices": ", ".join(self.choices)},
            )

    def display(self, value: str) -> str:
        return str(self.choices.get(value, value))


class SubjectField(PatternField):
    """A subject written as `type:id`, such as `order:42`. Only the ID may contain colons."""

    def __init__(self, **kwargs: Any) -> None:
        errors = {"invalid": _("Enter a subject as type:id, for example order:42.")}
        super().__init__(r"[^:]*:.*", max_length=2 * MAX_NAME + 1, error_messages=errors, **kwargs)

    def read_displayed(self, text: str) -> str | None:
        match = re.fullmatch(r"([^\s:]{2,}) #?([^\s:]+)", text)  # "sales order:1" is already a type and an ID.
        return f"{match[1]}:{match[2]}" if match else None


class StreamField(TextField):
    """The name or ID of a stream.

    `ALL_STREAMS` is the ID of the single stream that a perspective uses if it applies all its events in one order.
    """

    def display(self, value: str) -> str:
        return str(_("All streams")) if value == str(ALL_STREAMS) else super().display(value)

    def read_displayed(self, text: str) -> str | None:
        return str(ALL_STREAMS) if text == self.display(str(ALL_STREAMS)) else None


class IdField(TextField):
    """A UUID, with or without hyphens."""

    def validate(self, value: str) -> None:
        if value and parse_uuid(value) is None:
            raise ValidationError(_("Enter an ID of 32 hexadecimal digits, with or without hyphens."), code="invalid")


class OwnerField(TextField):
    """A username, or `UNASSIGNED`."""

    suggestions = (UNASSIGNED,)

    def display(self, value: str) -> str:
        return str(_("Unassigned")) if value == UNASSIGNED else value

    def read_displayed(self, text: str) -> str | None:
        return UNASSIGNED if text == self.display(UNASSIGNED) else None


class TimeField(TextField):
    """An ISO 8601 date or time, or an age such as "24h". See `parse_time()`.

    If a value has no UTC offset, cleaning adds the offset of the active time zone. The value then means the same
    instant to every user and worker, even when it is shared in a link or stored in a recovery run.
    """

    suggestions = ("1h", "24h", "7d", "30d")

    def to_python(self, value: Any) -> str:
        text = super().to_python(value) or ""
        text = self.read_displayed(text) or text
        with suppress(ValueError):  # `validate()` rejects the value.
            if (timestamp := parse_datetime(text)) and timezone.is_naive(timestamp):
                return timezone.make_aware(timestamp).isoformat()
        return text

    def read_displayed(self, text: str) -> str | None:
        return _read_printed_time(text)

    def validate(self, value: str) -> None:
        if value:
            parse_time(value, timezone.now())

    def display(self, value: str) -> str:
        try:
            local = timezone.localtime(parse_time(value, timezone.now()))
        except OverflowError:  # Year 1 or 9999 can be out of range in the active time zone.
            return value
        exact = local.strftime("%Y-%m-%d %H:%M:%S %Z" if local.second else "%Y-%m-%d %H:%M %Z")
        if age := _RELATIVE_TIME.fullmatch(value):
            count = int(age["count"])
            formats = {
                "m": ngettext("%(count)s minute ago", "%(count)s minutes ago", count),
                "h": ngettext("%(count)s hour ago", "%(count)s hours ago", count),
                "d": ngettext("%(count)s day ago", "%(count)s days ago", count),
            }
            relative = formats[age["unit"]] % {"count": count}
            return f"{relative} ({exact})"
        return exact


class EndTimeField(TimeField):
    """The exclusive end of a time range.

    A date without a time is converted to the following midnight, so that the range includes that whole day.
    """

    def to_python(self, value: Any) -> str:
        with suppress(ValueError, OverflowError):
            value = (date.fromisoformat(str(value).strip()) + timedelta(days=1)).isoformat()
        return super().to_python(value)
