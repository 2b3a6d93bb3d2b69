"""Separate Django projects with Deadletters installed."""

import gzip
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host_project import HostProject, create_database, create_host_project, load_dump

OLD_DUMP = Path(__file__).with_name("0.6.0.sql.gz")
"""The output of `pg_dump --no-owner` for a database that versions 0.3.0, 0.5.0 and 0.6.0 have migrated and filled.

Never edit it. The project has django-celery-beat and knox.

Letters: orders 1 (edited and recovered), 2 (held, with a note), 3 (given up), 4 (open), 5 to 9 (in a run that has sent
two of them), 10 (outbox), 20 (Celery) and 40 (RabbitMQ); one each of the remote sources "billing" and "shipping"; and
an event that blocks its stream, in a muted group, which an upgrade has held. Queued: orders 11, 12 and 13 (outbox).

Subjects: orders, from a rule in the settings, and the customer of order 3, from a rule in the database. That customer
is under a legal hold. Order 99 is erased.

There are two alert rules with open alerts, an incident, an API token and an idempotency key. The user "ann" has added
a rule in the admin, and may change rules. The group "On call" may view them.
"""
OPTIONAL_APPS = """
INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, "knox", "deadletters.contrib.alerts", "deadletters.contrib.api"]))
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


@pytest.fixture(scope="session")
def old_database() -> Iterator[str]:
    with create_database() as database:
        load_dump(database, gzip.decompress(OLD_DUMP.read_bytes()).decode())
        yield database


@pytest.fixture
def old_host(tmp_path: Path, old_database: str) -> Iterator[HostProject]:
    """A project with this version's code and no optional app, and the database and settings of version 0.6.0."""
    with create_host_project(tmp_path, template=old_database) as host:
        host.append("mysite/settings.py", OLD_SETTINGS)
        yield host


@pytest.fixture
def upgraded_host(old_host: HostProject) -> HostProject:
    """The project of `old_host` with the optional apps, after the upgrade."""
    old_host.append("mysite/settings.py", OPTIONAL_APPS)
    old_host.run_upgrade_file()
    old_host.manage("migrate")
    return old_host
