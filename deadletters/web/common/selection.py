"""The letters that a form is about: those that are picked in it, or all that match its filter."""

from dataclasses import replace
from urllib.parse import parse_qsl

from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils.translation import gettext as _

from deadletters.filters import LetterFilter, parse_uuid
from deadletters.filters.selection import Letters, Matching

SELECTED, MATCHING, EVERYTHING = "picked", "matching", "everything"


def parse_selection(typed: QueryDict) -> Letters | Matching:
    """Read which letters are meant; raises ValidationError.

    A form without a filter means no letter, unless it asks for everything.
    """
    scope = typed.get("scope")
    if scope == SELECTED:
        ids = [parse_uuid(text) for text in typed.getlist("letter")]
        return Letters(ids=[letter_id for letter_id in ids if letter_id is not None])
    if scope not in (MATCHING, EVERYTHING):
        raise ValidationError(
            _("Say which letters: those that match a filter, or those that are picked."), code="invalid_selection"
        )
    filters = filters_of(typed)
    wants_everything = scope == EVERYTHING or typed.get("everything") == "yes"
    if filters.is_empty and not wants_everything:
        raise ValidationError(
            _("No filter is given, which is every dead letter there is: say so, or filter first."),
            code="invalid_selection",
        )
    if scope == EVERYTHING and not filters.is_empty:
        raise ValidationError(_("Everything is asked for, and a filter is given: say which."), code="invalid_selection")
    return Matching(filters=filters)


def filters_of(typed: QueryDict) -> LetterFilter:
    """Read the filter that the form carries as a query string; raises ValidationError."""
    return replace(parse_list_filter(typed), after=None, size=LetterFilter.size)


def parse_list_filter(typed: QueryDict) -> LetterFilter:
    """Read the filter with the page of the list on which the form stands; raises ValidationError."""
    given = parse_qsl(typed.get("filter", ""))
    if len(dict(given)) != len(given):
        raise ValidationError(_("A filter is given twice; once is enough."))
    return LetterFilter.parse(dict(given))
