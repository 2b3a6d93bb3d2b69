"""Fixtures that deploy the sample project."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest
from django.db import connection

from tests.system.celery.deployment import OLDEST_CELERY, Deployment
from tests.system.celery.setups import Setup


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

    def start(setup: Setup, *, captures: bool = True, has_routes: bool = False, **changes: Any) -> Deployment:
        """`changes` are further Django settings, or in lower case, options of the connector."""
        if not settings.CELERY_BROKER_URL.startswith("redis+socket://"):
            pytest.skip("These tests need the embedded Valkey")
        if setup.version == "oldest" and not (OLDEST_CELERY / "celery").exists():
            assert "CI" not in os.environ, "CI requires the oldest Celery"
            pytest.skip("The oldest Celery is not installed; run `make celery-oldest`")
        directory = tmp_path / ("captured" if captures else "uncaptured")
        deployment = Deployment(
            setup, directory, get_broker_url(setup), captures=captures, has_routes=has_routes, **changes
        )
        return stack.enter_context(closing(deployment))

    with ExitStack() as stack:
        yield start
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            if table.startswith("django_celery_results"):
                cursor.execute(f"DROP TABLE {table}")
