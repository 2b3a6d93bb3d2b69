"""Template filters for the types of subjects, such as "order" in the text "12 orders"."""

import re

from django import template

from deadletters.base.filters.fields import MAX_NAME
from deadletters.base.labels import display_name
from queues.masking.text import mask_text

register = template.Library()

# (pattern, replacement) pairs, of which the first match applies: "box" becomes "boxes", "company" becomes "companies",
# and "order" becomes "orders". Subject types are identifiers from the application's code, so they get English plurals
# in every language.
_PLURALS = ((r"(ss|us|x|ch|sh)$", r"\1es"), (r"([^aeou])y$", r"\1ies"), (r"([a-rt-z])$", r"\1s"))


@register.filter
def type_noun(subject_type: str, count: int) -> str:
    """Return the masked name of a subject type: "order" if `count` is 1, and otherwise the plural, "orders"."""
    name = display_name(subject_type)
    if count == 1:
        return name
    for pattern, ending in _PLURALS:
        if re.search(pattern, name):
            return re.sub(pattern, ending, name)
    return name


@register.filter
def type_parameter(subject_type: str) -> str:
    """Return `subject_type` if it can be used as a query parameter to filter a list, and otherwise "".

    A type cannot be used if it contains a secret, has surrounding whitespace or is too long for the filter.
    """
    return subject_type if subject_type == mask_text(subject_type).strip()[:MAX_NAME] else ""
