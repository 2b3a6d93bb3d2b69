"""The Celery connector in the stand-alone project. `tests/system/celery` checks its rules in other set-ups."""

import json
import os
import pickle
import signal
import subprocess
import sys
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from uuid import uuid4

import pytest
from celery import Celery, beat, current_app, signals
from celery.app.trace import build_tracer
from django.db import connections
from django.db.migrations.recorder import MigrationRecorder
from django.db.models.expressions import RawSQL
from django.db.models.functions import Now

from deadletters.client.hooks.attempt_state import Attempt
from deadletters.client.hooks.attempts import ObservedTrace
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import BY_NAME_HEADER, PARAMETERS_HEADER
from deadletters.common.tokens import TOKEN_HEADER, format_token
from deadletters.connectors import ConnectorError
from deadletters.connectors.celery import CeleryConnector
from deadletters.connectors.celery.running import MAX_MISSED_CHECKS
from deadletters.connectors.celery.standby import OUTDATED
from deadletters.connectors.importing.importer import run_import
from deadletters.groups.refingerprint import update_groups
from deadletters.letters import services
from deadletters.models import DeadLetter, FailureGroup, Occurrence, RecoveryStatus, SourceWorker, TaskDelivery
from queues.conf import conf as queues_conf
from queues.core.outcomes import FailureReason
from queues.models import OutboxMessage, ServiceInstance
from queues.store.workers import save_heartbeat
from queues.workers import circuits
from queues.workers.wakeups import DRAIN_TASK
from tests.support.connectors import import_from_source, recover_all, recover_and_drain
from tests.support.draining import drain
from tests.support.protocol import check_workers
from tests.support.urls import get_url
from tests.support.workers import ROOT, database_url, eventually

pytestmark = pytest.mark.django_db(transaction=True)

CONFIG = """
subject_rules = [{subject = "order", id = "args[0].id"}, {subject = "cart", id = "kwargs.cart"}]

[connectors.source]
backend = "deadletters.connectors.celery.CeleryConnector"
options = {spool_dir = "${TEST_DIR}/spool"}
"""


class Worker:
    """A prefork worker that runs `celery_tasks` from a queue of its own."""

    def __init__(self, directory, broker_url, transport_options):
        self.directory = directory
        self.queue = f"orders-{uuid4().hex[:8]}"
        self.config = {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}
        self.app = Celery(set_as_current=False, fixups=[])
        self.app.conf.update(
            broker_write_url=broker_url, broker_transport_options=transport_options, task_default_queue=self.queue
        )
        (directory / "config.toml").write_text(CONFIG)
        (directory / "records").touch()
        self.environment = os.environ | {
            "DJANGO_SETTINGS_MODULE": "tests.settings",
            "DATABASE_URL": database_url(),
            "CELERY_BROKER_URL": broker_url,
            "DEADLETTERS_CONFIG": str(directory / "config.toml"),
            "TEST_DIR": str(directory),
            "TMPDIR": str(directory),
        }
        options = f"-Q {self.queue} -c 1 -I {__package__}.celery_tasks --without-mingle --without-gossip"
        self.log = directory / "worker.log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "celery", "-A", "deadletters.standalone", "worker", *options.split()],
                env=self.environment,
                cwd=ROOT,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def send(self, name, *args, kwargs=None, **options):
        return self.app.send_task(name, args, kwargs, ignore_result=True, **options).id

    def send_bytes(self, body, content_type, **headers):
        with self.app.producer_or_acquire() as producer:
            producer.publish(body, routing_key=self.queue, content_type=content_type, headers=headers)

    def get_records(self):
        assert self.process.poll() is None
        return set((self.directory / "records").read_text().splitlines())

    def wait_until_imported(self):
        """Wait until the worker has handled the messages that were sent so far, and has emptied its spool."""
        marker = self.send("charge", {"id": "marker"})
        eventually(lambda: DeadLetter.objects.filter(source_id=marker).exists(), "the marker is imported")
        DeadLetter.objects.filter(source_id=marker).delete()

    def recover(self, task_id, user):
        """Recover a task's letter, and return the letter once it has an outcome."""
        letter = DeadLetter.objects.get(source_id=task_id)
        assert services.recover(dead_letter_id=letter.pk, user=user, acknowledge_warnings=True).is_sent
        self.send(DRAIN_TASK, "wh_outbox")
        settled = DeadLetter.objects.filter(pk=letter.pk).exclude(recovery_status=RecoveryStatus.RECOVERING)
        return eventually(settled.first, "the recovery has an outcome")

    def fix(self):
        (self.directory / "fixed").touch()

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.app.close()
        print(self.log.read_text()[-20_000:])  # noqa: T201 - shown if the test fails


@pytest.fixture
def worker(tmp_path, settings, connect):
    with closing(Worker(tmp_path, settings.CELERY_BROKER_URL, settings.CELERY_BROKER_TRANSPORT_OPTIONS)) as worker:
        connect(worker)
        yield worker


@pytest.mark.slow
def test_the_check_command_sends_a_task_that_succeeds_when_it_is_recovered(worker, lea):
    command = [sys.executable, "-m", "deadletters.client", "check", "-A", "deadletters.standalone", "--timeout"]
    run = partial(subprocess.run, env=worker.environment, cwd=ROOT, capture_output=True, text=True, check=False)
    eventually(SourceWorker.objects.exists, "the worker is connected")
    outbox_queue = queues_conf().get_celery_queue("outbox")

    result = run([*command, "0"])
    assert (result.returncode, f"“{outbox_queue}”" in result.stdout.splitlines()[-1]) == (1, True), result.stdout
    save_heartbeat(uuid4(), {"celery_queues": [outbox_queue]})
    ServiceInstance.objects.update(last_heartbeat_at=datetime.now(UTC) + timedelta(hours=1))
    result = run([*command, "180"])

    assert result.returncode == 0, result.stdout + result.stderr
    letter = DeadLetter.objects.get()
    assert (letter.destination, letter.get_absolute_url() in result.stdout) == (worker.queue, True)
    assert worker.recover(letter.source_id, lea).recovery_status == RecoveryStatus.RECOVERED


def test_a_failed_task_is_captured_as_sent_and_its_recovery_resumes_the_chain(worker, lea, client):
    cart = uuid4()
    task_id = worker.send(
        "charge",
        {"id": 42},
        kwargs={"cart": cart, "password": "hunter2", "pin": "hunter3"},
        chain=[worker.app.signature("record", queue=worker.queue)],
        compression="gzip",
    )

    letter = eventually(DeadLetter.objects.first, "the failure is imported")
    assert (str(letter.source_id), letter.message_type, letter.destination) == (task_id, "charge", worker.queue)
    assert json.loads(bytes(letter.envelope_raw))[0] == [{"id": 42}]
    subjects = set(letter.subjects.values_list("type", "id"))
    assert subjects == {("customer", "ada"), ("order", "42"), ("cart", str(cart))}
    assert letter.error_text.startswith("ValueError: The card was declined")
    assert "The bank is slow" in letter.error_text
    assert "celery_tasks.py" in letter.error_text
    assert letter.next_recovery_at is None
    client.force_login(lea)
    for name in ("letter_detail", "letter_export"):
        response = client.get(get_url(name, letter))
        assert response.status_code == 200
        assert b"hunter" not in response.getvalue()
    assert json.loads(letter.metadata)["parameters"] == "order; record(value)"

    assert worker.recover(task_id, lea).recovery_status == RecoveryStatus.PENDING
    worker.fix()
    assert worker.recover(task_id, lea).recovery_status == RecoveryStatus.RECOVERED
    assert eventually(worker.get_records, "the chain continues") == {"charged 42"}
    assert list(Occurrence.objects.order_by("number").values_list("outcome", flat=True)) == [
        "failed_again",
        "recovered",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [1, 2])
def test_other_tasks_that_inherit_the_token_do_not_decide_the_outcome(worker, lea, protocol):
    worker.app.conf.task_protocol = protocol
    worker.send("forward_headers")
    letter = eventually(DeadLetter.objects.first, "the failure is imported")
    worker.fix()

    services.recover(dead_letter_id=letter.pk, user=lea)
    worker.send(DRAIN_TASK, "wh_outbox")
    eventually(worker.get_records, "the first of the other tasks succeeds")
    eventually(DeadLetter.objects.filter(message_type="unpicklable").exists, "the second gets its own letter")

    eventually(DeadLetter.objects.filter(pk=letter.pk, error_text__contains="raised Ignore").exists, "it reopens")
    assert list(letter.occurrences.order_by("number").values_list("outcome", flat=True)) == ["failed_differently", None]


@pytest.mark.slow
def test_unknown_task_of_protocol_1_keeps_its_letter_when_it_fails_again(worker, lea):
    worker.app.conf.task_protocol = 1
    task_id = worker.send("unregistered")
    eventually(DeadLetter.objects.exists, "the failure is imported")

    letter = worker.recover(task_id, lea)

    assert (letter.message_type, letter.occurrence_count) == ("unregistered", 2)


@pytest.mark.slow
def test_a_time_limit_makes_one_group_wherever_it_interrupts_a_task(worker):
    places = ["task", "helper", "library", "handler", "wrapped", "replaced", "logged"]
    for place in places:
        worker.send("build_report", place)
    worker.send("soft_limit")
    eventually(lambda: DeadLetter.objects.count() == len(places) + 1, "the failures are imported")

    update_groups()

    assert sorted(FailureGroup.objects.values_list("title", "letters")) == [
        ("SoftTimeLimitExceeded", 1),
        ("SoftTimeLimitExceeded", len(places)),
    ]


@pytest.mark.slow
def test_hidden_arguments_stay_hidden_through_retries_and_recoveries(worker, lea, client):
    name, answer = uuid4().hex, uuid4().hex
    task_id = worker.send("sign_in", name, kwargs={"answer": answer}, argsrepr="(hidden,)", kwargsrepr="{...}")
    eventually(DeadLetter.objects.exists, "the failure is imported")
    client.force_login(lea)

    for _ in range(2):
        page = client.get(get_url("letter_detail", DeadLetter.objects.get())).text
        assert name not in page
        assert answer not in page
        assert worker.recover(task_id, lea).recovery_status == RecoveryStatus.PENDING
    worker.fix()

    assert worker.recover(task_id, lea).recovery_status == RecoveryStatus.RECOVERED
    assert worker.get_records() == {json.dumps([name, answer, "(hidden,)", "{...}"])}


@pytest.mark.slow
@pytest.mark.parametrize("task", ["use_answers", "crash_once"])
def test_retry_hides_only_what_the_sender_hid_after_changed_arguments_or_a_crash(worker, task):
    worker.send(task, ["hidden answer"], argsrepr="([],)")
    worker.send(task, ["open answer"])

    eventually(lambda: len(worker.get_records()) == 2, "both retries have run")

    records = worker.get_records()
    assert "([],)" in records
    assert any("open answer" in record for record in records)


@pytest.mark.slow
def test_hidden_argument_that_has_become_a_keyword_stays_hidden_in_a_retry(worker):
    task_id, answer = str(uuid4()), uuid4().hex
    headers = {PARAMETERS_HEADER: "name, answer", BY_NAME_HEADER: "1", TOKEN_HEADER: format_token(uuid4())}
    worker.fix()

    worker.send("sign_in", "ann", answer, task_id=task_id, argsrepr="('ann', '***')", headers=headers)

    (record,) = eventually(worker.get_records, "the retry has run")
    _, received, *reprs = json.loads(record)
    assert received == answer
    assert answer not in str(reprs)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ('[["secret"], {"id": 7}, {}]', ["argsrepr"]),
        ('[["***"], {"id": 7}, {}]', []),
        ("no longer decodable", ["argsrepr", "kwargsrepr"]),
    ],
    ids=["hidden", "nothing hidden", "unreadable"],
)
def test_hiding_headers_are_found_from_the_encoded_body(body, expected):
    reprs = {"argsrepr": "('***',)", "kwargsrepr": "{'id': 7}"}
    attempt = Attempt("sign_in", "id", None, reprs=reprs, encoded_body=(body, "application/json", "utf-8"))

    assert list(attempt.select_hiding_reprs()) == expected


@pytest.mark.slow
def test_arguments_that_nobody_has_hidden_stay_visible_through_retries_and_recoveries(worker, lea, client):
    name = uuid4().hex
    task_id = worker.send("sign_in", name, kwargs={"answer": datetime.now(UTC)})
    eventually(DeadLetter.objects.exists, "the failure is imported")
    client.force_login(lea)

    letter = worker.recover(task_id, lea)

    assert name in client.get(get_url("letter_detail", letter)).text
    assert "hidden_arguments" not in json.loads(letter.metadata)


class CreatesFile:
    """Creates a file if it is unpickled."""

    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return open, (str(self.path), "w")


@pytest.mark.slow
def test_each_kind_of_failure_has_its_reason_and_our_own_tasks_have_no_letter(worker, tmp_path):
    expected = {
        "unpicklable": FailureReason.MAX_ATTEMPTS_EXCEEDED,
        "soft_limit": FailureReason.LEASE_EXPIRED,
        "unregistered": FailureReason.UNKNOWN,
    }
    for name in (*expected, "deadletters.removed", DRAIN_TASK):  # The last one fails, because it needs an argument.
        worker.send(name)
    refused = pickle.dumps(CreatesFile(tmp_path / "unpickled"))
    worker.send_bytes(refused, "application/x-python-serialize", task="record", id=str(uuid4()))
    worker.wait_until_imported()

    reasons = dict(DeadLetter.objects.values_list("message_type", "failure_reason"))
    assert reasons == {**expected, "record": FailureReason.SERIALIZATION_ERROR}
    terms = {letter.source_reason for letter in DeadLetter.objects.all()}
    assert terms == {"task_raised", "soft_time_limit_exceeded", "unregistered_task", "invalid_message"}
    assert bytes(DeadLetter.objects.get(message_type="record").envelope_raw) == refused
    assert not (tmp_path / "unpickled").exists()


@pytest.mark.slow
def test_terminal_is_not_retried_and_a_soft_time_limit_gives_a_warning(worker):
    for name in ("decline", "soft_limit", "hide_soft_limit"):
        worker.send(name)
    worker.wait_until_imported()

    letters = {letter.message_type: letter for letter in DeadLetter.objects.all()}
    assert letters["decline"].source_reason == "terminal"
    assert letters["decline"].attempts_when_dlq == 1
    codes = {name: [warning.code for warning in letter.get_warning_details()] for name, letter in letters.items()}
    assert codes == {"decline": [], "soft_limit": ["may_have_run"], "hide_soft_limit": ["may_have_run"]}


@pytest.mark.slow
def test_only_the_call_that_beat_sent_is_periodic(worker, lea):
    worker.app.conf.beat_schedule = {"poll": {"task": "poll", "schedule": 3600}}
    service = beat.Service(worker.app, scheduler_cls=beat.Scheduler)
    signals.beat_init.send(sender=service)

    periodic_id = service.scheduler.apply_async(service.scheduler.schedule["poll"]).id
    other_id = worker.send("poll")
    eventually(lambda: DeadLetter.objects.count() == 4, "both calls and their subtasks have failed")

    periodic = DeadLetter.objects.get(origin__is_periodic=True)
    assert str(periodic.source_id) == periodic_id
    assert periodic.origin["call"] == DeadLetter.objects.get(source_id=other_id).origin["call"]
    assert worker.recover(periodic_id, lea).origin["is_periodic"]


def test_recovery_resets_the_retry_count_and_the_times(celery, lea):
    soon = datetime.now(UTC) + timedelta(hours=1)
    current_app.send_task(
        "shop.charge", queue=celery.queue.name, retries=3, eta=soon, expires=soon, headers={"tenant": "a"}
    )
    celery.fail_redelivered()
    import_from_source()

    recover_all(lea)
    drain("wh_outbox")

    (message,) = celery.consume()
    assert [message.headers[name] for name in ("retries", "eta", "expires", "tenant")] == [0, None, None, "a"]
    assert "expiration" not in message.properties


def test_a_recovery_waits_while_the_broker_is_unreachable(celery, lea, monkeypatch):
    bodies = celery.add_failures(1)
    import_from_source()
    recover_all(lea)

    monkeypatch.setenv("CELERY_BROKER_WRITE_URL", "redis://127.0.0.1:1/0")
    drain("wh_outbox")

    assert OutboxMessage.objects.get().error is None  # The outage did not count as a failed attempt.
    assert not celery.take_redelivered()

    monkeypatch.delenv("CELERY_BROKER_WRITE_URL")
    circuits.reset()
    OutboxMessage.objects.update(scheduled_for=Now())
    drain("wh_outbox")
    assert celery.take_redelivered() == bodies


@pytest.mark.parametrize(
    "other", [{"broker_url": "redis://elsewhere:6379/0"}, {"broker_transport_options": {"global_keyprefix": "other"}}]
)
def test_a_task_of_another_broker_is_refused_until_that_broker_is_named_as_an_alias(celery, connect, lea, other):
    with Celery(set_as_current=False, fixups=[]) as celery.app:
        celery.app.conf.update({"broker_read_url": other.get("broker_url", current_app.conf.broker_url), **other})
        bodies = celery.add_failures(1)
        (letter,) = import_from_source()

        letter = recover_and_drain(letter, lea)

        address = describe_broker(celery.app)
    assert (letter.recovery_status, celery.take_redelivered()) == (RecoveryStatus.HELD, [])
    assert address in letter.refusal

    connect(celery, broker_aliases=[address])
    recover_and_drain(letter, lea)
    assert celery.take_redelivered() == bodies


def test_a_letter_with_few_properties_can_be_recovered(celery, lea):
    bodies = celery.add_failures(1)
    (letter,) = import_from_source()
    metadata = json.loads(letter.metadata)
    metadata["properties"] = {"content_type": "application/json", "content_encoding": "utf-8", "priority": 0}
    DeadLetter.objects.update(metadata=RawSQL("%s::jsonb", [json.dumps(metadata)]))

    recover_and_drain(letter, lea)

    (message,) = celery.consume()
    assert [message.body] == bodies
    assert message.properties["delivery_mode"] == 2


def test_an_exception_that_the_process_was_already_handling_is_not_the_outcome_of_a_task():
    with Celery(set_as_current=False, fixups=[]) as app:
        task = app.task(uuid4, name="succeed", shared=False)
        trace = ObservedTrace(build_tracer(task.name, task, app=app), Attempt(task.name, "id", None))
        try:
            raise ConnectionError("Celery forks pool processes while it handles this")
        except ConnectionError:
            trace("id", [], {}, {"id": "id", "delivery_info": {}})

    assert trace.attempt.outcome.state == "SUCCESS"


def test_failures_are_imported_from_memory_if_the_spool_cannot_be_written(celery):
    celery.connector = CeleryConnector("source", **celery.invalid_options[0])
    (body,) = celery.add_failures(1)

    with pytest.raises(ConnectorError, match="spool_dir"):
        run_import(celery.connector)

    assert bytes(DeadLetter.objects.get().envelope_raw) == body
    assert not celery.connector.capture.spool.has_records()


def test_a_file_that_a_killed_worker_left_incomplete_is_imported_as_bytes(celery):
    directory = celery.connector.capture.spool.directory
    directory.mkdir(parents=True)
    (directory / f"{10**18}-{uuid4().hex}.tmp").write_bytes(b'{"body": ')
    (directory / f"{9 * 10**18}-{uuid4().hex}.tmp").write_bytes(b"{")

    (letter,) = import_from_source()

    assert (bytes(letter.envelope_raw), letter.destination) == (b'{"body": ', None)
    assert celery.count_unacknowledged() == 1


def test_records_beside_the_spool_are_kept_and_reported_until_they_are_moved(celery):
    directory = celery.connector.capture.spool.directory
    celery.add_failures(1)
    (path,) = directory.iterdir()
    path = path.rename(directory.parent / path.name)
    connector = CeleryConnector("source", spool_dir=directory.parent)

    run_import(connector)

    assert not DeadLetter.objects.exists()
    assert connector.capture.uncertain_spools == [directory.parent]

    path.rename(directory / path.name)
    run_import(connector)

    assert DeadLetter.objects.exists()
    assert connector.capture.uncertain_spools == []


@pytest.mark.parametrize(
    ("key", "value"), [("NAME", "staging"), ("USER", "staging"), ("OPTIONS", {"options": "-c search_path=staging"})]
)
def test_the_spool_of_another_database_is_kept_and_reported(celery, monkeypatch, key, value):
    directory = celery.connector.capture.spool.directory
    celery.add_failures(1)
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings["default"], key, value)
        staging = CeleryConnector("source", spool_dir=directory.parent)

    assert (list(staging.fetch(None)), staging.capture.uncertain_spools) == ([], [directory])
    assert len(import_from_source()) == 1


@pytest.mark.slow
def test_old_worker_runs_its_tasks_and_leaves_their_failures_to_its_replacement(worker, tmp_path, settings):
    recorder, newer = MigrationRecorder(connections["default"]), ("queues", "9999_newer")
    worker.send("wait_until_fixed")
    eventually(TaskDelivery.objects.running().exists, "the task is reported as running")
    recorder.record_applied(*newer)
    try:
        worker.fix()
        eventually(lambda: not TaskDelivery.objects.running().exists(), "the task has ended")
        failed_id = worker.send("unpicklable")
        worker.send("record", "after")
        eventually(lambda: worker.get_records() == {"finished", "after"}, "later tasks have run")
        eventually(SourceWorker.objects.live().filter(warnings__contains=[OUTDATED]).exists, "the heartbeat warns")
        eventually(lambda: "Replace this process" in worker.log.read_text(), "the worker logs the remedy")
        worker.process.terminate()
        assert worker.process.wait(15) == 0
        assert SourceWorker.objects.get().is_stopped
        assert not DeadLetter.objects.exists()
    finally:
        recorder.record_unapplied(*newer)
    assert worker.log.read_text().count("later version of Deadletters") == 1

    # The replacement is in a new container, so only the parking queue has the failure.
    (directory := tmp_path / "replacement").mkdir()
    with closing(Worker(directory, settings.CELERY_BROKER_URL, settings.CELERY_BROKER_TRANSPORT_OPTIONS)):
        eventually(DeadLetter.objects.exists, "the failure is imported")
    check_workers(MAX_MISSED_CHECKS)

    letter = DeadLetter.objects.get()
    assert str(letter.source_id) == failed_id
    assert letter.occurrences.count() == 1
