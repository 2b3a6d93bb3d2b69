"""A real Chromium against a real server, with every violation of the policy and every script error noted."""

import os
import shutil
from collections.abc import Callable, Iterator

import pytest
from django.contrib.auth.models import User
from django.core.servers.basehttp import WSGIRequestHandler
from django.db import connections
from django.test import override_settings
from playwright.sync_api import Browser, BrowserContext, Page, expect, sync_playwright

from tests.support.factories import create_user

# The same engine without a window around it, whose address bar is two more pages to load in each test.
CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium") or "/usr/bin/chromium"
FLAGS = ["--disable-dev-shm-usage", "--disable-gpu", "--disable-background-networking"]
WAIT_MS = 15_000
PROVOKED = (
    "Failed to load resource: the server responded with",
    "Failed to load resource: net::ERR_",
    "Response Status Error Code",
    "htmx:sendError",
    "htmx:timeout",
    "htmx:afterRequest",
)

expect.set_options(timeout=WAIT_MS)
WSGIRequestHandler.disable_nagle_algorithm = True  # head and body are written apart: each answer would wait 40 ms


@pytest.fixture(scope="session", autouse=True)
def _orm_in_the_thread_of_playwright() -> Iterator[None]:
    """Playwright runs an event loop in the test's thread, in which Django would refuse the database."""
    before = os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE")
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "true"
    yield
    if before is None:
        del os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"]


@pytest.fixture(scope="session")
def chromium() -> Iterator[Browser]:
    """The system's Chromium; without one these tests are skipped, but not in CI."""
    if not os.access(CHROMIUM, os.X_OK):
        if os.environ.get("CI", "").lower() in ("1", "true"):
            pytest.fail("no Chromium, and CI needs one")
        pytest.skip("no Chromium")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=FLAGS)
        yield browser
        browser.close()
        connections.close_all()  # Django has others inside an event loop, which nobody could close after it


@pytest.fixture
def open_page(chromium: Browser, live_server) -> Iterator[Callable[..., Page]]:
    """Open a page in a fresh browser; after the test nothing may have gone wrong in any of them."""
    contexts: list[BrowserContext] = []
    wrong: list[str] = []

    def new_page(**options) -> Page:
        context = chromium.new_context(base_url=live_server.url, **options)
        context.set_default_timeout(WAIT_MS)
        contexts.append(context)
        page = context.new_page()
        page.on("pageerror", lambda error: wrong.append(f"script: {error}"))
        page.on("console", lambda message: wrong.append(message.text) if _is_wrong(message) else None)
        return page

    with override_settings(DEBUG=False):
        yield new_page
    for context in contexts:
        context.close()
    assert wrong == []


def _is_wrong(message) -> bool:
    """Say whether a console message is a fault; a status or no answer is what a test provokes and looks at itself."""
    return message.type == "error" and not message.text.startswith(PROVOKED)


@pytest.fixture
def operator(db: None) -> User:
    return create_user("olga", "Operators")


@pytest.fixture
def lead(db: None) -> User:
    return create_user("lea", "Leads")
