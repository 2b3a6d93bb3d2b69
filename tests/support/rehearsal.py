"""Run a host project with several releases at once, and probe it while its database is upgraded.

A *release* is a directory with the product's packages. A *probe* is one round of requests: it sends a numbered message
on each channel, and loads each page. A *channel* is one way to send. The handlers record every run in a *ledger* table.
"""

import re
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection
from pathlib import Path

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.types.json import Jsonb

from tests.support.host_project import ROOT, HostProject, create_role, get_conninfo, read_guide_block
from tests.support.launcher import get_free_port
from tests.support.pgbouncer import is_listening
from tests.support.workers import TIMEOUT, eventually

PROBE_PAUSE_SECONDS = 0.2
HOST_PAGE = "/admin/auth/user/"
HEALTHZ = "/dead-letters/healthz"
READYZ = "/dead-letters/readyz"
DASHBOARD = "/dead-letters/letters/"
ORDERED_CHANNELS = ("send", "send_many", "publish", "append_event", "receive")
UNORDERED_CHANNELS = ("without_stream", "sql")
CHANNELS = ORDERED_CHANNELS + UNORDERED_CHANNELS

SETTINGS = """
import os

DEBUG = False
LOGGING = {"version": 1, "disable_existing_loggers": False, "root": {"handlers": ["console"]}}
LOGGING["handlers"] = {"console": {"class": "logging.StreamHandler"}}
INSTALLED_APPS += ["knox", "deadletters.contrib.alerts", "deadletters.contrib.api"]
DATABASES["default"]["CONN_MAX_AGE"] = None  # Connections keep their cached plans while the schema changes.
QUEUES |= {"GENERATION": os.environ["RELEASE"], "POLL_INTERVAL_SECONDS": 1, "ROUTES": {"shop": "inbox"}}
"""
HANDLERS = """
from pathlib import Path

from django.db import connection
import queues

def record(channel, number):
    release = str(Path(queues.__file__).parents[1])
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO ledger (channel, number, release) VALUES (%s, %s, %s)", [channel, number, release])

@queues.handles("shop.Step")
def handle_step(message):
    record(*message.payload)

@queues.projects("steps", "shop.Stepped", independent_streams=True)
def project_step(event):
    record(*event.payload)
"""
URLS = """
from datetime import timedelta
from uuid import uuid4

from django.db import transaction
from django.http import HttpResponse
from mysite.celery import app
from queues import NewMessage, append_event, cancel, publish, read_stream, send, send_many

@transaction.atomic
def send_steps(request, number):
    send("shop.Step", ["send", number], stream="send")
    in_stream = NewMessage(type="shop.Step", payload=["send_many", number], stream="send_many")
    send_many([in_stream, NewMessage(type="shop.Step", payload=["without_stream", number])])
    publish("shop.Step", ["publish", number], destination="shop", stream="publish")
    assert [event.payload[1] for event in read_stream("events")] == list(range(number))
    append_event("events", "shop.Stepped", ["append_event", number], expected_version=number)
    assert cancel(send("shop.Step", ["cancel", number], stream="send", delay=timedelta(hours=1)))
    with app.producer_or_acquire() as producer:
        headers = {"ce-id": str(uuid4()), "ce-type": "shop.Step", "ce-partitionkey": "receive"}
        producer.publish(["receive", number], exchange="", routing_key="steps", headers=headers)
    return HttpResponse()

urlpatterns += [path("send/<int:number>", send_steps)]
"""
CREATE_LEDGER = "CREATE TABLE ledger (position bigserial, channel text, number integer, release text)"
SEND_STEP = "INSERT INTO wh_inbox (message_id, message_type, event_data) VALUES (gen_random_uuid(), 'shop.Step', %s)"


@dataclass
class Rehearsal:
    """Starts the processes of a host project, and keeps the results of the probes.

    Attributes:
        port: The web server that gets the requests, as a load balancer would choose it.
        statuses: The HTTP statuses that each page has returned, in order.
    """

    host: HostProject
    port: int = 0
    session_id: str = ""
    probe_count: int = 0
    statuses: defaultdict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    prober: Future[None] = field(init=False)

    def use(self, release: Path) -> HostProject:
        """Return the project, whose next commands run the code in `release`."""
        self.host.environment |= {"PYTHONPATH": str(release), "RELEASE": release.name}
        return self.host

    def install(self, release: Path) -> None:
        """Complete and migrate the project, and start its web server and `queues receive`."""
        host = self.use(release)
        host.append("mysite/settings.py", SETTINGS)
        host.append("mysite/urls.py", URLS)
        host.append("shop/handlers.py", HANDLERS)
        host.query(CREATE_LEDGER)
        host.manage("migrate")
        host.start("manage", "queues", "receive", "--queue=steps", "--declare")
        self.session_id = host.evaluate("result = sign_in().session.session_key")
        host.query("UPDATE auth_user SET is_staff = true")
        self.port = self.start_web_server(release)

    def start_web_server(self, release: Path) -> int:
        """Start a web server, and return its port."""
        port = get_free_port()
        options = ["--interface=wsgi", "--host=127.0.0.1", f"--port={port}", "--blocking-threads=2"]
        self.use(release).start("granian", *options, "mysite.wsgi:application")
        eventually(lambda: is_listening(port), "the web server listens")
        return port

    def start_worker(self, release: Path, name: str) -> subprocess.Popen[bytes]:
        """Start a Celery worker for our queues and the project's. It logs to the file `<name>.log`."""
        options = ["--queues=inbox,outbox,perspective,recovery,celery", f"--hostname={name}@shop", "--without-mingle"]
        return self.use(release).start("celery", "-A", "mysite", "worker", *options, f"--logfile={name}.log")

    def start_beat(self, release: Path) -> subprocess.Popen[bytes]:
        return self.use(release).start("celery", "-A", "mysite", "beat")

    def read_log(self, name: str) -> str:
        return (self.host.directory / f"{name}.log").read_text()

    def request(self, path: str) -> int:
        """Request a page as a superuser, and return the status."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as client:
            client.request("GET", path, headers={"Cookie": f"sessionid={self.session_id}"})
            response = client.getresponse()
            response.read()
            return response.status

    @contextmanager
    def keep_probing(self) -> Iterator[None]:
        """Probe the project from a thread until the block ends."""
        stopping = threading.Event()
        conninfo = get_conninfo(self.host.database)
        with (
            create_role(self.host, read_guide_block("Sending role", "access.md"), "sender") as (name, password),
            psycopg.connect(make_conninfo(conninfo, user=name, password=password), autocommit=True) as sender,
            psycopg.connect(conninfo, autocommit=True) as owner,
            ThreadPoolExecutor(1) as pool,
        ):
            self.prober = pool.submit(self._probe, sender, owner, stopping)
            try:
                yield
            finally:
                stopping.set()
                self.prober.result()

    def _probe(self, sender: psycopg.Connection, owner: psycopg.Connection, stopping: threading.Event) -> None:
        reference = (ROOT / "docs" / "reference" / "tables.md").read_text()
        documented_insert, documented_move = re.findall(r"```sql\n(.*?)```", reference, re.DOTALL)
        while not stopping.wait(PROBE_PAUSE_SECONDS):
            assert self.request(f"/send/{self.probe_count}") == 200
            sender.execute(SEND_STEP, [Jsonb(["sql", self.probe_count])])
            sender.execute(documented_insert)
            owner.execute(documented_move)
            for path in (HOST_PAGE, HEALTHZ, READYZ, DASHBOARD):
                self.statuses[path].append(self.request(path))
            self.probe_count += 1

    def wait_for_probe(self) -> None:
        """Wait until a whole probe has run since this call."""
        target = self.probe_count + 2
        eventually(lambda: self.probe_count >= target or self.prober.done(), "a probe has run")
        assert not self.prober.done()

    def wait_for_work(self, release: Path) -> None:
        """Wait until a worker of `release` has run, on every channel, a message that was sent after this call."""
        statement = "SELECT DISTINCT channel FROM ledger WHERE release = %s AND number > %s AND channel = ANY (%s)"
        params = [str(release), self.probe_count, list(CHANNELS)]
        eventually(lambda: len(self.host.query(statement, params)) == len(CHANNELS) or self.prober.done(), "work runs")
        assert not self.prober.done()

    def read_ledger(self, channel: str) -> list[int]:
        """Return the numbers of a channel's messages, in the order in which they have run."""
        rows = self.host.query("SELECT number FROM ledger WHERE channel = %s ORDER BY position", [channel])
        return [number for (number,) in rows]

    def check_ledger(self) -> None:
        """Wait for the remaining work. Assert that each message has run once, in order, and that no attempt failed."""
        sent = list(range(self.probe_count))
        queued = """SELECT 1 FROM wh_inbox WHERE message_type = 'shop.Step'
                    UNION ALL SELECT 1 FROM wh_outbox WHERE message_type = 'shop.Step'
                    UNION ALL SELECT 1 FROM wh_perspective_events"""
        eventually(lambda: sent[-1] in self.read_ledger("receive"), "the last message has left the broker")
        eventually(lambda: not self.host.query(queued), "the queues are empty")

        for channel in ORDERED_CHANNELS:
            assert self.read_ledger(channel) == sent, channel
        for channel in UNORDERED_CHANNELS:
            assert sorted(self.read_ledger(channel)) == sent, channel
        assert self.read_ledger("cancel") == []
        assert self.host.query("SELECT message_type, outcome FROM delivery_log WHERE outcome <> 'success'") == []
        moved = self.host.query("SELECT count(*) FROM wh_dead_letters WHERE message_type = 'shop.CalculateTax'")
        assert moved == [(len(sent),)]


def stop(*processes: subprocess.Popen[bytes]) -> None:
    """Shut processes down as a deploy would, and wait for them."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(TIMEOUT)
