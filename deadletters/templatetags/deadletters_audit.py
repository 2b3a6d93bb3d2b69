"""Tags of what people did, in words; all of it masked."""

from django import template

from deadletters.audit import descriptions
from deadletters.models import OperatorAction
from queues.core.redaction import mask_text
from queues.core.text import escape_controls

register = template.Library()


@register.filter
def said(action: OperatorAction) -> str:
    """Say an action in a line."""
    return escape_controls(mask_text(descriptions.describe(action)))
