"""Fixtures that drive Chromium against a live server. Any script error or CSP violation fails the test."""

import os
import socket
import threading
from collections.abc import Callable, Iterator

import pytest
from django.contrib.auth.models import User
from django.core.servers.basehttp import WSGIRequestHandler
from django.core.signals import request_started
from django.db import connections
from django.test import override_settings
from playwright.sync_api import Browser, BrowserContext, Page, expect, sync_playwright

from tests.support.factories import PASSWORD, create_user
from tests.support.host_project import TIMEOUT_SECONDS, HostProject
from tests.support.launcher import get_free_port
from tests.support.programs import require_program
from tests.support.workers import eventually

FLAGS = ["--disable-dev-shm-usage", "--disable-gpu", "--disable-background-networking"]
WAIT_MS = 15_000
NETWORK_ERRORS = (
    "Failed to load resource: the server responded with",
    "Failed to load resource: net::ERR_",
    "Response Status Error Code",
    "htmx:sendError",
    "htmx:timeout",
    "htmx:afterRequest",
)

expect.set_options(timeout=WAIT_MS)
WSGIRequestHandler.disable_nagle_algorithm = True  # otherwise each response waits 40 ms for a delayed ACK


@pytest.fixture(scope="module", autouse=True)
def _allow_orm_in_event_loop() -> Iterator[None]:
    """Allow ORM calls although Playwright runs an event loop in the test's thread."""
    before = os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE")
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "true"
    yield
    if before is None:
        del os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"]


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    """Launch the system's Chromium. If it is missing, tests are skipped locally and fail in CI.

    The scope is not the session, because Playwright's event loop would break `async_to_sync` in later tests.
    """
    # The headless shell opens pages faster than the full browser.
    program = require_program("chromium-headless-shell", "chromium", package="chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=FLAGS)
        yield browser
        browser.close()
        connections.close_all()  # connections opened inside the event loop are unreachable after it ends


@pytest.fixture
def _finish_requests(live_server, transactional_db) -> Iterator[None]:
    """Let the server finish a page's last poll before the database is emptied, or it could write into the next test."""
    threads: set[threading.Thread] = set()

    def on_start(**_kwargs) -> None:
        threads.add(threading.current_thread())

    request_started.connect(on_start)
    yield
    request_started.disconnect(on_start)
    for thread in threads - {threading.current_thread()}:
        thread.join(WAIT_MS / 1000)  # The server has a thread for each connection, which the browser has closed.


@pytest.fixture
def open_page(chromium: Browser, live_server, _finish_requests) -> Iterator[Callable[..., Page]]:
    """Return a function that opens a page in a new browser context. It takes the options of `new_context()`."""
    contexts: list[BrowserContext] = []
    errors: list[str] = []

    def new_page(**options) -> Page:
        context = chromium.new_context(base_url=live_server.url, **options)
        context.set_default_timeout(WAIT_MS)
        contexts.append(context)
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(f"script: {error}"))
        page.on("console", lambda message: errors.append(message.text) if _is_unexpected_error(message) else None)
        return page

    with override_settings(DEBUG=False):
        yield new_page
    for context in contexts:
        context.close()
    assert errors == []


@pytest.fixture
def host_page(host: HostProject, chromium: Browser) -> Iterator[Page]:
    """A page of the development server of the module's `host` project, on which a Lead has signed in."""
    port = get_free_port()
    server = host.start("django", "runserver", "--noreload", str(port))
    host.evaluate(
        f"""
        from django.contrib.auth.models import Group, User
        lead = User.objects.create_user("lea", password={PASSWORD!r}, is_staff=True)
        lead.groups.add(Group.objects.get(name="Deadletters Leads"))
        """
    )

    def is_listening():
        assert server.poll() is None
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    eventually(is_listening, "the server listens")
    with chromium.new_context(base_url=f"http://127.0.0.1:{port}") as context:
        context.set_default_timeout(TIMEOUT_SECONDS * 1000)
        page = context.new_page()
        page.goto("/dead-letters/")
        page.get_by_label("Username").fill("lea")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        page.wait_for_url("/dead-letters/")
        yield page


def _is_unexpected_error(message) -> bool:
    """Return True for console errors, except network errors, which tests cause deliberately."""
    return message.type == "error" and not message.text.startswith(NETWORK_ERRORS)


@pytest.fixture
def operator(db: None) -> User:
    return create_user("olga", "Operators")
