"""The filter of the list of failure groups."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.core.labels import get_label
from deadletters.filters.base import NOBODY, NOTHING_NAMED, ListFilter, check_one_of, owner_words
from deadletters.filters.pagination import CountCursor, Cursor

GROUP_STATES = {
    "new": gettext_noop("that are new"),
    "ongoing": gettext_noop("that go on"),
    "regressed": gettext_noop("that came back"),
    "held": gettext_noop("that are held"),
    "fixed": gettext_noop("that are fixed in a build"),
    "resolved": gettext_noop("that are resolved"),
    "quiet": gettext_noop("that are quiet for now"),
}
GROUP_SORTS = {
    "last_seen": gettext_noop("the last seen first"),
    "first_seen": gettext_noop("the newest first"),
    "open": gettext_noop("the one with most open letters first"),
    "total": gettext_noop("the one with most letters first"),
    "rate": gettext_noop("the one with most deaths lately first"),
}
GROUPED_BY = {
    "fault": gettext_noop("fault"),
    "type": gettext_noop("message type"),
    "reason": gettext_noop("failure reason"),
    "destination": gettext_noop("destination"),
    "subject": gettext_noop("subject"),
    "stream": gettext_noop("stream"),
    "build": gettext_noop("build"),
}
TALLY_SORTS = ("last_seen", "open", "total")
"""Orders of letters that are put together by something else than their fault."""
_OF_FAULTS = ("state", "owner", "type")
_BY_TIME = ("last_seen", "first_seen")


@dataclass(frozen=True, kw_only=True)
class GroupFilter(ListFilter):
    """Which failure groups the list shows, and in which order; by count the place of a page is a CountCursor.

    by: what letters are put together by; only their fault makes groups, with all that those have.
    """

    state: str = ""
    owner: str = ""
    type: str = ""
    q: str = ""
    by: str = "fault"
    sort: str = "last_seen"

    NOUN = gettext_noop("Groups")
    ALL = gettext_noop("All groups")
    SAID = {
        "state": "%(value)s",
        "owner": gettext_noop("owned by %(value)s"),
        "type": gettext_noop("of type %(value)s"),
        "q": gettext_noop("with “%(value)s” in them"),
    }
    SHOWN = {"state": lambda value: _(GROUP_STATES[value]), "owner": owner_words}

    @classmethod
    def cursor(cls, text: str, values: Mapping[str, str]) -> Cursor | CountCursor:
        return (Cursor if values.get("sort", cls.sort) in _BY_TIME else CountCursor).parse(text)

    def __post_init__(self) -> None:
        check_one_of("state", self.state, GROUP_STATES)
        check_one_of("order", self.sort or "-", GROUP_SORTS)
        check_one_of("grouping", self.by or "-", GROUPED_BY)
        if self.is_of_faults:
            return
        check_one_of("order of these", self.sort, dict.fromkeys(TALLY_SORTS))
        for name in _OF_FAULTS:
            if getattr(self, name):
                raise BadFilter(
                    _("Only faults are filtered by %(name)s, not letters by %(by)s.")
                    % {"name": get_label(name), "by": _(GROUPED_BY[self.by])}
                )

    @property
    def is_of_faults(self) -> bool:
        return self.by == "fault"

    @property
    def is_unowned(self) -> bool:
        """Whether the filter asks for what nobody owns; `owner` is no name then."""
        return self.owner == NOBODY

    def words(self, names: Mapping[str, str] = NOTHING_NAMED) -> str:
        said = super().words(names) if self.is_of_faults else self._put_together()
        return said if self.sort == "last_seen" else ", ".join([said, _(GROUP_SORTS[self.sort])])

    def _put_together(self) -> str:
        said = _("Dead letters by %(by)s") % {"by": _(GROUPED_BY[self.by])}
        return _("%(said)s, with “%(text)s” in it") % {"said": said, "text": self.q} if self.q else said

    def layout(self) -> dict[str, str]:
        by = {} if self.is_of_faults else {"by": self.by}
        return by | ({} if self.sort == "last_seen" else {"sort": self.sort}) | super().layout()
