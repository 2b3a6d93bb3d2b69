"""The filter of the list of dead letters."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from difflib import get_close_matches
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.core.labels import get_label
from deadletters.filters.base import (
    NOBODY,
    ListFilter,
    check_one_of,
    owner_words,
    uuid_of,
)
from deadletters.filters.fields import moment_of, time_words
from deadletters.filters.pagination import Cursor
from queues.core.outcomes import Cause, FailureReason

STATUSES = {"open": 0, "recovering": 1, "held": 2, "recovered": 3, "given_up": 4}
SOURCES = {
    "inbox": "wh_inbox",
    "outbox": "wh_outbox",
    "perspectives": "wh_perspective_events",
    "broker": "broker",
}
OTHER_SOURCES = "other"
"""The source of letters that come from none of `SOURCES`: another program may have written any."""
AGAIN = {"yes": gettext_noop("that died again after a recovery")}
DISPOSITIONS = {"none": 0, "retry_now": 1, "hold": 2, "give_up": 3}
CAUSES = {cause.value: cause for cause in Cause}

MIN_PAYLOAD = 3
"""Characters of a text that is looked for in payloads."""

_DECIDED = {
    "none": gettext_noop("not decided about by a person"),
    "retry_now": gettext_noop("to be retried now"),
    "hold": gettext_noop("held by a person"),
    "give_up": gettext_noop("given up by a person"),
}
_NUMBER = re.compile(r"-?[0-9]{1,9}")
_FINGERPRINT = re.compile(r"[0-9a-f]{16}")


def _source_words(source: str) -> str:
    if source == OTHER_SOURCES:
        return _("other sources")
    return get_label(source) if source in SOURCES else source


@dataclass(frozen=True, kw_only=True)
class LetterFilter(ListFilter):
    """Which dead letters the list shows.

    A subject is written type:id and ends its type at the first colon: an id may hold colons, a type may not.
    A source is one of SOURCES, "other", or what another program calls its own.
    """

    after: Cursor | None = None
    type: str = ""
    reason: str = ""
    cause: str = ""
    status: str = ""
    again: str = ""
    disposition: str = ""
    owner: str = ""
    source: str = ""
    destination: str = ""
    perspective: str = ""
    stream: str = ""
    subject: str = ""
    group: str = ""
    fingerprint: str = ""
    generation: str = ""
    payload: str = ""
    q: str = ""
    since: str = ""
    until: str = ""

    NOUN = gettext_noop("Dead letters")
    ALL = gettext_noop("All dead letters")
    SYNONYMS = {"state": "status", "build": "generation", "decision": "disposition"}
    WORDS = ("status", "again", "disposition", "reason", "cause")
    SAID = {
        "status": gettext_noop("in state %(value)s"),
        "again": "%(value)s",
        "disposition": "%(value)s",
        "owner": gettext_noop("owned by %(value)s"),
        "type": gettext_noop("type %(value)s"),
        "reason": gettext_noop("reason %(value)s"),
        "cause": gettext_noop("cause %(value)s"),
        "source": gettext_noop("from the %(value)s"),
        "destination": gettext_noop("to %(value)s"),
        "perspective": gettext_noop("of perspective %(value)s"),
        "stream": gettext_noop("of stream %(value)s"),
        "subject": gettext_noop("about %(value)s"),
        "group": gettext_noop("of group %(value)s"),
        "fingerprint": gettext_noop("with fingerprint %(value)s"),
        "generation": gettext_noop("that died on build %(value)s"),
        "payload": gettext_noop("with “%(value)s” in their payload"),
        "q": gettext_noop("with “%(value)s” in them"),
        "since": gettext_noop("since %(value)s"),
        "until": gettext_noop("until %(value)s"),
    }
    SHOWN = {
        "status": get_label,
        "again": lambda value: _(AGAIN[value]),
        "disposition": lambda value: _(_DECIDED[value]),
        "owner": owner_words,
        "reason": get_label,
        "cause": get_label,
        "source": _source_words,
        "since": time_words,
        "until": time_words,
    }

    @classmethod
    def cursor(cls, text: str, _values: Mapping[str, str]) -> Cursor:
        return Cursor.parse(text)

    def __post_init__(self) -> None:
        check_one_of("status", self.status, STATUSES)
        check_one_of("again", self.again, AGAIN)
        if self.source not in SOURCES and self.source in SOURCES.values():
            raise BadFilter(
                _("“%(source)s” is called %(name)s here.") % {"source": self.source, "name": _named(self.source)}
            )
        check_one_of("cause", self.cause, CAUSES)
        check_one_of("disposition", self.disposition, DISPOSITIONS)
        if self.reason and self.reason_number is None:
            close = get_close_matches(self.reason, _REASONS, n=1) or [_reason_name(FailureReason.VALIDATION_ERROR)]
            raise BadFilter(
                _("“%(reason)s” is no failure reason; try %(meant)s.") % {"reason": self.reason, "meant": close[0]}
            )
        if self.subject and ":" not in self.subject:
            raise BadFilter(_("A subject is written type:id, for example order:42."))
        for name, identity in (("group", self.group_id), ("stream", self.stream_id)):
            if getattr(self, name) and identity is None:
                raise BadFilter(
                    _("A %(thing)s is named by its id, 32 hexadecimal digits with or without hyphens.")
                    % {"thing": get_label(name)}
                )
        if self.fingerprint and not _FINGERPRINT.fullmatch(self.fingerprint):
            raise BadFilter(_("A fingerprint has 16 characters: digits and a to f."))
        if self.payload and len(self.payload) < MIN_PAYLOAD:
            raise BadFilter(
                _("What is looked for in payloads has at least %(least)s characters.") % {"least": MIN_PAYLOAD}
            )
        for name in ("since", "until"):
            moment_of(name, getattr(self, name), datetime(2000, 1, 1, tzinfo=UTC))

    @property
    def reason_number(self) -> int | None:
        """The number of the reason, which is written by its name where it has one."""
        is_unnamed = _NUMBER.fullmatch(self.reason) and reason_name(int(self.reason)) == self.reason
        return int(self.reason) if is_unnamed else _REASONS.get(self.reason)

    @property
    def is_of_other_sources(self) -> bool:
        return self.source == OTHER_SOURCES

    @property
    def source_table(self) -> str | None:
        """The source of the letters, as they name it; None = of any, or of all others than the known ones."""
        return None if self.is_of_other_sources else SOURCES.get(self.source, self.source) or None

    @property
    def disposition_number(self) -> int | None:
        return DISPOSITIONS.get(self.disposition)

    @property
    def is_unowned(self) -> bool:
        """Whether the filter asks for what nobody owns; `owner` is no name then."""
        return self.owner == NOBODY

    @property
    def subject_pair(self) -> tuple[str, str] | None:
        kind, colon, identity = self.subject.partition(":")
        return (kind, identity) if colon else None

    @property
    def group_id(self) -> UUID | None:
        return uuid_of(self.group)

    @property
    def stream_id(self) -> UUID | None:
        return uuid_of(self.stream)

    @property
    def exact_id(self) -> UUID | None:
        """The id that the text is, if it is one."""
        return uuid_of(self.q)

    def times(self, now: datetime) -> tuple[datetime | None, datetime | None]:
        """Return since and until as times; "24h" counts back from `now`."""
        return moment_of("since", self.since, now), moment_of("until", self.until, now)


def _named(source_table: str) -> str:
    return next(name for name, table in SOURCES.items() if table == source_table)


def reason_name(number: int) -> str:
    """Return a failure reason's name as filters write it; an unknown number stays a number."""
    try:
        return _reason_name(FailureReason(number))
    except ValueError:
        return str(number)


def _reason_name(reason: FailureReason) -> str:
    return reason.name.lower()


_REASONS = {_reason_name(reason): int(reason) for reason in FailureReason}
