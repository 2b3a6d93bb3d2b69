"""Read a letter's current payload and its earlier versions. Nothing returned here is masked."""

from collections.abc import Iterator, Sequence
from typing import Any
from uuid import UUID

from django.db.models import BinaryField, Func, QuerySet, TextField, Value
from django.db.models.fields.json import KeyTransform
from django.db.models.functions import Cast, Coalesce, Length, Substr

from deadletters.letters.queries.payload_search import StoredBytes
from deadletters.models import DeadLetter, DeadLetterPayload

MAX_LISTED = 50
PAYLOADS_PER_QUERY = 25

# Other SQL clients may store the payload as the whole envelope.
_PAYLOAD_JSON = Cast(Coalesce(KeyTransform("event_data", "envelope"), "envelope"), TextField())


def get_versions(letter: DeadLetter) -> Sequence[DeadLetterPayload]:
    """Return the latest versions without their bodies, newest first. An unedited letter has none."""
    if letter.edited_version is None:
        return []
    return list(letter.payloads.defer("envelope", "envelope_raw").order_by("-version")[:MAX_LISTED])


def get_text(dead_letter_id: UUID, version: int | None = None) -> str:
    """Return the current payload, or the given version, as text. Invalid UTF-8 is replaced.

    Raises:
        ObjectDoesNotExist: There is no such letter or version.
    """
    raw, text = _select(dead_letter_id, version).values_list("envelope_raw", _PAYLOAD_JSON).get()
    return (text or "") if raw is None else bytes(raw).decode("utf-8", "replace")


def get_size(dead_letter_id: UUID, version: int | None = None) -> int:
    """Return a payload's approximate size in bytes without loading it, or 0 if it does not exist."""
    size = Coalesce(Length("envelope_raw"), "envelope_bytes", StoredBytes("envelope"))
    return _select(dead_letter_id, version).values_list(size, flat=True).first() or 0


def get_first_bytes(dead_letter_id: UUID, length: int) -> bytes:
    """Return the start of the current payload, or raise `DeadLetter.DoesNotExist`."""
    return bytes(DeadLetter.objects.values_list(_first_bytes(length), flat=True).get(pk=dead_letter_id))


def iter_first_bytes(dead_letter_ids: Sequence[UUID], length: int) -> Iterator[tuple[DeadLetter, bytes]]:
    """Yield each letter that exists with the start of its payload. Only its source, origin and metadata are loaded."""
    letters: Any = DeadLetter.objects.only("source_table", "origin", "metadata").annotate(payload=_first_bytes(length))
    for start in range(0, len(dead_letter_ids), PAYLOADS_PER_QUERY):
        batch = letters.filter(pk__in=dead_letter_ids[start : start + PAYLOADS_PER_QUERY])
        for letter in batch.order_by("dead_lettered_at"):
            yield letter, bytes(letter.payload)


def _first_bytes(length: int) -> Substr:
    encoded = Func(_PAYLOAD_JSON, Value("UTF8"), function="convert_to", output_field=BinaryField())
    return Substr(Coalesce("envelope_raw", encoded), 1, length, output_field=BinaryField())


def _select(dead_letter_id: UUID, version: int | None) -> QuerySet[Any]:
    if version is None:
        return DeadLetter.objects.filter(pk=dead_letter_id)
    return DeadLetterPayload.objects.filter(dead_letter=dead_letter_id, version=version)
