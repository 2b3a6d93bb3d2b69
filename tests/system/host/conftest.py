"""Separate Django projects with Deadletters installed."""

import gzip
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host_project import HostProject, create_host_project, load_dump

OLD_DUMP = Path(__file__).with_name("0.3.0.sql.gz")
"""The output of `pg_dump --no-owner` for a project with django-celery-beat and knox. Never edit it.

Letters: orders 1 (edited and recovered), 2 (held, with a note), 3 (given up), 4 (open), 5 to 9 (in a run that has sent
two of them), 10 (outbox), 20 (Celery), 30 (the remote source "billing") and 40 (RabbitMQ); and an event that blocks
its stream, in a muted group. Queued: orders 11, 12 and 13 (outbox). There is also a finished retry on build 1.1.

Subjects: orders, from a rule in the settings, and the customer of order 3, from a rule in the database. That customer
is under a legal hold. Order 99 is erased.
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
def old_host(new_host):
    """A project with this version's code, and the database and settings of version 0.3.0."""
    _load_old_version(new_host)
    return new_host


@pytest.fixture(scope="session")
def upgraded_database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with create_host_project(tmp_path_factory.mktemp("upgraded")) as host:
        _load_old_version(host)
        host.manage("migrate")
        yield host.database


@pytest.fixture
def upgraded_host(tmp_path: Path, upgraded_database: str) -> Iterator[HostProject]:
    """The project of `old_host`, after `migrate`."""
    with create_host_project(tmp_path, template=upgraded_database) as host:
        host.append("mysite/settings.py", OLD_SETTINGS)
        yield host


def _load_old_version(host: HostProject) -> None:
    load_dump(host.database, gzip.decompress(OLD_DUMP.read_bytes()).decode())
    host.append("mysite/settings.py", OLD_SETTINGS)
