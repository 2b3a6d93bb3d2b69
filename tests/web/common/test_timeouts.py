"""Requests finish while a table is locked, and failed requests write nothing."""

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.db import OperationalError, connection
from django.urls import include, path

from deadletters.models import DeadLetter, Note, OperatorAction
from deadletters.web.common.http import stream_with_timeout
from queues.models import SourcePause
from queues.routers import list_app_labels
from tests.support.access_table import ACCESS_RULES
from tests.support.html import HTMX, get_links, select
from tests.support.locking import lock_table
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db(transaction=True)


def failing_host_view(request):
    User.objects.create(username="half-written")
    raise RuntimeError


urlpatterns = [path("host", failing_host_view), path("", include("deadletters.urls"))]


@pytest.fixture(autouse=True)
def _short_timeout(settings):
    settings.DEADLETTERS = {"PAGE_TIMEOUT_SECONDS": 0.2}


@pytest.mark.urls(__name__)
def test_atomic_requests_roll_back_a_host_view(client, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)

    with pytest.raises(RuntimeError):
        client.post("/host")

    assert not User.objects.exists()


@pytest.mark.sweep
@pytest.mark.parametrize("table", ["wh_dead_letters", "django_session", "auth_user"])
def test_timeout_is_503_with_retry_link(admin_client, table):
    url = get_url("letter_detail") + "?in=status%3Dopen"

    with lock_table(table):
        response, fragment = admin_client.get(url), admin_client.get(url, headers=HTMX)

    assert (response.status_code, fragment.status_code) == (503, 503)
    assert response["Retry-After"]
    assert get_links(response, "main a") == [url]
    assert fragment["Content-Type"].startswith("text/plain")


def test_timed_out_action_writes_nothing(admin_client):
    url = get_url("letter_add_note")

    with lock_table(OperatorAction._meta.db_table):
        assert admin_client.post(url, {"text": "note"}).status_code == 503

    assert not Note.objects.exists()


def test_streamed_chunk_times_out():
    chunks = stream_with_timeout(DeadLetter.objects.count() for _ in range(2))
    assert next(chunks) == 0

    with lock_table("wh_dead_letters"), pytest.raises(OperationalError):
        next(chunks)


def test_locked_queue_can_be_paused(admin_client, settings):
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.1}

    with lock_table("wh_inbox"):
        response = admin_client.post(get_url("pause_create"), {"scope": "inbox"}, follow=True)

    assert response.status_code == 200
    assert select(response, ".section-error")
    assert SourcePause.objects.exists()


@pytest.mark.slow
def test_every_url_responds_while_all_tables_are_locked(admin_client, settings):
    settings.DEADLETTERS = {"PAGE_TIMEOUT_SECONDS": 0.1, "SECTION_TIMEOUT_SECONDS": 0.02}
    urls = {name: get_url(name) for name in ACCESS_RULES}
    models = [model for app in list_app_labels() for model in apps.get_app_config(app).get_models()]

    with lock_table(", ".join(model._meta.db_table for model in models)):
        for name, rule in ACCESS_RULES.items():
            for method in {"get", "post"}.intersection(rule.methods):
                response = getattr(admin_client, method)(urls[name], headers=HTMX)
                assert response.status_code in (200, 204, 302, 400, 404, 409, 422, 503), name
