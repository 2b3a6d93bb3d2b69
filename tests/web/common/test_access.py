"""Login, logout and the handling of expired sessions and missing permissions."""

import pytest
from django.contrib.sessions.models import Session
from django.test import Client
from django.urls import reverse

from deadletters.models import (
    DeadLetter,
    RecoveryStatus,
)
from tests.support.factories import PASSWORD, create_letter, create_user
from tests.support.html import HTMX, select, select_one
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("name", ["letter_detail", "group_detail", "run_detail"])
def test_viewer_sees_no_action_fields(signed_in, viewer, name):
    response = signed_in(viewer).get(get_url(name))

    assert response.status_code == 200
    assert not select(response, "textarea:not([readonly]), [name=decision], [name=owner], [name=canary]")


def test_anonymous_post_stores_nothing(client):
    client.cookies["deadletters_person"] = "forged"

    response = client.post(get_url("letter_add_note"), {"text": "x" * 290_000})

    assert response.status_code == 302
    assert not response.cookies
    assert not Session.objects.exists()


def test_permission_denial_is_logged_without_traceback(signed_in, viewer, caplog):
    letter = create_letter()

    assert signed_in(viewer).post(get_url("letter_recover", letter)).status_code == 403
    records = [record for record in caplog.records if record.name == "django.request"]
    assert [(record.levelname, record.exc_info) for record in records] == [("WARNING", None)]


def test_htmx_login_redirect_returns_to_current_page(client):
    letter = create_letter()
    url = f"http://testserver{get_url('letter_detail', letter)}?x=1"

    response = client.get(get_url("letter_status", letter), headers={**HTMX, "HX-Current-URL": url})
    assert response.status_code == 200
    assert response.content == b""
    assert response.headers["HX-Redirect"] == f"{reverse('login')}?next={get_url('letter_detail', letter)}%3Fx%3D1"


@pytest.mark.parametrize(("name", "args"), [("source_list", []), ("saved_view_detail", [1])])
def test_login_redirect_returns_to_requested_page(client, name, args):
    url = reverse(f"deadletters:{name}", args=args)

    assert client.get(url).headers["Location"] == f"{reverse('login')}?next={url}"


@pytest.mark.parametrize("header", ["HX-Current-URL", "Referer"])
@pytest.mark.parametrize(
    "url",
    [
        "https://evil.example/elsewhere",
        "http://testserver//evil.example/a",
        "http://testserver///evil.example/a",
        "http://testserver/\\evil.example/a",
        "http://testserver",
        "logout",
    ],
)
def test_login_redirect_ignores_external_url(client, header, url):
    headers = {**HTMX, header: url}

    response = client.post(get_url("letter_recover", create_letter()), headers=headers)
    assert response.headers["HX-Redirect"] == f"{reverse('login')}?next=/"


def test_action_login_redirect_returns_to_referring_page(client):
    letter = create_letter()

    response = client.post(
        get_url("letter_recover", letter), headers={"Referer": f"http://testserver{get_url('letter_detail', letter)}"}
    )
    assert response.headers["Location"] == f"{reverse('login')}?next={get_url('letter_detail', letter)}"
    assert client.get(get_url("letter_recover", letter)).headers["Location"] == f"{reverse('login')}?next=/"


def test_login_redirect_never_returns_to_an_action(client):
    confirm_url, apply_url = f"{reverse('deadletters:bulk_confirm')}?action=hold", reverse("deadletters:bulk_apply")

    for url, expected in ((confirm_url, "/letters/many%3Faction%3Dhold"), (apply_url, reverse("deadletters:overview"))):
        response = client.post(apply_url, headers={"Referer": f"http://testserver{url}"})
        assert response.headers["Location"] == f"{reverse('login')}?next={expected}"


def test_inactive_user_is_rejected(signed_in, operator):
    client = signed_in(operator)
    operator.is_active = False
    operator.save()

    assert client.post(get_url("letter_recover", create_letter())).status_code == 302
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.PENDING


def test_login_and_logout(client):
    create_user("olga", "Operators")
    target = "/letters/?status=open"

    response = client.post(reverse("login"), {"login": "olga", "password": PASSWORD, "next": target})
    assert response.headers["Location"] == target
    assert client.get(reverse("logout")).status_code == 405
    assert client.post(reverse("logout")).headers["Location"] == reverse("login")
    assert client.get(target).status_code == 302


def test_wrong_password_keeps_username(client):
    create_user("olga")

    response = client.post(reverse("login"), {"login": "olga", "password": "wrong"})
    assert select(response, "form [role=alert]")
    assert select_one(response, "[name=login]")["value"] == "olga"


def test_password_change(signed_in, operator):
    data = {"old_password": PASSWORD, "new_password1": "another long phrase", "new_password2": "another long phrase"}
    client = signed_in(operator)

    assert select(client.get(reverse("password_change")), "[name=old_password]")
    assert client.post(reverse("password_change"), data, follow=True).status_code == 200
    assert Client().login(username="olga", password="another long phrase")


def test_content_security_policy_is_strict(page):
    policy = page.get("/letters/").headers["Content-Security-Policy"]

    assert "default-src 'none'" in policy
    assert "script-src 'self';" in f"{policy};"
    assert "unsafe" not in policy


def test_unknown_url_renders_error_page(page):
    response = page.get("/nowhere")

    assert response.status_code == 404
    assert response.templates[0].name == "deadletters/errors/error.html"
