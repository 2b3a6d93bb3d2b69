"""The default classifiers, which map exceptions from common libraries to a `FailureReason`.

They never mark a failure as permanent; only application code can decide that. Exceptions are matched by class name, so
the libraries need not be installed.
"""

import errno
from collections.abc import Mapping

from deadletters.common.failures.codes import get_http_status, get_sqlstate
from deadletters.common.introspect import qualified_name, safe_getattr, safe_isinstance
from queues.core.outcomes import Classification, Classifier, FailureReason

_BY_SQLSTATE = {
    "25006": FailureReason.TRANSPORT_NOT_READY,  # read-only: a standby that is not promoted yet
    "57P03": FailureReason.TRANSPORT_NOT_READY,  # the server is starting up or shutting down
    "08": FailureReason.TRANSPORT_EXCEPTION,
    "57": FailureReason.TRANSPORT_EXCEPTION,
    "58": FailureReason.TRANSPORT_EXCEPTION,
    "53": FailureReason.THROTTLED,
    "40": FailureReason.THROTTLED,
    "55": FailureReason.THROTTLED,
    "22": FailureReason.VALIDATION_ERROR,
    "23": FailureReason.VALIDATION_ERROR,
}
"""Keyed by SQLSTATE or by its two-character class. See "Error Codes" in the PostgreSQL manual."""

_BY_STATUS = {
    400: FailureReason.VALIDATION_ERROR,
    408: FailureReason.TRANSPORT_EXCEPTION,
    422: FailureReason.VALIDATION_ERROR,
    429: FailureReason.THROTTLED,
    503: FailureReason.THROTTLED,
}

_NETWORK_DOWN = {errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH}

_CLASSES: Mapping[FailureReason | None, str] = {
    FailureReason.TRANSPORT_NOT_READY: "deadletters.NotReady queues.DestinationTimeout",
    FailureReason.TRANSPORT_EXCEPTION: """
        deadletters.PublishUnconfirmed builtins.ConnectionError builtins.TimeoutError asyncio.IncompleteReadError
        socket.gaierror socket.herror ssl.SSLError urllib.URLError
        http.BadStatusLine http.IncompleteRead smtplib.SMTPConnectError smtplib.SMTPServerDisconnected
        psycopg.OperationalError psycopg.InterfaceError psycopg2.OperationalError psycopg2.InterfaceError
        asyncpg.InterfaceError asyncpg.PostgresConnectionError
        kombu.OperationalError kombu.LimitExceeded amqp.ConnectionError amqp.ChannelError amqp.MessageNacked
        redis.ConnectionError redis.TimeoutError redis.ReadOnlyError redis.ClusterDownError redis.TryAgainError
        valkey.ConnectionError valkey.TimeoutError valkey.ReadOnlyError valkey.ClusterDownError valkey.TryAgainError
        httpx.TransportError httpcore.NetworkError httpcore.ProtocolError httpcore.ProxyError httpcore.TimeoutException
        requests.ConnectionError requests.Timeout requests.ChunkedEncodingError
        urllib3.TimeoutError urllib3.ProtocolError urllib3.ProxyError urllib3.SSLError urllib3.MaxRetryError
        urllib3.NewConnectionError aiohttp.ClientConnectionError aiohttp.ClientPayloadError
    """,
    FailureReason.MESSAGE_BODY_TOO_LARGE: "deadletters.MessageTooLarge",
    FailureReason.THROTTLED: "redis.OutOfMemoryError valkey.OutOfMemoryError rest_framework.Throttled",
    FailureReason.VALIDATION_ERROR: """
        django.ValidationError rest_framework.ValidationError pydantic.ValidationError pydantic_core.ValidationError
        jsonschema.ValidationError fastjsonschema.JsonSchemaValueException marshmallow.ValidationError
        msgspec.ValidationError
    """,
    FailureReason.SERIALIZATION_ERROR: """
        builtins.UnicodeError json.JSONDecodeError simplejson.JSONDecodeError pickle.PickleError binascii.Error
        struct.error csv.Error xml.ParseError tomllib.TOMLDecodeError yaml.YAMLError
        kombu.SerializationError kombu.SerializerNotInstalled
        rest_framework.ParseError msgspec.MsgspecError httpx.DecodingError google.DecodeError
    """,
    None: "urllib.HTTPError",  # A subclass of URLError that `by_status` classifies instead.
}
"""Class names in the form "package.Name". Submodules are omitted because they change between versions."""

_UNAVAILABLE_REASONS = {FailureReason.TRANSPORT_NOT_READY, FailureReason.TRANSPORT_EXCEPTION, FailureReason.THROTTLED}
_BY_CLASS = {name: reason for reason, names in _CLASSES.items() for name in names.split()}
_DJANGO_CONNECTION = {"django.db.utils.OperationalError", "django.db.utils.InterfaceError"}


def by_sqlstate(exc: BaseException) -> Classification | None:
    """Classify a database error by its SQLSTATE."""
    sqlstate = get_sqlstate(exc)
    if sqlstate is None:
        return None
    return _retryable(_BY_SQLSTATE.get(sqlstate) or _BY_SQLSTATE.get(sqlstate[:2]))


def by_class(exc: BaseException) -> Classification | None:
    """Classify an exception by its class or its nearest listed base class."""
    for cls in type(exc).__mro__:
        name = _get_short_name(cls)
        if name in _BY_CLASS:
            return _retryable(_BY_CLASS[name])
    return None


def is_unavailable(exc: BaseException) -> bool:
    """Return True if the exception's class indicates that a remote service is unreachable or overloaded."""
    classification = by_class(exc)
    return classification is not None and classification.reason in _UNAVAILABLE_REASONS


def by_connection(exc: BaseException) -> Classification | None:
    """Classify unreachable networks by errno, and connection errors that Django raises itself.

    A Django error that wraps a driver's error is skipped, because the driver's error is more specific.
    """
    is_network_down = safe_isinstance(exc, OSError) and safe_getattr(exc, "errno") in _NETWORK_DOWN
    is_raised_by_django = qualified_name(type(exc)) in _DJANGO_CONNECTION and safe_getattr(exc, "__cause__") is None
    return _retryable(FailureReason.TRANSPORT_EXCEPTION) if is_network_down or is_raised_by_django else None


def by_status(exc: BaseException) -> Classification | None:
    """Classify an HTTP error by its status. Most 4xx statuses depend on the application and stay unclassified."""
    status = get_http_status(exc)
    if status is None:
        return None
    default = FailureReason.TRANSPORT_EXCEPTION if status >= 500 else None
    return _retryable(_BY_STATUS.get(status, default))


def _retryable(reason: FailureReason | None) -> Classification | None:
    return None if reason is None else Classification(permanent=False, reason=reason)


def _get_short_name(cls: type) -> str:
    module, _, name = qualified_name(cls).rpartition(".")
    return f"{module.partition('.')[0].lstrip('_')}.{name}"


# The class is checked before the status, so that a parse error with status 400 counts as a serialization error.
DEFAULT_CLASSIFIERS: tuple[Classifier, ...] = (by_sqlstate, by_class, by_connection, by_status)
