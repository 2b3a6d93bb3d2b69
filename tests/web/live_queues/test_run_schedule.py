"""Run now, which sends a beat entry once, on the page and as a command."""

import json
import secrets
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from celery import Celery, current_app
from celery.beat import BeatLazyFunc
from django.contrib.messages import get_messages
from django.db import connection
from django.urls import get_script_prefix, set_script_prefix
from django_celery_beat.models import PeriodicTask

from deadletters.base.permissions import RECOVER, VIEW
from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.common.scheduled_runs import RUN_HEADER, RunEvent, RunHeader, Step
from deadletters.lifecycle import schedules
from deadletters.lifecycle.schedules import create_run, record
from deadletters.models import DeadLetter, OperatorAction, RecoveryRun, RecoveryStatus, Schedule
from deadletters.monitoring.schedules import entries, run_now, sending
from queues import Terminal, handles, tasks
from queues.store.controls import database_now
from tests.support import shell
from tests.support.brokers import drop_replies
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.html import get_form_data, get_links, get_text, select, select_one
from tests.support.locking import open_connection
from tests.support.queued import create_pause, from_now
from tests.support.schedules import CARTS, create_row, get_status, sends
from tests.support.teams import join

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

TAB = "/queues/schedules/"


@pytest.fixture
def app(settings):
    """The current Celery app, with queues of its own in the real broker."""
    previous = current_app._get_current_object()
    with Celery("shop", broker=settings.CELERY_BROKER_URL, fixups=[]) as app:
        app.conf.update(task_default_queue=f"q{uuid4().hex}", task_ignore_result=True)
        yield app
    previous.set_current()


@pytest.fixture
def take(app, settings):
    """Return a function that takes the messages from a queue."""

    def take_messages(name=None):
        with app.connection_for_read(settings.CELERY_BROKER_URL) as broker:
            queue = app.amqp.queues[name or app.conf.task_default_queue](broker)
            queue.declare()
            return list(iter(lambda: queue.get(no_ack=True), None))

    return take_messages


def sync(number):
    pass


def start_beat(app, item=None, name="carts"):
    app.conf.beat_schedule = {name: item or sends()}
    entries.report(app)


def get_run_url():
    return f"{TAB}{run_now.get_key(get_status().entry.schedule)}/run"


def confirm(page):
    """Open the confirmation, submit it, and return the level and the text of the message that follows."""
    url = get_run_url()
    return submit(page, url, get_form_data(page.get(url), "main form"))


def submit(page, url, data):
    response = page.post(url, data)
    assert response.status_code == 302
    *_, message = get_messages(response.wsgi_request)
    return message.level_tag, str(message)


def list_actions():
    return list(OperatorAction.objects.order_by("pk").values_list("action", flat=True))


def get_warnings(page):
    return [get_text(warning) for warning in select(page.get(get_run_url()), "[data-warning]")]


def run_task(message):
    """Run `queues.send` as a worker would, and then the handler."""
    args, kwargs, _embed = message.decode()
    tasks.send.apply(args, kwargs, task_id=message.headers["id"], headers=message.headers, throw=True)
    drain()


def test_entry_is_sent_as_beat_would_without_the_options_of_one_run(page, app, take):
    queue = f"q{uuid4().hex}"
    options = {"task_id": "fixed", "eta": from_now(days=1), "expires": from_now(days=-1), "headers": {"tenant": "a"}}
    start_beat(app, sends(options={**options, "queue": queue}))
    advance(hours=3)
    next_run_at = get_status().get_next_run(now := database_now())
    assert select_one(page.get(TAB), "a.button[aria-label^='Run now']")["href"] == get_run_url()

    assert confirm(page)[0] == "success"

    (message,) = take(queue)
    run, task_id, *_ = RunHeader.decode(message.headers[RUN_HEADER])
    assert message.decode()[1] == sends()["kwargs"]
    assert (run.app, run.name) == ("shop", "carts")
    assert message.headers["id"] == message.headers[PERIODIC_HEADER] == task_id != "fixed"
    assert (message.headers["eta"], message.headers["expires"], message.headers["tenant"]) == (None, None, "a")
    assert app.conf.beat_schedule["carts"]["options"] == {**options, "queue": queue, "headers": {"tenant": "a"}}
    assert get_status().sent_at == run.sent_at
    assert get_status().get_next_run(now) == next_run_at
    audited = OperatorAction.objects.get()
    assert (audited.actor, audited.action, audited.after["name"]) == ("olga", "beat_task_run", "carts")


def test_relative_expiry_lazy_arguments_and_options_of_the_task_are_kept(admin_client, app, take):
    app.task(name="shop.sync", time_limit=9, shared=False)(sync)
    start_beat(app, {"task": "shop.sync", "schedule": 60, "args": [BeatLazyFunc(abs, -7)], "options": {"expires": 60}})

    confirm(admin_client)

    (message,) = take()
    assert message.decode()[0] == [7]
    assert message.headers["timelimit"] == [9, None]
    assert message.headers["expires"]


def test_new_row_is_sent_and_left_unchanged(page, app, take):
    queue = f"q{uuid4().hex}"
    create_row(queue=queue, expires=from_now(hours=1), headers='{"tenant": "a"}', last_run_at=from_now(minutes=-9))
    before = list(PeriodicTask.objects.values())

    assert confirm(page)[0] == "success"

    (message,) = take(queue)
    assert message.decode()[1] == sends()["kwargs"]
    assert (message.headers["expires"], message.headers["tenant"]) == (None, "a")
    assert Schedule.objects.get().sent_at == RunHeader.decode(message.headers[RUN_HEADER]).run.sent_at
    assert list(PeriodicTask.objects.values()) == before


@pytest.mark.parametrize("fields", [{"kwargs": "{no"}, {"kwargs": "[1]"}, {"headers": "3"}, {"args": "[" * 200_000}])
def test_row_with_invalid_arguments_is_refused(page, app, take, fields):
    create_row(**fields)

    assert page.post(get_run_url(), {"version": 0}).status_code == 409
    assert not take()
    assert PeriodicTask.objects.get(name="carts").enabled


@pytest.mark.parametrize("difference", ["arguments", "missing", "key", "app", "old beat", "disabled", "eager"])
def test_entry_that_this_process_cannot_send_as_beat_does_is_not_offered(
    signed_in, operator, app, take, settings, difference
):
    start_beat(app)
    match difference:
        case "arguments":
            app.conf.beat_schedule["carts"]["kwargs"]["payload"] = {"days": 1}
        case "missing":
            app.conf.beat_schedule = {}
        case "key":
            settings.SECRET_KEY += "2"
        case "app":
            Schedule.objects.update(app="billing")
        case "old beat":
            Schedule.objects.update(digest="", reported_at=None, has_current_beat=False)
        case "disabled":
            Schedule.objects.update(is_enabled=False)
        case "eager":
            app.conf.task_always_eager = True
    page = signed_in(operator)

    assert get_run_url() not in get_links(page.get(TAB))
    assert not select(page.get(get_run_url()), "main form")
    assert page.post(get_run_url(), {"version": 0}).status_code == 409
    assert shell.run("run-now", "carts", "--yes").code == 1
    assert not take()
    assert not list_actions()


@pytest.mark.parametrize("has_route", [False, True])
def test_entry_is_sent_only_if_this_process_routes_it_as_beat_does(admin_client, app, take, has_route):
    queue = f"q{uuid4().hex}"
    routes = {"queues.send": {"queue": queue}}
    beat = Celery("shop", set_as_current=False)
    beat.conf.update(task_routes=routes, task_default_queue=app.conf.task_default_queue)
    start_beat(beat)
    app.conf.update(beat_schedule=beat.conf.beat_schedule, task_routes=routes if has_route else None)

    response = admin_client.post(get_run_url(), {"version": 0})

    assert response.status_code == (302 if has_route else 409)
    assert len(take(queue)) == has_route
    assert not take()


def test_refusal_of_a_lambda_names_its_cause(admin_client, app):
    start_beat(app, {"task": "shop.sync", "schedule": 60, "args": [BeatLazyFunc(lambda: 1)]})

    assert "lambda" in get_text(admin_client.get(get_run_url()), "[role=alert]")


def test_entry_that_a_module_of_tasks_adds_is_offered(page, app):
    start_beat(app)
    app.conf.beat_schedule = {}

    def import_tasks():
        set_script_prefix("/reset-by-django-setup/")
        app.conf.beat_schedule = {"carts": sends()}

    app.loader.import_default_modules = import_tasks

    assert get_run_url() in get_links(page.get(TAB))
    assert get_script_prefix() == "/"


def test_task_whose_module_cannot_be_imported_is_refused(admin_client, app, take):
    start_beat(app, {"task": "shop.sync", "schedule": 60})
    app.conf.imports = ["shop_without_this_module"]

    response = admin_client.post(get_run_url(), {"version": 0})

    assert "shop_without_this_module" in get_text(response, "[role=alert]")
    assert not take()


def test_permission_must_cover_the_source(signed_in, stranger, viewer, app, take):
    start_beat(app)
    limited = signed_in(join(join(stranger, ["billing"], RECOVER), None, VIEW))

    for client in (limited, signed_in(viewer)):
        assert get_run_url() not in get_links(client.get(TAB))
        assert client.get(get_run_url()).status_code == 403
        assert client.post(get_run_url(), {"version": 0}).status_code == 403
    assert shell.run("run-now", "carts", "--yes", "--as", "sam").code == 1
    assert not take()

    join(stranger, ["wh_inbox"], RECOVER)
    assert confirm(limited)[0] == "success"

    start_beat(app, {"task": "shop.of_an_unknown_source", "schedule": 60})
    assert limited.get(get_run_url()).status_code == 403


def test_form_sends_once_even_if_beat_has_sent_the_entry_meanwhile(page, app, take):
    start_beat(app)
    url = get_run_url()
    data = get_form_data(page.get(url), "main form")
    record([RunEvent(create_run(Schedule.objects.get(), now := database_now()), Step.SENT, now)])

    submit(page, url, data)
    submit(page, url, data)
    assert len(take()) == 1

    confirm(page)
    assert len(take()) == 1
    assert list_actions() == ["beat_task_run"] * 2


@pytest.mark.django_db(transaction=True)
def test_simultaneous_requests_send_once(operator, app, take):
    create_row()
    barrier = threading.Barrier(4)

    def request(_number):
        app.set_current()
        status = get_status()
        barrier.wait()
        try:
            return run_now.send_entry(status, version=0, user=operator).is_sent
        finally:
            connection.close()

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(request, range(4)))

    assert len(take()) == 1


@pytest.mark.django_db(transaction=True)
def test_locked_entry_is_sent_once_and_audited(admin_client, app, take, monkeypatch):
    monkeypatch.setattr(schedules, "TIMEOUT_SECONDS", 0.1)
    start_beat(app)
    url = get_run_url()

    with open_connection() as session:
        session.execute("SELECT FROM deadletters_schedules FOR UPDATE")
        assert submit(admin_client, url, {"version": 0})[0] == "success"
    submit(admin_client, url, {"version": 0})

    assert len(take()) == 1
    assert list_actions() == ["beat_task_run"]


def test_broker_that_is_down_gives_an_error_also_after_a_double_click(page, app, take, settings):
    start_beat(app)
    password = secrets.token_hex(12)
    url = get_run_url()
    data = get_form_data(page.get(url), "main form")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        app.conf.broker_write_url = f"redis://:{password}@127.0.0.1:{closed.getsockname()[1]}/"

        level, text = submit(page, url, data)

        assert level == "error"
        assert "was not sent" in text
        assert password not in text
        assert submit(page, url, data) == (level, text)
    assert Schedule.objects.get().sent_at is None
    assert list_actions() == ["beat_task_run", "beat_task_run_failed"]

    app.conf.broker_write_url = settings.CELERY_BROKER_URL
    assert confirm(page)[0] == "success"


def test_broker_that_hangs_gives_an_error(page, app, monkeypatch):
    start_beat(app)
    monkeypatch.setattr(sending, "PUBLISH_SECONDS", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        app.conf.broker_write_url = f"redis://127.0.0.1:{silent.getsockname()[1]}/"

        level, text = confirm(page)

    assert level == "error"
    assert "was not sent" in text
    assert Schedule.objects.get().sent_at is None


def test_task_is_not_sent_after_the_request_has_given_up(page, app, take, monkeypatch):
    start_beat(app)
    monkeypatch.setattr(sending, "PUBLISH_SECONDS", 0)
    is_reachable = threading.Event()
    open_channel = sending.open_channel
    monkeypatch.setattr(sending, "open_channel", lambda broker: is_reachable.wait() and open_channel(broker))

    assert "was not sent" in confirm(page)[1]

    threads = [thread for thread in threading.enumerate() if thread.name == "deadletters-run-now"]
    is_reachable.set()
    for thread in threads:
        thread.join()
    assert not take()


def test_lost_confirmation_is_no_success_and_is_not_retried(page, app, take, settings):
    start_beat(app)
    with drop_replies(settings.CELERY_BROKER_URL, after=b"LPUSH", disconnect=True) as url:
        app.conf.broker_write_url = url

        level, text = confirm(page)

    assert level == "error"
    assert "may or may not run" in text
    assert len(take()) == 1


@pytest.mark.slow
def test_rabbitmq_confirms_the_task(page, app, rabbitmq_url):
    app.conf.broker_write_url = rabbitmq_url
    start_beat(app)

    assert confirm(page)[0] == "success"
    with drop_replies(rabbitmq_url, after=b"queues.send", disconnect=True) as url:
        app.conf.broker_write_url = url
        assert "may or may not run" in confirm(page)[1]


def test_arguments_that_the_task_refuses_are_reported(admin_client, app, take):
    app.task(name="shop.sync", shared=False)(sync)
    start_beat(app, {"task": "shop.sync", "schedule": 60, "kwargs": {"numbr": 1}})

    level, text = confirm(admin_client)

    assert level == "error"
    assert "was not sent. TypeError" in text
    assert not take()


def test_confirmation_warns_of_unfinished_runs_and_of_a_missing_worker(page, app):
    start_beat(app)
    (no_worker,) = get_warnings(page)
    assert app.conf.task_default_queue in no_worker
    assert not select(page.get(get_run_url()), "#last-success time")[1:]
    run = create_run(Schedule.objects.get(), database_now())

    for step, word in [(Step.SENT, "waiting"), (Step.STARTED, "running"), (Step.RETRYING, "retry")]:
        record([RunEvent(run, step, database_now())])
        warning, _no_worker = get_warnings(page)
        assert word in warning

    record([RunEvent(run, Step.SUCCEEDED, database_now())])
    assert get_warnings(page) == [no_worker]
    assert "last succeeded just now" in get_text(page.get(get_run_url()), "#last-success")

    create_pause(CARTS)
    assert "paused" in get_warnings(page)[0]


def test_confirmation_warns_of_a_run_that_outlasts_a_later_run(page, app):
    start_beat(app)
    slow, quick = (create_run(Schedule.objects.get(), database_now()) for _ in range(2))

    record([RunEvent(slow, Step.STARTED, slow.sent_at), RunEvent(quick, Step.SUCCEEDED, quick.sent_at)])
    warning, no_worker = get_warnings(page)
    assert "running" in warning

    record([RunEvent(slow, Step.SUCCEEDED, database_now())])
    assert get_warnings(page) == [no_worker]


@pytest.mark.usefixtures("woken")
def test_open_letter_replaces_the_button_with_recover(page, app, take):
    @handles(CARTS)
    def fail(message):
        raise Terminal("<b>no carts</b>")

    start_beat(app)
    confirm(page)
    run_task(*take())
    letter = DeadLetter.objects.get()
    tasks.send(CARTS, {"sent": "by other code"})
    drain()

    (row,) = select(page.get(TAB), ".schedules tbody tr")

    assert "<b>no carts</b>" in get_text(row, "[data-error]")
    assert str(letter.pk) in select_one(row, "[data-error] a")["href"]
    assert not select(row, "a.button")
    run_url, letters_url = get_links(select_one(row, ".menu-body"))
    assert run_url == get_run_url()
    assert len(select(page.get(letters_url), "main tr[data-row]")) == 1
    assert "letter" in get_warnings(page)[0]

    data = get_form_data(page.get(TAB), "#recover-schedule") | {"filter": select_one(row, "button")["value"]}
    page.post("/runs/prepare", data)
    assert list(RecoveryRun.objects.get().items.values_list("dead_letter_id", flat=True)) == [letter.pk]

    DeadLetter.objects.update(recovery_status=RecoveryStatus.HELD)
    assert "letter" in get_warnings(page)[0]
    DeadLetter.objects.update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)
    assert "letter" not in get_warnings(page)[0]
    assert select_one(page.get(TAB), ".schedules a.button")["href"] == run_url


def test_command_asks_and_then_sends_the_entry_of_this_app(app, take):
    other = Celery("billing", set_as_current=False)
    start_beat(other, sends("billing.Other"))
    start_beat(app)

    unconfirmed = shell.run("run-now", "carts")
    assert unconfirmed.code == 2
    assert app.conf.task_default_queue in unconfirmed.err
    assert shell.run("run-now", "unknown", "--yes").code == 2
    assert not take()

    result = shell.run("run-now", "carts", "--yes", "--json", "--comment", "beat was down")

    assert json.loads(result.out)["name"] == "carts"
    assert [message.decode()[1]["message_type"] for message in take()] == [CARTS]
    assert OperatorAction.objects.get().reason == "beat was down"


def test_command_fails_if_the_broker_is_down(app, tmp_path):
    start_beat(app)
    app.conf.broker_write_url = f"redis+socket://{tmp_path}/missing"

    result = shell.run("run-now", "carts", "--yes")

    assert (result.code, result.out) == (1, "")
    assert list_actions() == ["beat_task_run", "beat_task_run_failed"]


def test_secrets_in_a_name_or_an_argument_are_neither_shown_nor_stored(page, app, take):
    secret, argument = secrets.token_hex(12), secrets.token_hex(12)
    start_beat(app, sends() | {"args": [CARTS, {"note": argument}], "kwargs": {}}, name=f"<i>a</i> password={secret}")

    shown = page.get(get_run_url()).text + confirm(page)[1] + str(list(OperatorAction.objects.values("after")))

    assert len(take()) == 1
    assert secret not in shown
    assert argument not in shown + str(list(Schedule.objects.values()))
    assert not select(page.get(TAB), "main i")
