"""Local servers that receive notifications."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from aiosmtpd.controller import Controller

from tests.support.launcher import get_free_port


@contextmanager
def receive_webhooks() -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """Yield an Apprise URL and the JSON bodies that were posted to it.

    The server responds with a 500 if "/broken" is appended to the URL, or if the title is "Rejected".
    """
    received = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            is_rejected = "broken" in self.path or body.get("title") == "Rejected"
            if not is_rejected:
                received.append(body)
            self.send_response(500 if is_rejected else 200)
            self.end_headers()
            self.wfile.write(b"ok")  # Slack confirms a message with this body.

        def log_message(self, *_: Any) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"json://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()


@contextmanager
def receive_mail(port: int | None = None) -> Iterator[tuple[str, list[EmailMessage]]]:
    """Yield an Apprise URL and the e-mails that were sent to it."""
    received = []

    class Handler:
        async def handle_DATA(self, server, session, envelope):  # noqa: N802 - aiosmtpd's name
            received.append(message_from_bytes(envelope.content, policy=policy.default))
            return "250 OK"

    controller = Controller(Handler(), hostname="127.0.0.1", port=port or get_free_port(), ready_timeout=60)
    controller.start()
    try:
        yield f"mailto://127.0.0.1:{controller.port}?from=alerts@shop.example&to=ops@shop.example", received
    finally:
        controller.stop()
