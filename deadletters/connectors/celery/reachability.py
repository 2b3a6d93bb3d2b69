"""Test whether the URLs at which workers report to the dashboard are working.

If a URL is down, the missing heartbeats of its workers do not mean that they have crashed. See `reception.py`.
"""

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
    """Test the URLs in parallel, and return a description of the problem for each URL that does not work."""
    with ThreadPoolExecutor(MAX_THREADS) as pool:
        return {url: problem for url, problem in zip(urls, pool.map(find_problem, urls), strict=True) if problem}


def find_problem(url: str) -> str:
    """Send a request with an invalid token to `url`. Return a description of the problem, or "" if the URL works.

    The expected response is the dashboard's 401, which shows that the proxy, the web server and the database all work.
    """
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
    """Disconnect the socket if the block takes longer than `TIMEOUT_SECONDS`.

    A socket's own timeout is not enough, because it starts again with each byte that arrives.
    """

    def disconnect() -> None:
        with suppress(OSError):
            peer.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(TIMEOUT_SECONDS, disconnect)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
