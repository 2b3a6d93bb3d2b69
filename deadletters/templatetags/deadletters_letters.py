"""What the head of a list says of its filter and its count."""

from django import template
from django.utils.translation import gettext as _

from deadletters.letters.queries.counts import LetterCount
from deadletters.letters.queries.listing import COUNT_CAP

register = template.Library()


@register.filter
def total_n(total: LetterCount | None) -> str:
    """Say how many letters match; empty where that was not counted."""
    if total is None:
        return ""
    return f"{COUNT_CAP:,}+" if total.is_capped else f"{total.total:,}"


@register.filter
def sendable_n(total: LetterCount) -> str:
    """Say how many letters a recovery can send, as far as that is known."""
    if total.is_capped:
        return f"{COUNT_CAP:,}+"
    return (
        f"{total.recoverable:,}" if total.is_recoverable_exact else _("up to %(n)s") % {"n": f"{total.recoverable:,}"}
    )
