"""The filter of the audit: which things that people did."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.core.labels import get_label
from deadletters.filters.base import ListFilter, check_one_of, uuid_of
from deadletters.filters.fields import moment_of, time_words
from deadletters.filters.pagination import NumberedCursor

TARGETS = {
    "letter": gettext_noop("to a dead letter"),
    "group": gettext_noop("to a group"),
    "run": gettext_noop("to a recovery run"),
    "message": gettext_noop("to a live message"),
    "other": gettext_noop("to none of these"),
}
"""What was acted on; `other`: a pause, a destination, a policy, a list that was exported."""

IDS = ("letter", "group", "run", "message")


@dataclass(frozen=True, kw_only=True)
class ActionFilter(ListFilter):
    """Which operator actions the audit shows, the newest first; `q`: an id of anything, or text of the reason."""

    after: NumberedCursor | None = None
    actor: str = ""
    action: str = ""
    target: str = ""
    letter: str = ""
    group: str = ""
    run: str = ""
    message: str = ""
    q: str = ""
    since: str = ""
    until: str = ""

    NOUN = gettext_noop("Actions")
    ALL = gettext_noop("All actions")
    SAID = {
        "actor": gettext_noop("of %(value)s"),
        "action": gettext_noop("named %(value)s"),
        "target": "%(value)s",
        "letter": gettext_noop("on letter %(value)s"),
        "group": gettext_noop("on group %(value)s"),
        "run": gettext_noop("on run %(value)s"),
        "message": gettext_noop("on message %(value)s"),
        "q": gettext_noop("with “%(value)s” in their reason"),
        "since": gettext_noop("since %(value)s"),
        "until": gettext_noop("until %(value)s"),
    }
    SHOWN = {
        "action": get_label,
        "target": lambda value: _(TARGETS[value]),
        "since": time_words,
        "until": time_words,
    }

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> NumberedCursor:
        return NumberedCursor.parse(text)

    def __post_init__(self) -> None:
        check_one_of("target", self.target, TARGETS)
        for name in IDS:
            if getattr(self, name) and self.id_of(name) is None:
                raise BadFilter(
                    _("A %(thing)s is named by its id, 32 hexadecimal digits with or without hyphens.")
                    % {"thing": get_label(name)}
                )
        self.times(datetime(2000, 1, 1, tzinfo=UTC))

    def id_of(self, name: str) -> UUID | None:
        """Return the id that the filter has for one of IDS."""
        return uuid_of(getattr(self, name))

    @property
    def exact_id(self) -> UUID | None:
        """The id that the text is, if it is one."""
        return uuid_of(self.q)

    def times(self, now: datetime) -> tuple[datetime | None, datetime | None]:
        """Return since and until as times; "24h" counts back from `now`."""
        return moment_of("since", self.since, now), moment_of("until", self.until, now)
