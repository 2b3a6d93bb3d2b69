"""Once a later release has migrated the database, our URLs answer 503 and write nothing, and the host's pages work."""

import logging
import re
from datetime import timedelta
from uuid import uuid4

import pytest
from django.conf import settings as project_settings
from django.contrib import admin
from django.contrib.auth.admin import UserAdmin
from django.contrib.auth.models import Group, Permission, User
from django.db import ProgrammingError, connection, transaction
from django.http import HttpResponse
from django.template.response import TemplateResponse
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import URLResolver, get_resolver, include, path
from knox.models import AuthToken

from deadletters.admin import register_models
from deadletters.admin_mixins import FailuresMixin
from deadletters.models import SourceLimit
from deadletters.shortcuts import get_subject_url
from queues import schema, upgrading
from queues.admin.base import ReadOnlyAdmin
from queues.db import execute, fetch_value
from queues.models import InboxMessage
from tests.support.admin_rows import ADMIN_MODELS
from tests.support.api import APIClient
from tests.support.factories import create_letter, create_user
from tests.support.html import HTMX, get_text, select
from tests.support.locking import open_connection
from tests.support.newer_schema import migrate_to_next_release, rename_tables, reverse_next_release
from tests.support.protocol import RemoteWorker
from tests.support.urls import get_patterns, get_url

pytestmark = [pytest.mark.django_db, pytest.mark.urls(__name__)]


class CustomerAdmin(FailuresMixin, UserAdmin):
    subject_type = "customer"


class ExtendedAdmin(ReadOnlyAdmin):
    """A host project's subclass with a URL of its own, whose query runs only while the response is rendered."""

    def get_urls(self):
        return [path("report/", self.admin_site.admin_view(self.report)), *super().get_urls()]

    def report(self, request):
        return TemplateResponse(request, self, {})

    def render(self, context, request):
        with transaction.atomic():
            return str(InboxMessage.objects.count())


site = admin.AdminSite(name="office")
site.register(User, CustomerAdmin)
site.register(InboxMessage, ExtendedAdmin)
register_models(site)

urlpatterns = [
    path("office/", site.urls),
    path("orders/42/", lambda request: HttpResponse(get_subject_url("order", 42))),
    path("api/v1/", include("deadletters.contrib.api.urls")),
    path("", include("deadletters.urls")),
]
STANDALONE_MIDDLEWARE = list(project_settings.MIDDLEWARE)
ADMIN_PREFIXES = tuple(f"/office/{model._meta.app_label}/{model._meta.model_name}/" for model in ADMIN_MODELS)


@pytest.fixture(autouse=True, params=[False, True], ids=["autocommit", "atomic_requests"])
def _host_project(request, settings, monkeypatch):
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", request.param)
    settings.MIDDLEWARE = [name for name in STANDALONE_MIDDLEWARE if name.startswith("django.")]
    settings.MIDDLEWARE.insert(0, "django.contrib.sessions.middleware.SessionMiddleware")
    settings.AUTHENTICATION_BACKENDS = ["django.contrib.auth.backends.ModelBackend"]


def list_urls(patterns, prefix="/"):
    """Yield a URL for each pattern that is not a regular expression."""
    for pattern in patterns:
        route = prefix + str(pattern.pattern)
        if isinstance(pattern, URLResolver):
            yield from list_urls(pattern.url_patterns, route)
        elif "^" not in route and "(" not in route:
            yield re.sub(r"<(uuid:)?[^>]+>", lambda parameter: str(uuid4() if parameter[1] else 1), route)


def list_our_urls():
    urls = [url for url in list_urls(get_resolver().url_patterns) if url.startswith(("/api/", *ADMIN_PREFIXES))]
    return [*urls, "/api/v1/unknown/", *(get_url(name) for name in get_patterns() if name not in ("healthz", "readyz"))]


def is_upgrade_response(response):
    return response.status_code == 503 and "Retry-After" in response and "upgrade" in response.text


def create_client(visitor):
    if visitor == "worker":
        return Client(headers={"Authorization": f"Bearer {RemoteWorker().token}"})
    if visitor == "anonymous":
        return Client(headers=HTMX)
    api = APIClient("Leads" if visitor == "lead" else None)
    User.objects.filter(pk=api.user.pk).update(is_staff=True)
    AuthToken.objects.create(api.user, expiry=timedelta(days=-1))  # knox would delete it.
    client = Client(headers={"Authorization": f"Bearer {api.token}", "Idempotency-Key": "1"})
    client.force_login(api.user)
    return client


@pytest.mark.slow
@pytest.mark.parametrize("visitor", ["lead", "stranger", "worker", "anonymous"])
def test_every_url_answers_503_and_writes_nothing(visitor):
    client, urls = create_client(visitor), list_our_urls()
    migrate_to_next_release()

    with CaptureQueriesContext(connection) as queries:
        responses = {("GET", url): client.get(url) for url in urls}
        responses |= {("POST", url): client.post(url, {"text": "note"}) for url in urls if url != "/metrics"}

    assert len(responses) > 400
    assert [request for request, response in responses.items() if not is_upgrade_response(response)] == []
    is_harmless = re.compile(
        r"\s*(SELECT|SAVEPOINT|RELEASE|ROLLBACK)(?!.*\b(deadletters|queues)_\w+\()", re.DOTALL
    ).match
    assert [query["sql"] for query in queries if not is_harmless(query["sql"])] == []


SAMPLE_URLS = [
    "/letters/",
    "/metrics",
    "/api/v1/letters/",
    "/office/deadletters/deadletter/",
    "/office/queues/inboxmessage/report/",
]


def test_urls_work_again_after_the_migration_is_reversed():
    client = create_client("lead")
    migrate_to_next_release()
    assert all(is_upgrade_response(client.get(url)) for url in SAMPLE_URLS)

    reverse_next_release()

    assert [client.get(url).status_code for url in SAMPLE_URLS] == [200] * len(SAMPLE_URLS)


def test_503_is_not_logged_as_an_error(caplog, monkeypatch):
    monkeypatch.setattr(logging.getLogger("django.request"), "handlers", [caplog.handler])
    client = create_client("lead")
    migrate_to_next_release(changes_tables=True)

    assert all(is_upgrade_response(client.get(url)) for url in SAMPLE_URLS)
    assert {record.levelname for record in caplog.records} == {"WARNING"}


@pytest.mark.parametrize("url", [*SAMPLE_URLS, "/api/v1/worker/heartbeats/"])
def test_database_error_is_503_only_if_migrate_has_caused_it(url):
    client = create_client("worker" if "worker" in url else "lead")
    rename_tables()

    def get():
        with transaction.atomic(), connection.execute_wrapper(isolate_statement):
            return client.get(url)

    def isolate_statement(run, sql, *args):
        """Keep a failed statement from aborting the test's transaction, where a web server would have none."""
        if connection.savepoint_ids[outer_depth:] or "SAVEPOINT" in sql:
            return run(sql, *args)
        with transaction.atomic():
            return run(sql, *args)

    outer_depth = len(connection.savepoint_ids) + 1
    with open_connection() as migrate:
        migrate.execute("SELECT pg_advisory_xact_lock(%s)", [schema.MIGRATE_LOCK])
        assert is_upgrade_response(get())
        migrate.rollback()

    with pytest.raises(ProgrammingError):
        get()


def test_failed_statement_is_blamed_on_a_migration_that_has_ended():
    with pytest.raises(ProgrammingError) as failure, transaction.atomic():
        execute("SELECT missing")
    assert not upgrading.is_caused_by_upgrade(failure.value)

    migrate_to_next_release()

    assert upgrading.is_caused_by_upgrade(failure.value)
    assert not upgrading.is_caused_by_upgrade(ValueError())


@pytest.mark.parametrize("changes_tables", [False, True])
def test_pages_of_the_host_keep_working(client, changes_tables):
    clerk, customer = create_user("clerk", "Leads", is_staff=True), create_user("ada")
    clerk.user_permissions.set(Permission.objects.filter(codename__endswith="_user"))
    password = uuid4().hex
    clerk.set_password(password)
    clerk.save()
    SourceLimit.objects.create(auth_group_id=Group.objects.create(name="Billing").pk)
    create_letter(subjects=[("customer", str(customer.pk))])
    customer_url = f"/office/auth/user/{customer.pk}/"
    migrate_to_next_release(changes_tables=changes_tables)

    assert client.post("/office/login/?next=/office/", {"username": "clerk", "password": password}).status_code == 302
    for url in ["/office/", "/office/auth/", "/office/deadletters/", "/orders/42/", f"{customer_url}delete/"]:
        assert client.get(url).status_code == 200, url
    for url in ["/office/auth/user/", f"{customer_url}change/"]:
        assert {get_text(link) for link in select(client.get(url), ".deadletters-failures")} == {"Unknown"}
    assert client.post(f"{customer_url}delete/", {"post": "yes"}).status_code == 302
    assert fetch_value("SELECT count(*) FROM auth_user") == 1


@pytest.mark.urls("deadletters.standalone.urls")
def test_standalone_product_closes_its_audited_pages_but_signs_out(settings, signed_in, admin_user):
    settings.MIDDLEWARE = STANDALONE_MIDDLEWARE
    client = signed_in(admin_user)
    migrate_to_next_release(changes_tables=True)

    for url in ["/accounts/login/", "/accounts/2fa/", "/admin/", "/admin/auth/user/add/"]:
        assert is_upgrade_response(client.get(url)), url
        assert is_upgrade_response(client.post(url)), url
    assert client.post("/accounts/logout/").status_code == 302
