"""Find the error codes in an exception's message, such as "HTTP 503" or "SlowDown".

One line of code can raise the same exception class for very different causes. The codes are part of the fingerprint, so
that those causes get separate groups.

Mistaking data, such as a product ID, for a code would create a group for each value. A text therefore counts as a code
only if it has a label ("error code: 12") or a form that only codes have.
"""

import re
from collections.abc import Callable
from dataclasses import replace

from deadletters.common.stack_traces import ParsedException
from deadletters.contents.errors.normalize import normalize_message
from deadletters.contents.errors.statements import mask_source
from queues.masking.text import mask_text

MAX_SEARCHED_LENGTH = 2_000

_SYMBOL = r"(?:[A-Za-z]++(?>_[A-Za-z]++)++|[A-Za-z][a-z]++(?>[A-Z][a-z]++)++)"  # invalid_grant or SlowDown
# Each rule is (regex, label). The resulting code is the label followed by the regex's first group.
_RULES = [
    (re.compile(pattern), label)
    for pattern, label in (
        (r"An error occurred \(([\w.]+)\)", ""),  # AWS
        (rf"^\(({_SYMBOL})\)", ""),  # Azure and OAuth
        (rf"Error\(\d{{3}}, '({_SYMBOL})'", ""),  # Elasticsearch
        (r"(?:StatusCode\.|\[SSL: |\[type=)(\w+)", ""),  # gRPC, OpenSSL and Pydantic
        # Oracle errors and Unix signals
        (r"(ORA-\d{5}|SIG(?:ABRT|BUS|KILL|SEGV|TERM))\b", ""),
        # error_code: 1234
        (
            (
                r"""(?:[eE]rr(?:or)?[ _]?[cC]ode|codeName)["']?(?: ?[:=] ?["']?| (?=\d))"""
                r"""(\d{1,6}|[A-Za-z_]+\d{0,6})\b(?!-)"""
            ),
            "",
        ),
        # "error": "invalid_grant"
        (r"""["']error["']: ?["']([A-Za-z_]+)["']""", ""),
        # "code": "card_declined"
        (r"""["'](?:code|reason)["']: ?["']([a-z]++(?:[_A-Z][a-z]++)+)["']""", ""),
        (r"""(?:'index': \d+|'errmsg': .{1,300}?), 'code': (\d+)""", ""),  # MongoDB
        (r"(?:HTTP(?: Error)?|[sS]tatus(?:[ _]code)?|responded with)[:= ]{1,3}([45]\d\d)\b", "HTTP "),
        (r"([45]\d\d) (?:Client Error|Server Error|error responses)", "HTTP "),
        # An SMTP reply such as (550, b'5.1.1 No such user'). This rule finds "550", and the next finds "5.1.1".
        (r"""\(([45]\d\d), b["']""", ""),
        (r"""\d, b?["']([45]\.\d\.\d{1,3}) """, ""),
        (r"\[(?:Errno|WinError) (-?\d+)\]", "Errno "),
        (r"exit(?:ed with)? (?:status|code):? (-?\d{1,3})\b", "exit "),
    )
]
# A `_SYMBOL` that stands by itself, outside quotes and paths. It is a code if one of its words matches `_PROBLEM`, as
# in "card_declined".
_BARE_SYMBOL = re.compile(rf"(?<![^\s(\[=])_?({_SYMBOL})(?<!Error)(?![^\s,;:.)\]]|\.\w)")
_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_PROBLEM = re.compile(
    r"invalid|un(?:available|authorized|authenticated|supported|known|reachable)|denied|declined|expired|exceeded"
    r"|exhausted|failed|failure|error|forbidden|insufficient|required|missing|mismatch|revoked|refused|rejected|not"
    r"|too|timeout|timed|limited|throttl\w+|slow|already|conflict|disabled|locked|malformed|such|pending"
    r"|bad|blocked|illegal|inactive|incorrect|suspended|unexpected|unrecognized|wrong",
    re.IGNORECASE,
)
# PostgreSQL, SQLAlchemy and Pydantic quote data after these markers, so the search for codes stops there.
_QUOTED_DATA = re.compile(r"\n(?:DETAIL:|\[SQL:)|input_value=")
# The messages of these exceptions are not searched for codes. For example, `FileNotFoundError` already says as much as
# its error number, and the message of a `KeyError` is only data.
_CODELESS_TYPE = re.compile(
    r"(?:Key|Attribute|Name|Connection[A-Z]\w+|BrokenPipe|File\w+|\w+ADirectory|Permission)Error|sqlalchemy\..+"
)
# The exceptions of database drivers. `_RULES` is not applied to their messages, and their `code` is always kept.
_DATABASE_TYPE = re.compile(r"(?:sqlite3|psycopg2?|asyncpg|pymysql|MySQLdb|pyodbc|django\.db\.utils|redis|valkey)\.")
# Exceptions whose message starts with an error number, as in MySQL's "(1062, 'Duplicate entry')".
_NUMBERED_TYPE = re.compile(r"(?i:sql|smtp|odbc)|django\.db\.")
_ERROR_NUMBER = re.compile(r"""\('?(\d{3,5}|[0-9A-Z]{5})'?, ["']""")
# The text before the actual reason, such as "certificate verify failed: ".
_PREAMBLE = re.compile(r".*(?:(?:port \*|socket \*|verify) failed|caused error): (?:FATAL: )?")
# Reduces "table orders" to "table", so that the name does not become part of the phrase.
_OBJECT_NAME = re.compile(r"\b(table|column|index) \w+")
_FIRST_WORDS = re.compile(r"(?:[A-Za-z]+\b ?){0,4}")

# Words that describe the result of a call rather than an object, as in UnknownStatus or UnknownError.
_OUTCOME_WORD = (
    "(?i:error|exception|fail|fault|status|code|decline|re(?:sponse|ply|quest|sult|turn)|exit|api|http|server)"
)
# Classes for a failed lookup, such as UnknownProduct or CouponNotFound. The class already names the problem, so the
# exception's `code` usually identifies the object.
_LOOKUP_TYPE = re.compile(
    rf"(?:Unknown|NoSuch|Unsupported|Unrecogni[sz]ed|Missing|Duplicate)"
    rf"(?!{_OUTCOME_WORD}|\w+(?:Response|Status))[A-Z]\w*"
    r"|\w+(?:NotFound|DoesNotExist|AlreadyExists|NotSupported|Missing)(?:Error|Exception)?|(?=\w*OutOfStock)\w+"
)
# These names can be read in two ways: UnknownProductError is a failed lookup, but UnknownPaymentError is an unspecified
# payment error.
_AMBIGUOUS_TYPE = re.compile(r"Unknown\w+(?:Error|Exception)")
# Objects that are identified by a code, so the code of InvalidCoupon or CouponExpired is data. For other objects, as in
# InvalidCard, the code is usually the reason for the error.
_CODED_OBJECT = "(?:Coupon|Voucher|Promo|Discount|Product|Item|Sku|SKU|Currency|Country)"
_REJECTION_TYPE = re.compile(
    rf"(?:Invalid|Expired){_CODED_OBJECT}\w*|{_CODED_OBJECT}(?=\w*(?:Expired|Discontinued))\w*"
)
# Captures the identifier in "unknown product A-17" (as `after`) or "product A-17 not found" (as `before`).
_LOOKUP_MESSAGE = re.compile(
    rf"""(?:unknown|no[ ]such|unsupported)[ ](?!{_OUTCOME_WORD})[a-z]+(?:[ ]code)?:?[ ]['"]?(?P<after>[\w.-]*\w)
        |(?!{_OUTCOME_WORD})[a-z]+[ ]['"]?(?P<before>[\w.-]+)['"]?[ ](?:not[ ]found|does[ ]not[ ]exist)""",
    re.IGNORECASE | re.VERBOSE,
)
_IDENTIFIER = re.compile(r"[\w.-]{1,64}")


def remove_identifier(exception: ParsedException) -> ParsedException:
    """Return the exception without its code, if that code only identifies an object such as a product.

    In `UnknownProduct [A-17]: A-17`, "A-17" is data and must not select the group. The code is therefore removed, and
    replaced with "<id>" in the message.

    In a doubtful case the exception is returned unchanged, because a recovery policy may need the code to tell a
    temporary failure from a permanent one.
    """
    name = exception.type.rpartition(".")[2]
    # Without a code, the message itself may be a bare identifier, as in `UnknownProduct: A-17`.
    identifier = exception.code or exception.message
    if _DATABASE_TYPE.match(exception.type) or not _IDENTIFIER.fullmatch(identifier):
        return exception
    # The identifier can be data if the class or the message reports a failed lookup or a rejected object.
    if _LOOKUP_TYPE.fullmatch(name):
        # A class such as UnknownProduct. The identifier is normally data. It is kept if it is missing from the message,
        # and either names a problem ("not_found") or belongs to an ambiguous class.
        is_data = identifier in exception.message or not (_names_problem(identifier) or _AMBIGUOUS_TYPE.match(name))
    elif phrase := _LOOKUP_MESSAGE.match(exception.message):
        # A message such as "unknown product A-17". The identifier is data if it is the object that was looked up.
        is_data = identifier in (phrase["after"], phrase["before"])
    elif _REJECTION_TYPE.fullmatch(name):
        # A class such as InvalidCoupon, whose message repeats the code: "SUMMER10" is data, but "expired" is not.
        is_data = identifier in exception.message and not _names_problem(identifier)
    else:
        is_data = False
    # An identifier that the message labels as a code ("error code: 12") is always kept.
    if not is_data or identifier in _find_labelled_codes(exception.message[:MAX_SEARCHED_LENGTH]):
        return exception
    return replace(exception, code="", message=re.sub(rf"\b{re.escape(identifier)}\b", "<id>", exception.message))


def find_codes(exception: ParsedException, hide: Callable[[str], str]) -> list[str]:
    """Return an exception's masked codes, such as "HTTP 503" or "SlowDown". The first is the best one to show."""
    exception = remove_identifier(exception)
    codes = mask_source(exception.code).split(", ") if exception.code else []
    if _CODELESS_TYPE.fullmatch(exception.type):
        return codes
    if _NUMBERED_TYPE.search(exception.type) and (number := _ERROR_NUMBER.match(exception.message)):
        codes.append(number[1])
    if _DATABASE_TYPE.match(exception.type):
        return codes
    text = "\n".join([exception.message, *exception.details])[:MAX_SEARCHED_LENGTH]
    # Masking is slow, so search the unmasked text first. Most messages contain no further code.
    if set(_search(text)) <= set(codes):
        return codes
    return codes + _search(mask_text(hide(text)))


def find_phrase(exception: ParsedException, hide: Callable[[str], str]) -> str:
    """Return the first words of a database or certificate error, such as "no such table", or "" for other errors.

    These errors often have no code, so the words distinguish them in the fingerprint. A database error that does have
    a code needs no such words, and gets "".
    """
    is_database = _DATABASE_TYPE.match(exception.type) and not exception.code
    if not is_database and exception.type != "ssl.SSLCertVerificationError":
        return ""
    pattern = normalize_message(hide(exception.message)).key
    preamble = _PREAMBLE.match(pattern)
    start = preamble.end() if preamble else 0
    words = _FIRST_WORDS.match(_OBJECT_NAME.sub(r"\1", pattern[start:]))
    return words[0] if words else ""


def _search(text: str) -> list[str]:
    """Return the error codes in `text`.

    These are the matches of `_RULES`. The first line can add one symbol that names a problem, such as "card_declined".
    """
    text = _QUOTED_DATA.split(text, maxsplit=1)[0]
    symbols = _BARE_SYMBOL.findall(text.partition("\n")[0])
    return _find_labelled_codes(text) + [symbol for symbol in symbols if _names_problem(symbol)][:1]


def _find_labelled_codes(text: str) -> list[str]:
    return [label + match[1] for regex, label in _RULES if (match := regex.search(text))]


def _names_problem(symbol: str) -> bool:
    return any(map(_PROBLEM.fullmatch, _WORD.findall(symbol)))
