"""Read letters and payloads in chunks, so that an export needs little memory and no long transaction."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any
from uuid import UUID

from django.db.models import Func, IntegerField, Prefetch, Q, QuerySet
from django.db.models.functions import Coalesce

from deadletters.base.exceptions import StaleChange
from deadletters.contents.payloads.letters import mask_letter, with_contents
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow
from deadletters.models import DeadLetter, DeadLetterSubject
from deadletters.models.letters import OWN_STREAM_ID
from queues.db import fetch_all
from queues.masking.documents import MaskedJSON

PAGE_SIZE = 2_000
"""How many matching letters are looked up per query. Each query may need a slow scan, so the pages are large."""
CHUNK_SIZE = 200
"""How many letters have their payloads in memory at once."""
MAX_SUBJECTS = 10
MAX_LISTED_PAYLOAD = 64 * 1024
"""The size in bytes of the largest payload that is included in an export of many letters."""
DOWNLOAD_CHUNK_BYTES = 4 * 1024 * 1024

_EXPORT_FIELDS = (
    *LIST_FIELDS,
    "source_id",
    "stream_id",
    "delays_when_dlq",
    "recoveries_total",
    "first_dead_lettered_at",
    "recovered_at",
    "duplicate_of",
    "generation",
    "error_fingerprint",
    "envelope_bytes",
)

# The prefix of the two queries below. `data` is the payload's original bytes (`envelope_raw`) if they were kept, and
# otherwise its stored JSON as text. That JSON is the key `event_data` of the column `envelope`, or the whole column if
# the key is missing.
_PAYLOAD = """
WITH payload AS (
    SELECT row_version, envelope_raw IS NOT NULL AS is_exact,
           coalesce(envelope_raw, convert_to(coalesce(envelope -> 'event_data', envelope)::text, 'UTF8')) AS data
      FROM wh_dead_letters WHERE dead_letter_id = %s
)
"""
_SELECT_SIZE = "SELECT row_version, is_exact, octet_length(data) FROM payload"
_SELECT_CHUNK = "SELECT substr(data, %s, %s) AS chunk FROM payload WHERE row_version = %s"


def iter_chunks(rows: Sequence[LetterRow], *, with_payload: bool) -> Iterator[list[DeadLetter]]:
    """Load the letters of `rows` for an export, and yield them in lists of up to `CHUNK_SIZE`.

    See `load_chunk` for the attributes that are added to each letter.
    """
    for chunk in batched(rows, CHUNK_SIZE):
        yield load_chunk(chunk, with_payload=with_payload)


def load_chunk(rows: Sequence[LetterRow], *, with_payload: bool) -> list[DeadLetter]:
    """Load the letters of `rows` with the columns that an export needs. Letters that no longer exist are left out.

    Each letter gets these extra attributes:

    - `error_line`: The masked first line of its error.
    - `first_subjects` and `subject_count`: Up to `MAX_SUBJECTS` of its subjects, and their full number.
    - `own_stream_id`: The stream to which its message was originally sent.
    - `has_exact_bytes`: True if the payload's original bytes were kept.
    - `contents`: The input for `mask_listed_payload`. None if `with_payload` is False or the payload is too large.
    """
    subjects = DeadLetterSubject.objects.order_by("position")[:MAX_SUBJECTS]
    queryset: QuerySet[Any] = (
        DeadLetter.objects.only(*_EXPORT_FIELDS)
        .annotate(has_exact_bytes=Q(envelope_raw__isnull=False))
        .annotate(own_stream_id=OWN_STREAM_ID)  # type: ignore[no-redef]  # Fills the cached property.
        .prefetch_related(Prefetch("subjects", subjects, to_attr="first_subjects"))
    )
    by_id = queryset.in_bulk([row.letter.pk for row in rows])
    # Only small payloads are loaded. The column `envelope` holds the payload, and `envelope_bytes` is its size.
    # `envelope_bytes` can be NULL for a letter that was inserted with SQL, so fall back to the column's stored size.
    # That size is compressed and may be far too low, so `with_contents` also truncates the payloads that it loads.
    size = Coalesce("envelope_bytes", Func("envelope", function="pg_column_size", output_field=IntegerField()))
    small = (
        DeadLetter.objects.alias(size=size).filter(size__lte=MAX_LISTED_PAYLOAD).only("source_table", "message_type")
    )
    contents: Any = with_contents(small, MAX_LISTED_PAYLOAD).in_bulk(by_id) if with_payload else {}
    letters = []
    for row in rows:
        if letter := by_id.get(row.letter.pk):  # It may have been purged in the meantime.
            letter.error_line = row.letter.error_line
            # A `LetterRow` has the first subject, and `more_subjects` counts the rest.
            letter.subject_count = row.more_subjects + 1 if row.subject else row.more_subjects
            letter.contents = contents.get(letter.pk)
            letters.append(letter)
    return letters


def mask_listed_payload(letter: Any) -> MaskedJSON | None:
    """Return the masked payload of a letter from `iter_chunks`, or None if it is longer than `MAX_LISTED_PAYLOAD`."""
    contents = letter.contents
    # `payload_start` is the stored payload and `worker_view` is a decoded form of it. `with_contents` truncates both to
    # just over the limit, so a value over the limit may be incomplete.
    if contents is None or max(len(contents.payload_start), len(contents.worker_view or "")) > MAX_LISTED_PAYLOAD:
        return None
    payload = mask_letter(contents).payload
    return payload if len(payload.text) <= MAX_LISTED_PAYLOAD else None  # Decoding can make it much longer.


@dataclass(frozen=True, kw_only=True)
class StoredPayload:
    """A reference to a letter's unmasked payload, which `iter_bytes` downloads in chunks.

    Attributes:
        row_version: The letter's version when the download began, to detect a change between chunks.
        is_exact: True if the bytes are exactly as they were sent. False if they are PostgreSQL's rendering of the
            stored JSON.
        size: In bytes.
    """

    dead_letter_id: UUID
    row_version: int
    is_exact: bool
    size: int

    def iter_bytes(self) -> Iterator[bytes]:
        """Yield the payload in chunks. Raises `StaleChange` if the letter changes during the download."""
        for offset in range(0, self.size, DOWNLOAD_CHUNK_BYTES):
            params = [self.dead_letter_id, offset + 1, DOWNLOAD_CHUNK_BYTES, self.row_version]
            rows = fetch_all(_PAYLOAD + _SELECT_CHUNK, params)
            if not rows:
                raise StaleChange
            yield bytes(rows[0].chunk)


def get_stored_payload(dead_letter_id: UUID) -> StoredPayload:
    """Describe a letter's payload without loading it. Raises `DeadLetter.DoesNotExist`."""
    rows = fetch_all(_PAYLOAD + _SELECT_SIZE, [dead_letter_id])
    if not rows:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    row_version, is_exact, size = rows[0]
    return StoredPayload(dead_letter_id=dead_letter_id, row_version=row_version, is_exact=is_exact, size=size)
