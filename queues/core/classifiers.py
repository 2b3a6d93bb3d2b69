"""The default classifiers, which map exceptions from common libraries to a `FailureReason`.

They never mark a failure as permanent; only application code can decide that. Exceptions are matched by class name, so
the libraries need not be installed.

For an error from a remote service, the main question is whether the request may have taken effect:

- TRANSPORT_NOT_READY and THROTTLED mean that it certainly did not. Repeating the request is safe, so the default
  recovery policies retry these dead letters most often.
- TRANSPORT_EXCEPTION means that it may have, as after a read timeout. This is also the answer in case of doubt.

Each `by_*` function is one classifier, and returns None for an exception that it does not recognise.
`DEFAULT_CLASSIFIERS`, at the end, gives the order in which they are tried.
"""

import builtins
import errno
import re
from collections.abc import Mapping
from traceback import walk_tb

from deadletters.common.failures.codes import get_http_status, get_sqlstate
from deadletters.common.introspect import qualified_name, safe_getattr, safe_isinstance
from queues.core.outcomes import OUTAGE_REASONS, Classification, Classifier, FailureReason, unwrap

_BY_SQLSTATE = {
    "25006": FailureReason.TRANSPORT_NOT_READY,  # read-only: a standby that is not promoted yet
    "57P03": FailureReason.TRANSPORT_NOT_READY,  # the server is starting up or shutting down
    "08001": FailureReason.TRANSPORT_NOT_READY,  # the client could not connect
    "08004": FailureReason.TRANSPORT_NOT_READY,  # the server rejected the connection
    "40003": FailureReason.TRANSPORT_EXCEPTION,  # the statement may have completed
    "08": FailureReason.TRANSPORT_EXCEPTION,  # connection exception
    "57": FailureReason.TRANSPORT_EXCEPTION,  # operator intervention, such as a cancelled query
    "58": FailureReason.TRANSPORT_EXCEPTION,  # system error
    "53": FailureReason.THROTTLED,  # insufficient resources
    "40": FailureReason.THROTTLED,  # transaction rollback, such as a deadlock
    "55": FailureReason.THROTTLED,  # object not in prerequisite state, such as an unavailable lock
    "22": FailureReason.VALIDATION_ERROR,  # data exception
    "23": FailureReason.VALIDATION_ERROR,  # integrity constraint violation
}
"""Keyed by SQLSTATE or by its two-character class. See "Error Codes" in the PostgreSQL manual."""

_BY_STATUS = {
    400: FailureReason.VALIDATION_ERROR,
    408: FailureReason.TRANSPORT_EXCEPTION,
    422: FailureReason.VALIDATION_ERROR,
    429: FailureReason.THROTTLED,
    503: FailureReason.THROTTLED,
}

_AWS_THROTTLING_CODES = """
    Throttling ThrottlingException ThrottledException RequestThrottled RequestThrottledException RequestLimitExceeded
    TooManyRequestsException ProvisionedThroughputExceededException
""".split()  # noqa: SIM905
"""The error codes with which AWS throttles a request. Most come with status 400, so the status alone would mislead."""

_SMTP_TRY_LATER = (421, 450, 451, 452)
"""The transient negative replies of RFC 5321, section 4.2.3."""

_NETWORK_DOWN = {errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH}

_CLASSES: Mapping[FailureReason | None, str] = {
    FailureReason.TRANSPORT_NOT_READY: """
        deadletters.NotReady queues.DestinationTimeout builtins.ConnectionRefusedError socket.gaierror socket.herror
        ssl.SSLCertVerificationError smtplib.SMTPConnectError
        psycopg.ConnectionTimeout psycopg_pool.PoolTimeout psycopg_pool.TooManyRequests kombu.LimitExceeded
        redis.BusyLoadingError redis.MaxConnectionsError
        pymongo.ServerSelectionTimeoutError pymongo.WaitQueueTimeoutError paramiko.NoValidConnectionsError
        httpx.ConnectError httpx.ConnectTimeout httpx.PoolTimeout
        httpcore.ConnectError httpcore.ConnectTimeout httpcore.PoolTimeout requests.ConnectTimeout
        urllib3.ConnectTimeoutError urllib3.NewConnectionError urllib3.EmptyPoolError
        aiohttp.ClientConnectorError aiohttp.ConnectionTimeoutError
    """,
    FailureReason.TRANSPORT_EXCEPTION: """
        deadletters.PublishUnconfirmed builtins.ConnectionError builtins.TimeoutError asyncio.IncompleteReadError
        ssl.SSLError urllib.URLError http.BadStatusLine http.IncompleteRead smtplib.SMTPServerDisconnected
        psycopg.OperationalError psycopg.InterfaceError psycopg2.OperationalError psycopg2.InterfaceError
        asyncpg.InterfaceError asyncpg.PostgresConnectionError
        kombu.OperationalError amqp.ConnectionError amqp.ChannelError amqp.MessageNacked
        redis.ConnectionError redis.TimeoutError redis.ReadOnlyError redis.ClusterDownError redis.TryAgainError
        pymongo.ConnectionFailure pika.AMQPConnectionError azure.ServiceRequestError azure.ServiceResponseError
        httpx.ReadError httpx.WriteError
        httpx.TransportError httpcore.NetworkError httpcore.ProtocolError httpcore.ProxyError httpcore.TimeoutException
        requests.ConnectionError requests.Timeout requests.ChunkedEncodingError
        urllib3.TimeoutError urllib3.ProtocolError urllib3.ProxyError urllib3.SSLError urllib3.MaxRetryError
        aiohttp.ClientConnectionError aiohttp.ClientPayloadError
    """,
    FailureReason.MESSAGE_BODY_TOO_LARGE: "deadletters.MessageTooLarge",
    FailureReason.THROTTLED: "redis.OutOfMemoryError rest_framework.Throttled",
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
    # None stops `by_class` from matching this class as a URLError, its base class. `by_status` classifies it instead.
    None: "urllib.HTTPError",
}
"""The exception classes for each reason, as "package.Name". Submodules are omitted because they change over time."""

_FORKS = frozendict(httpx2="httpx", httpcore2="httpcore", niquests="requests", urllib3_future="urllib3", valkey="redis")
"""Maps each fork to the package whose classes and functions it has kept, and under whose name they are listed."""

_WRAPPERS = """
    urllib.URLError requests.ConnectionError urllib3.MaxRetryError urllib3.ProxyError urllib3.SSLError
    kombu.OperationalError redis.ConnectionError redis.TimeoutError
""".split()  # noqa: SIM905
"""Exception classes that can be raised before or after a request is sent. Only the error that they wrap tells which."""

_CONNECTING = """
    socket.create_connection ssl.do_handshake smtplib.connect psycopg.connect psycopg2.connect asyncpg.connect
    amqp.connect redis._connect
""".split()  # noqa: SIM905
"""Functions, as "package.name", that only open a connection. If one of them fails, no request was sent."""

_BY_CLASS = {name: reason for reason, names in _CLASSES.items() for name in names.split()}
_NETWORK_SUBCLASS = re.compile(
    r"(?:Connect(?:ion)?(?:Closed|Reset|Refused)?|Connector\w*|Network|Proxy|SSL|RemoteProtocol|ClientOS)Error$"
    r"|(?:Connect(?:ion)?|Read|Write|Pool|Server|Socket|API)Timeout(?:Error)?$|Disconnected(?:Error)?$"
    r"|^NameResolutionError$"
)
"""Matches the usual names of the subclasses of `_CLASSES`, for a class whose bases are unknown."""
_MYSQL_CONNECTION_CODES = ("1040", "2002", "2003", "2005", "2006", "2013")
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
    return classification is not None and classification.reason in OUTAGE_REASONS


def is_network_error(class_name: str, code: str) -> bool:
    """Return True if an exception that is known only from its traceback is a connection error or a network timeout.

    Args:
        class_name: The qualified name of its class.
        code: The error code in its message, such as "Errno 113", or "".
    """
    if class_name in _DJANGO_CONNECTION:  # MySQL also raises these for mistakes in a query, but gives a code.
        return code in ("", *_MYSQL_CONNECTION_CODES)
    if class_name == "OSError":
        return code in {f"Errno {number}" for number in _NETWORK_DOWN}
    package, _, rest = class_name.partition(".")
    if not rest:
        cls = getattr(builtins, class_name, None)
        return isinstance(cls, type) and issubclass(cls, ConnectionError | TimeoutError)
    name = rest.rpartition(".")[2]
    reason = _BY_CLASS.get(f"{_get_package(package)}.{name}")
    is_listed = reason in (FailureReason.TRANSPORT_NOT_READY, FailureReason.TRANSPORT_EXCEPTION)
    return is_listed or bool(_NETWORK_SUBCLASS.search(name))


def by_unsent_request(exc: BaseException) -> Classification | None:
    """Classify a network error as TRANSPORT_NOT_READY if it provably occurred before the request was sent.

    Some classes, such as `requests.ConnectionError`, are raised both before and after sending. Either of these facts
    proves that the request was not sent:

    - The error wraps a lower-level error such as a refused connection.
    - The traceback passes through a function that only opens a connection.
    """
    # Only refine the errors whose class says that the request may have taken effect.
    if by_class(exc) != _retryable(FailureReason.TRANSPORT_EXCEPTION):
        return None
    not_ready = _retryable(FailureReason.TRANSPORT_NOT_READY)
    for error in unwrap(exc):  # `exc`, then the error that it wraps, and so on.
        if not_ready in (by_class(error), by_connection(error)):
            return not_ready
        was_connecting = not _get_functions(error).isdisjoint(_CONNECTING)
        if was_connecting:
            return not_ready
        is_wrapper = any(_get_short_name(cls) in _WRAPPERS for cls in type(error).__mro__)
        if not is_wrapper:  # For other classes, the next error in the chain is no evidence about this request.
            break
    return None


def by_smtp_reply(exc: BaseException) -> Classification | None:
    """Classify the replies with which a mail server asks `smtplib` to try again later."""
    codes = [safe_getattr(exc, "smtp_code")]
    recipients = safe_getattr(exc, "recipients")
    if type(recipients) is dict:  # SMTPRecipientsRefused has `{address: (code, text)}`. Nobody got the mail.
        codes += [reply[0] for reply in recipients.values() if type(reply) is tuple and reply]
    if not any(code in _SMTP_TRY_LATER for code in codes):
        return None
    # `SMTP.__exit__` sends QUIT. If that command is the one that failed, the server may already have accepted the mail.
    is_reply_to_quit = "smtplib.__exit__" in _get_functions(exc)
    return _retryable(FailureReason.TRANSPORT_EXCEPTION if is_reply_to_quit else FailureReason.TRANSPORT_NOT_READY)


def by_connection(exc: BaseException) -> Classification | None:
    """Classify two types of connection error.

    - An `OSError` whose errno says that the network or host is unreachable is TRANSPORT_NOT_READY.
    - An `OperationalError` or `InterfaceError` that Django has raised itself is TRANSPORT_EXCEPTION. If Django only
      wraps a database driver's error, the result is None, because the driver's error is more specific.
    """
    if safe_isinstance(exc, OSError) and safe_getattr(exc, "errno") in _NETWORK_DOWN:
        return _retryable(FailureReason.TRANSPORT_NOT_READY)
    is_raised_by_django = qualified_name(type(exc)) in _DJANGO_CONNECTION and safe_getattr(exc, "__cause__") is None
    return _retryable(FailureReason.TRANSPORT_EXCEPTION) if is_raised_by_django else None


def by_status(exc: BaseException) -> Classification | None:
    """Classify an HTTP error by its status. Most 4xx statuses depend on the application and stay unclassified."""
    status = get_http_status(exc) or safe_getattr(exc, "http_status")  # Stripe's errors use `http_status`.
    response = safe_getattr(exc, "response")
    if type(response) is dict and "ResponseMetadata" in response:  # botocore
        is_throttled = response.get("Error", {}).get("Code") in _AWS_THROTTLING_CODES
        status = 429 if is_throttled else response["ResponseMetadata"].get("HTTPStatusCode")
    if type(status) is not int:
        return None
    default = FailureReason.TRANSPORT_EXCEPTION if status >= 500 else None
    return _retryable(_BY_STATUS.get(status, default))


def by_grpc_status(exc: BaseException) -> Classification | None:
    """Classify the two statuses of gRPC that mean an outage. With either, the server may have got the request."""
    if not any(_get_short_name(cls) == "grpc.RpcError" for cls in type(exc).__mro__):
        return None
    get_code = safe_getattr(exc, "code")
    is_outage = callable(get_code) and safe_getattr(get_code(), "name") in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
    return _retryable(FailureReason.TRANSPORT_EXCEPTION) if is_outage else None


def _retryable(reason: FailureReason | None) -> Classification | None:
    return None if reason is None else Classification(permanent=False, reason=reason)


def _get_functions(exc: BaseException) -> set[str]:
    """Return the functions in an exception's traceback, as "package.name"."""
    functions: set[str] = set()
    for frame, _ in walk_tb(safe_getattr(exc, "__traceback__")):
        package = _get_package(str(frame.f_globals.get("__name__")))
        functions.add(f"{package}.{frame.f_code.co_name}")
    return functions


def _get_short_name(cls: type) -> str:
    """Return a class name without submodules, such as "requests.Timeout" for `requests.exceptions.Timeout`."""
    module, _, name = qualified_name(cls).rpartition(".")
    return f"{_get_package(module)}.{name}"


def _get_package(module: str) -> str:
    package = module.partition(".")[0].lstrip("_")  # For example, `csv.Error` is defined in the C module `_csv`.
    return _FORKS.get(package, package)


# The class is checked before the status, so that a parse error with status 400 counts as a serialization error.
DEFAULT_CLASSIFIERS: tuple[Classifier, ...] = (
    by_sqlstate,
    by_smtp_reply,
    by_unsent_request,
    by_class,
    by_connection,
    by_status,
    by_grpc_status,
)
