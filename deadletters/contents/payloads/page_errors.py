"""Hide a message's secrets in its errors, for pages such as lists that cannot afford to read large payloads.

An error can quote a secret from its message's payload, so hiding it normally means reading that payload (see
`payloads.secrets`). This module tries these options in order:

1. Use the copy of the error in the search index, in which the secrets are already hidden. The copy is stored under a
   hash of the original error, so an outdated copy is never found.
2. Read the payload, if it is small.
3. Replace the error with a notice that refers the user to the page of the letter or message.

A letter's own page always shows its errors. If the letter is large, `PageLetter` also tries the index first.
"""

from collections.abc import Callable, Collection
from functools import cache
from hashlib import sha256
from uuid import UUID

from django.db.models.functions import Left
from django.utils.functional import cached_property
from django.utils.translation import gettext as _

from deadletters.contents.payloads import secrets
from deadletters.contents.payloads.letters import MaskedLetter, get_view_version
from deadletters.models import DeadLetter, LetterSearchEntry
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.models import DeliveryLogEntry

MAX_ERROR_LENGTH = 70_000
"""How many characters of an error are indexed and returned. This is more than a page shows."""
MAX_OCCURRENCES = 50
"""How many of a letter's failures (occurrences) have their errors indexed, starting with the newest."""
MAX_ATTEMPTS = 200
"""How many attempts of a large letter have their errors indexed."""
ERROR_START = Left("error_text", MAX_ERROR_LENGTH)
"""The expression with which to select an error for this module. A shorter prefix would not match the indexed hash."""
_NAME_PREFIX = "\0"
"""Keeps the hash of a stream's name apart from that of an equal error. A stored error has no NUL."""

Error = tuple[UUID, str]
"""The ID of a letter or message, and one of its errors as it is stored."""


class PageLetter(MaskedLetter):
    """A masked view that searches a large message for the words of an error only if the index lacks that error."""

    @cached_property
    def secrets(self) -> Secrets:
        if not self.is_too_large:
            return self.read_secrets()
        entries = LetterSearchEntry.objects.filter(pk=self._letter.pk, rules_version=get_view_version())
        return _IndexedSecrets(entries.values_list("errors", flat=True).first() or {}, self.read_secrets)


class _IndexedSecrets(Secrets):
    """Looks up each error in a `LetterSearchEntry.errors`, and calls `read_secrets` if one is missing."""

    is_empty = False

    def __init__(self, errors: dict[str, str | None], read_secrets: Callable[[], Secrets]) -> None:
        super().__init__()
        self._errors = errors
        self._read_secrets = cache(read_secrets)

    def hide(self, text: str) -> str:
        if not text:
            return text
        if (key := _hash(text)) in self._errors:
            return self._errors[key] or text
        return self._read_secrets().hide(text)

    def hide_in_name(self, name: str) -> str:
        return self._errors.get(_hash(_NAME_PREFIX + name)) or self._read_secrets().hide_in_name(name)


def index_errors(letter: DeadLetter, view: MaskedLetter) -> dict[str, str | None]:
    """Return the value for `LetterSearchEntry.errors`: the letter's errors with their secrets hidden.

    Each key is the hash of an original error. The value is None if that error quotes no secret. `letter` must come from
    `read_letters`.
    """
    letter_secrets = view.secrets
    # Without secrets, there is nothing to hide. After a decoder error, the secrets are not known.
    if letter_secrets.is_empty or letter_secrets.has_decoder_error:
        return {}
    errors = {(letter.error_text or "")[:MAX_ERROR_LENGTH], letter.error_class, letter.error_code}
    if letter.occurrence_count > 1:
        errors.update(letter.occurrences.order_by("-number").values_list(ERROR_START, flat=True)[:MAX_OCCURRENCES])
    if view.is_too_large:
        errors.update(_list_page_errors(letter, view))
    hidden = {error: letter_secrets.hide(error) for error in errors if error}
    if view.is_too_large:
        hidden |= {_NAME_PREFIX + name: letter_secrets.hide_in_name(name) for name in view.list_stream_names()}
    return {_hash(error): None if text == error else text for error, text in hidden.items()}


def _list_page_errors(letter: DeadLetter, view: MaskedLetter) -> list[str]:
    """Return the other texts in which the letter's own page hides secrets."""
    occurrences = letter.occurrences.order_by("-number")
    attempts = DeliveryLogEntry.objects.filter(message_id=letter.source_id).order_by("-logged_at")
    return [
        *occurrences.values_list(Left("last_reported_error", MAX_ERROR_LENGTH), flat=True)[:MAX_OCCURRENCES],
        *attempts.values_list(Left("failure_message", MAX_ERROR_LENGTH), flat=True)[:MAX_ATTEMPTS],
        *view.list_detail_texts(),
    ]


def hide_in_letter_errors(errors: Collection[Error]) -> dict[Error, str]:
    """Map each `(letter id, error)` to the error with the letter's secrets hidden.

    If the secrets could not be loaded, the value is a notice instead. The caller must still apply ordinary masking.
    """
    hidden = _find_indexed(errors)
    remaining = [error for error in errors if error not in hidden]
    letter_ids = {letter_id for letter_id, _text in remaining}
    by_letter = secrets.load_letter_secrets(letter_ids, secrets.PAGE_SECONDS, skip_large=True)
    return hidden | {(letter_id, text): _hide(text, by_letter[letter_id]) for letter_id, text in remaining}


def hide_in_letter_error(letter_id: UUID, error: str) -> str:
    """Return one error with the letter's secrets hidden, or a notice if the secrets could not be loaded."""
    if indexed := _find_indexed([(letter_id, error)]):
        return indexed[letter_id, error]
    return _hide(error, secrets.load_secrets(letter_id, skip_large=True))


def hide_in_message_errors(source: str, errors: Collection[Error]) -> dict[Error, str]:
    """Map each `(message id, error)` from the queue table `source` to the error with the message's secrets hidden.

    If the secrets could not be loaded, the value is a notice instead. A message that is neither queued nor
    dead-lettered has no known secrets.
    """
    body_ids, letter_ids = secrets.find_payloads(source, {pk for pk, text in errors if text})
    by_body = secrets.load_body_secrets(source, body_ids.values(), secrets.PAGE_SECONDS, skip_large=True)
    by_letter = hide_in_letter_errors([(letter_ids[pk], text) for pk, text in errors if pk in letter_ids])
    hidden = {}
    for pk, text in errors:
        if pk in letter_ids:
            hidden[pk, text] = by_letter[letter_ids[pk], text]
        else:
            message_secrets = by_body[body_ids[pk]] if pk in body_ids else Secrets()
            hidden[pk, text] = _hide(text, message_secrets)
    return hidden


def _find_indexed(errors: Collection[Error]) -> dict[Error, str]:
    """Map each `(letter id, error)` to the error's copy in the search index, in which secrets are already hidden.

    An error that has no up-to-date copy is left out.
    """
    letter_ids = {letter_id for letter_id, text in errors if text}
    current = LetterSearchEntry.objects.filter(rules_version=get_view_version())
    entries = current.only("has_secrets", "errors").in_bulk(letter_ids)
    hidden = {}
    for letter_id, text in errors:
        entry = entries.get(letter_id)
        start = text[:MAX_ERROR_LENGTH]
        if not text or (entry and not entry.has_secrets):  # There is nothing to hide.
            hidden[letter_id, text] = start
        elif entry and entry.errors and (key := _hash(start)) in entry.errors:
            hidden[letter_id, text] = entry.errors[key] or start  # None means that this error quotes no secret.
    return hidden


def _hide(text: str, message_secrets: Secrets) -> str:
    if text and message_secrets is UNKNOWN_SECRETS:
        return _("Open the message or its letter to see the error.")
    return message_secrets.hide(text[:MAX_ERROR_LENGTH])


def _hash(error: str) -> str:
    return sha256(error.encode(errors="surrogatepass")).hexdigest()[:32]
