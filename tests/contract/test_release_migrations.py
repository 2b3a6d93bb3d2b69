"""The rules of CONTRIBUTING.md that let the previous release run beside `migrate`."""

import hashlib

import pytest
from django.db.migrations.loader import MigrationLoader

from queues import schema
from tests.support.host_project import ROOT

# Update these two at each release.
RELEASED = {"queues": "0004", "deadletters": "0005", "deadletters_alerts": "0003", "deadletters_api": "0001"}
RELEASED_SQL = "6304101fea7bf94d"


@pytest.fixture(scope="module")
def graph():
    return MigrationLoader(None).graph


def list_unreleased(graph):
    return [(label, name) for label, name in graph.nodes if label in RELEASED and name[:4] > RELEASED[label]]


def test_release_that_changes_sql_has_a_migration_of_queues(graph):
    files = sorted(file for package in ("deadletters", "queues") for file in (ROOT / package).rglob("*.sql"))
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:16]
    has_changed = digest != RELEASED_SQL or bool(list_unreleased(graph))

    assert not has_changed or schema.get_version()[:4] > RELEASED["queues"], f"the digest is {digest}"


def test_one_command_reverses_a_release(graph):
    unreleased = set(list_unreleased(graph))
    reversed_with_queues = {key for first in unreleased if first[0] == "queues" for key in graph.backwards_plan(first)}

    assert unreleased <= reversed_with_queues


def test_new_migrations_are_reversible(graph):
    operations = [operation for key in list_unreleased(graph) for operation in graph.nodes[key].operations]

    assert [operation for operation in operations if not operation.reversible] == []
