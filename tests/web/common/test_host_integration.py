"""Integration with a host project: probes, auth groups, system checks and namespacing."""

from pathlib import Path

import pytest
from django.apps import apps
from django.contrib.auth.models import Group, Permission
from django.db import OperationalError, connection
from django.db.migrations.recorder import MigrationRecorder
from django.db.models.signals import pre_migrate
from django.template import engines
from django.template.loader import get_template
from django.test import Client, override_settings
from django.urls import reverse
from django.urls.converters import get_converters

from deadletters.base.permissions import GROUPS
from deadletters.bootstrap import after_migrate, create_auth_groups
from deadletters.web import health
from queues import schema
from tests.support.factories import create_letter
from tests.support.newer_schema import migrate_to_next_release

pytestmark = pytest.mark.django_db

WRITE_ACTIONS = ("add", "change", "delete")


def test_health_probes_need_no_login(client):
    create_letter()

    assert client.get("/healthz").json() == {"status": "ok"}
    assert client.get("/readyz").json() == {"status": "ok"}
    assert client.post("/readyz").status_code == 405


def test_probes_stay_200_on_a_newer_schema(client):
    migrate_to_next_release(changes_tables=True)

    response = client.get("/readyz")

    assert (response.status_code, response.json()) == (200, {"status": "outdated"})
    assert client.get("/healthz").status_code == 200


def test_readiness_probe_fails_on_an_older_schema(client):
    MigrationRecorder(connection).record_unapplied("queues", schema.get_version())

    response = client.get("/readyz")

    assert (response.status_code, response.json()["missing"]) == (503, ["migrations"])


def test_readiness_probe_names_the_problem(client, monkeypatch):
    def unreachable(*_):
        raise OperationalError("could not connect to secret-host")

    monkeypatch.setattr(health.MigrationExecutor, "migration_plan", lambda *_: ["0009"])
    response = client.get("/readyz")
    assert (response.status_code, response.json()["missing"]) == (503, ["migrations"])
    monkeypatch.setattr(health, "MigrationExecutor", unreachable)
    response = client.get("/readyz")
    assert (response.status_code, response.json()["missing"]) == (503, ["database"])
    assert b"secret-host" not in response.content


def test_default_group_permissions():
    def get_codenames(name):
        granted = Group.objects.get(name=name).permissions.values_list("content_type__app_label", "codename")
        return {codename for app, codename in granted if (app, codename[:5]) != ("queues", "view_")}

    configure = {
        f"{action}_{model}"
        for action in WRITE_ACTIONS
        for model in ("alertrule", "recoverypolicy", "legalhold", "sourcepause", "subjectrule")
    }
    assert get_codenames("Deadletters Viewers") == {"view_deadletter"}
    assert get_codenames("Deadletters Support") == {"view_deadletter", "add_note"}
    assert get_codenames("Deadletters Operators") == {"view_deadletter", "triage", "recover"}
    assert get_codenames("Deadletters Leads") == {
        "view_deadletter",
        "triage",
        "recover",
        "edit_payload",
        "reveal",
        "purge",
        "audit_accounts",
        *configure,
        *(f"{action}_remotesource" for action in ("add", "change", "delete")),
    }


def test_all_group_permissions_exist():
    for name, permissions in GROUPS.items():
        granted = Group.objects.get(name=name).permissions.values_list("content_type__app_label", "codename")
        assert {f"{app}.{codename}" for app, codename in granted} == set(permissions)


def test_migrate_only_creates_missing_groups():
    Group.objects.get(name="Deadletters Viewers").permissions.clear()
    Group.objects.get(name="Deadletters Leads").delete()

    create_auth_groups(using="default")
    assert not Group.objects.get(name="Deadletters Viewers").permissions.exists()
    assert Group.objects.get(name="Deadletters Leads").permissions.count() == len(GROUPS["Deadletters Leads"])


def test_existing_leads_get_a_new_permission_once_even_if_migrate_then_fails():
    granted = Group.permissions.through.objects.values_list("group__name", flat=True)
    granted.model.objects.all().delete()
    Permission.objects.filter(codename__endswith="_remotesource").delete()
    config = apps.get_app_config("deadletters")

    pre_migrate.send(config, app_config=config, using="default", apps=apps, plan=[], verbosity=0)
    assert list(granted.all()) == ["Deadletters Leads"] * 3

    granted.model.objects.all().delete()
    pre_migrate.send(config, app_config=config, using="default", apps=apps, plan=[], verbosity=0)
    after_migrate(using="default")
    assert not granted.all()


HOST = {
    "ROOT_URLCONF": "tests.support.host_urls",
    "CSRF_FAILURE_VIEW": "django.views.csrf.csrf_failure",
    "LOGIN_URL": "/elsewhere/",
    "MIDDLEWARE": [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
}


@override_settings(**HOST)
def test_pages_work_in_minimal_host(operator):
    letter = create_letter()
    client = Client()
    assert client.get("/triage/letters/").headers["Location"] == "/elsewhere/?next=/triage/letters/"

    client.force_login(operator)
    for url in ("/triage/letters/", f"/triage/letters/{letter.pk}/", "/triage/queues/", "/triage/queues/inbox/"):
        assert client.get(url).status_code == 200
    assert client.post(f"/triage/letters/{letter.pk}/notes", {"text": "x"}).status_code == 302
    assert client.post("/triage/queues/pause", {"scope": "inbox"}).status_code == 302


def test_links_follow_the_url_prefix(operator):
    letter, client = create_letter(), Client()
    client.force_login(operator)
    assert f'href="/letters/{letter.pk}/' in client.get("/letters/").content.decode()

    with override_settings(**HOST):
        client.force_login(operator)
        assert f'href="/triage/letters/{letter.pk}/' in client.get("/triage/letters/").content.decode()
    assert f'href="/letters/{letter.pk}/' in client.get("/letters/").content.decode()


def test_templates_are_namespaced():
    directory = Path(get_template("deadletters/base.html").origin.name).parents[1]

    assert {path.name for path in directory.iterdir()} <= {"admin", "deadletters", "queues"}


def test_tag_libraries_and_converters_are_namespaced():
    reverse("deadletters:overview")  # importing the URLconf registers the converters
    modules = engines["django"].engine.libraries | {
        name: type(converter).__module__ for name, converter in get_converters().items()
    }

    names = [name for name, module in modules.items() if module.startswith("deadletters.")]
    assert names
    assert [name for name in names if not name.startswith("deadletters")] == []


@override_settings(**HOST)
def test_host_keeps_its_own_error_pages(signed_in, operator):
    client = signed_in(operator, csrf=True)

    for response, status in [(client.get("/missing"), 404), (client.post("/triage/queues/pause"), 403)]:
        assert response.status_code == status
        assert "deadletters/base.html" not in [template.name for template in response.templates]
