"""Real worker processes on the test database."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db import connection

from queues.models import PerspectiveSubscription
from tests.support.workers import CREATE_EFFECTS_TABLE, ForkServer, Shop, database_url, start_fork_server


@pytest.fixture(scope="session")
def fork_server(django_db_setup: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ForkServer]:
    with start_fork_server(tmp_path_factory.mktemp("fork-server"), DATABASE_URL=database_url()) as server:
        yield server


@pytest.fixture
def shop(transactional_db: None, fork_server: ForkServer, tmp_path: Path) -> Iterator[Shop]:
    """Start processes of the sample project. Those that are still running after the test are killed."""
    with connection.cursor() as cursor:
        cursor.execute(CREATE_EFFECTS_TABLE)
    # The test process does not load the project's handlers, so it cannot subscribe them itself.
    PerspectiveSubscription.objects.create(perspective_name="test_totals", event_type="test.Added")
    shop = Shop(tmp_path, fork_server)
    yield shop
    shop.close()
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE test_effects")
