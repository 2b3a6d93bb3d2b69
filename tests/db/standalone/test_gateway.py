"""The bounds and the streaming of the pools between the web server and Django."""

import asyncio
import logging
import threading
from functools import partial
from urllib.parse import quote

import pytest
from django.db import connection

from deadletters.base.requests import SENDER, WAS_REFUSED
from deadletters.contrib.api.tokens import create_token
from deadletters.standalone import fair_queue, gateway
from tests.support.protocol import RemoteWorker
from tests.support.workers import eventually

pytestmark = pytest.mark.django_db

PART = b"x" * gateway.RESPONSE_PART_BYTES


def build_scope(path, headers):
    return {
        "method": "POST",
        "path": path,
        "raw_path": quote(path).encode(),
        "query_string": b"",
        "http_version": "1.1",
        "scheme": "http",
        "server": ("127.0.0.1", 80),
        "client": ("127.0.0.1", 1),
        "headers": headers,
    }


class Request:
    """The client's side of a request. It accepts one message of the response before it must read."""

    def __init__(self, pool, *, length=0, headers=()):
        scope = build_scope("/café", [(b"content-length", b"%d" % length), *headers])
        self.sent, self.received = asyncio.Queue(), asyncio.Queue(1)
        self.task = asyncio.create_task(pool(scope, self.receive, self.received.put))

    async def receive(self):
        message = await self.sent.get()
        self.sent.task_done()
        return message

    async def write(self, body):
        await self.sent.put({"type": "http.request", "body": body, "more_body": True})
        await self.sent.join()

    async def read(self):
        start, parts = await self.received.get(), [await self.received.get()]
        while parts[-1].get("more_body"):
            parts.append(await self.received.get())
        await self.task
        return start["status"], b"".join(part["body"] for part in parts)


def bearer(token):
    return [(b"authorization", b"Bearer " + token)]


def create_pool(get_chunks, threads=1, **options):
    def application(environ, start_response):
        start_response("200 OK", [])
        yield from get_chunks(environ)

    return gateway.Pool(application, threads=threads, max_body_bytes=10 * len(PART), **options)


def test_large_body_delays_only_other_large_bodies_of_its_sender(monkeypatch):
    monkeypatch.setattr(gateway, "MAX_BUFFERED_BYTES", len(PART))
    notices = []

    def echo(environ):
        notices.append(WAS_REFUSED in environ)
        yield environ["wsgi.input"].read()

    pool, large = create_pool(echo, needs_token=True), 2 * PART
    pool.senders.set("own", "source own")
    pool.senders.set("other", "source other")

    async def post(body, token=b"own"):
        request = Request(pool, length=len(body), headers=bearer(token))
        await request.write(body)
        status, _body = await request.read()
        return status

    async def check():
        first = Request(pool, length=len(large) + 1, headers=bearer(b"own"))
        await first.write(large)
        assert await post(large) == 429
        assert await post(b"small") == 200
        assert await post(large, b"other") == 200
        await first.write(b"!")
        assert await first.read() == (200, large + b"!")
        assert await post(large) == 200
        status, _body = await Request(pool, length=pool.max_body_bytes + 1).read()
        assert status == 413

    asyncio.run(check())
    assert notices == [True, False, False, False]
    assert not pool.memory.used
    assert not pool.threads.queue.running


def test_herd_is_queued_within_bounds_and_delays_no_heartbeat_or_other_source(monkeypatch):
    monkeypatch.setattr(fair_queue, "MAX_WAITING", 20)
    failure, unlocked = b'{"kind": "failure"}', threading.Event()

    def store(environ):
        if (environ["HTTP_AUTHORIZATION"], environ["wsgi.input"].read()) == ("Bearer noisy", failure):
            unlocked.wait()
        return []

    pool = create_pool(store, threads=5, needs_token=True)
    pool.senders.set("noisy", "source noisy")
    pool.senders.set("quiet", "source quiet")

    async def post(token, body):
        request = Request(pool, length=len(body), headers=bearer(token))
        await request.write(body)
        status, _body = await request.read()
        return status

    async def check():
        herd = [asyncio.create_task(post(b"noisy", failure)) for _ in range(3 + 20 + 1)]
        assert await herd.pop() == 429
        assert await post(b"noisy", b"{}") == 200
        assert await post(b"noisy", b'{"kind": "running", "body": "failure"}') == 200
        assert await post(b"quiet", failure) == 200
        herd.pop().cancel()
        monkeypatch.setattr(fair_queue, "MAX_WAIT_SECONDS", 0)
        assert await post(b"noisy", failure) == 429
        unlocked.set()
        assert set(await asyncio.gather(*herd)) == {200}

    try:
        asyncio.run(asyncio.wait_for(check(), 30))
    finally:
        unlocked.set()
    assert not pool.threads.queue.running
    assert not pool.threads.queue.waiting


def test_queues_take_turns_and_the_longest_is_cut(monkeypatch):
    monkeypatch.setattr(fair_queue, "MAX_WAITING", 5)
    threads, order, all_queued = gateway.Threads(1), [], threading.Event()

    def record(key):
        all_queued.wait(30)  # Otherwise the first call can finish before the next one is queued.
        order.append(key)

    async def release():
        all_queued.set()

    async def check():
        calls = [threads.run(partial(record, key), key) for key in "aaaaaabb"]
        await asyncio.gather(*calls, release(), return_exceptions=True)

    asyncio.run(check())
    assert "".join(order) == "aababa"


def test_paused_download_holds_no_thread_and_ends_with_its_connection():
    pool = create_pool(lambda _environ: [PART] * 20)

    async def check():
        paused = Request(pool)
        assert await Request(pool).read() == (200, PART * 20)
        await paused.sent.put({"type": "http.disconnect"})
        await paused.received.get()
        await paused.sent.join()
        await paused.received.get()
        await paused.task

    asyncio.run(check())


def test_anonymous_clients_have_separate_shares(monkeypatch, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "PROXY_COUNT": 1}
    monkeypatch.setattr(gateway, "MAX_BUFFERED_BYTES", len(PART))
    pool, body = create_pool(lambda _environ: []), 2 * PART

    async def check():
        stalled = Request(pool, length=len(body) + 1, headers=[(b"x-forwarded-for", b"203.0.113.7")])
        await stalled.write(body)
        other = Request(pool, length=len(body), headers=[(b"x-forwarded-for", b"203.0.113.8")])
        await other.write(body)
        assert await other.read() == (200, b"")

    asyncio.run(check())


def test_repeated_headers_are_joined_and_ambiguous_ones_are_dropped():
    environ = {}
    pool = create_pool(lambda values: environ.update(values) or [])
    headers = [(name, value) for name in (b"cookie", b"x-via", b"x_via") for value in (b"a", b"b")]

    async def check():
        await Request(pool, headers=headers).read()

    asyncio.run(check())
    assert (environ["HTTP_COOKIE"], environ["HTTP_X_VIA"]) == ("a;b", "a,b")
    assert environ["PATH_INFO"].encode("latin-1").decode() == "/café"


def test_light_load_after_a_burst_uses_one_thread_and_no_load_keeps_no_connection(monkeypatch):
    monkeypatch.setattr(gateway, "IDLE_SECONDS", 0)
    threads = gateway.Threads(3)

    def connect():
        connection.ensure_connection()
        return connection.connection

    async def check():
        assert len(set(await asyncio.gather(*(threads.run(threading.get_ident) for _ in range(9))))) <= 3
        assert len({await threads.run(threading.get_ident) for _ in range(9)}) == 1
        session = await threads.run(connect)
        await asyncio.to_thread(eventually, lambda: session.closed, "the connection is closed")

    asyncio.run(check())


@pytest.mark.parametrize(
    ("path", "status", "is_logged"),
    [("/api/v1/worker/claims/", 429, False), ("/api/v1/worker/claims/", 401, True), ("/accounts/login/", 429, True)],
)
def test_telling_a_worker_to_wait_is_not_logged(caplog, path, status, is_logged):
    logging.getLogger("django.request").warning("Refused: %s", path, extra={"status_code": status})

    assert bool(caplog.records) == is_logged


@pytest.mark.parametrize("is_page_slow", [False, True])
def test_failures_wait_for_a_page_but_not_for_long(monkeypatch, is_page_slow):
    monkeypatch.setattr(gateway, "YIELD_SECONDS", 0 if is_page_slow else 600)
    failure, rendered, bodies = b'{"kind": "failure"}', threading.Event(), []
    pages = create_pool(lambda environ: rendered.wait() and [])
    workers = create_pool(lambda environ: bodies.append(environ["wsgi.input"].read()) or [], threads=2)
    workers.yields_to = pages

    async def check():
        page, upload, heartbeat = Request(pages), Request(workers, length=len(failure)), Request(workers, length=2)
        await upload.write(failure)
        await heartbeat.write(b"{}")
        await heartbeat.read()
        if not is_page_slow:
            assert bodies == [b"{}"]
            rendered.set()
        assert await upload.read() == (200, b"")
        rendered.set()
        await page.read()

    try:
        asyncio.run(check())
    finally:
        rendered.set()


def test_upload_that_has_waited_in_the_queue_does_not_wait_for_the_next_page_too(monkeypatch):
    monkeypatch.setattr(gateway, "YIELD_SECONDS", 600)
    pages, workers, rendered = gateway.Threads(1), gateway.Threads(1), threading.Event()

    async def check():
        loop = asyncio.get_running_loop()
        async with workers.queue.take_turn(None):
            upload = asyncio.create_task(workers.run(list, yields_to=pages))
            await asyncio.sleep(0)
            monkeypatch.setattr(loop, "time", lambda clock=loop.time: clock() + gateway.YIELD_SECONDS)
            page = asyncio.create_task(pages.run(rendered.wait))
            await asyncio.sleep(0)
        await asyncio.wait_for(upload, 10)
        rendered.set()
        await page

    try:
        asyncio.run(check())
    finally:
        rendered.set()


@pytest.mark.parametrize("body", [b"{}", 2 * PART], ids=["threads", "memory"])
def test_invented_tokens_have_one_share_between_them(monkeypatch, body):
    monkeypatch.setattr(gateway, "MAX_BUFFERED_BYTES", len(PART))
    unlocked = threading.Event()

    def application(environ, start_response):
        is_valid = environ["HTTP_AUTHORIZATION"] == "Bearer valid"
        environ[SENDER] = "source valid" if is_valid else ""
        if not is_valid:
            unlocked.wait()
        start_response("200 OK" if is_valid else "401 Unauthorized", [])
        yield b""

    pool = gateway.Pool(application, threads=5, max_body_bytes=len(body), needs_token=True)

    async def post(token):
        request = Request(pool, length=len(body), headers=bearer(token))
        await request.write(body)
        return request

    async def check():
        await (await post(b"valid")).read()
        for _attempt in range(2):
            unlocked.clear()
            flood = [await post(b"invented %d" % number) for number in range(10)]
            assert pool.memory.used.total() <= len(body)
            assert await (await post(b"valid")).read() == (200, b"")
            unlocked.set()
            await asyncio.gather(*(request.read() for request in flood))

    try:
        asyncio.run(asyncio.wait_for(check(), 20))
    finally:
        unlocked.set()


def test_stalled_download_is_aborted(monkeypatch):
    monkeypatch.setattr(gateway, "STALLED_DOWNLOAD_SECONDS", 0)
    pool = create_pool(lambda _environ: [PART] * 20)

    async def check():
        stalled = Request(pool)
        await stalled.received.get()
        await asyncio.wait([stalled.task], timeout=10)
        assert isinstance(stalled.task.exception(), TimeoutError)

    asyncio.run(check())


@pytest.mark.parametrize("header", [b"cookie", b"authorization", b"x-forwarded-for"])
def test_invented_credentials_do_not_crowd_out_an_operator_at_the_same_address(header):
    unlocked = threading.Event()

    def render(environ):
        environ[SENDER] = "user 1" if environ.get("HTTP_COOKIE") == "sessionid=operator" else ""
        if not environ[SENDER]:
            unlocked.wait()
        return []

    pool, session = create_pool(render, threads=5), [(b"cookie", b"sessionid=operator")]

    async def check():
        await Request(pool, headers=session).read()
        flood = [Request(pool, headers=[(header, b"203.0.113.%d" % number)]) for number in range(10)]
        assert await Request(pool, headers=session).read() == (200, b"")
        unlocked.set()
        await asyncio.gather(*(request.read() for request in flood))

    try:
        asyncio.run(asyncio.wait_for(check(), 20))
    finally:
        unlocked.set()


def test_first_request_after_a_start_or_a_database_error_reports_that_workers_were_refused():
    statuses, notices = ["200 OK", "200 OK", "503 Service Unavailable", "200 OK", "200 OK"], []

    def application(environ, start_response):
        notices.append(WAS_REFUSED in environ)
        environ[SENDER] = "source valid"
        start_response(statuses.pop(0), [])
        yield b""

    pool = gateway.Pool(application, threads=1, max_body_bytes=0, needs_token=True)

    async def check():
        while statuses:
            await Request(pool, headers=bearer(b"valid")).read()

    asyncio.run(check())
    assert notices == [True, False, False, True, False]


@pytest.mark.parametrize("is_signed_in", [False, True])
def test_django_tells_the_gateway_whether_the_credentials_are_valid(client, admin_user, is_signed_in):
    if is_signed_in:
        client.force_login(admin_user)

    assert client.get("/letters/").wsgi_request.META[SENDER] == (f"user {admin_user.pk}" if is_signed_in else "")


def test_django_names_the_source_of_a_token(client):
    headers = {"Authorization": f"bearer   {RemoteWorker().token}"}

    response = client.post("/api/v1/worker/heartbeats/", {}, content_type="application/json", headers=headers)

    assert response.wsgi_request.META[SENDER] == "source billing"


def test_django_names_the_user_of_a_token(client, admin_user):
    headers = {"Authorization": f"Bearer {create_token(user=admin_user, owner=admin_user, days=1)['token']}"}

    assert client.get("/api/v1/sources/", headers=headers).wsgi_request.META[SENDER] == f"user {admin_user.pk}"


SPELLINGS = {
    "spaces": lambda number: [(b"authorization", b"Bearer " + b" " * number + b"noisy")],
    "tabs": lambda number: [(b"authorization", b"bEARER \t" + b"\t\xa0" * number + b"noisy")],
    "several tokens": lambda number: bearer(b"noisy%d" % number),
    "token and cookie": lambda number: [*bearer(b"noisy"), (b"cookie", b"sessionid=%d" % number)],
    "session and cookie": lambda number: [(b"cookie", b"sessionid=noisy; other=%d" % number)],
    "session and token": lambda number: [(b"cookie", b"sessionid=noisy"), *bearer(b"%d" % number)],
    "several sessions": lambda number: [(b"cookie", b"sessionid=noisy%d" % number)],
}


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_sender_has_one_share_however_it_spells_its_credentials(spelling):
    unlocked = threading.Event()

    def application(environ):
        environ[SENDER] = "user 1"
        unlocked.wait()
        return []

    pool = create_pool(application, threads=5, needs_token="session" not in spelling)

    async def check():
        unlocked.set()
        for number in range(10):
            await Request(pool, headers=SPELLINGS[spelling](number)).read()
        unlocked.clear()
        flood = [Request(pool, headers=SPELLINGS[spelling](number)) for number in range(10)]
        await asyncio.sleep(0)
        running = dict(pool.threads.queue.running)
        unlocked.set()
        await asyncio.gather(*(request.read() for request in flood))
        return running

    assert asyncio.run(check()) == {("user 1", True): 3}


def test_many_credentials_of_one_sender_do_not_displace_another_sender():
    senders = gateway.Senders()
    senders.set("quiet", "source quiet")

    for number in range(gateway.MAX_CREDENTIALS + 1):
        senders.set(f"noisy {number}", "user 1")

    assert senders.get("quiet") == "source quiet"


def test_revoked_token_loses_its_senders_share():
    pool = create_pool(lambda environ: environ.update({SENDER: ""}) or [], needs_token=True)
    pool.senders.set("revoked", "source billing")

    async def check():
        await Request(pool, headers=bearer(b"revoked")).read()

    asyncio.run(check())
    assert pool.senders.get("revoked") == ""


@pytest.mark.parametrize(
    ("path", "headers", "expected"),
    [
        ("/api/v1/sources/shop/letters/", bearer(b"reporter"), True),
        ("/api/v1/receipts/", [*bearer(b"reporter"), (b"cookie", b"sessionid=a")], True),
        ("/api/v1/letters/", bearer(b"reporter"), True),
        ("/letters/", bearer(b"reporter"), True),
        ("/letters/", [*bearer(b"proxy"), (b"cookie", b"sessionid=a")], False),
        ("/accounts/login/", [], False),
    ],
)
def test_tokens_do_not_queue_among_browsers(path, headers, expected):
    assert gateway.is_from_program(build_scope(path, headers)) == expected
