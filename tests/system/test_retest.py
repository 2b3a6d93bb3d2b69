"""`make retest` keeps its servers, but nothing else of an earlier run."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.retest import SERVERS_FILE
from tests.support.host_project import ROOT, TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

SAMPLE_TESTS = """
import os
from django.contrib.auth.models import User
from django.db import connection

def test_crash(transactional_db):
    User.objects.create(username="leftover")
    os._exit(7)

def test_edited_function(db):
    assert os.environ["DJANGO_SETTINGS_MODULE"] == "tests.settings"
    assert not User.objects.exists()
    assert connection.cursor().execute("SELECT sample()").fetchone() == (2,)

def test_edited_migration(db):
    connection.cursor().execute("SELECT * FROM samples")
"""
FUNCTION = "\nCREATE FUNCTION sample() RETURNS integer LANGUAGE sql AS $$ SELECT {} $$;\n"


@pytest.fixture
def retest(tmp_path):
    """Return a function that runs the script in a copy of the project, and returns its exit code."""
    for name in ("deadletters", "queues", "static", "templates", "tests"):
        shutil.copytree(ROOT / name, tmp_path / name, symlinks=True)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (tmp_path / "tests" / "test_sample.py").write_text(SAMPLE_TESTS)
    environment = os.environ | {
        "DATABASE_URL": "postgresql://127.0.0.1:1/own",
        "DEADLETTERS_DATA_DIR": str(tmp_path / "own-data"),
    }
    del environment["DJANGO_SETTINGS_MODULE"]

    def run(*arguments):
        command = [sys.executable, "-m", "tests.retest", *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, timeout=TIMEOUT_SECONDS).returncode

    yield run
    run("stop")


def test_each_run_has_the_current_schema_and_no_leftover_rows(retest, tmp_path):
    sql_file = tmp_path / "queues" / "sql" / "stats.sql"
    sql = sql_file.read_text()
    sql_file.write_text(sql + FUNCTION.format(1))
    assert retest("run", "tests/test_sample.py::test_crash") == 7
    servers = json.loads((tmp_path / SERVERS_FILE).read_text())

    sql_file.write_text(sql + FUNCTION.format(2))
    assert retest("run", "tests/test_sample.py::test_edited_function") == 0

    with max(tmp_path.glob("queues/migrations/0*.py")).open("a") as migration:
        migration.write("Migration.operations.append(migrations.RunSQL('CREATE TABLE samples ()'))\n")
    assert retest("run", "tests/test_sample.py::test_edited_migration") == 0
    assert json.loads((tmp_path / SERVERS_FILE).read_text()) == servers

    assert retest("stop") == 0
    assert not Path(servers["environment"]["DEADLETTERS_DATA_DIR"]).exists()
    assert not (tmp_path / "own-data").exists()
