"""Steps shared by the Playwright tests."""

from django.conf import settings
from django.contrib.auth.models import User
from django.test import Client
from playwright.sync_api import Page, expect

from tests.support.factories import PASSWORD


def sign_in(page: Page, username: str, url: str = "/letters/") -> None:
    """Set a session cookie for the user, bypassing the login form, and open `url`."""
    client = Client()
    client.force_login(User.objects.get(username=username))
    cookie = client.cookies[settings.SESSION_COOKIE_NAME]
    page.context.add_cookies([{"name": cookie.key, "value": cookie.value, "domain": "localhost", "path": "/"}])
    page.goto(url)


def open_hold_confirmation(page: Page, username: str) -> None:
    """Sign in, select the first open letter and open the confirmation page for holding it."""
    sign_in(page, username, "/letters/?status=open")
    page.locator("input.pick").first.check()
    page.locator("form.bulk").get_by_role("button", name="Hold").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("Hold 1 letter")


def sign_in_with_form(page: Page, username: str, url: str = "/letters/") -> None:
    """Open `url` and submit the login form that it redirects to."""
    page.goto(url)
    page.get_by_label("User name").fill(username)
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url(lambda current: "/accounts/login/" not in current)
