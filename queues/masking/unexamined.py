r"""Find the words of an error that could be secrets from a document that was too large to mask in full.

Finding a document's secrets takes far longer than parsing it. `Unexamined` therefore answers two cheaper questions, for
which it reads the document as plain text: which words its values contain, and whether it has any sign of a secret.

A *word* is a run of letters and digits. Escapes are decoded before a text is split into words, so `p%40ss`, `p\u0040ss`
and `p@ss` have the same words.
"""

import re
from contextlib import suppress
from urllib.parse import unquote

from django.utils.functional import cached_property

from deadletters.common.calls import HIDDEN, UNREGISTERED
from queues.masking.documents import OPAQUE_MARKERS, MaskedJSON
from queues.masking.text import may_contain_secret

PART_LENGTH = 8
"""An error may shorten a secret. Such a copy is recognised by this many of the secret's first or last characters."""

# The text is read in overlapping chunks, which limits the memory that its words take.
_CHUNK_LENGTH = 200_000
_OVERLAP = 4_000
_WORD = re.compile(r"[^\W_]++")
# An ordinary key, such as "user_name":. Any other key may be data, such as an e-mail address.
_FIELD_NAME = re.compile(r'"([A-Za-z_-]++\d?)":')
_HIDDEN_ARGUMENTS = re.compile(rf"{re.escape(HIDDEN)}\w")
_OTHER_BACKSLASH = re.compile(r"\\(?![nrt]|u[0-9a-fA-F]{4}|x[0-9a-fA-F]{2})")
_PUNCTUATION = bytes(byte for byte in range(128) if not chr(byte).isalnum() and chr(byte) != "%")
_TO_SPACES = bytes.maketrans(_PUNCTUATION, b" " * len(_PUNCTUATION))


class Unexamined:
    """The text of a document that exceeds a limit of masking. It is read only when a question is asked."""

    def __init__(self, document: MaskedJSON) -> None:
        self._text = document.unexamined
        self._parameters = document.parameters

    @cached_property
    def may_have_secrets(self) -> bool:
        """False if the document can only have secrets, such as card numbers, that an error's own masking recognises."""
        has_hidden_arguments = _HIDDEN_ARGUMENTS.search(self._parameters)
        if has_hidden_arguments or self._parameters.endswith(UNREGISTERED) or may_contain_secret(self._parameters):
            return True
        field_names, values = self._chunks
        for chunk in map(_unescape, field_names + values):  # A field's name is the usual sign, so try those first.
            if any(marker in chunk for marker in OPAQUE_MARKERS) or may_contain_secret(chunk):
                return True
        return False

    def has_word(self, word: str) -> bool:
        """Return True if a value of the document contains `word`, or the start or end of a long word is in `word`."""
        words = self._words
        if len(word) < PART_LENGTH:
            # The password in `mysql -px` is not a word of its own.
            return not words.isdisjoint((word, f"p{word}", f"P{word}"))
        starts = range(len(word) - PART_LENGTH + 1)
        return not words.isdisjoint(word[start : start + PART_LENGTH] for start in starts)

    @cached_property
    def _words(self) -> set[str]:
        """The short words of the document's values, and both ends of the long ones."""
        _field_names, values = self._chunks
        ends: set[str] = set()
        for words in map(split_words, values):
            ends.update([word[:PART_LENGTH] for word in words])
            ends.update([word[-PART_LENGTH:] for word in words if len(word) > PART_LENGTH])
        return ends

    @cached_property
    def _chunks(self) -> tuple[list[str], list[str]]:
        """The distinct field names of each chunk of the text, and the distinct texts between them."""
        field_names, values = [], []
        for start in range(0, len(self._text), _CHUNK_LENGTH):
            parts = _FIELD_NAME.split(self._text[start : start + _CHUNK_LENGTH + _OVERLAP])
            field_names.append("\n".join(dict.fromkeys(parts[1::2])))
            values.append("\n".join(dict.fromkeys(parts[::2])))
        return field_names, values


def split_words(text: str) -> set[str]:
    """Return the words of a text, with its backslash escapes and percent-encoding decoded."""
    # Splitting bytes is several times faster than a regular expression, which then has to read only the distinct parts.
    spaced = _unescape(text).encode(errors="replace").translate(_TO_SPACES).decode()
    parts = set(spaced.split())
    if spaced.isascii() and "%" not in spaced:
        return parts
    distinct = " ".join(parts)
    return set(_WORD.findall(unquote(unquote(distinct))))


def _unescape(text: str) -> str:
    """Decode the escapes of JSON and of Python's `repr()`, however often they have been escaped again."""
    if "\\" not in text:
        return text
    decoded = _OTHER_BACKSLASH.sub("", text).encode("latin-1", "backslashreplace").decode("unicode_escape")
    if "\\x" in text:  # The `repr()` of bytes escapes each byte of a character.
        with suppress(UnicodeError):
            return decoded.encode("latin-1").decode()
    return decoded
