"""Read a letter's current payload and its earlier versions. Nothing returned here is masked."""

from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Any
from uuid import UUID

from django.db.models import QuerySet, TextField
from django.db.models.functions import Cast

from deadletters.contents.payloads.letters import LETTER_PARAMETERS, LETTER_PAYLOAD, select_payload
from deadletters.models import DeadLetter, DeadLetterPayload

MAX_LISTED = 50
PAYLOADS_PER_QUERY = 25


def get_versions(letter: DeadLetter) -> Sequence[DeadLetterPayload]:
    """Return the latest versions of a letter's payload, newest first, without their content.

    The list is empty if the payload was never edited.
    """
    if letter.edited_version is None:
        return []
    return list(letter.payloads.defer("envelope", "envelope_raw").order_by("-version")[:MAX_LISTED])


def list_edits_in_effect(dead_letter_id: UUID) -> list[int]:
    """Return the numbers of the edited versions that led to the current payload, newest first.

    Each of them was made from the version before it. Edits that a restore has undone are left out.
    """
    payloads = DeadLetterPayload.objects.filter(dead_letter=dead_letter_id).order_by("version")
    message_ids = list(payloads.values_list("message_id", flat=True))
    numbers = []
    while message_ids:
        # A restored version has the message ID of the version that it copies.
        number = message_ids.index(message_ids[-1]) + 1
        if number > 1:
            numbers.append(number)
        del message_ids[number - 1 :]
    return numbers


def get_text(dead_letter_id: UUID, version: int | None = None) -> str:
    """Return the current payload, or the given version, as text. Invalid UTF-8 is replaced.

    Raises:
        ObjectDoesNotExist: There is no such letter or version.
    """
    # `LETTER_PAYLOAD` is the payload as jsonb. `envelope_raw` is set only if jsonb cannot represent its exact bytes.
    raw, text = _select(dead_letter_id, version).values_list("envelope_raw", Cast(LETTER_PAYLOAD, TextField())).get()
    return (text or "") if raw is None else bytes(raw).decode("utf-8", "replace")


def get_first_bytes(dead_letter_id: UUID, length: int, version: int | None = None) -> bytes:
    """Return the start of the current payload or the given version, or raise `ObjectDoesNotExist`."""
    return bytes(_select(dead_letter_id, version).values_list(select_payload(LETTER_PAYLOAD, length), flat=True).get())


def get_parameters(dead_letter_id: UUID) -> str:
    """Return the parameter names of a letter's task, as a text such as "user, password".

    Masking needs them to recognize a secret in a positional argument. They apply to every version of the payload.
    Raises `DeadLetter.DoesNotExist` if there is no such letter.
    """
    return str(DeadLetter.objects.values_list(LETTER_PARAMETERS, flat=True).get(pk=dead_letter_id))


def has_unset_fields(dead_letter_ids: Sequence[UUID]) -> bool:
    """Return True if any of the letters lists fields that its sender has not set. An edit clears the list."""
    return DeadLetter.objects.filter(pk__in=dead_letter_ids, metadata__has_key="unset").exists()


def iter_first_bytes(dead_letter_ids: Sequence[UUID], length: int) -> Iterator[tuple[DeadLetter, bytes, str]]:
    """Yield (letter, first `length` bytes of its payload, parameter names) for each of the letters that still exists.

    The letters have only the fields that a patch needs. See `get_parameters` for the names.
    """
    payload = select_payload(LETTER_PAYLOAD, length)
    letters: Any = DeadLetter.objects.only("source_table", "message_type", "origin", "edited_version").annotate(
        payload=payload, parameters=LETTER_PARAMETERS
    )
    for ids in batched(dead_letter_ids, PAYLOADS_PER_QUERY):
        for letter in letters.filter(pk__in=ids).order_by("dead_lettered_at"):
            yield letter, bytes(letter.payload), letter.parameters


def _select(dead_letter_id: UUID, version: int | None) -> QuerySet[Any]:
    if version is None:
        return DeadLetter.objects.filter(pk=dead_letter_id)
    return DeadLetterPayload.objects.filter(dead_letter=dead_letter_id, version=version)
