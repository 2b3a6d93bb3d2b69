"""The REST API in a host project, which may have its own Django REST framework settings or an incomplete set-up."""

import pytest

from tests.support.connectors import WEBHOOK_CONFIG

WITHOUT_EXTRA = """
import sys
sys.modules["drf_spectacular"] = None
INSTALLED_APPS += ["deadletters.contrib.api", "knox"]
"""


@pytest.mark.slow
def test_api_ignores_the_settings_of_the_host(new_host):
    new_host.append(
        "mysite/settings.py",
        """
        INSTALLED_APPS += ["deadletters.contrib.api", "knox"]
        ALLOWED_HOSTS = ["testserver"]
        REST_FRAMEWORK = {
            "DEFAULT_PERMISSION_CLASSES": ["rest_framework.permissions.IsAdminUser"],
            "DEFAULT_RENDERER_CLASSES": ["rest_framework.renderers.BrowsableAPIRenderer"],
            "DEFAULT_THROTTLE_CLASSES": ["rest_framework.throttling.UserRateThrottle"],
            "DEFAULT_THROTTLE_RATES": {"user": "1/day"},
            "DEFAULT_VERSIONING_CLASS": "rest_framework.versioning.NamespaceVersioning",
            "ALLOWED_VERSIONS": ["v7"],
            "UNAUTHENTICATED_USER": None,
        }
        REST_KNOX = {"AUTH_HEADER_PREFIX": "Knox"}
        MIDDLEWARE += ["django.contrib.auth.middleware.LoginRequiredMiddleware"]
        DATABASES["default"]["ATOMIC_REQUESTS"] = True
        SPECTACULAR_SETTINGS = {"TITLE": "Shop"}
        """,
    )
    new_host.append("mysite/urls.py", 'urlpatterns.append(path("ops/api/", include("deadletters.contrib.api.urls")))')

    result = new_host.evaluate(
        """
        import io
        from django.core.management import call_command
        from django.test import Client

        call_command("migrate", verbosity=0)
        sign_in()
        call_command("dead_letters", "tokens", "create", "root", stdout=(output := io.StringIO()))
        client = Client(headers={"Authorization": f"Bearer {output.getvalue().strip()}"})
        schema = client.get("/ops/api/schema/").json()
        anonymous = Client().get("/ops/api/letters/").status_code
        letters = client.get("/ops/api/letters/").json()["results"]

        call_command("dead_letters", "sources", "add", "billing", stdout=(output := io.StringIO()))
        worker = Client(headers={"Authorization": f"Bearer {output.getvalue().strip()}"}, enforce_csrf_checks=True)
        record = {"record_id": "1", "kind": "failure", "type": "charge", "body": "x" * 3_000_000}
        body = {"worker_id": "1" * 32, "claim_id": "2" * 32, "destinations": [], "records": []}
        bodies = {"heartbeats": body, "claims": body, "records": {"records": [record]}}
        statuses = [
            worker.post(f"/ops/api/worker/{name}/", body, content_type="application/json").status_code
            for name, body in bodies.items()
        ]
        result = [letters, anonymous, schema["info"]["title"], schema["servers"], statuses]
        """
    )

    assert result == [[], 401, "Deadletters", [{"url": "/ops/api"}], [200, 200, 200]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "addition", "missing"),
    [
        ("settings.py", 'INSTALLED_APPS += ["deadletters.contrib.api"]', '"knox"'),
        ("settings.py", WITHOUT_EXTRA, "`api` extra"),
        ("urls.py", 'urlpatterns += [path("api/", include("deadletters.contrib.api.urls"))]', "INSTALLED_APPS"),
        ("settings.py", f'DEADLETTERS["CONNECTORS"]["billing"] = {WEBHOOK_CONFIG!r}', "INSTALLED_APPS"),
    ],
    ids=["knox", "extra", "urls", "webhook"],
)
def test_incomplete_set_up_gives_an_error_that_names_the_app(new_host, file, addition, missing):
    new_host.append(f"mysite/{file}", addition)

    error = new_host.manage("check", check=False).stderr.splitlines()[-1]

    assert "ImproperlyConfigured" in error
    assert "deadletters.contrib.api" in error
    assert missing in error


@pytest.mark.slow
def test_sources_page_names_the_app_instead_of_offering_to_add_a_source(new_host):
    new_host.manage("migrate")

    page = new_host.evaluate('result = sign_in().get("/dead-letters/sources/").content.decode()')

    assert "deadletters.contrib.api" in page
    assert "/sources/add" not in page
