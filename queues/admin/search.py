"""Search a change list by the text that it shows.

That text is masked, so a match never confirms a guess at a secret, as a search of the stored columns could.
"""

from collections.abc import Iterable
from datetime import datetime
from html import unescape
from typing import Any

from django.contrib.admin import ModelAdmin
from django.contrib.admin.utils import lookup_field
from django.db.models import Model
from django.http import HttpRequest
from django.utils.html import strip_tags
from django.utils.safestring import SafeString


def split_words(term: str) -> list[str]:
    """Return the words of a search term, without the ellipsis of a shortened cell or the dot between two names."""
    return term.replace("…", " ").replace("·", " ").casefold().split()


def find_shown(model_admin: ModelAdmin[Any], request: HttpRequest, rows: Iterable[Model], term: str) -> list[object]:
    """Return the primary keys of the rows whose cells contain every word of `term`. Times are not searched."""
    words = split_words(term)
    columns = model_admin.get_list_display(request)
    keys = []
    for row in rows:
        text = " ".join(_get_cell_text(model_admin, row, column) for column in columns).casefold()
        if words and all(word in text for word in words):
            keys.append(row.pk)
    return keys


def _get_cell_text(model_admin: ModelAdmin[Any], row: Model, column: Any) -> str:
    if isinstance(getattr(row, getattr(column, "__name__", column), None), datetime):
        return ""
    field, _attribute, value = lookup_field(column, row, model_admin)
    if field and field.choices:
        value = dict(field.flatchoices).get(value, value)
    if isinstance(value, SafeString):
        return unescape(strip_tags(value))
    return "" if value is None else str(value)
