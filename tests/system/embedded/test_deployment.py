"""The commands of `deploy/compose.yaml`, run as separate processes behind PgBouncer."""

import json
import re
import shutil
import subprocess
import sys
import urllib.error
import urllib.request

import psycopg
import pytest
import yaml

from deadletters.standalone import backups
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.environment import get_base_url
from tests.support.host_project import ROOT, create_database, get_conninfo
from tests.support.launcher import TIMEOUT_SECONDS, get_free_port, run_broker, wait_until
from tests.support.pgbouncer import run_pgbouncer

pytestmark = pytest.mark.slow

SERVICES = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())["services"]
IMAGE_ENVIRONMENT = dict(re.findall(r"^ENV (DEADLETTERS_\w+)=(.*)", (ROOT / "deploy" / "Dockerfile").read_text(), re.M))

# The demo shop also handles shop.ChargeCard, so this would conflict if the demo were installed.
HANDLERS = """
from pathlib import Path
from django.db import connection
from queues import Terminal, handles

@handles("shop.ChargeCard", concurrency=4)
def charge(message):
    print("charging")
    if message.payload == 0 and not Path("fixed").exists():
        raise Terminal(ValueError("declined"))
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO charges VALUES (%s)", [message.payload])
"""
PUBLISH = """
from queues import publish
for number in range(50):
    publish("shop.ChargeCard", number, destination="billing", stream=f"order-{number % 7}")
"""


@pytest.fixture
def deployment(shared_tmp, monkeypatch):
    """Set the variables of the image and the Compose file, and yield a direct connection to the empty database."""
    (shared_tmp / "billing").mkdir()
    (shared_tmp / "billing" / "handlers.py").write_text(HANDLERS)
    monkeypatch.chdir(shared_tmp)
    with (
        create_database() as database,
        run_pgbouncer() as port,
        run_broker(shared_tmp / "broker") as broker_url,
        psycopg.connect(get_conninfo(database), autocommit=True) as connection,
    ):
        variables = {
            "DATABASE_URL": f"postgresql://app@127.0.0.1:{port}/{database}",
            "CELERY_BROKER_URL": broker_url,
            "DEADLETTERS_SECRET_KEY": "test" * 16,
            "DEADLETTERS_ALLOWED_HOSTS": "127.0.0.1,web",
        }
        assert variables.keys() == SERVICES["web"]["environment"].keys()
        variables |= {
            "DEADLETTERS_BIND": "127.0.0.1",
            "DEADLETTERS_HTTPS": "on",
            "DEADLETTERS_APPS": "billing",
            "DEADLETTERS_ROUTES": '{"billing": "inbox"}',
            "DEADLETTERS_QUEUES": '{"POLL_INTERVAL_SECONDS": 2}',
        }
        for name, value in (IMAGE_ENVIRONMENT | variables).items():
            monkeypatch.setenv(name, value)
        yield connection


def finish(process):
    output = process.communicate(timeout=3 * TIMEOUT_SECONDS)[0]
    assert process.returncode == 0, output
    return output


def test_separate_processes_recover_a_letter_behind_pgbouncer(deployment, start, shared_tmp):
    def query(statement):
        return deployment.execute(statement).fetchall()

    for migration in [start(*SERVICES["migrate"]["command"]) for _ in range(2)]:
        finish(migration)
    assert query("SELECT tablename FROM pg_tables WHERE tablename LIKE 'demo%'") == []
    deployment.execute("CREATE TABLE charges (number integer)")

    port = str(get_free_port())
    logs = {name: shared_tmp / f"{name}.log" for name in ("web", "worker", "beat")}
    processes = {name: start(*SERVICES[name]["command"], log=log, DEADLETTERS_PORT=port) for name, log in logs.items()}
    finish(start("manage", "shell", "-c", PUBLISH))
    wait_until(lambda: query("SELECT 1 FROM deadletters_failure_groups"), "the failure is grouped")
    (shared_tmp / "fixed").touch()
    [(letter_id,)] = query("SELECT dead_letter_id FROM wh_dead_letters")
    finish(start("manage", "dead_letters", "recover", str(letter_id), "--wait"))
    wait_until(lambda: not query("SELECT 1 FROM wh_inbox UNION SELECT 1 FROM wh_outbox"), "the queues are empty")
    assert query("SELECT number FROM charges ORDER BY 1") == [(number,) for number in range(50)]

    healthcheck = [sys.executable, "-c", SERVICES["web"]["healthcheck"]["test"][-1].replace("8300", port)]
    wait_until(lambda: subprocess.run(healthcheck, capture_output=True).returncode == 0, "the web server is ready")
    page = urllib.request.Request(f"http://127.0.0.1:{port}/accounts/login/", headers={"X-Forwarded-Proto": "https"})
    with urllib.request.urlopen(page) as response:
        assert response.status == 200
    page = urllib.request.Request(page.full_url, headers=page.headers | {"Host": "other:8300"})
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(page)
    with refusal.value as response:
        assert response.status == 400
        assert b"host name" in response.read()

    for process in processes.values():
        process.terminate()
    for process in processes.values():
        finish(process)
    lines = {name: log.read_text().splitlines() for name, log in logs.items()}
    # Celery writes this notice from a signal handler to stdout. The log is on stderr.
    lines["worker"] = [line for line in lines["worker"] if line and not line.startswith("worker: Warm shutdown")]
    events = {name: [json.loads(line)["event"] for line in lines[name]] for name in lines}
    assert all(events.values())
    assert [event for event in events["web"] if "'other' to DEADLETTERS_ALLOWED_HOSTS" in event]
    assert "charging" in events["worker"]
    assert not [event for event in events["beat"] if "queues.tick" in event]


def test_migrate_gives_up_waiting_for_a_lock(deployment, start, shared_tmp):
    (shared_tmp / "billing" / "handlers.py").write_text("from queues.setup import locks\nlocks.PATIENCE_SECONDS = 1\n")
    finish(start("manage", "migrate", "contenttypes", "0001"))

    with deployment.transaction():
        deployment.execute("SELECT FROM django_content_type")
        blocked = start("migrate")
        output = blocked.communicate(timeout=TIMEOUT_SECONDS)[0]

    assert blocked.returncode == 1
    assert "lock" in output
    assert "Traceback" not in output


@pytest.mark.parametrize("command", ["web", "worker", "beat", "migrate"])
def test_commands_name_the_missing_variable(run_failing, command):
    (line,) = run_failing(command, CELERY_BROKER_URL="memory://").splitlines()

    assert "DATABASE_URL" in line


@pytest.mark.parametrize(
    ("command", "name", "value"),
    [
        ("migrate", "SECRET_KEY", "abc"),
        pytest.param("web", "SECRET_KEY", "abc", marks=pytest.mark.slow),
        ("migrate", "APPS", "biling"),
        ("migrate", "RETENTION_DAYS", "open=1"),
        pytest.param("web", "RETENTION_DAYS", "open=1", marks=pytest.mark.slow),
        pytest.param("worker", "RETENTION_DAYS", "open=1", marks=pytest.mark.slow),
        pytest.param("manage check", "RETENTION_DAYS", "open=1", marks=pytest.mark.slow),
    ],
)
def test_invalid_variable_is_reported_in_one_line(start, command, name, value):
    variables = {
        "DATABASE_URL": "postgresql://app@127.0.0.1:1/app",
        "CELERY_BROKER_URL": "memory://",
        "DEADLETTERS_PORT": str(get_free_port()),
        "DEADLETTERS_SECRET_KEY": "test" * 16,
    }
    process = start(*command.split(), **variables | {f"DEADLETTERS_{name}": value})

    (line,) = process.communicate(timeout=TIMEOUT_SECONDS)[0].splitlines()

    assert (process.returncode, name in line) == (1, True)


def test_missing_extra_is_reported_before_any_change(shared_tmp):
    code = "import sys; sys.modules['environ'] = None; from deadletters.standalone.__main__ import main; exit(main())"
    environment = {"DEADLETTERS_DATA_DIR": str(shared_tmp / "data")}

    result = subprocess.run([sys.executable, "-c", code, "run"], env=environment, capture_output=True, text=True)

    assert (result.returncode, result.stderr.count("\n")) == (1, 1)
    assert "[standalone]" in result.stderr
    assert not (shared_tmp / "data").exists()


@pytest.mark.needs("docker-compose")
def test_compose_file_is_valid(tmp_path):
    shutil.copy(ROOT / "deploy" / "compose.yaml", tmp_path)
    (tmp_path / ".env").write_text("POSTGRES_PASSWORD=secret\nDEADLETTERS_SECRET_KEY=key\n")

    output = subprocess.check_output(["docker-compose", "config", "--format", "json"], cwd=tmp_path)

    worker = json.loads(output)["services"]["worker"]
    assert ":secret@postgres/" in worker["environment"]["DATABASE_URL"]
    (volume,) = worker["volumes"]
    assert f"ENV DEADLETTERS_DATA_DIR={volume['target']}\n" in (ROOT / "deploy" / "Dockerfile").read_text()


@pytest.mark.needs("docker-compose")
@pytest.mark.parametrize(
    ("line", "base_url"),
    [("", "http://127.0.0.1:8300"), ("DEADLETTERS_ALLOWED_HOSTS=letters.example", "http://letters.example:8300")],
)
def test_other_containers_may_request_web_but_alerts_do_not_link_to_it(tmp_path, monkeypatch, line, base_url):
    shutil.copy(ROOT / "deploy" / "compose.yaml", tmp_path)
    (tmp_path / ".env").write_text(f"POSTGRES_PASSWORD=secret\nDEADLETTERS_SECRET_KEY=key\n{line}\n")
    monkeypatch.setenv("DEADLETTERS_ALERT_URL", "json://127.0.0.1:9")

    output = subprocess.check_output(["docker-compose", "config", "--format", "json"], cwd=tmp_path)

    hosts = json.loads(output)["services"]["web"]["environment"]["DEADLETTERS_ALLOWED_HOSTS"].split(",")
    assert "web" in hosts
    assert get_base_url(hosts, is_https=False) == base_url


def test_base_url_with_a_path_is_refused(monkeypatch):
    monkeypatch.setenv("DEADLETTERS_BASE_URL", "https://shop.example/ops")

    with pytest.raises(SystemExit, match="DEADLETTERS_BASE_URL"):
        get_base_url([], is_https=True)


def test_backup_without_a_local_server_needs_only_pg_dump(tmp_path, monkeypatch):
    monkeypatch.setattr("deadletters.standalone.embedded.binaries._list_installed", lambda _package: [])
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DEADLETTERS_THIRD_PARTY_SERVERS", "off")
    monkeypatch.setenv("DEADLETTERS_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setenv("DEADLETTERS_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("DATABASE_URL", "postgresql://postgres/deadletters")

    with pytest.raises(StartupError, match=r"pg_dump.*Compose") as error:
        backups.backup(tmp_path / "dump")
    assert "DATABASE_URL" not in str(error.value)

    (tmp_path / "pg_dump").write_text("#!/bin/sh\n")
    (tmp_path / "pg_dump").chmod(0o755)
    backups.backup(tmp_path / "dump")
    assert (tmp_path / "dump").exists()
