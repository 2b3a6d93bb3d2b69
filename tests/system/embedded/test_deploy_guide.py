"""Follow `docs/how-to/deploy.md` with an installed wheel, a plain Celery app, nginx and systemd's verifier."""

import json
import os
import re
import signal
import subprocess
import sys
import zipfile
from configparser import ConfigParser
from contextlib import ExitStack, suppress
from urllib.parse import quote, urljoin

import psycopg
import pytest
import requests
import trustme
from bs4 import BeautifulSoup
from django.urls import reverse
from psycopg.conninfo import conninfo_to_dict

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.paths import cache_dir
from tests.support.client_wheel import build_client_wheel, create_environment
from tests.support.host_project import ROOT, create_database, get_conninfo, read_guide_block
from tests.support.launcher import TIMEOUT_SECONDS, get_free_port, is_healthy, run_broker, server_pids, wait_until
from tests.support.notifications import receive_webhooks
from tests.support.programs import require_program

pytestmark = pytest.mark.slow

LOAD_VARIABLES = "cd ~/deadletters; set -a; . ./env; set +a\n"


def read_block(title, replacements=None, page="deploy.md"):
    block = read_guide_block(title, page)
    for old, new in (replacements or {}).items():
        assert old in block
        block = block.replace(old, str(new))
    return block


class Machine:
    """A home directory with the dashboard's wheel. Its dependencies are those of the test's environment."""

    def __init__(self, stack, home):
        self.stack, self.home, self.port = stack, home, get_free_port()
        self.url, self.data, self.log = f"http://127.0.0.1:{self.port}/", home / "deadletters" / "data", home / "log"
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith(("DJANGO_", "DEADLETTERS_CAP"))
        } | {"HOME": str(home), "DEADLETTERS_CACHE_DIR": str(cache_dir()), "DEADLETTERS_PORT": str(self.port)}
        with zipfile.ZipFile(build_client_wheel(home / "wheel", ROOT)) as archive:
            archive.extractall(home / "site")
        program = home / "deadletters" / "venv" / "bin" / "deadletters"
        program.parent.mkdir(parents=True)
        program.write_text(f'#!/bin/sh\nPYTHONPATH={home}/site exec {sys.executable} -m deadletters.standalone "$@"\n')
        program.chmod(0o755)
        stack.callback(lambda: print(self.log.read_text()[-5_000:]))  # noqa: T201 - shown if the test fails

    def run(self, script):
        command = ["bash", "-ec", script]
        subprocess.run(command, cwd=self.home, env=self.environment, check=True, timeout=3 * TIMEOUT_SECONDS)

    def spawn(self, script):
        """Start a script, whose last line replaces the shell. Its standard error goes to the log."""
        *setup, command = script.strip().splitlines()
        with self.log.open("ab") as log:
            arguments = ["bash", "-ec", "\n".join([*setup, f"exec {command}"])]
            process = subprocess.Popen(arguments, cwd=self.home, env=self.environment, stderr=log)
        self.stack.callback(process.wait, TIMEOUT_SECONDS)
        self.stack.callback(process.terminate)
        return process

    def start(self, script=LOAD_VARIABLES + "deadletters run"):
        self.log.write_text("")
        self.launcher = self.spawn(script)
        while "Serving" not in self.log.read_text():  # The launcher limits its own wait.
            with suppress(subprocess.TimeoutExpired):
                pytest.fail(f"The launcher exited with {self.launcher.wait(0.1)}")

    @property
    def password(self):
        return (self.data / "login").read_text().split()[-1]


class Visitor:
    """The administrator's browser."""

    def __init__(self, machine, url, verify=True, **headers):
        self.url, self.session = url, machine.stack.enter_context(requests.Session())
        self.session.trust_env, self.session.verify = False, verify
        self.session.headers.update(headers)
        self.get(reverse("login"))
        self.post(reverse("login"), login="admin", password=machine.password)
        assert "sessionid" in self.session.cookies

    def get(self, path):
        response = self.session.get(urljoin(self.url, path), timeout=TIMEOUT_SECONDS)
        response.raise_for_status()
        return response.text

    def post(self, path, **data):
        headers = {"Origin": self.url.rstrip("/"), "X-CSRFToken": self.session.cookies["csrftoken"]}
        return self.session.post(urljoin(self.url, path), data, headers=headers, timeout=TIMEOUT_SECONDS)

    def add_source(self):
        page = BeautifulSoup(self.post(reverse("deadletters:source_add"), name="billing").text, "html.parser")
        return page.select_one("#source-token").text.strip()


@pytest.fixture
def machine(shared_tmp):
    with ExitStack() as stack:
        yield Machine(stack, shared_tmp)


def test_first_failure_is_alerted_and_survives_a_kill_and_a_move(machine, shared_tmp):
    stack = machine.stack
    webhook, notifications = stack.enter_context(receive_webhooks())
    python = create_environment(shared_tmp / "venv", build_client_wheel(shared_tmp / "client"), "redis", "packaging")
    broker = stack.enter_context(run_broker(shared_tmp / "broker"))
    app = f"from celery import Celery\napp = Celery('billing', broker={broker!r})\n"
    (shared_tmp / "billing.py").write_text(app + read_block("Connect the app"))

    machine.start(read_block("Start", {"json://127.0.0.1:9000": webhook}))
    admin = Visitor(machine, machine.url)
    variables = read_block("Worker variables", {"8300": machine.port, "...": admin.add_source()})
    worker = machine.spawn(f"{variables}{python} -m celery -A billing worker -c 1 --without-mingle")
    machine.run(variables + read_block("Check", {"python": python}))

    letters = reverse("deadletters:letter_list")
    assert "deadletters.check" in admin.get(letters)
    wait_until(lambda: notifications, "the webhook is called")
    assert machine.url in notifications[0]["message"]
    log = machine.log.read_text()
    assert all(name in log for name in ("granian", "celery.apps.worker", "temporary disk"))
    assert machine.password not in log
    assert {path.name for path in (machine.data / "log").iterdir()} == {"postgres.log", "valkey.log"}
    worker.terminate()

    machine.run(LOAD_VARIABLES + read_block("Back up"))
    assert (shared_tmp / "deadletters" / "deadletters.dump").stat().st_mode & 0o777 == 0o600
    pids = [machine.launcher.pid, *processes.find_orphans(machine.data), *server_pids(machine.data)]
    for signum in (signal.SIGSTOP, signal.SIGKILL):  # No process gets to react to the crash of another.
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signum)
    machine.launcher.wait()
    machine.start()
    assert "deadletters.check" in admin.get(letters)
    machine.launcher.terminate()
    assert machine.launcher.wait(TIMEOUT_SECONDS) == 0

    conninfo = get_conninfo(stack.enter_context(create_database()))
    parameters = {name: quote(str(value), safe="") for name, value in conninfo_to_dict(conninfo).items()}
    url = "'postgresql://{user}:{password}@/{dbname}?host={host}'".format_map(parameters)
    servers = {"postgresql://deadletters:password@db.example/deadletters": url, "redis://broker.example": broker}
    move = read_block("Move", servers, page="scale.md")
    machine.spawn(LOAD_VARIABLES + move + "deadletters migrate\ndeadletters web")
    wait_until(lambda: is_healthy(machine.url), "the web server is up")
    assert "deadletters.check" in admin.get(letters)  # The session has moved too.
    assert not server_pids(machine.data)
    with psycopg.connect(conninfo) as connection:
        assert connection.execute("SELECT count(*) FROM wh_dead_letters").fetchone() == (1,)


@pytest.mark.needs("nginx")
def test_nginx_passes_a_sign_in_and_a_large_report_but_no_forged_address(machine, shared_tmp):
    authority, port = trustme.CA(), get_free_port()
    authority.cert_pem.write_to_path(shared_tmp / "ca.pem")
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(shared_tmp / "server.pem")
    files = {f"/etc/ssl/letters.example.{suffix}": shared_tmp / "server.pem" for suffix in ("crt", "key")}
    server = read_block("nginx.conf", files | {"443": f"127.0.0.1:{port}", "8300": machine.port})
    paths = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (shared_tmp / "nginx.conf").write_text(
        f"daemon off; pid pid; events {{}} http {{ access_log off; {paths} {server} }}"
    )
    nginx = require_program("nginx", package="nginx")
    machine.spawn(f"{nginx} -e stderr -p {shared_tmp} -c nginx.conf")
    machine.environment |= {
        "DEADLETTERS_HTTPS": "on",
        "DEADLETTERS_ALLOWED_HOSTS": "localhost",
        "DEADLETTERS_JSON_LOGS": "on",
    }
    machine.start(read_block("Start"))

    forged = {"X-Forwarded-For": "203.0.113.7", "X_Forwarded_For": "203.0.113.7", "X-Forwarded-Proto": "http"}
    admin = Visitor(machine, f"https://localhost:{port}/", str(shared_tmp / "ca.pem"), **forged)
    response = admin.session.post(
        f"{admin.url}api/v1/worker/records/",
        json.dumps({"records": []}) + " " * 1_500_000,
        headers={"Authorization": f"Bearer {admin.add_source()}", "Content-Type": "application/json"},
    )

    assert response.status_code == 200, response.text
    assert admin.get(re.search(r'/static/[^"]+\.css', admin.get("/"))[0])
    audit_log = admin.get(reverse("deadletters:audit_list"))
    assert ("127.0.0.1" in audit_log, "203.0.113.7" in audit_log) == (True, False)
    assert all(json.loads(line)["event"] for line in machine.log.read_text().splitlines())


@pytest.mark.needs("systemd-analyze", package="systemd")
def test_unit_is_valid_and_waits_for_handlers(tmp_path, settings):
    (tmp_path / "deadletters.service").write_text(read_block("deadletters.service"))
    program = tmp_path / "deadletters" / "venv" / "bin" / "deadletters"
    program.parent.mkdir(parents=True)
    program.touch(mode=0o755)
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}

    command = ["systemd-analyze", "--user", "verify", tmp_path / "deadletters.service"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True)

    assert (result.returncode, "deadletters.service" in result.stderr) == (0, False), result.stderr
    unit = ConfigParser(interpolation=None)
    unit.read(tmp_path / "deadletters.service")
    assert unit["Service"]["KillMode"] == "mixed"
    assert unit.getint("Service", "TimeoutStopSec") > settings.CELERY_TASK_TIME_LIMIT + 60
