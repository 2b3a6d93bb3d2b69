"""Template filters for audit entries."""

from collections.abc import Iterable

from django import template
from django.utils.translation import gettext as _

from deadletters.audit import action_texts, changes, descriptions
from deadletters.audit.queries import MAX_JSON_LENGTH, AuditEntry
from deadletters.base.filters.audit import TARGETS
from deadletters.base.filters.base import Chip
from deadletters.common.text import escape_controls
from deadletters.models import OperatorAction
from queues.masking.text import mask_text

register = template.Library()
register.filter("action_label", action_texts.get_action_label)
register.filter(descriptions.lower_first)
register.filter("action_changes", changes.get_changes)


_TARGET = "\x00"  # PostgreSQL cannot store this character, so no recorded value contains it.


@register.filter
def action_sentence(action: OperatorAction) -> dict[str, str]:
    """Return the masked words that follow an entry's user: those `before` the link to its target, and those `after`."""
    has_target = action.dead_letter_id or action.run_id or action.group_id or action.message_id
    summary = descriptions.describe(action, _TARGET if has_target else "")
    if has_target and _TARGET not in summary:
        summary = _("%(summary)s on %(target)s") % {"summary": summary, "target": _TARGET}
    before, _target, after = descriptions.lower_first(summary).partition(_TARGET)
    return {"before": escape_controls(mask_text(before)), "after": escape_controls(mask_text(after))}


@register.filter
def target_chips(chips: Iterable[Chip]) -> list[Chip]:
    """Keep the chips of the filters that links from other pages set. The other filters have a field of their own."""
    return [chip for chip in chips if chip.name in TARGETS]


@register.filter
def truncated_json(entry: AuditEntry) -> list[str]:
    """Return masked excerpts of an audit entry's `before` and `after` JSON if either is too long to load in full.

    If both texts fit within `MAX_JSON_LENGTH`, return an empty list.
    """
    texts = [text for text in (entry.before, entry.after) if text]
    if all(len(text) <= MAX_JSON_LENGTH for text in texts):
        return []
    return [changes.mask_values(text) for text in texts]
