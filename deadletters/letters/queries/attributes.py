"""Load the attributes of letters, and filter by them. See `parsing.attributes`."""

from collections.abc import Iterator, Sequence
from uuid import UUID

from django.db.models import Q, QuerySet, TextField
from django.db.models.expressions import RawSQL

from deadletters.letters.queries.payload_search import MAX_BYTES, SCAN_LIMIT, StoredBytes
from deadletters.models import DeadLetter
from deadletters.parsing.attributes import MAX_JSON_LENGTH, MISSING, extract_attributes, has_attribute

# The models load JSON columns as text, so the ORM's key lookups are not available. One more character than the limit
# is read, so that a longer text is recognised.
_PAYLOAD = "left(coalesce(envelope -> 'event_data', envelope)::text, %s + 1)"
_HEADERS = "left(coalesce(metadata -> 'headers', '{}')::text, %s + 1)"


def get_attributes(letters: QuerySet[DeadLetter], condition: Q | None = None) -> Iterator[tuple[UUID, set[str]]]:
    """Yield the ID and attributes of each letter, skipping those that are too large to examine.

    `condition` can refer to the JSON texts as `payload_json` and `headers_json`.
    """
    rows = letters.alias(size=StoredBytes("envelope")).annotate(
        payload_json=RawSQL(_PAYLOAD, [MAX_JSON_LENGTH], TextField()),  # noqa: S611 - a constant
        headers_json=RawSQL(_HEADERS, [MAX_JSON_LENGTH], TextField()),  # noqa: S611 - a constant
    )
    rows = rows.filter(condition or Q(), size__lte=MAX_BYTES)
    for letter_id, payload, headers in rows.values_list("pk", "payload_json", "headers_json"):
        if (attributes := extract_attributes(payload, headers)) is not None:
            yield letter_id, attributes


def find_ids(letters: QuerySet[DeadLetter], attribute: str) -> Sequence[UUID]:
    """Return the IDs of those among the newest `SCAN_LIMIT` letters that have the attribute."""
    newest = letters.order_by("-dead_lettered_at", "-dead_letter_id").values("pk")[:SCAN_LIMIT]
    # Masking is slow, so PostgreSQL first discards the letters that do not contain the value at all.
    value = attribute.partition("=")[2]
    is_literal = not attribute.startswith(MISSING) and '"' not in value and "\\" not in value
    condition = Q(payload_json__contains=value) | Q(headers_json__contains=value) if is_literal else None
    candidates = get_attributes(DeadLetter.objects.filter(pk__in=newest), condition)
    return [letter_id for letter_id, attributes in candidates if has_attribute(attributes, attribute)]
