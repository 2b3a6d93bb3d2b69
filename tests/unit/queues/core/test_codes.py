"""Extracting error codes from exceptions, and showing them in the summary line."""

import urllib.error
from email.message import Message
from enum import StrEnum
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any

import django.db
import psycopg
import pytest
from django.core.exceptions import ValidationError

from deadletters.common.failures.codes import get_error_code
from deadletters.common.failures.failure import attribution
from deadletters.common.failures.tracebacks import format_summary
from queues.core.outcomes import Terminal


class Declined(Exception):
    """An exception with arbitrary attributes."""

    def __init__(self, text: str = "", **attributes: object) -> None:
        super().__init__(text)
        vars(self).update(attributes)


class Codes(StrEnum):
    EXPIRED = "expired_card"

    def __str__(self) -> str:
        return "Expired card"


def build_response(status: object) -> SimpleNamespace:
    return SimpleNamespace(status_code=status)


@pytest.mark.parametrize(
    ("attributes", "code"),
    [
        ({"sqlstate": "23505"}, "23505"),
        ({"pgcode": "40P01"}, "40P01"),
        ({"sqlstate": "2350"}, None),
        ({"sqlstate": "23505\n"}, None),
        ({"sqlstate": 23505}, None),
        ({"response": build_response(503)}, "HTTP 503"),
        ({"response": build_response(HTTPStatus.NOT_FOUND)}, "HTTP 404"),
        ({"response": build_response(200)}, None),
        ({"response": SimpleNamespace(status=502)}, "HTTP 502"),
        ({"response": {"status_code": 503}}, None),
        ({"code": "card_declined"}, "card_declined"),
        ({"code": "E1001"}, "E1001"),
        ({"code": "net.timeout-2"}, "net.timeout-2"),
        ({"code": Codes.EXPIRED}, "expired_card"),
        ({"code": "a" * 40}, "a" * 40),
        ({"code": "a" * 41}, None),
        ({"code": "two words"}, None),
        ({"code": "[x]"}, None),
        ({"code": "x]: y"}, None),
        ({"code": "x\n"}, None),
        ({"code": "7"}, None),
        ({"code": 7}, "7"),
        ({"code": "é"}, None),
        ({"code": ""}, None),
        ({"errno": 111}, None),
        ({"sqlstate": "23505", "response": build_response(503), "code": "x"}, "23505"),
        ({"response": build_response(503), "code": "x"}, "HTTP 503, x"),
        ({"sqlstate": None, "response": None, "code": "x"}, "x"),
    ],
)
def test_get_error_code(attributes: dict[str, object], code: str | None) -> None:
    assert get_error_code(Declined(**attributes)) == code


@pytest.mark.parametrize(
    ("exc", "text"),
    [
        (Declined("do not honour", code="card_declined"), "Declined [card_declined]: do not honour"),
        (Declined(code="card_declined"), "Declined [card_declined]"),
        (Declined("do not honour"), "Declined: do not honour"),
        (Declined(), "Declined"),
        (Terminal(Declined("do not honour", code="card_declined")), "Declined [card_declined]: do not honour"),
        (psycopg.errors.UniqueViolation("duplicate"), "psycopg.errors.UniqueViolation [23505]: duplicate"),
        (psycopg.OperationalError("refused"), "psycopg.OperationalError: refused"),
        (ConnectionRefusedError(111, "refused"), "ConnectionRefusedError: [Errno 111] refused"),
        (
            ValidationError("required", code="required"),
            "django.core.exceptions.ValidationError [required]: ['required']",
        ),
    ],
)
def test_summary_has_code_between_type_and_message(exc: Exception, text: str) -> None:
    summary = format_summary(exc)

    assert summary.removeprefix(f"{__name__}.") == text
    assert attribution(exc).message == summary


def test_django_wrapper_uses_code_of_driver_error() -> None:
    exc = django.db.IntegrityError("duplicate")
    exc.__cause__ = psycopg.errors.UniqueViolation("duplicate")

    assert format_summary(exc) == "django.db.utils.IntegrityError [23505]: duplicate"


def test_other_exceptions_do_not_inherit_code_of_cause() -> None:
    exc = Declined("no")
    exc.__cause__ = psycopg.errors.UniqueViolation("duplicate")

    assert get_error_code(exc) is None


def test_urllib_http_error_has_status_code() -> None:
    with urllib.error.HTTPError("http://shop/", 503, "busy", Message(), None) as exc:
        assert format_summary(exc) == "urllib.error.HTTPError [HTTP 503]: HTTP Error 503: busy"


@pytest.mark.parametrize("size", [9_000, 6_000_000])
def test_truncation_preserves_type_and_code(size: int) -> None:
    failure = attribution(Declined("x" * size, code="card_declined"))

    assert failure.message.startswith(f"{__name__}.Declined [card_declined]: xxx")
    assert len(failure.message) < 8_100


class BrokenProperties(Exception):
    """Raises on access to its cause and to every attribute that may hold a code."""

    @property
    def _raising(self) -> Any:
        raise RuntimeError("not now")

    sqlstate = pgcode = response = status = status_code = code = __cause__ = _raising  # type: ignore[assignment]


class BrokenResponse:
    @property
    def status_code(self) -> int:
        raise RuntimeError("the stream was not read")


class Anything:
    """Has every attribute, each of which has every attribute."""

    def __getattr__(self, name: str) -> Anything:
        return Anything()


@pytest.mark.parametrize(
    ("exc", "code"),
    [
        (BrokenProperties("no"), None),
        (Declined(response=BrokenResponse()), None),
        (Declined(response=BrokenResponse(), code="x"), "x"),
        (Declined(response=Anything(), code=Anything(), sqlstate=Anything()), None),
    ],
)
def test_get_error_code_never_raises(exc: Exception, code: str | None) -> None:
    assert get_error_code(exc) == code


def test_summary_of_exception_with_broken_properties() -> None:
    assert format_summary(BrokenProperties("no")) == f"{__name__}.BrokenProperties: no"
