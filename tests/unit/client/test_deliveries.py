"""The journal of running tasks. `tests/system/celery` kills real workers."""

import os
import resource
import shutil
import subprocess
import sys
import time
from base64 import b64decode
from datetime import UTC, datetime
from pathlib import Path

import pytest
from celery import Celery
from kombu.message import Message

from deadletters.client.storage import journal
from deadletters.client.storage.capture import Capture, Options
from deadletters.client.storage.deliveries import Deliveries
from deadletters.client.storage.spool import create_record_id
from deadletters.common import typed_json
from deadletters.common.failures.warnings import BROKER_HAS_TASK_WARNING

TASK = ("log_in", "1", None)


def log_in(user, password):
    pass


def call_back(api_key):
    pass


class Request:
    def __init__(self, age):
        self.message = Message(b"[]", content_type="application/json", content_encoding="utf-8")
        self.time_start = None if age is None else time.time() - age


class Worker(Deliveries):
    def __init__(self, directory, name="new", **options):
        app = Celery(broker=f"redis://{name}", set_as_current=False, fixups=[])
        if name == "old":
            app.task(log_in, name="log_in", shared=False)
            app.task(call_back, name="call_back", shared=False)
        super().__init__(Capture(directory, name, Options(**options)), app, f"celery@{name}")
        self.requests = []
        self.open_journal()

    def start(self, body=b"[]", *marks, headers=None, age=0, **changes):
        values = {
            "task": TASK,
            "message": (body, "application/x-python-serialize", "binary", headers or {}, {}, {"exchange": "shop"}),
            "queues": ["accounts"],
            "retries": 0,
            "time_limits": [None, None],
            "warnings": [],
            "needs_receipt": False,
            "follows_delivery": False,
        }
        self.requests.append(Request(age))
        delivery = self.add(self.requests[-1], values | changes)
        for value in marks or [journal.STARTED]:
            journal.mark(delivery.slot, value)
        return delivery

    def die(self):
        """Leave the journal without a lock, and return its path."""
        path = Path(self.journal.path)
        copy = shutil.copy(path, path.with_stem("abandoned"))
        path.unlink()
        return copy

    def read_records(self):
        self.collect(self.capture.spool)
        return [record for batch in self.capture.spool.read_batches() for record in batch]


@pytest.fixture(autouse=True)
def use_own_brokers(monkeypatch):
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)


@pytest.fixture
def old(tmp_path):
    return Worker(tmp_path, "old")


@pytest.fixture
def new(tmp_path):
    return Worker(tmp_path)


@pytest.mark.parametrize("header", ["text", datetime(2026, 1, 1, tzinfo=UTC)])
def test_lost_task_is_described_as_its_own_worker_knew_it(old, new, header):
    body = b"\x80 call_back" * 1_000
    delivery = old.start(body, headers={"x": header, "compression": "application/x-gzip"})
    path = old.die()

    (record,) = new.read_records()

    assert (b64decode(record["body_base64"]), typed_json.decode(record["headers"])) == (body, {"x": header})
    assert (record["worker"], record["build"], record["destination"]) == ("celery@old", "old", "accounts")
    assert record["properties"]["deadletters"]["broker"] == "redis://old:6379/0"
    assert record["parameters"] == "user, password; call_back(api_key)"
    assert (record["record_id"], path.exists()) == (delivery.record_id, False)


@pytest.mark.parametrize(
    ("marks", "kinds", "is_queued"),
    [
        ([journal.WAITING], [], False),
        ([journal.STARTED], ["failure"], True),
        ([journal.ACKNOWLEDGED], ["failure"], False),
        ([journal.ACKNOWLEDGED, journal.STARTED], ["failure"], False),
        ([journal.RETRIED, journal.ACKNOWLEDGED], ["ended"], False),
        ([journal.SUCCEEDED], ["receipt", "success", "ended"], False),
    ],
)
def test_progress_decides_the_records_and_the_count(old, new, marks, kinds, is_queued):
    old.start(b"[]", *marks, needs_receipt=True, follows_delivery=True)
    old.die()

    records = new.read_records()

    assert [record["kind"] for record in records] == kinds
    assert any(BROKER_HAS_TASK_WARNING.text in record.get("warnings", ()) for record in records) == is_queued
    assert len(new.crashes.read(TASK)) == is_queued


def test_journal_of_a_live_worker_stays_locked_when_its_own_process_collects(old, new):
    old.start()

    assert new.read_records() == old.read_records() == []

    code = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    result = subprocess.run([sys.executable, "-c", code, old.journal.path], capture_output=True, check=False)
    assert b"BlockingIOError" in result.stderr


def test_arguments_are_erased_and_their_space_is_reused(old):
    contents = []
    for _ in range(2):
        for delivery in [old.start(b"private" * 200) for _ in range(1_000)]:
            old.end(delivery, "SUCCESS")
        contents.append(Path(old.journal.path).read_bytes())

    assert (b"private" in contents[1], len(contents[1]), old.read_records()) == (False, len(contents[0]), [])


def test_late_mark_does_not_finish_the_next_task_in_its_slot(old, new):
    first = old.start()
    slot = first.slot
    old.end(first, "FAILURE")
    second = old.start()
    journal.mark(slot, journal.SUCCEEDED)
    old.die()

    assert [record["record_id"] for record in new.read_records()] == [second.record_id]


@pytest.mark.parametrize(
    ("damage", "bodies"),
    [
        (lambda content: content[:-5], ["first"]),
        (lambda content: content.replace(b"first", b"fir\0\0"), ["second"]),
        (lambda content: b"\xff" * 50 + content[50:], ["first", "second"]),
    ],
)
def test_torn_entry_is_reported_and_the_others_are_stored(old, new, damage, bodies):
    old.start(b"first")
    old.start(b"second")
    path = old.die()
    path.write_bytes(damage(path.read_bytes()))

    assert [record["body"] for record in new.read_records()] == bodies
    assert len(new.list_warnings()) == 1


def test_full_disk_is_logged_once_and_leaves_no_arguments(old, caplog):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (5_000_000, limits[1]))
    try:
        deliveries = [old.start(b"private" * 1_000_000) for _ in range(2)]
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    assert ([each.slot for each in deliveries], len(old.list_warnings()), len(caplog.records)) == ([None, None], 1, 1)
    assert b"private" not in Path(old.journal.path).read_bytes()


def test_full_spool_keeps_the_journal_and_does_not_apply_the_cap(old, new, tmp_path):
    delivery = old.start()
    old.die()
    full = Worker(tmp_path, max_spool_bytes=1)

    assert not full.store_crash_loop(delivery.values, [delivery.record_id], None)
    assert (full.read_records(), len(full.list_warnings()), len(new.read_records())) == ([], 2, 1)


def test_deleted_journal_is_replaced(old, new, tmp_path):
    shutil.rmtree(tmp_path)
    old.open_journal()
    old.start()
    old.die()

    assert len(new.read_records()) == 1


@pytest.mark.parametrize("own_sql", [True, False])
def test_lost_task_in_another_spool_is_adopted_like_any_record(tmp_path, own_sql):
    old = Worker(tmp_path / "old", "old")
    old.start()
    old.die()
    new = Worker(tmp_path / "new")
    new.capture.find_spools = lambda: [(tmp_path / "old", own_sql)]

    new.collect_others()
    new.capture.adopt_records()

    assert (len(new.read_records()), len(new.capture.uncertain_spools)) == (own_sql, not own_sql)


def test_long_tasks_are_reported_once_and_young_ones_at_a_shutdown(old):
    long, young, _ = old.start(age=60), old.start(age=-60), old.start(age=None)
    for expected in (long, young):
        records = list(old.describe_running())
        assert [record["record_id"] for record in records] == [expected.record_id]
        old.mark_answered(records)
        old.begin_shutdown()

    old.close()

    assert [record["running_id"] for record in old.read_records()] == [long.record_id, young.record_id]


def test_option_keeps_running_tasks_off_the_dashboard(tmp_path):
    worker = Worker(tmp_path, report_running=False)
    worker.start(age=60)
    worker.begin_shutdown()

    assert list(worker.describe_running()) == []


def test_request_that_the_pool_drops_is_erased(old):
    old.start(b"private", age=None)
    old.requests.clear()

    assert (list(old.describe_running()), b"private" in Path(old.journal.path).read_bytes()) == ([], False)


def test_lost_pool_processes_are_reported_once_they_repeat(old, monkeypatch):
    monkeypatch.setattr("deadletters.client.storage.crashes.MAX_CRASHES", 4)
    counts = []
    for _ in range(5):
        old.count_lost_process(old.start(), None)
        counts.append(len(old.read_records()))

    assert counts == [0, 0, 3, 4, 4]


def test_counts_expire(old):
    old.crashes.add(TASK, create_record_id())
    os.utime(*old.crashes.directory.iterdir(), (0, 0))
    old.crashes.add(recent := ("log_in", "2", None), create_record_id())

    old.crashes.prune()

    assert (len(old.crashes.read(TASK)), len(old.crashes.read(recent))) == (0, 1)


@pytest.mark.parametrize("cap", [0, 101, True, "3"])
def test_invalid_cap_is_refused(cap):
    with pytest.raises(ValueError, match="max_worker_deaths"):
        Options(max_worker_deaths=cap)
