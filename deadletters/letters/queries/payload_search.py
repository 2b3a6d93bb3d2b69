"""Search the masked payloads of the newest letters. Payloads are not indexed."""

import json
from collections.abc import Sequence
from uuid import UUID

from django.db.models import Func, IntegerField, QuerySet, TextField
from django.db.models.functions import Cast

from deadletters.models import DeadLetter
from queues.core.masking import MaskedJSON, mask_json

SCAN_LIMIT = 1_000
MAX_BYTES = 64 * 1024
"""Payloads with a larger stored (compressed) size are skipped."""
MAX_CHARACTERS = 128 * 1024
"""Only the beginning of a longer payload is searched."""


class StoredBytes(Func):
    """The size of a value on disk, which PostgreSQL knows without loading the value."""

    function = "pg_column_size"
    output_field = IntegerField()


def find_ids(letters: QuerySet[DeadLetter], term: str) -> Sequence[UUID]:
    """Return the ids of those among the newest SCAN_LIMIT letters whose masked payload contains the term."""
    escaped_term = json.dumps(term, ensure_ascii=False)[1:-1]
    newest = letters.order_by("-dead_lettered_at", "-dead_letter_id").values("pk")[:SCAN_LIMIT]
    candidates = (
        DeadLetter.objects.alias(size=StoredBytes("envelope"))
        .annotate(body=Cast("envelope", TextField()))
        .filter(pk__in=newest, size__lte=MAX_BYTES, body__icontains=escaped_term)
    )
    # SQL matched the original text. Check again after masking, so that results do not disclose secrets.
    return [
        letter_id
        for letter_id, body in candidates.values_list("pk", "body")
        if escaped_term.casefold() in _mask(body).text.casefold()
    ]


def _mask(envelope: str) -> MaskedJSON:
    document = mask_json(envelope)
    return document.get("event_data") or document
