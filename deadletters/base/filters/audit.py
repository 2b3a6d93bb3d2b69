"""Filter for the audit log."""

from dataclasses import dataclass
from uuid import UUID

from django.utils.translation import gettext_lazy as _

from deadletters.base.filters.base import TimeRangeFilter, term
from deadletters.base.filters.fields import ChoiceField, IdField, TextField, parse_uuid
from deadletters.base.filters.pagination import NumberedCursor

TARGETS = {
    "letter": _("Dead letter"),
    "group": _("Group"),
    "run": _("Recovery run"),
    "message": _("Queued message"),
    "other": _("Other"),  # Pauses, destinations, policies, saved views and list exports.
}


@dataclass(frozen=True, kw_only=True)
class AuditFilter(TimeRangeFilter):
    """Selects entries of the audit log.

    `target` selects the type of object that an action affected. `q` is either the ID of such an object, or text to find
    in the entry's comment.
    """

    after: NumberedCursor | None = None
    actor: str = term(TextField(label=_("User")))
    action: str = term(TextField(label=_("Action")))
    target: str = term(ChoiceField(TARGETS, label=_("Target")))
    letter: str = term(IdField(label=_("Dead letter")))
    group: str = term(IdField(label=_("Group")))
    run: str = term(IdField(label=_("Recovery run")))
    message: str = term(IdField(label=_("Message")))
    q: str = term(TextField(label=_("Comment or ID")))

    title = _("Audit log")
    unfiltered_title = _("Audit log")
    cursor_class = NumberedCursor

    @property
    def exact_id(self) -> UUID | None:
        """The search text as a UUID, or None if it is ordinary text."""
        return parse_uuid(self.q)
