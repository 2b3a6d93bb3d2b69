"""Real clients on the loopback interface: only a request that was certainly not served is classified as such."""

import asyncio
import smtplib
import socket
import ssl
import threading
import urllib.request
from contextlib import closing, suppress

import botocore.config
import botocore.exceptions
import botocore.session
import django.db
import httpx
import kombu
import psycopg
import pytest
import redis
import requests

from queues.core.classifiers import DEFAULT_CLASSIFIERS, is_unavailable
from queues.core.exceptions import PublishUnconfirmed
from queues.core.outcomes import FailureReason, classify_error

HOST = "127.0.0.1"
UNSERVED, UNCERTAIN = FailureReason.TRANSPORT_NOT_READY, FailureReason.TRANSPORT_EXCEPTION
TIMEOUT = 0.2


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture
def refusing():
    with socket.socket() as bound:
        bound.bind((HOST, 0))
        yield bound.getsockname()[1]


@pytest.fixture
def silent():
    with socket.create_server((HOST, 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture
def hanging_up():
    """A server that reads a request and closes the connection."""

    def serve():
        with suppress(OSError), server.accept()[0] as client:
            client.recv(65536)

    with socket.create_server((HOST, 0)) as server:
        threading.Thread(target=serve, daemon=True).start()
        yield server.getsockname()[1]


def get_reason(function, *arguments):
    with pytest.raises(Exception) as caught:  # noqa: PT011
        function(*arguments)
    return classify_error(caught.value, DEFAULT_CLASSIFIERS).reason


def use_requests(port, scheme="http"):
    requests.post(f"{scheme}://{HOST}:{port}", timeout=(60, TIMEOUT))


def use_httpx(port, scheme="http"):
    httpx.post(f"{scheme}://{HOST}:{port}", timeout=httpx.Timeout(60, read=TIMEOUT))


def use_async_httpx(port):
    async def post():
        async with httpx.AsyncClient(timeout=httpx.Timeout(60, read=TIMEOUT)) as client:
            await client.post(f"http://{HOST}:{port}")

    asyncio.run(post())


def use_urllib(port, scheme="http"):
    urllib.request.build_opener().open(f"{scheme}://{HOST}:{port}", timeout=TIMEOUT)


def use_redis(port):
    with redis.Redis(HOST, port, socket_timeout=TIMEOUT, retry=None) as client:
        client.incr("orders")


def use_botocore(port):
    config = botocore.config.Config(
        read_timeout=TIMEOUT, signature_version=botocore.UNSIGNED, retries={"total_max_attempts": 1}
    )
    session = botocore.session.get_session()
    with closing(session.create_client("sqs", "local", endpoint_url=f"http://{HOST}:{port}", config=config)) as client:
        client.list_queues()


def use_sdk(port):
    """Wrap either kind of error in one class, as Stripe's library does."""
    try:
        use_requests(port)
    except requests.RequestException:
        raise RuntimeError("Could not communicate with the API")  # noqa: B904


def use_kombu(port):
    with kombu.Connection(f"amqp://{HOST}:{port}") as connection:
        connection.ensure_connection(max_retries=0)


def use_database(port):
    try:
        psycopg.connect(host=HOST, port=port)
    except psycopg.Error as error:
        raise django.db.OperationalError from error


def use_smtp(port):
    smtplib.SMTP(HOST, port)


CLIENTS = [use_requests, use_httpx, use_async_httpx, use_urllib, use_redis, use_botocore, use_sdk]


@pytest.mark.parametrize("client", [*CLIENTS, use_kombu, use_database, use_smtp])
def test_refused_connection_was_not_served(client, refusing):
    assert get_reason(client, refusing) is UNSERVED


@pytest.mark.parametrize("client", CLIENTS)
def test_read_timeout_may_have_taken_effect(client, silent):
    assert get_reason(client, silent) is UNCERTAIN


@pytest.mark.parametrize("client", CLIENTS)
def test_dropped_connection_may_have_taken_effect(client, hanging_up):
    assert get_reason(client, hanging_up) is UNCERTAIN


@pytest.mark.parametrize("client", [use_requests, use_httpx, use_urllib])
def test_failed_tls_handshake_was_not_served(client, hanging_up):
    assert get_reason(client, hanging_up, "https") is UNSERVED


def test_tls_error_after_the_handshake_may_have_taken_effect():
    error = requests.exceptions.SSLError(ssl.SSLError("bad record mac"))

    assert classify_error(error, DEFAULT_CLASSIFIERS).reason is UNCERTAIN


def fall_back(client, first, second):
    try:
        client(first)
    except Exception:
        client(second)


@pytest.mark.parametrize("client", [use_requests, use_urllib, use_redis])
def test_refusal_before_a_dropped_connection_may_have_taken_effect(client, refusing, hanging_up):
    assert get_reason(fall_back, client, refusing, hanging_up) is UNCERTAIN


@pytest.mark.parametrize("client", [use_requests, use_urllib, use_redis])
def test_refusal_after_a_read_timeout_may_have_taken_effect(client, silent, refusing):
    assert get_reason(fall_back, client, silent, refusing) is UNCERTAIN


def test_two_refusals_were_not_served(refusing):
    assert get_reason(fall_back, use_requests, refusing, refusing) is UNSERVED


def test_group_with_a_timeout_may_have_taken_effect():
    group = ExceptionGroup("calls", [ConnectionRefusedError(), TimeoutError()])

    assert classify_error(group, DEFAULT_CLASSIFIERS).reason is UNCERTAIN


def test_unconfirmed_publish_stays_uncertain_whatever_its_cause():
    error = PublishUnconfirmed()
    error.__cause__ = ConnectionRefusedError()

    assert classify_error(error, DEFAULT_CLASSIFIERS).reason is UNCERTAIN


def test_bug_while_handling_a_refusal_is_not_an_outage(refusing):
    def handle():
        try:
            use_requests(refusing)
        except requests.ConnectionError as error:
            return error.response.status_code

    assert get_reason(handle) is FailureReason.UNKNOWN


@pytest.mark.parametrize(
    ("code", "reason"), [*((code, UNSERVED) for code in (421, 450, 451, 452)), (550, FailureReason.UNKNOWN)]
)
def test_smtp_replies(code, reason):
    for error in (
        smtplib.SMTPDataError(code, b"no"),
        smtplib.SMTPSenderRefused(code, b"no", "shop@example.com"),
        smtplib.SMTPRecipientsRefused({"ann@example.com": (code, b"no")}),
    ):
        assert classify_error(error, DEFAULT_CLASSIFIERS).reason is reason


@pytest.mark.parametrize(
    ("status", "code", "reason"),
    [
        (400, "ThrottlingException", FailureReason.THROTTLED),
        (500, "InternalError", UNCERTAIN),
        (403, "AccessDenied", FailureReason.UNKNOWN),
    ],
)
def test_aws_responses(status, code, reason):
    error = botocore.exceptions.ClientError(
        {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}, "Send"
    )

    assert classify_error(error, DEFAULT_CLASSIFIERS).reason is reason


@pytest.mark.parametrize("error", [ConnectionRefusedError(), ConnectionResetError(), kombu.exceptions.LimitExceeded()])
def test_both_kinds_count_as_unavailable(error):
    assert is_unavailable(error)
