"""The rows of the audit, drawn here for the reason that those of letters are."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from uuid import UUID

from django import template
from django.urls import reverse
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.audit.descriptions import Change, changes_of
from deadletters.audit.queries import MAX_JSON_LENGTH, AuditEntry
from deadletters.core.labels import get_label
from deadletters.filters import AuditFilter
from deadletters.parsing.masked_json import mask_json_prefix
from deadletters.templatetags.deadletters import (
    absolute_time,
    ago,
    display_name,
    group_title,
    icon,
    masked,
    object_url,
    shorten,
)
from deadletters.templatetags.deadletters_audit import said
from deadletters.templatetags.deadletters_runs import run_title
from deadletters.templatetags.markup import fill, fill_each

register = template.Library()

MAX_SAID, MAX_REASON, MAX_TYPE, MAX_TITLE = 240, 500, 80, 100
"""Characters of what was done, of why, of a letter's type and of other titles."""

_EMPTY = SafeString("")
_KINDS = {
    "recovers": ("recover", "run_start", "run_resume", "run_prepare", "restore", "edit", "run_now"),
    "stops": ("stop", "pause", "run_stop", "run_pause", "dead_letter"),
    "removes": ("purge",),
    "reveals": ("reveal", "download_payload", "export"),
}
"""Families of actions, which colour their chips; their names say them in words."""
_KIND_OF = {verb: kind for kind, verbs in _KINDS.items() for verb in verbs}


@dataclass(frozen=True, kw_only=True)
class ActionWords:
    """What all rows have in common.

    `narrowed`: the address of the actions that have a value; `is_known`: what the actions were done to could be read.
    """

    narrowed: Callable[[str, str], str]
    is_known: bool
    labels: Mapping[str, str]


@register.simple_tag
def action_words(filters: AuditFilter, trouble: object) -> ActionWords:
    """Return what the rows of the audit have in common; `trouble`: why it is not known what they were done to."""
    here = reverse("deadletters:audit_list")
    labels = {
        "of_person": _("Only what this person did"),
        "of_kind": _("Only actions of this kind"),
        "values": _("Before and after"),
        "too_long": _("Too long to show whole; this is how it begins."),
    }
    narrowed = cache(lambda name, value: f"{here}?{filters.query(**{name: value})}")
    return ActionWords(narrowed=narrowed, is_known=not trouble, labels=labels)


_ROW = """
<tr>
  <td class="when">{at} <span class="quiet">{ago}</span></td>
  <td class="who"><a href="{of_person}" title="{person_title}">{person}</a></td>
  <td class="did">
    <p><a class="chip verb verb-{kind}" href="{of_kind}" title="{kind_title}">{verb}</a> {said}</p>
    {reason}
    {values}
  </td>
  <td class="on">{targets}</td>
</tr>"""
_REASON = '<p class="reason-line">{}{}</p>'


@register.simple_tag
def action_row(row: AuditEntry, words: ActionWords, now: datetime) -> SafeString:
    """Draw the row of an action."""
    action = row.action
    return fill(
        _ROW,
        at=absolute_time(action.at),
        ago=ago(action.at, now),
        of_person=words.narrowed("actor", action.actor),
        person_title=words.labels["of_person"],
        person=display_name(action.actor),
        kind=_KIND_OF.get(action.action, "triages"),
        of_kind=words.narrowed("action", action.action),
        kind_title=words.labels["of_kind"],
        verb=display_name(get_label(action.action)),
        said=shorten(said(action), MAX_SAID),
        reason=fill(_REASON, icon("note"), shorten(masked(action.reason), MAX_REASON)) if action.reason else _EMPTY,
        values=_values(row, words.labels),
        targets=_targets(row, is_known=words.is_known),
    )


_VALUES = '<details class="more"><summary>{}</summary>{}</details>'
_PAIRS = '<dl class="pairs">{}</dl>'
_PAIR = "<dt>{}</dt><dd>{}{}{}</dd>"
_BEGINNING = '<pre class="raw">{}</pre>'


def _values(row: AuditEntry, labels: Mapping[str, str]) -> SafeString:
    """Draw what an action changed, value by value; how it begins where that is too long."""
    texts = [text for text in (row.before, row.after) if text]
    if any(len(text) > MAX_JSON_LENGTH for text in texts):
        heads = fill_each(_BEGINNING, ((mask_json_prefix(text, MAX_JSON_LENGTH),) for text in texts))
        return fill(_VALUES, labels["values"], fill('<p class="quiet">{}</p>{}', labels["too_long"], heads))
    changes = changes_of(row.action)
    return fill(_VALUES, labels["values"], fill(_PAIRS, fill_each(_PAIR, map(_pair, changes)))) if changes else _EMPTY


def _pair(change: Change) -> tuple[str, ...]:
    before = _EMPTY if change.before is None else fill("<del>{}</del>", masked(change.before))
    after = _EMPTY if change.after is None else fill("<ins>{}</ins>", masked(change.after))
    return display_name(change.name), before, " → " if before and after else "", after


_TARGET = '<p><span class="quiet">{}</span> {}</p>'
_LINK = '<a href="{}">{}</a>'
_ID = "<code>{}</code>"


@register.simple_tag
def action_targets(row: AuditEntry, trouble: object) -> SafeString:
    """Draw what an action was done to; `trouble`: why that is not known."""
    return _targets(row, is_known=not trouble)


def _targets(row: AuditEntry, *, is_known: bool) -> SafeString:
    """Draw what an action was done to, each by its name where it is known, else by its id."""
    action, drawn = row.action, []
    if action.dead_letter_id:
        drawn.append((_("letter"), _letter(row, action.dead_letter_id, is_known=is_known)))
    if action.group_id:
        title = shorten(display_name(group_title(row.group)), MAX_TITLE) if row.group else fill(_ID, action.group_id)
        drawn.append((_("group"), fill(_LINK, object_url("group_detail", action.group_id), title)))
    if action.run_id:
        title = shorten(run_title(row.run, row.group), MAX_TITLE) if row.run else fill(_ID, action.run_id)
        drawn.append((_("run"), fill(_LINK, object_url("run_detail", action.run_id), title)))
    if action.message_id:
        drawn.append((_("message"), _message(row, action.message_id)))
    return fill_each(_TARGET, drawn)


def _letter(row: AuditEntry, dead_letter_id: UUID, *, is_known: bool) -> SafeString:
    shown = fill(_ID, dead_letter_id)
    if row.letter is None and is_known:
        return fill('{} <span class="none">{}</span>', shown, _("gone"))
    title = shorten(display_name(row.letter.message_type), MAX_TYPE) if row.letter else shown
    return fill(_LINK, object_url("letter_detail", dead_letter_id), title)


def _message(row: AuditEntry, message_id: UUID) -> SafeString:
    shown = fill(_ID, message_id)
    if not row.queue:
        return shown
    return fill(_LINK, reverse("deadletters:message_detail", args=[row.queue, message_id]), shown)
