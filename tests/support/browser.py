"""Steps shared by the Playwright tests."""

from axe_playwright_python.sync_playwright import Axe
from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from playwright.sync_api import Page

from tests.support.factories import PASSWORD

PHONE = {"width": 390, "height": 844}
AXE_OPTIONS = {
    "runOnly": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"],
    "resultTypes": ["violations"],
    "preload": False,  # axe would copy the admin's imported style sheets into inline ones, which the CSP refuses.
}
FIND_OVERFLOW = """
    document.documentElement.scrollWidth <= innerWidth ? [] : [...document.querySelectorAll("body *")]
        .filter((element) => element.checkVisibility() && element.getBoundingClientRect().right > innerWidth + 1)
        .map((element) => `${element.tagName}.${element.getAttribute("class")}`)
"""


def sign_in(page: Page, username: str, url: str = "/letters/") -> None:
    """Set a session cookie for the user, bypassing the login form, and open `url`."""
    client = Client()
    client.force_login(User.objects.get(username=username))
    cookie = client.cookies[settings.SESSION_COOKIE_NAME]
    page.context.add_cookies([{"name": cookie.key, "value": cookie.value, "domain": "localhost", "path": "/"}])
    page.goto(url)


def submit_login_form(page: Page, username: str) -> None:
    """Wait for the login page, sign in, and wait for the redirect."""
    page.get_by_label("Username").fill(username)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url(lambda url: "/accounts/login/" not in url)


def find_accessibility_problems(page: Page) -> list[str]:
    """Return one line for each element that violates WCAG 2.2 AA or axe's best practices."""
    violations = Axe().run(page, options=AXE_OPTIONS).response["violations"]
    return [
        f"{page.url}: {rule['id']}: {node['html'][:160]} ({node['failureSummary']})"
        for rule in violations
        for node in rule["nodes"]
    ]


def find_overflow(page: Page) -> list[str]:
    """Return a description of up to five elements that make the page scroll horizontally."""
    return [f"{page.url}: {element} overflows" for element in page.evaluate(FIND_OVERFLOW)[:5]]


def open_menu(page: Page) -> None:
    """Open the page's menu of rare and destructive actions."""
    page.locator(".action-menu > summary:visible").click()
