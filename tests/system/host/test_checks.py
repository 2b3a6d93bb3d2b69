"""System checks explain the settings that a host project gets wrong."""

import socket
from ast import literal_eval
from types import ModuleType

import pytest
from celery import Celery
from django.apps import apps
from django.conf.urls.i18n import i18n_patterns
from django.contrib import admin
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection
from django.http import HttpResponse
from django.test.utils import override_script_prefix
from django.urls import include, path, re_path
from django.utils import translation
from psycopg import IsolationLevel

from deadletters.admin import register_models
from deadletters.web.common.http import get_parent_page
from deadletters.web.common.routing import get_login_url
from queues.conf import DEFAULT_CELERY_QUEUES, conf
from queues.core.exceptions import InvalidSetting

urlpatterns = []
DASHBOARD = path("ops/", include("deadletters.urls"))
API = path("api/", include("deadletters.contrib.api.urls"))
LOGIN = path("accounts/login/", HttpResponse, name="login")
CATCH_ALL = re_path(r".*", HttpResponse)
LOCALE_MIDDLEWARE = "django.middleware.locale.LocaleMiddleware"


class ReplicaRouter:
    def __init__(self, app_label):
        self.app_label = app_label

    def db_for_read(self, model, **hints):
        return "replica" if model._meta.app_label == self.app_label else None


class NoMigrationsRouter:
    def allow_migrate(self, db, app_label, **hints):
        return app_label != "deadletters"


@pytest.fixture
def route(settings, monkeypatch):
    """Return a function that replaces the URLconf of a multilingual project."""
    monkeypatch.setattr(translation, "_trans", type(translation._trans)())  # It reads USE_I18N only once.
    settings.USE_I18N, settings.LOGIN_URL = True, "/accounts/login/"
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, LOCALE_MIDDLEWARE]

    def replace_patterns(*patterns):
        module = ModuleType("urls")
        module.urlpatterns = list(patterns)
        settings.ROOT_URLCONF = module

    with translation.override("en"):
        yield replace_patterns


def get_check_ids(**options):
    messages = [
        message for message in run_checks(**options) if (message.id or "").startswith(("queues.", "deadletters."))
    ]
    assert all(message.hint for message in messages)
    return {message.id for message in messages}


def test_unknown_setting_is_named_in_an_error(settings):
    settings.QUEUES = {**settings.QUEUES, "CLAIM_BATCH": 1}

    with pytest.raises(InvalidSetting, match="CLAIM_BATCH"):
        conf()


@pytest.mark.slow
def test_queues_without_the_dashboard_have_no_store(new_host):
    new_host.append("mysite/settings.py", "INSTALLED_APPS.remove('deadletters')\nROOT_URLCONF = None")

    assert "queues.W001" in new_host.manage("check").stderr


def test_configured_project_passes():
    assert get_check_ids() == set()


@pytest.mark.parametrize(
    ("name", "value", "check_id"),
    [
        ("QUEUES", {"DEAD_LETTER_STORE": None}, "queues.W001"),
        ("QUEUES", {"DEAD_LETTER_STORE": "missing.Store"}, "queues.E001"),
        ("USE_TZ", False, "queues.E002"),
        ("QUEUES", {}, "queues.W007"),
        ("QUEUES", {"GENERATION": socket.gethostname()}, "queues.W007"),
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
    [("isolation_level", IsolationLevel.SERIALIZABLE, "queues.E010"), ("server_side_binding", True, "queues.W004")],
)
def test_unsupported_database_option_is_reported(monkeypatch, name, value, check_id):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], name, value)

    assert get_check_ids() == {check_id}


@pytest.mark.parametrize("router", [ReplicaRouter("queues"), ReplicaRouter("deadletters")])
def test_router_is_reported_unless_ours_comes_first(settings, router):
    settings.DATABASE_ROUTERS = [router]
    assert "queues.E003" in get_check_ids()

    settings.DATABASE_ROUTERS = ["queues.routers.DefaultDatabaseRouter", router]
    assert get_check_ids() == set()


def test_later_router_can_refuse_migrations_and_is_reported_outside_tenants(settings, monkeypatch):
    settings.DATABASE_ROUTERS = ["queues.routers.DefaultDatabaseRouter", NoMigrationsRouter()]
    assert get_check_ids() == {"queues.E003"}

    monkeypatch.setattr(connection, "schema_name", "acme", raising=False)  # As django-tenants does.
    assert get_check_ids() == set()


def test_only_the_configured_queues_need_to_be_declared(settings):
    settings.CELERY_TASK_CREATE_MISSING_QUEUES, settings.CELERY_TASK_QUEUES = False, {"letters": {}}
    settings.QUEUES = {**settings.QUEUES, "CELERY_QUEUES": dict.fromkeys(DEFAULT_CELERY_QUEUES, "letters")}

    assert get_check_ids() == set()


@pytest.mark.sweep
@pytest.mark.parametrize("script_prefix", ["/", "/shop/"])
@pytest.mark.parametrize("wrap", [lambda *patterns: patterns, i18n_patterns], ids=["plain", "i18n"])
@pytest.mark.parametrize("earlier", [CATCH_ALL, path("ops/runs/", HttpResponse), path("api/<name>/", HttpResponse)])
def test_earlier_url_pattern_is_reported(route, script_prefix, wrap, earlier):
    with override_script_prefix(script_prefix):
        route(LOGIN, *wrap(DASHBOARD, API), CATCH_ALL)
        assert get_check_ids() == set()

        route(LOGIN, *wrap(earlier, DASHBOARD, API))
        assert get_check_ids() == {"deadletters.W003"}


@pytest.mark.parametrize("script_prefix", ["/", "/shop/"])
@pytest.mark.parametrize(
    "url", ["accounts/login/", "accounts/login", "de/accounts/login/", "de/accounts/login?sso=1", "accounts/log%69n/"]
)
def test_login_url_may_redirect_to_its_page(route, settings, script_prefix, url):
    route(DASHBOARD, path("admin/", admin.site.urls), *i18n_patterns(LOGIN))
    settings.LOGIN_URL = script_prefix + url

    with override_script_prefix(script_prefix):
        assert get_check_ids() == set()
        assert get_login_url() == settings.LOGIN_URL


@pytest.mark.parametrize("pattern", [r".*", r"^((?:[\w\-]+/)*)$", r"^(?P<slug>.+)/$", r"^accounts/(?P<name>\w+)/$"])
def test_catch_all_pattern_is_not_taken_for_the_default_login_page(route, pattern):
    catch_all = re_path(pattern, HttpResponse)

    route(DASHBOARD, path("admin/", admin.site.urls), catch_all)
    assert get_login_url() == "/admin/login/"
    assert get_check_ids() == set()

    route(DASHBOARD, catch_all)
    assert get_check_ids() == {"deadletters.W002"}

    route(DASHBOARD, path("admin/", admin.site.urls), LOGIN, catch_all)
    assert get_login_url() == "/accounts/login/"


def test_admin_behind_a_catch_all_pattern_is_no_login_page(route):
    route(DASHBOARD, CATCH_ALL, path("admin/", admin.site.urls))

    assert get_check_ids() == {"deadletters.W002"}


def test_middleware_that_redirects_to_the_default_login_page_needs_that_page(route, settings):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, "django.contrib.auth.middleware.LoginRequiredMiddleware"]

    route(DASHBOARD, path("admin/", admin.site.urls))
    assert get_check_ids() == {"deadletters.W002"}

    route(DASHBOARD, path("admin/", admin.site.urls), LOGIN)
    assert get_check_ids() == set()


def test_chosen_login_url_may_be_a_page_of_a_cms(route, settings):
    route(DASHBOARD, path("admin/", admin.site.urls), CATCH_ALL)
    settings.LOGIN_URL = "/members/"

    assert get_login_url() == "/members/"
    assert get_check_ids() == set()


def test_login_page_is_below_the_script_prefix(route, settings):
    route(DASHBOARD, LOGIN, path("login/", HttpResponse))

    with override_script_prefix("/shop/"):
        assert get_login_url() == "/shop/accounts/login/"
        settings.LOGIN_URL = "/login/"
        assert get_check_ids() == {"deadletters.W002"}


def test_login_url_is_reported_if_nothing_redirects_it(route, settings):
    route(DASHBOARD, *i18n_patterns(LOGIN))
    settings.MIDDLEWARE = [name for name in settings.MIDDLEWARE if name != LOCALE_MIDDLEWARE]
    assert get_check_ids() == {"deadletters.W002"}

    settings.APPEND_SLASH, settings.LOGIN_URL = False, "/en/accounts/login"
    assert get_check_ids() == {"deadletters.W002"}


def test_one_admin_site_with_our_pages_is_enough(route):
    own_site = path("admin/", admin.AdminSite().urls)
    route(DASHBOARD, LOGIN, *i18n_patterns(own_site))
    assert get_check_ids() == {"deadletters.W008"}

    second_site = admin.AdminSite(name="second")
    register_models(second_site)
    route(DASHBOARD, LOGIN, path("second/", second_site.urls), own_site)
    assert get_check_ids() == set()


@pytest.mark.slow
@pytest.mark.parametrize("site", ["admin.AdminSite(name='office')", "admin.site"])
def test_hint_adds_the_alert_rules_to_the_admin_site(host, site):
    host.append("mysite/settings.py", "INSTALLED_APPS[0] = 'django.contrib.admin.apps.SimpleAdminConfig'")
    host.append("mysite/settings.py", "INSTALLED_APPS += ['deadletters.contrib.alerts']")
    host.manage("migrate")
    host.append("mysite/urls.py", f"your_site = {site}\n# Remedy\nurlpatterns[-1] = path('office/', your_site.urls)")
    remedy = host.manage("check").stderr.partition("deadletters.W008")[2].split("`")[1]

    urls = host.directory / "mysite/urls.py"
    urls.write_text(urls.read_text().replace("# Remedy", remedy))

    assert "deadletters.W008" not in host.manage("check").stderr
    status = host.evaluate("""
        from django.contrib.auth.models import User
        client = sign_in()
        User.objects.update(is_staff=True)
        result = client.get("/office/deadletters_alerts/alertrule/add/").status_code
    """)
    assert status == 200


def test_action_finds_its_page_under_a_script_prefix(route, rf):
    route(DASHBOARD)

    with override_script_prefix("/shop/"):
        assert get_parent_page(rf.get("/ops/groups/triage", SCRIPT_NAME="/shop")) == "/shop/ops/groups/"


@pytest.mark.parametrize("host", ["db.example", "one.example,two.example"])
def test_deploy_check_lists_the_missing_database_options(monkeypatch, host):
    options = {"keepalives_idle": 600}
    monkeypatch.setitem(connection.settings_dict, "OPTIONS", options)
    monkeypatch.setitem(connection.settings_dict, "HOST", "/run/postgresql")
    assert "queues.W013" not in get_check_ids(include_deployment_checks=True)

    monkeypatch.setitem(connection.settings_dict, "HOST", host)
    options.update(read_hint("queues.W013"))

    assert (options["keepalives_idle"], "target_session_attrs" in options) == (600, "," in host)
    assert "queues.W013" not in get_check_ids(include_deployment_checks=True)


@pytest.mark.parametrize(("scheme", "option"), [("rediss", "socket_timeout"), ("pyamqp", "read_timeout")])
def test_deploy_check_lists_the_missing_broker_options(monkeypatch, scheme, option):
    celery = Celery(set_as_current=False, fixups=[])
    monkeypatch.setattr("queues.setup.checks.current_app", celery)
    monkeypatch.setenv("CELERY_BROKER_URL", f"{scheme}://broker.example")

    celery.conf.broker_transport_options = read_hint("queues.W014")

    assert option in celery.conf.broker_transport_options
    assert ("queues.W014" in get_check_ids(include_deployment_checks=True)) == (scheme == "pyamqp")
    celery.conf.broker_heartbeat = 20
    assert "queues.W014" not in get_check_ids(include_deployment_checks=True)


def read_hint(check_id):
    """Return the dictionary that a deployment check says to add."""
    messages = run_checks(include_deployment_checks=True, databases=[])
    (hint,) = [message.hint for message in messages if message.id == check_id]
    return literal_eval(hint[hint.index("{") : hint.index("}") + 1])


def test_deploy_check_reports_uncollected_static_files(settings, tmp_path):
    for settings.STATIC_ROOT in (None, tmp_path):
        assert get_check_ids(include_deployment_checks=True) == {"deadletters.W004"}

    call_command("collectstatic", interactive=False, verbosity=0)

    assert get_check_ids(include_deployment_checks=True) == set()


@pytest.mark.slow
def test_project_without_a_build_of_psycopg_is_told_what_to_install(new_host):
    new_host.append("psycopg.py", "raise ImportError('no pq wrapper available')")

    assert "pip install 'psycopg[binary]'" in new_host.manage("check", check=False).stderr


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


@pytest.mark.slow
def test_models_cause_no_warnings_on_sqlite(new_host):
    new_host.append(
        "mysite/settings.py",
        """
        INSTALLED_APPS += ["deadletters.contrib.alerts"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
        """,
    )

    output = new_host.manage("check", "--database", "default").stderr

    assert "queues.W002" in output
    assert "(models." not in output
    assert "(fields." not in output


@pytest.mark.slow
def test_group_model_of_the_host_is_reported(new_host):
    new_host.append(
        "shop/models.py",
        """
        from django.contrib.auth.models import AbstractUser
        from django.db import models

        class Team(models.Model):
            pass

        class User(AbstractUser):
            groups = models.ManyToManyField(Team)
        """,
    )
    new_host.append("mysite/settings.py", 'AUTH_USER_MODEL = "shop.User"')

    assert "deadletters.W009" in new_host.manage("check").stderr


def test_every_model_is_skipped_on_other_databases():
    models = [model for label in ("queues", "deadletters") for model in apps.get_app_config(label).get_models()]

    assert [model for model in models if model._meta.required_db_vendor != "postgresql"] == []


@pytest.mark.parametrize("path", ["/healthz", "/readyz"])
@pytest.mark.django_db
def test_probes_ignore_the_host_header_and_https_redirect(client, settings, path):
    settings.SECURE_SSL_REDIRECT = True

    assert client.get(path, headers={"Host": "10.0.0.7:8300"}).status_code == 200
    assert client.get("/letters/", headers={"Host": "10.0.0.7:8300"}).status_code == 400
