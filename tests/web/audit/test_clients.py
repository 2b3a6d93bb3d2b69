"""Entries record the client's address and token. Only auditors see those of others, and the entries about accounts."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.contrib.auth.models import Permission
from django.db import connection
from django.test import Client, RequestFactory
from django.utils import timezone

from deadletters.audit import log
from deadletters.audit.action_texts import ACTIONS
from deadletters.base.display import visits
from deadletters.base.requests import get_client_address
from deadletters.models import LegalHold, OperatorAction
from tests.support import shell
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.factories import PASSWORD, create_letter, create_user
from tests.support.html import HTMX
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

PEER = "192.0.2.1"
ACCOUNT_WORDS = ("user", "auth", "account", "token", "limit", "denied", "rotate", "revoke")


@pytest.mark.parametrize(
    ("proxies", "header", "expected"),
    [
        (0, "203.0.113.9", PEER),
        (1, "198.51.100.6, 203.0.113.9", "203.0.113.9"),
        (2, "forged,203.0.113.9:443, 10.0.0.1", "203.0.113.9"),
        (1, "[2001:DB8::1]:443", "2001:db8::1"),
        (1, "::ffff:203.0.113.9", "203.0.113.9"),
        (1, "fe80::1%<b>\x00", "fe80::1"),
        (2, "203.0.113.9", PEER),
        *((1, header, PEER) for header in ("", "203.0.113.9,", "unknown", "\x00", "\xff", "10.0.0.0/8", "9" * 9_000)),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_address_comes_from_the_trusted_proxy(client, settings, proxies, header, expected):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "PROXY_COUNT": proxies}

    client.post("/accounts/login/", {"login": "x", "password": "x"}, REMOTE_ADDR=PEER, HTTP_X_FORWARDED_FOR=header)

    assert OperatorAction.objects.get().ip_address == expected


def test_client_on_a_unix_socket_has_no_address(client, operator):
    client.post("/accounts/login/", {"login": "olga", "password": PASSWORD}, REMOTE_ADDR="")

    assert get_client_address(RequestFactory().get("/", REMOTE_ADDR="")) is None
    assert list(OperatorAction.objects.values_list("action", "ip_address")) == [("account_sign_in", None)]


def test_each_interface_records_its_own_client_without_a_middleware(settings, admin_client, operator):
    settings.MIDDLEWARE = [
        name for name in settings.MIDDLEWARE if not name.startswith("deadletters.") or "Session" in name
    ]
    letter = create_letter()
    secret = shell.run("tokens", "create", "olga", "--name", "deploy").out.strip()
    (token,) = shell.parse_json_lines(shell.run("tokens", "list", "--json"))
    api = Client(headers={"Authorization": f"Bearer {secret}"}, REMOTE_ADDR="192.0.2.3")

    api.post(f"/api/v1/letters/{letter.pk}/notes/", {"text": "x"}, "application/json")
    api.post("/api/v1/receipts/")
    admin_client.post(get_url("letter_add_note"), {"text": "x", "note_only": "on"}, REMOTE_ADDR="192.0.2.1")
    hold = {"dead_letter_id": letter.pk, "reason": "x"}
    admin_client.post(admin_url(LegalHold, "add"), hold, REMOTE_ADDR="192.0.2.2")
    shell.run("tokens", "revoke", token["id"])

    assert list(
        OperatorAction.objects.order_by("id").values_list("action", "ip_address", "token_id", "token_name")
    ) == [
        ("token_create", None, "", ""),
        ("note", "192.0.2.3", token["id"], "deploy"),
        ("denied", "192.0.2.3", token["id"], "deploy"),
        ("note", "192.0.2.1", "", ""),
        ("legal_hold_added", "192.0.2.2", "", ""),
        ("token_revoke", None, "", ""),
    ]


@pytest.mark.django_db(transaction=True)
def test_address_does_not_leak_to_another_thread_or_past_an_error():
    def record():
        try:
            return log.record(actor=log.Actor(name="ann"), action="pause").ip_address
        finally:
            connection.close()

    with pytest.raises(ZeroDivisionError), log.attribute_to(RequestFactory().get("/")), ThreadPoolExecutor() as pool:
        1 / bool(pool.submit(record).result())
    assert record() is None


@pytest.mark.sweep
@pytest.mark.parametrize("role", ["Viewers", "Operators", "Leads"])
@pytest.mark.essential
def test_only_auditors_see_accounts_and_the_clients_of_others(signed_in, role):
    api = APIClient(role)
    for code in ACTIONS:
        if any(word in code for word in ACCOUNT_WORDS):
            log.record(actor=log.Actor(name="mallory"), action=code, reason="mallory", after={"name": "mallory"})
    OperatorAction.objects.create(actor="ann", action="pause", ip_address=PEER, token_id="id-7", token_name="cron-7")
    OperatorAction.objects.create(actor="me", actor_id=api.user.pk, action="pause", ip_address="192.0.2.99")
    client = signed_in(api.user)
    session = client.session
    session[visits.PREVIOUS_VISIT] = (timezone.now() - timedelta(hours=1)).isoformat()
    session.save()

    for response in (client.get("/audit/?size=100"), client.get("/audit/export.csv"), api.get("audit/", size=100)):
        content = response.getvalue().decode()
        assert "192.0.2.99" in content
        for text in ("mallory", "token_create", PEER, "id-7", "cron-7"):
            assert (text in content) == (role == "Leads"), text
    assert ("mallory" in client.get("/overview/activity", headers=HTMX).text) == (role == "Leads")
    for query in ({"actor": "mallory"}, {"action": "user_added"}, {"q": "mallory"}):
        total = client.get("/audit/", query).context["page"].total
        assert bool(total) == bool(api.get("audit/", **query).json()["results"]) == (role == "Leads"), query


def test_export_by_an_auditor_is_hidden_too(signed_in, page):
    auditor = create_user("audra", "Viewers")
    auditor.user_permissions.add(Permission.objects.get(codename="audit_accounts"))

    signed_in(auditor).get("/audit/export.csv", {"actor": "mallory"})

    assert "mallory" not in page.get("/audit/").text
