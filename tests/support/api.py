"""A test client for the REST API, and a local webhook server that receives recovered messages."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from django.test import Client

from deadletters.contrib.api.tokens import create_token
from deadletters.management.subcommands.base import SystemUser
from tests.support.factories import create_user

ROOT = "/api/v1/"
WEBHOOK_SECRET = "c2VjcmV0LWZvci10ZXN0cy1vbmx5LTAxMjM0NTY3ODk="


class APIClient:
    """A REST API client that authenticates as a new user in the auth group `group`. Paths are relative to `ROOT`."""

    def __init__(self, group: str | None, name: str = "") -> None:
        self.user = create_user(name or f"{group}-bot".lower(), group)
        self.token = create_token(user=SystemUser(), owner=self.user, days=1)["token"]
        self.client = Client(headers={"Authorization": f"Bearer {self.token}"}, enforce_csrf_checks=True)

    def get(self, path: str, **query: Any) -> Any:
        return self.client.get(ROOT + path, query)

    def post(self, path: str, data: Any = None, **headers: str) -> Any:
        return self.request("POST", path, data, **headers)

    def patch(self, path: str, data: Any, **headers: str) -> Any:
        return self.request("PATCH", path, data, **headers)

    def request(self, method: str, path: str, data: Any = None, **headers: str) -> Any:
        """Send `data` as JSON, or unchanged if it is a string."""
        if data is None:
            body = ""
        elif isinstance(data, str):
            body = data
        else:
            body = json.dumps(data)
        return self.client.generic(method, ROOT + path, body, "application/json", headers=headers)


def get_invalid_fields(response: Any) -> list[str | None]:
    return [error["field"] for error in response.json()["errors"]]


@dataclass
class Webhook:
    """The state of the local HTTP server that `serve_webhook` starts.

    Attributes:
        url: The URL that the server listens on.
        status: The status of each response. With None, the server sends nothing, so `on_request` can write a response.
        on_request: Called with the request handler, before the response is sent.
        requests: The `(headers, body)` of each request so far.
    """

    url: str = ""
    status: int | None = 204
    on_request: Callable[[BaseHTTPRequestHandler], object] = lambda handler: None
    requests: list[tuple[Message, bytes]] = field(default_factory=list)

    @property
    def messages(self) -> list[dict[str, Any]]:
        return [json.loads(content) for _headers, content in self.requests]


@contextmanager
def serve_webhook(settings: Any) -> Iterator[Webhook]:
    """Run a local HTTP server during the block, and configure a webhook connector named "billing" that posts to it."""
    webhook = Webhook()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            webhook.requests.append((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
            webhook.on_request(self)
            if webhook.status:
                self.send_response(webhook.status)
                self.send_header("Location", "/elsewhere")
                self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        webhook.url = f"http://127.0.0.1:{server.server_port}/redeliver"
        connector = {
            "BACKEND": "deadletters.connectors.webhook.WebhookConnector",
            "OPTIONS": {"url": webhook.url, "secret": WEBHOOK_SECRET},
            "RECEIPTS": True,
        }
        settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"billing": connector}}
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield webhook
        finally:
            server.shutdown()
