"""The rows of the list of letters.

A page has fifty, of thirty values each. A template takes as long for each value as Python for a cell, so rows are drawn
here; what many of them have in common is drawn once.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, partial
from urllib.parse import urlencode
from uuid import UUID

from django import template
from django.template import RequestContext
from django.template.defaulttags import CsrfTokenNode
from django.urls import reverse
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.labels import display_name, get_label
from deadletters.filters import MAX_TEXT, SOURCES, LetterFilter
from deadletters.filters.letters import OTHER_SOURCES
from deadletters.letters.queries.counts import RECOVERABLE_STATUSES
from deadletters.letters.queries.rows import LetterRow
from deadletters.letters.services import get_decision_token
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.policies.rules import available_actions
from deadletters.templatetags.deadletters import (
    ago,
    decision_label,
    icon,
    masked,
    object_url,
    reason_code,
    relative_time,
    shorten,
    source_label,
    status_chip,
    subject_link,
    without_module,
)
from deadletters.templatetags.markup import fill, fill_each, row_said
from deadletters.web.common.session import NO_CHANGES, RecentlyChanged

register = template.Library()

NONE = UUID(int=0)
"""A placeholder id in URLs that are reversed once per page."""

DIED_OFTEN = 3
"""Deaths from which on a letter is marked in red."""
MAX_OWNER = 200
"""Characters of an owner that an address holds."""

_NONE = str(NONE)
_KIND = "\x00kind"
"""Stands for the type of a letter in what is drawn once for many; a page shows no NUL."""
_EMPTY = SafeString("")
_APART = SafeString(' hx-swap-oob="true"')
_NOTHING = SafeString('<span class="quiet nothing">–</span>')
_SOURCE_NAMES = {table: name for name, table in SOURCES.items()}
_DECIDED = {
    Disposition.RETRY_NOW: gettext_noop("retry now"),
    Disposition.HOLD_INDEFINITELY: gettext_noop("held by a person"),
    Disposition.MARK_PERMANENTLY_FAILED: gettext_noop("by a person"),
}
_DECIDED_IN_FLIGHT = {
    Disposition.RETRY_NOW: gettext_noop("then retry"),
    Disposition.HOLD_INDEFINITELY: gettext_noop("then hold"),
    Disposition.MARK_PERMANENTLY_FAILED: gettext_noop("then give up"),
}


@dataclass(frozen=True, kw_only=True)
class RowWords:
    """What all rows of a list have in common.

    `within`: as the letters' pages know the list; `page`, `act`, `again`: addresses, of the letter NONE; `token`: what
    the forms of rows prove themselves with. `has_acts`: rows have a cell for them, `may_act`: and something in it.
    `apart`: marks rows that go to their places by themselves. `said`: what happened to the only row just now; `stay`:
    to which of several. `why`, `comes_from`, `goes_to`, `verbs`: what many rows have in common, each drawn once; the
    verbs for a letter of the type _KIND.
    """

    within: str
    page: str
    act: str
    again: str
    may_pick: bool
    has_acts: bool
    may_act: bool
    token: str
    apart: SafeString
    said: str
    went_wrong: bool
    stay: RecentlyChanged
    why: Callable[[int], SafeString]
    comes_from: Callable[[str], SafeString]
    goes_to: Callable[[str | None, str | None], SafeString]
    verbs: Callable[[int, int], SafeString]
    narrowed: Callable[[str, str], str]
    pick: str = field(default_factory=lambda: _("Pick"))
    owner: str = field(default_factory=lambda: _("Owner"))
    attempts: str = field(default_factory=lambda: _("Attempts"))
    no_reason: str = field(default_factory=lambda: _("no reason recorded"))
    empty_reason: str = field(default_factory=lambda: _("empty reason"))


@register.simple_tag(takes_context=True)
def row_words(context: RequestContext) -> RowWords:
    """Return what the rows of the list have in common that the page shows."""
    shown = context.get("filters")
    filters = shown if isinstance(shown, LetterFilter) else LetterFilter()
    letters = reverse("deadletters:letter_list")
    may = context["perms"]["deadletters"]
    has_verbs, has_acts = may["recover"] or may["triage"], bool(context.get("acting"))
    narrowed = cache(lambda name, value: f"{letters}?{filters.query(**{name: value})}")
    return RowWords(
        within=f"?{urlencode({'in': filters.query()})}" if filters is shown else "",
        page=object_url("letter_detail", NONE),
        act=object_url("letter_row_action", NONE),
        again=object_url("letter_row", NONE) if context.get("watched") else "",
        may_pick=bool(context.get("picking")) and has_verbs,
        has_acts=has_acts,
        may_act=has_acts and has_verbs,
        token=CsrfTokenNode().render(context) if has_acts and has_verbs else "",
        apart=_APART if context.get("apart") else _EMPTY,
        said=context.get("said") or "",
        went_wrong=bool(context.get("went_wrong")),
        stay=context.get("stay") or NO_CHANGES,
        why=cache(partial(_why, narrowed)),
        comes_from=cache(partial(_comes_from, narrowed)),
        goes_to=cache(_goes_to),
        verbs=cache(partial(_verbs, may_recover=may["recover"], may_triage=may["triage"])),
        narrowed=narrowed,
    )


_ROW = """
<tr data-row id="row-{id}"{apart}{watch}>
  <td class="state-cell">{pick}{state}</td>
  <td class="what">
    <a href="{page}{within}" title="{kind}">{kind}</a>
    {error}
    {said}
  </td>
  <td class="about">{about}</td>
  <td class="why">{why}
    <span class="from">{comes_from}{goes_to}</span></td>
  <td class="owner" data-caption="{owner_name}">{owner}</td>
  <td class="number" data-caption="{attempts_name}">{attempts}</td>
  <td class="number died">{died}</td>
  {acts}
</tr>
"""


@register.simple_tag
def letter_row(row: LetterRow, words: RowWords, now: datetime) -> SafeString:
    """Draw the row of a letter."""
    letter = row.letter
    identity, kind = SafeString(letter.dead_letter_id), fill("{}", display_name(letter.message_type))
    return fill(
        _ROW,
        id=identity,
        apart=words.apart,
        watch=_watch(letter, words),
        pick=_pick(letter, kind, words, now) if words.may_pick else _EMPTY,
        state=_state(letter),
        page=words.page.replace(_NONE, identity),
        within=words.within,
        kind=kind,
        error=_error(letter, words),
        said=_said(letter, words),
        about=_about(row),
        why=words.why(letter.failure_reason),
        comes_from=words.comes_from(letter.source_table),
        goes_to=words.goes_to(letter.destination, letter.perspective_name),
        owner=_owner(letter, words),
        owner_name=words.owner,
        attempts_name=words.attempts,
        attempts=_attempts(letter),
        died=relative_time(letter.dead_lettered_at, now),
        acts=_acts(letter, kind, words) if words.has_acts else _EMPTY,
    )


def _watch(letter: DeadLetter, words: RowWords) -> SafeString:
    """Have a row ask again for as long as its letter recovers."""
    if not words.again or letter.recovery_status != RecoveryStatus.RECOVERING:
        return _EMPTY
    address = words.again.replace(_NONE, str(letter.dead_letter_id))
    return fill(_WATCH, address, letter.row_version)


_WATCH = ' hx-get="{}?seen={}" hx-trigger="every 2s" hx-swap="outerHTML" data-poll'
_PICK = (
    '<input type="checkbox" name="letter" value="{}" form="pick" class="pick" data-state="{}" aria-label="{} {}, {}">'
)


def _pick(letter: DeadLetter, kind: SafeString, words: RowWords, now: datetime) -> SafeString:
    died = ago(letter.dead_lettered_at, now)
    return fill(_PICK, letter.dead_letter_id, letter.recovery_status, words.pick, kind, died)


def _state(letter: DeadLetter) -> SafeString:
    chip, decision = status_chip(letter.recovery_status), _decided(letter)
    return fill('{}<span class="decided">{}</span>', chip, decision) if decision else chip


def _decided(letter: DeadLetter) -> str:
    """Say what was decided about a letter, where its state does not say it; empty where nothing was."""
    disposition = Disposition(letter.operator_disposition)
    if disposition is Disposition.NONE or letter.recovery_status == RecoveryStatus.RECOVERED:
        return ""
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        return _(_DECIDED_IN_FLIGHT[disposition])
    if letter.held_by_group is not None:
        return _("with its group")
    return _("by a person") if letter.recovery_status == RecoveryStatus.HELD else _(_DECIDED[disposition])


def _error(letter: DeadLetter, words: RowWords) -> SafeString:
    if not letter.error_line:
        said = words.no_reason if letter.error_line is None else words.empty_reason
        return fill('<span class="error-line none">{}</span>', said)
    line = masked(letter.error_line)
    return fill('<span class="error-line" title="{}">{}</span>', line, without_module(line))


def _said(letter: DeadLetter, words: RowWords) -> SafeString:
    if words.said:
        return row_said(words.said, went_wrong=words.went_wrong)
    if letter.dead_letter_id in words.stay.ids:
        return row_said(words.stay.message, went_wrong=words.stay.is_error, is_new=False)
    return _EMPTY


def _about(row: LetterRow) -> SafeString:
    if row.subject is None:
        return _NOTHING
    link = subject_link(row.subject.type, row.subject.id)
    return fill('{} <span class="quiet">+{}</span>', link, row.more_subjects) if row.more_subjects else link


def _why(narrowed: Callable[[str, str], str], number: int) -> SafeString:
    """Draw the reason of letters."""
    why = reason_code(number)
    return fill('<a class="chip reason" href="{}">{}</a>', narrowed("reason", why), get_label(why))


def _comes_from(narrowed: Callable[[str, str], str], source: str) -> SafeString:
    return fill('<a href="{}">{}</a>', narrowed("source", _source_key(source)), display_name(source_label(source)))


def _goes_to(destination: str | None, perspective: str | None) -> SafeString:
    """Draw where letters were to go."""
    if destination:
        return fill(" <span>→ {}</span>", display_name(destination))
    return fill(" <span>{}</span>", display_name(perspective)) if perspective else _EMPTY


def _source_key(source: str) -> str:
    """Return a source table's name as it is filtered by: that of another program by its own, where a filter may be."""
    is_name = bool(source) and source == source.strip() and len(source) <= MAX_TEXT
    return _SOURCE_NAMES.get(source, source if is_name else OTHER_SOURCES)


def _owner(letter: DeadLetter, words: RowWords) -> SafeString:
    if not letter.owner:
        return _NOTHING
    address = words.narrowed("owner", shorten(letter.owner, MAX_OWNER))
    return fill('<a href="{}">{}</a>', address, display_name(letter.owner))


def _attempts(letter: DeadLetter) -> SafeString:
    """Say how often a letter's message ran and died; in amber once it died again, in red once it died often."""
    if letter.occurrence_count < 2:
        return SafeString(letter.attempts_when_dlq)
    kind, mark = "often" if letter.occurrence_count >= DIED_OFTEN else "again", icon("group-regressed")
    chip = '{} <span class="chip deaths-{}">{}{}</span>'
    return fill(chip, letter.attempts_when_dlq, kind, mark, _("died %(n)s×") % {"n": f"{letter.occurrence_count:,}"})


_ACTS = """<td class="acts"><form method="post" action="{act}" hx-post="{act}" hx-target="closest tr"
      hx-swap="outerHTML" hx-disabled-elt="find button">
    {token}<input type="hidden" name="death" value="{death}"><input type="hidden" name="version" value="{version}">
    <input type="hidden" name="status" value="{status}"><input type="hidden" name="decided" value="{decided}">
    {verbs}
  </form></td>"""


def _acts(letter: DeadLetter, kind: str, words: RowWords) -> SafeString:
    """Draw the form with which a letter is recovered or decided about in its row."""
    if not words.may_act:
        return SafeString('<td class="acts"></td>')
    return fill(
        _ACTS,
        act=words.act.replace(_NONE, str(letter.dead_letter_id)),
        token=words.token,
        death=letter.occurrence_count,
        version=letter.edited_version or 1,
        status=letter.recovery_status,
        decided=get_decision_token(letter),
        verbs=SafeString(words.verbs(letter.recovery_status, letter.operator_disposition).replace(_KIND, kind)),
    )


_RECOVER = '<button name="verb" value="recover" aria-label="{} {}" title="{}">{}</button>'
_MENU = """<details class="menu"><summary aria-label="{} {}">{}</summary>
        <div class="menu-body">{}</div></details>"""
_VERB = '<button class="link" name="verb" value="{}">{}</button>'


def _verbs(status: int, disposition: int, *, may_recover: bool, may_triage: bool) -> SafeString:
    """Draw what may be done to letters of a state."""
    recover = menu = _EMPTY
    if may_recover and status in RECOVERABLE_STATUSES:
        recover = fill(_RECOVER, _("Recover"), _KIND, _("Recover this letter"), icon("recover"))
    if may_triage and (verbs := available_actions(status, disposition)):
        buttons = fill_each(_VERB, ((verb, decision_label(verb)) for verb in verbs))
        menu = fill(_MENU, _("More for"), _KIND, icon("more"), buttons)
    return fill("{}\n    {}", recover, menu)
