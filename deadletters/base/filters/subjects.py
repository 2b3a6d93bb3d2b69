"""Filters for the lists of subjects."""

from dataclasses import dataclass

from django.utils.translation import gettext_lazy as _

from deadletters.base.filters.base import ListFilter, term
from deadletters.base.filters.fields import MAX_NAME, ChoiceField, IdField, TextField
from deadletters.base.filters.letters import LetterFilter
from deadletters.base.filters.pagination import CountCursor


@dataclass(frozen=True, kw_only=True)
class SubjectFilter(ListFilter):
    """Selects subjects by type and ID prefix."""

    after: CountCursor | None = None
    type: str = term(TextField(label=_("Type"), max_length=MAX_NAME))
    q: str = term(TextField(label=_("Search")))

    title = _("Subjects")
    unfiltered_title = _("All subjects")
    cursor_class = CountCursor


@dataclass(frozen=True, kw_only=True)
class AffectedFilter(LetterFilter):
    """Selects the subjects of matching letters. `unrecovered` leaves out those whose letters are all recovered."""

    after: CountCursor | None = None  # type: ignore[assignment]
    run: str = term(IdField(label=_("Run")))
    subject_type: str = term(TextField(label=_("Subject type"), max_length=MAX_NAME))
    unrecovered: str = term(ChoiceField({"yes": _("Yes")}, label=_("Still affected")))

    title = _("Affected subjects")
    unfiltered_title = _("All affected subjects")
    cursor_class = CountCursor
