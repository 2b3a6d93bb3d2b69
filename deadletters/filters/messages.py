"""The filters of the lists of live messages, one for each source, and of the streams that are held."""

from collections.abc import Mapping
from dataclasses import dataclass
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.core.labels import get_label
from deadletters.filters.base import ListFilter, check_one_of, uuid_of
from deadletters.filters.pagination import NumberedCursor, StreamCursor

LIVE_STATES = {
    "in_flight": gettext_noop("in flight"),
    "waiting": gettext_noop("waiting"),
    "delayed": gettext_noop("delayed"),
    "stopped": gettext_noop("stopped by a person"),
    "held": gettext_noop("behind a dead letter"),
    "paused": gettext_noop("paused"),
}


@dataclass(frozen=True, kw_only=True)
class LiveFilter(ListFilter):
    """Which messages of a source the list shows, those that are due first first; `q` is a message's id."""

    after: NumberedCursor | None = None
    state: str = ""
    stream: str = ""
    q: str = ""

    NOUN = gettext_noop("Messages")
    ALL = gettext_noop("All messages")
    SAID = {
        "state": gettext_noop("that are %(value)s"),
        "stream": gettext_noop("of stream %(value)s"),
        "q": gettext_noop("with the id %(value)s"),
    }
    SHOWN = {"state": lambda value: _(LIVE_STATES[value])}

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> NumberedCursor:
        return NumberedCursor.parse(text)

    def __post_init__(self) -> None:
        check_one_of("state", self.state, LIVE_STATES)
        for name, text, identity in (("message", self.q, self.message_id), ("stream", self.stream, self.stream_id)):
            if text and identity is None:
                raise BadFilter(
                    _("A %(thing)s is found by its id, 32 hexadecimal digits with or without hyphens.")
                    % {"thing": get_label(name)}
                )

    @property
    def message_id(self) -> UUID | None:
        return uuid_of(self.q)

    @property
    def stream_id(self) -> UUID | None:
        return uuid_of(self.stream)


@dataclass(frozen=True, kw_only=True)
class InboxFilter(LiveFilter):
    """Messages of the inbox."""

    type: str = ""

    SAID = {"type": gettext_noop("of type %(value)s"), **LiveFilter.SAID}


@dataclass(frozen=True, kw_only=True)
class OutboxFilter(LiveFilter):
    """Messages of the outbox."""

    type: str = ""
    destination: str = ""

    SAID = {"type": gettext_noop("of type %(value)s"), "destination": gettext_noop("to %(value)s"), **LiveFilter.SAID}


@dataclass(frozen=True, kw_only=True)
class PerspectiveFilter(LiveFilter):
    """Events that perspectives have still to apply."""

    perspective: str = ""

    NOUN = gettext_noop("Events")
    ALL = gettext_noop("All events")
    SAID = {"perspective": gettext_noop("for the perspective %(value)s"), **LiveFilter.SAID}


@dataclass(frozen=True, kw_only=True)
class StreamFilter(ListFilter):
    """Which streams the list of held ones shows."""

    after: StreamCursor | None = None
    stream: str = ""

    NOUN = gettext_noop("Held streams")
    ALL = gettext_noop("All held streams")
    SAID = {"stream": gettext_noop("with the id %(value)s")}

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> StreamCursor:
        return StreamCursor.parse(text)

    def __post_init__(self) -> None:
        if self.stream and self.stream_id is None:
            raise BadFilter(_("A stream is found by its id, 32 hexadecimal digits with or without hyphens."))

    @property
    def stream_id(self) -> UUID | None:
        return uuid_of(self.stream)
