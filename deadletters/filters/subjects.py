"""Filter for the list of subjects."""

from dataclasses import dataclass

from django.utils.translation import gettext_lazy as _

from deadletters.filters.base import ListFilter, term
from deadletters.filters.fields import (
    MAX_NAME,
    TextField,
)
from deadletters.filters.pagination import CountCursor


@dataclass(frozen=True, kw_only=True)
class SubjectFilter(ListFilter):
    """Selects subjects by type and ID prefix."""

    after: CountCursor | None = None
    type: str = term(TextField(label=_("Type"), max_length=MAX_NAME))
    q: str = term(TextField(label=_("Search")))

    title = _("Subjects")
    unfiltered_title = _("All subjects")
    cursor_class = CountCursor
