"""A pytest plugin that runs the tests that `ProjectCopy` has chosen, and reports each result with its probes."""

import json
from pathlib import Path

import pytest
from django.db.backends.signals import connection_created
from django.dispatch import receiver
from psycopg.errors import Diagnostic

SELECTION_FILE = Path("mutation-selection.json")
RESULTS_FILE = Path("mutation-results.jsonl")

_reached_probes: set[int] = set()


@receiver(connection_created)
def listen_for_probes(connection, **kwargs) -> None:
    if connection.vendor == "postgresql":
        connection.connection.add_notice_handler(_record_probe)


def _record_probe(notice: Diagnostic) -> None:
    if notice.message_primary == "mutation probe":
        _reached_probes.add(int(notice.message_detail))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]):
    yield
    if SELECTION_FILE.exists():
        items_by_id = {item.nodeid: item for item in items}
        items[:] = [items_by_id[test] for test in json.loads(SELECTION_FILE.read_text()) if test in items_by_id]


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    probes = list(_reached_probes)
    _reached_probes.clear()
    phase = {"test": report.nodeid, "has_failed": report.failed, "seconds": report.duration, "probes": probes}
    with RESULTS_FILE.open("a") as file:
        file.write(json.dumps(phase) + "\n")
