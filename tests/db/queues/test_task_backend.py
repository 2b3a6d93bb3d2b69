"""The django.tasks backend."""

import asyncio
import secrets
import subprocess
import sys
from datetime import timedelta

import django
import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.tasks import signals, task, task_backends
from django.tasks.exceptions import InvalidTask
from django.urls import reverse
from django.utils import timezone

from deadletters.models import DeadLetter
from queues import Delay, InvalidMessage, handles, send, task_backend, testing
from queues.core.exceptions import InvalidSetting
from queues.core.outcomes import Cause
from queues.models import InboxMessage
from tests.support.django_tasks import elsewhere

pytestmark = pytest.mark.django_db

BACKEND = "queues.task_backend.QueuesBackend"
needs_task_options = pytest.mark.skipif(django.VERSION < (6, 1), reason="@task takes options since Django 6.1")


@pytest.fixture(autouse=True)
def _backends(settings, handlers):
    settings.TASKS = {
        "default": {"BACKEND": BACKEND},
        "reliable": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": {"MAX_ATTEMPTS": 2, "ATOMIC": True}},
    }


@pytest.fixture
def events():
    """List the signals as (status, attempts, error classes), and keep the last result in `events.result`."""

    class Events(list):
        def receive(self, sender, task_result, **kwargs):
            assert sender is task_backend.QueuesBackend
            self.result = task_result
            self.append((task_result.status, task_result.attempts, [e.exception_class for e in task_result.errors]))

    events = Events()
    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.connect(events.receive)
    yield events
    for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
        signal.disconnect(events.receive)


def echo(first, /, *rest, **named):
    return [first, rest, named]


def create_group(name, fail=False):
    Group.objects.create(name=name)
    if fail:
        raise LookupError("broken")


async def create_group_later(context, name, seconds=0):
    await asyncio.sleep(seconds)
    await Group.objects.acreate(name=f"{name} {context.attempt} {context.task_result.id}")


def sign_in(context, order_id, password):
    raise LookupError("broken")


def postpone():
    raise Delay(60)


def get_groups():
    return list(Group.objects.filter(name__startswith="task").values_list("name", flat=True))


def test_task_gets_its_arguments_and_sends_the_signals(events):
    result = task(echo).enqueue(1.5, (2,), b"three", first={"a": None})
    assert (result.status, result.id) == ("READY", str(InboxMessage.objects.get().pk))

    testing.drain()

    assert events == [("READY", 0, []), ("RUNNING", 1, []), ("SUCCESSFUL", 1, [])]
    assert (events.result.id, events.result.return_value) == (result.id, [1.5, ([2], "three"), {"first": {"a": None}}])
    assert not InboxMessage.objects.exists()


def test_task_inherits_the_request_id_of_the_handler_that_enqueues_it():
    child = task(echo)
    handles("test.Parent")(lambda message: child.enqueue(1))

    testing.run("test.Parent", 1, headers={"request-id": "req-1"})

    assert InboxMessage.objects.filter(**{"metadata__headers__request-id": "req-1"}).exists()


def test_enqueue_joins_the_transaction_of_the_caller():
    with transaction.atomic():
        task(echo).enqueue(1)
        async_to_sync(task(echo).aenqueue)(2)
        assert InboxMessage.objects.count() == 2
        transaction.set_rollback(True)

    assert not InboxMessage.objects.exists()


def test_run_after_delays_a_task_unless_it_has_passed():
    later = timezone.now() + timedelta(days=1)
    task(create_group).using(run_after=later).enqueue("task later")
    task(create_group).using(run_after=later - timedelta(days=2)).enqueue("task now")

    testing.drain()

    assert get_groups() == ["task now"]
    assert InboxMessage.objects.get().scheduled_for >= later - timedelta(milliseconds=1)


@pytest.mark.django_db(transaction=True)
def test_by_default_a_task_has_one_attempt_in_autocommit_and_is_not_recovered_automatically(events):
    task(create_group).enqueue("task", fail=True)

    testing.drain()

    letter = DeadLetter.objects.get()
    assert (letter.message_type, letter.cause, letter.next_recovery_at) == (
        f"{__name__}.create_group",
        "terminal",
        None,
    )
    assert get_groups() == ["task"]
    assert events[-1] == ("FAILED", 1, [LookupError])


@pytest.mark.parametrize(
    "define",
    [
        lambda: task(create_group, backend="reliable"),
        lambda: task(create_group).using(backend="reliable"),
        pytest.param(lambda: task(create_group, max_attempts=2, atomic=True), marks=needs_task_options),
    ],
    ids=["backend", "using", "decorator"],
)
def test_options_retry_a_task_and_roll_back_its_writes(define, events, make_all_due):
    define().enqueue("task", fail=True)

    testing.drain()
    assert not DeadLetter.objects.exists()
    make_all_due()
    testing.drain()

    assert DeadLetter.objects.get().cause == Cause.ATTEMPTS_EXHAUSTED
    assert get_groups() == []
    assert events[1:] == [
        ("RUNNING", 1, []),
        ("FAILED", 1, [LookupError]),
        ("RUNNING", 2, []),
        ("FAILED", 2, [LookupError]),
    ]


def break_the_commit():
    Group.permissions.through.objects.create(group_id=-1, permission_id=-1)


@pytest.mark.django_db(transaction=True)
def test_atomic_task_is_successful_only_once_it_has_committed(events):
    task(break_the_commit, backend="reliable").enqueue()
    testing.drain()
    assert "SUCCESSFUL" not in [status for status, *_ in events]

    task(echo).using(backend="reliable", queue_name="mail").enqueue(1)
    testing.drain()
    assert (events[-1][0], events.result.backend, events.result.task.queue_name) == ("SUCCESSFUL", "reliable", "mail")


def test_async_task_gets_its_context_and_is_cancelled_at_the_time_limit(settings):
    later = task(create_group_later, takes_context=True)
    result = later.enqueue("task")
    testing.drain()
    settings.TASKS = {"default": {"BACKEND": BACKEND, "OPTIONS": {"TIME_LIMIT": 0.01}}}
    later.enqueue("task", 3600)

    with pytest.raises(AssertionError, match="time limit"):
        testing.drain()

    assert get_groups() == [f"task 1 {result.id}"]
    assert DeadLetter.objects.count() == 1


def test_delay_is_not_a_failure(events):
    task(postpone).enqueue()
    testing.drain()

    assert (events[-1], InboxMessage.objects.get().delays) == (("READY", 1, []), 1)


def test_broken_receiver_does_not_fail_the_task():
    def receive(**kwargs):
        raise RuntimeError

    for signal in (signals.task_started, signals.task_finished):
        signal.connect(receive)
    task(create_group).enqueue("task")
    testing.drain()
    for signal in (signals.task_started, signals.task_finished):
        signal.disconnect(receive)

    assert (get_groups(), DeadLetter.objects.count(), InboxMessage.objects.count()) == (["task"], 0, 0)


def test_database_error_in_a_receiver_does_not_roll_back_the_caller_silently():
    def receive(**kwargs):
        Group.objects.create(name=None)

    signals.task_enqueued.connect(receive)
    try:
        with pytest.raises(IntegrityError), transaction.atomic():
            task(echo).enqueue(1)
    finally:
        signals.task_enqueued.disconnect(receive)


def test_positional_arguments_are_masked_and_become_subjects_by_name(admin_client, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "SUBJECT_RULES": [{"subject": "order", "id": "arguments.order_id"}]}
    password = f"plain{secrets.randbelow(10**6)}word"
    result = task(sign_in, takes_context=True).enqueue(424242, password)
    pages = [admin_client.get(reverse("deadletters:message_detail", args=["inbox", result.id])).text]
    testing.drain()
    letter = DeadLetter.objects.get()
    pages.append(admin_client.get(reverse("deadletters:letter_detail", args=[letter.pk])).text)

    assert [("424242" in page, password in page) for page in pages] == [(True, False)] * 2
    assert list(letter.subjects.values_list("type", "id")) == [("order", "424242")]


def test_exported_letter_can_be_replayed(admin_client, tmp_path):
    task(sign_in, takes_context=True).enqueue(42, password=None)
    testing.drain()
    response = admin_client.get(reverse("deadletters:letter_export", args=[DeadLetter.objects.get().pk]))
    (tmp_path / "letter.json").write_bytes(response.getvalue())

    with pytest.raises(LookupError, match="broken"):
        testing.replay(tmp_path / "letter.json")


def test_payload_that_is_not_a_call_is_dead_lettered_at_once():
    send(task(echo, backend="reliable").module_path, {"args": "one"})
    testing.drain()

    assert DeadLetter.objects.get().cause == Cause.TERMINAL


def test_worker_finds_the_tasks_of_the_listed_modules_and_dead_letters_others(settings, handlers, configure):
    configure(UNHANDLED_GRACE_SECONDS=0.001)
    with handlers.temporary():  # Another process
        elsewhere.enqueue(1)
        task(echo).enqueue(2)
    connection.cursor().execute("UPDATE wh_inbox SET scheduled_for = now() - interval '1 minute'")
    settings.TASKS = {"default": {"BACKEND": BACKEND, "OPTIONS": {"MODULES": ["tests.support.django_tasks"]}}}

    task_backend.discover()
    testing.drain()

    assert list(DeadLetter.objects.values_list("message_type", "cause")) == [(f"{__name__}.echo", Cause.NO_HANDLER)]
    assert not InboxMessage.objects.exists()


def test_checks_warn_about_queue_names_and_tasks_that_workers_may_not_import():
    assert task_backends["default"].check() == []
    task(echo)

    assert [message.id for message in task_backends["default"].check()] == ["queues.W009"]
    assert [message.id for message in task_backends["reliable"].check()] == ["queues.W008"]


def test_unsupported_features_are_refused():
    result = task(echo).enqueue(1)

    with pytest.raises(NotImplementedError):
        result.refresh()
    for options in ({"priority": 1}, {"queue_name": "mail"}):
        with pytest.raises(InvalidTask):
            task(echo).using(**options)
    with pytest.raises(TypeError):
        task(echo).enqueue(timezone.now())
    with pytest.raises(InvalidMessage):
        task(echo).enqueue({1: 2})
    assert InboxMessage.objects.count() == 1


@pytest.mark.parametrize(
    "options",
    [{"RETRIES": 3}, {"MAX_ATTEMPTS": 0}, {"ATOMIC": "no"}, {"TIME_LIMIT": "5"}, {"CONCURRENCY": 0}, {"MODULES": "a"}],
    ids=str,
)
def test_invalid_option_is_refused_at_start_up(settings, options):
    settings.TASKS = {"default": {"BACKEND": BACKEND, "OPTIONS": options}}

    with pytest.raises(InvalidSetting):
        task_backend.discover()


@needs_task_options
def test_invalid_or_conflicting_options_of_a_task_are_refused():
    with pytest.raises(InvalidTask):
        task(echo, max_attempts=0)
    task(echo, max_attempts=3)
    with pytest.raises(InvalidTask):
        task(echo, max_attempts=4)


def test_backend_can_be_imported_before_the_apps_are_loaded():
    result = subprocess.run([sys.executable, "-c", "import queues.task_backend"], capture_output=True, timeout=60)

    assert result.returncode == 0, result.stderr


@transaction.atomic
async def atomic_async(): ...


def test_async_task_with_a_synchronous_wrapper_is_refused():
    with pytest.raises(InvalidTask, match=r"atomic_async.*async def"):
        task(atomic_async)
