"""Count what other processes send to PostgreSQL, with a proxy that reads the protocol's message types."""

import os
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

from django.db import connection

STATEMENT_TYPES = (b"Q", b"E")
"""Query and Execute. They include BEGIN, COMMIT, SET and the health checks of connections."""


@contextmanager
def count_statements() -> Iterator[tuple[str, dict[str, int]]]:
    """Yield a DATABASE_URL, and the running totals of the statements and connections that use it."""
    connection.ensure_connection()
    host, port = connection.connection.info.host, connection.connection.info.port
    counts, lock = {"SQL statements": 0, "connections": 0}, threading.Lock()

    def connect() -> socket.socket:
        if not host.startswith("/"):
            return socket.create_connection((host, port))
        database = socket.socket(socket.AF_UNIX)
        database.connect(f"{host}/.s.PGSQL.{port}")
        return database

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            with connect() as database, suppress(OSError):
                threading.Thread(target=self.forward_responses, args=[database], daemon=True).start()
                message_type = b""  # The first message has none.
                while length := self.rfile.read(4):
                    database.sendall(message_type + length + self.rfile.read(int.from_bytes(length) - 4))
                    with lock:
                        counts["connections"] += not message_type
                        counts["SQL statements"] += message_type in STATEMENT_TYPES
                    message_type = self.rfile.read(1)
                database.shutdown(socket.SHUT_RDWR)

        def forward_responses(self, database: socket.socket) -> None:
            with suppress(OSError):
                while data := database.recv(65_536):
                    self.request.sendall(data)

    url = urlsplit(os.environ["DATABASE_URL"])
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"{url.netloc.rpartition('@')[0]}@127.0.0.1:{server.server_address[1]}"
        try:
            yield f"{url.scheme}://{address}{url.path}?sslmode=disable&gssencmode=disable", counts
        finally:
            server.shutdown()
