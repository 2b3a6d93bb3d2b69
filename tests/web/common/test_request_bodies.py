"""Every endpoint refuses a body that it cannot read. `tests/system/test_request_bodies.py` uses real servers."""

import pytest
from django.urls import reverse

from deadletters.models import DeadLetter, RecoveryRun
from tests.support import urls
from tests.support.access_table import ACCESS_RULES, API_RULES
from tests.support.admin_rows import admin_url
from tests.support.api import APIClient
from tests.support.changes import table_checksums
from tests.support.factories import create_letter, create_run

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("woken")]

CHUNKED = {"HTTP_TRANSFER_ENCODING": "chunked"}


@pytest.mark.parametrize(
    ("environ", "status"),
    [
        ({**CHUNKED, "CONTENT_LENGTH": ""}, 411),
        ({"SERVER_PROTOCOL": "HTTP/2", "CONTENT_LENGTH": ""}, 411),
        ({"CONTENT_TYPE": "text/plain"}, 415),
        ({"HTTP_CONTENT_ENCODING": "br"}, 415),
        ({"CONTENT_LENGTH": "-1"}, 400),
    ],
)
def test_every_endpoint_refuses_an_unreadable_body(admin_client, admin_user, environ, status):
    api = APIClient(None)
    api.user.is_superuser = True
    api.user.save()
    pages = [urls.get_url(name) for name, rule in ACCESS_RULES.items() if "post" in rule.methods]
    pages.append(admin_url(DeadLetter, "change", urls.letter().pk))
    requests = [(admin_client, "POST", url, "a=1", "application/x-www-form-urlencoded") for url in pages]
    for name, methods in API_RULES.items():
        args = [] if name in ("run_list", "subject_notes", "receipts") else [urls.letter().pk]
        for method in methods.keys() - {"GET"}:
            requests.append(
                (api.client, method, reverse(f"deadletters_api:{name}", args=args), "{}", "application/json")
            )
    before = table_checksums()

    for client, *request in requests:
        assert client.generic(*request, **environ).status_code == status, request
    assert table_checksums() == before


def test_body_that_a_proxy_has_dechunked_is_read():
    url = f"/api/v1/runs/{create_run([create_letter()]).pk}/start/"
    body = {"plan": {"starts_at": "2099-01-01T00:00Z"}}

    assert APIClient("Operators").client.post(url, body, "application/json", **CHUNKED).status_code == 200
    assert RecoveryRun.objects.get().starts_at.year == 2099
