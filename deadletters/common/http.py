"""Send an HTTP request that ends by a deadline.

A socket's timeout starts again with each byte, so it does not limit a slow server. Instead of a timer thread, which a
worker cannot start while it exits, each read and write gets the remaining time as its timeout.
"""

import io
import math
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from typing import Any
from urllib.parse import urlsplit

_CHUNK_BYTES = 2**14  # One TLS record. `SSLSocket.sendall` applies the timeout to each record.


def create_connection(url: str, *, timeout: float) -> HTTPConnection:
    """Return an unopened connection to the host of `url`, without a proxy. HTTPS verifies the certificate."""
    parts = urlsplit(url)
    connection_class = HTTPSConnection if parts.scheme == "https" else HTTPConnection
    return connection_class(parts.netloc, timeout=timeout)


def send_request(
    connection: HTTPConnection,
    method: str,
    path: str,
    *,
    seconds: float,
    body: bytes = b"",
    headers: Mapping[str, str] | None = None,
    min_bytes_per_second: float = math.inf,
) -> HTTPResponse:
    """Send a request, and return its response, which the caller must close. Redirects are not followed.

    Args:
        connection: It is opened if necessary, within its own timeout.
        seconds: The time for the request and the whole response. After it, this function or a read of the response
            raises `TimeoutError`.
        min_bytes_per_second: Extends that time for a large request or response.
    """
    if connection.sock is None:
        connection.connect()
    transfer = _Transfer(connection.sock, seconds, min_bytes_per_second)

    def create_response(_socket: socket.socket, **options: Any) -> HTTPResponse:
        return HTTPResponse(transfer, **options)  # type: ignore[arg-type]  # It only calls `makefile`.

    connection.response_class = create_response  # type: ignore[assignment]
    try:
        transfer.limit_wait()
        with suppress(ConnectionError, ssl.SSLEOFError):  # A server may answer without reading the whole body.
            connection.request(
                method, path, transfer.split(body), {**(headers or {}), "Content-Length": str(len(body))}
            )
        return connection.getresponse()
    except BaseException:
        transfer.close()
        raise
    finally:
        del connection.response_class


class _Transfer(io.RawIOBase):
    """The reads and writes of one request, which share a deadline."""

    def __init__(self, peer: socket.socket, seconds: float, min_bytes_per_second: float) -> None:
        self.peer = peer
        self.file = peer.makefile("rb", buffering=0)  # Keeps the socket open after "Connection: close".
        self.deadline = time.monotonic() + seconds
        self.min_bytes_per_second = min_bytes_per_second

    def limit_wait(self, transferred: int = 0) -> None:
        self.deadline += transferred / self.min_bytes_per_second
        remaining = self.deadline - time.monotonic()
        if remaining <= 0:
            raise TimeoutError("timed out")
        self.peer.settimeout(remaining)

    def split(self, body: bytes) -> Iterator[bytes]:
        for start in range(0, len(body), _CHUNK_BYTES):
            chunk = body[start : start + _CHUNK_BYTES]
            self.limit_wait(len(chunk))
            yield chunk

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self.limit_wait()
        count = self.file.readinto(buffer) or 0
        self.deadline += count / self.min_bytes_per_second
        return count

    def close(self) -> None:
        self.file.close()
        super().close()
