"""Run a WSGI application so that neither slow clients nor busy workers keep operators waiting.

A WSGI server reads a body in the thread that handles the request, without a timeout, and has one queue for all
requests. Django's own ASGI handler opens a thread and a database connection for each request, without a limit. Here,
the event loop does all the waiting for clients, and complete requests go to one of two bounded pools of threads.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from hashlib import sha256
from http import HTTPStatus
from io import BytesIO
from typing import Any, TypeVar
from urllib.parse import unquote_to_bytes
from wsgiref.types import WSGIApplication, WSGIEnvironment

from django.conf import settings
from django.db import close_old_connections, connections
from django.http import HttpResponse, parse_cookie
from django.utils.translation import gettext as _

from deadletters.api.responses import RETRY_AFTER_SECONDS, error_response, retry_response
from deadletters.base.requests import SENDER, WAS_QUEUED, WAS_REFUSED, read_client_address
from deadletters.connectors.remote.batches import can_wait
from deadletters.standalone.fair_queue import FairQueue, Overloaded

T = TypeVar("T")
Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

API_PATH = "/api/v1/"
BODY_SECONDS = 5
"""A body has this long to arrive, and one more second for each `MIN_BYTES_PER_SECOND` that have arrived."""
MIN_BYTES_PER_SECOND = 10_000
MAX_SILENCE_SECONDS = 20
MAX_BUFFERED_BYTES = 32 * 1024 * 1024
SMALL_BODY_BYTES = 64 * 1024
"""This much of each body is not counted, so that large uploads do not keep out heartbeats and forms."""
RESPONSE_PART_BYTES = 64 * 1024
STALLED_DOWNLOAD_SECONDS = 300
YIELD_SECONDS = 0.5
"""How long an upload of failures waits for pages, which compete with it for the GIL after each query."""
MAX_CREDENTIALS = 10_000
MAX_CREDENTIALS_PER_SENDER = 100
IDLE_SECONDS = 60
"""After this, an unused thread closes its database connection. Django would do so only in the next request."""


class Threads:
    """Runs each function in the free thread that was used last.

    PostgreSQL caches about 10 MB of plans for each connection. The threads of one executor would take turns, so that
    after a single burst even a light load would keep all their connections open.
    """

    def __init__(self, count: int) -> None:
        self.queue = FairQueue(count)
        self.free = [ThreadPoolExecutor(1) for _number in range(count)]
        self.idle_timers: dict[ThreadPoolExecutor, asyncio.TimerHandle] = {}
        self.all_free = asyncio.Event()
        self.all_free.set()
        self.busy_since = 0.0

    async def wait_until_free(self, queued_at: float) -> None:
        """Wait until no thread is busy, but only for `YIELD_SECONDS` after `busy_since` or `queued_at`.

        Without `queued_at`, consecutive pages or parts of an export would each let only a few uploads through.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout_at(min(self.busy_since, queued_at) + YIELD_SECONDS):
                await self.all_free.wait()

    async def run(self, function: Callable[[], T], key: Hashable = None, *, yields_to: "Threads | None" = None) -> T:
        """Wait for a thread, and return the function's result. See `FairQueue.take_turn` for the key."""
        loop = asyncio.get_running_loop()
        queued_at = loop.time()
        async with self.queue.take_turn(key):
            if yields_to:
                await yields_to.wait_until_free(queued_at)
            if self.all_free.is_set():
                self.all_free.clear()
                self.busy_since = loop.time()
            thread = self.free.pop()
            if timer := self.idle_timers.get(thread):
                timer.cancel()
            try:
                return await loop.run_in_executor(thread, function)
            finally:
                self.idle_timers[thread] = loop.call_later(IDLE_SECONDS, thread.submit, connections.close_all)
                self.free.append(thread)
                if len(self.free) == self.queue.threads:
                    self.all_free.set()


class Allowance:
    """A limited amount, of which no sender can deny the others more than half. Only the event loop uses it."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used: Counter[str] = Counter()

    def has_room(self, sender: str, *, excluding: int = 0) -> bool:
        """Return True if `sender` may use more memory. `excluding` bytes of its own usage are not counted."""
        half = self.limit // 2
        own_usage = self.used[sender] - excluding
        other_usage = sum(min(amount, half) for name, amount in self.used.items() if name != sender)
        return own_usage < half and own_usage + other_usage < self.limit

    def add(self, sender: str, amount: int) -> None:
        """Take an amount, or return a negative one."""
        self.used[sender] += amount
        if not self.used[sender]:
            del self.used[sender]


class Senders:
    """Remembers whose credentials Django has accepted, because a request is queued before it is authenticated."""

    def __init__(self) -> None:
        self.names: dict[bytes, str] = {}

    def get(self, credential: str) -> str:
        """Return the name of the credential's owner, or "" if it is unknown."""
        return self.names.get(sha256(credential.encode()).digest(), "")

    def set(self, credential: str, name: str) -> None:
        """Record the owner, or "" for none. A sender with many credentials displaces only its own."""
        if not credential or name == self.get(credential):
            return
        digest = sha256(credential.encode()).digest()
        if not name:
            del self.names[digest]
            return
        own_digests = [known_digest for known_digest, owner in self.names.items() if owner == name]
        if len(own_digests) >= MAX_CREDENTIALS_PER_SENDER:
            del self.names[own_digests[0]]
        elif len(self.names) >= MAX_CREDENTIALS:
            del self.names[next(iter(self.names))]
        self.names[digest] = name


class Pool:
    """An ASGI application that runs a WSGI application in its own threads.

    Args:
        application: The WSGI application.
        threads: The most threads. Each keeps a database connection.
        max_body_bytes: A longer body is refused with status 413.
        needs_token: Whether senders are known by their tokens, rather than their sessions. All unknown tokens together
            get one sender's share of the threads and memory. The unknown sessions at each address get one.
        yields_to: A pool for whose requests an upload of failures, or a user's request, waits up to `YIELD_SECONDS`.
    """

    def __init__(
        self,
        application: WSGIApplication,
        *,
        threads: int,
        max_body_bytes: int,
        needs_token: bool = False,
        yields_to: "Pool | None" = None,
    ) -> None:
        self.yields_to = yields_to
        self.application = application
        self.max_body_bytes = max_body_bytes
        self.threads = Threads(threads)
        self.refused_senders: set[str] = set()
        self.needs_token = needs_token
        self.senders = Senders()
        self.memory = Allowance(MAX_BUFFERED_BYTES)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        environ = _build_environ(scope)
        # Without a length, Django reads nothing, and the views answer with status 411.
        length = int(environ.get("CONTENT_LENGTH", "").lstrip("0") or 0)  # int() limits the number of digits.
        if length > self.max_body_bytes:
            status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE
            await _send_error(send, error_response(status, "too_large", _("The request is too large.")))
            return
        sender = self.senders.get(self._read_credential(environ))
        body = _Body(self.memory, self._get_quota_key(sender, environ))
        try:
            await body.read(receive, length)
            if body.file.closed:  # There was no memory for the body.
                await self._refuse(sender, send)
            elif body.size < length:
                message = _("The body did not arrive in time. Send the request again.")
                await _send_error(send, error_response(HTTPStatus.REQUEST_TIMEOUT, "request_timeout", message))
            else:
                # Tell the view if this sender's requests may have failed earlier. That includes an unknown token,
                # because a valid token is unknown when this process has just started.
                has_unknown_token = self.needs_token and not sender
                if sender in self.refused_senders or has_unknown_token:
                    self.refused_senders.discard(sender)
                    environ[WAS_REFUSED] = True
                body.file.seek(0)
                await self._respond(environ | {"wsgi.input": body.file, WAS_QUEUED: True}, sender, receive, send)
        except Overloaded:
            await self._refuse(sender, send)
        finally:
            body.discard()

    def _read_credential(self, environ: WSGIEnvironment) -> str:
        return _read_token(environ) if self.needs_token else _read_session_key(environ)

    def _get_quota_key(self, sender: str, environ: WSGIEnvironment) -> str:
        """Return the key under which a request's use of threads and memory is counted. `sender` is "" if unknown."""
        if sender:
            return sender
        if self.needs_token:
            return "unknown"
        # With one key for all anonymous visitors, a flood from one address would block the sign-in page for everyone.
        return f"unknown at {read_client_address(environ)}"

    def _record_response(self, status: int, environ: WSGIEnvironment) -> None:
        credential = self._read_credential(environ)
        if SENDER in environ:
            self.senders.set(credential, environ[SENDER])
        if status == HTTPStatus.SERVICE_UNAVAILABLE:  # Without a database connection, the view could not record it.
            self._record_refusal(self.senders.get(credential))

    def _record_refusal(self, sender: str) -> None:
        if sender:
            self.refused_senders.add(sender)

    async def _refuse(self, sender: str, send: Send) -> None:
        self._record_refusal(sender)
        status = HTTPStatus.TOO_MANY_REQUESTS
        message = _("The server is busy. Send the request again.")
        await _send_error(send, retry_response(status, "busy", message, seconds=RETRY_AFTER_SECONDS))

    async def _respond(self, environ: WSGIEnvironment, sender: str, receive: Receive, send: Send) -> None:
        """Take a thread for one part of the response at a time, so that a slow download holds none."""
        start: Message = {"type": "http.response.start"}
        parts = _run(self.application, environ, start)
        is_user = sender.startswith("user ")
        # `can_wait` is True for a worker's upload that reports failures or successes, and nothing urgent.
        is_low_priority = is_user or can_wait(environ["wsgi.input"].getvalue()[:SMALL_BODY_BYTES])
        yields_to = self.yields_to.threads if is_low_priority and self.yields_to else None
        # A known sender's low-priority requests have their own queue, so that its heartbeats and its reports of
        # running tasks do not wait behind its uploads of failures.
        uses_low_priority_queue = bool(sender) and is_low_priority
        queue_key = (self._get_quota_key(sender, environ), uses_low_priority_queue)
        part = await self.threads.run(lambda: next(parts), queue_key, yields_to=yields_to)
        self._record_response(start["status"], environ)
        await send(start)
        await send(part)
        if not part["more_body"]:
            return
        disconnect = asyncio.create_task(_wait_for_disconnect(receive))
        try:
            while part["more_body"] and not disconnect.done():
                part = await self.threads.run(lambda: next(parts))
                # The error reaches the server, so that the client cannot take the download for complete.
                async with asyncio.timeout(STALLED_DOWNLOAD_SECONDS):
                    await send(part)
        finally:
            disconnect.cancel()
            await self.threads.run(parts.close)


class _Body:
    """A request's body in memory. `file` is closed if there was no room for it."""

    def __init__(self, memory: Allowance, quota_key: str) -> None:
        self.memory = memory
        self.quota_key = quota_key
        self.file = BytesIO()
        self.size = 0
        """The bytes received so far, even if they were discarded."""
        self.counted_bytes = 0
        """The bytes that this body has added to `memory`."""

    async def read(self, receive: Receive, length: int) -> None:
        """Read until the body is complete or late. Even a discarded one is read, or its sender would get a reset."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + BODY_SECONDS
        with suppress(TimeoutError):
            while self.size < length:
                async with asyncio.timeout_at(deadline):
                    message = await receive()
                chunk = message.get("body", b"")
                self._append(chunk)
                if not message.get("more_body"):
                    return
                deadline = min(deadline + len(chunk) / MIN_BYTES_PER_SECOND, clock() + MAX_SILENCE_SECONDS)

    def _append(self, chunk: bytes) -> None:
        self.size += len(chunk)
        if self.file.closed:
            return
        self.file.write(chunk)
        if self.size > SMALL_BODY_BYTES:
            self.counted_bytes += len(chunk)
            self.memory.add(self.quota_key, len(chunk))
            # This body's own bytes are excluded, so that a body of any allowed size fits if it is the only one.
            if not self.memory.has_room(self.quota_key, excluding=self.counted_bytes):
                self.discard()

    def discard(self) -> None:
        self.file.close()
        self.memory.add(self.quota_key, -self.counted_bytes)
        self.counted_bytes = 0


def is_from_program(scope: Message) -> bool:
    """Return True if a request is for the API, or has only a token. A proxy may add one to a browser's requests."""
    environ = _build_environ(scope)
    return scope["path"].startswith(API_PATH) or bool(_read_token(environ) and not _read_session_key(environ))


def _read_token(environ: WSGIEnvironment) -> str:
    """Return a request's bearer token, or "". Every spelling that a view accepts gives the same result."""
    words: list[str] = environ.get("HTTP_AUTHORIZATION", "").split()
    return " ".join(words[1:]) if words and words[0].lower() == "bearer" else ""


def _read_session_key(environ: WSGIEnvironment) -> str:
    """Return the session key that Django will read from a request's cookies, or ""."""
    return parse_cookie(environ.get("HTTP_COOKIE", "")).get(settings.SESSION_COOKIE_NAME, "")


def _build_environ(scope: Message) -> WSGIEnvironment:
    """Return the variables of PEP 3333, except for `wsgi.input`."""
    environ: WSGIEnvironment = {
        "REQUEST_METHOD": scope["method"],
        "SCRIPT_NAME": "",
        "PATH_INFO": unquote_to_bytes(scope["raw_path"]).decode("latin-1"),
        "QUERY_STRING": scope["query_string"].decode("latin-1"),
        "SERVER_PROTOCOL": f"HTTP/{scope['http_version']}",
        "SERVER_NAME": scope["server"][0],
        "SERVER_PORT": str(scope["server"][1]),
        "REMOTE_ADDR": scope["client"][0],
        "wsgi.version": (1, 0),
        "wsgi.url_scheme": scope["scheme"],
        "wsgi.errors": sys.stderr,
        "wsgi.multithread": True,
        "wsgi.multiprocess": True,
        "wsgi.run_once": False,
    }
    for header, raw_value in scope["headers"]:
        if b"_" in header:  # X_Forwarded_For would pass for the proxy's X-Forwarded-For.
            continue
        name = header.decode().upper().replace("-", "_")
        value = raw_value.decode("latin-1")
        if name in ("CONTENT_TYPE", "CONTENT_LENGTH"):
            environ[name] = value
        elif (key := f"HTTP_{name}") in environ:
            separator = ";" if name == "COOKIE" else ","  # The values of a repeated header are joined.
            environ[key] += separator + value
        else:
            environ[key] = value
    if "HTTP_TRANSFER_ENCODING" in environ:  # It overrides the length (RFC 9112, section 6.3).
        environ.pop("CONTENT_LENGTH", None)
    return environ


def _run(application: WSGIApplication, environ: WSGIEnvironment, start: Message) -> Generator[Message, None, None]:
    """Call the application, put the status and headers in `start`, and yield the body. Any thread may resume this."""

    def start_response(status: str, headers: list[tuple[str, str]], _exc_info: object = None) -> Any:
        start.update(status=int(status[:3]), headers=_encode(headers))

    response: Any = application(environ, start_response)
    content = b""
    with closing(response):
        for chunk in response:
            if len(content) >= RESPONSE_PART_BYTES:
                yield {"type": "http.response.body", "body": content, "more_body": True}
                content = b""
                close_old_connections()  # As Django does at the start of a request.
            content += chunk
    yield {"type": "http.response.body", "body": content, "more_body": False}


def _encode(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.lower().encode(), value.strip().encode("latin-1")) for name, value in headers]


async def _send_error(send: Send, response: HttpResponse) -> None:
    await send({"type": "http.response.start", "status": response.status_code, "headers": _encode(response.items())})
    await send({"type": "http.response.body", "body": response.content})


async def _wait_for_disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
