"""Throttling, session expiry and two-factor authentication in the stand-alone product."""

from datetime import timedelta

import pytest
import time_machine
from allauth.mfa.models import Authenticator
from django.contrib.auth import get_user
from django.contrib.sessions.models import Session
from django.db import connection
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from deadletters.standalone.environment import get_oidc_apps
from tests.support.factories import PASSWORD, create_user
from tests.support.html import get_links, get_text, select, select_one
from tests.support.sign_in import TOTP_SECRET, configure_oidc, enable_totp, get_totp_code, log_in, submit_code

pytestmark = pytest.mark.django_db


def get_events(caplog):
    records = (record.msg for record in caplog.records if record.name.startswith("deadletters.standalone.accounts"))
    return [(record["event"], record.get("username")) for record in records]


@pytest.mark.usefixtures("operator")
def test_account_is_locked_for_five_minutes_after_five_failures(client, caplog):
    for number in range(5):
        assert not log_in(Client(), "wrong", REMOTE_ADDR=f"10.0.0.{number}", HTTP_HOST=f"localhost:{number}")

    assert not log_in(client)
    assert get_events(caplog) == [("sign_in_failed", "olga")] * 5 + [("sign_in_throttled", "olga")]
    with time_machine.travel(timezone.now() + timedelta(minutes=5, seconds=1)):
        assert log_in(client)


@pytest.mark.usefixtures("operator")
def test_throttling_state_is_shared_through_the_database(client):
    for _ in range(5):
        log_in(client, "wrong")
    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM django_cache")

    assert log_in(client)


@pytest.mark.usefixtures("operator")
def test_address_is_throttled_across_usernames(client):
    for number in range(10):
        log_in(client, username=f"guess{number}", HTTP_X_FORWARDED_FOR=f"10.0.0.{number}")

    assert not log_in(client)
    assert log_in(client, REMOTE_ADDR="10.0.0.1")


def test_unknown_username_is_not_logged(client, caplog):
    log_in(client, username="hunter2")

    assert get_events(caplog) == [("sign_in_failed", None)]


def test_password_change_is_throttled(page):
    statuses = [page.post(reverse("password_change"), {"old_password": "guess"}).status_code for _ in range(6)]

    assert statuses == [200] * 5 + [429]
    assert page.post("/admin/password_change/").url == reverse("password_change")


@pytest.mark.parametrize("has_totp", [False, True])
def test_session_ends_after_twelve_hours_despite_activity(client, operator, has_totp):
    if has_totp:
        enable_totp(operator)
    assert log_in(client) or submit_code(client, get_totp_code())
    start = timezone.now()

    with time_machine.travel(start + timedelta(hours=11)):
        assert get_user(client).is_authenticated
        client.get(reverse("mfa_generate_recovery_codes"))  # Writes to the session.
    with time_machine.travel(start + timedelta(hours=12, seconds=1)):
        assert client.get("/letters/").status_code == 302


@pytest.mark.usefixtures("operator")
def test_sign_in_deletes_expired_sessions(client):
    Session.objects.create(session_key="expired", expire_date=timezone.now() - timedelta(days=1))

    log_in(client)

    assert Session.objects.get().pk != "expired"


@pytest.mark.parametrize("path", ["signup/", "password/reset/", "password/set/", "email/", "oidc/sso/login/"])
def test_unused_pages_do_not_exist(client, path):
    assert client.post(f"/accounts/{path}").status_code == 404


def test_code_is_required_and_works_once(client, operator):
    enable_totp(operator)
    code, second_client = get_totp_code(), Client()

    assert not log_in(client)
    assert submit_code(client, code)
    assert not log_in(second_client)
    assert not submit_code(second_client, code)


def test_code_that_has_turned_on_the_second_factor_does_not_sign_in(client, operator):
    log_in(client)
    url, second_client = reverse("mfa_activate_totp"), Client()
    client.post(reverse("account_reauthenticate"), {"password": PASSWORD})
    secret = get_text(client.get(url), "#setup-key")
    code = get_totp_code(secret)
    client.post(url, {"code": code})

    assert not log_in(second_client)
    assert not submit_code(second_client, code)
    with time_machine.travel(timezone.now() + timedelta(seconds=30)):
        assert submit_code(second_client, get_totp_code(secret))


def test_user_without_access_is_offered_sign_out_instead_of_the_overview(signed_in):
    response = signed_in(create_user("newcomer")).get("/")

    assert (response.status_code, get_links(response, "main a")) == (403, [])
    assert select_one(response, "main form")["action"] == reverse("logout")


def test_wrong_codes_are_throttled(client, operator, caplog):
    enable_totp(operator)
    log_in(client)
    for _ in range(5):
        submit_code(client, "wrong")

    assert not submit_code(client, get_totp_code())
    assert [event for event, _ in get_events(caplog)] == ["second_factor_failed"] * 5 + ["sign_in_throttled"]


@pytest.mark.parametrize("current_user", [None, "staff"])
def test_admin_login_does_not_accept_a_password(client, current_user):
    root = create_user("root", is_staff=True, is_superuser=True)
    if current_user:
        client.force_login(create_user(current_user, is_staff=True))

    response = client.post("/admin/login/", {"username": "root", "password": PASSWORD})

    assert response.status_code == 302
    assert get_user(client) != root


def test_admin_returns_to_the_requested_page_after_sign_in(client):
    response = client.get("/admin/auth/user/", follow=True)

    assert select(response, "[name=login]")
    assert select(response, "[name=next]")[0]["value"] == "/admin/auth/user/"


def test_admin_is_forbidden_to_users_who_are_not_staff(page):
    assert page.get("/admin/", follow=True).status_code == 403


def test_administrator_can_delete_an_authenticator_but_not_read_it(admin_client, operator):
    enable_totp(operator)
    url = f"/admin/mfa/authenticator/{Authenticator.objects.get().pk}"

    response = admin_client.get(f"{url}/change/")
    assert (response.status_code, TOTP_SECRET in response.text) == (200, False)
    admin_client.post(f"{url}/delete/", {"post": "yes"})
    assert not Authenticator.objects.exists()


def test_administrator_can_link_a_user_to_the_provider(admin_client, operator):
    admin_client.post("/admin/socialaccount/socialaccount/add/", {"user": operator.pk, "provider": "sso", "uid": "o1"})

    assert operator.socialaccount_set.get().uid == "o1"


def test_unreachable_provider_gets_an_error_page(client, settings, monkeypatch):
    configure_oidc(settings, monkeypatch, "http://127.0.0.1:1")

    assert client.post("/accounts/oidc/sso/login/").status_code == 401


def test_callback_without_a_matching_state_is_rejected(client, settings, monkeypatch):
    configure_oidc(settings, monkeypatch, "http://127.0.0.1:1")

    assert client.get("/accounts/oidc/sso/login/callback/?code=x&state=forged").status_code == 401


@pytest.mark.parametrize(
    ("issuer", "client_id"), [("https://id.example", ""), ("", "deadletters"), ("http://id.example", "deadletters")]
)
def test_incomplete_or_unencrypted_provider_is_rejected(monkeypatch, issuer, client_id):
    monkeypatch.setenv("DEADLETTERS_OIDC_ISSUER", issuer)
    monkeypatch.setenv("DEADLETTERS_OIDC_CLIENT_ID", client_id)

    with pytest.raises(SystemExit, match="DEADLETTERS_OIDC_ISSUER"):
        get_oidc_apps()
