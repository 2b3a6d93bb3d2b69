"""Template filters for audit entries."""

from django import template

from deadletters.audit import descriptions
from deadletters.audit.queries import MAX_JSON_LENGTH, AuditEntry
from deadletters.common.text import escape_controls
from deadletters.models import OperatorAction
from queues.masking.text import mask_text

register = template.Library()
register.filter("action_label", descriptions.get_action_label)
register.filter("action_changes", descriptions.get_changes)


@register.filter
def action_summary(action: OperatorAction) -> str:
    """Return a masked one-line description of an action."""
    return escape_controls(mask_text(descriptions.describe(action)))


@register.filter
def truncated_json(entry: AuditEntry) -> list[str]:
    """Return masked excerpts of an audit entry's `before` and `after` JSON if either is too long to load in full.

    If both texts fit within `MAX_JSON_LENGTH`, return an empty list.
    """
    texts = [text for text in (entry.before, entry.after) if text]
    if all(len(text) <= MAX_JSON_LENGTH for text in texts):
        return []
    return [descriptions.mask_values(text) for text in texts]
