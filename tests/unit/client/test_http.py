"""A request ends by its deadline, however slowly the server reads or writes."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from threading import Event

import pytest

from deadletters.common.http import create_connection, send_request


@contextmanager
def connect_to_slow_server(start, repeated):
    """Yield a connection to a server that reads nothing, sends `start`, and then keeps sending `repeated`."""
    is_over = Event()

    def serve():
        with server.accept()[0] as peer, suppress(OSError):
            peer.sendall(start)
            while not is_over.wait(0.01):
                peer.sendall(repeated)

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        pool.submit(serve)
        with closing(create_connection(f"http://127.0.0.1:{server.getsockname()[1]}", timeout=60)) as connection:
            try:
                yield connection
            finally:
                is_over.set()


@pytest.mark.parametrize(
    ("start", "body"),
    [(b"HTTP/1.1 200 OK\r\nEndless: ", b""), (b"HTTP/1.1 200 OK\r\n\r\n", b""), (b"", bytes(50_000_000))],
    ids=["headers", "response", "request"],
)
def test_slow_transfer_times_out(start, body):
    with connect_to_slow_server(start, b"x") as connection, pytest.raises(TimeoutError):  # noqa: SIM117
        with send_request(connection, "POST", "/", body=body, seconds=0.1) as response:
            response.read()


def test_steady_response_extends_the_deadline():
    with (
        connect_to_slow_server(b"HTTP/1.1 200 OK\r\nContent-Length: 150\r\n\r\n", b"x") as connection,
        send_request(connection, "POST", "/", seconds=1, min_bytes_per_second=1) as response,
    ):
        assert response.read() == b"x" * 150
