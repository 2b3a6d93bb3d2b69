"""Extract an error code from an exception, by duck typing so that client libraries need not be installed."""

import re

from deadletters.common.introspect import as_plain_str, qualified_name, safe_getattr, safe_isinstance

_SQLSTATE = re.compile(r"[0-9A-Z]{5}")
_CODE = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,39}")
_ERROR_STATUSES = range(400, 600)


def get_error_code(exc: BaseException) -> str | None:
    """Return the SQLSTATE, HTTP status or `code` attribute, such as "23505", "HTTP 503" or "card_declined"."""
    sqlstate = get_sqlstate(exc)
    if not sqlstate and qualified_name(type(exc)).startswith("django.db."):
        sqlstate = get_sqlstate(safe_getattr(exc, "__cause__"))  # Django wraps the driver's exception.
    if sqlstate:
        return sqlstate
    status = get_http_status(exc)
    return f"HTTP {status}" if status else _if_matches(safe_getattr(exc, "code"), _CODE)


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
    return (
        _as_error_status(safe_getattr(exc, "code")) if qualified_name(type(exc)) == "urllib.error.HTTPError" else None
    )


def _if_matches(value: object, pattern: re.Pattern[str]) -> str | None:
    text = as_plain_str(value)
    return text if text is not None and pattern.fullmatch(text) else None


def _as_error_status(value: object) -> int | None:
    status = int.__int__(value) if safe_isinstance(value, int) else 0
    return status if status in _ERROR_STATUSES else None
