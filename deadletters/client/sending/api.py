"""Make HTTP requests to a dashboard's API, and convert failures to errors that tell the user what to check."""

import json
import re
import ssl
from base64 import b64encode
from contextlib import suppress
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

from deadletters.client.logs import log
from deadletters.client.sending.backoff import MAX_RETRY_AFTER_SECONDS
from deadletters.client.sending.dashboard import DashboardBusy, DashboardError
from deadletters.common.http import send_request
from deadletters.common.text import excerpt

API_PATH = "/api/v1/"
TIMEOUT_SECONDS = 20
"""The timeout for connecting, and then for a small request with its response."""
MIN_BYTES_PER_SECOND = 100_000
"""The slowest transfer that is tolerated. The timeout of a large request or response is extended at this rate."""
MAX_RESPONSE_BYTES = 512 * 2**20
MAX_WAIT_SECONDS = 15
"""The default limit for a wait that the dashboard asks for in a response's body, such as "poll_seconds".

After a longer wait, the worker would not count as live.
"""


class RequestFailed(DashboardError):
    """A request has failed, perhaps because of its content. `status` is the HTTP status, or None without a response."""

    def __init__(self, message: str, status: int | None = None, *, retry_after: float = 0) -> None:
        super().__init__(message, retry_after=retry_after)
        self.status = status


class ConnectionLost(RequestFailed):
    """The connection was refused, or was closed without a response."""


class TokenRefused(DashboardError):
    """The source's token is malformed, unknown, expired or revoked."""


class API:
    """An HTTP client for the dashboard's worker API, which authenticates with a source's token.

    It reuses one connection, verifies certificates, and follows no redirects.
    """

    def __init__(self, url: str, token: str, ca_file: str | None) -> None:
        # Accept the dashboard's URL with or without `API_PATH`.
        self.url = url.rstrip("/").removesuffix(API_PATH.rstrip("/")) + API_PATH
        self.token, self.ca_file = token, ca_file
        self._connection: HTTPConnection | None = None

    @property
    def connection(self) -> HTTPConnection:
        """The HTTP connection, which opens when it is first used. Raises DashboardError if a setting is invalid.

        The settings are checked here rather than in `__init__`, so that an invalid one cannot stop the worker.
        """
        if self._connection:
            return self._connection
        # A URL such as "https://letters.example/api/v1/", without credentials, a query or a fragment.
        if not re.fullmatch(r"https?://[^/@?#\s]+/[^?#\s]*", self.url) or not self.url.isascii():
            problem = "DEADLETTERS_URL must be the dashboard's address, such as https://letters.example."
        elif not re.fullmatch(r"[!-~]+", self.token):  # Printable ASCII, without spaces.
            problem = "DEADLETTERS_TOKEN must be the token that the dashboard's Sources page has shown."
            raise TokenRefused(problem, is_permanent=True)
        else:
            try:
                self._connection = self._create_connection()
                return self._connection
            except ValueError, HTTPException:
                problem = "DEADLETTERS_URL or HTTPS_PROXY has an invalid host or port."
            except OSError as error:
                problem = f"DEADLETTERS_CA_FILE ({self.ca_file}) has no certificates that can be read: {error}."
        raise DashboardError(problem, is_permanent=True)

    def _create_connection(self) -> HTTPConnection:
        url = urlsplit(self.url)
        if url.scheme == "http":
            connection = HTTPConnection(url.netloc, timeout=TIMEOUT_SECONDS)
            if url.hostname not in ("localhost", "127.0.0.1", "::1"):
                log.warning("DEADLETTERS_URL does not use HTTPS, so the token and the tasks are sent unencrypted.")
            return connection
        context = ssl.create_default_context(cafile=self.ca_file)
        if not (address := getproxies().get("https")) or proxy_bypass(url.netloc):
            return HTTPSConnection(url.netloc, timeout=TIMEOUT_SECONDS, context=context)
        # HTTPS_PROXY applies, so connect to the proxy and tunnel through it to the dashboard.
        proxy = urlsplit(address if "://" in address else f"http://{address}")
        connection = HTTPSConnection(proxy.hostname or "", proxy.port or 80, timeout=TIMEOUT_SECONDS, context=context)
        credentials = b64encode(unquote(f"{proxy.username}:{proxy.password or ''}").encode()).decode()
        headers = {"Proxy-Authorization": f"Basic {credentials}"} if proxy.username else {}
        connection.set_tunnel(url.netloc, headers=headers)
        return connection

    def post(self, path: str, data: dict[str, Any], expected: str) -> dict[str, Any]:
        """Post `data` as JSON to a worker endpoint, and return the JSON object in the response.

        Args:
            path: The name of the endpoint, such as "heartbeats".
            data: The body of the request.
            expected: A key that the response must have, which shows that a Deadletters dashboard has answered.

        Raises:
            DashboardError: The request has failed, or the response is not the expected JSON.
        """
        try:
            response, content = self._request(f"{urlsplit(self.url).path}worker/{path}/", json.dumps(data).encode())
        except ssl.SSLCertVerificationError as error:
            raise DashboardError(
                f"The certificate of {self.url} cannot be verified ({error.verify_message}). Check DEADLETTERS_URL, "
                "or set DEADLETTERS_CA_FILE to the certificate of your own authority.",
                is_permanent=True,
            ) from None
        except (OSError, HTTPException, ValueError) as error:
            message = f"The dashboard at {self.url} cannot be reached ({excerpt(str(error), 200)})."
            error_class = ConnectionLost if isinstance(error, ConnectionError | ssl.SSLError) else RequestFailed
            raise error_class(f"{message} Check DEADLETTERS_URL.") from None
        if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
            self.connection.close()  # During an upgrade, a new connection may reach a server that has been replaced.
        if response.status != HTTPStatus.OK:
            raise self._explain(response)
        with suppress(ValueError, RecursionError):
            if isinstance(result := json.loads(content), dict) and expected in result:
                return result
        raise RequestFailed(f"{self.url} does not answer like a Deadletters dashboard. Check DEADLETTERS_URL.")

    def _request(self, path: str, body: bytes) -> tuple[HTTPResponse, bytes]:
        """Post `body`, and return the response and its content. If a reused connection was closed, retry once."""
        connection = self.connection
        is_reused = connection.sock is not None
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        headers["User-Agent"] = "deadletters-client"  # Some proxies block requests without one.
        try:
            with send_request(
                connection,
                "POST",
                path,
                body=body,
                headers=headers,
                seconds=TIMEOUT_SECONDS,
                min_bytes_per_second=MIN_BYTES_PER_SECOND,
            ) as response:
                content = response.read(MAX_RESPONSE_BYTES)
                if response.read(1):
                    raise TimeoutError("the response does not end")
                return response, content
        except BaseException as error:
            connection.close()
            if is_reused and isinstance(error, ConnectionError | ssl.SSLError):  # It was closed while it was idle.
                return self._request(path, body)
            raise

    def _explain(self, response: HTTPResponse) -> DashboardError:
        """Return the exception for a response whose status is not 200, with advice in its message."""
        match response.status:
            case HTTPStatus.TOO_MANY_REQUESTS:
                return DashboardBusy("The dashboard is busy.", retry_after=_read_retry_after(response))
            case HTTPStatus.UNAUTHORIZED:
                message = (
                    f"The dashboard at {self.url} does not accept DEADLETTERS_TOKEN. It may be mistyped or revoked."
                )
                return TokenRefused(message, is_permanent=True)
            case code if 300 <= code < 400:
                location = excerpt(response.headers.get("Location", "").partition("?")[0], 200)
                advice = f"It redirects to {location}. Check DEADLETTERS_URL."
            case HTTPStatus.FORBIDDEN | HTTPStatus.NOT_FOUND | HTTPStatus.METHOD_NOT_ALLOWED:
                advice = "Check DEADLETTERS_URL, and that the dashboard's API is installed."
            case HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                advice = "Raise the limit on request bodies in the dashboard's proxy, or its MAX_PAYLOAD_BYTES."
            case _:
                advice = "See the logs of the dashboard and its proxy."
        message = f"The dashboard at {self.url} answered with the status {response.status}. {advice}"
        # Statuses above 500, such as 503, can ask for a wait.
        retry_after = _read_retry_after(response) if response.status > HTTPStatus.INTERNAL_SERVER_ERROR else 0
        return RequestFailed(message, response.status, retry_after=retry_after)


def _read_retry_after(response: HTTPResponse) -> float:
    """Return the seconds that the `Retry-After` header asks for, or 0.

    If the header is a date, it is compared with the response's `Date`, because the server's clock may differ from ours.
    """
    value = response.headers.get("Retry-After", "")
    if date := _read_date(value):
        now = _read_date(response.headers.get("Date", "")) or datetime.now(UTC)
        return max((date - now).total_seconds(), 0)
    return read_seconds(value, default=0, maximum=MAX_RETRY_AFTER_SECONDS)


def _read_date(value: str) -> datetime | None:
    with suppress(ValueError, OverflowError):
        date = parsedate_to_datetime(value)
        return date.replace(tzinfo=date.tzinfo or UTC)
    return None


def read_seconds(value: Any, *, default: float, maximum: float = MAX_WAIT_SECONDS) -> float:
    """Return a duration that the dashboard has sent, up to `maximum`. Return `default` unless it is a number over 0."""
    with suppress(TypeError, ValueError):
        if float(value) > 0:
            return min(float(value), maximum)
    return default
