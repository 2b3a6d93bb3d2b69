"""The foreground drainer with handlers that crash or hang, with signals, and with a failing database."""

import json
import os
import re
import shutil
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from django.db import connection

from deadletters.models import DeadLetter
from queues import NewMessage, send, send_many
from queues.core.outcomes import OUTAGE_REASONS, Cause
from queues.models import DeliveryLogEntry, InboxMessage, ServiceInstance
from tests.support.workers import eventually, expire_leases

KILLED = -signal.SIGKILL
RECOVER_IN_MAIN_PROCESS = """
import json, sys
from celery.signals import celeryd_after_setup
from queues.drainer.crash_recovery import recover_crashed_drains
from queues.masking.source_code import get_code_hash
from queues.workers import wakeups

wakeups.disable()  # They would import the broker's client, which a real worker has loaded.
celeryd_after_setup.send(sender="worker")
modules, hash_count = set(sys.modules), get_code_hash.cache_info().currsize
recover_crashed_drains()
print(json.dumps({"late_imports": sorted(set(sys.modules) - modules), "has_loaded_rules": hash_count == 1}))
"""


def get_log(message_id):
    entries = DeliveryLogEntry.objects.filter(message_id=message_id).order_by("id")
    return list(entries.values_list("attempt", "outcome"))


def handles_signal(pid, number):
    mask = re.search(r"^SigCgt:\s*(\w+)$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[1]
    return bool(int(mask, 16) >> (number - 1) & 1)


def test_crashing_message_is_dead_lettered_after_max_attempts(shop):
    message_id = send("test.Crash", "crash", stream="s").message_id
    send("test.Good", "next", stream="s")

    assert shop.drain_to_the_end() == [KILLED] * 3 + [0]

    assert (DeadLetter.objects.get().cause, shop.effects()) == (Cause.WORKER_LOST, ["next"])
    assert shop.starts("test.Crash") == ["crash"] * 3
    assert get_log(message_id) == [(attempt, "worker_lost") for attempt in (1, 2, 3)]


@pytest.mark.slow
def test_main_process_loads_the_code_for_a_crash_before_it_forks(shop):
    """A process that is forked during another thread's import inherits that module's lock."""
    send("test.Crash", "crash", max_attempts=1)
    assert shop.drainer().wait() == KILLED

    assert shop.start("manage.py", "shell", "--command", RECOVER_IN_MAIN_PROCESS).wait() == 0

    report = json.loads(shop.log().splitlines()[-1])
    assert DeadLetter.objects.get().cause == Cause.WORKER_LOST
    assert report["late_imports"] == []
    assert report["has_loaded_rules"]


@pytest.mark.slow
@pytest.mark.parametrize("keeps_journal", [True, False])
def test_messages_in_flight_at_a_crash_are_retried_alone(shop, keeps_journal):
    guilty, *others = send_many([NewMessage(type="test.CrashTogether", payload=f"m{n}") for n in range(4)])

    for _ in range(2):
        assert shop.drainer().wait() == KILLED
        if not keeps_journal:
            shutil.rmtree(shop.journal_dir)
            expire_leases()
    assert shop.drainer().wait() == 0

    assert list(DeadLetter.objects.values_list("source_id", "cause")) == [(guilty.message_id, Cause.WORKER_LOST)]
    assert sorted(shop.starts()) == sorted(["m0", "m1", "m2", "m3"] * 2)
    assert sorted(shop.effects()) == ["m1", "m2", "m3"]
    assert get_log(guilty.message_id) == [(1, "worker_lost"), (2, "worker_lost")]
    assert [get_log(other.message_id) for other in others] == [[(1, "worker_lost"), (2, "success")]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("keeps_journal", [True, False])
@pytest.mark.parametrize("message_type", ["test.Gate", "test.GateNonAtomic"])
def test_attempts_of_two_killed_processes_are_logged(shop, message_type, keeps_journal):
    drainers = []
    for name in ("a", "b"):
        send(message_type, name)
        drainers.append(shop.drainer())
        eventually(lambda: len(shop.starts()) == len(drainers), "a handler starts")
    expected = sorted(InboxMessage.objects.values_list("message_id", "instance_id"))
    for drainer in drainers:
        drainer.kill()
    for drainer in drainers:
        drainer.wait()
    if not keeps_journal:
        shutil.rmtree(shop.journal_dir)
        expire_leases()
    shop.gate.touch()

    assert shop.drainer().wait() == 0

    assert sorted(shop.effects()) == ["a", "b"]
    failures = DeliveryLogEntry.objects.exclude(outcome="success")
    assert sorted(failures.values_list("message_id", "worker")) == expected
    assert set(failures.values_list("attempt", "outcome")) == {(1, "worker_lost")}


@pytest.mark.slow
def test_overdue_sync_handler_lets_other_handlers_finish_before_the_process_exits(shop):
    send("test.Hang", "overdue")
    send("test.Sleep", "slow")

    assert shop.drainer().wait() == os.EX_TEMPFAIL

    assert "TimeLimitExceeded" in DeadLetter.objects.get().error_text
    assert shop.effects() == ["slow"]
    assert not ServiceInstance.objects.live().exists()


@pytest.mark.slow
def test_quicker_types_are_served_while_an_overdue_handler_waits_for_a_slow_one(shop):
    shop.settings = {"SHUTDOWN_GRACE_SECONDS": 60}
    send("test.Hang", "overdue")
    send("test.Gate", "slow")
    send("test.Good", "quick", delay=timedelta(seconds=4))

    drainer = shop.drainer()
    eventually(lambda: shop.effects() or drainer.poll(), "the quick message is handled")
    shop.gate.touch()

    assert (drainer.wait(), shop.effects()) == (os.EX_TEMPFAIL, ["quick", "slow"])


@pytest.mark.slow
@pytest.mark.parametrize("interruption", ["lost host", "time limit"])
def test_interrupted_non_atomic_handler_with_one_attempt_is_not_repeated(shop, interruption):
    shop.settings = {"SHUTDOWN_GRACE_SECONDS": 0.1}
    started, _ = (send("test.GateNonAtomic", name, max_attempts=1) for name in ("started", "waiting"))
    drainer = shop.drainer()
    eventually(shop.starts, "the handler starts")

    if interruption == "lost host":
        drainer.kill()
    else:
        send("test.Hang", "overdue")
    drainer.wait()
    shutil.rmtree(shop.journal_dir)
    expire_leases()
    shop.gate.touch()

    assert (shop.drainer().wait(), shop.starts("test.GateNonAtomic")) == (0, ["started", "waiting"])
    assert DeadLetter.objects.get(source_id=started.message_id).get_warnings()
    assert len(get_log(started.message_id)) == 1


DRAIN_WITH_SENTRY = """
import json, os, pathlib, django, sentry_sdk
from django.core.management import call_command

class Buffer(sentry_sdk.Transport):
    events = []

    def capture_envelope(self, envelope):
        self.events.extend(filter(None, [envelope.get_event()]))

    def flush(self, timeout, callback=None):
        pathlib.Path(os.environ["TEST_DIR"], "events").write_text(json.dumps(self.events))

django.setup()
sentry_sdk.init("http://key@127.0.0.1/1", transport=Buffer)
call_command("queues", "drain", "inbox", "--until-empty")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message_type", "function"), [("test.Hang", "hang"), ("test.BlockEventLoop", "block_event_loop")]
)
def test_stuck_handler_is_reported_with_the_line_where_it_hung(shop, message_type, function):
    send(message_type, "stuck")

    assert shop.start("-c", DRAIN_WITH_SENTRY).wait() == os.EX_TEMPFAIL, shop.log()

    letter = DeadLetter.objects.get()
    assert f"in {function}\n    time.sleep(3600)" in letter.error_text
    assert letter.failure_reason not in OUTAGE_REASONS
    (event,) = json.loads((shop.directory / "events").read_text())
    (exception,) = event["exception"]["values"]
    assert exception["type"] == "TimeLimitExceeded"
    assert exception["stacktrace"]["frames"][-1]["function"] == function


@pytest.mark.slow
def test_handler_interrupted_by_an_overdue_one_uses_no_attempt(shop):
    shop.settings = {"SHUTDOWN_GRACE_SECONDS": 0.1}
    overdue = send("test.Hang", "overdue").message_id
    interrupted = send("test.Gate", "interrupted", max_attempts=1).message_id

    assert shop.drainer().wait() == os.EX_TEMPFAIL
    assert (get_log(overdue), get_log(interrupted)) == ([(1, "failure")], [(1, "released")])

    shop.gate.touch()
    assert shop.drainer().wait() == 0
    assert shop.effects() == ["interrupted"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message_type", "function"), [("test.BlockEventLoop", "block_"), ("test.HoldGil", "hold_gil")]
)
def test_handler_that_blocks_other_threads_is_dead_lettered(shop, message_type, function):
    shop.settings = {"SHUTDOWN_GRACE_SECONDS": 0.1}
    message_id = send(message_type, "stuck", stream="s").message_id
    send("test.Good", "next", stream="s")

    assert len(shop.drain_to_the_end()) == 2

    assert (DeadLetter.objects.get().source_id, shop.effects()) == (message_id, ["next"])
    assert f"in {function}" in shop.log(shop.processes[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message_type", "classifiers"),
    [
        ("test.EndlessError", []),
        ("test.Fail", ["tests.system.worker.shop.handlers.classify_for_ever"]),
        pytest.param("test.EndlessErrorNonAtomic", [], marks=pytest.mark.exhaustive),
    ],
)
def test_time_limit_covers_the_description_of_an_error(shop, message_type, classifiers):
    shop.settings = {"CLASSIFIERS": classifiers}
    send(message_type, "stuck", stream="s")
    send("test.Good", "next", stream="s")

    assert shop.drain_to_the_end() == [os.EX_TEMPFAIL, 0]

    assert "TimeLimitExceeded" in DeadLetter.objects.get().error_text
    assert shop.effects() == ["next"]


@pytest.mark.slow
def test_first_signal_finishes_the_running_message_and_second_stops_at_once(shop):
    payloads = ["a", "b", "c"]
    send_many([NewMessage(type="test.Gate", payload=payload) for payload in payloads])
    drainers = []
    for count in (1, 2):
        drainers.append(shop.drainer())
        eventually(lambda count=count: len(shop.starts()) == count, "a handler starts")
    for drainer in drainers:
        drainer.send_signal(signal.SIGTERM)
        eventually(lambda pid=drainer.pid: not handles_signal(pid, signal.SIGTERM), "the signal is handled")

    drainers[1].send_signal(signal.SIGTERM)
    assert drainers[1].wait() == -signal.SIGTERM
    shop.gate.touch()
    assert drainers[0].wait() == 0
    assert shop.effects() == ["a"]

    assert shop.drainer().wait() == 0
    assert sorted(shop.effects()) == payloads


def test_command_reports_its_outcomes(shop):
    send("test.Good", "a")
    send("test.Terminal", "b")

    assert shop.drainer().wait() == 0
    assert "inbox: 2 messages (success 1, terminal 1)" in shop.log()


@pytest.mark.slow
def test_drainer_waits_while_the_database_is_read_only(shop):
    shop.settings = {"POLL_INTERVAL_SECONDS": 0.1}
    drainer = shop.run("queues", "drain", "all")
    eventually(ServiceInstance.objects.exists, "the drainer polls")
    alter_database = f"ALTER DATABASE {connection.ops.quote_name(connection.settings_dict['NAME'])}"
    with connection.cursor() as cursor:
        cursor.execute(f"{alter_database} SET default_transaction_read_only = on")
        try:
            cursor.execute(
                "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity"
                " WHERE datname = current_database() AND usename = current_user AND pid <> pg_backend_pid()"
            )
            message_id = send("test.Good", "a").message_id
            eventually(lambda: "read-only" in shop.log(drainer), "a write is rejected")
        finally:
            cursor.execute(f"{alter_database} RESET default_transaction_read_only")

    eventually(lambda: not InboxMessage.objects.exists(), "the message is handled")
    assert (shop.effects(), get_log(message_id), drainer.poll()) == (["a"], [], None)


@pytest.mark.slow
def test_crash_in_a_batchs_commit_callback_is_not_blamed_on_another_message(shop):
    send("test.CrashAfterCommit", "guilty")
    send("test.Gate", "innocent", max_attempts=1)

    assert shop.drainer().wait() == KILLED
    shop.gate.touch()
    assert shop.drainer().wait() == 0

    assert shop.effects() == ["guilty", "innocent"]
