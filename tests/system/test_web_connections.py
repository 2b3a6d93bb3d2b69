"""No number of clients keeps an operator out of the stand-alone web server, even if it may open only 1,024 files."""

import json
import os
import resource
import selectors
import socket
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse

import psutil
import pytest
from django.conf import settings
from django.contrib.sessions.models import Session
from django.db import connection, transaction

from deadletters.models import SourceToken
from deadletters.standalone.fair_queue import MAX_WAITING
from tests.support.launcher import get_free_port, get_web_command, is_healthy
from tests.support.protocol import RemoteWorker
from tests.support.workers import ROOT, database_url, eventually

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

CLIENTS = 1100
TIMEOUT = 120


@pytest.fixture(scope="module")
def port(django_db_setup):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * CLIENTS), hard))
    port = get_free_port()
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": "tests.settings",
        "DATABASE_URL": database_url(),
        "DEADLETTERS_SECRET_KEY": settings.SECRET_KEY,
    }
    command = ["sh", "-c", 'ulimit -n 1024 && exec "$@"', "sh", *get_web_command(port)]
    with subprocess.Popen(command, env=environment, cwd=ROOT) as server:
        try:
            eventually(lambda: is_healthy(f"http://127.0.0.1:{port}/"), "the web server answers")
            yield port
        finally:
            server.terminate()


@pytest.fixture
def connect(port):
    """Open a connection that lasts until the end of the test, and send some text."""
    with ExitStack() as stack:

        def connect(text):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT))
            client.sendall(text.encode())
            return client

        yield connect


@pytest.fixture
def check_pages(connect, admin_client):
    cookie = f"{settings.SESSION_COOKIE_NAME}={admin_client.session.session_key}"

    def check_pages():
        for path in ("/healthz", "/letters/"):
            assert read_status(connect(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nCookie: {cookie}\r\n\r\n")) == 200

    return check_pages


def read_status(client):
    with HTTPResponse(client) as response:
        response.begin()
        response.read()
        return response.status


def build_request(worker):
    body = json.dumps({"records": []})
    return (
        f"POST /api/v1/worker/records/ HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer {worker.token}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    )


def test_client_cannot_keep_its_connection(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as client:
        client.request("GET", "/healthz", headers={"Connection": "keep-alive"})
        with client.getresponse() as response:
            assert (response.status, response.headers["Connection"]) == (200, "close")


def test_anonymous_client_cannot_fill_the_memory(connect):
    start = "POST /accounts/login/ HTTP/1.1\r\nHost: 127.0.0.1\r\n"

    assert read_status(connect(f"{start}Content-Length: 100000000\r\n\r\n")) == 413
    assert read_status(connect(f"{start}Cookie: ".ljust(64 * 1024, "a"))) == 431


def test_length_may_have_any_number_of_leading_zeros(connect):
    assert read_status(connect(f"GET /healthz HTTP/1.1\r\nHost: a\r\nContent-Length: {'0' * 5000}\r\n\r\n")) == 200


def test_probes_do_not_wait_for_pages(connect):
    def get(path, session=""):
        return connect(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nCookie: sessionid={session}\r\n\r\n")

    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(f"LOCK {Session._meta.db_table}")
        pages = [get("/accounts/login/", f"{number:032}") for number in range(24)]

        assert [read_status(get(path)) for path in ("/healthz", "/readyz")] == [200, 200]

    assert read_status(pages[0]) == 200


def test_stalled_clients_are_disconnected(connect, check_pages):
    request = build_request(RemoteWorker())
    form = "POST /accounts/login/ HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100\r\n\r\na="
    beginnings = ["", request[:20], request[:-1], form]
    clients = [connect(text) for text in beginnings * (CLIENTS // len(beginnings))]

    check_pages()

    assert [read_status(client) for client in clients[2:4]] == [408, 408]
    assert [client.recv(1) for client in clients[:4]] == [b""] * 4


def test_waiting_workers_keep_out_neither_operators_nor_other_sources(connect, check_pages):
    noisy, quiet = build_request(RemoteWorker("noisy")), build_request(RemoteWorker("quiet"))
    assert read_status(connect(quiet)) == 200  # Only a verified token has its own queue.
    with transaction.atomic(), connection.cursor() as cursor, selectors.DefaultSelector() as selector:
        cursor.execute(f"LOCK {SourceToken._meta.db_table} IN EXCLUSIVE MODE")  # A token's first use is recorded.
        clients = [connect(noisy) for _ in range(CLIENTS)]
        for client in clients:
            selector.register(client, selectors.EVENT_READ)
        excess = CLIENTS - MAX_WAITING - settings.DEADLETTERS["WEB_THREADS"]
        eventually(lambda: len(selector.select(0)) >= excess, "the excess is refused")
        other = connect(quiet)

        check_pages()

    assert read_status(other) == 200
    assert {read_status(client) for client in clients} == {200, 429}


@pytest.mark.skipif(sys.platform != "linux", reason="Only Linux forks the processes.")
def test_web_process_is_forked_so_that_it_shares_the_loaded_code(port):
    command = get_web_command(port)
    (server,) = [child for child in psutil.Process().children() if child.cmdline() == command]

    assert [child.cmdline() for child in server.children()] == [command]
