"""Find the letter from which the form of a new policy or alert rule is filled in."""

from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.base.source_permissions import AllowedSources
from deadletters.models import DeadLetter
from deadletters.triage.letters.queries import listing
from deadletters.triage.letters.queries.sources import get_filter_value
from queues.masking.text import mask_text


def find_example(query: QueryDict, allowed: AllowedSources) -> DeadLetter | None:
    """Return the newest allowed letter that `group`, `source` and `type` select, if a form can name it."""
    try:
        filters = LetterFilter.parse({name: query.get(name, "") for name in ("group", "source", "type")})
    except ValidationError:
        return None
    if not filters.group:
        return None
    querysets = [letters.filter(allowed.as_filter()) for letters in listing.get_querysets(filters, timezone.now())]
    letters = listing.fetch(querysets, None, 1)
    if not letters:
        return None
    letter = letters[0]
    name = letter.message_type
    if not name or "*" in name:  # In the form, an empty name or a * would match other types too.
        return None
    if name != mask_text(name).strip():  # The form would reveal a masked name.
        return None
    return letter if get_filter_value(letter.source_table) else None
