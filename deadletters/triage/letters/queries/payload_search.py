"""The `payload`, `attribute` and `searchable` filters. They read only the stored, masked views of letters."""

import json
import re

from django.db.models import Q, QuerySet, Value
from django.db.models.functions import StrIndex
from django.db.models.lookups import GreaterThan

from deadletters.base.filters import LetterFilter
from deadletters.contents.payloads.attributes import MISSING, get_root
from deadletters.models import DeadLetter, LetterSearchEntry
from deadletters.triage.letters.search import fold, get_current_entries

# Pages put spaces between the parts of a JSON document, and the stored text has none.
_JSON_SPACE = re.compile(r'(?<=":)\s+|(?<=[,{\[])\s+(?=")')


def filter_letters(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    """Keep the letters whose stored view is current and matches. The payloads have no index, so this reads each one.

    `searchable:no` selects the letters that do not match, but might if they could be searched completely.
    """
    matches = Q()
    if filters.payload:
        for text in _get_spellings(filters.payload):
            matches |= Q(GreaterThan(StrIndex("payload", Value(text)), 0))  # Unlike LIKE, this does not backtrack.
    needs_whole_payload = filters.payload or not filters.attribute
    is_complete = Q(hidden_reason="") if needs_whole_payload else Q()
    if filters.attribute:
        was_examined = Q(attributes__contains=[get_root(filters.attribute)])
        has_attribute = Q(attributes__contains=[filters.attribute.removeprefix(MISSING)])
        if filters.attribute.startswith(MISSING):
            matches &= was_examined & ~has_attribute
        else:
            matches &= has_attribute
        is_complete &= was_examined

    entries = get_current_entries()
    if filters.searchable == "no":
        entries = entries.filter(~is_complete, ~matches, is_incomplete=True)
    else:
        entries = entries.filter(matches or is_complete)
    return letters.filter(pk__in=entries.values("pk"))


def match_entry(entry: LetterSearchEntry, filters: LetterFilter) -> bool:
    """Apply the conditions of `filter_letters` to an entry that is not saved."""
    matches = any(text in (entry.payload or "") for text in _get_spellings(filters.payload))
    needs_whole_payload = filters.payload or not filters.attribute
    is_complete = not (needs_whole_payload and entry.hidden_reason)
    if filters.attribute:
        was_examined = get_root(filters.attribute) in (entry.attributes or ())
        has_attribute = filters.attribute.removeprefix(MISSING) in (entry.attributes or ())
        if filters.attribute.startswith(MISSING):
            matches &= was_examined and not has_attribute
        else:
            matches &= has_attribute
        is_complete &= was_examined
    if not (filters.payload or filters.attribute):
        matches = is_complete
    if filters.searchable == "no":
        return not is_complete and not matches
    return matches


def _get_spellings(term: str) -> list[str]:
    """Return the texts to look for. A term can be part of a value, or be copied from a page with its JSON syntax."""
    json_escaped = json.dumps(term, ensure_ascii=False)[1:-1]  # The slice removes the quotes.
    spellings = (term, json_escaped, _JSON_SPACE.sub("", term))
    return list(dict.fromkeys(map(fold, spellings)))
