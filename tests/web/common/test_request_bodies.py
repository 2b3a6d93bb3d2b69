"""Every endpoint refuses a body that it cannot read. `tests/system/test_request_bodies.py` uses real servers."""

import pytest
from django.test import Client
from django.urls import reverse

from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus
from tests.support import urls
from tests.support.access_table import ACCESS_RULES, API_RULES
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_letter, create_run
from tests.support.html import get_form_data

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

CHUNKED = {"HTTP_TRANSFER_ENCODING": "chunked"}
MULTIPART = {"CONTENT_TYPE": "multipart/form-data; boundary=b"}


def form_reading_middleware(get_response):
    def middleware(request):
        request.POST.get("language")
        return get_response(request)

    return middleware


@pytest.mark.slow
@pytest.mark.parametrize(
    ("environ", "status"),
    [
        ({**CHUNKED, "CONTENT_LENGTH": ""}, 411),
        ({"SERVER_PROTOCOL": "HTTP/2", "CONTENT_LENGTH": ""}, 411),
        ({"CONTENT_TYPE": "text/plain"}, 415),
        ({"HTTP_CONTENT_ENCODING": "br"}, 415),
        ({"CONTENT_LENGTH": "-1"}, 400),
        (MULTIPART, 415),
    ],
)
@pytest.mark.parametrize("has_middleware", [False, True])
def test_every_endpoint_refuses_an_unreadable_body(settings, admin_client, environ, status, has_middleware):
    if has_middleware:
        settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.form_reading_middleware"]
    api = APIClient(None)
    api.user.is_superuser = True
    api.user.save()
    pages = [urls.get_url(name) for name, rule in ACCESS_RULES.items() if "post" in rule.methods]
    pages.append(admin_url(DeadLetter, "change", urls.letter().pk))
    requests = [(admin_client, "POST", url, "a=1", "application/x-www-form-urlencoded") for url in pages]
    for name, methods in API_RULES.items():
        has_id = name not in ("run_list", "receipts") and not name.startswith(("subject_", "recovery_", "queue_"))
        args = [urls.letter().pk] if has_id else []
        for method in methods.keys() - {"GET"}:
            requests.append(
                (api.client, method, reverse(f"deadletters_api:{name}", args=args), "{}", "application/json")
            )
    before = table_checksums()

    for client, *request in requests:
        is_inspected = environ is MULTIPART and client is admin_client and not has_middleware
        assert client.generic(*request, **environ).status_code == (400 if is_inspected else status), request
    assert table_checksums() == before


def test_body_that_a_proxy_has_dechunked_is_read():
    url = f"/api/v1/runs/{create_run([create_letter()]).pk}/start/"
    body = {"plan": {"starts_at": "2099-01-01T00:00Z"}}

    assert APIClient("Operators").client.post(url, body, "application/json", **CHUNKED).status_code == 200
    assert RecoveryRun.objects.get().starts_at.year == 2099


def test_urlencoded_form_that_a_middleware_has_read_is_accepted(settings, admin_client):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.form_reading_middleware"]
    url = urls.get_url("letter_recover", create_letter())

    admin_client.post(url, "csrfmiddlewaretoken=x", "application/x-www-form-urlencoded")

    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERING


def test_admin_accepts_a_multipart_form_only_with_a_csrf_token(admin_user):
    client = Client(enforce_csrf_checks=True)
    client.force_login(admin_user)
    url = admin_url(DeadLetter, "change", create_letter().pk)
    data = {**get_form_data(client.get(url), "#deadletter_form"), "owner": "vera"}

    assert client.post(url, {**data, "csrfmiddlewaretoken": ""}).status_code == 403
    assert client.post(url, {**data, "csrfmiddlewaretoken": client.cookies["csrftoken"].value}).status_code == 302
    assert DeadLetter.objects.get().owner == "vera"
