"""Base classes for list filters, and the form that validates their parameters.

A filter is a frozen dataclass with one attribute for each query parameter of a list. Terms and options are both
declared with a form field, from which `FilterForm` builds its fields. A filter only holds the values; each list's query
code applies them.
"""

import dataclasses
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache
from typing import Any, ClassVar, Self
from urllib.parse import urlencode

from django import forms
from django.core.exceptions import ValidationError
from django.utils.datastructures import MultiValueDict
from django.utils.translation import gettext_lazy as _

from deadletters.base.filters.fields import (
    MAX_NAME,
    MAX_TEXT,
    ChoiceField,
    EndTimeField,
    TextField,
    TimeField,
    parse_time,
    parse_uuid,
)
from deadletters.base.filters.pagination import AnyCursor, Cursor
from queues.masking.text import MASK, mask_subject, mask_text

SIZES = (25, 50, 100)
DEFAULT_SIZE = 50
EXACT_TERMS = ("type", "source", "destination", "perspective", "generation", "owner", "subject_type")
"""The terms whose value is compared with an unmasked column, and so could be used to confirm a guess at a secret."""


def mask_term(name: str, value: str) -> str:
    """Return the value of the filter parameter `name` with its secrets masked."""
    if parse_uuid(value):  # Pages never mask the ID of a group, run or stream.
        return value
    if name == "subject" and ":" in value:
        subject_type, _colon, subject_id = value.partition(":")
        return f"{mask_text(subject_type)}:{mask_subject(subject_type, subject_id)}"
    masked = mask_text(value)
    if name == "attribute" and masked != value:
        # In free text, a secret ends at the first space. Here, it is the attribute's whole value.
        return f"{masked.partition('=')[0]}={MASK}"
    return masked


def term(form_field: TextField) -> Any:
    """Declare a filter attribute that narrows the list. The default, an empty string, matches every row."""
    return dataclasses.field(default="", metadata={"form_field": form_field, "is_term": True})


def option(form_field: TextField, *, default: str) -> Any:
    """Declare a filter attribute that only changes how the list is displayed, such as its sort order."""
    return dataclasses.field(default=default, metadata={"form_field": form_field})


class FilterForm(forms.Form):
    """Validates query parameters against the fields that a `ListFilter` subclass declares.

    Unlike an ordinary form, it rejects unknown and repeated parameters. Filters select the letters to recover or
    purge, so ignoring a typo such as `?tpye=x` would select every letter.
    """

    size = ChoiceField({str(size): size for size in SIZES}, label=_("Page size"))
    after = TextField(label=_("Page"), max_length=MAX_NAME + MAX_TEXT)

    def __init__(self, filter_class: type[ListFilter], params: Mapping[str, Any]) -> None:
        self.filter_class = filter_class
        self.params: MultiValueDict[str, str] = MultiValueDict()
        for name in params:
            values = params.getlist(name) if isinstance(params, MultiValueDict) else [params[name]]
            for value in values:
                self.params.appendlist(filter_class.aliases.get(name, name), value)
        super().__init__(self.params, label_suffix="")
        self.fields.update(deepcopy(filter_class.get_form_fields()))

    def clean(self) -> None:
        if unknown := sorted(set(self.params) - set(self.fields)):
            message = _("Unknown filter “%(names)s”. Available filters: %(available)s.")
            params = {"names": ", ".join(unknown)[:MAX_TEXT], "available": ", ".join(sorted(self.fields))}
            self.add_error(None, ValidationError(message, code="unknown", params=params))

        for name in self.fields:
            if len(self.params.getlist(name)) > 1:
                self.add_error(name, ValidationError(_("This filter is given more than once."), code="repeated"))

        if after := self.cleaned_data.get("after"):
            try:
                self.cleaned_data["after"] = self.filter_class.get_cursor_class(self.cleaned_data).parse(after)
            except ValidationError as error:
                self.add_error("after", error)

    def clean_size(self) -> int:
        return int(self.cleaned_data["size"] or DEFAULT_SIZE)

    def get_filter(self) -> Any:
        """Return an instance of the filter class.

        Raises:
            ValidationError: All errors, by parameter name. Each message starts with the label of its field, so
                `error.messages` can be shown without the form.
        """
        if self.is_valid():
            return self.filter_class(**{name: value for name, value in self.cleaned_data.items() if value})
        labelled = {}
        for name, errors in self.errors.as_data().items():
            prefix = f"{self.fields[name].label}: " if name in self.fields else ""
            labelled[name] = [ValidationError(prefix + error.messages[0], code=error.code) for error in errors]
        raise ValidationError(labelled)


@dataclass(frozen=True, kw_only=True)
class Chip:
    """An active filter term, for display.

    Attributes:
        name: The query parameter, such as "status".
        label: The translated field label, such as "Status".
        value: The human-readable value, such as "Given up". It is not masked.
        remove_url: Relative URL ("?type=...") of the first page of the list without this term.
    """

    name: str
    label: str
    value: str
    remove_url: str

    def __str__(self) -> str:
        return f"{self.label}: {mask_term(self.name, self.value)}"


@dataclass(frozen=True, kw_only=True)
class ListFilter:
    """The query parameters of a list, which select its rows and the current page.

    Subclasses declare parameters with `term()` and `option()`. Build a filter from user input with `parse()`, which
    normalizes the values and limits their length. The constructor checks only their format.

    Attributes:
        after: Cursor of the last row of the previous page, or None for the first page.
        size: Rows per page.
        title: The name of the list while it is filtered, such as "Dead letters".
        unfiltered_title: The name of the whole list, such as "All dead letters".
    """

    after: AnyCursor | None = None
    size: int = DEFAULT_SIZE

    title: ClassVar[Any]
    unfiltered_title: ClassVar[Any]
    cursor_class: ClassVar[type[AnyCursor]] = Cursor
    aliases: ClassVar[Mapping[str, str]] = {}
    """Alternative parameter names, as `{alias: name}`."""

    def __post_init__(self) -> None:
        # Validate even without `parse()`, because a query would treat a malformed ID as absent and match every row.
        for name, form_field in self.get_form_fields().items():
            form_field.validate(getattr(self, name))

    @classmethod
    def parse(cls, params: Mapping[str, Any]) -> Self:
        """Build a filter from a QueryDict or a dict of strings. Blank values are ignored.

        Raises:
            ValidationError: Parameters are unknown, repeated or invalid. See `FilterForm.get_filter()`.
        """
        filters: Self = FilterForm(cls, params).get_filter()
        return filters

    @classmethod
    @cache
    def get_form_fields(cls) -> Mapping[str, TextField]:
        """Return the form fields of all terms and options, by parameter name."""
        return {field.name: field.metadata["form_field"] for field in dataclasses.fields(cls) if field.metadata}

    @classmethod
    @cache
    def get_term_fields(cls) -> Mapping[str, TextField]:
        """Return the form fields of the terms, by parameter name, in display order."""
        fields = dataclasses.fields(cls)
        return {field.name: field.metadata["form_field"] for field in fields if field.metadata.get("is_term")}

    @classmethod
    def get_cursor_class(cls, _cleaned_data: Mapping[str, Any]) -> type[AnyCursor]:
        """Return the cursor class that parses the `after` parameter. Override this if it varies by sort order."""
        return cls.cursor_class

    @property
    def terms(self) -> dict[str, str]:
        """The active terms, as `{parameter: value}`."""
        return {name: value for name in self.get_term_fields() if (value := getattr(self, name))}

    @property
    def is_empty(self) -> bool:
        """True if the filter matches every row."""
        return not self.terms

    @property
    def names_secret(self) -> bool:
        """True if the filter searches for an exact value that the pages would mask as a secret.

        The database stores these values unmasked, so a user could confirm a guess at a secret by filtering for it. If
        this property is True, the list's query must therefore return nothing, without reading any row.
        """
        values = [getattr(self, name, "") for name in EXACT_TERMS]
        # Some filters have the term `stream`. Check its value too, unless the value is a stream's UUID, which pages
        # never mask.
        stream = getattr(self, "stream", "")
        if not parse_uuid(stream):
            values.append(stream)
        return any(mask_text(value) != value for value in values if value)

    def query(self, **changes: str) -> str:
        """Return this filter as a URL query string, such as "status=open&owner=ann". Default values are left out.

        `changes` override parameters, and an empty value removes a parameter. By default, the result selects the first
        page. Pass a cursor as `after` to select a later page.
        """
        params = {}
        # The loop visits each term twice, because `get_form_fields()` includes the terms. The first visit puts the
        # terms into `params` in display order.
        for name in (*self.get_term_fields(), *self.get_form_fields(), "size"):
            value, default = getattr(self, name), getattr(type(self), name)
            params[name] = "" if value == default else value
        return urlencode({name: value for name, value in (params | changes).items() if value})

    def chips(self, display_values: Mapping[str, str] | None = None) -> list[Chip]:
        """Return a `Chip` (a label with a link to remove it) for each active filter term.

        Args:
            display_values: Text to show instead of a value, by parameter name, such as a group's title for its ID.
        """
        fields = self.get_term_fields()
        return [
            Chip(
                name=name,
                label=str(fields[name].label),
                value=(display_values or {}).get(name) or fields[name].display(value),
                remove_url="?" + self.query(**{name: ""}),
            )
            for name, value in self.terms.items()
        ]

    def describe(self, display_values: Mapping[str, str] | None = None) -> str:
        """Return a masked summary of the filter, such as "Dead letters (Status: Open, Owner: ann)".

        `display_values` maps a parameter's name to text to show instead of its value, such as a group's title.
        """
        if self.is_empty:
            return str(self.unfiltered_title)
        return f"{self.title} ({self.describe_terms(display_values)})"

    def describe_terms(self, display_values: Mapping[str, str] | None = None) -> str:
        """Return the part of `describe` that lists the terms, such as "Status: Open, Owner: ann"."""
        return ", ".join(map(str, self.chips(display_values)))


@dataclass(frozen=True, kw_only=True)
class TimeRangeFilter(ListFilter):
    """A filter with a time range, which includes `since` and excludes `until`."""

    since: str = term(TimeField(label=_("Since"), help_text=_("Start of the time range, such as 24h or 2026-01-31")))
    until: str = term(
        EndTimeField(label=_("Until"), help_text=_("End of the time range, such as 24h, or its last day"))
    )

    @classmethod
    @cache
    def get_term_fields(cls) -> Mapping[str, TextField]:
        """Return the form fields of the terms, with `since` and `until` moved to the end of the display order."""
        fields = dict(super().get_term_fields())
        time_range = {name: fields.pop(name) for name in ("since", "until")}
        return fields | time_range

    def times(self, now: datetime) -> tuple[datetime | None, datetime | None]:
        """Return `(since, until)` as datetimes, with None for an open end. "24h" means 24 hours before `now`."""
        return (
            parse_time(self.since, now) if self.since else None,
            parse_time(self.until, now) if self.until else None,
        )

    def with_absolute_times(self, now: datetime) -> Self:
        """Return a copy in which relative times such as "24h" are replaced by timestamps, counting back from `now`."""
        since, until = (time.isoformat() if time else "" for time in self.times(now))
        return replace(self, since=since, until=until)

    def frozen_at(self, now: datetime) -> Self:
        """Return a copy of the filter that never matches rows from after `now`.

        Relative times such as "24h" become timestamps, `until` is capped at `now`, and the cursor is cleared.
        """
        since, until = self.times(now)
        return replace(
            self, after=None, since=since.isoformat() if since else "", until=min(until or now, now).isoformat()
        )
