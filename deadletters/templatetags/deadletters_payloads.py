"""A payload as a text to copy."""

from django import template

from deadletters.models import DeadLetter
from deadletters.parsing.masked_json import mask_json

register = template.Library()

MAX_CHARACTERS = 16_000


@register.filter
def raw_payload(letter: DeadLetter) -> str:
    """Return the payload as exports have it: masked, with every digit. Empty for a long one, which is downloaded."""
    if len(letter.envelope) > MAX_CHARACTERS:
        return ""
    return mask_json(letter.envelope, "event_data", max_characters=MAX_CHARACTERS).text
