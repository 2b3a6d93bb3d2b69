"""A reverse proxy that terminates TLS, as `docs/how-to/deploy.md` requires."""

import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import trustme


@contextmanager
def run_tls_proxy(port: int, authority: trustme.CA, on_response: Callable[[str, bytes], None]) -> Iterator[str]:
    """Run an HTTPS proxy in front of the HTTP server on the local `port`, and yield the proxy's URL.

    The proxy responds with 502 while nothing listens on `port`. `authority` issues the proxy's certificate.
    `on_response` is called with the request path and the response body, before the response is sent to the client.
    """
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("localhost").configure_cert(context)

    class Handler(BaseHTTPRequestHandler):
        def handle(self) -> None:
            with suppress(OSError):  # The client may have been killed.
                super().handle()

        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            try:
                with closing(HTTPConnection("127.0.0.1", port)) as upstream:
                    upstream.request(self.command, self.path, body, {**self.headers, "X-Forwarded-Proto": "https"})
                    response = upstream.getresponse()
                    content = response.read()
            except OSError, HTTPException:
                self.send_error(HTTPStatus.BAD_GATEWAY)
                return
            on_response(self.path, content)
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = forward  # noqa: N815 - named by the base class

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield f"https://localhost:{server.server_port}"
        finally:
            server.shutdown()
