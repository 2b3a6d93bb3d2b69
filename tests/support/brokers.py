"""Helpers for tests that publish to a broker."""

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

from queues.transports.base import OutgoingMessage


def build_outgoing(destination: str = "orders", **fields: Any) -> OutgoingMessage:
    """Return a message for a transport to publish. `fields` override the defaults."""
    defaults = {
        "message_id": uuid4(),
        "message_type": "test.Good",
        "event_data": '{"a": 1}',
        "envelope_raw": None,
        "envelope_bytes": 8,
        "metadata": {},
        "stream_id": None,
        "scope": None,
        "is_event": False,
        "flags": None,
        "sent_at": datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC),
        "waited": timedelta(0),
    }
    return OutgoingMessage(destination=destination, **(defaults | fields))


@contextmanager
def drop_replies(broker_url: str, *, after: bytes, disconnect: bool) -> Iterator[str]:
    """Run a local proxy that simulates lost replies from a broker, and yield the proxy's URL.

    Once a client has sent the bytes `after`, the proxy discards the broker's replies on that connection. With
    `disconnect` it closes the connection at the first such reply; otherwise the client has to time out.
    """
    target = urlsplit(broker_url)
    is_unix_socket = target.scheme == "redis+socket"

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX if is_unix_socket else socket.AF_INET) as broker, suppress(OSError):
                broker.connect(target.path if is_unix_socket else (target.hostname, target.port))
                sent = b""
                while True:
                    readable, _, _ = select.select([self.request, broker], [], [])
                    sender = readable[0]
                    data = sender.recv(65536)
                    if not data:
                        return
                    if sender is self.request:
                        sent += data
                        broker.sendall(data)
                    elif after not in sent:
                        self.request.sendall(data)
                    elif disconnect:
                        return

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        credentials, at_sign, _host = target.netloc.rpartition("@")
        scheme = target.scheme.removesuffix("+socket")
        _address, port = server.server_address
        try:
            yield f"{scheme}://{credentials}{at_sign}127.0.0.1:{port}/"
        finally:
            server.shutdown()
