"""The failure reasons that the default classifiers assign."""

import errno
import json
import pickle
import ssl
import urllib.error
from collections.abc import Callable
from email.message import Message
from http import HTTPStatus
from http.client import BadStatusLine, IncompleteRead, RemoteDisconnected
from socket import gaierror
from types import SimpleNamespace
from typing import Any

import amqp.exceptions
import django.db
import kombu.exceptions
import psycopg
import pytest
import redis.exceptions
from django.core.exceptions import ValidationError

from queues.core.classifiers import DEFAULT_CLASSIFIERS
from queues.core.outcomes import ErrorAction, ErrorHandling, FailureReason, classify_error

UNKNOWN = FailureReason.UNKNOWN
TRANSPORT = FailureReason.TRANSPORT_EXCEPTION
NOT_READY = FailureReason.TRANSPORT_NOT_READY
THROTTLED = FailureReason.THROTTLED
VALIDATION = FailureReason.VALIDATION_ERROR
SERIALISATION = FailureReason.SERIALIZATION_ERROR


def classify_with_defaults(exc: BaseException) -> ErrorHandling:
    return classify_error(exc, DEFAULT_CLASSIFIERS)


def get_reason(exc: BaseException) -> FailureReason:
    handling = classify_with_defaults(exc)
    assert handling.action is ErrorAction.RETRY, "default classifiers never mark a failure as permanent"
    return handling.reason


def fake_class(module: str, *names: str, base: type[Exception] = Exception) -> type[Any]:
    """Imitate a library's exception hierarchy. Each name subclasses the previous one; the last is returned."""
    kind = base
    for name in names:
        kind = type(name, (kind,), {"__module__": module})
    return kind


def catch(fail: Callable[[], object]) -> Exception:
    try:
        fail()
    except Exception as exc:
        return exc
    raise AssertionError("nothing was raised")


# --- databases


class DatabaseError(Exception):
    def __init__(self, sqlstate: object) -> None:
        super().__init__("database")
        self.sqlstate = sqlstate


@pytest.mark.parametrize(
    ("sqlstate", "reason"),
    [
        ("08006", TRANSPORT),
        ("57P01", TRANSPORT),
        ("57P03", NOT_READY),
        ("25006", NOT_READY),
        ("25P02", UNKNOWN),
        ("58030", TRANSPORT),
        ("40001", THROTTLED),
        ("40P01", THROTTLED),
        ("55P03", THROTTLED),
        ("53300", THROTTLED),
        ("22003", VALIDATION),
        ("23505", VALIDATION),
        ("42P01", UNKNOWN),
        ("", UNKNOWN),
        ("08", UNKNOWN),
        (None, UNKNOWN),
        (7, UNKNOWN),
    ],
)
def test_reason_by_sqlstate(sqlstate: object, reason: FailureReason) -> None:
    assert get_reason(DatabaseError(sqlstate)) is reason


@pytest.mark.parametrize(
    ("exc", "reason"),
    [
        (psycopg.errors.DeadlockDetected("deadlock"), THROTTLED),
        (psycopg.errors.UniqueViolation("duplicate"), VALIDATION),
        (psycopg.errors.UndefinedTable("no such table"), UNKNOWN),
        (psycopg.errors.AdminShutdown("terminated"), TRANSPORT),
        (psycopg.errors.ConnectionTimeout("timeout"), NOT_READY),
        (psycopg.OperationalError("connection refused"), TRANSPORT),
        (psycopg.InterfaceError("the connection is closed"), TRANSPORT),
        (psycopg.ProgrammingError("no results to fetch"), UNKNOWN),
    ],
    ids=lambda value: type(value).__name__,
)
def test_psycopg_errors(exc: Exception, reason: FailureReason) -> None:
    assert get_reason(exc) is reason


def test_psycopg2_pgcode_is_read_as_sqlstate() -> None:
    exc = fake_class("psycopg2.errors", "UniqueViolation")()
    exc.pgcode = "23505"

    assert get_reason(exc) is VALIDATION


def wrapped(wrapper: type[Exception], cause: Exception) -> Exception:
    exc = wrapper("as Django wraps it")
    exc.__cause__ = cause
    return exc


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        (psycopg.errors.DeadlockDetected(), THROTTLED),
        (psycopg.errors.InvalidPassword(), TRANSPORT),
        (psycopg.OperationalError("connection refused"), TRANSPORT),
        (ValueError("what psycopg would never raise"), UNKNOWN),
    ],
    ids=lambda value: type(value).__name__,
)
def test_django_wrapper_uses_reason_of_driver_error(cause: Exception, reason: FailureReason) -> None:
    assert get_reason(wrapped(django.db.OperationalError, cause)) is reason


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (django.db.OperationalError, TRANSPORT),
        (django.db.InterfaceError, TRANSPORT),
        (django.db.DatabaseError, UNKNOWN),
    ],
)
def test_django_errors_without_cause(kind: type[Exception], reason: FailureReason) -> None:
    assert get_reason(kind("connection already closed")) is reason


# --- networks and brokers


@pytest.mark.parametrize(
    ("exc", "reason"),
    [
        (ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"), NOT_READY),
        (ConnectionResetError(), TRANSPORT),
        (BrokenPipeError(), TRANSPORT),
        (TimeoutError(), TRANSPORT),
        (gaierror("Name or service not known"), NOT_READY),
        (ssl.SSLError("handshake"), TRANSPORT),
        (OSError(errno.EHOSTUNREACH, "No route to host"), NOT_READY),
        (OSError(errno.ENOSPC, "No space left on device"), UNKNOWN),
        (FileNotFoundError(errno.ENOENT, "No such file"), UNKNOWN),
        (RemoteDisconnected(""), TRANSPORT),
        (BadStatusLine("x"), TRANSPORT),
        (IncompleteRead(b""), TRANSPORT),
        (urllib.error.URLError("refused"), TRANSPORT),
        (kombu.exceptions.OperationalError("refused"), TRANSPORT),
        (kombu.exceptions.ConnectionLimitExceeded(), NOT_READY),
        (amqp.exceptions.ConnectionForced("shut down"), TRANSPORT),
        (amqp.exceptions.NotFound("no queue"), TRANSPORT),
        (amqp.exceptions.MessageNacked(), TRANSPORT),
        (redis.exceptions.ConnectionError("refused"), TRANSPORT),
        (redis.exceptions.BusyLoadingError("loading"), NOT_READY),
        (redis.exceptions.TimeoutError("slow"), TRANSPORT),
        (redis.exceptions.ReadOnlyError("a replica"), TRANSPORT),
        (redis.exceptions.OutOfMemoryError("maxmemory"), THROTTLED),
        (redis.exceptions.ResponseError("WRONGTYPE"), UNKNOWN),
        (fake_class("valkey.exceptions", "ConnectionError")(), TRANSPORT),
        (fake_class("httpx", "TransportError", "ConnectTimeout")(), NOT_READY),
        (fake_class("httpx._exceptions", "TransportError", "ReadError")(), TRANSPORT),
        (fake_class("requests.exceptions", "RequestException", "ConnectionError", base=OSError)(), TRANSPORT),
        (fake_class("requests.exceptions", "RequestException", "Timeout", "ReadTimeout", base=OSError)(), TRANSPORT),
        (fake_class("requests.exceptions", "RequestException", base=OSError)(), UNKNOWN),
        (fake_class("urllib3.exceptions", "HTTPError", "MaxRetryError")(), TRANSPORT),
        (fake_class("aiohttp.client_exceptions", "ClientConnectionError", "ServerDisconnectedError")(), TRANSPORT),
        (fake_class("httpx2", "TransportError", "ConnectError")(), NOT_READY),
        (fake_class("httpx2", "TransportError", "ReadTimeout")(), TRANSPORT),
        (fake_class("httpx2", "InvalidURL")(), UNKNOWN),
        (fake_class("httpcore2", "NetworkError", "ConnectError")(), NOT_READY),
        (fake_class("niquests.exceptions", "Timeout", "ReadTimeout", base=OSError)(), TRANSPORT),
        (fake_class("pymongo.errors", "ConnectionFailure", "ServerSelectionTimeoutError")(), NOT_READY),
        (fake_class("pymongo.errors", "ConnectionFailure", "NetworkTimeout")(), TRANSPORT),
        (fake_class("pymongo.errors", "OperationFailure", "DuplicateKeyError")(), UNKNOWN),
        (fake_class("pika.exceptions", "AMQPConnectionError", "StreamLostError")(), TRANSPORT),
        (fake_class("azure.core.exceptions", "AzureError", "ServiceRequestError")(), TRANSPORT),
        (fake_class("paramiko.ssh_exception", "NoValidConnectionsError", base=OSError)(), NOT_READY),
        (fake_class("shop.errors", "TransportError")(), UNKNOWN),
        (fake_class("shop.errors", "ConnectionError")(), UNKNOWN),
    ],
    ids=lambda value: f"{type(value).__module__}.{type(value).__name__}",
)
def test_network_and_broker_errors(exc: Exception, reason: FailureReason) -> None:
    assert get_reason(exc) is reason


@pytest.mark.parametrize(("name", "reason"), [("ConnectError", NOT_READY), ("ReadTimeout", TRANSPORT)])
def test_sdk_error_is_classified_by_the_httpx2_error_that_it_wraps(name: str, reason: FailureReason) -> None:
    exc = fake_class("openai", "APIConnectionError")()
    exc.__cause__ = fake_class("httpx2", "TransportError", name)()

    assert get_reason(exc) is reason


@pytest.mark.parametrize(
    ("status", "reason"), [("UNAVAILABLE", TRANSPORT), ("DEADLINE_EXCEEDED", TRANSPORT), ("NOT_FOUND", UNKNOWN)]
)
def test_grpc_error_is_classified_by_its_status(status: str, reason: FailureReason) -> None:
    exc = fake_class("grpc", "RpcError", "_InactiveRpcError")()
    exc.code = lambda: SimpleNamespace(name=status)

    assert get_reason(exc) is reason


# --- the status of a response


BY_STATUS = [
    (400, VALIDATION), (401, UNKNOWN), (404, UNKNOWN), (408, TRANSPORT), (409, UNKNOWN), (422, VALIDATION),
    (429, THROTTLED),
    (499, UNKNOWN), (500, TRANSPORT), (502, TRANSPORT), (503, THROTTLED), (504, TRANSPORT), (599, TRANSPORT),
    (200, UNKNOWN), (302, UNKNOWN), (600, UNKNOWN), (-503, UNKNOWN), (True, UNKNOWN), ("503", UNKNOWN), (None, UNKNOWN),
]  # fmt: skip


def with_response(kind: type[Exception], **attributes: object) -> Exception:
    exc: Any = kind("upstream")
    exc.response = SimpleNamespace(**attributes)
    return exc


@pytest.mark.parametrize(("status", "reason"), BY_STATUS)
def test_reason_by_response_status(status: object, reason: FailureReason) -> None:
    assert get_reason(with_response(fake_class("httpx", "HTTPStatusError"), status_code=status)) is reason


def test_response_status_is_found_for_other_clients() -> None:
    requests_error = fake_class("requests.exceptions", "HTTPError", base=OSError)

    assert get_reason(with_response(requests_error, status_code=429)) is THROTTLED
    assert get_reason(with_response(fake_class("shop.client", "UpstreamFailed"), status=429)) is THROTTLED


@pytest.mark.parametrize(("name", "kind"), [("status", "aiohttp.ClientResponseError"), ("status_code", "openai.Error")])
def test_status_attribute_on_exception(name: str, kind: str) -> None:
    module, _, qualname = kind.partition(".")
    exc = fake_class(module, qualname)()
    setattr(exc, name, HTTPStatus.TOO_MANY_REQUESTS)

    assert get_reason(exc) is THROTTLED


@pytest.mark.parametrize(("status", "reason"), [(404, UNKNOWN), (429, THROTTLED), (502, TRANSPORT)])
def test_urllib_http_error_is_classified_by_status(status: int, reason: FailureReason) -> None:
    with urllib.error.HTTPError("http://shop/", status, "answer", Message(), None) as exc:
        assert get_reason(exc) is reason


def test_numeric_code_is_not_an_http_status() -> None:
    exc: Any = fake_class("shop.errors", "CardDeclined")()
    exc.code = 503

    assert get_reason(exc) is UNKNOWN


# --- data


def json_error() -> Exception:
    return catch(lambda: json.loads("{"))


@pytest.mark.parametrize(
    ("exc", "reason"),
    [
        (ValidationError("required"), VALIDATION),
        (fake_class("pydantic_core._pydantic_core", "ValidationError", base=ValueError)(), VALIDATION),
        (fake_class("pydantic.error_wrappers", "ValidationError", base=ValueError)(), VALIDATION),
        (fake_class("jsonschema.exceptions", "ValidationError")(), VALIDATION),
        (fake_class("marshmallow.exceptions", "ValidationError")(), VALIDATION),
        (fake_class("rest_framework.exceptions", "APIException", "ValidationError")(), VALIDATION),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"), SERIALISATION),
        ("\ud800", SERIALISATION),
        (json_error(), SERIALISATION),
        (fake_class("requests.exceptions", "JSONDecodeError", base=type(json_error()))("no", "x", 0), SERIALISATION),
        (pickle.UnpicklingError("truncated"), SERIALISATION),
        (pickle.PicklingError("a lambda"), SERIALISATION),
        (kombu.exceptions.EncodeError(), SERIALISATION),
        (kombu.exceptions.DecodeError(), SERIALISATION),
        (kombu.exceptions.ContentDisallowed("pickle"), SERIALISATION),
        (ValueError("domain"), UNKNOWN),
        (KeyError("order"), UNKNOWN),
        (Exception(), UNKNOWN),
    ],
    ids=lambda value: f"{type(value).__module__}.{type(value).__name__}",
)
def test_validation_and_serialization_errors(exc: Any, reason: FailureReason) -> None:
    failure = catch(lambda: exc.encode()) if isinstance(exc, str) else exc

    assert get_reason(failure) is reason


def test_class_takes_precedence_over_status() -> None:
    exc = fake_class("rest_framework.exceptions", "APIException", "ParseError")()
    exc.status_code = 400

    assert get_reason(exc) is SERIALISATION


# --- every classifier


class BrokenAttributes(Exception):
    def __getattribute__(self, name: str) -> Any:
        raise RuntimeError(name)


@pytest.mark.parametrize("classify", DEFAULT_CLASSIFIERS, ids=lambda classify: classify.__name__)
def test_broken_exception_is_unclassified(classify: Any) -> None:
    assert classify(BrokenAttributes()) is None
    assert classify_with_defaults(BrokenAttributes()) == ErrorHandling(action=ErrorAction.RETRY)
