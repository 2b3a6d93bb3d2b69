"""Test whether the URLs at which workers report to the dashboard are working.

If a URL is down, the missing heartbeats of its workers do not mean that they have crashed. See `reception.py`.
"""

from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException
from urllib.parse import urlsplit

from deadletters.common.http import create_connection, send_request
from queues import upgrading

TIMEOUT_SECONDS = 5
MAX_THREADS = 16
MAX_ERROR_BYTES = 1_000
UPGRADING = "upgrade under way"
"""The problem of a URL whose web server refuses every worker, because a later release has migrated the database."""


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
        with (
            closing(create_connection(url, timeout=TIMEOUT_SECONDS)) as connection,
            send_request(connection, "POST", urlsplit(url).path, headers=headers, seconds=TIMEOUT_SECONDS) as response,
        ):
            if response.status == HTTPStatus.UNAUTHORIZED and response.getheader("WWW-Authenticate") == "Bearer":
                return ""
            is_unavailable = response.status == HTTPStatus.SERVICE_UNAVAILABLE
            if is_unavailable and f'"{upgrading.CODE}"'.encode() in response.read(MAX_ERROR_BYTES):
                return UPGRADING
            return f"status {response.status}"
    except (OSError, HTTPException, ValueError) as error:
        return type(error).__name__
