"""Test the URLs at which workers reach the dashboard."""

import socket
import threading
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import urlsplit

TIMEOUT_SECONDS = 5
MAX_THREADS = 16


def find_problems(urls: Collection[str]) -> dict[str, str]:
    """Return the problem of each URL that does not answer. The requests overlap, so that one delays no other."""
    with ThreadPoolExecutor(MAX_THREADS) as pool:
        return {url: problem for url, problem in zip(urls, pool.map(find_problem, urls), strict=True) if problem}


def find_problem(url: str) -> str:
    """Return "" if a worker URL refuses an unknown token. That takes the proxy, the web server and its database."""
    headers = {"Authorization": f"Bearer dls_check_{'0' * 48}", "User-Agent": "deadletters-check"}
    try:
        parts = urlsplit(url)
        connection_class = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        with closing(connection_class(parts.netloc, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("POST", parts.path, headers=headers)
            with _limit_time(connection.sock), connection.getresponse() as response:
                if response.status == HTTPStatus.UNAUTHORIZED and response.getheader("WWW-Authenticate") == "Bearer":
                    return ""
                return f"status {response.status}"
    except (OSError, HTTPException, ValueError) as error:
        return type(error).__name__


@contextmanager
def _limit_time(peer: socket.socket) -> Iterator[None]:
    """Disconnect after `TIMEOUT_SECONDS`. A socket's own timeout starts again with each byte that arrives."""

    def disconnect() -> None:
        with suppress(OSError):
            peer.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(TIMEOUT_SECONDS, disconnect)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
