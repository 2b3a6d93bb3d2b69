"""Template filters for subjects: their types, such as "order" in the text "12 orders", and their letter counts."""

import re
from collections.abc import Iterable, Mapping, Sequence

from django import template
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from deadletters.base.filters.fields import MAX_NAME
from deadletters.base.labels import display_name
from deadletters.models import RecoveryStatus
from queues.masking.text import mask_text

register = template.Library()

MAX_NAMED_TYPES = 3

# (pattern, replacement) pairs, of which the first match applies: "box" becomes "boxes", "company" becomes "companies",
# and "order" becomes "orders". Subject types are identifiers from the application's code, so they get English plurals
# in every language.
_PLURALS = ((r"(ss|us|x|ch|sh)$", r"\1es"), (r"([^aeou])y$", r"\1ies"), (r"([a-rt-z])$", r"\1s"))

_STATUS_COUNTS = {
    RecoveryStatus.PENDING: _("%(count)s open"),
    RecoveryStatus.RECOVERING: _("%(count)s recovering"),
    RecoveryStatus.HELD: _("%(count)s held"),
    RecoveryStatus.RECOVERED: _("%(count)s recovered"),
    RecoveryStatus.PERMANENTLY_FAILED: _("%(count)s given up"),
    RecoveryStatus.REDELIVERED: _("%(count)s unconfirmed"),
}


@register.filter
def with_status(count: int, status: int) -> str:
    """Describe a number of letters that have a recovery status, such as "2 open"."""
    return _STATUS_COUNTS[RecoveryStatus(status)] % {"count": f"{count:,}"}


@register.filter
def describe_counts(by_status: Mapping[int, int]) -> str:
    """Describe letter counts by recovery status, such as "2 open, 1 held". Zeros are omitted."""
    return ", ".join(with_status(count, status) for status, count in sorted(by_status.items()) if count)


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
def split_types(type_counts: Sequence[tuple[str, int]]) -> dict[str, object]:
    """Split pairs of a type and its count into the first few (`shown`), and a phrase that counts the `others`."""
    if len(type_counts) <= MAX_NAMED_TYPES:
        return {"shown": type_counts, "others": ""}
    shown = type_counts[: MAX_NAMED_TYPES - 1]
    count = len(type_counts) - len(shown)
    return {
        "shown": shown,
        "others": ngettext("%(count)s other type", "%(count)s other types", count) % {"count": count},
    }


@register.filter
def including(type_counts: Iterable[tuple[str, int]] | None, selected_type: str) -> list[tuple[str, int]]:
    """Add the selected type to pairs of a type and its count, so that it has a tab even if no subject has that type."""
    counts = dict(type_counts or ())
    if selected_type:
        counts.setdefault(selected_type, 0)
    return list(counts.items())


@register.filter
def type_parameter(subject_type: str) -> str:
    """Return `subject_type` if it can be used as a query parameter to filter a list, and otherwise "".

    A type cannot be used if it contains a secret, has surrounding whitespace or is too long for the filter.
    """
    return subject_type if subject_type == mask_text(subject_type).strip()[:MAX_NAME] else ""
