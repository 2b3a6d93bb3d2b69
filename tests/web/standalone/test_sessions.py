"""A required second factor, idle sessions, and what a change of the second factor does to other sessions."""

from datetime import timedelta
from secrets import token_hex

import pytest
import time_machine
from allauth.mfa.models import Authenticator
from allauth.mfa.recovery_codes.internal.auth import RecoveryCodes
from django.contrib.auth import get_user
from django.db import connection
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from deadletters.audit.log import MAX_DENIALS
from deadletters.models import OperatorAction
from deadletters.standalone.config_file import get_sign_in_rules
from tests.support.access_table import ACCESS_RULES
from tests.support.api import APIClient
from tests.support.factories import PASSWORD, create_user
from tests.support.html import HTMX, get_text, select
from tests.support.sign_in import enable_totp, get_totp_code, log_in, submit_code
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

actions = OperatorAction.objects.order_by("id").values_list("action", flat=True)


def has_access(client, url="/runs/"):
    return client.get(url).status_code == 200


def enrol(client):
    """Set up an authenticator app through the pages, and return the page with the recovery codes."""
    url = reverse("mfa_activate_totp")
    response = client.post(f"{reverse('account_reauthenticate')}?next={url}", {"password": PASSWORD}, follow=True)
    return client.post(url, {"code": get_totp_code(get_text(response, "#setup-key"))}, follow=True)


def confirm_with_code(client):
    client.post(reverse("mfa_reauthenticate"), {"code": get_totp_code()})


def test_turning_on_a_second_factor_ends_other_sessions(page, signed_in, operator, viewer):
    other, copy, bystander = signed_in(operator), Client(), signed_in(viewer)
    other.post(reverse("account_reauthenticate"), {"password": PASSWORD})
    copy.cookies["sessionid"] = page.cookies["sessionid"].value

    assert select(enrol(page), ".recovery-codes code")

    assert not has_access(other, reverse("mfa_view_recovery_codes"))
    assert [has_access(client) for client in (page, other, copy, bystander)] == [True, False, False, True]


@pytest.mark.sweep
@pytest.mark.parametrize("change", ["mfa_deactivate_totp", "mfa_generate_recovery_codes", "admin", "script"])
def test_other_changes_end_sessions_and_unfinished_sign_ins(signed_in, admin_client, operator, change):
    enable_totp(operator)
    RecoveryCodes.activate(operator)
    current, other, unfinished = signed_in(operator), signed_in(operator), Client()
    log_in(unfinished)
    app = Authenticator.objects.get(type="totp")

    if change == "admin":
        admin_client.post(f"/admin/mfa/authenticator/{app.pk}/delete/", {"post": "yes"})
    elif change == "script":
        app.delete()
    else:
        confirm_with_code(current)
        current.post(reverse(change))

    assert has_access(current) == change.startswith("mfa")
    assert not has_access(other)
    assert Authenticator.objects.count() == (2 if change == "mfa_generate_recovery_codes" else 0)
    if not Authenticator.objects.exists():
        enable_totp(operator)
    with time_machine.travel(timezone.now() + timedelta(minutes=2)):
        assert not submit_code(unfinished, get_totp_code())
    with time_machine.travel(timezone.now() + timedelta(minutes=4)):
        assert log_in(unfinished) or submit_code(unfinished, get_totp_code())


def test_session_does_not_return_when_the_factor_is_removed_again(page, operator):
    enable_totp(operator)
    Authenticator.objects.all().delete()

    assert not has_access(page)


def test_using_a_code_ends_no_session(client, signed_in, operator):
    enable_totp(operator)
    code = RecoveryCodes.activate(operator).get_unused_codes()[0]
    other = signed_in(operator)

    assert log_in(client) or submit_code(client, code)
    assert has_access(client)
    assert has_access(other)


def test_password_alone_neither_reads_nor_changes_the_factors(signed_in, operator):
    enable_totp(operator)
    code = RecoveryCodes.activate(operator).get_unused_codes()[0]
    client = signed_in(operator)

    client.post(reverse("account_reauthenticate"), {"password": PASSWORD})

    for name in ("mfa_deactivate_totp", "mfa_generate_recovery_codes"):
        assert client.post(reverse(name)).url.startswith(reverse("mfa_reauthenticate"))
    for name in ("mfa_view_recovery_codes", "mfa_download_recovery_codes"):
        assert client.get(reverse(name)).url.startswith(reverse("mfa_reauthenticate"))
    confirm_with_code(client)
    assert code in client.get(reverse("mfa_view_recovery_codes")).text


def test_user_with_a_second_factor_can_be_deleted(admin_client, operator):
    enable_totp(operator)

    assert admin_client.post(f"/admin/auth/user/{operator.pk}/delete/", {"post": "yes"}).status_code == 302
    connection.check_constraints()


@pytest.mark.slow
@pytest.mark.essential
def test_required_factor_closes_every_route_until_it_is_set_up(admin_client, admin_user, settings):
    admin_user.set_password(PASSWORD)
    admin_user.save()
    admin_client.force_login(admin_user)
    urls = [*map(get_url, ACCESS_RULES), "/admin/", "/admin/auth/user/", "/metrics", reverse("password_change")]
    settings.REQUIRE_SECOND_FACTOR = True

    for url in urls:
        assert admin_client.get(url).url == admin_client.post(url).url == reverse("mfa_index"), url
        assert admin_client.get(url, headers=HTMX)["HX-Redirect"] == reverse("mfa_index"), url
    assert not select(admin_client.get(reverse("mfa_index")), "[hx-get]")  # A poll would leave the page.

    enrol(admin_client)
    assert has_access(admin_client, "/admin/")


def test_recovery_codes_without_an_app_are_not_a_second_factor(client, operator, settings):
    settings.REQUIRE_SECOND_FACTOR = True
    old_code = RecoveryCodes.activate(operator).get_unused_codes()[0]

    assert log_in(client)
    assert not has_access(client)
    assert old_code not in enrol(client).text
    assert has_access(client)


def test_required_factor_cannot_be_removed(signed_in, admin_user, settings):
    settings.REQUIRE_SECOND_FACTOR = True
    enable_totp(admin_user)
    client, key = signed_in(admin_user), Authenticator.objects.get().pk
    confirm_with_code(client)

    client.post(reverse("mfa_deactivate_totp"))
    client.post(f"/admin/mfa/authenticator/{key}/delete/", {"post": "yes"})
    client.post("/admin/mfa/authenticator/", {"action": "delete_selected", "_selected_action": key, "post": "yes"})

    assert Authenticator.objects.exists()


def test_tokens_and_users_without_a_password_need_no_second_factor(signed_in, operator, settings):
    settings.REQUIRE_SECOND_FACTOR = True
    operator.set_unusable_password()
    operator.save()

    assert has_access(signed_in(operator))
    assert APIClient("Viewers").get("runs/").status_code == 200


@pytest.mark.parametrize(
    ("method", "headers", "is_activity"),
    [("get", {}, True), ("post", HTMX, True), ("get", {**HTMX, "X-User-Activity": "true"}, True), ("get", HTMX, False)],
)
@pytest.mark.usefixtures("operator")
def test_only_the_user_keeps_a_session_from_ending(client, settings, method, headers, is_activity):
    settings.IDLE_MINUTES = 10
    log_in(client)
    start = timezone.now()

    with time_machine.travel(start + timedelta(minutes=9)):
        getattr(client, method)("/runs/", headers=headers)
    with time_machine.travel(start + timedelta(minutes=11)):
        response = client.get("/runs/", headers=HTMX)
        assert response.get("HX-Redirect", "").startswith(reverse("login")) != is_activity
    with time_machine.travel(start + timedelta(minutes=20)):
        assert not has_access(client)


def test_idle_time_applies_to_existing_sessions_and_the_admin(admin_client, settings):
    settings.IDLE_MINUTES = 10
    admin_client.get("/runs/", headers=HTMX)

    with time_machine.travel(timezone.now() + timedelta(minutes=11)):
        assert not has_access(admin_client, "/admin/")
        assert not get_user(admin_client).is_authenticated


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_sign_in_events_are_audited_with_the_address(client):
    create_user("olga", "Operators")
    log_in(client, username="hunter2")
    log_in(client, "wrong")
    log_in(client)
    enrol(client)
    client.post(reverse("mfa_reauthenticate"), {"code": "wrong"})
    client.post(reverse("mfa_generate_recovery_codes"))
    client.post(reverse("mfa_deactivate_totp"))
    new_password = f"{PASSWORD} again"
    client.post(
        reverse("password_change"),
        {"old_password": PASSWORD, "new_password1": new_password, "new_password2": new_password},
    )

    assert list(actions.all()) == [
        *("account_sign_in_failed", "account_sign_in_failed", "account_sign_in", "account_factor_added"),
        *("account_sign_in_code_failed", "account_codes_replaced", "account_factor_removed", "user_password_changed"),
    ]
    assert set(OperatorAction.objects.values_list("actor", "ip_address")) == {("", "127.0.0.1"), ("olga", "127.0.0.1")}


def test_failed_sign_ins_cannot_fill_the_log(client):
    OperatorAction.objects.bulk_create(OperatorAction(action="account_sign_in_failed") for _ in range(MAX_DENIALS))

    log_in(client, username="guess")

    assert actions.count() == MAX_DENIALS


def test_environment_overrides_the_file(monkeypatch):
    table = {"require_second_factor": True, "idle_minutes": 30}
    assert (get_sign_in_rules({}), get_sign_in_rules(table)) == ((False, 0), (True, 30))

    monkeypatch.setenv("DEADLETTERS_REQUIRE_SECOND_FACTOR", "off")
    monkeypatch.setenv("DEADLETTERS_IDLE_MINUTES", "5")
    assert get_sign_in_rules(table) == (False, 5)


@pytest.mark.parametrize(
    "table", [True, {"idle": 5}, {"require_second_factor": "no"}, {"idle_minutes": -1}, {"idle_minutes": True}]
)
def test_invalid_rules_stop_the_start(table):
    with pytest.raises(SystemExit, match="DEADLETTERS_CONFIG"):
        get_sign_in_rules(table)


@pytest.mark.parametrize(
    ("url", "images"),
    [
        ("/letters/", "'self'"),
        ("/admin/", "'self'"),
        ("/accounts/password_change/", "'self'"),
        ("/nowhere", "'self'"),
        ("/accounts/2fa/totp/activate/", "'self' data:"),
    ],
)
def test_only_the_page_with_the_qr_code_allows_data_urls(admin_client, url, images):
    admin_client.post(reverse("account_reauthenticate"), {"password": "password"})

    response = admin_client.get(url)

    assert response.status_code == (404 if url == "/nowhere" else 200)
    assert set(response["Content-Security-Policy"].split("; ")) == {
        *(f"{name} 'none'" for name in ("default-src", "base-uri", "frame-ancestors")),
        *(f"{name} 'self'" for name in ("script-src", "style-src", "font-src", "connect-src", "form-action")),
        f"img-src {images}",
    }
    assert "Content-Security-Policy-Report-Only" not in response
    assert b"nonce=" not in response.content


@pytest.mark.parametrize("change", ["password", "second factor"])
def test_poll_that_was_sent_with_the_old_session_does_not_end_the_new_one(page, change):
    late = Client()
    late.cookies["sessionid"] = page.cookies["sessionid"].value
    if change == "password":
        data = {"old_password": PASSWORD, **dict.fromkeys(["new_password1", "new_password2"], token_hex(12))}
        assert page.post(reverse("password_change"), data).status_code == 302
    else:
        enrol(page)

    response = late.get(get_url("health_notice"), headers=HTMX)
    page.cookies.update(response.cookies)  # The browser receives this response last.

    assert has_access(page)
    assert response["HX-Redirect"].startswith(reverse("login"))
    assert not has_access(late)
    assert late.cookies["sessionid"].value == ""


def test_fragment_that_saves_the_session_does_not_send_its_key_again(page, settings):
    """The response could arrive after the key has been replaced."""
    settings.IDLE_MINUTES = 10

    response = page.get(get_url("health_notice"), headers=HTMX | {"X-User-Activity": "true"})

    assert response.wsgi_request.session.modified
    assert "sessionid" not in response.cookies


def test_fragment_delivers_the_new_session_key_after_the_secret_key_was_rotated(page, settings):
    old_key = page.cookies["sessionid"].value
    settings.SECRET_KEY_FALLBACKS = [settings.SECRET_KEY]
    settings.SECRET_KEY = token_hex(32)

    page.get(get_url("health_notice"), headers=HTMX)

    assert page.cookies["sessionid"].value != old_key
    assert has_access(page)
