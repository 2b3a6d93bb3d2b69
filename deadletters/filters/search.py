"""A filter as one line of text: `key:value` tokens and plain text, read and written."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.core.exceptions import BadFilter
from deadletters.filters.letters import LetterFilter

MAX_SEARCH = 8_000
"""Characters of a search: every filter at once, and the quotation marks."""

KEYS: Mapping[str, str] = {
    "status": gettext_noop("open, recovering, held, recovered or given up"),
    "type": gettext_noop("the message's type"),
    "reason": gettext_noop("the failure reason"),
    "cause": gettext_noop("why its queue gave up"),
    "source": gettext_noop("the queue that it is of"),
    "subject": gettext_noop("what it is about, as type:id"),
    "owner": gettext_noop("who looks after it; - is nobody"),
    "again": gettext_noop("yes: it died after a recovery"),
    "disposition": gettext_noop("what a person decided"),
    "since": gettext_noop("it died since, as 24h or 2026-01-31 in UTC"),
    "until": gettext_noop("it died before, as 24h or 2026-01-31 in UTC"),
    "destination": gettext_noop("where the outbox sends it"),
    "perspective": gettext_noop("the perspective that could not apply it"),
    "stream": gettext_noop("the id of its stream"),
    "group": gettext_noop("the id of its group"),
    "fingerprint": gettext_noop("16 characters that name its fault"),
    "generation": gettext_noop("the build on which it died"),
    "payload": gettext_noop("a text in one of the newest payloads"),
}
"""What may stand before a colon, and what it says."""

SYNONYMS = LetterFilter.SYNONYMS

_WORD = re.compile(
    r"""\s*
    (?:(?P<key>-?[a-z_]{1,40}):(?!//))?  # an address such as https://… is no filter
    (?:"(?P<quoted>(?:[^"\\]|\\.)*)(?P<end>"?)|(?P<bare>\S*))""",
    re.DOTALL | re.VERBOSE,
)
_ALMOST = re.compile(r"""(?<![\w.:/-])(?P<key>[^\W\d][\w-]{1,39})\s?[:=]\s?(?P<value>"[^"]*"|[^\s":=/]\S*)""")
"""What looks like a filter in a text: a word before a colon, or an equals sign, and its value."""
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_NEEDS_QUOTES = re.compile(r"[\s\"\\]|^//")


@dataclass(frozen=True, kw_only=True)
class Token:
    """A part of a search: a value under a key, or plain text without one."""

    key: str
    value: str


def read_search(text: str) -> LetterFilter:
    """Read a search; raises BadFilter for a key that is unknown, given twice or without a value, naming it."""
    if len(text) > MAX_SEARCH:
        raise BadFilter(_("A search has at most %(most)s characters.") % {"most": f"{MAX_SEARCH:,}"})
    values: dict[str, str] = {}
    plain: list[str] = []
    for token in tokens_of(text):
        key = _key(token)
        if not key:
            plain.append(token.value)
        elif key in values:
            raise BadFilter(_("The filter “%(key)s” is given more than once; once is enough.") % {"key": key})
        else:
            values[key] = token.value
    return LetterFilter.parse({**values, "q": " ".join(plain)})


def write_search(filters: LetterFilter) -> str:
    """Write a filter as the search that reads back as it."""
    return write_values(dict(filters.parts()))


def write_values(values: Mapping[str, str]) -> str:
    """Write values by filter as a search, those too that no filter understands; others than filters are left out."""
    written = [f"{name}:{quoted(value)}" for name in KEYS if (value := values.get(name, "").strip())]
    text = values.get("q", "").strip()
    return " ".join([*written, _plain(text)] if text else written)


def tokens_of(text: str) -> Iterator[Token]:
    """Yield the parts of a search; raises BadFilter for a quotation mark that is not closed."""
    at, text = 0, text.rstrip()
    while at < len(text) and (match := _WORD.match(text, at)):
        at = match.end()
        yield _token(match)


def _token(match: re.Match[str]) -> Token:
    key, quoted = match["key"] or "", match["quoted"]
    if quoted is not None:
        if not match["end"]:
            raise BadFilter(_("A quotation mark is not closed."))
        return Token(key=key, value=_ESCAPED.sub(r"\1", quoted))
    if key and not match["bare"] and not is_key(key):
        return Token(key="", value=f"{key}:")  # words such as "error: no such order"
    return Token(key=key, value=match["bare"])


def is_key(name: str) -> bool:
    """Say whether a filter is called so."""
    return name in KEYS or name in SYNONYMS


def _key(token: Token) -> str:
    """Return the filter that a token names, "" for plain text; raises BadFilter."""
    name = SYNONYMS.get(token.key, token.key)
    if name.startswith("-") and is_key(name[1:]):
        raise BadFilter(
            _("“%(name)s:” would mean all but these, which no list shows; say what is looked for instead.")
            % {"name": name}
        )
    if name and name not in KEYS:
        raise BadFilter(_no_filter(name) + " " + _("A text with a colon goes in quotation marks."))
    if name and not token.value.strip():
        raise BadFilter(
            _("The filter “%(name)s” has no value; write %(name)s:value, or a text in quotation marks.")
            % {"name": name}
        )
    return name


def meant(text: str) -> str:
    """Return the search that was perhaps meant by a plain text in which a filter is almost one; empty where none is."""
    for found in _ALMOST.finditer(text):
        if key := _closest(found["key"].lower(), cutoff=0.75):
            search = f"{text[: found.start()]}{key}:{found['value']}{text[found.end() :]}"
            return search if _is_understood(search) else ""
    return ""


def _is_understood(search: str) -> bool:
    try:
        return not read_search(search).is_empty
    except BadFilter:
        return False


def _closest(name: str, *, cutoff: float) -> str:
    """Return the known filter that is written most like a name; empty where none is."""
    close = get_close_matches(name, [*KEYS, *SYNONYMS], n=1, cutoff=cutoff)
    return SYNONYMS.get(close[0], close[0]) if close else ""


def _no_filter(name: str) -> str:
    """Return how the sentence ends: with a question after the known filter that is written most like the name."""
    close = _closest(name.lstrip("-"), cutoff=0.6)
    if close:
        return _("There is no filter “%(name)s”; did you mean “%(meant)s”?") % {"name": name, "meant": close}
    return _("There is no filter “%(name)s”.") % {"name": name}


def quoted(value: str) -> str:
    """Return a value as it stands behind its key."""
    if not _NEEDS_QUOTES.search(value):
        return value
    return '"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _plain(text: str) -> str:
    """Write plain text: as it is where it reads back so, else in quotation marks."""
    try:
        is_plain = read_search(text) == LetterFilter(q=text)
    except BadFilter:
        is_plain = False
    return text if is_plain else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
