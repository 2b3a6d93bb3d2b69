"""Two services follow `docs/how-to/services.md`, and share one stand-alone dashboard over HTTPS."""

import json
import os
import signal
import subprocess
from contextlib import ExitStack, suppress
from datetime import timedelta
from tempfile import mkdtemp
from textwrap import indent
from urllib.parse import urljoin

import pytest
import requests
import trustme
from bs4 import BeautifulSoup
from django.conf import global_settings
from django.contrib.auth.models import Group
from django.urls import reverse
from django.utils import timezone

from deadletters.models import DeadLetter, RecoveryStatus, SourceLimit, SourceWorker
from tests.support.client_wheel import build_client_wheel, create_environment
from tests.support.factories import PASSWORD, create_user
from tests.support.host_project import read_guide_block
from tests.support.launcher import get_free_port, is_healthy, run_broker
from tests.support.tls_proxy import run_tls_proxy
from tests.support.workers import TIMEOUT, database_url, eventually

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

LEASE = timedelta(seconds=8)
CONFIG = """
[[subject_rules]]
subject = "order"
id = "args[0]"
type = "shipping.ship"
"""

WORK = """
import os
from importlib.util import find_spec
from pathlib import Path

def work(task, order_id):
    if not Path("fixed").exists():
        raise ValueError("Not yet")
    with open("runs", "a") as file:
        print(task, order_id, file=file)
"""
FLASK_SERVICE = f"""{WORK}
from celery import Celery, Task
from flask import Flask, current_app

assert not any(map(find_spec, ["django", "psycopg", "queues"]))
web = Flask(__name__)

class FlaskTask(Task):
    def __call__(self, *args, **kwargs):
        with web.app_context():
            return self.run(*args, **kwargs)

app = Celery("billing", task_cls=FlaskTask, broker=os.environ["BROKER"])
{{connect}}

def charge(order_id):
    assert current_app.name == __name__
    work("charge", order_id)

@app.task(name="billing.charge")
def charge_order(order_id):
{{name_subject}}
"""
DJANGO_SERVICE = f"""{WORK}
from celery import Celery

assert not any(map(find_spec, ["psycopg", "queues"]))
os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
app = Celery("shipping")
app.config_from_object("django.conf:settings", namespace="CELERY")
{{connect}}

@app.task(name="shipping.ship")
def ship(order_id):
    from django.db import connection

    connection.cursor().execute("SELECT sqlite_version()")
    work("ship", order_id)
"""
DJANGO_SETTINGS = """
import os

SECRET_KEY = "test"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
CELERY_BROKER_URL = os.environ["BROKER"]
"""


def kill(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def print_logs(directory):
    for path in [*directory.glob("*.log"), *directory.glob("*/worker.log")]:
        print(f"== {path}", path.read_text()[-3_000:], sep="\n")  # noqa: T201 - shown if the test fails


class Dashboard:
    """The stand-alone product behind a proxy. `on_claim` is called once, before a worker gets its next recovery."""

    def __init__(self, stack, directory, start):
        self.directory, self.start_process = directory, start
        self.port, self.ca_file, self.on_claim = get_free_port(), str(directory / "ca.pem"), None
        authority = trustme.CA()
        authority.cert_pem.write_to_path(self.ca_file)
        self.url = stack.enter_context(run_tls_proxy(self.port, authority, self.inspect_response))
        (directory / "config.toml").write_text(CONFIG)
        self.environment = {
            "DJANGO_SETTINGS_MODULE": "deadletters.standalone.settings",
            "DATABASE_URL": database_url(),
            "CELERY_BROKER_URL": stack.enter_context(run_broker(directory / "broker")),
            "DEADLETTERS_SECRET_KEY": "test" * 16,
            "DEADLETTERS_HTTPS": "on",
            "DEADLETTERS_ALLOWED_HOSTS": "localhost",
            "DEADLETTERS_LOG_LEVEL": "WARNING",
            "DEADLETTERS_PORT": str(self.port),
            "DEADLETTERS_CONFIG": str(directory / "config.toml"),
            "DEADLETTERS_QUEUES": json.dumps({"LEASE_SECONDS": LEASE.seconds, "RENEWAL_SECONDS": 2}),
        }

    def start(self, *command):
        return self.start_process(*command, log=self.directory / f"{command[0]}.log", **self.environment)

    def start_web(self):
        self.web = self.start("web")
        eventually(lambda: self.web.poll() is not None or is_healthy(f"http://127.0.0.1:{self.port}/"), "it is up")
        assert self.web.poll() is None, (self.directory / "web.log").read_text()

    def inspect_response(self, path, content):
        if self.on_claim and path.endswith("/worker/claims/") and json.loads(content).get("recoveries"):
            on_claim, self.on_claim = self.on_claim, None
            on_claim()


class Visitor:
    """A user who has signed in to the dashboard."""

    def __init__(self, stack, dashboard, user):
        self.url, self.session = dashboard.url, stack.enter_context(requests.Session())
        self.session.trust_env, self.session.verify = False, dashboard.ca_file
        self.get(reverse("login"))
        self.post(reverse("login"), login=user.username, password=PASSWORD)
        assert "sessionid" in self.session.cookies

    def get(self, path, **params):
        response = self.session.get(urljoin(self.url, path), params=params, timeout=TIMEOUT)
        response.raise_for_status()
        return BeautifulSoup(response.text, "html.parser")

    def post(self, path, **data):
        headers = {"Origin": self.url, "X-CSRFToken": self.session.cookies["csrftoken"]}
        return self.session.post(urljoin(self.url, path), data, headers=headers, timeout=TIMEOUT)

    def recover(self, letter):
        """Return the status of the response to the Recover button."""
        field = self.get(letter.get_absolute_url()).select_one("input[name=digest]")
        path = reverse("deadletters:letter_recover", args=[letter.pk])
        return self.post(path, digest=field["value"] if field else "").status_code


class Service:
    """A service with its own broker and Python environment. Its tasks use Celery's default queue."""

    def __init__(self, stack, directory, wheel, framework, files):
        self.stack, self.directory, self.name = stack, directory, directory.name
        # kombu's Redis transport imports `packaging`.
        self.python = create_environment(directory / "venv", wheel, framework, "redis", "packaging")
        self.environment = {"BROKER": stack.enter_context(run_broker(directory.with_name(f"{self.name}-broker")))}
        for name, text in {**files, "runs": ""}.items():
            (directory / name).write_text(text)

    def add_to(self, dashboard, visitor):
        page = BeautifulSoup(visitor.post(reverse("deadletters:source_add"), name=self.name).text, "html.parser")
        self.variables = {
            "DEADLETTERS_URL": dashboard.url,
            "DEADLETTERS_TOKEN": page.select_one("#source-token").text.strip(),
            "DEADLETTERS_CA_FILE": dashboard.ca_file,
        }

    def start_worker(self):
        """Start a worker with its own spool, as on another host."""
        spool = {"DEADLETTERS_SPOOL_DIR": mkdtemp(dir=self.directory)}
        command = [self.python, "-m", "celery", "-A", "service", "worker", "-c", "1", "--without-mingle"]
        with (self.directory / "worker.log").open("ab") as log:
            worker = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.environment | self.variables | spool,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.stack.callback(kill, worker)
        return worker

    def send(self, task, order_id):
        code = f"from service import {task}; {task}.delay({order_id})"
        subprocess.run([self.python, "-c", code], cwd=self.directory, env=self.environment, check=True)

    def read(self, name):
        return (self.directory / name).read_text()


def test_two_services_recover_their_own_tasks_despite_an_outage_and_a_killed_worker(shared_tmp, start, settings):
    settings.PASSWORD_HASHERS = global_settings.PASSWORD_HASHERS  # Those of the dashboard.
    with ExitStack() as stack:
        stack.callback(print_logs, shared_tmp)
        dashboard = Dashboard(stack, shared_tmp, start)
        dashboard.start("worker", "--concurrency", "1")
        dashboard.start("beat")
        wheel = build_client_wheel(shared_tmp / "wheel")
        connect = read_guide_block("Connect the app", "services.md")
        name_subject = read_guide_block("Name a subject", "celery.md")
        code = FLASK_SERVICE.format(connect=connect, name_subject=indent(name_subject, "    "))
        billing = Service(stack, shared_tmp / "billing", wheel, "flask", {"service.py": code})
        files = {"service.py": DJANGO_SERVICE.format(connect=connect), "settings.py": DJANGO_SETTINGS}
        shipping = Service(stack, shared_tmp / "shipping", wheel, "django", files)
        dashboard.start_web()

        # Shipping has two workers.
        admin = Visitor(stack, dashboard, create_user("root", is_superuser=True))
        for service in (billing, shipping):
            service.add_to(dashboard, admin)
        first_worker, *workers = billing.start_worker(), shipping.start_worker(), shipping.start_worker()
        for service in (billing, shipping):
            path = reverse("deadletters:source_detail", args=[service.name])
            eventually(lambda path=path: admin.get(path).select(".source-connected"), "the page confirms it")
        eventually(lambda: SourceWorker.objects.live().count() == 3, "all workers have started")

        # Both fail for one order, one of them during an outage.
        billing.send("charge_order", 42)
        charge = eventually(DeadLetter.objects.filter(source_table="billing").first, "billing reports its failure")
        kill(dashboard.web)
        shipping.send("ship", 42)
        eventually(lambda: "Not yet" in shipping.read("worker.log"), "the task fails")
        dashboard.start_web()
        shipment = eventually(DeadLetter.objects.filter(source_table="shipping").first, "shipping reports its failure")
        assert charge.destination == shipment.destination == "celery"
        page = admin.get(reverse("deadletters:subject_detail"), type="order", id="42")
        assert all(page.select(f"a[href^='{letter.get_absolute_url()}']") for letter in (charge, shipment))

        operators = {}
        for service in (billing, shipping):
            team = Group.objects.create(name=service.name)
            team.permissions.set(Group.objects.get(name="Deadletters Operators").permissions.all())
            SourceLimit.objects.create(auth_group_id=team.pk, sources=[service.name])
            team.user_set.add(user := create_user(service.name))
            operators[service] = Visitor(stack, dashboard, user)
            (service.directory / "fixed").touch()
        assert (operators[billing].recover(shipment), operators[shipping].recover(charge)) == (403, 403)
        assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING).count() == 2

        # Billing's worker is killed while it holds the claim.
        dashboard.on_claim = lambda: kill(first_worker)
        assert operators[billing].recover(charge) == 200
        eventually(lambda: first_worker.poll() is not None, "the worker is killed")

        # A shipping worker runs its recovery, but cannot report that until after its lease. The other must not take it.
        dashboard.on_claim = lambda: kill(dashboard.web)
        operators[shipping].recover(shipment)  # The outage may come before the response.
        eventually(lambda: shipping.read("runs"), "the task runs during the outage")
        workers.append(billing.start_worker())
        eventually(lambda: not SourceWorker.objects.filter(last_seen_at__gt=timezone.now() - LEASE), "the leases end")
        assert billing.read("runs") == ""
        dashboard.start_web()

        # Nobody knows whether the killed worker published its recovery, so an operator decides.
        eventually(charge.get_warnings, "the expired claim gives a warning")
        assert (billing.read("runs"), operators[billing].recover(charge)) == ("", 200)

        recovered = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED)
        eventually(lambda: recovered.count() == 2, "both letters are recovered")
        for letter in (charge, shipment):
            assert admin.get(letter.get_absolute_url()).select_one(".letter-title .chip").text.strip() == "Recovered"
        for worker in workers:
            worker.terminate()
        assert [worker.wait(TIMEOUT) for worker in workers] == [0, 0, 0]
        assert (billing.read("runs"), shipping.read("runs")) == ("charge 42\n", "ship 42\n")
        assert DeadLetter.objects.count() == 2
