"""The HTTP client and a real dashboard, with a proxy that misbehaves. `tests/system/celery` runs real workers."""

import json
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64encode
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import Mock
from uuid import uuid4

import pytest
import trustme
from celery import Celery, current_app
from django.db.models import Sum
from kombu import Message, Queue

from deadletters.client import connect
from deadletters.client.logs import MAX_REPEATS
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.sending.api import API
from deadletters.client.sending.dashboard import DashboardBusy, DashboardError
from deadletters.client.sending.remote import RemoteDashboard
from deadletters.client.sending.reporter import Reporter
from deadletters.client.storage.capture import Capture, Options
from deadletters.client.storage.deliveries import Deliveries
from deadletters.client.storage.directories import SpoolLocation
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.connectors.celery import reception
from deadletters.connectors.remote.tokens import issue_token
from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus, RemoteSource, SourceWorker, TaskCount, TaskDelivery
from tests.support.protocol import pass_time
from tests.support.workers import ROOT, TIMEOUT, eventually

pytestmark = pytest.mark.django_db(transaction=True)

HANG_UP = "hang up"
TWO_APPS = """
import os, threading
from contextlib import ExitStack
from celery import Celery, current_app, signals
from celery.contrib.testing.worker import start_worker
from deadletters.client import connect

def fail():
    raise ValueError

apps, failed = [], threading.Semaphore(0)
signals.task_failure.connect(lambda **_: failed.release(), weak=False)
with ExitStack() as stack:
    for name in ("billing", "shipping"):
        apps.append(app := Celery(name, broker="memory://", fixups=[]))
        app.conf.task_default_queue = name
        app.task(fail, name="fail")
        connect(current_app, url=os.environ["URL"], token=os.environ[name])
        stack.enter_context(start_worker(app, perform_ping_check=False, shutdown_timeout=60))
    for app in apps:
        app.send_task("fail")
        failed.acquire()
"""


class Proxy(ThreadingHTTPServer):
    """Forwards requests. `before(path, body)` or `after(path, body)` can return a response to send instead."""

    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream, self.url = upstream, f"http://127.0.0.1:{self.server_port}"
        self.headers = {}
        self.before = self.after = lambda path, body: None
        self.paths, self.closes_idle_connections, self.max_body_bytes = [], False, 2**30

    def create_certificate(self, directory):
        """Prepare TLS for localhost, and return the file of the authority."""
        authority, self.context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("localhost").configure_cert(self.context)
        authority.cert_pem.write_to_path(ca_file := str(directory / "ca.pem"))
        return ca_file

    def handle_error(self, request, client_address):
        pass


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_CONNECT(self):
        """Act as the far end of a tunnel."""
        self.server.paths.append((self.path, self.headers["Proxy-Authorization"]))
        self.send_response(200)
        self.end_headers()
        with self.server.context.wrap_socket(self.connection, server_side=True) as tunnel:
            Handler(tunnel, self.client_address, self.server)

    def do_POST(self):
        if int(self.headers["Content-Length"]) > self.server.max_body_bytes:
            self.send_error(413)  # Like nginx, without reading the body.
            return
        body, name = self.rfile.read(int(self.headers["Content-Length"])), self.path.split("/")[-2]
        self.server.paths.append(name)
        if not (answer := self.server.before(name, body)):
            with closing(HTTPConnection(self.server.upstream)) as connection:
                connection.request("POST", self.path, body, dict(self.headers))
                response = connection.getresponse()
                content = response.read()
            answer = self.server.after(name, content) or (response.status, content)
        self.close_connection = answer == HANG_UP or self.server.closes_idle_connections
        if answer != HANG_UP:
            self.send_response_only(answer[0])
            for header in self.server.headers.items():
                self.send_header(*header)
            self.send_header("Location", "/elsewhere/")
            self.send_header("Content-Length", str(len(answer[1])))
            self.end_headers()
            self.wfile.write(answer[1])

    def log_message(self, *_):
        pass


class Service:
    """The client of one worker, whose steps the test takes one at a time."""

    def __init__(self, directory, url, token, queue, app=current_app, ca_file=None, **options):
        location = SpoolLocation(app, str(directory), url, token)
        self.queue, self.capture = queue, Capture(location.directory, "1.0", Options(**options), location.find_spools)
        self.dashboard = RemoteDashboard(API(url, token, ca_file), self.capture, app)
        self.app, self.hostname, self.requests = app, "celery@test", []
        self.deliveries = Deliveries(self.capture, app, self.hostname)
        self.reporter = Reporter(self.capture, self.dashboard, self)
        self.reporter.probe = Mock(get_samples=dict)  # Its thread would make a heartbeat due at any moment.
        self.reporter.heartbeat_phase = time.monotonic()  # The second heartbeat is then a whole interval away.

    def get_queues(self):
        return [self.queue]

    def is_idle(self):
        return True

    def has_lost_broker(self):
        return False

    def run_task(self, task_id, age=60):
        message = Message(b"[]", content_type="application/json", content_encoding="utf-8")
        self.requests.append(request := Mock(message=message, time_start=time.time() - age))
        values = {
            "task": ("charge", task_id, None),
            "message": (b"[]", "application/json", "utf-8", {}, {}, {}),
            "queues": [self.queue.name],
            "retries": 0,
            "time_limits": [None, None],
            "warnings": [],
        }
        return self.deliveries.add(request, values)

    def fail(self, argument="x", **options):
        task_id = current_app.send_task("charge", [argument], queue=self.queue.name, **options).id
        (message,) = self.consume()
        self.capture.add_failure(
            message,
            Failure(message="ValueError: no"),
            reason=SourceReason.TASK_RAISED,
            task_name="charge",
            task_id=task_id,
            app=current_app,
            queues=[self.queue],
        )
        return task_id

    def consume(self):
        return list(iter(lambda: self.queue.get(no_ack=True), None))

    def step(self):
        """Do everything that a worker does periodically. Return the error, if there was one."""
        self.reporter.heartbeat_phase = time.monotonic()  # No second heartbeat falls due during the step.
        self.reporter.next_heartbeat = self.reporter.next_recovery = self.dashboard.next_upload = 0
        return self.retry()

    def retry(self):
        """Make a pass as if every back-off had ended."""
        for backoff in self.reporter.backoffs:
            backoff.next_attempt = 0
        return self.communicate()

    def communicate(self):
        try:
            if self.reporter.are_all_refused_due:
                self.reporter.communicate(is_last_pass=False)
            self.reporter.communicate(is_last_pass=False)
        except Exception as error:
            return self.reporter.handle_error(error)
        return None


@pytest.fixture
def proxy(live_server):
    with Proxy(live_server.url.removeprefix("http://")) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        yield proxy
        proxy.shutdown()


@pytest.fixture
def start(proxy, tmp_path, monkeypatch):
    """Return a function that starts a worker of the source "billing". They share a queue and a spool."""
    monkeypatch.setattr(
        "deadletters.client.storage.spool.MIN_REFUSED_SECONDS", 3600
    )  # The tests offer records themselves.
    token, started = issue_token(RemoteSource.objects.create(name="billing")), []
    with current_app.connection_for_write() as connection:
        queue = Queue(f"billing-{uuid4().hex[:8]}", channel=connection.default_channel)

        def start_service(**changes):
            started.append(Service(tmp_path / "spool", **{"url": proxy.url, "token": token, "queue": queue, **changes}))
            return started[-1]

        yield start_service
        for dashboard in (service.dashboard for service in started):
            with suppress(DashboardError):
                dashboard.api.connection.close()
            if dashboard.publisher:
                dashboard.publisher.close()


def list_identities():
    return sorted(DeadLetter.objects.values_list("origin__identity", flat=True))


def list_log_lines(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "deadletters.client"]


def recover(service, user):
    task_id = service.fail()
    service.step()
    assert services.recover(dead_letter_id=DeadLetter.objects.get(source_id=task_id).pk, user=user).is_sent


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("changes", "advice"),
    [
        ({"token": f"dls_billing_{'0' * 48}"}, "DEADLETTERS_TOKEN"),
        ({"token": "line\nbreak"}, "DEADLETTERS_TOKEN"),
        ({"token": ""}, "DEADLETTERS_TOKEN"),
        ({"url": "letters.example"}, "DEADLETTERS_URL"),
        ({"url": "file:///etc/passwd"}, "DEADLETTERS_URL"),
        ({"url": "http://127.0.0.1:1"}, "DEADLETTERS_URL"),
        ({"url": "http://127.0.0.1:port"}, "DEADLETTERS_URL"),
        ({"url": "https://127.0.0.1:1", "ca_file": __file__}, "DEADLETTERS_CA_FILE"),
    ],
)
def test_a_wrong_setting_gives_one_log_line_and_loses_nothing(start, caplog, changes, advice):
    service = start(**changes)
    task_id = service.fail()

    assert all(service.step() for _ in range(3))

    (line,) = list_log_lines(caplog)
    assert (advice in line, "dls_" in line) == (True, False)
    start().step()
    assert list_identities() == [task_id]


@pytest.mark.parametrize(("source", "changes"), [("billing", {"url": "http://127.0.0.1:1"}), ("staging", {})])
def test_records_of_uncertain_ownership_are_reported_until_they_are_moved(start, caplog, source, changes):
    other = start(token=f"dls_{source}_{'0' * 48}", **changes)
    task_id = other.fail()
    service = start()

    service.step()
    service.step()

    (line,) = list_log_lines(caplog)
    assert all(str(each.capture.spool.directory) in line for each in (service, other))
    assert (line in SourceWorker.objects.get().warnings, list_identities()) == (True, [])
    (path,) = other.capture.spool.directory.glob("*.json")
    path.rename(service.capture.spool.directory / path.name)
    service.step()
    service.step()
    assert (line in SourceWorker.objects.get().warnings, list_identities()) == (False, [task_id])


def test_the_crash_of_the_reporter_is_logged(start, capfd):
    service = start()
    service.capture.find_warnings = None

    service.reporter.run()

    assert "TypeError" in capfd.readouterr().err


def test_an_outage_is_logged_after_several_short_ones(start, capfd):
    reporter, error = start().reporter, DashboardError("The dashboard is down.")
    for _ in range(MAX_REPEATS):
        reporter.handle_error(error)
        reporter.handle_success()
    capfd.readouterr()

    reporter.handle_error(error)

    assert str(error) in capfd.readouterr().err


def test_a_worker_whose_token_is_rejected_takes_over_nothing(start):
    service = start()
    service.fail()

    assert start(token=f"dls_billing_{'0' * 48}").step()

    assert service.capture.spool.has_records()


@pytest.mark.slow
def test_a_lasting_rate_limit_is_reported_in_place_of_an_earlier_error(start, proxy, caplog, monkeypatch):
    monkeypatch.setattr("deadletters.client.sending.reporter.MAX_BUSY_SECONDS", 0)
    service = start()
    service.fail()

    proxy.before = lambda path, body: (502, b"")
    assert service.step()
    proxy.before = lambda path, body: (429, b"") if "records" in path else None
    assert all(service.step() for _ in range(2))

    worker = SourceWorker.objects.get()
    assert (len(list_log_lines(caplog)), "busy" in worker.warnings[-1], bool(worker.spool_id)) == (2, True, True)


@pytest.mark.sweep
@pytest.mark.parametrize("answer", [(200, b"<html>"), (200, b"{}"), (302, b""), (404, b""), (502, b""), HANG_UP])
def test_only_the_dashboards_own_confirmation_removes_a_record(start, proxy, caplog, answer):
    service = start()
    task_ids = sorted(service.fail() for _ in range(2))
    proxy.before = lambda path, body: answer if "records" in proxy.paths else None

    assert service.step()
    assert service.step()
    assert (len(list_log_lines(caplog)), set(proxy.paths)) == (1, {"heartbeats", "records"})

    proxy.before = lambda path, body: None
    assert not service.step()
    assert (list_identities(), service.capture.spool.has_records()) == (task_ids, False)


def test_certificates_are_verified(start, proxy, tmp_path, caplog):
    ca_file = proxy.create_certificate(tmp_path)
    proxy.socket = proxy.context.wrap_socket(proxy.socket, server_side=True)
    url = f"https://localhost:{proxy.server_port}"

    assert "cannot be verified" in str(start(url=url).step())
    assert "cannot be verified" in str(start(url=url.replace("localhost", "127.0.0.1"), ca_file=ca_file).step())
    assert proxy.paths == []
    assert not start(url=url, ca_file=ca_file).step()


def test_https_goes_through_the_proxy_of_the_environment(start, proxy, tmp_path, monkeypatch):
    monkeypatch.setenv("https_proxy", proxy.url.replace("//", "//a%40b:c@"))
    monkeypatch.setenv("no_proxy", "other.example")

    assert not start(url="https://localhost:1", ca_file=proxy.create_certificate(tmp_path)).step()

    assert proxy.paths == [("localhost:1", f"Basic {b64encode(b'a@b:c').decode()}"), "heartbeats", "claims"]


def test_a_connection_that_was_closed_while_idle_is_replaced(start, proxy):
    service, proxy.closes_idle_connections = start(), True
    task_id = service.fail()

    assert not service.step()

    assert (list_identities(), proxy.paths) == ([task_id], ["heartbeats", "records", "claims"])


@pytest.mark.slow
@pytest.mark.parametrize("answer", [(413, b""), (500, b""), (503, b""), HANG_UP])
def test_a_refused_record_is_kept_and_reported_and_does_not_block_the_others(start, proxy, answer):
    service = start()
    before, *refused, after = [service.fail(argument) for argument in ("a", "poison", "poison", "poison", "b")]
    proxy.before = lambda path, body: answer if b"poison" in body else None

    eventually(
        lambda: not service.step() or answer[0] in (413, 500), "the dashboard is no longer taken to be unavailable"
    )
    service.step()

    worker = SourceWorker.objects.get()
    assert list_identities() == sorted([before, after])
    assert (worker.spooled, worker.refused, any("refused" in warning for warning in worker.warnings)) == (0, 3, True)
    proxy.before = lambda path, body: None
    start().step()
    assert set(refused) < set(list_identities())


def test_a_record_that_is_refused_with_its_view_is_sent_without(start, proxy):
    service = start()
    service.capture.spool.add({"kind": "failure", "type": "charge", "id": "1", "body": "x", "decoded": ["large"]})
    proxy.before = lambda path, body: (413, b"") if b"large" in body else None

    service.step()

    assert list_identities() == ["1"]


@pytest.mark.sweep
@pytest.mark.parametrize("answer", [(500, b""), (502, b""), HANG_UP])
def test_one_failed_request_is_not_a_refusal(start, proxy, answer):
    service, answers = start(), [answer]
    task_id = service.fail()
    proxy.before = lambda path, body: answers.pop() if path == "records" and answers else None

    service.step()
    assert not service.step()

    assert (list_identities(), service.dashboard.last_refusal) == ([task_id], "")


def test_a_dashboard_that_stores_nothing_is_not_asked_about_every_record(start, proxy):
    service = start()
    for _ in range(8):
        service.fail()
    proxy.before = lambda path, body: (500, b"") if path == "records" else None

    assert service.step()

    assert service.capture.spool.refused_count == 0


def test_a_spool_that_cannot_be_written_is_reported_and_logged_once(start, tmp_path, caplog):
    (tmp_path / "spool").touch()
    service = start()
    service.capture.spool.check_directory()
    task_ids = sorted(service.fail() for _ in range(2))

    service.step()

    (line,) = list_log_lines(caplog)
    assert (line in SourceWorker.objects.get().warnings, list_identities()) == (True, task_ids)


def test_a_record_of_a_kind_that_the_dashboard_does_not_know_is_kept(start):
    service = start()
    service.capture.spool.add({"kind": "from a newer client"})
    task_id = service.fail()

    assert not service.step()

    assert (list_identities(), service.capture.spool.refused_count) == ([task_id], 1)


@pytest.mark.slow
def test_a_task_of_several_megabytes_is_reported_and_recovered(start, lea):
    service = start()
    service.fail("é" * 2_000_000)
    service.step()
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=lea)

    service.step()

    assert [message.payload[0] for message in service.consume()] == [["é" * 2_000_000]]


@pytest.mark.slow
def test_an_answer_that_comes_before_the_end_of_the_request_is_read(start, proxy, caplog):
    service, proxy.max_body_bytes = start(), 10_000
    service.fail("x" * 20_000_000)

    service.step()

    (line,) = list_log_lines(caplog)
    assert "status 413" in line


@pytest.mark.slow
def test_a_busy_dashboard_is_not_an_error(start, proxy, caplog):
    service = start()
    service.fail()
    answers = {"records": (429, b""), "claims": (429, b"")}
    proxy.before = lambda path, body: answers.pop(path, None)

    assert all(isinstance(service.step(), DashboardBusy) for _ in range(2))
    assert (list_log_lines(caplog), DeadLetter.objects.count()) == ([], 1)


def watch_uploads(proxy, answer=lambda kinds: None):
    """Return a list that receives the kinds of the records in each upload. `answer` can replace the response."""
    uploads = []

    def before(path, body):
        if path != "records":
            return None
        uploads.append([record["kind"] for record in json.loads(body)["records"]])
        return answer(uploads[-1])

    proxy.before = before
    return uploads


@pytest.mark.parametrize(("status", "is_kept"), [(429, True), (503, False)])
def test_connection_to_an_unavailable_server_is_not_reused(proxy, status, is_kept):
    proxy.before = lambda path, body: (status, b"")
    api = API(f"{proxy.url}/api/v1/", "token", None)

    with closing(api.connection):
        with pytest.raises(DashboardError):
            api.post("heartbeats", {}, "source")

        assert (api.connection.sock is not None) == is_kept


@pytest.mark.parametrize("status", [429, 503])
def test_retry_after_is_read_as_seconds_or_as_a_date_on_the_servers_clock(start, proxy, status):
    service, proxy.before = start(), lambda path, body: (status, b"")
    dates = {"Sun, 06 Nov 1994 08:49:37 GMT": 37, "Sun Nov  6 08:49:09 1994": 9, "Sat, 05 Nov 1994 08:49:37 GMT": 0}

    for value, seconds in {"25": 25, "86400": 60, "-1": 0, "nan": 0, "soon": 0, **dates}.items():
        proxy.headers = {"Retry-After": value, "Date": "Sun, 06 Nov 1994 08:49:00 GMT"}
        assert service.step().retry_after == seconds


def test_failures_that_must_wait_hold_up_only_their_own_endings(start, proxy, lea):
    service = start()
    recover(service, lea)
    failing, succeeding = service.run_task(service.fail()), service.run_task("other")
    uploads = watch_uploads(proxy, lambda kinds: (429, b"") if "failure" in kinds else None)
    proxy.headers = {"Retry-After": "60"}
    assert service.step()

    service.deliveries.end(failing, "FAILURE")
    service.deliveries.end(succeeding, "SUCCESS")
    assert [service.communicate(), service.communicate()] == [None, None]
    assert not service.reporter.communicate(is_last_pass=True)

    assert uploads == [["running", "running"], ["failure"], ["ended"], ["acknowledgement"]]


@pytest.mark.parametrize("status", [413, 504])
def test_dashboard_keeps_its_copy_of_a_task_while_the_failure_is_postponed(start, proxy, status):
    service, neighbour = start(), start()
    neighbour.step()
    delivery = service.run_task(task_id := service.fail("unlucky"))
    proxy.before = lambda path, body: (status, b"") if b'"failure"' in body and task_id.encode() in body else None
    service.step()
    service.deliveries.end(delivery, "FAILURE")

    for _attempt in range(10):
        service.fail()
        service.step()
    neighbour.step()  # It shares the spool, and has not seen the refusal.
    assert TaskDelivery.objects.get().record is not None
    assert not service.capture.spool.has_records()  # Waiting records would delay the letters of lost tasks.

    proxy.before = lambda path, body: None
    service.capture.spool.offer_refused(everything=True)
    assert service.step() is None
    assert task_id in list_identities()
    assert (TaskDelivery.objects.get().record, service.capture.spool.has_records()) == (None, False)


def test_ending_is_not_sent_with_a_failure_that_the_dashboard_then_refuses(start, proxy):
    service = start()
    delivery = service.run_task("1")
    service.step()
    service.capture.failure_ids["1"] = service.capture.spool.add({"kind": "failure", "id": "1"})
    service.deliveries.end(delivery, "FAILURE")

    assert service.step() is None

    assert (service.capture.spool.refused_count, TaskDelivery.objects.get().record is not None) == (2, True)


@pytest.mark.parametrize(("state", "is_kept"), [("FAILURE", True), ("SUCCESS", False)])
def test_dashboard_keeps_its_copy_of_a_task_whose_failure_a_full_spool_has_lost(start, state, is_kept):
    service = start(max_spool_bytes=5_000)
    delivery = service.run_task(service.fail("x" * 10_000))
    service.step()

    service.deliveries.end(delivery, state)
    service.step()

    assert (service.capture.spool.count_dropped(), TaskDelivery.objects.get().record is not None) == (1, is_kept)


def test_heartbeats_and_claims_that_must_wait_hold_up_no_failure(start, proxy):
    service = start()
    service.step()
    proxy.headers, proxy.before = {"Retry-After": "60"}, lambda path, body: None if path == "records" else (429, b"")
    assert service.step()
    service.communicate()
    task_id = service.fail()
    proxy.paths.clear()

    assert not service.communicate()

    assert (proxy.paths, list_identities()) == (["records"], [task_id])


@pytest.mark.parametrize("ending", ["shutdown", "failed recovery"])
def test_failures_gather_for_upload_seconds_and_receipts_do_not(start, proxy, ending):
    service, uploads = start(), watch_uploads(proxy)
    proxy.after = lambda path, body: (200, json.dumps({**json.loads(body), "upload_seconds": 15}).encode())
    for _ in range(3):
        service.fail()
        service.communicate()
    service.capture.add_receipt(task_name="charge", token="unknown")
    service.communicate()

    token = "unknown" if ending == "failed recovery" else None
    service.capture.spool.add({"kind": "failure", "type": "charge", "body": "x", "token": token})
    service.reporter.communicate(is_last_pass=ending == "shutdown")

    assert uploads == [["failure"], ["receipt"], ["failure"] * 3]


@pytest.mark.sweep
@pytest.mark.parametrize("answer", [(504, b""), (502, b""), (503, b"")])
def test_overload_sets_nothing_aside_and_costs_one_upload_for_each_attempt(start, proxy, answer):
    service = start()
    task_ids = sorted(service.fail() for _ in range(3))
    uploads = watch_uploads(proxy, lambda kinds: answer if kinds else None)

    assert all(service.retry() for _ in range(10))

    assert (sum(map(bool, uploads)), proxy.paths.count("heartbeats")) == (10, 1)
    watch_uploads(proxy)
    assert (service.retry(), list_identities(), service.dashboard.last_refusal) == (None, task_ids, "")


def test_running_task_is_offered_until_the_dashboard_is_back(start, proxy):
    service = start()
    service.run_task("1")
    watch_uploads(proxy, lambda kinds: (502, b""))
    assert all(service.retry() for _ in range(7))

    uploads = watch_uploads(proxy)

    assert (service.retry(), service.retry(), uploads) == (None, None, [["running"]])


def test_task_that_ran_long_last_time_is_reported_with_the_ending_of_another(start, proxy):
    service, uploads = start(), watch_uploads(proxy)
    delivery = service.run_task("long")
    service.communicate()

    for task_id in ("short", "next"):
        service.deliveries.end(delivery, "SUCCESS")
        delivery = service.run_task(task_id, age=-60)
        service.communicate()

    assert uploads == [["running"], ["ended", "running"], ["ended"]]


def test_poller_is_back_within_five_seconds_of_a_long_outage(start, proxy):
    service = start()
    service.step()
    proxy.before = lambda path, body: (502, b"") if path == "claims" else None

    assert all(service.step() for _ in range(6))

    assert service.reporter.claim_backoff.seconds_left <= 5


def test_failed_recovery_that_cannot_be_sent_stops_claims_only_for_a_while(start, proxy, lea, monkeypatch):
    service = start()
    recover(service, lea)
    service.capture.spool.add({"kind": "failure", "type": "charge", "body": "x", "token": "unknown"})
    watch_uploads(proxy, lambda kinds: (503, b"") if "failure" in kinds else None)
    proxy.headers = {"Retry-After": "60"}
    assert all(service.step() for _ in range(5))
    assert (service.communicate(), service.consume()) == (None, [])

    monkeypatch.setattr("deadletters.client.sending.reporter.MAX_CLAIM_PAUSE_SECONDS", 0)
    service.communicate()

    assert len(service.consume()) == 1


def test_times_are_corrected_by_the_dashboards_clock(start, proxy):
    service, earlier = start(), datetime.now(UTC) - timedelta(hours=2)
    heartbeat = (200, json.dumps({"source": "billing", "time": earlier.isoformat()}).encode())
    proxy.after = lambda path, body: heartbeat if path == "heartbeats" else None
    service.fail()

    service.step()

    assert abs(DeadLetter.objects.get().dead_lettered_at - earlier) < timedelta(hours=1)


def test_losses_during_an_outage_are_reported_by_the_next_worker(start):
    start(max_spool_bytes=10).fail()

    start().step()

    assert SourceWorker.objects.get().dropped == 1


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["records", "claims"])
def test_lost_responses_neither_lose_nor_repeat_anything(start, proxy, lea, lost):
    service, answers = start(), [HANG_UP, HANG_UP, None] * 10
    proxy.after = lambda path, body: answers.pop(0) if path == lost and answers else None
    service.fail()
    eventually(lambda: not service.step() and DeadLetter.objects.exists(), "the failure is stored")
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=lea)

    for _ in range(4):
        service.capture.spool.offer_refused(everything=True)
        service.step()

    letter = DeadLetter.objects.get()
    assert (len(service.consume()), letter.occurrence_count, bool(letter.redelivered_at)) == (1, 1, True)


def test_fields_of_a_newer_dashboard_are_ignored_and_a_foreign_queue_is_refused(start, proxy, lea):
    service = start()
    recover(service, lea)

    def change(path, body):
        response = {**json.loads(body), "new": 1}
        for recovery in response.get("recoveries", []):
            recovery |= {"new": 1, "destination": "payroll"}
        return 200, json.dumps(response).encode()

    proxy.after = change
    service.step()
    service.step()

    letter = DeadLetter.objects.get(recovery_status=RecoveryStatus.HELD)
    assert 'does not consume the queue "payroll"' in letter.refusal
    assert service.consume() == []


@pytest.mark.slow
def test_a_recovery_waits_while_the_workers_broker_is_unreachable(start, lea, monkeypatch):
    service = start()
    recover(service, lea)

    monkeypatch.setenv("CELERY_BROKER_WRITE_URL", "redis://127.0.0.1:1/0")
    service.step()
    service.step()
    assert any("broker" in warning for warning in SourceWorker.objects.get().warnings)
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.RECOVERING

    monkeypatch.delenv("CELERY_BROKER_WRITE_URL")
    eventually(lambda: not service.step() and service.consume(), "the task is published")
    service.step()
    assert not any("broker" in warning for warning in SourceWorker.objects.get().warnings)


def test_a_worker_that_does_not_poll_claims_only_when_a_heartbeat_tells_it_to(start, proxy, lea):
    fleet = [start() for _ in range(9)]
    service = fleet[4]
    for each in [*fleet, service]:
        each.step()
    proxy.paths.clear()

    recover(service, lea)
    assert proxy.paths == ["heartbeats", "records"]

    pass_time(2)
    proxy.after = lambda path, body: (502, b"") if path == "claims" else None
    assert service.step()
    proxy.after = lambda path, body: None
    service.step()  # No recovery is waiting any more, but the lost claim is repeated.
    assert len(service.consume()) == 1


def test_routes_are_sent_again_only_if_the_dashboard_does_not_confirm_them(start, proxy):
    service, bodies = start(), []
    proxy.before = lambda path, body: bodies.append(body) if path == "heartbeats" else None
    service.reporter.send_heartbeat()
    service.reporter.send_heartbeat()
    SourceWorker.objects.all().delete()
    service.reporter.send_heartbeat()
    assert SourceWorker.objects.get().routes == service.reporter.routes

    proxy.after = lambda path, body: (200, b'{"source": "billing"}')  # The dashboard has been rolled back.
    service.reporter.send_heartbeat()
    service.reporter.send_heartbeat()
    assert [b'"routes"' in body for body in bodies] == [True, False, False, True, False, True, True]


def test_a_recovery_is_not_published_once_its_lease_may_have_ended(start, proxy, lea):
    service = start()
    recover(service, lea)
    proxy.after = lambda path, body: (200, json.dumps({**json.loads(body), "lease_seconds": 1e-9}).encode())

    service.step()

    assert service.consume() == []
    assert [record["outcome"] for record in next(service.capture.spool.read_batches())] == ["released"]


def test_stopping_sends_the_last_records_the_refused_ones_and_a_last_heartbeat(start, proxy):
    service = start()
    refused = service.fail()
    proxy.before = lambda path, body: (413, b"") if b"record_id" in body else None
    service.reporter.start()
    eventually(lambda: "claims" in proxy.paths, "the worker is running")
    proxy.before = lambda path, body: None

    last = service.fail()
    service.reporter.stop()
    service.reporter.join()

    assert (list_identities(), SourceWorker.objects.get().is_stopped) == (sorted([refused, last]), True)


@pytest.mark.slow
def test_workers_of_two_apps_in_one_process_report_to_their_own_sources(live_server, tmp_path):
    environment = {"URL": live_server.url, "TMPDIR": str(tmp_path)}
    environment |= {name: issue_token(RemoteSource.objects.create(name=name)) for name in ("billing", "shipping")}

    subprocess.run([sys.executable, "-c", TWO_APPS], env=environment, cwd=ROOT, check=True, timeout=TIMEOUT)

    letters = DeadLetter.objects.values_list("source_table", "destination")
    assert sorted(letters) == [("billing", "billing"), ("shipping", "shipping")]


def test_connect_rejects_wrong_arguments_at_once():
    with Celery(set_as_current=False, fixups=[]) as app:
        with pytest.raises(TypeError, match="Celery app"):
            connect(object())
        with pytest.raises(TypeError, match="exlude"):
            connect(app, exlude=["a"])
        with pytest.raises(ValueError, match="exclude"):
            connect(app, exclude="a")


@pytest.mark.parametrize("moment", ["before", "after"])
def test_counts_are_added_once_if_a_heartbeat_or_its_response_is_lost(start, proxy, moment):
    service = start()
    service.capture.counter.add("charge", "succeeded")
    setattr(proxy, moment, lambda path, body: HANG_UP)
    assert service.step()

    service.capture.counter.add("charge", "succeeded")
    setattr(proxy, moment, lambda path, body: None)
    assert [service.step(), service.step()] == [None, None]

    assert TaskCount.objects.aggregate(total=Sum("succeeded")) == {"total": 2}


def test_task_that_logs_errors_is_reported_first_and_the_last_heartbeats_report_all_others(start):
    service = start()
    for number in range(1_000):
        service.capture.counter.add(f"{number:0200}", "succeeded")
    service.capture.counter.add("mail", "logged_error")

    service.reporter.communicate(is_last_pass=False)
    assert TaskCount.objects.filter(task="mail").exists()
    assert TaskCount.objects.count() < 500

    assert service.reporter.communicate(is_last_pass=True)
    assert TaskCount.objects.count() == 1_001


def test_ending_or_retry_does_not_stay_in_the_spool_if_the_dashboard_refuses_it(start, proxy):
    service = start()
    proxy.after = lambda path, body: (200, body.replace(b'"stored"', b'"refused"'))
    service.capture.spool.add({"kind": "ended", "running_id": "1", "id": "1", "state": "SUCCESS"})
    service.capture.spool.add({"kind": "retry", "token": "1", "due_at": "2020-01-01T00:00:00+00:00"})

    assert service.step() is None

    assert service.capture.spool.has_records() is False
    assert service.capture.spool.refused_count == 0


def test_pickle_is_published_only_with_the_option_that_the_refusal_names(start, lea, client):
    service = start()
    service.fail(serializer="pickle")
    service.step()
    letter = DeadLetter.objects.get()
    services.recover(user=lea, dead_letter_id=letter.pk)
    service.step()
    service.step()

    client.force_login(lea)
    assert service.consume() == []
    assert SERIALIZER_CHECK in SourceWorker.objects.get().checks
    assert "allow_pickle=True" in client.get(letter.get_absolute_url()).text

    services.recover(user=lea, dead_letter_id=letter.pk)
    start(allow_pickle=True).step()
    assert len(service.consume()) == 1


def test_worker_takes_the_interval_of_its_heartbeats_from_the_dashboard(start, monkeypatch):
    monkeypatch.setattr("deadletters.connectors.remote.pace.WORKERS_PER_INTERVAL", 1)
    fleet = [start() for _ in range(9)]
    for each in [*fleet, fleet[4]]:
        each.step()
    reception.check()

    for service, seconds in [(fleet[0], 20), (fleet[4], 60)]:
        service.step()
        assert service.reporter.next_heartbeat - service.reporter.heartbeat_phase == pytest.approx(seconds)
