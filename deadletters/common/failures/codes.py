"""Extract an error code from an exception, by duck typing so that client libraries need not be installed."""

import re
from inspect import getattr_static

from deadletters.common.introspect import as_plain_str, qualified_name, safe_getattr, safe_isinstance

_SQLSTATE = re.compile(r"[0-9A-Z]{5}")
_CODE = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,39}")
_ERROR_STATUSES = range(400, 600)


def get_error_code(exc: BaseException) -> str | None:
    """Return an exception's error code, or None if it has none.

    A database error gives its SQLSTATE, such as "23505". Other errors give an HTTP status ("HTTP 429"), a library's own
    code ("card_declined"), or both ("HTTP 429, insufficient_quota").
    """
    sqlstate = get_sqlstate(exc)
    if not sqlstate and qualified_name(type(exc)).startswith("django.db."):
        sqlstate = get_sqlstate(safe_getattr(exc, "__cause__"))  # Django wraps the driver's exception.
    if sqlstate:
        return sqlstate
    status = get_http_status(exc)
    code = _find_library_code(exc, status)
    if not status:
        return code
    return f"HTTP {status}, {code}" if code else f"HTTP {status}"


def _find_library_code(exc: BaseException, status: int | None) -> str | None:
    """Return the error code that a client library has put on an exception, such as "card_declined", or None.

    Attributes such as `code` and `error_code` are tried in turn. A short name or a number is accepted, but a number
    that only repeats the HTTP `status` is skipped.
    """
    # If there is an HTTP status, do not run a `code` property. In aiohttp, for example, it is a deprecated alias of the
    # status, and issues a warning.
    code = getattr_static(exc, "code", None) if status else safe_getattr(exc, "code")
    error = safe_getattr(exc, "error")  # The parsed response of Stripe or Azure
    candidates = [
        safe_getattr(error, "decline_code"),
        code,
        safe_getattr(exc, "error_code"),
        safe_getattr(error, "code"),
    ]
    errors = safe_getattr(exc, "errors") if status else None
    if type(errors) is list and errors and type(errors[0]) is dict:  # Google's APIs, and JSON:API
        candidates += errors[0].get("reason"), errors[0].get("code")
    for value in candidates:
        is_number = type(value) is int and 0 < abs(value) < 1_000_000 and value != status
        # The check for `Exception` excludes `SystemExit`, whose `code` is an exit status.
        if is_number and safe_isinstance(exc, Exception):
            return str(value)
        if name := _if_matches(value, _CODE):
            return name
    return None


def get_sqlstate(exc: BaseException) -> str | None:
    """Return the SQLSTATE of an error from psycopg, psycopg2 or asyncpg."""
    return _if_matches(safe_getattr(exc, "sqlstate"), _SQLSTATE) or _if_matches(safe_getattr(exc, "pgcode"), _SQLSTATE)


def get_http_status(exc: BaseException) -> int | None:
    """Return the 4xx or 5xx status of the exception or of its `response` attribute."""
    response = safe_getattr(exc, "response")
    for obj, name in ((response, "status_code"), (response, "status"), (exc, "status_code"), (exc, "status")):
        status = _as_error_status(safe_getattr(obj, name))
        if status:
            return status
    if qualified_name(type(exc)) == "urllib.error.HTTPError":
        return _as_error_status(safe_getattr(exc, "code"))
    return None


def _if_matches(value: object, pattern: re.Pattern[str]) -> str | None:
    text = as_plain_str(value)
    return text if text is not None and pattern.fullmatch(text) else None


def _as_error_status(value: object) -> int | None:
    status = int.__int__(value) if safe_isinstance(value, int) else 0
    return status if status in _ERROR_STATUSES else None
