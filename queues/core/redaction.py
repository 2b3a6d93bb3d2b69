"""Mask secrets in payloads, headers and error messages.

Masking is a heuristic based on field names and well-known formats. It runs on untrusted input, so every pattern must
take linear time: quantifiers are possessive or bounded, and an unterminated value is consumed instead of rescanned.
The MASK_KEYS and MASK_PATTERNS settings add to the built-in rules.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from hashlib import sha256
from os.path import commonprefix
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from django.conf import settings

from deadletters.common.text import truncation_marker
from deadletters.common.tokens import SOURCE_TOKEN_PATTERN, TOKEN_PATTERN

MASK = "••••••"

DEFAULT_KEYS = frozenset(
    {
        "password", "passwd", "pwd", "passphrase", "passcode", "password_hash", "password_confirm",
        "password_confirmation", "otp", "pin",
        "secret", "client_secret", "secret_key", "private_key", "access_key", "signing_key", "encryption_key",
        "api_key", "apikey", "account_key", "master_key", "shared_key", "subscription_key",
        "token", "access_token", "refresh_token", "id_token", "authtoken", "csrftoken", "csrfmiddlewaretoken",
        "csrf", "xsrf", "jwt",
        "auth", "authorization", "credential", "credentials", "signature", "sig", "cookie", "set_cookie", "session_id",
        "sessionid", "session_key",
        "card_number", "cardnumber", "pan", "cvv", "cvc", "iban", "ssn",
    }
)  # fmt: skip

_MIN_SUFFIX_LENGTH = 6
"""Keys of this length also match at the end of a word: `adminpassword` is a secret, but `span` is not a `pan`."""
_PROSE_KEYS = frozenset({"auth", "pin"})
"""Keys that are not searched for in free text, because they occur in prose, as in "auth: connection refused"."""
_NAME_FIELDS = ("name", "key", "field", "header", "type")
_VALUE_FIELDS = ("value", "values", "id")
"""In an object such as {"name": "password", "value": "x"}, a name field decides whether the value fields are secret."""
_TRUNCATION_MARGIN = 4_000
"""How many characters beyond the limit `mask_and_truncate` reads to recognise a secret that crosses it."""
_MAX_DECODINGS = 3
"""How many layers of percent-encoding are searched. A URL gains a layer each time it is nested in another URL."""
_SOURCE = Path(__file__).read_bytes()


def _any_of(keys: Iterable[str]) -> str:
    """Return a regular expression that matches each key in snake case, kebab case or as one word."""
    return "|".join(sorted((key.replace("_", "[_-]?") for key in keys), key=len, reverse=True))


_FLAGS = re.IGNORECASE | re.VERBOSE
_CAMEL_CASE_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_WORD_SEPARATOR = re.compile(r"[\W_]+")

# Building blocks of the patterns below.
_QUOTE = r"""\\{0,8}["']"""  # Backslashes precede the quotes of JSON that is nested in a JSON string.
_STRING = r"""(?: "(?:[^"\\\n]++|\\.)*+"? | '(?:[^'\\\n]++|\\.)*+'? | \\{1,8}"[^"\n]*+"? | \\{1,8}'[^'\n]*+'? )"""
_DELIMITERS = r"""\s,;&"'<>{}\])"""
_ASSIGN = rf"(?: {_QUOTE} | \] ){{0,2}} \s*+ [=:]{{1,3}}+>? \s*+"  # The end of key=, key=>, "key": or ["key"]=
_VALUE = rf"""
    (?: {MASK}(?=[{_DELIMITERS}@]|\Z)                                               # already masked
      | (?: (?:basic|bearer|digest|token) \s++ )?
        (?: (?: [\w.]{{1,40}}\( )? [bru]{{0,2}} {_STRING} [^{_DELIMITERS}]*+        # "x", b'x' or SecretStr('x'
          | [\[({{] (?: {_STRING} | [^"'\[\](){{}}\n] )*+ [\])}}] [^{_DELIMITERS}]*+  # a flat collection
          | [\[({{] [^\n]*+                                                         # a nested one: the whole line
          | [^\s,;&"'<>{{}}]++                                                      # an unquoted value
        )
    )
"""

# In these patterns, group 1 is kept and the rest of the match is masked.
_PRIVATE_KEY = re.compile(r"(-----BEGIN [A-Z ]{0,40}PRIVATE KEY(?: BLOCK)?-----).*?(?=-----END|\Z)", re.DOTALL)
_HTTP_HEADER = re.compile(
    r"""
    \b ( (?:set-)?cookie: [ \t]*+
       | authorization: [ \t]*+ (?= (?:basic|bearer|digest|hawk|negotiate|ntlm|token|aws4-hmac-sha256) [ \t] ) )
    (?: = (?: "[^"\r\n]*+"? | '[^'\r\n]*+'? ) | [^\r\n"'] )++
    """,
    _FLAGS,
)
_BEARER_TOKEN = re.compile(r"\b(bearer\s)\s*+[\w.~+/=-]{6,}", re.IGNORECASE)
_URL_CREDENTIALS = re.compile(
    r"""
    (?<=://)
    (?: ( [^\s:/@\[]*+ : )
        (?: [^\s/]+ (?=@)                           # user:password@
          | [^\s/…]++ (?=\n?…)                      # user:passw… truncated before the text was stored
          | (?! \d{1,5} \W*+ \Z ) [^\s/]++ \Z       # the same without an ellipsis, unless it is host:port
        )
      | [^\s:/@]{20,}+ (?=@)                        # token@
      | [^\s:/@.…]++ (?=\n?…)                       # tok…
    )
    """,
    re.VERBOSE,
)

_JSON_WEB_TOKEN = re.compile(r"\beyJ[\w-]{8,}+(?P<claims>\.[\w-]{8,}+(?:\.[\w-]*+)?)?")
_CARD_NUMBER = re.compile(
    r"""
    (?<![\w.-])
    (?: (?: 4\d{3} | 5[1-5]\d\d | 2[2-7]\d\d | 35\d\d | 6011 | 6[25]\d\d ) ([ -]?) \d{4} \1 \d{4} \1 \d{4}
      | 3[47]\d\d ([ -]?) \d{6} \2 \d{5}   # American Express
    ) (?![\w-])
    """,
    re.VERBOSE | re.ASCII,
)
# PostgreSQL reports a constraint violation as: Key (user_id, token)=(7, x) already exists.
_CONSTRAINT_DETAIL = re.compile(
    r"(\b[Kk]ey \((?P<columns>[^\n=]{1,300})\)=\().*?(?=\) (?:already exists|is not|is still|conflicts)|\)?\.?$)",
    re.MULTILINE,
)
_NAME_OR_VALUE_FIELD = re.compile(
    rf"""
    \b (?: (?: {_any_of(_NAME_FIELDS)} ) {_ASSIGN} (?: b?{_QUOTE} )? (?P<name> [\w.-]++ )
         | (?: {_any_of(_VALUE_FIELDS)} ) {_ASSIGN} )
    | (?P<object_boundary> [{{}}<>()] | ^[ ]*+-[ ] )
    """,
    _FLAGS | re.MULTILINE,
)
_FIELD_VALUE = re.compile(_VALUE, _FLAGS)
_URL_PART = re.compile(r"""[^\s,;&"'<>]++""")  # Such as one name=value pair of a query string.
_ENCODED_CHARACTER = re.compile(r"%[0-9a-fA-F]{2}|.")


class _Rules:
    """The patterns that depend on the settings."""

    def __init__(self, extra_keys: Iterable[str], extra_patterns: Iterable[str]) -> None:
        keys = DEFAULT_KEYS | {normalize_key(key) for key in extra_keys}
        self.version = sha256(_SOURCE + repr((sorted(keys), extra_patterns)).encode()).hexdigest()[:12]
        self.whole_words = tuple(f"_{key}" for key in keys)
        suffixes = (key.replace("_", "").removesuffix("s") for key in keys)
        self.suffixes = tuple(suffix for suffix in suffixes if len(suffix) >= _MIN_SUFFIX_LENGTH)

        text_keys = keys - _PROSE_KEYS
        # A text without any of these substrings contains no key, so the slower patterns can be skipped.
        self.fragments = {max(key.split("_"), key=len) for key in text_keys}
        any_key = rf"""
            (?: (?: {_any_of(key for key in text_keys if len(key) >= _MIN_SUFFIX_LENGTH)} )s?
              | (?: (?<![a-z0-9]) | (?-i: {_CAMEL_CASE_BOUNDARY.pattern} ) )
                (?: {_any_of(key for key in text_keys if len(key) < _MIN_SUFFIX_LENGTH)} )
            ) \d{{0,3}}
        """
        assignment = rf"( {any_key} {_ASSIGN} ) {_VALUE}"
        pair = rf"( [\[(] \s*+ b?{_QUOTE} [\w.-]*? {any_key} {_QUOTE} , \s*+ ) (?: b?{_STRING} | \d++ )"
        xml_element = rf"( < (?:[\w.-]++:)? [\w.-]*? {any_key} (?:\s[^<>]*+)? > ) [^<…]++ (?= </ | … )"
        # A command-line option, as a string or as the list that `CalledProcessError` prints.
        option = rf"( (?<![\w-]) -- [\w-]{{0,40}}? {any_key} (?: [ ] | {_QUOTE} , [ ]? ) ) (?! ['\"]? - ) {_VALUE}"
        self.key_patterns = [re.compile(pattern, _FLAGS) for pattern in (assignment, pair, xml_element, option)]
        self.extra_patterns = [re.compile(pattern) for pattern in extra_patterns]


_compile_rules = lru_cache(maxsize=8)(_Rules)


def _get_rules() -> _Rules:
    # `queues.conf` validates these settings. It cannot be used here, because it masks its own error messages.
    options = getattr(settings, "QUEUES", {}) if settings.configured else {}
    return _compile_rules(tuple(options.get("MASK_KEYS", ())), tuple(options.get("MASK_PATTERNS", ())))


def get_rules_version() -> str:
    """Return a short hash that changes with the built-in rules and the settings, and is equal in all processes."""
    return _get_rules().version


def normalize_key(key: str) -> str:
    """Convert a field name to snake case, without trailing digits."""
    name = _WORD_SEPARATOR.sub("_", _CAMEL_CASE_BOUNDARY.sub("_", key)).lower()
    return name.strip("_").rstrip("0123456789").rstrip("_")


def is_secret(key: str) -> bool:
    """Return True if a field name ends in a secret key, ignoring case, separators and trailing digits."""
    name, rules = normalize_key(key), _get_rules()
    return f"_{name}".endswith(rules.whole_words) or name.replace("_", "").removesuffix("s").endswith(rules.suffixes)


def find_secret_keys(items: Collection[tuple[Any, Any]]) -> set[Any]:
    """Given the (key, value) items of an object, return the keys whose values must be masked.

    Unlike `is_secret`, this also finds "value" in `{"name": "password", "value": "x"}`.
    """
    has_secret_name = any(str(key).lower() in _NAME_FIELDS and _is_secret_name(value) for key, value in items)
    return {key for key, _ in items if is_secret(str(key)) or (has_secret_name and str(key).lower() in _VALUE_FIELDS)}


def is_secret_item(items: Sequence[Any], index: int) -> bool:
    """Return True if `items[index]` is the value in a name-value pair such as `["Authorization", "x"]`."""
    return index == 1 and len(items) == 2 and _is_secret_name(items[0])


def _is_secret_name(value: object) -> bool:
    return isinstance(value, str) and bool(re.fullmatch(r"[\w.\[\]-]{1,100}", value)) and is_secret(value)


def mask_tokens(text: str) -> str:
    """Mask recovery tokens and source tokens, and nothing else."""
    if "dlr_" in text:
        text = TOKEN_PATTERN.sub(MASK, text)
    return SOURCE_TOKEN_PATTERN.sub(MASK, text) if "dls_" in text else text


def mask_subject(subject_type: str, subject_id: str) -> str:
    """Return a subject's id for display. The whole id is masked if the type names a secret, such as "api_key"."""
    return MASK if is_secret(subject_type) else mask_text(subject_id)


def mask_and_truncate(text: str, limit: int) -> str:
    """Mask a text and then truncate it to `limit` characters, in time that does not depend on its length."""
    masked = mask_text(text[: limit + _TRUNCATION_MARGIN])
    if len(text) <= limit or (len(masked) <= limit and len(text) <= limit + _TRUNCATION_MARGIN):
        return masked
    return masked[:limit] + truncation_marker(len(text))


def mask_text(text: str, _decodings: int = _MAX_DECODINGS) -> str:
    """Mask private keys, tokens, cookies, card numbers, credentials in URLs and secret fields in free text."""
    rules = _get_rules()
    keep_prefix = rf"\1{MASK}"
    lowercase = text.lower()
    # re.IGNORECASE equates some non-ASCII letters with ASCII ones, which str.lower() does not.
    may_have_key = not text.isascii() or any(fragment in lowercase for fragment in rules.fragments)
    if may_have_key:
        for pattern in (_PRIVATE_KEY, _HTTP_HEADER, *rules.key_patterns):
            text = pattern.sub(keep_prefix, text)
        text = _mask_named_values(text)
    if ")=(" in text:
        text = _CONSTRAINT_DETAIL.sub(_mask_constraint_detail, text)
    if "bearer" in lowercase:
        text = _BEARER_TOKEN.sub(keep_prefix, text)
    if "eyJ" in text:
        text = _JSON_WEB_TOKEN.sub(lambda match: MASK if match["claims"] else match[0], text)
    text = mask_tokens(text)
    if "://" in text:
        text = _URL_CREDENTIALS.sub(keep_prefix, text)
    text = _CARD_NUMBER.sub(_mask_card_number, text)
    for pattern in rules.extra_patterns:
        text = pattern.sub(MASK, text)
    if _decodings and "%" in text:
        text = _URL_PART.sub(lambda match: _mask_percent_encoded(match[0], _decodings), text)
    return text


def _mask_percent_encoded(part: str, decodings: int) -> str:
    """Mask a part of a URL from its first percent-encoded secret to its end.

    The rest is masked too, because an encoded delimiter such as %20 or %26 may belong to the secret.
    """
    decoded = unquote(part, encoding="latin-1")  # Latin-1 decodes each escape to exactly one character.
    if decoded == part:
        return part
    masked = mask_text(decoded, decodings - 1)
    if masked == decoded:
        return part
    secret_offset = len(commonprefix([decoded, masked]).removesuffix(MASK))  # noqa: RUF071 - not paths
    return "".join(_ENCODED_CHARACTER.findall(part)[:secret_offset]) + MASK


def _mask_card_number(match: re.Match[str]) -> str:
    """Mask the number if its check digit is valid (the Luhn formula of ISO/IEC 7812-1)."""
    digits = [int(digit) for digit in reversed(match[0]) if digit.isdigit()]
    total = sum(digits[::2]) + sum(sum(divmod(2 * digit, 10)) for digit in digits[1::2])
    return MASK if total % 10 == 0 else match[0]


def _mask_constraint_detail(match: re.Match[str]) -> str:
    has_secret_column = any(is_secret(column) for column in re.findall(r"\w+", match["columns"]))
    return match[1] + MASK if has_secret_column else match[0]


def _mask_named_values(text: str) -> str:
    """Mask the value in objects such as `{"name": "password", "value": "x"}` written as JSON, YAML, XML or repr()."""
    secret_offsets: list[int] = []
    value_offsets: list[int] = []  # The values seen in the current object; its name may come after them.
    has_secret_name = False
    for match in _NAME_OR_VALUE_FIELD.finditer(text):
        if match["object_boundary"]:
            value_offsets, has_secret_name = [], False
        elif match["name"]:
            has_secret_name = has_secret_name or is_secret(match["name"])
        else:
            value_offsets.append(match.end())
        if has_secret_name:
            secret_offsets += value_offsets
            value_offsets = []

    parts, position = [], 0
    for offset in secret_offsets:
        if offset >= position and (value := _FIELD_VALUE.match(text, offset)):
            parts += [text[position:offset], MASK]
            position = value.end()
    return "".join(parts) + text[position:]
