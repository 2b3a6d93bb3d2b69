"""Find the error codes in an exception's message, which tell apart the causes that share a class and a line.

A rule must not match the message's data: it needs a label, or a form that only codes have.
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
_RULES = [
    (re.compile(pattern), label)
    for pattern, label in (
        (r"An error occurred \(([\w.]+)\)", ""),  # AWS
        (rf"^\(({_SYMBOL})\)", ""),  # Azure and OAuth
        (rf"Error\(\d{{3}}, '({_SYMBOL})'", ""),  # Elasticsearch
        (r"(?:StatusCode\.|\[SSL: |\[type=)(\w+)", ""),  # gRPC, OpenSSL and Pydantic
        (r"(ORA-\d{5}|SIG(?:ABRT|BUS|KILL|SEGV|TERM))\b", ""),
        (
            (
                r"""(?:[eE]rr(?:or)?[ _]?[cC]ode|codeName)["']?(?: ?[:=] ?["']?| (?=\d))"""
                r"""(\d{1,6}|[A-Za-z_]+\d{0,6})\b(?!-)"""
            ),
            "",
        ),
        (r"""["']error["']: ?["']([A-Za-z_]+)["']""", ""),
        (r"""["'](?:code|reason)["']: ?["']([a-z]++(?:[_A-Z][a-z]++)+)["']""", ""),
        (r"""(?:'index': \d+|'errmsg': .{1,300}?), 'code': (\d+)""", ""),  # MongoDB
        (r"(?:HTTP(?: Error)?|[sS]tatus(?:[ _]code)?|responded with)[:= ]{1,3}([45]\d\d)\b", "HTTP "),
        (r"([45]\d\d) (?:Client Error|Server Error|error responses)", "HTTP "),
        (r"""\(([45]\d\d), b["']""", ""),  # SMTP, and its enhanced status
        (r"""\d, b?["']([45]\.\d\.\d{1,3}) """, ""),
        (r"\[(?:Errno|WinError) (-?\d+)\]", "Errno "),
        (r"exit(?:ed with)? (?:status|code):? (-?\d{1,3})\b", "exit "),
    )
]
# A symbol without a label is a code if one of its words names a problem. In quotes or in a path, it is data.
_BARE_SYMBOL = re.compile(rf"(?<![^\s(\[=])_?({_SYMBOL})(?<!Error)(?![^\s,;:.)\]]|\.\w)")
_WORD = re.compile(r"[A-Z]?[a-z]+|[A-Z]+")
_PROBLEM = re.compile(
    r"invalid|un(?:available|authorized|authenticated|supported|known|reachable)|denied|declined|expired|exceeded"
    r"|exhausted|failed|failure|error|forbidden|insufficient|required|missing|mismatch|revoked|refused|rejected|not"
    r"|too|timeout|timed|limited|throttl\w+|slow|already|conflict|disabled|locked|malformed|such|pending"
    r"|bad|blocked|illegal|inactive|incorrect|suspended|unexpected|unrecognized|wrong",
    re.IGNORECASE,
)
_QUOTED_DATA = re.compile(r"\n(?:DETAIL:|\[SQL:)|input_value=")
# The class of these exceptions says as much as their number, or their message is only data.
_CODELESS_TYPE = re.compile(
    r"(?:Key|Attribute|Name|Connection[A-Z]\w+|BrokenPipe|File\w+|\w+ADirectory|Permission)Error|sqlalchemy\..+"
)
_DATABASE_TYPE = re.compile(r"(?:sqlite3|psycopg2?|asyncpg|pymysql|MySQLdb|pyodbc|django\.db\.utils|redis|valkey)\.")
_NUMBERED_TYPE = re.compile(r"(?i:sql|smtp|odbc)|django\.db\.")
_ERROR_NUMBER = re.compile(r"""\('?(\d{3,5}|[0-9A-Z]{5})'?, ["']""")
_PREAMBLE = re.compile(r".*(?:(?:port \*|socket \*|verify) failed|caused error): (?:FATAL: )?")
_OBJECT_NAME = re.compile(r"\b(table|column|index) \w+")
_FIRST_WORDS = re.compile(r"(?:[A-Za-z]+\b ?){0,4}")

_OUTCOME_WORD = (
    "(?i:error|exception|fail|fault|status|code|decline|re(?:sponse|ply|quest|sult|turn)|exit|api|http|server)"
)
# UnknownProduct or CouponNotFound. Such a class already names the problem, so its `code` identifies the object.
_LOOKUP_TYPE = re.compile(
    rf"(?:Unknown|NoSuch|Unsupported|Unrecogni[sz]ed|Missing|Duplicate)"
    rf"(?!{_OUTCOME_WORD}|\w+(?:Response|Status))[A-Z]\w*"
    r"|\w+(?:NotFound|DoesNotExist|AlreadyExists|NotSupported|Missing)(?:Error|Exception)?|(?=\w*OutOfStock)\w+"
)
# UnknownProductError is a failed lookup, but UnknownPaymentError is any other error of a payment.
_AMBIGUOUS_TYPE = re.compile(r"Unknown\w+(?:Error|Exception)")
# InvalidCoupon or CouponExpired. For other objects, as in InvalidCard, the code is usually a reason.
_CODED_OBJECT = "(?:Coupon|Voucher|Promo|Discount|Product|Item|Sku|SKU|Currency|Country)"
_REJECTION_TYPE = re.compile(
    rf"(?:Invalid|Expired){_CODED_OBJECT}\w*|{_CODED_OBJECT}(?=\w*(?:Expired|Discontinued))\w*"
)
_LOOKUP_MESSAGE = re.compile(
    rf"""(?:unknown|no[ ]such|unsupported)[ ](?!{_OUTCOME_WORD})[a-z]+(?:[ ]code)?:?[ ]['"]?(?P<after>[\w.-]*\w)
        |(?!{_OUTCOME_WORD})[a-z]+[ ]['"]?(?P<before>[\w.-]+)['"]?[ ](?:not[ ]found|does[ ]not[ ]exist)""",
    re.IGNORECASE | re.VERBOSE,
)
_IDENTIFIER = re.compile(r"[\w.-]{1,64}")


def remove_identifier(exception: ParsedException) -> ParsedException:
    """Return an exception such as `UnknownProduct [A-17]: A-17` without the identifier, which is data.

    A doubtful code stays: without it, a policy could not tell a temporary failure from a permanent one.
    """
    name = exception.type.rpartition(".")[2]
    identifier = exception.code or exception.message
    if _DATABASE_TYPE.match(exception.type) or not _IDENTIFIER.fullmatch(identifier):
        return exception
    if _LOOKUP_TYPE.fullmatch(name):
        is_data = identifier in exception.message or not (_names_problem(identifier) or _AMBIGUOUS_TYPE.match(name))
    elif phrase := _LOOKUP_MESSAGE.match(exception.message):
        is_data = identifier in (phrase["after"], phrase["before"])
    elif _REJECTION_TYPE.fullmatch(name):
        is_data = identifier in exception.message and not _names_problem(identifier)
    else:
        is_data = False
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
    if set(_search(text)) <= set(codes):  # Masking is slow, and most messages add nothing.
        return codes
    return codes + _search(mask_text(hide(text)))


def find_phrase(exception: ParsedException, hide: Callable[[str], str]) -> str:
    """Return the fixed words that a database or OpenSSL gives instead of a code, such as "no such table", or ""."""
    is_database = _DATABASE_TYPE.match(exception.type) and not exception.code
    if not is_database and exception.type != "ssl.SSLCertVerificationError":
        return ""
    pattern = normalize_message(hide(exception.message)).key
    preamble = _PREAMBLE.match(pattern)
    start = preamble.end() if preamble else 0
    words = _FIRST_WORDS.match(_OBJECT_NAME.sub(r"\1", pattern[start:]))
    return words[0] if words else ""


def _search(text: str) -> list[str]:
    text = _QUOTED_DATA.split(text, maxsplit=1)[0]
    symbols = _BARE_SYMBOL.findall(text.partition("\n")[0])
    return _find_labelled_codes(text) + [symbol for symbol in symbols if _names_problem(symbol)][:1]


def _find_labelled_codes(text: str) -> list[str]:
    return [label + match[1] for regex, label in _RULES if (match := regex.search(text))]


def _names_problem(symbol: str) -> bool:
    return any(map(_PROBLEM.fullmatch, _WORD.findall(symbol)))
