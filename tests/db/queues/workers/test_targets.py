"""A handler's `celery_queue` decides which workers run its type, and which of them are woken."""

from collections import Counter
from ctypes import c_bool
from datetime import timedelta

import pytest
from django.core.management import call_command
from django.db.models.functions import Now

from deadletters.models import DeadLetter
from queues import NewMessage, handles, publish, rename_type, send, send_many, tasks, testing
from queues.core.exceptions import InvalidSetting
from queues.core.registry import Registry, registry
from queues.core.sources import INBOX, OUTBOX
from queues.drainer.threads import close_threads
from queues.maintenance import due_messages, main_process, redundant_wakeups
from queues.models import InboxMessage, ServiceInstance
from queues.workers import shared_state, targets
from tests.support.draining import drain
from tests.support.host_project import read_guide_block

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]

REPORTS = f"{INBOX} reports"


@pytest.fixture
def calls(handlers):
    payloads = []
    handles("test.Report", celery_queue="reports")(lambda message: payloads.append(message.payload))
    handles("test.Export", celery_queue="exports")(lambda message: payloads.append(message.payload))
    handles("test.Mail")(lambda message: payloads.append(message.payload))
    return payloads


@pytest.fixture(autouse=True)
def sent(monkeypatch):
    """The Celery queue and the target of each wake-up."""
    wakeups = []
    monkeypatch.setattr("queues.workers.wakeups.send", lambda wakeup: wakeups.append((wakeup.queue, *wakeup.args[:1])))
    return wakeups


@pytest.fixture
def wake_worker(monkeypatch):
    """Return a function that runs a wake-up for `target` like a worker that consumes the given Celery queues."""
    monkeypatch.setattr(redundant_wakeups, "_empty_drains", Counter())
    monkeypatch.setattr("queues.maintenance.periodic.find_due", lambda *_, **__: [])

    def wake(target, *celery_queues):
        state = shared_state.WorkerState(is_consuming={name: c_bool(True) for name in celery_queues})
        monkeypatch.setattr(shared_state, "current", state)
        tasks.drain.push_request(called_directly=False)
        try:
            tasks.drain.run(target)
        finally:
            tasks.drain.pop_request()
            close_threads()

    return wake


@pytest.mark.parametrize(
    ("target", "celery_queues", "expected"),
    [
        (INBOX, ["inbox", "recovery"], {"Mail"}),
        (REPORTS, ["reports", "celery"], {"Report"}),
        (REPORTS, ["reports", "inbox"], {"Report", "Mail"}),
        (INBOX, ["inbox", "reports", "exports"], {"Report", "Export", "Mail"}),
        (f"{INBOX} unknown_to_this_build", ["unknown_to_this_build"], set()),
    ],
)
@pytest.mark.parametrize("has_stream", [False, True])
def test_worker_runs_only_the_types_of_its_queues(calls, wake_worker, target, celery_queues, expected, has_stream):
    for name in ("Report", "Export", "Mail"):
        send(f"test.{name}", name, stream=name if has_stream else None)

    wake_worker(target, *celery_queues)

    assert set(calls) == expected
    assert {"test.Report", "test.Export", "test.Mail"} <= set(ServiceInstance.objects.get().types)


def test_stream_of_mixed_types_stays_in_order(calls, wake_worker):
    for number, name in enumerate(["Mail", "Report", "Mail"]):
        send(f"test.{name}", number, stream="order")

    wake_worker(INBOX, "inbox")
    assert calls == [0]
    assert due_messages.find_due_targets() == {REPORTS}

    wake_worker(REPORTS, "reports")
    assert calls == [0, 1]

    wake_worker(INBOX, "inbox")
    assert calls == [0, 1, 2]


def test_message_without_a_worker_for_its_queue_never_becomes_a_letter(calls, wake_worker):
    send("test.Report", 1)
    send("test.Misspelt", 2)
    InboxMessage.objects.update(scheduled_for=Now() - timedelta(days=30))

    wake_worker(f"{INBOX} exports", "exports")
    assert not DeadLetter.objects.exists()

    wake_worker(INBOX, "inbox")
    assert DeadLetter.objects.get().message_type == "test.Misspelt"
    assert InboxMessage.objects.get().attempts == 0


def test_sending_wakes_the_queue_of_each_type(calls, sent):
    rename_type("test.OldReport", "test.Report")
    send_many([NewMessage(type=f"test.{name}", payload=1) for name in ("OldReport", "Report")])
    assert sent == [("reports", REPORTS)]

    send("test.Elsewhere", 1)

    assert sent[1:] == [("inbox", INBOX)]


def test_publishing_to_the_inbox_wakes_the_queue_of_the_type(calls, sent, configure):
    configure(ROUTES={"here": "inbox"})
    publish("test.Report", 1, destination="here")
    drain(OUTBOX)

    assert sent == [("outbox", OUTBOX), ("reports", REPORTS)]


def test_poll_wakes_only_the_queue_that_has_due_messages(calls, sent):
    send("test.Report", 1)
    send("test.Export", 1, delay=timedelta(hours=1))
    sent.clear()

    due_messages.wake_due_targets(targets.list_targets())

    assert sent == [("reports", REPORTS)]


@pytest.mark.parametrize("run", [testing.drain, lambda: call_command("queues", "drain", "inbox", "--until-empty")])
def test_commands_and_test_helpers_run_every_type(calls, run):
    send("test.Report", 1)
    run()

    assert calls == [1]


@pytest.mark.parametrize("name", ["", "two words", "a,b", 7, ["reports"], "outbox", "recovery", "renamed"])
def test_invalid_or_reserved_queue_is_refused(configure, name):
    configure(CELERY_QUEUES={"inbox": "renamed"})

    with pytest.raises(InvalidSetting, match="celery_queue"):
        handles("test.Report", celery_queue=name)(lambda message: None)


def test_reserved_queue_of_a_handler_that_was_registered_before_the_start_is_refused(calls):
    early = Registry()
    early.add(registry.get("test.Report"))

    with pytest.raises(InvalidSetting, match="celery_queue"):
        early.reserve_celery_queues(lambda: ["reports"])


@pytest.mark.parametrize(
    ("setting", "celery_queue", "errors"), [(None, "reports", 1), (None, "celery", 0), ({}, "reports", 0)]
)
def test_worker_reports_that_its_wakeups_are_off(calls, configure, monkeypatch, caplog, setting, celery_queue, errors):
    configure(CELERY_QUEUES=setting)
    monkeypatch.setattr("queues.maintenance.job_runner.start_thread", lambda function: None)

    main_process.start_watching([celery_queue])

    assert caplog.text.count("wakeups_turned_off") == errors


def test_example_of_the_guide_adds_a_queue():
    exec(read_guide_block("Dedicated handler", "dedicated-workers.md"), {"__name__": "shop.handlers"})

    assert targets.list_celery_queues() == ["inbox", "outbox", "perspective", "recovery", "reports"]
