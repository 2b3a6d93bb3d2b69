"""Tell whether the value under a secret name is the secret, or only says something about it."""

import re
from collections.abc import Mapping
from typing import Any

from queues.masking.secrets.names import MAX_NAME_LENGTH, Kind, split_name, to_set

# Words that say what is wrong with a secret.
_DIAGNOSES = to_set("""
    absent already bad blank can't cannot characters contains corrupt corrupted couldn't denied deprecated disabled
    doesn't empty error exceeded exhausted expected expired expires failed failure forbidden illegal inactive
    incorrect insufficient invalid isn't least locked long malformed mandatory maximum minimum mismatch mismatched
    missing must needed no not ok outdated refused rejected required revoked short should stale timed timeout too
    unable unauthenticated unauthorized unavailable unexpected unknown unrecognized unset unsupported valid weak wrong
    blacklisted entirely longer ratelimited shorter suspended throttled throttling unreachable
""")
# Other words with which an error message starts.
_OPENERS = to_set("""
    a access an argument at auth authentication authorization can connection could credentials did do does ensure
    enter field format has have header input is it key length may none parameter password passwords path permission
    please request required scheme signature string that the this token tokens type user validation value verification
    was were will your
""")
# An error code has a word that says what went wrong. Its other words are often `_CODE_WORDS`.
_PROBLEMS = (_DIAGNOSES - {"ok", "valid"}) | to_set("blocked declined down enforced exception limited pending reused")
_CODE_WORDS = _PROBLEMS | _OPENERS | to_set("""
    account allowed api audience authed client code common consent decryption exist found grant id interaction internal
    issuer limit login many match quota rate refresh requests resource scope secret server service session slow such
    temporarily valid
""")  # fmt: skip
_SCHEMES = frozenset({"anonymous", "apikey", "basic", "bearer", "digest", "jwt", "oauth", "oauth2", "sso"})

_EMPTY = re.compile(
    r"""
    | null | nil | none | undefined | true | false | \[\] | \{\} | \(\) | \*++ | \? | %s | \$\d | \.\.\. | …
    | [\[<(] (?: filtered | redacted | hidden | masked | nil | null | none | empty | unset | not[ ]set
             | password | token ) [\]>)]
    | redacted | %\( [a-z_]++ \)s | \$\{ [a-z_.]++ \} | \{\{ [a-z_. ]++ \}\}
    """,
    re.IGNORECASE | re.VERBOSE,
)
_PLAIN_WORD = re.compile(r"[A-Za-z][a-z']{0,14}|[A-Z]{1,15}|\d{1,3}")
_ERROR_CLASS = re.compile(r"(?>[a-z_\d]++\.)*+(?!\w*\d{4})[A-Z][A-Za-z\d]{2,60}(?<!And)(?:Error|Exception)")
_COUNT_NAME = re.compile(r"tokens\W*+\Z", re.IGNORECASE)
_COUNT = re.compile(r"\d[\d,.]{0,11}(?:/\w{1,9})?")
_CHANGE_OF_CLASS = re.compile(r"[A-Za-z](?=\d)|\d(?=[A-Za-z])|[a-z](?=[A-Z](?![a-z]{2}))")
_NOT_GENERATED = re.compile(r"\s|://|\A[a-z_]++=[^=]|\A\d{4}-?\d\d-?\d\d(?:T|\Z)|\Aarn:|\.[a-z]{2,4}\Z")
_GROUPS = re.compile(r"(?=.*\d)(?=.*[A-Z])(?:[A-Z0-9]{4,6}-){3,}[A-Z0-9]{4,6}")  # As in a licence key
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


def is_empty(text: str) -> bool:
    """Return True for a null, a boolean, or a placeholder such as `***` or `${PASSWORD}`."""
    return bool(_EMPTY.fullmatch(text))


def is_plain_word(text: str) -> bool:
    return bool(_PLAIN_WORD.fullmatch(text))


def is_known_word(word: str) -> bool:
    """Return True for a word that error messages about secrets use."""
    return word.lower() in _DIAGNOSES or word.lower() in _OPENERS


def is_diagnosis(text: str) -> bool:
    """Return True if the text starts like "expired" or "This field is required"."""
    words = [word.strip(".,:;!()`") for word in text[:100].split()]
    if words and is_known_word(words[0]):
        for word in words:
            if not is_plain_word(word):
                break
            if word.lower() in _DIAGNOSES:
                return True
    return False


def is_error_code(text: str, kind: Kind, *, is_expected: bool) -> bool:
    """Return True for a name such as `invalid_grant`, `AccessDenied` or `NoCredentialsError`.

    A password such as `bad_wolf` has the same form. So every word must be known, unless the text around it makes an
    error `is_expected`.
    """
    if _ERROR_CLASS.fullmatch(text):
        return True
    words = split_name(text)
    if len(words) < 2 or _PROBLEMS.isdisjoint(words) or not all(map(str.isalpha, words)) or looks_generated(text):
        return False
    if kind is Kind.PASSWORD and not is_expected and words[-1] in ("password", "secret"):
        return False
    return is_expected or _CODE_WORDS.issuperset(words)


def looks_generated(text: str) -> bool:
    """Return True for text that changes between digits and letters, or between cases, more often than a name does."""
    text = text[:200].lstrip("•")
    if len(text) < 12 or _NOT_GENERATED.search(text):
        return False
    return bool(_GROUPS.fullmatch(text)) or len(_CHANGE_OF_CLASS.findall(text)) >= max(3, len(text) // 8)


def is_secret_string(name: str, kind: Kind, text: str) -> bool:
    """Return True if a string must be masked as the value of the field `name`."""
    if kind is Kind.POSSIBLE:
        return looks_generated(text) and (name.lower().endswith("id") or not _UUID.search(text[:200]))
    if is_empty(text) or (name == "PWD" and text.startswith("/") and len(text) < 200):
        return False
    if _COUNT.fullmatch(text) and _COUNT_NAME.search(name[-MAX_NAME_LENGTH:]):
        return False
    words = text[:200].split()
    if len(words) == 1:
        return kind is Kind.PASSWORD or not (text.lower() in _DIAGNOSES or text.lower() in _SCHEMES)
    is_sentence = len(text) <= 200 and all(is_plain_word(word.strip(".,:;!()")) for word in words)
    return not (is_sentence and is_diagnosis(text))


def is_secret_value(name: str, kind: Kind, value: Any) -> bool:
    """Return True if a JSON value must be masked as the value of the field `name`."""
    if value is None or isinstance(value, bool):
        return False
    if isinstance(value, Mapping | list | tuple):
        if kind is Kind.POSSIBLE:
            return False
        # A list of validation errors, or counts of tokens, is shown.
        if isinstance(value, Mapping) and not _COUNT_NAME.search(name[-MAX_NAME_LENGTH:]):
            return bool(value)
        items = value.values() if isinstance(value, Mapping) else value
        return any(isinstance(item, Mapping | list | tuple) or is_secret_value(name, kind, item) for item in items)
    # A number that was parsed without losing digits has them in `text`.
    text = value if isinstance(value, str) else str(getattr(value, "text", value))
    return is_secret_string(name, kind, text)
