"""Separate Django projects with Deadletters installed."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host_project import HostProject, create_host_project, load_dump

OLD_SETTINGS = """
INSTALLED_APPS += ["django_celery_beat", "knox"]
QUEUES |= {"DEAD_LETTER_STORE": "deadletters.letters.store.Store", "CLAIM_BATCH": 100, "ROUTES": {"billing": "inbox"}}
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
    """A project with this version's code, and the database and settings of version 0.1.0."""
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
    load_dump(host.database, Path(__file__).with_name("0.1.0.sql").read_text())
    host.append("mysite/settings.py", OLD_SETTINGS)
