"""An ASGI-to-WSGI adapter that keeps slow clients and busy workers from delaying the operators' pages.

The usual ways to serve Django do not achieve that. A WSGI server reads a request's body in the thread that handles the
request, without a timeout, and has one queue for all requests. Django's own ASGI handler opens a thread and a database
connection for each request, without a limit. Here, the event loop does all the waiting for clients, and only complete
requests get one of a fixed number of threads.

Start with `Pool`, which handles a request in these steps:

1. `Senders` looks up the *sender*: the user or source that owns the request's *credential* (its bearer token or session
   key). The sender is "" until Django has accepted that credential in an earlier request.
2. `_Body` reads the body into memory. `Allowance` limits how much memory each sender's bodies can take.
3. `Threads` runs Django, once the request's turn has come in a `FairQueue`.
4. The event loop sends the response to the client.

`asgi.py` creates one pool for browsers, and another for workers and other programs. In the programs' pool, two kinds
of request have *low priority*: a user's API request, and a worker's upload that has nothing urgent in it. These
requests *yield* to the browsers' pool, which means that they wait briefly for it to be idle.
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
from typing import Any
from urllib.parse import unquote_to_bytes
from wsgiref.types import WSGIApplication, WSGIEnvironment

from django.conf import settings
from django.db import close_old_connections, connections
from django.http import HttpResponse, parse_cookie
from django.utils.translation import gettext as _

from deadletters.base.requests import SENDER, WAS_QUEUED, WAS_REFUSED, read_client_address
from deadletters.contrib.api.responses import RETRY_AFTER_SECONDS, error_response, retry_response
from deadletters.contrib.api.uploads.batches import can_wait
from deadletters.standalone.fair_queue import FairQueue, Overloaded

Message = dict[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]

API_PATH = "/api/v1/"
BODY_SECONDS = 5
"""The initial time limit for receiving a body."""
MIN_BYTES_PER_SECOND = 10_000
"""Each time that this many bytes of a body arrive, the time limit grows by one second."""
MAX_SILENCE_SECONDS = 20
"""The longest pause between two chunks of a body."""
MAX_BUFFERED_BYTES = 32 * 1024 * 1024
"""The memory that one pool allows for request bodies."""
SMALL_BODY_BYTES = 64 * 1024
"""Bodies up to this size are exempt from the memory limit, so that large uploads cannot block heartbeats and forms."""
RESPONSE_PART_BYTES = 64 * 1024
STALLED_DOWNLOAD_SECONDS = 300
"""How long a client may take to accept one part of a response."""
YIELD_SECONDS = 0.5
"""The longest that a low-priority request waits for the browsers' pool. Waiting avoids competing for the GIL."""
MAX_CREDENTIALS = 10_000
MAX_CREDENTIALS_PER_SENDER = 100
IDLE_SECONDS = 60
"""A thread that is idle for this long closes its database connection. Django only does so during a request."""


class Threads:
    """A thread pool that always picks the most recently used free thread.

    Each thread keeps a database connection, for which PostgreSQL caches about 10 MB of query plans. A single
    `ThreadPoolExecutor` would rotate through its threads, so after one burst even a light load would keep every
    connection open. Here, each thread is its own executor, and `free` is a stack. Surplus threads therefore stay idle,
    and close their connections after `IDLE_SECONDS`.
    """

    def __init__(self, count: int) -> None:
        self.queue = FairQueue(count)
        self.free = [ThreadPoolExecutor(1) for _number in range(count)]
        self.idle_timers: dict[ThreadPoolExecutor, asyncio.TimerHandle] = {}
        self.all_free = asyncio.Event()
        self.all_free.set()
        self.busy_since = 0.0
        """The event loop's time when the pool last went from idle to busy."""

    async def wait_until_free(self, queued_at: float) -> None:
        """Wait briefly for all threads of this pool to be free. Another pool calls this to give this pool priority.

        Even if some threads are still busy, the wait ends in either of these cases:

        - This pool has been busy for `YIELD_SECONDS`.
        - `YIELD_SECONDS` have passed since `queued_at`, the time when the caller's request was queued.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout_at(min(self.busy_since, queued_at) + YIELD_SECONDS):
                await self.all_free.wait()

    async def run[T](self, function: Callable[[], T], key: Hashable = None, *, yields_to: Threads | None = None) -> T:
        """Wait for a free thread, run `function` in it and return the result.

        Args:
            function: The function to call, without arguments.
            key: Identifies the queue to wait in. With None, the call is never refused.
            yields_to: Another pool that has priority. The call waits up to `YIELD_SECONDS` for that pool to be idle.

        Raises:
            Overloaded: The call waited too long, or too many calls were waiting.
        """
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
    """Tracks the bytes of request bodies that each sender has in memory, against a shared limit.

    A sender that uses half of the limit gets no more memory. A single large body can exceed that half, but the sender
    is still counted as using only half. One sender therefore cannot lock out the others.

    The class is not thread-safe, so use it only from the event loop.
    """

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used: Counter[str] = Counter()

    def has_room(self, sender: str, *, excluding: int = 0) -> bool:
        """Return True if `sender` may use more memory, not counting `excluding` bytes of its current usage."""
        half = self.limit // 2
        own_usage = self.used[sender] - excluding
        other_usage = sum(min(amount, half) for name, amount in self.used.items() if name != sender)
        return own_usage < half and own_usage + other_usage < self.limit

    def add(self, sender: str, amount: int) -> None:
        """Add `amount` bytes to the usage of `sender`. A negative amount releases memory."""
        self.used[sender] += amount
        if not self.used[sender]:
            del self.used[sender]


class Senders:
    """A cache that maps a credential (a bearer token or session key) to the name of its owner, such as "user 7".

    A request must be queued under its owner's name before Django has authenticated it. The name therefore comes from
    an earlier request with the same credential. Credentials are stored as SHA-256 digests.
    """

    def __init__(self) -> None:
        self.names: dict[bytes, str] = {}

    def get(self, credential: str) -> str:
        """Return the name of the credential's owner, or "" if it is unknown."""
        return self.names.get(sha256(credential.encode()).digest(), "")

    def set(self, credential: str, name: str) -> None:
        """Record that `name` owns the credential, or forget the credential if `name` is "".

        The cache has a size limit for each owner, and another in total. The oldest credential is dropped to make room.
        """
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
        threads: The number of threads. Each can keep a database connection.
        max_body_bytes: A longer body is refused with status 413.
        needs_token: True to identify a request's sender by its bearer token, and False to use its session cookie.
        yields_to: Another pool that has priority. A user's API requests and a worker's non-urgent uploads wait up to
            `YIELD_SECONDS` for that pool to be idle.
    """

    def __init__(
        self,
        application: WSGIApplication,
        *,
        threads: int,
        max_body_bytes: int,
        needs_token: bool = False,
        yields_to: Pool | None = None,
    ) -> None:
        self.yields_to = yields_to
        self.application = application
        self.max_body_bytes = max_body_bytes
        self.threads = Threads(threads)
        self.refused_senders: set[str] = set()
        """Senders that were answered with 429 or 503. Their next request is marked with `WAS_REFUSED`."""
        self.needs_token = needs_token
        self.senders = Senders()
        self.memory = Allowance(MAX_BUFFERED_BYTES)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        """Read a request's body and run the application.

        The response has status 413 if the body is too large, 408 if it arrives too slowly, and 429 if no memory or
        thread is available.
        """
        environ = _build_environ(scope)
        # Without a Content-Length, Django reads nothing, and the views answer with status 411.
        # Leading zeros are stripped because `int()` rejects a string with too many digits.
        length = int(environ.get("CONTENT_LENGTH", "").lstrip("0") or 0)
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
                # `WAS_REFUSED` makes the view record an overload for this sender. It is set in two cases:
                # - An earlier request from this sender was refused.
                # - The token is unknown. A restart empties `self.senders`, so the server may have just been down.
                has_unknown_token = self.needs_token and not sender
                if sender in self.refused_senders or has_unknown_token:
                    self.refused_senders.discard(sender)
                    environ[WAS_REFUSED] = True
                body.file.seek(0)
                # `WAS_QUEUED` lets the view skip its own concurrency limits, because this pool already applies some.
                await self._respond(environ | {"wsgi.input": body.file, WAS_QUEUED: True}, sender, receive, send)
        except Overloaded:
            await self._refuse(sender, send)
        finally:
            body.discard()

    def _read_credential(self, environ: WSGIEnvironment) -> str:
        return _read_token(environ) if self.needs_token else _read_session_key(environ)

    def _get_quota_key(self, sender: str, environ: WSGIEnvironment) -> str:
        """Return the key under which a request's use of threads and memory is counted.

        The key is normally the sender's name. All unknown tokens share one key, and unknown sessions share one key for
        each IP address. A client therefore gains nothing by inventing credentials.
        """
        if sender:
            return sender
        if self.needs_token:
            return "unknown"
        # With one key for all anonymous visitors, a flood from one address would block the sign-in page for everyone.
        return f"unknown at {read_client_address(environ)}"

    def _record_response(self, status: int, environ: WSGIEnvironment) -> None:
        """Remember who sent a request, now that Django has authenticated it, and whether Django answered with 503."""
        credential = self._read_credential(environ)
        if SENDER in environ:  # Django sets this key to the sender's name, or to "" if the sender is unknown.
            self.senders.set(credential, environ[SENDER])
        if status == HTTPStatus.SERVICE_UNAVAILABLE:  # Without a database, the view could not record this itself.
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
        """Run the WSGI application and send its response to the client.

        A thread is taken only while a part of the response is produced, so a slow download does not occupy a thread.
        """
        start: Message = {"type": "http.response.start"}  # `_run` adds the status and the headers.
        parts = _run(self.application, environ, start)  # A generator: Django is not called until `next(parts)`.
        is_user = sender.startswith("user ")  # Other names are "source NAME" and "metrics".
        # `can_wait` is True for a worker's upload that reports failures or successes, and nothing urgent.
        is_low_priority = is_user or can_wait(environ["wsgi.input"].getvalue()[:SMALL_BODY_BYTES])
        # The browsers' pool has no `yields_to`, so a user's page requests never yield.
        yields_to = self.yields_to.threads if is_low_priority and self.yields_to else None
        # A known sender has a second queue for its low-priority requests. A worker's urgent requests, such as
        # heartbeats, then do not wait behind its uploads of failures.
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
                part = await self.threads.run(lambda: next(parts))  # Without a key, the call is never refused.
                # A TimeoutError is left to the web server, which aborts the connection. The client then cannot
                # mistake the download for a complete one.
                async with asyncio.timeout(STALLED_DOWNLOAD_SECONDS):
                    await send(part)
        finally:
            disconnect.cancel()
            await self.threads.run(parts.close)


class _Body:
    """Buffers a request's body in `file`, a `BytesIO`. A body over the memory limit is discarded by closing `file`."""

    def __init__(self, memory: Allowance, quota_key: str) -> None:
        self.memory = memory
        self.quota_key = quota_key
        self.file = BytesIO()
        self.size = 0
        """The bytes received so far, even if they were discarded."""
        self.counted_bytes = 0
        """The bytes that this body has added to `memory`."""

    async def read(self, receive: Receive, length: int) -> None:
        """Receive the body until `length` bytes have arrived, the client stops sending, or the deadline passes.

        A discarded body is still read to its end. Otherwise the client would get a connection reset instead of the
        error response.
        """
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
                # Each chunk extends the deadline, but the next chunk must arrive within `MAX_SILENCE_SECONDS`.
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
    """Return True if a request comes from a program rather than a browser.

    Every request for the API counts as a program's. So does a request with a bearer token and no session cookie. The
    cookie is checked because a proxy may add a token to a browser's requests.
    """
    environ = _build_environ(scope)
    return scope["path"].startswith(API_PATH) or bool(_read_token(environ) and not _read_session_key(environ))


def _read_token(environ: WSGIEnvironment) -> str:
    """Return a request's bearer token, or "" if it has none.

    Whitespace and the case of "Bearer" are normalised, so that a client cannot make one token look like several.
    """
    words: list[str] = environ.get("HTTP_AUTHORIZATION", "").split()
    return " ".join(words[1:]) if words and words[0].lower() == "bearer" else ""


def _read_session_key(environ: WSGIEnvironment) -> str:
    """Return the session key that Django will read from a request's cookies, or ""."""
    return parse_cookie(environ.get("HTTP_COOKIE", "")).get(settings.SESSION_COOKIE_NAME, "")


def _build_environ(scope: Message) -> WSGIEnvironment:
    """Convert an ASGI scope to a WSGI environ (PEP 3333). The caller must add `wsgi.input`."""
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
        if b"_" in header:  # In WSGI, a forged X_Forwarded_For would look like the proxy's X-Forwarded-For.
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


def _run(application: WSGIApplication, environ: WSGIEnvironment, start: Message) -> Generator[Message]:
    """Call the WSGI application, and yield the response body as ASGI messages of about `RESPONSE_PART_BYTES` each.

    `start` is the ASGI message that begins the response. The status and headers are written into it before the first
    part of the body is yielded. Each step of the generator may run in a different thread.
    """

    def start_response(status: str, headers: list[tuple[str, str]], _exc_info: object = None) -> Any:
        start.update(status=int(status[:3]), headers=_encode(headers))

    response: Any = application(environ, start_response)
    content = b""
    with closing(response):
        for chunk in response:
            if len(content) >= RESPONSE_PART_BYTES:
                yield {"type": "http.response.body", "body": content, "more_body": True}
                content = b""
                close_old_connections()  # This may now be another thread, whose database connection is stale.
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
