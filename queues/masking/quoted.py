"""Hide the values that are masked in a message where its errors quote them, as PostgreSQL quotes a failing row.

A mask in a predictable place would tell the reader what it replaces. So the more a value looks like an ordinary word,
the fewer places are searched for it.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import islice
from typing import Any
from urllib.parse import quote, quote_plus, unquote

from deadletters.common.json_text import Gap, JSONObject
from deadletters.common.text import escape_controls, make_storable
from queues.masking.documents import Masked, MaskedJSON
from queues.masking.secrets.formats import Span
from queues.masking.secrets.values import is_empty, is_known_word, looks_generated
from queues.masking.text import MASK, MAX_TEXT_LENGTH, TOO_COMPLEX, mask_text

_MIN_LENGTH = 3
_PART_LENGTH = 8
"""A truncated value is recognised by this many characters. Comparing more would let a sender guess them one by one."""
_MAX_CUT_DISTANCE = 8_000
_MAX_SEARCHED_CHARACTERS = 200_000_000
_MAX_MATCHES = 5_000

_SHORT = re.compile(r".{,3}|[A-Za-z]{,5}")
_FIELD_NAME = re.compile(r"[A-Za-z_-]++\d?")
"""Any other key is data, as in a dictionary of e-mail addresses."""
_DISTINCTIVE = re.compile(r"(?=.*\d)(?=.*\D).{8}|.{20}", re.DOTALL)
_BEFORE_VALUE = re.compile(r"""(?:\A|['"`(\[=]|[,:] ?)\Z""")
_AFTER_VALUE = re.compile(r"""\\*+['"`)\],;&}@\r\n]|\Z""")
_INSIDE_WORD = re.compile(r"(?<=[^\W_])(?<!\\[nrt])(?<!%[0-9A-F]{2})(?<!\\x[0-9a-f]{2})(?<! -p)(?=[^\W_])")
_FRAME = re.compile(
    r"""
      ^ (?P<indent> [ |]*+ ) File[ ]"[^"\n]*+",[ ]line[ ].*+ (?P<source> (?> \n (?P=indent) [ ].*+ )*+ )
    | ^ [ \t]++ at[ ][\w$<>]++\..*+
    | ^ [ |]*+ (?> [a-z_][a-z_\d]*+ \. )++ [A-Z][A-Za-z]++ (?= :[ ] | [ ]\[ )  # An exception class with its module
    | Traceback[ ]\(most[ ]recent[ ]call[ ]last\)
    """,
    re.MULTILINE | re.VERBOSE,
)
_ELLIPSIS = re.compile(r"\.\.\.|…")
_BEFORE_OUR_CUT = re.compile(rf"[^•\n]{{1,{_PART_LENGTH - 1}}}(?=\n?… \(truncated, )")


class Secrets:
    """The masked values of a message's payload and metadata. Never use an edited payload: edits could test guesses."""

    def __init__(self, *documents: MaskedJSON) -> None:
        self._masks = [masked for document in documents for masked in document.secrets]
        self.has_decoder_error = any(document.has_decoder_error for document in documents)
        """True if another attempt could find more secrets."""

    @cached_property
    def _spellings(self) -> set[str]:
        values = {value.strip() for masked in self._masks for value in _iter_hidden(masked)}
        # An error may quote only the token of "Bearer x", or one cookie of several.
        values |= {part for value in values for part in re.split(r"[\s;,=:]+", value) if looks_generated(part)}
        values |= {value.partition(" ")[2] for value in values if value.lower().startswith(("bearer ", "token "))}
        return {
            spelling
            for value in values
            if len(value) >= _MIN_LENGTH and not is_empty(value) and not is_known_word(value)
            for spelling in _spell(value)
        }

    @property
    def is_empty(self) -> bool:
        """True if `hide` changes no text."""
        return not self._spellings

    def hide(self, text: str) -> str:
        """Return an error without the secrets that it quotes. It must still be masked like any other text."""
        if not text or not self._spellings:
            return text
        head = text[: 2 * MAX_TEXT_LENGTH]
        if len(self._spellings) * len(head) > _MAX_SEARCHED_CHARACTERS:
            return TOO_COMPLEX
        spans = list(islice(self._find(head), _MAX_MATCHES))
        if len(spans) == _MAX_MATCHES:
            return TOO_COMPLEX
        spans = [(start, end) for start, end in spans if start < end]
        return mask_text(text, known=spans) if spans else text

    def hide_in_json(self, value: Any) -> Any:
        """Apply `hide` to the keys and values of a masked document."""
        if not self._masks:
            return value
        if isinstance(value, dict):
            return {self.hide_in_json(key): self.hide_in_json(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.hide_in_json(item) for item in value]
        text = str(getattr(value, "text", value))
        hidden = self.hide(text)
        if hidden == text:
            return value
        return Masked(hidden, getattr(value, "original", value))

    def _find(self, text: str) -> Iterator[Span]:
        """Yield the offsets of the secrets. A rejected match is an empty span, so that the caller can count it."""
        if "… (truncated, " in text:  # Too little of a secret may be left to recognise it.
            yield from (match.span() for match in _BEFORE_OUR_CUT.finditer(text))
        if not any(_may_quote(text, secret) for secret in self._spellings):
            return
        messages = _FRAME.sub(lambda frame: "\n" * len(frame[0]), text)
        with_source = _FRAME.sub(lambda frame: (frame["source"] or "").rjust(len(frame[0]), "\n"), text)
        has_ellipsis = _ELLIPSIS.search(messages)
        for secret in self._spellings:
            is_distinctive = _DISTINCTIVE.match(secret)
            searched_text = with_source if is_distinctive else messages
            for start, end in _find_all(searched_text, secret):
                is_accepted = is_distinctive or _stands_alone(text, start, end)
                yield (start, end) if is_accepted else (start, start)
            if has_ellipsis and len(secret) > _PART_LENGTH:
                yield from _find_truncated(messages, secret)


class _UnknownSecrets(Secrets):
    is_empty = False

    def hide(self, text: str) -> str:
        if not text:
            return text
        return f"{MASK} (hidden: the payload was not read)"


UNKNOWN_SECRETS: Secrets = _UnknownSecrets()


def _iter_hidden(masked: Masked) -> Iterator[str]:
    """Yield the strings and numbers that a mask replaces, or the masked parts of a string such as a URL."""
    if masked != MASK:
        first, *middle, last = masked.split(MASK) if MASK in masked else ("", "")
        rest = str(masked.original).removeprefix(first).removesuffix(last)
        position = 0
        for shown in middle:
            end = rest.find(shown, position + 1)
            if end < 0:
                return
            yield rest[position:end].strip("'\"")
            position = end + len(shown)
        yield rest[position:].strip("'\"")
        return
    pending = [masked.original]
    while pending:
        value = pending.pop()
        if isinstance(value, Mapping | JSONObject):
            pending += (item for key, item in dict(value).items() if key != "__type__")
            pending += (key for key in dict(value) if not _FIELD_NAME.fullmatch(str(key)))
        elif isinstance(value, list | tuple):
            pending += value
        elif not isinstance(value, Gap):
            yield str(getattr(value, "text", value))


def _spell(value: str) -> Iterable[str]:
    """Return a value as Python, JSON, SQL and URLs write it. An error's repr() may escape that once more."""
    if value.isascii() and value.isalnum():
        return [value]
    data = make_storable(value).encode()
    spellings = {value, repr(value)[1:-1], repr(data)[2:-1], value.replace("'", "''"), unquote(value)}
    spellings |= {json.dumps(value)[1:-1], json.dumps(value, ensure_ascii=False)[1:-1]}
    spellings |= {spelling.replace("\\", "\\\\") for spelling in spellings}
    spellings |= {spelling.replace(mark, f"\\{mark}") for spelling in spellings for mark in "'\"/"}
    spellings |= {quote(data, safe) for safe in ("", "/", "!#$%&'()*+,/:;=?@[]")} | {quote_plus(data)}
    return spellings | set(map(escape_controls, spellings))


def _may_quote(text: str, secret: str) -> bool:
    """Return False if neither end of a secret can be in a text, even after line breaks have replaced its frames."""
    return "\n" in secret or secret[:_PART_LENGTH] in text or secret[-_PART_LENGTH:] in text


def _find_all(text: str, part: str) -> Iterator[Span]:
    end = 0
    while (start := text.find(part, end)) >= 0:
        end = start + len(part)
        yield start, end


def _stands_alone(text: str, start: int, end: int) -> bool:
    """Return True for a whole word. A short one must also be delimited like a value."""
    if _SHORT.fullmatch(text, start, end):
        return bool(_BEFORE_VALUE.search(text, max(start - 2, 0), start) and _AFTER_VALUE.match(text, end))
    return not _INSIDE_WORD.match(text, start) and not _INSIDE_WORD.match(text, end)


def _find_truncated(text: str, secret: str) -> Iterator[Span]:
    """Yield the offsets from the start of a secret to an ellipsis, and from an ellipsis to its end."""
    reach = min(len(secret), _MAX_CUT_DISTANCE) + len("...") - 1
    for start, end in _find_all(text, secret[:_PART_LENGTH]):
        ellipsis = _ELLIPSIS.search(text, end, start + reach + 1)
        yield (start, ellipsis.start()) if ellipsis else (start, start)
    for start, end in _find_all(text, secret[-_PART_LENGTH:]):
        ellipsis = _ELLIPSIS.search(text, max(end - reach, 0), start)
        yield (ellipsis.end(), end) if ellipsis else (end, end)
