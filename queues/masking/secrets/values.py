"""Decide whether the value of a field with a secret name must be masked.

Such a field does not always hold the secret. In `{"token": "expired"}` or `{"password": ["This field is required."]}`,
the value explains the failure, and an operator needs to see it. Start at `is_secret_value`.
"""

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
# An error code, such as `invalid_grant`, has at least one of the `_PROBLEMS`. Its other words are often `_CODE_WORDS`.
_PROBLEMS = (_DIAGNOSES - {"ok", "valid"}) | to_set("blocked declined down enforced exception limited pending reused")
_CODE_WORDS = _PROBLEMS | _OPENERS | to_set("""
    account allowed api audience authed client code common consent decryption exist found grant id interaction internal
    issuer limit login many match quota rate refresh requests resource scope secret server service session slow such
    temporarily valid
""")  # fmt: skip
# The names of authentication schemes, as in {"auth": "basic"}.
_SCHEMES = frozenset({"anonymous", "apikey", "basic", "bearer", "digest", "jwt", "oauth", "oauth2", "sso"})

# An empty string, a null, a boolean, or a placeholder such as `***`, `[redacted]`, `%s` or `${NAME}`.
_EMPTY = re.compile(
    r"""
    | null | nil | none | undefined | true | false | \[\] | \{\} | \(\) | \*++ | \? | %s | \$\d | \.\.\. | …
    | [\[<(] (?: filtered | redacted | hidden | masked | nil | null | none | empty | unset | not[ ]set
             | password | token ) [\]>)]
    | redacted | %\( [a-z_]++ \)s | \$\{ [a-z_.]++ \} | \{\{ [a-z_. ]++ \}\}
    """,
    re.IGNORECASE | re.VERBOSE,
)
# A word of prose, such as "expired", "Token" or "API", or a number of up to three digits.
_PLAIN_WORD = re.compile(r"[A-Za-z][a-z']{0,14}|[A-Z]{1,15}|\d{1,3}")
# The name of an exception class, such as `botocore.exceptions.NoCredentialsError`.
_ERROR_CLASS = re.compile(r"(?>[a-z_\d]++\.)*+(?!\w*\d{4})[A-Z][A-Za-z\d]{2,60}(?<!And)(?:Error|Exception)")
# A name and a value that count tokens, as in {"max_tokens": "4,096"} or {"tokens": "100/min"}.
_COUNT_NAME = re.compile(r"tokens\W*+\Z", re.IGNORECASE)
_COUNT = re.compile(r"\d[\d,.]{0,11}(?:/\w{1,9})?")
# A change between a letter and a digit ("a1", "1a"), or from lower to upper case ("aB"). The start of a camel-case
# word, as in "userName", does not count.
_CHANGE_OF_CLASS = re.compile(r"[A-Za-z](?=\d)|\d(?=[A-Za-z])|[a-z](?=[A-Z](?![a-z]{2}))")
# Signs of an ordinary value: white space, a URL, `name=value`, a date, an AWS ARN or a file extension.
_NOT_GENERATED = re.compile(r"\s|://|\A[a-z_]++=[^=]|\A\d{4}-?\d\d-?\d\d(?:T|\Z)|\Aarn:|\.[a-z]{2,4}\Z")
_GROUPS = re.compile(r"(?=.*\d)(?=.*[A-Z])(?:[A-Z0-9]{4,6}-){3,}[A-Z0-9]{4,6}")  # XXXX-0000-XXXX-0000, a licence key
_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


def is_empty(text: str) -> bool:
    """Return True for a null, a boolean, or a placeholder such as `***` or `${PASSWORD}`."""
    return bool(_EMPTY.fullmatch(text))


def is_plain_word(text: str) -> bool:
    """Return True if the text has the form of one ordinary word, or is a number of up to three digits."""
    return bool(_PLAIN_WORD.fullmatch(text))


def is_known_word(word: str) -> bool:
    """Return True if the word is common in error messages about secrets, such as "invalid" or "the"."""
    return word.lower() in _DIAGNOSES or word.lower() in _OPENERS


def is_diagnosis(text: str) -> bool:
    """Return True if the text starts like an error message about a secret: "expired", "This field is required"."""
    words = [word.strip(".,:;!()`") for word in text[:100].split()]
    if words and is_known_word(words[0]):
        for word in words:
            if not is_plain_word(word):
                break
            if word.lower() in _DIAGNOSES:
                return True
    return False


def is_error_code(text: str, kind: Kind, *, is_expected: bool) -> bool:
    """Return True if `text` is an error code, such as `invalid_grant`, `AccessDenied` or `NoCredentialsError`.

    A password such as `bad_wolf` has the same form. To tell them apart, every word of `text` must normally be one that
    is common in error codes.

    Args:
        text: The value that follows a secret name.
        kind: The kind of secret that the name indicates.
        is_expected: True if the preceding text announces an error, as "cannot refresh token:" does. One word such as
            "invalid" or "denied" is then enough.
    """
    if _ERROR_CLASS.fullmatch(text):
        return True
    words = split_name(text)
    if len(words) < 2 or _PROBLEMS.isdisjoint(words) or not all(map(str.isalpha, words)) or looks_generated(text):
        return False
    if kind is Kind.PASSWORD and not is_expected and words[-1] in ("password", "secret"):
        return False  # A password such as `wrong_password` would otherwise pass as an error code.
    return is_expected or _CODE_WORDS.issuperset(words)


def looks_generated(text: str) -> bool:
    """Return True if the text looks randomly generated, like an API key.

    Such text has at least 12 characters, and switches often between letters and digits or between lower and upper case.
    """
    text = text[:200].lstrip("•")  # The text may start with a mask.
    if len(text) < 12 or _NOT_GENERATED.search(text):
        return False
    return bool(_GROUPS.fullmatch(text)) or len(_CHANGE_OF_CLASS.findall(text)) >= max(3, len(text) // 8)


def is_secret_string(name: str, kind: Kind, text: str) -> bool:
    """Return True if a string must be masked as the value of the field `name`."""
    if kind is Kind.POSSIBLE:
        # The name is ambiguous, so the value must look generated. A UUID counts only if the name ends with "id", as
        # `secret_id` does.
        return looks_generated(text) and (name.lower().endswith("id") or not _UUID.search(text[:200]))
    # The environment variable PWD is the working directory.
    if is_empty(text) or (name == "PWD" and text.startswith("/") and len(text) < 200):
        return False
    if _COUNT.fullmatch(text) and _COUNT_NAME.search(name[-MAX_NAME_LENGTH:]):
        return False
    words = text[:200].split()
    if len(words) == 1:
        # In a token's field, a word such as "expired" or "basic" stays visible. In a password's field, every word is
        # masked, because a user may have chosen it.
        return kind is Kind.PASSWORD or not (text.lower() in _DIAGNOSES or text.lower() in _SCHEMES)
    # Several words are masked unless they form an error message, such as "This field is required."
    is_sentence = len(text) <= 200 and all(is_plain_word(word.strip(".,:;!()")) for word in words)
    return not (is_sentence and is_diagnosis(text))


def is_secret_value(name: str, kind: Kind, value: Any) -> bool:
    """Return True if a JSON value must be masked as the value of the field `name`."""
    if value is None or isinstance(value, bool):
        return False
    if isinstance(value, Mapping | list | tuple):
        if kind is Kind.POSSIBLE:  # An ambiguous name, such as `session`, is no reason to mask a whole collection.
            return False
        if isinstance(value, Mapping) and not _COUNT_NAME.search(name[-MAX_NAME_LENGTH:]):
            return bool(value)  # Mask the whole object, unless it is empty.
        # This is a list, or an object that may count tokens, such as {"tokens": {"input": 12}}. Judge it by its items,
        # so that counts and validation errors are shown. A nested collection always counts as a secret.
        items = value.values() if isinstance(value, Mapping) else value
        return any(isinstance(item, Mapping | list | tuple) or is_secret_value(name, kind, item) for item in items)
    # A number may be wrapped in a `RawJSON` object, whose attribute `text` has the exact digits.
    text = value if isinstance(value, str) else str(getattr(value, "text", value))
    return is_secret_string(name, kind, text)
