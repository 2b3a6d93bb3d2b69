"""The replay commands and test functions of the dashboard and of the client run the exports of real letters."""

import io
import json
import logging
import os
import shlex
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import pytest
from asgiref.sync import sync_to_async
from celery import current_app, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded
from django.contrib.auth.models import Group, User
from django.db import IntegrityError, close_old_connections, connection, connections, transaction
from django.test import Client
from django.urls import reverse
from kombu import compression, serialization

from deadletters.client import report_failure
from deadletters.client.__main__ import main
from deadletters.client.replay.command import is_same_failure
from deadletters.common.exceptions import CannotReplay
from deadletters.common.failures.failure import attribution
from deadletters.connectors import SourceKind
from deadletters.connectors.registry import get_connector
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import DeadLetter, RemoteSource
from queues import Terminal, append_event, handles, projects, send, testing
from queues.masking.text import MASK
from queues.perspectives import subscribe
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter
from tests.support.html import select
from tests.support.shell import parse_json_lines, run

pytestmark = pytest.mark.django_db

SECRET = uuid4().hex
RATES = {}
CALLS = []


@pytest.fixture(autouse=True)
def _reset(tmp_path, monkeypatch):
    RATES.clear()
    CALLS.clear()
    monkeypatch.chdir(tmp_path)


def charge(currency):
    Group.objects.create(name="written")
    transaction.on_commit(lambda: CALLS.append("committed"))
    return RATES[currency] * RATES["fee"]


@pytest.fixture
def export(page, tmp_path):
    """Return a function that downloads a letter, and then deletes all letters."""

    def download(letter=None, **changes):
        letter = letter or DeadLetter.objects.get()
        content = page.get(reverse("deadletters:letter_export", args=[letter.pk])).content
        path = tmp_path / f"dead-letter-{letter.pk}.json"
        path.write_bytes(json.dumps(json.loads(content) | changes, indent=2).encode() if changes else content)
        DeadLetter.objects.all().delete()
        return path

    return download


@pytest.fixture
def replay_function(handlers, export):
    """Return a function that replays a letter with the given handler."""

    def replay(function, *args, **options):
        handles("test.N", **options)(function)
        return run("replay", export(create_letter(message_type="test.N")), *args)

    return replay


@pytest.mark.parametrize(("is_async", "atomic"), [(False, True), (True, True), (False, False)])
def test_three_verdicts_leave_no_writes(
    handlers, export, tmp_path, django_capture_on_commit_callbacks, is_async, atomic
):
    def handle(message):
        CALLS.append(message)
        return charge(message.payload["currency"])

    async def handle_async(message):
        return await sync_to_async(handle)(message)

    handles("test.N", atomic=atomic, max_attempts=1)(handle_async if is_async else handle)
    payload = {"currency": "CHF", "total": Decimal("1.10"), "card": {"password": SECRET}}
    send("test.N", payload, headers={"tenant": "a", "authorization": SECRET}, stream="order-1")
    testing.drain()
    Group.objects.filter(name="written").delete()
    path = export()

    with django_capture_on_commit_callbacks() as callbacks:
        same = run("replay", path)
        RATES["CHF"] = 2
        different = run("replay", path)
        RATES["fee"] = 3
        (tmp_path / "payload").write_text('{"currency": "CHF"}')
        fixed = run("replay", path, "--json", "--payload=payload")

    assert (same.code, same.out) == (1, "Failed in the same way: KeyError: 'CHF'\n")
    assert (different.code, different.out.splitlines()[0]) == (3, "Failed differently: KeyError: 'fee'")
    masked = ["/payload/card/password", "/metadata/headers/authorization"]
    assert parse_json_lines(fixed) == [{"verdict": "succeeded", "error": None, "masked": masked[1:], "warnings": []}]
    assert (fixed.code, callbacks, Group.objects.filter(name="written").exists()) == (0, [], False)
    assert all(pointer in same.err for pointer in masked)
    original, replayed = CALLS[:2]
    assert (replayed.id, replayed.meta) == (original.id, original.meta._replace(position=0))
    assert replayed.payload == original.payload | {"card": {"password": MASK}}
    assert replayed.headers["tenant"] == "a"

    assert testing.replay(path, payload="payload") == 6
    Group.objects.get(name="written").delete()
    RATES.clear()
    with pytest.raises(KeyError, match="/payload/card/password"):
        testing.replay(path)


def test_projection_receives_its_event_without_the_cursor(handlers, export):
    @projects("totals", "test.Happened", independent_streams=True)
    def apply(event):
        CALLS.append(event)
        if event.meta.version == 2 and not RATES:
            raise Terminal("no")

    subscribe()
    events = [append_event("s", "test.Happened", {"n": n}) for n in range(3)]
    testing.drain("wh_perspective_events")
    path = export()

    assert run("replay", path).code == 1
    RATES["CHF"] = 2
    assert run("replay", path).code == 0
    event = CALLS[-1]
    assert (event.id, event.meta.version, event.meta.stream, event.payload) == (events[1].event_id, 2, "s", {"n": 1})


def test_debugger_sees_the_failing_frame_and_its_writes(replay_function, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("p currency, Group.objects.filter(name='written').count()\nq\n"))

    assert replay_function(lambda message: charge("CHF"), "--pdb").code == 3
    assert "('CHF', 1)" in capsys.readouterr().out


def test_interrupt_opens_the_debugger_where_the_code_hangs(replay_function, monkeypatch, capsys):
    def hang(message):
        raise KeyboardInterrupt

    monkeypatch.setattr("sys.stdin", io.StringIO("p message.type\nq\n"))
    result = replay_function(hang, "--pdb")

    assert (result.code, "in hang" in result.err, "'test.N'" in capsys.readouterr().out) == (2, True, True)


@pytest.mark.django_db(transaction=True)
def test_closed_connection_is_explained(replay_function):
    result = replay_function(lambda message: (close_old_connections(), Group.objects.count()), atomic=False)

    assert (result.code, "close_old_connections()" in result.err.splitlines()[-1]) == (3, True)


def write_durably(message):
    with transaction.atomic(durable=True):
        Group.objects.create(name="written")


def use_autocommit(message):
    with transaction.atomic():
        Group.objects.create(name="written")
    with suppress(IntegrityError):
        Group.objects.create(name="written")
    assert Group.objects.filter(name="written").count() == 1


def write_in_thread(message):
    def write():
        with transaction.atomic():
            Group.objects.create(name="written")
        Group.objects.create(name="written too")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(write).result()


def commit(message):
    Group.objects.create(name="written")
    connection.cursor().execute("commit")


def commit_in_script(message):
    Group.objects.create(name="written")
    connection.cursor().execute("BEGIN; SELECT 1; COMMIT")


def commit_through_driver(message):
    Group.objects.create(name="written")
    connection.connection.commit()


def violate_deferred_constraint(message):
    User.groups.through.objects.create(user_id=0, group_id=0)


def exit_after_write(message):
    Group.objects.create(name="written")
    raise SystemExit(0)


@pytest.mark.sweep
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("function", "options", "output"),
    [
        (use_autocommit, {"atomic": False}, "Returned without an error"),
        (use_autocommit, {}, "TransactionManagementError"),
        (write_durably, {}, "durable"),
        (write_in_thread, {"atomic": False}, "Returned without an error"),
        (commit, {"atomic": False}, "TransactionManagementError"),
        (commit_in_script, {"atomic": False}, "Failed"),
        (commit_through_driver, {}, "cannot commit"),
        (violate_deferred_constraint, {}, "IntegrityError"),
        (exit_after_write, {}, "SystemExit"),
        (lambda message: threading.Event().wait(0.002), {"time_limit": 0.001}, "TimeLimitExceeded"),
    ],
)
def test_nothing_is_committed(replay_function, function, options, output):
    assert output in replay_function(function, **options).out
    assert not connection.in_atomic_block
    assert not Group.objects.filter(name__startswith="written").exists()


def test_durable_block_is_refused_rather_than_reported_as_a_different_failure(replay_function):
    result = replay_function(write_durably, atomic=False)

    assert result.code == 2
    assert "queues.testing.replay()" in result.err
    assert not Group.objects.filter(name="written").exists()


def test_other_databases_are_rolled_back_and_may_be_down(replay_function, monkeypatch, tmp_path):
    sqlite = {**connection.settings_dict, "ENGINE": "django.db.backends.sqlite3", "OPTIONS": {}}
    for alias, name in (("other", tmp_path / "db"), ("down", tmp_path / "missing" / "db")):
        connections[alias] = connections.__class__({"default": sqlite | {"NAME": name}})["default"]
        connections[alias].alias = alias
    other = connections["other"]
    other.cursor().execute("CREATE TABLE t (n int)")

    with monkeypatch.context() as patch:
        patch.setattr(connections, "all", lambda **_: [connections[alias] for alias in ("default", "down", "other")])
        result = replay_function(lambda message: other.cursor().execute("INSERT INTO t VALUES (1)"))

    assert (result.code, other.cursor().execute("SELECT n FROM t").fetchall()) == (0, [])
    other.close()
    del connections["other"], connections["down"]


@pytest.fixture
def task_letter(settings):
    """Return a function that registers a task and imports its failed message, as Celery would have encoded it."""
    name = f"test.charge_{uuid4().hex[:8]}"

    def create(function, args, *, protocol=2, serializer="json", compress=None, retries=3, **options):
        current_app.task(name=name, bind=True, shared=False, **options)(function)
        build = current_app.amqp.as_task_v2 if protocol == 2 else current_app.amqp.as_task_v1
        headers, _, body, _ = build("task-1", name, args, {"currency": "CHF"}, retries=retries)
        content_type, encoding, data = serialization.dumps(body, serializer)
        data = data.encode() if isinstance(data, str) else data
        if compress:
            data, headers["compression"] = compression.compress(data, compress)
        with pytest.raises(KeyError) as raised, transaction.atomic():
            charge("CHF")
        return configure_memory_connector(settings).add(
            type=name,
            body=data,
            headers=headers | {"tenant": "a"},
            properties={"content_type": content_type, "content_encoding": encoding},
            failure=attribution(raised.value),
        )

    yield create
    current_app.tasks.pop(name, None)


def plain_task(self, *args, currency):
    CALLS.append((self.request.id, self.request.retries, self.request.headers, args))
    return charge(currency)


def retrying_task(self, *args, currency):
    try:
        return plain_task(self, *args, currency=currency)
    except KeyError as error:
        raise self.retry(exc=error) from error


def rejecting_task(self, *args, currency):
    raise Reject("no")


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("function", "options"),
    [
        (plain_task, {}),
        (plain_task, {"protocol": 1}),
        (plain_task, {"compress": "gzip"}),
        (plain_task, {"autoretry_for": [KeyError], "max_retries": None}),
        (retrying_task, {}),
        (retrying_task, {"retries": 0}),
    ],
)
def test_task_runs_once_with_its_request(task_letter, export, function, options):
    args = (Decimal("1.10"), datetime(2026, 1, 2, tzinfo=UTC))
    path = export(task_letter(function, args, **options))

    assert run("replay", path).code == 1
    assert [("task-1", options.get("retries", 3), {"tenant": "a"}, args)] == CALLS
    RATES.update(CHF=2, fee=3)
    assert parse_json_lines(run("replay", path, "--json"))[0]["masked"] == []
    assert testing.replay(path) == 6


def test_rejected_task_is_a_failure(task_letter, export):
    result = run("replay", export(task_letter(rejecting_task, ())))

    assert (result.code, "Reject" in result.out) == (3, True)


def test_task_that_exceeds_its_time_limit_again_fails_in_the_same_way(task_letter, export):
    with pytest.raises(SoftTimeLimitExceeded) as raised:
        raise SoftTimeLimitExceeded
    path = export(task_letter(plain_task, (), soft_time_limit=1e-9), error=attribution(raised.value).text)
    RATES.update(CHF=2, fee=3)

    assert run("replay", path).code == 1


def test_return_with_a_masked_argument_has_no_verdict(task_letter, export, tmp_path, capsys):
    def confirm(self, account, currency):
        return charge(currency) if account["token"] == SECRET else None

    letter = task_letter(confirm, ({"token": SECRET},))
    (tmp_path / f"payload-{letter.pk}.bin").write_bytes(letter.envelope_raw)
    path = export(letter)

    result = run("replay", path, "--json")
    assert (result.code, parse_json_lines(result)[0]["verdict"]) == (2, "inconclusive")
    assert run(*shlex.split(result.err.splitlines()[-1])[3:]).code == 1
    with pytest.raises(CannotReplay, match="/payload/0/0/token"):
        testing.replay(path)
    assert main(["replay", str(path), "--app=deadletters.standalone.celery"]) == 2
    assert main(shlex.split(capsys.readouterr().err.splitlines()[-1])[3:]) == 1


def test_return_of_a_handler_with_a_masked_payload_has_no_verdict(handlers, export):
    handles("test.N")(lambda message: None)

    assert run("replay", export(create_letter(message_type="test.N"), payload={"token": MASK})).code == 2


def test_mask_in_a_later_step_does_not_affect_the_verdict(task_letter, export):
    RATES["fee"] = 3
    payload = [[], {"currency": "fee"}, {"chain": [{"task": "other", "kwargs": {"token": MASK}}]}]

    assert run("replay", export(task_letter(plain_task, ()), payload=payload)).code == 0


def test_masked_positional_argument_is_named(task_letter, export):
    def log_in(self, user, password, currency):
        pass

    letter = task_letter(log_in, ("ann", SECRET))
    DeadLetter.objects.update(metadata=json.loads(letter.metadata) | {"parameters": "user, password"})

    assert "/payload/0/1 (password)" in run("replay", export(letter)).err


@pytest.fixture(params=["manage.py", "client"])
def command(request, capsys, monkeypatch):
    """Return a function that runs either command, and returns its exit status and output."""
    monkeypatch.setenv("CELERY_APP", "celery:current_app")

    def replay(*args):
        if request.param == "manage.py":
            result = run("replay", *args)
            return result.code, result.out + result.err + capsys.readouterr().out
        with pytest.raises(SystemExit) as raised, transaction.atomic():
            raise SystemExit(main(["replay", *map(str, args)]))
        return raised.value.code, "".join(capsys.readouterr())

    return replay


def catching_task(self, how, currency):
    log = logging.getLogger("shop")
    try:
        charge(currency)
    except KeyError:
        {"log": log.exception, "report": report_failure}.get(how, log.warning)("No rate")
    if how == "log later":
        log.error("No rate for %s", currency)


@pytest.mark.sweep
@pytest.mark.parametrize(("how", "code", "accepted_code"), [("log", 1, 0), ("log later", 3, 0), ("report", 1, 1)])
def test_caught_error_is_a_failure_that_can_be_debugged(
    task_letter, export, command, monkeypatch, how, code, accepted_code
):
    path = export(task_letter(catching_task, (how,)))
    monkeypatch.setattr("sys.stdin", io.StringIO("p currency.lower()\nq\n"))

    status, output = command(path, "--pdb")

    assert (status, "'chf'" in output) == (code, True)
    assert command(path, "--accept-logged-errors")[0] == accepted_code
    with pytest.raises(Exception, match="CHF"):
        testing.replay(path)


def test_arguments_follow_their_names(task_letter, export, command):
    def subscribe(self, user, site=None, newsletter=False, *, currency):
        CALLS.append((user, site, newsletter))

    path = export(task_letter(subscribe, (7, True)), metadata={"parameters": "user, newsletter"})
    assert command(path)[0] == 0
    path.write_text(path.read_text().replace("newsletter", "renamed"))
    status, output = command(path)

    assert (status, "renamed" in output) == (2, True)
    assert command(path, "--by-position")[0] == 0
    assert CALLS == [(7, None, True), (7, True, False)]


def test_later_steps_are_neither_sent_nor_run(task_letter, export, command, request):
    def record(**message):
        CALLS.append(message)

    signals.before_task_publish.connect(record)
    request.addfinalizer(lambda: signals.before_task_publish.disconnect(record))
    letter = task_letter(plain_task, ())
    step = current_app.signature(letter.message_type, kwargs={"currency": "CHF"})
    workflow = {"chain": [step], "callbacks": [step], "errbacks": [step], "chord": step}
    path = export(letter, payload=[[], {"currency": "CHF"}, workflow])

    assert (command(path)[0], len(CALLS)) == (1, 1)
    RATES.update(CHF=2, fee=3)
    assert (command(path)[0], len(CALLS)) == (0, 2)


@pytest.mark.parametrize("command", ["client"], indirect=True)
def test_client_refuses_a_wrong_app_and_a_handler(task_letter, export, command):
    path = export(task_letter(plain_task, ()))

    for app in ("YOUR_APP", "json", "json:loads", "json:missing", ""):
        status, output = command(path, f"--app={app}")
        assert (status, "--app" in output) == (2, True)
    status, output = command(export(create_letter()))
    assert (status, "manage.py" in output, CALLS) == (2, True, [])


class MakesDirectory:
    def __reduce__(self):
        return os.mkdir, ("unpickled",)


def test_pickle_needs_the_flag(task_letter, export, page, tmp_path):
    letter = task_letter(plain_task, (MakesDirectory(),), serializer="pickle", compress="gzip")
    (code,) = select(page.get(letter.get_absolute_url()), "#replay [data-copy]")
    command = [arg for arg in shlex.split(code["data-copy"])[3:] if arg != "--pdb"]
    payload = tmp_path / f"payload-{letter.pk}.bin"
    payload.write_bytes(letter.envelope_raw)
    path = export(letter)

    for args in ([], ["--allow-pickle"], ["--payload", payload]):
        result = run("replay", path, *args)
        assert (result.code, "--allow-pickle" in result.err) == (2, True)
    with pytest.raises(testing.CannotReplay):
        testing.replay(path, payload=payload)
    assert not (tmp_path / "unpickled").exists()
    assert run(*command).code == 1
    assert (tmp_path / "unpickled").exists()


def test_unmasked_payload_replaces_the_masked_one(replay_function, tmp_path):
    (tmp_path / "payload").write_text(json.dumps({"password": SECRET}))

    assert replay_function(CALLS.append, "--payload", "payload").code == 0
    assert CALLS[0].payload == {"password": SECRET}


def test_letter_is_chosen_from_a_list_export(handlers, page, tmp_path):
    handles("test.N")(lambda message: CALLS.append(message.id))
    letters = [create_letter(message_type="test.N") for _ in range(2)]
    before = list(DeadLetter.objects.values())
    response = page.get(reverse("deadletters:letter_list_export", args=["jsonl"]))
    (tmp_path / "list").write_bytes(b"".join(response.streaming_content))

    assert run("replay", "list").code == run("replay", "list", "--letter", uuid4()).code == 2
    assert run("replay", "list", "--letter", letters[1].pk).code == 0
    assert (CALLS, list(DeadLetter.objects.values())) == ([letters[1].source_id], before)


def test_bad_export_gets_one_error(handlers, export, tmp_path):
    handles("test.N")(CALLS.append)
    text = export(create_letter(message_type="test.N")).read_bytes()
    letter = json.loads(text)
    changes = [
        *({name: [1]} for name in ("type", "source", "attempts", "error", "message_id", "perspective", "sent_at")),
        {"message_id": "x"},
        {"type": "test.Missing"},
        {"source": "outbox"},
        {"source": "perspectives", "perspective": "missing"},
        {"source": "celery", "payload": {"task": "test.missing", "id": "1"}},
        {"source": "celery", "payload": {"task": "celery.accumulate", "id": "1", "kwargs": 1}},
        {"payload": None, "payload_hidden": "It is too large."},
    ]
    contents = [b"", b"[]", b"{}", b"a,b\n1,2", b"\x80\x04\xff", b"[" * 100_000, text[:-20], text + b"x"]
    for content in [*contents, *(json.dumps(letter | change).encode() for change in changes)]:
        (tmp_path / "bad").write_bytes(content)
        result = run("replay", "bad")
        assert (result.code, result.out, len(result.err.splitlines())) == (2, "", 1), content[:2000]
    assert run("replay", "missing").code == run("replay", ".").code == 2
    assert not CALLS

    (tmp_path / "edited").write_text(json.dumps(letter, indent=2), encoding="utf-16")
    assert run("replay", "edited").code == 0


def trace(summary, path="/app/tasks.py", function="charge"):
    return f'{summary}\nTraceback (most recent call last):\n  File "{path}", line 1, in {function}\n{summary}'


@pytest.mark.parametrize(
    ("error", "original", "is_same"),
    [
        (trace("OSError: at 10:01", "/home/ann/shop/tasks.py"), trace("OSError: at 23:59"), True),
        (trace(f"ValueError: bad pin {MASK}"), trace("ValueError: bad pin abc"), True),
        (trace("KeyError: 'a'"), "KeyError: 'a'", True),
        (trace("KeyError: 'a'", function="refund"), trace("KeyError: 'a'"), False),
        (trace("ValueError: a"), trace("TypeError: a"), False),
        (trace("ValueError: a b"), trace("ValueError: a"), False),
        (trace("ValueError"), "", False),
        (trace(f"OSError: ch_3Nq8xLk2Ab {uuid4()} 0x7fa"), trace(f"OSError: ch_9ZzT41mmQp {uuid4()} 0x1b"), True),
        (trace("KeyError: 'line1'"), trace("KeyError: 'sha256'"), False),
        (trace(f"ValueError: {'a ' * 30}b"), trace(f"ValueError: {'a ' * 30}c"), False),
        (trace("ValueError: invalid\namount"), trace("ValueError: invalid\ncurrency"), False),
        (trace("ValueError: invalid\namount"), "ValueError: invalid", True),
    ],
)
def test_comparison_of_failures(error, original, is_same):
    assert is_same_failure(error, original) is is_same


def test_page_offers_a_replay_only_for_letters_with_code(page, settings):
    foreign = configure_memory_connector(settings).add()
    letters = [create_letter(), create_letter(source_table="wh_outbox"), foreign]

    assert [len(select(page.get(each.get_absolute_url()), "#replay a[download]")) for each in letters] == [1, 0, 0]


def get_command(page, letter):
    return "".join(each["data-copy"] for each in select(page.get(letter.get_absolute_url()), "#replay [data-copy]"))


def test_page_offers_manage_py_only_for_the_projects_own_tasks(task_letter, page, monkeypatch):
    letter = task_letter(plain_task, ())
    assert "manage.py" in get_command(page, letter)
    del current_app.tasks[letter.message_type]
    assert "deadletters.client" in get_command(page, letter)
    monkeypatch.setattr(get_connector("memory"), "kind", SourceKind.WORKER)
    assert "manage.py" in get_command(page, letter)
    RemoteSource.objects.create(name=letter.source_table)
    assert "deadletters.client" in get_command(page, letter)


def test_remote_pickle_without_a_view_has_no_command(task_letter, page):
    letter = task_letter(plain_task, (), serializer="pickle")
    DeadLetter.objects.update(source_table=RemoteSource.objects.create(name="shop").name)

    assert get_command(page, letter) == ""
    RemoteSource.objects.all().delete()
    assert get_command(page, letter) == ""
    DeadLetter.objects.update(source_table=letter.source_table, origin={"side": "worker", "is_unchecked": True})
    assert get_command(page, letter) == ""


def test_source_token_cannot_download_its_letter():
    token = issue_token(RemoteSource.objects.create(name="shop"))
    url = reverse("deadletters:letter_export", args=[create_letter(source_table="shop", origin={}).pk])

    assert Client().get(url, headers={"Authorization": f"Bearer {token}"}).status_code == 302
