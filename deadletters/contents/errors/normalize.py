"""Replace the variable data in an error message, such as IDs, numbers and host names, with placeholders.

"order 42 not found" and "order 43 not found" both become "order <number> not found", so they can share a group.
`normalize_message` replaces URLs and reprs first, then quoted and bracketed text, and finally applies `_VALUE_RULES`.

Changing these rules changes fingerprints and requires a new `fingerprints.VERSION`.
"""

import re
from dataclasses import dataclass

from queues.masking.text import MASK, mask_text

MAX_MESSAGE_LENGTH = 8_200
"""How many characters of a message are normalized. This covers the longest message that the drainer stores."""
MAX_PATTERN_LENGTH = 300

# The start of the note that ends a truncated message, as in "… (truncated, 9,000 characters)".
_TRUNCATION_MARKER = re.compile(r"… \((?:cut|truncated), ")
_OPENING_QUOTE = re.compile(r"(?<!\w)[bBfFrRuU]{0,2}([\"'`“‘«„])")
# Maps each opening quote to a regex for its closing quote, which must not be escaped or be followed by a letter.
_CLOSING_QUOTES = {
    opening: re.compile(rf"(?:(?<!\\)|(?<=\\\\)){closing}(?!\w)")
    for opening, closing in {'"': '"', "'": "'", "`": "`", "“": "”", "‘": "’", "«": "»", "„": "[“”]"}.items()
}
_BRACKET = re.compile(r"[\[\]{}]")
_MONTHS = (
    "(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sept?(?:ember)?"
    "|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?)"
)
_DAYS = "(?:mon|tue|wed|thu|fri|sat|sun)[a-z]{0,6}"
_TIME = r"\d{1,2}:\d{2}(?::\d{2}(?:[.,]\d+)?)?"
_ZONE = r"(?:\s?(?:Z|UTC|GMT|[+\-]\d{2}:?\d{2})(?!\w))?"

# An unquoted name is recognized by its context: "for user ann" and "user ann is locked", but not "user not found".
_NAMED_ENTITY = "(?:user(?: ?name)?|login|account|customer|tenant|role|owner|host(?: ?name)?|server|node|pod|peer)"
_PREPOSITION = "(?:for|by|as|of|on|at|in|to|from|with)"
_VERB = (
    "(?:is|was|has|had|does|doesn|did|not|can|cannot|could|may|must|already|lacks|failed|exceeded|refused|denied"
    "|timed|closed|returned|locked|disabled|expired|unreachable|unavailable)"
)
_COMMON_WORD = (
    f"(?:{_NAMED_ENTITY}|{_PREPOSITION}|{_VERB}|an?|the|and|or|no|that|because|after|before|while|when|during"
    "|id|name|key|type|data|input|record|profile|session|token|password|email|address|balance|limit|quota|status"
    "|settings|credentials|permissions?|certificate|request|response|error|timeout|lookup|update|service|[a-z]+tion)"
)
# A name such as "ann" or "Ann Lee". It is never a `_COMMON_WORD`, so that "user profile" is kept.
_NAME = rf"(?!{_COMMON_WORD}(?![\w\-]|\.\w))[^\W\d]\w*+(?>[.'\\\-]\w++){{0,8}}+(?-i: [A-Z][a-z]+)?"
_HOST_START = r"(?<![\w.\-])"
_DOMAIN_SUFFIX = "(?:com|net|org|io|dev|cloud|internal|local|localdomain|lan|corp|svc|consul|example|eu|uk|de|fr|ch)"

# Each rule is (regex, replacement). "<Order object at 0x7f3a>" and "<Order: 42>" both become "<Order>".
_URL_AND_REPR_RULES = (
    (re.compile(r"\b[a-zA-Z][a-zA-Z0-9+.\-]{1,30}://[^\s<>\"'`]*[^\s<>\"'`.,;:!?)\]}]"), "<url>"),
    (re.compile(r"<([^<>]{1,100}?)(?: object)? at 0x[0-9a-fA-F][^<>]*+>"), r"<\1>"),
    (re.compile(r"<([^\W\d][\w.]{0,100}): [^<>]*>"), r"<\1>"),
)
# The rules are applied in order, from the most specific to the most general.
_VALUE_RULES = (
    (re.compile(r"=\([^()]*\)"), "=<value>"),  # PostgreSQL: "Key (id)=(42)"
    # ann@shop.example
    (re.compile(r"(?<![\w.+\-])[\w.+\-]{1,64}@[\w\-]{1,63}(?:\.[\w\-]{1,63}){0,8}"), "<email>"),
    # "2026-01-31T12:00:00Z", and in the next rule "Mon, 3 Jan 2026"
    (re.compile(rf"(?<!\w)\d{{4}}-\d{{2}}-\d{{2}}(?:[T ]{_TIME}{_ZONE})?"), "<time>"),
    (
        re.compile(
            rf"(?<!\w)(?:{_DAYS},? )?(?:\d{{1,2}}[ \-]{_MONTHS}|{_MONTHS} \d{{1,2}},?)"
            rf"(?:[ \-]\d{{4}})?(?: {_TIME}{_ZONE})?(?!\w)",
            re.IGNORECASE,
        ),
        "<time>",
    ),
    # 10.0.0.1:5432
    (re.compile(r"(?<![\w.])\d{1,3}(?:\.\d{1,3}){3}(?:[:/]\d{1,5})?(?![\w.]\d)"), "<address>"),
    # A time of day, or a duration such as "1 day, 2:03:04"
    (re.compile(rf"(?<!\w)(?:-?\d+ days?, )?{_TIME}{_ZONE}(?![\w:])"), "<time>"),
    # An IPv6 address, such as fe80::1
    (re.compile(r"(?<![\w:.])(?=[0-9a-fA-F:]*\d)(?:[0-9a-fA-F]{0,4}:){2,7}[0-9a-fA-F]{0,4}(?:%\w+)?"), "<address>"),
    # /var/log/app, and in the next rule C:\logs\app
    (re.compile(r"(?<![\w/.~])(?:~|\.{1,2})?(?:/[^\s/:,;\"'<>()|]+){2,}/?"), "<path>"),
    (re.compile(r"(?<!\w)(?:[A-Za-z]:|\\)\\[^\s,;\"'<>()|]+"), "<path>"),
    # A host name has a well-known suffix ("db.internal") or a port ("redis:6379"), or follows a networking term
    # ("connect to db-main", "ENOTFOUND db"). Other dotted names are kept, because they may be code.
    (re.compile(rf"{_HOST_START}(?:[\w\-]++\.){{1,8}}{_DOMAIN_SUFFIX}(?::\d{{1,5}})?(?![\w\-]|\.\w)"), "<host>"),
    (re.compile(rf"{_HOST_START}[a-z][a-z\d.\-]*+:\d{{2,5}}(?!\w|[.:]\d)"), "<host>"),
    (
        re.compile(r"\b((?:connect(?:ing|ion)? to|route to|reach) )[a-z]\w*+(?:[.\-]\w++)+", re.IGNORECASE),
        r"\1<host>",
    ),
    (re.compile(r"\b((?:ENOTFOUND|EAI_AGAIN|tcp: lookup) )[\w.\-]+"), r"\1<host>"),
    # These three rules match the name in "user=ann" or "for user ann", "unknown user ann" and "user ann is locked".
    (re.compile(rf"\b({_NAMED_ENTITY}=|{_PREPOSITION} {_NAMED_ENTITY} ){_NAME}", re.IGNORECASE), r"\1<name>"),
    (
        re.compile(rf"\b((?:unknown|invalid|no such|find|resolve) {_NAMED_ENTITY}:? ){_NAME}", re.IGNORECASE),
        r"\1<name>",
    ),
    (re.compile(rf"\b({_NAMED_ENTITY} ){_NAME}(?= {_VERB}\b)", re.IGNORECASE), r"\1<name>"),
    # A number in any locale's digits and grouping, with an optional exponent and short unit.
    (
        re.compile(r"(?<![\w\-])[+\-−]?[.,]?\d+(?:[.,'’٬٫_]\d+)*(?:[eE][+\-]?\d+)?[^\W\d_]{0,3}%?(?![\w\-])"),
        "<number>",
    ),
    # Any other word with a digit, such as ord-42a
    (re.compile(r"(?<![\w\-])[\w\-]*\d[\w\-]*"), "<id>"),
    # A list of equal placeholders, such as "<number>, <number>", becomes a single placeholder.
    (re.compile(r"(<\w+>)(?:[\s,;|/&]+\1)+"), r"\1"),
)
_PLACEHOLDER = re.compile(r"<(?:address|email|host|id|items|name|number|path|time|url|value)>")
# In a key, "*, *" is reduced to "*" and "(*,)" to "(*)", so that the number of values does not matter.
_ADJACENT_WILDCARDS = re.compile(r"\*[\s,;:./_+*\-]*\*")
_TUPLE = re.compile(r"\(\*,?\)")


@dataclass(frozen=True, kw_only=True)
class MessagePattern:
    """A message without its variable data.

    Attributes:
        text: The masked pattern for display, such as "order <number> not found".
        key: The pattern for comparison, with every placeholder reduced to "*". A hexadecimal ID can become "<id>" in
            one message and "<number>" in the next, and both messages belong in the same group.
    """

    text: str
    key: str


def normalize_message(message: str) -> MessagePattern:
    """Return the pattern of an error message. Never raises."""
    marker = _TRUNCATION_MARKER.search(message[:MAX_MESSAGE_LENGTH])
    truncated = marker is not None or len(message) > MAX_MESSAGE_LENGTH
    # Mask first. The key is hashed into the fingerprint, which viewers can see. If the key contained a secret, they
    # could test guesses at the secret against that hash.
    end = marker.start() if marker else MAX_MESSAGE_LENGTH
    text = mask_text(message[:end])
    text = " ".join(text.split())
    for regex, placeholder in _URL_AND_REPR_RULES:
        text = regex.sub(placeholder, text)
    text = _replace_quoted(text, truncated=truncated)
    text = _replace_bracketed(text, truncated=truncated)
    for regex, placeholder in _VALUE_RULES:
        text = regex.sub(placeholder, text)
    key = _PLACEHOLDER.sub("*", text).replace(MASK, "*")
    key = _ADJACENT_WILDCARDS.sub("*", key)
    key = _TUPLE.sub("(*)", key)
    return MessagePattern(text=mask_text(text)[:MAX_PATTERN_LENGTH], key=key[:MAX_PATTERN_LENGTH])


def _replace_quoted(text: str, *, truncated: bool) -> str:
    """Replace quoted values. In a truncated message, an unclosed quote extends to the end."""
    parts: list[str] = []
    position = 0
    # If a quote is never closed, no later quote of that kind is either. Searching again would be quadratic.
    unclosed: set[str] = set()
    while opening := _OPENING_QUOTE.search(text, position):
        quote = opening[1]
        closing = None if quote in unclosed else _CLOSING_QUOTES[quote].search(text, opening.end())
        if closing or truncated:
            parts += text[position : opening.start()], "<value>"
            position = closing.end() if closing else len(text)
        else:
            unclosed.add(quote)
            parts.append(text[position : opening.end()])
            position = opening.end()
    return "".join(parts) + text[position:]


def _replace_bracketed(text: str, *, truncated: bool) -> str:
    """Replace the outermost square or curly brackets and their contents."""
    parts: list[str] = []
    position = start = depth = 0
    for bracket in _BRACKET.finditer(text):
        if bracket[0] in "[{":
            if depth == 0:
                start = bracket.start()
            depth += 1
        elif depth:
            depth -= 1
            if depth == 0:
                parts += text[position:start], "<items>"
                position = bracket.end()
    if depth and truncated:
        return "".join((*parts, text[position:start], "<items>"))
    return "".join((*parts, text[position:]))
