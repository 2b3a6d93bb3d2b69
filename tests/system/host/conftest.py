"""Separate Django projects with Deadletters installed."""

import gzip
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host_project import HostProject, create_host_project, load_dump

CREATED_DUMP = "0.5.0.sql.gz"
"""The output of `pg_dump --no-owner` for a database that version 0.5.0 has created and filled. Never edit it.

The project has django-celery-beat and knox, and the default alert rules, whose incidents are open.

Letters: orders 1 (edited and recovered), 2 (held, with a note), 3 (given up), 4 (open), 5 to 9 (in a run that has sent
two of them), 10 (outbox) and 20 (Celery); one of the remote source "billing"; and an event that blocks its stream, in
a muted group. Queued: orders 11, 12 and 13 (outbox).

Subjects: orders, from a rule in the settings, and the customer of order 3, from a rule in the database. That customer
is under a legal hold. Order 99 is erased.
"""
UPGRADED_DUMP = "0.5.0-from-0.3.0.sql.gz"
"""A database of version 0.3.0 with the same letters, dumped right after the `migrate` of 0.5.0. Never edit it.

That upgrade has held the event's letter. There are no alert rules, but a letter for order 40 (RabbitMQ) and a finished
retry on build 1.1.
"""
OLD_SETTINGS = """
INSTALLED_APPS += ["django_celery_beat", "knox"]
QUEUES |= {"ROUTES": {"billing": "inbox"}}
DEADLETTERS["ERASURE_KEYS"] = ["k" * 16]
DEADLETTERS["SUBJECT_RULES"] = [{"subject": "order", "id": "body.order"}]
DEADLETTERS["CONNECTORS"]["celery"] = {
    "BACKEND": "deadletters.connectors.celery.CeleryConnector",
    "OPTIONS": {"broker_aliases": ["redis://broker:6379/0"]},
}
"""


@pytest.fixture
def new_host(tmp_path: Path) -> Iterator[HostProject]:
    """A project with an empty database."""
    with create_host_project(tmp_path) as host:
        yield host


@pytest.fixture(scope="session")
def migrated_database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with create_host_project(tmp_path_factory.mktemp("host")) as host:
        host.manage("migrate")
        yield host.database


@pytest.fixture
def host(tmp_path: Path, migrated_database: str) -> Iterator[HostProject]:
    """A project with a migrated database."""
    with create_host_project(tmp_path, template=migrated_database) as host:
        yield host


@pytest.fixture
def old_dump() -> str:
    """The file that `old_host` loads. Parametrize this name to choose another."""
    return UPGRADED_DUMP


@pytest.fixture
def old_host(new_host: HostProject, old_dump: str) -> HostProject:
    """A project with this version's code, and the database and settings of version 0.5.0."""
    compressed = Path(__file__).with_name(old_dump).read_bytes()
    load_dump(new_host.database, gzip.decompress(compressed).decode())
    new_host.append("mysite/settings.py", OLD_SETTINGS)
    return new_host


@pytest.fixture
def upgraded_host(old_host: HostProject) -> HostProject:
    """The project of `old_host`, after `migrate`."""
    old_host.manage("migrate")
    return old_host
