"""Real servers read a request's body or refuse the request. It never runs with defaults."""

import gzip
import os
import socket
import subprocess
import sys
from contextlib import suppress

import pytest
from django.conf import settings
from django.test import Client
from h2.connection import H2Connection
from h2.events import ResponseReceived

from deadletters.models import RecoveryRun
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_run
from tests.support.launcher import get_web_command
from tests.support.workers import ROOT, database_url, eventually

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SERVERS = {
    "runserver": "django runserver --noreload --skip-checks 127.0.0.1:{port}",
    "granian": "granian --interface wsgi --port {port} deadletters.standalone.wsgi:application",
    "asgi": "granian --interface asginl --port {port} --factory django.core.asgi:get_asgi_application",
}
JSON, FORM, MULTIPART = "application/json", "application/x-www-form-urlencoded", "multipart/form-data; boundary=b"
START_YEAR = 2099


@pytest.fixture(scope="module", params=[*SERVERS, "standalone"])
def server(request, django_db_setup):
    """Start a server on the test database, and yield its name and port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    environment = {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "tests.settings",
        "DATABASE_URL": database_url(),
        "DEADLETTERS_SECRET_KEY": settings.SECRET_KEY,
    }
    if request.param == "standalone":
        command = get_web_command(port)
    else:
        command = [sys.executable, "-m", *SERVERS[request.param].format(port=port).split()]

    def is_listening():
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True

    with subprocess.Popen(command, env=environment, cwd=ROOT) as process:
        try:
            eventually(is_listening, "the server listens")
            yield request.param, port
        finally:
            process.terminate()


@pytest.fixture(params=["api", "page", "multipart page"])
def start_request(request):
    """The path, headers and body of a request that starts a run in `START_YEAR`. Without the time, it starts now."""
    run, api = create_run([create_letter()]), APIClient("Operators")
    if request.param == "api":
        headers = {"Authorization": f"Bearer {api.token}", "Content-Type": JSON}
        return f"/api/v1/runs/{run.pk}/start/", headers, b'{"plan": {"starts_at": "2099-01-01T00:00Z"}}'

    client, token = Client(), "a" * 32
    client.force_login(api.user)
    cookies = {settings.SESSION_COOKIE_NAME: client.session.session_key, settings.CSRF_COOKIE_NAME: token}
    headers = {"Cookie": "; ".join(map("=".join, cookies.items())), "X-CSRFToken": token, "HX-Request": "true"}
    fields = {"row_version": "1", "reason": "x" * 100, "starts_at": "2099-01-01T00:00"}
    if request.param == "page":
        content_type, body = FORM, "&".join(map("=".join, fields.items()))
    else:
        parts = (
            f'--b\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()
        )
        content_type, body = MULTIPART, "".join(parts) + "--b--\r\n"
    return f"/runs/{run.pk}/start", {**headers, "Content-Type": content_type}, body.encode()


def post(port, path, headers, body, *, is_cut_off=False):
    """Send exactly these bytes. Return the status, or None if the server closes the connection without one."""
    lines = [f"POST {path} HTTP/1.1", "Host: 127.0.0.1", "Connection: close", *map(": ".join, headers.items())]
    with socket.create_connection(("127.0.0.1", port), timeout=120) as connection, connection.makefile("rb") as reader:
        connection.sendall("\r\n".join([*lines, "", ""]).encode() + body)
        if is_cut_off:
            connection.shutdown(socket.SHUT_WR)
        status_line = reader.readline()
    return int(status_line.split()[1]) if status_line else None


def post_with_http2(port, path, headers, body):
    """Return the status. curl can miss it if the server answers and resets the stream before the upload ends."""
    client = H2Connection()
    client.initiate_connection()
    request = {":method": "POST", ":scheme": "http", ":authority": "127.0.0.1", ":path": path}
    client.send_headers(1, [*request.items(), *headers.items()])
    client.send_data(1, body, end_stream=True)
    with socket.create_connection(("127.0.0.1", port), timeout=120) as connection:
        connection.sendall(client.data_to_send())
        while data := connection.recv(65536):
            for event in client.receive_data(data):
                if isinstance(event, ResponseReceived):
                    return int(dict(event.headers)[b":status"])
    return None


def get_start_year():
    starts_at = RecoveryRun.objects.get().starts_at
    return starts_at and starts_at.year


def assert_read_or_refused(status, server_name, headers):
    if server_name == "asgi" and headers["Content-Type"] != MULTIPART:
        assert (status in (200, 302), get_start_year()) == (True, START_YEAR)
    else:
        assert (status, get_start_year()) == (411, None)


def test_unreadable_body_is_refused_and_a_readable_one_is_applied(server, start_request):
    (name, port), (path, headers, body) = server, start_request
    compressed, half = gzip.compress(body), body[: len(body) // 2]

    def send(content, **changes):
        changes = {name.replace("_", "-"): value for name, value in changes.items()}
        return post(port, path, {**headers, "Content-Length": str(len(content)), **changes}, content)

    status = post(port, path, {**headers, "Content-Length": str(len(body))}, half, is_cut_off=True)
    assert status == 400 or name in ("asgi", "standalone")  # Under ASGI, the client counts as disconnected.
    assert post(port, path, {"Content-Length": "many", **headers}, body) == 400
    assert send(half + b"\xff") == 400
    assert send(compressed, Content_Encoding="gzip") == 415
    assert post(port, path, {**headers, "Content-Type": "text/plain", "Content-Length": str(len(body))}, body) == 415
    assert get_start_year() is None

    assert send(body) in (200, 302)
    assert get_start_year() == START_YEAR


@pytest.mark.parametrize("length", [{}, {"Content-Length": "0"}], ids=["no length", "zero length"])
def test_chunked_body_is_read_or_refused(server, start_request, length):
    (name, port), (path, headers, body) = server, start_request
    chunks = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)

    status = post(port, path, {**headers, **length, "Transfer-Encoding": "chunked"}, chunks)

    assert_read_or_refused(status, name, headers)


def test_http2_body_without_a_length_is_read_or_refused(server, start_request):
    (name, port), (path, headers, body) = server, start_request
    if name in ("runserver", "standalone"):
        pytest.skip("needs a server that speaks HTTP/2")

    assert_read_or_refused(post_with_http2(port, path, headers, body), name, headers)
