"""Two-factor authentication and OpenID Connect, in a browser that enforces the Content Security Policy."""

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from playwright.sync_api import expect

from tests.support.browser import find_accessibility_problems, find_overflow, sign_in, submit_login_form
from tests.support.factories import PASSWORD, create_user
from tests.support.sign_in import configure_oidc, enable_totp, get_totp_code

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning"),  # Raised by the provider.
]


@pytest.fixture
def provider(settings, monkeypatch):
    """Run a provider whose user has the same name and e-mail address as a local superuser."""
    import oidc_provider_mock as mock  # Slow to import, so not at collection time.

    monkeypatch.setenv("AUTHLIB_INSECURE_TRANSPORT", "1")
    create_user("root", email="root@example.com", is_superuser=True)
    claims = {"preferred_username": "root", "email": "root@example.com", "email_verified": True}
    with mock.run_server_in_thread(user_claims=[mock.User(sub="alice", claims=claims)]) as server:
        configure_oidc(settings, monkeypatch, f"http://localhost:{server.server_port}")
        yield


def sign_in_with_provider(page):
    """Open the letter list through the provider, and return the response."""
    # The provider's page links to a stylesheet on the internet.
    page.route(lambda url: not url.startswith("http://localhost"), lambda route: route.abort())
    page.goto("/letters/")
    page.get_by_role("button", name="Continue with single sign-on").click()
    with page.expect_response(lambda response: response.url.endswith("/letters/")) as response:
        page.get_by_role("button", name="alice").click()
    return response.value


@pytest.mark.usefixtures("provider")
def test_oidc_request_has_a_pkce_challenge(client, db):
    response = client.post("/accounts/oidc/sso/login/")

    assert "code_challenge_method=S256" in response.text


@pytest.mark.usefixtures("provider")
def test_oidc_user_gets_a_new_account_without_permissions(open_page):
    response = sign_in_with_provider(open_page())

    user = User.objects.get(socialaccount__uid="alice")
    assert response.status == 403
    assert user.username != "root"
    assert (user.get_all_permissions(), user.is_staff, user.has_usable_password()) == (set(), False, False)


@pytest.mark.usefixtures("provider")
@pytest.mark.parametrize(("role", "is_staff"), [("Viewers", False), ("Leads", True)])
def test_oidc_user_joins_the_configured_groups_without_javascript(open_page, settings, role, is_staff):
    settings.OIDC_GROUPS = [f"Deadletters {role}"]

    assert sign_in_with_provider(open_page(java_script_enabled=False)).status == 200
    assert User.objects.get(socialaccount__uid="alice").is_staff is is_staff


@pytest.mark.usefixtures("operator")
def test_user_sets_up_an_authenticator_and_signs_in_with_a_recovery_code(open_page):
    page = open_page(viewport={"width": 390, "height": 720})
    sign_in(page, "olga", "/accounts/2fa/")
    page.get_by_role("link", name="Set up an authenticator app").click()
    page.get_by_label("Password").fill(PASSWORD)
    page.get_by_role("button", name="Confirm").click()

    expect(page.get_by_role("img", name="QR code")).not_to_have_js_property("naturalWidth", 0)
    problems = find_accessibility_problems(page) + find_overflow(page)
    page.get_by_label("Authenticator code").fill(get_totp_code(page.locator("#setup-key").inner_text()))
    page.get_by_role("button", name="Turn on").click()
    recovery_code = page.locator(".recovery-codes code").first.inner_text()
    problems += find_accessibility_problems(page) + find_overflow(page)

    page.context.clear_cookies()
    page.goto("/groups/")
    submit_login_form(page, "olga")
    page.get_by_label("Code").fill(recovery_code)
    page.get_by_role("button", name="Sign in").click()
    page.wait_for_url("/groups/")
    assert problems == []


@pytest.mark.usefixtures("operator")
def test_polling_does_not_keep_an_idle_session_open(open_page, settings):
    settings.IDLE_MINUTES = 10
    page = open_page()
    sign_in(page, "olga", "/groups/")

    with page.expect_request(lambda request: "hx-request" in request.headers and "q=x" in request.url) as search:
        page.get_by_label("Filter by text").fill("x")
        page.keyboard.press("Enter")
    assert "x-user-activity" in search.value.headers

    with page.expect_request("**/health-notice") as poll:
        page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
    assert "x-user-activity" not in poll.value.headers

    settings.IDLE_MINUTES = -1  # The time is up, which the next poll finds out.
    expect(page.get_by_label("Username")).to_be_visible()


@pytest.mark.usefixtures("operator")
def test_poll_with_the_old_session_does_not_interrupt_a_submitted_form(open_page):
    enable_totp(User.objects.get())
    page = open_page()
    page.clock.install()
    sign_in(page, "olga", "/accounts/2fa/reauthenticate/?next=/accounts/2fa/totp/deactivate/")
    page.get_by_label("Code").fill(get_totp_code())
    page.keyboard.press("Enter")
    page.wait_for_url("/accounts/2fa/totp/deactivate/")
    # Status 204 keeps the page open, as it is while the browser waits for the response that has the new session.
    page.route("**/deactivate/", lambda route: route.fulfill(status=204))
    with page.expect_response("**/deactivate/"):
        page.locator("main form button").click()
    Session.objects.all().delete()

    page.clock.fast_forward(15_000)

    expect(page.locator("#poll-status.stale")).to_be_visible()
    assert page.url.endswith("/deactivate/")
