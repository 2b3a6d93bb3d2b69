"""The request with which the dashboard tests its own worker URL."""

import socket
import threading
from contextlib import suppress

import pytest

from deadletters.connectors.celery import reachability

REFUSAL = b"HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Bearer\r\n\r\n"


@pytest.mark.parametrize(("seconds_per_byte", "timeout", "is_answering"), [(0, 30, True), (0.05, 0.3, False)])
def test_the_timeout_covers_the_whole_response(monkeypatch, seconds_per_byte, timeout, is_answering):
    monkeypatch.setattr(reachability, "TIMEOUT_SECONDS", timeout)
    finished = threading.Event()

    def respond():
        with server.accept()[0] as peer, suppress(OSError):
            for byte in REFUSAL:
                finished.wait(seconds_per_byte)
                peer.send(bytes([byte]))
            finished.wait(30)

    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=respond)
        thread.start()
        result = not reachability.find_problem(f"http://127.0.0.1:{server.getsockname()[1]}/")
        finished.set()
        thread.join()

    assert result == is_answering
