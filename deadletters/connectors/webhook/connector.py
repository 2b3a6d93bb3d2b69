"""Recover letters by sending them to a service's URL in a signed POST request.

This connector fetches nothing: the service reports its failures through the REST API. The HTTP status of the response
decides whether a recovery counts as sent, is retried or has failed. See `docs/how-to/webhook.md`.
"""

import hmac
import json
import time
from base64 import b64decode, b64encode
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPException
from urllib.parse import urlsplit, urlunsplit

from django.apps import apps

from deadletters.common.http import create_connection, send_request
from deadletters.connectors import TOKEN_HEADER, Connector, ConnectorError, Redelivery, SourceKind
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal
from queues.masking.text import mask_and_truncate

MIN_SECRET_BYTES = 24
MAX_TIMEOUT_SECONDS = 60
MAX_REASON_LENGTH = 500


class WebhookConnector(Connector):
    """Redelivers a letter with a signed POST request. Redirects are not followed, and proxies are not used.

    Args:
        url: The only URL that is ever requested. Nothing in a letter can change it.
        secret: The signing key in base64, optionally prefixed with "whsec_".
        timeout: Seconds allowed for connecting. The request and its response then get the same time again.
    """

    label = "Webhook"
    kind = SourceKind.REPORTER
    polls = False

    def __init__(self, name: str, *, url: str, secret: str, timeout: float = 10) -> None:
        super().__init__(name)
        if not apps.is_installed("deadletters.contrib.api"):
            raise ValueError('its service reports to the API, so add "deadletters.contrib.api" to INSTALLED_APPS.')
        self.url = urlsplit(str(url))
        if self.url.scheme not in ("http", "https") or not self.url.hostname or "@" in self.url.netloc:
            raise ValueError("url must be an http or https URL without a user name or password.")
        _ = self.url.port  # Raises ValueError if the port is invalid.
        try:
            self.key = b64decode(str(secret).removeprefix("whsec_"), validate=True)
        except ValueError:
            self.key = b""
        if len(self.key) < MIN_SECRET_BYTES:
            raise ValueError(f"secret must be {MIN_SECRET_BYTES} or more bytes in base64. Use: openssl rand -base64 32")
        if not isinstance(timeout, int | float) or not 0 < timeout <= MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be more than 0 and at most {MAX_TIMEOUT_SECONDS} seconds.")
        self.timeout = timeout

    def redeliver(self, message: Redelivery) -> None:
        """POST the letter as signed JSON, and return if the response has a 2xx status.

        Raises:
            NotReady: The connection failed, or the status is 429 or 503. The letter is sent again later.
            PublishUnconfirmed: There was no response, or the status is 502 or above 503. The service may have the
                letter, so it is not sent again.
            ConnectorError: The status is 408, 500 or 501. This counts as a failed attempt.
            Terminal: Any other status.
        """
        try:
            body = {"body": message.body.decode()}
        except UnicodeDecodeError:
            body = {"body_base64": b64encode(message.body).decode()}
        fields = {
            "id": message.identity,
            "type": message.type,
            "token": message.token,
            "destination": message.destination,
            "headers": message.headers,
            "properties": message.properties,
            "is_edited": message.is_edited,
        }
        content = json.dumps(fields | body, default=str).encode()

        # The signature scheme is that of Standard Webhooks: https://www.standardwebhooks.com/
        timestamp = str(int(time.time()))
        signature = hmac.digest(self.key, f"{message.id}.{timestamp}.".encode() + content, "sha256")
        headers = {
            "Content-Type": "application/json",
            "webhook-id": str(message.id),
            "webhook-timestamp": timestamp,
            "webhook-signature": f"v1,{b64encode(signature).decode()}",
            TOKEN_HEADER: message.token,
        }
        status, reason = self._post(content, headers)
        if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES:
            return
        problem = f"The webhook answered with status {status}. {reason}".strip()
        if status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE):
            raise NotReady(problem)
        if status >= HTTPStatus.BAD_GATEWAY:  # A proxy has given up, but the service may still be working.
            raise PublishUnconfirmed(problem)
        if status == HTTPStatus.REQUEST_TIMEOUT or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise ConnectorError(problem)
        raise Terminal(problem)

    def _post(self, content: bytes, headers: dict[str, str]) -> tuple[int, str]:
        """Send the request, and return (HTTP status, reason).

        For a status of 400 or more, the reason is the masked start of the response's body. Otherwise it is "".
        Exception messages never include the URL, because it may contain a secret.
        """
        with closing(create_connection(self.url.geturl(), timeout=self.timeout)) as connection:
            try:
                connection.connect()
            except OSError as error:
                raise NotReady(f"Cannot connect to the webhook: {error}") from error
            path = urlunsplit(("", "", self.url.path, self.url.query, ""))
            try:
                with send_request(
                    connection, "POST", path, body=content, headers=headers, seconds=self.timeout
                ) as response:
                    reason = b""
                    if response.status >= HTTPStatus.BAD_REQUEST:
                        with suppress(OSError, HTTPException):  # The status alone decides the outcome.
                            reason = response.read(10 * MAX_REASON_LENGTH)
                    return response.status, mask_and_truncate(reason.decode(errors="replace"), MAX_REASON_LENGTH)
            except (OSError, HTTPException) as error:
                raise PublishUnconfirmed(f"The webhook did not answer ({type(error).__name__}).") from None
