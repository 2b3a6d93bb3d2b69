"""No response contains what the user may not view, whatever other permissions the user has and whatever they send."""

from uuid import uuid4

import pytest
from django.contrib.auth.models import Permission
from django.db import transaction
from django.urls import reverse

from deadletters.base.permissions import AUDIT_ACCOUNTS, PURGE, RECOVER, REPORT, TRIAGE
from deadletters.contrib.api.urls import endpoints
from deadletters.models import DeadLetter, SourceLimit
from tests.support.access_table import ACCESS_RULES, WORKER_API_RULES
from tests.support.action_requests import REQUEST_BUILDERS, prepare_request
from tests.support.admin_rows import ADMIN_MODELS, admin_url, create_admin_rows
from tests.support.api import ROOT, APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_user
from tests.support.html import HTMX
from tests.support.urls import PARAM_FACTORIES, SECRET, get_url

pytestmark = [pytest.mark.essential, pytest.mark.django_db]

INVALID = {"text": "", "reason": "\x00", "row_version": "x"}


def grant_in_turn(user, names):
    """Give the user every permission that is not for viewing, and then each of the named ones alone."""
    others = Permission.objects.exclude(codename__startswith="view_")
    for granted in [others, *([each] for each in others.filter(codename__in=[name.split(".")[-1] for name in names]))]:
        user.user_permissions.set(granted)
        yield


@pytest.mark.slow
@pytest.mark.usefixtures("woken")
def test_pages(admin_client, signed_in, stranger):
    client = signed_in(stranger)
    for name, rule in ACCESS_RULES.items():
        with transaction.atomic():
            url, data = prepare_request(admin_client, name)[0] if name in REQUEST_BUILDERS else (get_url(name), {})
            before = table_checksums()
            for _ in grant_in_turn(stranger, rule.permissions):
                responses = [client.get(url)]
                if "post" in rule.methods:
                    responses += [client.post(url, data), client.post(url, INVALID, headers=HTMX)]
                for response in responses:
                    assert response.status_code == 403, name
                    assert not any(text in response.text for text in (SECRET, "no such order")), name
            assert table_checksums() == before, name
            transaction.set_rollback(True)


@pytest.mark.slow
def test_api():
    api = APIClient(None)
    operations = [
        (
            method,
            reverse(f"deadletters_api:{url.name}", args=[PARAM_FACTORIES[key]() for key in url.pattern.converters]),
        )
        for url in endpoints
        if url.name not in (*WORKER_API_RULES, "source_letters", "receipts")  # These only take reports.
        for method in url.callback.cls().allowed_methods
    ]

    for _ in grant_in_turn(api.user, [TRIAGE, RECOVER, PURGE, REPORT, AUDIT_ACCOUNTS]):
        for method, url in operations:
            for body in ({}, {"text": "x"}, INVALID, "{"):
                response = api.request(method, url.removeprefix(ROOT), body)
                assert (response.status_code, SECRET in response.text) == (403, False), (method, url)


@pytest.mark.slow
def test_admin(signed_in):
    user, rows = create_user("sam", is_staff=True), create_admin_rows()
    client = signed_in(user)
    for model in ADMIN_MODELS:
        urls = [admin_url(model, page) for page in ("changelist", "add")]
        urls += [admin_url(model, page, rows[model]) for page in ("change", "delete", "history")]
        urls.append(admin_url(model, "change", uuid4()))  # The response does not say whether a row exists.
        own = [f"{action}_{model._meta.model_name}" for action in ("add", "change", "delete")]
        for _ in grant_in_turn(user, {DeadLetter: [TRIAGE], SourceLimit: ["change_group"]}.get(model, own)):
            for url in urls:
                assert client.get(url).status_code == client.post(url, {"post": "yes"}).status_code == 403, url
