"""Tags of the pages: times, states, payload trees, tracebacks; all text is escaped, all secrets masked."""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from html import escape
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django import template
from django.conf import settings
from django.http import HttpRequest
from django.template.defaultfilters import stringfilter
from django.templatetags.static import static
from django.urls import get_script_prefix, get_urlconf, reverse
from django.utils.safestring import SafeString
from django.utils.text import Truncator
from django.utils.timezone import get_current_timezone, localtime
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop, ngettext

from deadletters.conf import conf
from deadletters.core import dates
from deadletters.core.charts import Sparkline
from deadletters.core.charts import sparkline as draw_sparkline
from deadletters.core.labels import format_time_unit, get_label
from deadletters.core.stored import retold
from deadletters.filters import SOURCES, STATUSES, reason_name
from deadletters.filters.base import ListFilter
from deadletters.models import DeadLetter, FailureGroup, GroupState, RecoveryStatus
from deadletters.operations.queries.detail import MessageDetail
from deadletters.parsing.tracebacks import ChainedException, Relation, split_traceback
from deadletters.templatetags import trees
from deadletters.templatetags.markup import fill
from queues.core.redaction import mask_text
from queues.core.text import escape_controls, truncate
from queues.models import Source

register = template.Library()

MAX_ERROR = 64_000
"""Characters of an error text that a page shows."""

MAX_NAME = 600
"""Characters of a message type, a build, a subject and other names that a page shows."""

MAX_LINKED = 1_000
"""Characters of a subject that an address holds."""

MAX_COUNTED = 10_000

NONE = UUID(int=0)
"""Stands for the id in an address that is looked up once for all."""
_STATES: Mapping[int, tuple[str, str]] = {
    RecoveryStatus.PENDING: ("open", gettext_noop("Open")),
    RecoveryStatus.RECOVERING: ("recovering", gettext_noop("Recovering")),
    RecoveryStatus.HELD: ("held", gettext_noop("Held")),
    RecoveryStatus.RECOVERED: ("recovered", gettext_noop("Recovered")),
    RecoveryStatus.PERMANENTLY_FAILED: ("given-up", gettext_noop("Given up")),
}
_SOURCES: Mapping[str, str] = {
    Source.INBOX: gettext_noop("Inbox"),
    Source.OUTBOX: gettext_noop("Outbox"),
    Source.PERSPECTIVE: gettext_noop("Perspectives"),
    Source.BROKER: gettext_noop("Broker"),
}
_CAUSES = {
    "attempts_exhausted": gettext_noop("It failed as often as it may."),
    "terminal": gettext_noop("Its handler said that it can never succeed."),
    "delay_cap": gettext_noop("It asked to wait more often than it may."),
    "worker_lost": gettext_noop("The process that ran it was lost, as often as it may be."),
    "no_handler": gettext_noop("No live worker handles its type."),
    "unreadable": gettext_noop("Its payload cannot be read."),
    "imported": gettext_noop("A broker had given up on it."),
    "operator": gettext_noop("A person moved it here."),
}
_STEPS = ((60, "s", 1), (3600, "min", 60), (86400, "h", 3600), (86400 * 60, "d", 86400))


@register.filter
def ago(moment: datetime, now: datetime) -> str:
    """Return how long ago, in the largest fitting unit; how far ahead for what is more than a minute off."""
    seconds = int((now - moment).total_seconds())
    if seconds < -60:
        return _("in %(span)s") % {"span": format_age(-seconds)}
    return _("%(span)s ago") % {"span": format_age(seconds)} if seconds > 0 else _("now")


def format_age(seconds: int) -> str:
    """Write a time in the largest unit that it fills."""
    for below, unit, size in _STEPS:
        if seconds < below:
            return format_time_unit(seconds // size, unit)
    return format_time_unit(f"{seconds // 86400:,}", "d")


@register.simple_tag
def relative_time(at: datetime | None, now: datetime) -> SafeString | str:
    """Render a time: relative, with the absolute one in UTC behind it."""
    if at is None:
        return "–"
    utc = at.astimezone(UTC).isoformat()
    # No digit has to be escaped, and a page of groups has 150 times.
    said = f'title="{utc[:10]} {utc[11:19]} UTC">{escape(ago(at, now))}'
    return SafeString(f'<time class="ago" datetime="{utc}" {said}</time>')


@register.simple_tag
def absolute_time(at: datetime) -> SafeString:
    """Render a time absolutely, in UTC until the viewer's zone is known."""
    utc = at.astimezone(UTC)
    return fill(
        '<time class="clock" datetime="{}" title="{} UTC">{} UTC</time>',
        utc.isoformat(),
        f"{utc:%Y-%m-%d %H:%M:%S.%f}",
        f"{utc:%Y-%m-%d %H:%M:%S}",
    )


@register.simple_tag
def status_chip(status: int) -> SafeString:
    """Render a recovery status as a chip with a shape, so that colour is never alone."""
    key, name = _STATES[status]
    return _state_chip(key, _(name))


@lru_cache(maxsize=128)
def _state_chip(key: str, name: str) -> SafeString:
    return fill('<span class="chip state-{}">{}{}</span>', key, icon(f"state-{key}"), name)


@register.simple_tag
@lru_cache(maxsize=128)
def icon(name: str) -> SafeString:
    """Render an icon of the sprite; it says nothing to a screen reader. A page of a list has three in each row."""
    sprite = static("deadletters/img/icons.svg")
    return fill('<svg class="icon" aria-hidden="true"><use href="{}#{}"></use></svg>', sprite, name)


@register.filter
def reason_code(number: int) -> str:
    """Return a failure reason as it is filtered by."""
    return reason_name(number)


register.filter("label", stringfilter(get_label))
register.filter("retold", stringfilter(retold))
register.filter("translated", stringfilter(_))


@register.filter
def cause_label(cause: str | None) -> str:
    """Say in a sentence why a letter is dead."""
    return _(_CAUSES[cause]) if cause in _CAUSES else _("Its source did not say why.")


@register.filter
def source_label(source: str) -> str:
    """Return a source table's name for people."""
    return _(_SOURCES[source]) if source in _SOURCES else source


_MODULE = re.compile(r"^(?:[A-Za-z_]\w*\.)+(?=[A-Z]\w*(?: \[[^\]\n]{1,40}\])?(?::|$))")


@register.filter
def without_module(line: str) -> str:
    """Return an error line without its type's module, which would fill a narrow column."""
    return _MODULE.sub("", line)


@register.filter
def masked(text: str | None) -> str:
    """Return a text with secrets masked, cut where it is longer than any that a page shows."""
    return mask_text(truncate(text or "", MAX_ERROR))


@register.filter
def display_name(text: str) -> str:
    """Return a name with secrets masked and control characters visible, cut where nobody sends one so long.

    One of blanks alone is in quotes: nothing of it could be seen, or clicked.
    """
    shown = mask_text(escape_controls(truncate(text, MAX_NAME)))
    return f'"{shown}"' if text.isspace() else shown


def shorten(text: str, limit: int) -> str:
    """Return at most so many characters of a text, as truncatechars does, which looks at each of them."""
    return text if len(text) <= limit and text.isascii() else Truncator(text).chars(limit)


@register.filter
def exception_chain(text: str | None) -> Sequence[ChainedException]:
    """Return an error text as the exceptions of its chain: messages, own frames, folded library frames."""
    return split_traceback(escape_controls(masked(text)), conf().in_app_paths)


_RELATIONS = {
    Relation.CAUSE: gettext_noop("Its direct cause"),
    Relation.CONTEXT: gettext_noop("It was raised while handling"),
    Relation.BEHIND: gettext_noop("Behind it"),
    Relation.MEMBER: gettext_noop("One of its group"),
}


@register.filter
def relation_label(relation: Relation) -> str:
    """Say what an exception has to do with the one before it."""
    return _(_RELATIONS[relation])


@register.simple_tag
def payload_tree(letter: DeadLetter) -> trees.Drawn:
    """Render the payload as a tree, with the places of what is masked in it."""
    return trees.draw(letter.envelope, "event_data")


@register.simple_tag
def metadata_tree(letter: DeadLetter | MessageDetail) -> SafeString:
    """Render the metadata, headers among them, as a tree."""
    return trees.render(letter.metadata)


@register.simple_tag
def detail_tree(structure: str) -> SafeString:
    """Render the detail in a failure's structure as a tree."""
    return trees.render(structure, "detail")


@register.filter
def has_detail(structure: str | None) -> bool:
    """Say whether a failure's structure holds detail beside its subjects."""
    return '"detail":' in (structure or "")


@register.filter
def masked_header_pointers(letter: DeadLetter) -> Sequence[str]:
    """Return the names of the headers of which something is masked, as JSON pointers."""
    return trees.masked_headers(letter.metadata)


@register.filter
def masked_headers(letter: DeadLetter | MessageDetail) -> Sequence[tuple[str, str]]:
    """Return the message's headers, masked."""
    return trees.headers(letter.metadata)


@register.simple_tag
def filter_query(filters: ListFilter, **changes: Any) -> str:
    """Return the filter as a query string with changes."""
    return filters.query(**{name: str(value) for name, value in changes.items()})


@register.simple_tag
def group_status_chip(group: FailureGroup) -> SafeString:
    """Render the state of a group's triage as a chip with a shape."""
    known = GroupState(group.state)
    name = _("Fixed") if known is GroupState.FIXED else known.label
    return fill('<span class="chip group-{}">{}{}</span>', known.value, icon(f"group-{known.value}"), name)


@register.filter
def group_title(group: FailureGroup) -> str:
    """Return what a group is called; one that is not named yet by its sample."""
    return mask_text(group.title or group.sample_line or "") or _("A fault without a text")


@register.simple_tag
def mute_label(row: DeadLetter | FailureGroup, now: datetime) -> str:
    """Say until when a letter or a group is quiet; empty when it is not."""
    until = row.muted_until
    said = []
    if until is not None and until > now:
        said.append(_("until %(time)s") % {"time": dates.format_with_utc(until, get_current_timezone())})
    if row.muted_until_generation:
        said.append(_("until build %(build)s") % {"build": row.muted_until_generation})
    if isinstance(row, FailureGroup) and (n := row.muted_until_count):
        said.append(ngettext("until %(n)s letter", "until %(n)s letters", n) % {"n": f"{n:,}"})
    return ", ".join(said)


@register.simple_tag
def sparkline(hours: Sequence[int], now: datetime) -> Sparkline:
    """Draw deaths by hour, the present hour last."""
    return draw_sparkline(hours, width=96, height=24, ends_at=start_of_hour(now))


def start_of_hour(now: datetime) -> datetime:
    """Return when the present hour began, as deaths are counted by hours; in the viewer's zone."""
    return _hour_in(get_current_timezone(), now)


@lru_cache(maxsize=8)
def _hour_in(zone: tzinfo, now: datetime) -> datetime:
    """Return the hour that each small chart of a page ends at: seventy ask for it."""
    return localtime(now.replace(minute=0, second=0, microsecond=0), zone)


def object_url(name: str, identity: UUID) -> str:
    """Return an address of a letter or a group by its id: looking up each that a list has takes longer than its row."""
    return _looked_up(name, NONE, *_where()).replace(str(NONE), str(identity))


def _where() -> tuple[str, Any]:
    """Return what an address depends on besides its name: where the host is, and which URLs a request has."""
    return get_script_prefix(), get_urlconf() or settings.ROOT_URLCONF


@lru_cache(maxsize=64)
def _looked_up(name: str, identity: UUID | None, _prefix: str, _urls: Any) -> str:
    return reverse(f"deadletters:{name}", args=[] if identity is None else [identity])


@register.filter
def status_counts(numbers: Mapping[int, int]) -> Sequence[tuple[str, int, int]]:
    """Return (name as filters write it, status, count) of every recovery status."""
    return [(name, status, numbers.get(status, 0)) for name, status in STATUSES.items()]


@register.filter
def source_slug(source: str) -> str:
    """Return a source's name as addresses write it."""
    return next((name for name, table in SOURCES.items() if table == source), source)


@register.filter
def capped(number: int) -> str:
    """Write a count that is counted up to 10,000 and one more."""
    return "10,000+" if number > MAX_COUNTED else f"{number:,}"


@register.filter
def thousands(number: int) -> str:
    """Write a count in groups of three digits."""
    return f"{number:,}"


_SORTS = {
    "last_seen": gettext_noop("last seen"),
    "first_seen": gettext_noop("newest"),
    "open": gettext_noop("most open"),
    "total": gettext_noop("most letters"),
    "rate": gettext_noop("most deaths lately"),
}


@register.filter
def sort_label(name: str) -> str:
    """Return the name of an order for people."""
    return _(_SORTS.get(name, name))


_DECISIONS = {
    "hold": gettext_noop("Hold"),
    "release": gettext_noop("Release"),
    "give_up": gettext_noop("Give up"),
    "reopen": gettext_noop("Open again"),
}


@register.filter
def decision_label(name: str) -> str:
    """Return the name of a decision about a letter for people."""
    return _(_DECISIONS.get(name, name))


@register.simple_tag
def subject_query(kind: str, identity: str, after: object = "") -> str:
    """Return the query string of a subject's page."""
    page = {"after": str(after)} if after else {}
    return urlencode({"type": kind, "id": identity, **page})


@register.simple_tag
def subject_link(kind: str, identity: str) -> SafeString:
    """Render a subject as a link to its page."""
    shown = fill("<span>{}</span> {}", display_name(kind), display_name(identity))
    if len(kind) + len(identity) > MAX_LINKED:
        return fill('<span class="subject">{}</span>', shown)
    address = f"{_looked_up('subject_detail', None, *_where())}?{subject_query(kind, identity)}"
    return fill('<a class="subject" href="{}">{}</a>', address, shown)


@register.simple_tag
def web_link(text: str) -> SafeString | str:
    """Render a web address as a link, and any other text as text."""
    shown = mask_text(text)
    if not re.match(r"https?://[^\s]+$", text, re.IGNORECASE) or shown != text:
        return shown
    return fill('<a href="{}" rel="noopener noreferrer" target="_blank">{}</a>', text, text)


@register.simple_tag
def nav_section(request: HttpRequest) -> str:
    """Return the navigation entry to highlight: the first path segment below the dashboard's root."""
    segment = request.path.removeprefix(reverse("deadletters:overview")).partition("/")[0]
    return {"": "overview", "subject": "subjects"}.get(segment, segment)
