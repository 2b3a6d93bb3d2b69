"""The filters of the list of recovery runs, and of the letters of one run."""

from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.core.labels import get_label
from deadletters.filters.base import ListFilter, check_one_of, uuid_of
from deadletters.filters.pagination import Cursor, PlaceCursor

RUN_STATES = {
    "freezing": gettext_noop("that collect their letters"),
    "ready": gettext_noop("that wait for their start"),
    "running": gettext_noop("that run"),
    "paused": gettext_noop("that are paused"),
    "stopped": gettext_noop("that were stopped"),
    "finished": gettext_noop("that are finished"),
}
RUN_KINDS = {
    "person": gettext_noop("begun by a person"),
    "schedule": gettext_noop("begun by the schedule"),
    "replay": gettext_noop("begun for a new build"),
}
ITEM_STATES = (
    *("waiting", "sent", "recovered", "failed_again"),
    *("failed_differently", "skipped", "no_answer"),
)


@dataclass(frozen=True, kw_only=True)
class RunFilter(ListFilter):
    """Which recovery runs the list shows, the newest first."""

    after: Cursor | None = None
    state: str = ""
    kind: str = ""
    actor: str = ""
    group: str = ""
    generation: str = ""

    NOUN = gettext_noop("Recovery runs")
    ALL = gettext_noop("All recovery runs")
    SAID = {
        "state": "%(value)s",
        "kind": "%(value)s",
        "actor": gettext_noop("of %(value)s"),
        "group": gettext_noop("on group %(value)s"),
        "generation": gettext_noop("on build %(value)s"),
    }
    SYNONYMS = {"build": "generation"}
    SHOWN = {"state": lambda value: _(RUN_STATES[value]), "kind": lambda value: _(RUN_KINDS[value])}

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> Cursor:
        return Cursor.parse(text)

    def __post_init__(self) -> None:
        check_one_of("state", self.state, RUN_STATES)
        check_one_of("kind", self.kind, RUN_KINDS)
        if self.group and self.group_id is None:
            raise BadFilter(_("A group is named by its id, 32 hexadecimal digits with or without hyphens."))

    @property
    def group_id(self) -> UUID | None:
        return uuid_of(self.group)


@dataclass(frozen=True, kw_only=True)
class ItemFilter(ListFilter):
    """Which letters of a run are shown."""

    after: PlaceCursor | None = None
    state: str = ""

    NOUN = gettext_noop("Letters of the run")
    ALL = gettext_noop("All letters of the run")
    SAID = {"state": gettext_noop("that are %(value)s")}
    SHOWN = {"state": get_label}

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> PlaceCursor:
        return PlaceCursor.parse(text)

    def __post_init__(self) -> None:
        check_one_of("state", self.state, dict.fromkeys(ITEM_STATES))
