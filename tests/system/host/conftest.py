"""Separate Django projects with Deadletters installed."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.host_project import HostProject, create_host_project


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
