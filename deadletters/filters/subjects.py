"""The filter of the list of subjects."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.utils.translation import gettext_noop

from deadletters.filters.base import ListFilter
from deadletters.filters.pagination import CountCursor


@dataclass(frozen=True, kw_only=True)
class SubjectFilter(ListFilter):
    """Which subjects the list shows, those with most letters first: of a type, with ids that begin with `q`."""

    after: CountCursor | None = None
    type: str = ""
    q: str = ""

    NOUN = gettext_noop("Subjects")
    ALL = gettext_noop("All subjects")
    SAID = {"type": gettext_noop("of type %(value)s"), "q": gettext_noop("whose ids begin with “%(value)s”")}

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> CountCursor:
        return CountCursor.parse(text)
