"""The search syntax for dead letters, such as `status:open type:"shop.Pay" card declined`.

A search is a `LetterFilter` written as one line. Each `key:value` token sets the filter parameter of that name, and the
words without a key become the search text (`q`). A value with spaces goes in double quotes, where a backslash escapes
the next character. A value that is written as pages print it, such as a status or a time, needs no quotes.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from difflib import get_close_matches
from itertools import takewhile

from django.core.exceptions import ValidationError
from django.utils.datastructures import MultiValueDict
from django.utils.translation import gettext as _

from deadletters.base.filters.letters import LetterFilter

MAX_SEARCH = 8_000
"""Maximum length of a search; enough to use every key at once."""
MAX_VALUE_WORDS = 8
"""How many of the words after a filter can belong to its value, as in `since:Jan 5, 2027, 06:00:00 UTC`."""

SEARCH_FIELDS = {name: field for name, field in LetterFilter.get_term_fields().items() if name != "q"}
"""The form field of each filter parameter that can be written as `key:value`."""

KEYS = {**{name: name for name in SEARCH_FIELDS}, **LetterFilter.aliases}
"""Maps each accepted key, including aliases, to its filter parameter."""

_PREFERRED_ALIASES = {"type": "task", "generation": "build"}
OFFERED_KEYS = {
    name: _PREFERRED_ALIASES.get(name, name)
    for name in SEARCH_FIELDS
    if name not in ("disposition", "cause", "fingerprint")
}
"""Maps a filter parameter to the key that the help and autocomplete show for it, such as "task" for `type`.

`disposition`, `cause` and `fingerprint` are not shown, but a search still accepts them.
"""

# One token: an optional key and a quoted or bare value, such as `status:open`, `type:"a b"` or `declined`. A key may
# start with "-" only so that negation gets its own error message.
_TOKEN = re.compile(
    r"""\s*
    (?:(?P<key>-?[a-z_]{1,40}):(?!//))?  # The scheme of a URL is not a key.
    (?:"(?P<quoted>(?:[^"\\]|\\.)*)(?P<closing_quote>"?)|(?P<bare>\S*))""",
    re.DOTALL | re.VERBOSE,
)
# Text that may have been meant as `key:value`, such as `Typ=billing` or `status : open`.
_MISTYPED_TERM = re.compile(r"""(?<![\w.:/-])(?P<key>[^\W\d][\w-]{1,39})\s?[:=]\s?(?P<value>"[^"]*"|[^\s":=/]\S*)""")
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
# Without quotes, a value that starts with "//" would make `key://…` look like a URL.
_NEEDS_QUOTES = re.compile(r"[\s\"\\]|^//")


def parse_search(search: str) -> LetterFilter:
    """Convert a search to a filter.

    Raises:
        ValidationError: The search is too long or malformed, or a term is unknown, repeated, empty or invalid.
    """
    if len(search) > MAX_SEARCH:
        message = _("A search can have at most %(limit)s characters.")
        raise ValidationError(message, code="max_length", params={"limit": f"{MAX_SEARCH:,}"})

    params: MultiValueDict[str, str] = MultiValueDict()
    words = []
    for key, value in _join_displayed_values(list(tokenize(search))):
        if not key:
            words.append(value)
        elif key not in KEYS:
            raise _unknown_key_error(key)
        elif not value.strip():
            message = _("The filter “%(key)s” needs a value, as in %(key)s:value.")
            raise ValidationError(message, code="required", params={"key": key})
        else:
            params.appendlist(key, value)
    params["q"] = " ".join(words)
    return LetterFilter.parse(params)


def _join_displayed_values(tokens: list[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    """Convert each value that is written as pages print it, which may take the following words too.

    For example, `status:given up` becomes `status:given_up`, and `since:2027-01-05 06:00` becomes one time.
    """
    position = 0
    while position < len(tokens):
        key, value = tokens[position]
        position += 1
        if key in KEYS:
            following = takewhile(lambda token: not token[0], tokens[position : position + MAX_VALUE_WORDS])
            words = [word for _key, word in following]
            for count in range(len(words), -1, -1):
                if displayed := SEARCH_FIELDS[KEYS[key]].read_displayed(" ".join([value, *words[:count]]).strip()):
                    value = displayed
                    position += count
                    break
        yield key, value


def starts_with_filter(text: str) -> bool:
    """Return True if a text begins with a search key and its value, as in `status:held`."""
    match = _TOKEN.match(text)
    return bool(match and match["key"] in KEYS and (match["bare"] or match["quoted"]))


def format_search(params: Mapping[str, str]) -> str:
    """Convert filter parameters, such as `LetterFilter.terms`, to the text of the search box.

    Invalid values are kept so that the user can correct them. Parameters without a search key, such as the page size,
    are omitted.
    """
    values = {OFFERED_KEYS.get(name, name): params.get(name, "").strip() for name in SEARCH_FIELDS}
    tokens = [format_term(key, value) for key, value in values.items() if value]
    if text := params.get("q", "").strip():
        # Text such as `status:open` must be quoted, or it would be read as a filter when the search is submitted.
        try:
            needs_quotes = parse_search(text).terms != {"q": text}
        except ValidationError:
            needs_quotes = True
        tokens.append(_quote(text) if needs_quotes else text)
    return " ".join(tokens)


def format_term(key: str, value: str) -> str:
    """Return `key:value`, quoting the value if necessary."""
    return f"{key}:{_quote(value) if _NEEDS_QUOTES.search(value) else value}"


def tokenize(search: str) -> Iterator[tuple[str, str]]:
    """Split a search into `(key, value)` pairs. `status:open card` yields ("status", "open") and ("", "card").

    Raises:
        ValidationError: A quotation mark is not closed.
    """
    search = search.rstrip()
    position = 0
    while position < len(search) and (match := _TOKEN.match(search, position)):
        position = match.end()
        key = match["key"] or ""
        if match["quoted"] is not None:
            if not match["closing_quote"]:
                raise ValidationError(_("A quotation mark is not closed."), code="unclosed_quote")
            yield key, _ESCAPE.sub(r"\1", match["quoted"])
        elif key and key not in KEYS and not match["bare"]:
            yield "", f"{key}:"  # Ordinary text, as in "error: no such order".
        else:
            yield key, match["bare"]


def suggest_correction(text: str) -> str:
    """Return the search with its first mistyped filter corrected, such as `type:billing` for `Typ=billing`.

    Return "" if there is nothing to correct, or if the corrected search would be invalid.
    """
    for name, field in SEARCH_FIELDS.items():  # A filter as its chip prints it, such as "Failed again: Yes".
        if " " in str(field.label):
            text = text.replace(f"{field.label}: ", f"{name}: ")
    for match in _MISTYPED_TERM.finditer(text):
        if keys := get_close_matches(match["key"].lower(), KEYS, n=1, cutoff=0.75):
            corrected = f"{text[: match.start()]}{KEYS[keys[0]]}:{match['value']}{text[match.end() :]}"
            with suppress(ValidationError):
                parse_search(corrected)
                return corrected
            break
    return ""


def _unknown_key_error(key: str) -> ValidationError:
    if key.removeprefix("-") in KEYS:
        message = _("Negated filters such as “%(key)s:” are not supported.")
        return ValidationError(message, code="negated", params={"key": key})
    if matches := get_close_matches(key.removeprefix("-"), KEYS, n=1):
        message = _("Unknown filter “%(key)s”. Did you mean “%(suggestion)s”? Put text with a colon in quotes.")
        return ValidationError(message, code="unknown", params={"key": key, "suggestion": KEYS[matches[0]]})
    message = _("Unknown filter “%(key)s”. Put text with a colon in quotes.")
    return ValidationError(message, code="unknown", params={"key": key})


def _quote(value: str) -> str:
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'
