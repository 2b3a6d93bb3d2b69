"""Every POST endpoint writes an audit entry in the same transaction as its change.

A new endpoint needs an entry in `tests.support.action_requests.REQUEST_BUILDERS`.
"""

import pytest
from django.db import connection
from django.urls import reverse

from deadletters import urls
from deadletters.models import OperatorAction
from queues.workers import wakeups
from tests.support.action_requests import DOWNLOADS, EXPORTS, REQUEST_BUILDERS, prepare_request
from tests.support.changes import table_checksums
from tests.support.factories import create_letter, create_user
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

CONFIRMATIONS = {"bulk_confirm", "message_bulk_confirm"}
"""Endpoints that accept POST only because the selection can be too long for a URL."""


@pytest.fixture(autouse=True)
def disable_wakeups(monkeypatch):
    monkeypatch.setattr(wakeups, "send", lambda wakeup: None)


@pytest.fixture
def root(signed_in):
    return signed_in(create_user("root", is_superuser=True))


ENTRY_COUNTS = {
    "bulk_apply": 2,
    "message_bulk_apply": 2,
    "subject_erase": 3,
    "letter_add_note": 2,
    "subject_add_note": 2,
}
"""A bulk action writes a summary entry in addition to one per letter. A note writes another for its hold."""


def get_allowed_methods(page, pattern):
    """Return the Allow header from the endpoint's response to an unsupported method."""
    if pattern.name in ("healthz", "readyz", *EXPORTS):
        return ""
    return page.put(get_url(pattern.name)).headers.get("Allow", "")


def test_every_post_endpoint_is_covered(root):
    posts = {pattern.name for pattern in urls.urlpatterns if "POST" in get_allowed_methods(root, pattern)}
    assert posts == set(REQUEST_BUILDERS) | CONFIRMATIONS


@pytest.mark.sweep
@pytest.mark.parametrize("name", REQUEST_BUILDERS)
def test_action_is_audited_with_its_user(root, name):
    (url, data), before = prepare_request(root, name)
    checksums = table_checksums()

    response = root.post(url, data)
    expected_status = 200 if name in DOWNLOADS else 302
    assert response.status_code == expected_status, response.content.decode()[-3_000:]
    assert OperatorAction.objects.count() == before + ENTRY_COUNTS.get(name, 1)
    assert OperatorAction.objects.latest("id").actor == "root"
    assert name in (*DOWNLOADS, "letter_recover") or table_checksums() != checksums


@pytest.mark.sweep
@pytest.mark.parametrize("name", REQUEST_BUILDERS)
def test_action_rolls_back_if_audit_fails(root, name):
    (url, data), _ = prepare_request(root, name)
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE FUNCTION no_audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no audit'; END $$;"
            "CREATE TRIGGER no_audit BEFORE INSERT ON deadletters_operator_actions"
            " FOR EACH ROW EXECUTE FUNCTION no_audit()"
        )
    root.raise_request_exception = False
    checksums = table_checksums()

    assert root.post(url, data).status_code == 500
    assert table_checksums() == checksums


@pytest.mark.parametrize("name", EXPORTS)
def test_export_is_audited(root, name):
    letter = create_letter()
    args = {"letter_list_export": ["csv"], "audit_export": ["csv"], "affected_export": []}.get(name, [letter.pk])

    response = root.get(reverse(f"deadletters:{name}", args=args))
    assert response.status_code == 200
    assert OperatorAction.objects.get().actor == "root"
