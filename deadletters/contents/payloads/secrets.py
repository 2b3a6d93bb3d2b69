"""Load a message's secrets, so that they can be hidden in its errors.

An error can quote a secret from the payload, as when PostgreSQL prints a failing row. Masking the error alone would not
recognize that value. A `Secrets` object holds the values that are masked in one message, and its `hide` method removes
them from a text. `UNKNOWN_SECRETS` stands for a payload that was not read, and hides the whole text.

Loading secrets reads and decodes payloads. A page that does not show payloads uses `payloads.page_errors` instead.
"""

import math
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from uuid import UUID

from django.db.models import Q

from deadletters.contents.payloads.bodies import find_large_bodies, read_bodies
from deadletters.contents.payloads.letters import LETTERS_PER_QUERY, mask_letter, read_batch, read_letters
from deadletters.models import DeadLetter
from queues.core.sources import PERSPECTIVES
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.masking.text import mask_text
from queues.models.messages import MODELS

PAGE_SECONDS = 2
"""The time limit for loading the secrets of the messages on one page."""

_remembered: ContextVar[dict[tuple[str, UUID], Secrets] | None] = ContextVar("remembered_secrets", default=None)


def load_letter_secrets(
    letter_ids: Collection[UUID], seconds: float = math.inf, *, skip_large: bool = False
) -> dict[UUID, Secrets]:
    """Return the `Secrets` of each letter, by letter id.

    A letter that was not read gets `UNKNOWN_SECRETS`, which hides its whole error. This happens if reading fails, or if
    `seconds` run out. With `skip_large`, it also happens to letters over `letters.SMALL_BYTES`.
    """
    deadline = time.monotonic() + seconds
    secrets = dict.fromkeys(letter_ids, UNKNOWN_SECRETS)
    for letter_id, letter in read_letters(list(secrets), smallest_first=True, skip_large=skip_large):
        if not isinstance(letter, Exception):
            secrets[letter_id] = mask_letter(letter).secrets
        if time.monotonic() >= deadline:
            break
    return secrets


def load_secrets(letter_id: UUID, *, skip_large: bool = False) -> Secrets:
    """Return the `Secrets` of one letter, or `UNKNOWN_SECRETS` if the letter was not read."""
    letter = dict(read_batch([letter_id], skip_large=skip_large)).get(letter_id)
    return mask_letter(letter).secrets if isinstance(letter, DeadLetter) else UNKNOWN_SECRETS


def hide_secrets(letter_id: UUID, error: str) -> str:
    """Return `error` without the secrets from the letter's payload and metadata."""
    return error and load_secrets(letter_id).hide(error)


def hide_in_warnings(letter: DeadLetter, texts: Sequence[str]) -> list[str]:
    """Return a letter's warning `texts` with secrets masked, including any that they quote from its payload."""
    if not texts:
        return []
    # The query for a letter's page stores its `MaskedLetter` in this attribute. Reusing it saves a query.
    view = getattr(letter, "masked_view", None)
    secrets = view.secrets if view else load_secrets(letter.pk)
    return [mask_text(secrets.hide(text)) for text in texts]


def get_masked_warnings(letter: DeadLetter) -> list[str]:
    """Return the letter's recovery warnings, masked for display and without duplicates."""
    return list(dict.fromkeys(hide_in_warnings(letter, letter.get_warnings())))


class LazySecrets:
    """Hides secrets in the errors of a sequence of letters, and loads the secrets only when they are needed.

    Each load also covers the next few letters in `letter_ids`, which saves queries if they are processed in order.
    """

    def __init__(self, letter_ids: Sequence[UUID]) -> None:
        self._letter_ids = letter_ids
        self._loaded: dict[UUID, Secrets] = {}

    def hide(self, letter_id: UUID, error: str) -> str:
        if letter_id not in self._loaded:
            start = self._letter_ids.index(letter_id)
            upcoming = self._letter_ids[start : start + LETTERS_PER_QUERY]
            self._loaded = load_letter_secrets(upcoming, PAGE_SECONDS)
        secrets = self._loaded[letter_id]
        # The batch may have run out of time before this letter. `hide_secrets` then reads the letter alone.
        return hide_secrets(letter_id, error) if secrets is UNKNOWN_SECRETS else secrets.hide(error)


@contextmanager
def remember_secrets() -> Iterator[None]:
    """Make `load_message_secrets` read each message only once within a block."""
    token = _remembered.set({})
    try:
        yield
    finally:
        _remembered.reset(token)


def load_message_secrets(
    source: str, message_ids: Collection[UUID], seconds: float | None = None
) -> defaultdict[UUID, Secrets]:
    """Return the `Secrets` of messages from the queue table `source`, by message id.

    The payload is read from the queue, or from the message's dead letter. A message that is in neither place gets empty
    `Secrets`. A message that is not reached within `seconds` (default `PAGE_SECONDS`) gets `UNKNOWN_SECRETS`.
    """
    if seconds is None:
        seconds = PAGE_SECONDS
    deadline = time.monotonic() + seconds
    remembered = _remembered.get()
    if remembered is None:
        remembered = {}
    body_ids, letter_ids = find_payloads(source, [pk for pk in message_ids if (source, pk) not in remembered])
    by_body = load_body_secrets(source, body_ids.values(), seconds)
    by_letter = load_letter_secrets(letter_ids.values(), deadline - time.monotonic())
    secrets = defaultdict(Secrets, {pk: by_body[body_id] for pk, body_id in body_ids.items()})
    secrets.update({pk: by_letter[letter_id] for pk, letter_id in letter_ids.items()})
    remembered.update({(source, pk): loaded for pk, loaded in secrets.items() if loaded is not UNKNOWN_SECRETS})
    secrets.update({pk: remembered[source, pk] for pk in message_ids if (source, pk) in remembered})
    return secrets


def find_payloads(source: str, message_ids: Collection[UUID]) -> tuple[dict[UUID, UUID], dict[UUID, UUID]]:
    """Find where the original payload of each message is stored, and return two dictionaries.

    The first is `{message id: body id}`, for payloads to read from the queue with `bodies.read_bodies`. The second is
    `{message id: letter id}`, for payloads to read from a dead letter.
    """
    if not message_ids or source not in MODELS:
        return {}, {}
    rows = MODELS[source].objects.filter(pk__in=message_ids)
    # A row of the perspectives queue has no payload of its own. It refers to a stored event.
    body_column = "event_id" if source == PERSPECTIVES else "pk"
    queued = rows.values_list("pk", body_column, "dead_letter_id")
    body_ids = {pk: body_id for pk, body_id, letter_id in queued if not letter_id}
    # A message that a recovery has queued may have an edited payload, so the original is read from its letter.
    letter_ids = {pk: letter_id for pk, _body_id, letter_id in queued if letter_id}
    # A message that has left the queue may have become a dead letter. The letter has the message's id in `source_id`,
    # or in `original_id` if an edited payload has since been sent under a new id. If a sender has reused the id, the
    # letter that failed last is the message's.
    if gone := set(message_ids) - body_ids.keys() - letter_ids.keys():
        letters = DeadLetter.objects.filter(Q(source_id__in=gone) | Q(original_id__in=gone), source_table=source)
        failures = letters.values_list("dead_lettered_at", "pk", "source_id", "original_id")
        for _failed_at, letter_id, source_id, original_id in sorted(failures):
            for message_id in gone.intersection([source_id, original_id]):
                letter_ids[message_id] = letter_id
    return body_ids, letter_ids


def load_body_secrets(
    source: str, body_ids: Collection[UUID], seconds: float, *, skip_large: bool = False
) -> dict[UUID, Secrets]:
    """Return the `Secrets` of queued messages, by body id: the id of the message or event that holds the payload.

    A body that is skipped as too large, or is not reached within `seconds`, gets `UNKNOWN_SECRETS`.
    """
    if not body_ids:
        return {}
    deadline = time.monotonic() + seconds
    readable = set(body_ids) - find_large_bodies(source, body_ids) if skip_large else body_ids
    secrets = {}
    for body in read_bodies(source, readable, is_whole=True):
        secrets[body.id] = body.secrets
        if time.monotonic() >= deadline:
            break
    else:
        # Every existing body was read. The remaining ids have no row, such as a missing event, and so have no secrets.
        secrets = dict.fromkeys(readable, Secrets()) | secrets
    return dict.fromkeys(body_ids, UNKNOWN_SECRETS) | secrets
