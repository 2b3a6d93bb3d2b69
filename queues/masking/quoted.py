"""Hide a message's secrets where its error text repeats them.

For example, PostgreSQL reports "Failing row contains (7, ann, x)". Nothing in that text says that "x" is a password,
but the payload does. So `Secrets` collects the values that were masked in the payload, and searches errors for them.

If a payload is too large to mask in full, its secrets are not known. Each of its words then counts as a secret, unless
the payload has no sign of any. See `unexamined`.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any
from urllib.parse import quote, quote_plus, unquote

from django.utils.functional import cached_property

from deadletters.common.json_text import Gap, JSONObject
from deadletters.common.text import escape_controls, make_storable
from queues.masking.documents import Masked, MaskedJSON
from queues.masking.quoted_spans import DISTINCTIVE, MIN_LENGTH, REJECTED, find_all, find_secrets, find_shared
from queues.masking.secrets.formats import Span
from queues.masking.secrets.names import fold_case
from queues.masking.secrets.values import is_empty, is_known_word, looks_generated
from queues.masking.text import MASK, MAX_TEXT_LENGTH, TOO_COMPLEX, mask_text
from queues.masking.unexamined import PART_LENGTH, Unexamined

# An error that exceeds either of these limits is replaced with `TOO_COMPLEX`.
_MAX_SEARCHED_CHARACTERS = 200_000_000  # The length of the error, times the number of strings to search for.
_MAX_MATCHES = 5_000

# An ordinary key, such as "user_name". Any other key of a masked object is treated as secret data, as in a dictionary
# whose keys are e-mail addresses.
_FIELD_NAME = re.compile(r"[A-Za-z_-]++\d?")
# An offset between two letters or two digits. A name can join a word to a number, as in "order1042".
_INSIDE_NAME_PART = re.compile(r"(?<=[^\W\d_])(?=[^\W\d_])|(?<=\d)(?=\d)")
# A value inside a text, such as the ID in "/customers/42", but not a part of a date, an amount or an e-mail address.
_VALUE_IN_TEXT = re.compile(r"[\w@+-]++(?>\.[\w@+-]++)*+")
# Deadletters leaves the marker "… (truncated, " where it has truncated a text. This matches the characters just before
# the marker. They could be the start of a secret, but too short a part of it to be recognised (see `PART_LENGTH`).
_BEFORE_OUR_CUT = re.compile(rf"[^•\n]{{1,{PART_LENGTH - 1}}}(?=\n?… \(truncated, )")


class Secrets:
    """Hides the values that were masked in a message's payload and metadata wherever an error repeats them.

    Never pass a payload that a user has edited. The user could put a guess in a secret field, and see whether the guess
    is then masked in the error.

    The first of the `documents` is the payload.
    """

    def __init__(self, *documents: MaskedJSON) -> None:
        self._payload = documents[0].value if documents else None
        self._masks = [
            masked
            for document in documents
            for masked in document.secrets
            # In a document that was not read to its end, a value can be masked for its position alone, without being a
            # secret. `_unexamined` finds the real secrets of such a document.
            if not (document.unexamined and masked.is_by_position)
        ]
        self._unexamined = [Unexamined(document) for document in documents if document.unexamined]
        self._is_searchable = all(document.is_searchable for document in documents)  # False if one was not read.
        self.has_decoder_error = any(document.has_decoder_error for document in documents)
        """True if a payload decoder has failed, so that a later attempt could find more secrets."""

    @cached_property
    def _spellings(self) -> set[str]:
        """The strings to search errors for: each secret in plain, escaped and URL-encoded forms."""
        values = {value.strip() for masked in self._masks for value in _iter_hidden(masked)}
        # An error may quote only the token of "Bearer x", or one cookie of several.
        values |= {part for value in values for part in re.split(r"[\s;,=:]+", value) if looks_generated(part)}
        values |= {value.partition(" ")[2] for value in values if value.lower().startswith(("bearer ", "token "))}
        # Leave out placeholders such as "***" (`is_empty`), and words that are common in errors, such as "invalid".
        return {
            spelling
            for value in values
            if len(value) >= MIN_LENGTH and not is_empty(value) and not is_known_word(value)
            for spelling in _spell(value)
        }

    @cached_property
    def _shown_values(self) -> set[str]:
        """The keys and values that the masked payload shows, as the 42 of `{"id": 42, "auth": {"id": 42}}`."""
        return {value for text in iter_texts(self._payload) for value in (text, *_VALUE_IN_TEXT.findall(text))}

    @property
    def is_empty(self) -> bool:
        """True if there are no secrets to search for, so that `hide` returns every text unchanged."""
        return self._is_searchable and not self._spellings and not self._unexamined

    def hide(self, text: str) -> str:
        """Return an error text with the message's secrets masked.

        The caller must still pass the result to `mask_text`, because the text can contain other secrets.
        """
        if not text or self.is_empty:
            return text
        if not self._is_searchable:
            return f"{MASK} (hidden: the payload was not read)"
        # `mask_text` hides everything after `MAX_TEXT_LENGTH`. Search further, in case a secret crosses that limit.
        head = text[: 2 * MAX_TEXT_LENGTH]
        if len(self._spellings) * len(head) > _MAX_SEARCHED_CHARACTERS:
            return TOO_COMPLEX
        shared = (span for document in self._unexamined for span in find_shared(head, document))
        spans = list(islice(chain(self._find(head), shared), _MAX_MATCHES))
        if len(spans) == _MAX_MATCHES:
            return TOO_COMPLEX
        spans = [span for span in spans if span != REJECTED]
        return mask_text(text, known=spans) if spans else text

    def are_in(self, name: str) -> bool:
        """Return True if a short text, such as a subject's ID, repeats a value that is masked.

        In a document that is too large to examine and has a sign of a secret, every value counts as masked. A value
        that the masked payload also shows does not count.
        """
        return not self._is_searchable or any(self._select_hidden(name, find_secrets(name, self._spellings)))

    def hide_in_name(self, name: str) -> str:
        """Return a name that a sender has built from its message, such as a stream's, with the secrets masked.

        Unlike in `hide`, case is ignored, and a short secret needs no quotes: "Anna" is masked in "user-anna". A value
        that the masked payload also shows is kept.
        """
        if not self._is_searchable or len(self._spellings) * len(name) > _MAX_SEARCHED_CHARACTERS:
            return MASK
        lowercase = fold_case(name)
        matches = (
            span
            for secret in self._spellings
            for span in find_all(lowercase, fold_case(secret))
            if DISTINCTIVE.match(secret) or not any(_INSIDE_NAME_PART.match(name, offset) for offset in span)
        )
        spans = list(islice(self._select_hidden(name, matches), _MAX_MATCHES))
        if len(spans) == _MAX_MATCHES:
            return MASK
        return mask_text(name, known=spans) if spans else name

    def _select_hidden(self, name: str, matches: Iterable[Span]) -> Iterator[Span]:
        """Yield the `matches` in a name, and its parts from unexamined documents, unless the payload shows them."""
        shared = (span for document in self._unexamined for span in find_shared(name, document))
        for start, end in chain(matches, shared):
            if (start, end) != REJECTED and self._shown_values.isdisjoint((name, name[start:end])):
                yield start, end

    def hide_in_json(self, value: Any) -> Any:
        """Return a copy of an already masked JSON value, with `hide` applied to every key and value."""
        if self.is_empty:
            return value
        if isinstance(value, dict):
            return {self.hide_in_json(key): self.hide_in_json(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.hide_in_json(item) for item in value]
        text = _get_text(value)
        hidden = self.hide(text)
        if hidden == text:
            return value
        return Masked(hidden, getattr(value, "original", value))

    def _find(self, text: str) -> Iterator[Span]:
        """Yield the (start, end) offsets of the secrets in `text`. `REJECTED` matches count towards `_MAX_MATCHES`."""
        if "… (truncated, " in text:  # Mask the last characters before each marker, in case they start a secret.
            yield from (match.span() for match in _BEFORE_OUR_CUT.finditer(text))
        yield from find_secrets(text, self._spellings)


UNKNOWN_SECRETS = Secrets(MaskedJSON(None, is_searchable=False))
"""Stands in for the secrets of a payload that was not read. Any error might quote one, so it is hidden whole."""


def iter_texts(value: Any) -> Iterator[str]:
    """Yield the texts of a masked JSON value to which `Secrets.hide_in_json` applies `hide`."""
    if isinstance(value, dict | list):
        for child in chain.from_iterable(value.items()) if isinstance(value, dict) else value:
            yield from iter_texts(child)
    else:
        yield _get_text(value)


def _get_text(value: Any) -> str:
    return str(getattr(value, "text", value))  # A `RawJSON` number keeps its digits in `text`.


def _iter_hidden(masked: Masked) -> Iterator[str]:
    """Yield the original strings that the masks in `masked` have replaced.

    - If parts of a string were masked, yield those parts. If "a=x b=y" is shown as "a=•••••• b=••••••", yield "x", "y".
    - If a whole value was masked, yield every string and number inside that value.
    """
    if masked != MASK:
        # Only parts were masked. Find each part that is still shown in the original, from left to right. The text
        # between those parts is secret.
        shown_prefix, *shown_between, shown_suffix = masked.split(MASK) if MASK in masked else ("", "")
        rest = str(masked.original).removeprefix(shown_prefix).removesuffix(shown_suffix)
        position = 0
        for shown in shown_between:
            end = rest.find(shown, position + 1)
            if end < 0:  # The shown text differs from the original, so the remaining secrets cannot be located.
                return
            yield rest[position:end].strip("'\"")
            position = end + len(shown)
        yield rest[position:].strip("'\"")
        return
    # The whole value was masked, and it may be a nested object or list.
    pending = [masked.original]
    while pending:
        value = pending.pop()
        if isinstance(value, Mapping | JSONObject):
            # Take the values, except the type tag of an encoded value, such as {"__type__": "bytes", ...}.
            pending += (item for key, item in dict(value).items() if key != "__type__")
            # Take the keys that look like data rather than field names.
            pending += (key for key in dict(value) if not _FIELD_NAME.fullmatch(str(key)))
        elif isinstance(value, list | tuple):
            pending += value
        elif not isinstance(value, Gap):  # A `Gap` stands for a part of the JSON that was not read.
            yield _get_text(value)


def _spell(value: str) -> Iterable[str]:
    """Return the forms in which an error might quote `value`: plain, or escaped for Python, JSON, SQL or a URL.

    Forms that are escaped twice are included, because the `repr()` of an error escapes its text again.
    """
    if value.isascii() and value.isalnum():
        return [value]
    data = make_storable(value).encode()
    spellings = {value, repr(value)[1:-1], repr(data)[2:-1], value.replace("'", "''"), unquote(value)}
    spellings |= {json.dumps(value)[1:-1], json.dumps(value, ensure_ascii=False)[1:-1]}
    spellings |= {spelling.replace("\\", "\\\\") for spelling in spellings}
    spellings |= {spelling.replace(mark, f"\\{mark}") for spelling in spellings for mark in "'\"/"}
    spellings |= {quote(data, safe) for safe in ("", "/", "!#$%&'()*+,/:;=?@[]")} | {quote_plus(data)}
    return spellings | set(map(escape_controls, spellings))
