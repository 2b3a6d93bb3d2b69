"""System checks explain the settings that a host project gets wrong."""

import pytest
from django.apps import apps
from django.core.checks import run_checks
from django.db import connection
from psycopg import IsolationLevel

urlpatterns = []


class ReplicaRouter:
    def db_for_read(self, model, **hints):
        return "replica"


def get_check_ids():
    messages = [message for message in run_checks() if (message.id or "").startswith(("queues.", "deadletters."))]
    assert all(message.hint for message in messages)
    return {message.id for message in messages}


def test_configured_project_passes():
    assert get_check_ids() == set()


@pytest.mark.parametrize(
    ("name", "value", "check_id"),
    [
        ("QUEUES", {}, "queues.W001"),
        ("QUEUES", {"DEAD_LETTER_STORE": "missing.Store"}, "queues.E001"),
        ("USE_TZ", False, "queues.E002"),
        ("DATABASE_ROUTERS", [ReplicaRouter()], "queues.E003"),
        ("CELERY_TASK_CREATE_MISSING_QUEUES", False, "queues.E005"),
        ("CELERY_ACCEPT_CONTENT", ["pickle"], "queues.W006"),
        ("ROOT_URLCONF", __name__, "deadletters.W001"),
        ("LOGIN_URL", "missing_name", "deadletters.W002"),
        ("LOGIN_URL", "/missing/", "deadletters.W002"),
        ("MIDDLEWARE", [], "deadletters.E003"),
        ("TEMPLATES", [], "deadletters.E004"),
        (
            "TEMPLATES",
            [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
            "deadletters.E005",
        ),
    ],
)
def test_unsupported_setting_is_reported(settings, name, value, check_id):
    setattr(settings, name, value)

    assert check_id in get_check_ids()


@pytest.mark.parametrize(
    ("name", "value", "check_id"),
    [("isolation_level", IsolationLevel.SERIALIZABLE, "queues.W003"), ("server_side_binding", True, "queues.W004")],
)
def test_unsupported_database_option_is_reported(monkeypatch, name, value, check_id):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], name, value)

    assert get_check_ids() == {check_id}


@pytest.mark.slow
def test_unsuitable_project_is_reported(new_host):
    new_host.append(
        "shop/models.py",
        """
        from django.contrib.auth.base_user import AbstractBaseUser

        class User(AbstractBaseUser):
            USERNAME_FIELD = "id"
        """,
    )
    new_host.append(
        "mysite/settings.py",
        """
        INSTALLED_APPS.remove("django_htmx")
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
        del CELERY_BROKER_URL
        AUTH_USER_MODEL = "shop.User"
        """,
    )

    output = new_host.manage("check", check=False).stderr

    expected = ["deadletters.E001", "deadletters.E002", "queues.W002", "queues.W005"]
    assert [name for name in expected if name not in output] == []


def test_every_model_is_skipped_on_other_databases():
    models = [model for label in ("queues", "deadletters") for model in apps.get_app_config(label).get_models()]

    assert [model for model in models if model._meta.required_db_vendor != "postgresql"] == []


@pytest.mark.parametrize("path", ["/healthz", "/readyz"])
@pytest.mark.django_db
def test_probes_ignore_the_host_header_and_https_redirect(client, settings, path):
    settings.SECURE_SSL_REDIRECT = True

    assert client.get(path, headers={"Host": "10.0.0.7:8300"}).status_code == 200
    assert client.get("/letters/", headers={"Host": "10.0.0.7:8300"}).status_code == 400
