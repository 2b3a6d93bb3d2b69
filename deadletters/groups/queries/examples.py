"""Find an example letter of a group, whose values prefill the form for a new policy or alert rule."""

from django.core.exceptions import ValidationError
from django.http import QueryDict
from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.base.source_permissions import AllowedSources
from deadletters.letters.queries import keyset, listing
from deadletters.letters.queries.sources import get_filter_value
from deadletters.models import DeadLetter
from queues.masking.text import mask_text


def find_example(query: QueryDict, allowed: AllowedSources) -> DeadLetter | None:
    """Return the newest letter that matches the `group`, `source` and `type` parameters of a URL.

    Only letters from the `allowed` sources are considered. The result is None if the parameters are invalid, `group` is
    missing or no letter matches. It is also None if the letter's type or source cannot safely be put into a form.
    """
    try:
        filters = LetterFilter.parse({name: query.get(name, "") for name in ("group", "source", "type")})
    except ValidationError:
        return None
    if not filters.group:
        return None
    querysets = [letters.filter(allowed.as_filter()) for letters in listing.get_querysets(filters, timezone.now())]
    letters = keyset.fetch(querysets, None, 1)
    if not letters:
        return None
    letter = letters[0]
    name = letter.message_type
    if not name or "*" in name:  # In the form, an empty name or a * would match other types too.
        return None
    if name != mask_text(name).strip():  # The form would reveal a masked name.
        return None
    # `get_filter_value` returns "" if the source's name is unusable, for example because it contains a secret.
    return letter if get_filter_value(letter.source_table) else None
