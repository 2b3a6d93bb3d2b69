"""The project's other process: it sends the tasks, publishes the recoveries and reads the results.

It has the worker's libraries and instrumentation. Each line of input is a command as a JSON list, and is answered by a
line of JSON.
"""

import json
import os
import sys
from typing import Any

import redis
from celery import Signature, beat, chord, signals

from tests.system.celery.cases import CASES, Case, get_task_id
from tests.system.celery.project import settings
from tests.system.celery.project.app import app, start_tracing

if settings.SETUP.has_django:
    import django
    from django.apps import apps
    from django.db import connection


class Sender:
    """The argument of `Case.send`."""

    def __init__(self, case: Case) -> None:
        self.case, self.app, self.setup = case, app, settings.SETUP
        self.id = self.get_id("")

    def __call__(self, task: str, *args: Any, label: str = "", **kwargs: Any) -> Signature:
        """Return the signature of a task, with the ID of the case's task that has this label."""
        return app.signature(task, args, kwargs, task_id=self.get_id(label))

    def get_id(self, label: str) -> str:
        return get_task_id(settings.NAME, self.case.name, label)

    def get_name(self, suffix: str) -> str:
        """Return the full name of a queue or an exchange."""
        return f"{settings.NAME}-{suffix}"

    def publish(self, body: Any, **options: Any) -> None:
        """Publish a message without Celery."""
        with app.producer_or_acquire() as producer:
            producer.publish(body, routing_key=app.conf.task_default_queue, correlation_id=self.id, **options)

    def send_with_protocol_1(self, signature: Signature, **options: Any) -> None:
        original, app.amqp.create_task_message = app.amqp.create_task_message, app.amqp.as_task_v1
        try:
            signature.apply_async(**options)
        finally:
            app.amqp.create_task_message = original


def prepare() -> None:
    """Declare the queues, and create the tables of django-celery-results."""
    with app.connection_for_write() as broker:
        for queue in settings.CELERY_TASK_QUEUES:
            queue(broker.default_channel).declare()
        if settings.PROJECT["has_routes"]:
            settings.BYSTANDER_QUEUE(broker.default_channel).declare()
    if "django_celery_results" in settings.INSTALLED_APPS:
        with connection.schema_editor() as editor:
            for model in apps.get_app_config("django_celery_results").get_models():
                if model._meta.db_table not in connection.introspection.table_names():
                    editor.create_model(model)


def send(names: list[str]) -> None:
    for name in names:
        if isinstance(signature := CASES[name].send(Sender(CASES[name])), Signature):
            signature.apply_async()


def send_task(name: str, task_id: str, options: dict[str, Any]) -> None:
    app.signature(name, task_id=task_id, **options).apply_async()


def send_backlog(name: str, count: int, options: dict[str, Any]) -> None:
    for number in range(count):
        app.signature(name, [number], task_id=f"{name}-{number}", **options).apply_async()


def send_as_beat(name: str, task_id: str, options: dict[str, Any]) -> None:
    service = beat.Service(app, scheduler_cls=beat.Scheduler)
    signals.beat_init.send(sender=service)
    service.scheduler.apply_entry(beat.ScheduleEntry(name, name, schedule=60, options={"task_id": task_id, **options}))


def send_chord(prefix: str, is_chained: bool, name: str = "fail") -> None:
    """Send a chord with one member that fails and one that waits. Each ID is the prefix and the task's part."""

    def sign(name: str, part: str) -> Signature:
        return app.signature(name, task_id=f"{prefix}{part}")

    member = sign(name, "member") | sign("succeed", "next") if is_chained else sign(name, "member")
    chord([member, sign("wait_for_release", "sibling")], sign("succeed", "body").on_error(sign("errback", "errback")))()


def broadcast(name: str, task_id: str) -> None:
    queue = app.amqp.queues[f"{settings.NAME}-everyone"]
    app.send_task(name, task_id=task_id, queue=queue, declare=[queue.exchange])


def cancel_consumer(queue: str) -> Any:
    return app.control.cancel_consumer(queue, reply=True, limit=1, timeout=60)


def revoke(task_id: str) -> None:
    assert any(app.control.revoke(task_id, reply=True, limit=1, timeout=2) for _ in range(60))


def send_marker(task_id: str) -> None:
    app.send_task("marker", task_id=task_id, ignore_result=True)


def publish_recoveries() -> None:
    """Drain the outbox. Over HTTP, the worker fetches its recoveries instead."""
    if not settings.SETUP.is_remote:
        from queues.drainer import drain_inline

        drain_inline("wh_outbox")


def disconnect_clients(socket_path: str, name: str) -> None:
    with redis.Redis(unix_socket_path=socket_path) as server:
        for client in server.client_list():
            if client["name"] == name:
                server.client_kill_filter(_id=client["id"])


def get_states(task_ids: list[str]) -> dict[str, str]:
    return {task_id: app.backend.get_state(task_id) for task_id in task_ids} if app.conf.result_backend else {}


def get_errors(task_ids: list[str]) -> list[str]:
    return [type(app.backend.get_result(task_id)).__name__ for task_id in task_ids]


def count_bystander_messages() -> int:
    with app.connection_for_write() as broker:
        return len(list(iter(lambda: settings.BYSTANDER_QUEUE(broker.default_channel).get(no_ack=True), None)))


def main() -> None:
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Log lines must not be taken for answers.
    if settings.SETUP.has_django:
        django.setup()
    app.loader.import_default_modules()
    start_tracing()
    for line in sys.stdin:
        command, *arguments = json.loads(line)
        answer = globals()[command](*arguments)
        if settings.SETUP.has_django:
            connection.close()
        print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main()
