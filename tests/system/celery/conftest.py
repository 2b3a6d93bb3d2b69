"""Fixtures that deploy the sample project."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from django.db import connection

from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import RemoteSource
from tests.support.host_project import create_database
from tests.support.launcher import get_free_port
from tests.support.programs import skip_or_fail
from tests.system.celery.deployment import Deployment, serve_dashboard
from tests.system.celery.setups import Setup


@pytest.fixture(scope="package")
def dashboard_url(django_db_setup: None) -> Iterator[str]:
    """Start a web server on the test database, for the set-ups that report over HTTP."""
    with serve_dashboard(get_free_port()) as url:
        yield url


@pytest.fixture
def deploy(request: Any, transactional_db: None, tmp_path: Path, settings: Any) -> Iterator[Callable[..., Deployment]]:
    """Return a function that starts the project in a set-up. The test's own process takes the dashboard's part."""
    connector = {
        "BACKEND": "deadletters.connectors.celery.CeleryConnector",
        "OPTIONS": {"spool_dir": tmp_path / "spool"},
    }
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"celery": connector}}

    def get_broker_url(setup: Setup) -> str:
        if setup.is_rabbitmq:
            return request.getfixturevalue("rabbitmq4_url")
        if setup.broker == "sqs":
            return request.getfixturevalue("sqs_url").replace("http://", "sqs://test:test@")
        return settings.CELERY_BROKER_URL

    def start(setup: Setup, *, captures: bool = True, source: str = "shop", **options: Any) -> Deployment:
        """`source` is used only over HTTP. `options` are those of `Deployment`."""
        if not settings.CELERY_BROKER_URL.startswith("redis+socket://"):
            skip_or_fail("These tests need the embedded Valkey")
        directory = tmp_path / (source if captures else "uncaptured")
        database, environment = connection.settings_dict["NAME"], {}
        if setup.is_remote:
            database = stack.enter_context(create_database()) if setup.has_django else None
            environment = {
                "DEADLETTERS_URL": request.getfixturevalue("dashboard_url"),
                "DEADLETTERS_TOKEN": issue_token(RemoteSource.objects.get_or_create(name=source)[0]),
            }
        deployment = Deployment(
            setup,
            directory,
            get_broker_url(setup),
            database=database,
            environment=environment,
            captures=captures,
            **options,
        )
        return stack.enter_context(closing(deployment))

    with ExitStack() as stack:
        yield start
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            if table.startswith("django_celery_results"):
                cursor.execute(f"DROP TABLE {table}")
