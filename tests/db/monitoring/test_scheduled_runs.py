"""Each beat entry stores the steps of its own runs, in whatever order they are reported."""

import json
import secrets
from datetime import timedelta
from itertools import permutations
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.test.utils import CaptureQueriesContext
from django_celery_beat.models import PeriodicTask

from deadletters.base.filters import LetterFilter
from deadletters.common.scheduled_runs import (
    ROW_HEADER,
    RUN_HEADER,
    EventBuffer,
    RunEvent,
    RunHeader,
    Step,
    clean_name,
    read_header,
)
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.base import Batch, ImportedMessage, SourceKind
from deadletters.connectors.celery import CeleryConnector
from deadletters.connectors.celery.heartbeats import save_heartbeat
from deadletters.connectors.importing.importer import store_records
from deadletters.erasure.services import erase_subject
from deadletters.letters import services
from deadletters.letters.queries.pages import get_page
from deadletters.lifecycle import schedules
from deadletters.lifecycle.schedules import build_headers, create_run, record
from deadletters.models import DeadLetter, Schedule, SourceWorker
from deadletters.monitoring.schedules import entries
from deadletters.monitoring.schedules.letters import find_open_letters, load_errors
from deadletters.subjects.holds import purge_unless_held
from queues import Delay, Terminal, handles, send, tasks
from queues.db import execute
from queues.models import InboxMessage, ServiceInstance
from queues.store import scheduled_runs, workers
from queues.store.controls import database_now
from queues.workers.schedule import get_or_create_interval
from tests.support.draining import drain
from tests.support.locking import open_connection

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

MINUTE, DAY = timedelta(minutes=1), timedelta(days=1)
CARTS = "carts.ClearOld"
SYNC = {"task": "shop.sync", "schedule": 3600}
SENDS = {"task": "queues.send", "schedule": 3600, "args": [CARTS, {}]}


def report(items, app="shop", **options):
    celery_app = Celery(app, set_as_current=False)
    celery_app.conf.beat_schedule = items
    entries.report(celery_app, **options)
    return list(Schedule.objects.filter(app=app).order_by("name"))


def create_row(name="carts", **fields):
    defaults = {"task": "queues.send", "args": json.dumps(SENDS["args"]), "interval": get_or_create_interval(3600)}
    return PeriodicTask.objects.create(name=name, **defaults | fields)


def reload(schedule):
    return Schedule.objects.get(pk=schedule.pk)


def list_names():
    return sorted((entry.schedule.app, entry.schedule.name) for entry in entries.list_entries(database_now()))


def run_send_task(schedule, sent_at=None, message_type=CARTS, **kwargs):
    """Run `queues.send` as a run of an entry, and return the time that identifies the run."""
    run, task_id = create_run(schedule, sent_at or database_now()), str(uuid4())
    headers = build_headers(run, task_id)
    tasks.send.apply([message_type], kwargs or {"payload": {}}, task_id=task_id, headers=headers, throw=False)
    return run.sent_at


def fail(message):
    raise Terminal(ValueError(f"no cart for {message.payload}"))


def test_order_of_reports_does_not_matter():
    monday = database_now() - 4 * DAY
    (schedule,) = report({"sync": SYNC})
    run = create_run(schedule, monday)
    steps = [Step.SENT, Step.STARTED, Step.RETRYING, Step.RETRYING]
    events = [RunEvent(run, step, monday + number * MINUTE) for number, step in enumerate(steps)]

    for ordered in permutations(events):
        schedule.save()
        for event in ordered:
            record([event])

        stored = reload(schedule)
        assert (stored.sent_at, stored.beat_sent_at, stored.started_at) == (monday, monday, monday + MINUTE)
        assert (stored.run_state, stored.run_state_since) == ("retrying", monday + 2 * MINUTE)


def test_only_the_handlers_success_counts_and_only_for_its_entry():
    carts, other = report({"carts": SENDS, "other": SENDS})
    handles(CARTS)(lambda message: None)

    sent_at = run_send_task(carts)
    assert (reload(carts).queued_sent_at, reload(carts).succeeded_at) == (sent_at, None)
    drain()

    carts = reload(carts)
    assert (carts.run_state, carts.success_sent_at) == ("ended", sent_at)
    assert sent_at < carts.started_at <= carts.succeeded_at
    assert reload(other).sent_at is None


def test_message_that_a_handler_sends_does_not_inherit_the_entry():
    (carts,) = report({"carts": SENDS})
    handles(CARTS)(lambda message: send("carts.Delete", {}))
    handles("carts.Delete")(fail)

    run_send_task(carts)
    drain()

    assert DeadLetter.objects.count() == 1
    assert reload(carts).failed_at is None
    assert find_open_letters([carts]) == {}


@pytest.mark.parametrize("error", [ValueError("later"), Delay(DAY)], ids=["error", "delay"])
def test_retry_keeps_the_run(error):
    (carts,) = report({"carts": SENDS})

    @handles(CARTS)
    def handle(message):
        if message.meta.attempts == 1:
            raise error

    sent_at = run_send_task(carts)
    drain()
    assert (reload(carts).run_state, reload(carts).failed_at) == ("retrying", None)
    execute("UPDATE wh_inbox SET scheduled_for = now() - interval '1 second'")
    drain()

    assert reload(carts).success_sent_at == sent_at


def test_run_that_waits_does_not_hide_a_retrying_run():
    (carts,) = report({"carts": SENDS})
    handles(CARTS)(lambda message: 1 / 0)
    first = run_send_task(carts)
    drain()

    second = run_send_task(carts)

    carts = reload(carts)
    assert (carts.run_state, carts.run_sent_at, carts.queued_sent_at) == ("retrying", first, second)


def test_recovery_covers_only_its_original_send(admin_user):
    carts, other = report({"carts": SENDS, "other": SENDS})
    errors = [Terminal("Monday"), Terminal("Thursday")]

    @handles(CARTS)
    def handle(message):
        if errors:
            raise errors.pop(0)

    monday = run_send_task(carts, database_now() - 3 * DAY)
    drain()
    old_letter = DeadLetter.objects.get()
    thursday = run_send_task(carts)
    drain()
    new_letter = DeadLetter.objects.exclude(pk=old_letter.pk).get()
    assert find_open_letters([carts, other]) == {carts.pk: (2, new_letter.pk)}

    services.recover(dead_letter_id=old_letter.pk, user=admin_user, acknowledge_warnings=True)
    drain()

    carts = reload(carts)
    assert (carts.success_sent_at, carts.failure_sent_at, carts.failure_letter_id) == (monday, thursday, new_letter.pk)
    assert carts.succeeded_at > thursday
    assert find_open_letters([carts]) == {carts.pk: (1, new_letter.pk)}


def test_letter_list_filters_by_entry():
    carts, other = report({"carts": SENDS, "other": SENDS})
    handles(CARTS)(fail)
    run_send_task(carts)
    send(CARTS, {})
    drain()

    def list_ids(schedule_id):
        return [row.letter.pk for row in get_page(LetterFilter(schedule=str(schedule_id)), now=database_now()).rows]

    assert list_ids(carts.pk) == [reload(carts).failure_letter_id]
    assert list_ids(other.pk) == []
    assert list_ids(other.pk + 1) == []


@pytest.mark.parametrize("fails", [False, True])
def test_coalesced_run_counts_for_every_entry_that_it_merged(fails):
    first, second = report({"first": SENDS, "second": SENDS})
    attempts = []

    @handles(CARTS, coalesce=True)
    def handle(message):
        attempts.append(message.id)
        if fails:
            raise Terminal("no carts")

    unscheduled = send(CARTS, {}, stream="carts").message_id
    times = [run_send_task(schedule, payload={}, stream="carts") for schedule in (first, second, second)]
    drain()

    assert attempts == [unscheduled]
    covered = [each.failure_sent_at if fails else each.success_sent_at for each in map(reload, (first, second))]
    assert covered == [times[0], times[2]]
    assert len(find_open_letters([first, second])) == (2 if fails else 0)


def test_unscheduled_message_makes_no_query_about_entries():
    report({"carts": SENDS})
    handles(CARTS, coalesce=True)(lambda message: None)
    for _ in range(2):
        tasks.send.apply([CARTS, {}, "carts"])

    with CaptureQueriesContext(connection) as queries:
        assert drain().counts == {"success": 1, "superseded": 1}

    assert not [query for query in queries if "record_runs" in query["sql"]]


@pytest.mark.django_db(transaction=True)
def test_locked_entry_stops_neither_a_handler_nor_a_letter(monkeypatch):
    monkeypatch.setattr(schedules, "TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(scheduled_runs, "RETRY_SECONDS", 0)
    failing, working = report({"failing": SENDS, "working": SENDS})
    handles(CARTS)(lambda message: message.payload or fail(message))
    run_send_task(failing)
    sent_at = run_send_task(working, payload=1)

    with open_connection() as session:
        session.execute("SELECT FROM deadletters_schedules FOR UPDATE")
        drain()
    assert DeadLetter.objects.count() == 1
    assert not InboxMessage.objects.exists()
    scheduled_runs.save()

    assert reload(working).success_sent_at == sent_at


@pytest.mark.parametrize(
    ("kind", "is_counted"), [(SourceKind.WORKER, True), (SourceKind.BROKER, True), (SourceKind.REMOTE_WORKER, False)]
)
def test_only_trusted_connectors_report_failed_runs(kind, is_counted, tmp_path):
    (sync,) = report({"sync": SYNC})
    connector = CeleryConnector("celery", spool_dir=tmp_path)
    connector.kind = kind
    headers = {"task": "shop.sync", "id": "1", **build_headers(create_run(sync, database_now()), "1")}
    message = ImportedMessage(
        type="shop.sync",
        identity="1",
        destination="celery",
        body=b"[[], {}, {}]",
        headers=headers,
        properties={"content_type": "application/json"},
    )

    store_records(connector, Batch(messages=[message]))

    assert bool(reload(sync).failure_letter_id) == is_counted
    assert bool(find_open_letters([sync])) == is_counted


def test_erasure_reaches_the_error_of_a_send(admin_user, settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {"ERASURE_KEYS": [secrets.token_hex()]}
    (sync,) = report({"sync": SYNC})
    now = database_now()
    record([RunEvent(create_run(sync, now), Step.NOT_SENT, now, "Cannot encode customer c-81724")])

    erase_subject(user=admin_user, subject_type="customer", subject_id="c-81724", reason="request", seconds=60)

    assert reload(sync).failure_error == "Cannot encode customer [erased]"


def test_failure_of_the_send_task_is_recorded_without_capture():
    (carts,) = report({"carts": SENDS})

    sent_at = run_send_task(carts, payloads={})

    carts = reload(carts)
    assert carts.failure_sent_at == sent_at
    assert "payloads" in load_errors([carts])[carts.pk].text


def test_error_does_not_outlive_its_letter():
    (carts,) = report({"carts": SENDS})
    handles(CARTS)(fail)
    password = secrets.token_hex()
    run_send_task(carts, payload={"customer": "Ann Lee", "password": password})
    drain()
    error = load_errors([reload(carts)])[carts.pk]
    assert "Ann Lee" in error.text
    assert password not in error.text

    purge_unless_held([error.letter_id])

    assert load_errors([reload(carts)])[carts.pk] == ("ValueError", None)
    assert "Ann Lee" not in str(Schedule.objects.values().get())


def test_error_of_a_send_is_masked():
    (sync,) = report({"sync": SYNC})
    password, now = secrets.token_hex(), database_now()

    record([RunEvent(create_run(sync, now), Step.NOT_SENT, now, f"Refused\0: amqp://shop:{password}@broker/")])

    sync = reload(sync)
    assert sync.is_send_failure
    assert sync.sent_at is None
    assert "Refused" in sync.failure_error
    assert password not in sync.failure_error


def test_run_of_another_job_does_not_count():
    carts, sync = report({"carts": SENDS, "sync": SYNC})
    handles("mail.Digest")(lambda message: None)
    now = database_now()

    run_send_task(carts, message_type="mail.Digest")
    run_send_task(sync)
    drain()
    record([RunEvent(create_run(sync, now)._replace(task="shop.other"), Step.SUCCEEDED, now)])

    assert not Schedule.objects.exclude(sent_at=None).exists()


def test_run_from_the_future_does_not_cover_later_due_times():
    (sync,) = report({"sync": SYNC})
    next_year = database_now() + 365 * DAY

    record([RunEvent(create_run(sync, next_year), Step.SUCCEEDED, next_year)])

    assert reload(sync).success_sent_at < database_now() + 10 * MINUTE


@pytest.mark.parametrize("runs", [7, [7], [{"app": "shop", "name": "carts", "task": "queues.send", "sent_at": "x"}]])
def test_invalid_runs_from_an_sql_client_do_not_stop_a_letter(runs):
    report({"carts": SENDS})
    handles(CARTS, coalesce=True)(fail)
    for _ in range(2):
        send(CARTS, {}, stream="carts")
    InboxMessage.objects.update(metadata={"schedules": runs})

    drain()

    assert DeadLetter.objects.count() == 1


@pytest.mark.parametrize(
    "headers",
    [
        *({RUN_HEADER: value} for value in (7, "", "[]", "[" * 100_000, '{"id": "1", "name": 7}')),
        {ROW_HEADER: ["carts"]},
        {ROW_HEADER: "carts", "parent_id": "2"},
        {ROW_HEADER: "carts", TOKEN_HEADER: "an earlier version's letter"},
    ],
    ids=lambda headers: str(headers)[:60],
)
def test_invalid_or_inherited_header_names_no_run(headers):
    assert read_header(headers, "shop.sync", "1") is None


def test_header_is_meant_for_one_task():
    run = create_run(Schedule(app="shop", name="sync", task="shop.sync"), database_now())
    header = RunHeader.decode(RunHeader(run, "1").encode())

    assert header.get_run("shop.sync", "1") == run
    assert header.get_run("shop.sync", "2") is None
    assert header.get_run("shop.other", "1") is None


def test_run_of_a_row_that_is_not_stored_yet_is_kept():
    handles(CARTS)(lambda message: None)
    create_row()
    for name in ("carts", "forged\0"):
        tasks.send.apply([CARTS, {}], headers={ROW_HEADER: name})
        drain()
    assert list_names() == [("", "carts")]

    entries.update()

    (entry,) = entries.list_entries(database_now())
    assert entry.schedule.succeeded_at
    assert (entry.schedule.source, entry.schedule.message_type, entry.schedule.is_enabled) == ("wh_inbox", CARTS, True)
    Schedule.objects.update(counts_from=database_now() - DAY)
    entries.update()
    assert Schedule.objects.get().name == "carts"


def test_facts_survive_a_new_timing_but_not_a_new_task():
    (sync,) = report({"sync": SYNC})
    now = database_now()
    record([RunEvent(create_run(sync, now), Step.SUCCEEDED, now)])

    assert report({"sync": SYNC | {"schedule": 60}})[0].succeeded_at == now
    assert report({"sync": SYNC | {"task": "shop.other"}})[0].succeeded_at is None


def test_each_app_replaces_only_its_own_entries():
    report({"sync": SYNC, "old": SYNC})
    report({"sync": SYNC}, app="billing")
    report({"sync": SYNC})

    assert list_names() == [("billing", "sync"), ("shop", "sync")]


def test_entries_of_a_renamed_app_are_deleted_after_a_week():
    report({"sync": SYNC}, app="old")
    Schedule.objects.update(reported_at=database_now() - 8 * DAY)
    entries.update()
    assert list_names() == [("old", "sync")]

    report({"sync": SYNC})

    assert list_names() == [("shop", "sync")]


def test_entry_that_the_scheduler_disables_is_disabled():
    stored = report({"a": SYNC | {"enabled": False}, "b": SYNC, "c": SYNC}, disabled={"b"})

    assert [each.is_enabled for each in stored] == [False, False, True]


def test_odd_names_and_arguments_affect_no_other_entry():
    names = ["nul\0", "nul\\x00", "\ud800", *(secrets.token_hex(2_000) + end for end in "ab"), "😀" * 4_000, 7]
    create_row("nested", args="[" * 500_000 + "]" * 500_000)

    stored = report({name: SYNC | {"options": {"queue": name}} for name in names})

    assert {each.name for each in stored} == set(map(clean_name, names))
    assert len(list_names()) == len(names) + 1


def test_row_waits_for_a_beat_of_this_version():
    create_row()
    entries.update()
    assert not Schedule.objects.get().has_current_beat
    Schedule.objects.update(counts_from=database_now() - DAY)

    report({}, uses_rows=True)

    assert Schedule.objects.get().has_current_beat
    assert Schedule.objects.get().counts_from > database_now() - MINUTE


def test_entry_that_an_earlier_version_reported_waits_for_its_beat():
    report({"sync": SYNC})
    Schedule.objects.update(app="", reported_at=None, has_current_beat=False)
    entries.update()
    assert not Schedule.objects.get().has_current_beat

    report({"sync": SYNC})

    assert Schedule.objects.get().has_current_beat


def test_message_waits_until_the_old_drainers_have_gone():
    (carts,) = report({"carts": SENDS})
    old = ServiceInstance.objects.create(instance_id=uuid4(), process_id=1, metadata={"generation": "1"})
    workers.save_heartbeat(uuid4(), {})
    entries.update()
    assert not reload(carts).has_current_workers

    workers.mark_stopped(old.pk)
    entries.update()

    assert reload(carts).has_current_workers


def test_task_waits_for_a_celery_worker_of_this_version(settings):
    connectors = {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}
    settings.DEADLETTERS = settings.DEADLETTERS | {"CONNECTORS": connectors}
    save_heartbeat("celery", worker_id=uuid4(), name="old", checks=["signature"])
    SourceWorker.objects.update(is_stopped=True)
    (sync,) = report({"sync": SYNC})
    assert not sync.has_current_workers

    save_heartbeat("celery", worker_id=uuid4(), name="new", checks=["records_runs"])
    entries.update()

    assert reload(sync).has_current_workers


@pytest.mark.parametrize("changes_function", [True, False])
def test_old_worker_keeps_sending_and_quietly_holds_back_the_step(monkeypatch, changes_function):
    monkeypatch.setattr(scheduled_runs, "_events", EventBuffer())
    monkeypatch.setattr(scheduled_runs, "_retry_at", 0)
    monkeypatch.setattr(scheduled_runs, "log", log := Mock())
    (carts,) = report({"carts": SENDS})
    MigrationRecorder(connection).record_applied("queues", "9999_newer")
    if changes_function:
        execute("ALTER FUNCTION deadletters_record_runs RENAME TO deadletters_record_runs_next")

    run_send_task(carts)

    assert InboxMessage.objects.count() == 1
    assert reload(carts).sent_at is None
    assert scheduled_runs._events
    log.warning.assert_not_called()


def test_missing_function_of_the_current_schema_is_logged(monkeypatch):
    monkeypatch.setattr(scheduled_runs, "_events", EventBuffer())
    monkeypatch.setattr(scheduled_runs, "_retry_at", 0)
    monkeypatch.setattr(scheduled_runs, "log", log := Mock())
    (carts,) = report({"carts": SENDS})
    execute("ALTER FUNCTION deadletters_record_runs RENAME TO missing")

    run_send_task(carts)

    log.warning.assert_called_once()
