"""The rows of a run's letters, drawn here for the reason that those of lists of letters are."""

from collections.abc import Mapping
from datetime import datetime

from django import template
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from deadletters.core.labels import display_name
from deadletters.models import DeadLetter, ItemState, RecoveryItem
from deadletters.templatetags.deadletters import masked, object_url, relative_time, without_module
from deadletters.templatetags.deadletters_queues import when
from deadletters.templatetags.deadletters_runs import item_state
from deadletters.templatetags.markup import fill

register = template.Library()


@register.simple_tag
def item_labels() -> Mapping[str, str]:
    """Return what all rows say: looked up once, not in each of them."""
    return {
        "sent": _("Sent"),
        "answered": _("Answered"),
        "canary": _("canary"),
        "purged": _("the letter was purged"),
        "put_off": _("its handler put it off:"),
    }


_ROW = """
<tr data-row>
  <td class="state-cell">{state}{canary}</td>
  <td class="what">{letter}
    {why}
    {put_off}
    {error}</td>
  <td class="number" data-caption="{sent_name}">{sent}</td>
  <td class="number" data-caption="{answered_name}">{answered}</td>
</tr>"""
_CANARY = ' <span class="hush">{}</span>'
_TYPE = '<span class="type">{}</span>'
_ERROR = '<span class="error-line" title="{}">{}</span>'


@register.simple_tag
def item_row(
    item: RecoveryItem, letter: DeadLetter | None, trouble: object, labels: Mapping[str, str], now: datetime
) -> SafeString:
    """Draw the row of a letter in a run; `trouble`: why it is not known which letters are still there."""
    why = masked(item.reason_message) or ("" if letter or trouble else labels["purged"])
    is_put_off = item.delayed_until and item.state == ItemState.SENT
    line = masked(letter.error_line) if letter else ""
    return fill(
        _ROW,
        state=item_state(item.state),
        canary=fill(_CANARY, labels["canary"]) if item.is_canary else "",
        letter=_letter(item, letter, is_known=not trouble),
        why=fill(_TYPE, why) if why else "",
        put_off=fill(_TYPE, fill("{} {}", labels["put_off"], when(item.delayed_until, now))) if is_put_off else "",
        error=fill(_ERROR, line, without_module(line)) if line else "",
        sent_name=labels["sent"],
        sent=relative_time(item.sent_at, now),
        answered_name=labels["answered"],
        answered=relative_time(item.ended_at, now) if item.sent_at else "–",
    )


def _letter(item: RecoveryItem, letter: DeadLetter | None, *, is_known: bool) -> SafeString:
    """Draw a letter as a link with its type; by its id where that is not known, without a link where it is gone."""
    here = object_url("letter_detail", item.dead_letter_id)
    if letter:
        return fill('<a href="{}" title="{type}">{type}</a>', here, type=fill("{}", display_name(letter.message_type)))
    if is_known:
        return fill("<b>{}</b>", item.dead_letter_id)
    return fill('<a href="{}"><code>{}</code></a>', here, item.dead_letter_id)
