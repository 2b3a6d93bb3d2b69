"""The client's `check` command."""

import json
import os
import sys
import tempfile
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

from celery import Celery
from celery.app.routes import Router
from kombu.entity import Queue
from kombu.serialization import prepare_accept_content

from deadletters.client import check_task
from deadletters.client.connecting import open_connection
from deadletters.client.logs import mask_credentials
from deadletters.client.messaging.brokers import connect_for_recovery, describe_broker, get_broker_addresses
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.messaging.routes import list_routes
from deadletters.client.sending.api import TokenRefused
from deadletters.client.sending.recoveries import PICKLE_ADVICE, can_run_code
from deadletters.client.sending.remote import BROKER_TIMEOUT_SECONDS, RemoteDashboard
from deadletters.client.sending.reporter import DashboardBusy, DashboardError
from deadletters.client.storage.spool import Spool
from deadletters.common.publisher import disconnect, open_channel
from deadletters.common.text import escape_controls

HELP = "check the connection to the dashboard, and send a harmless task that fails until it is recovered"
POLL_SECONDS = 0.5

NOT_CONNECTED = (
    "The app is not connected to a dashboard. Call deadletters.client.connect(app) "
    "where it is created, and set DEADLETTERS_URL and DEADLETTERS_TOKEN as for its workers."
)
NO_WORKER = (
    "No worker of {source} is connected. Start one, or restart it with the same code and settings as this command. "
    "If one is running, its log says why it cannot connect."
)
NO_LETTER = (
    "No failure has reached the dashboard after {seconds} seconds. Either the workers of the queue “{queue}” are busy, "
    "have stopped or use another broker, or a worker that is not connected took the task. Look for {task_id} in their "
    "logs, or try another --queue or a longer --timeout."
)
MALFORMED_URL = (
    "{setting} seems to be malformed, so the error is not shown: it may quote a password. Check the URL's scheme, "
    "host and port, and percent-encode any of / ? # @ ; [ ] in the password."
)
NO_PUBLISHER = (
    "Recoveries are published by the workers of the queue “{queue}”, and none is running. Add that queue to the -Q "
    "option of a worker. If its workers are scaled to zero, start one for this check."
)
OTHER_BROKER = (
    "{worker} uses the broker {theirs}, but this app uses {ours}, and so refuses to recover that worker's tasks. "
    "Correct broker_url, or add the worker's address to broker_aliases if both addresses lead to the same broker."
)
UNCONSUMED = (
    "Tasks are routed to queues that no connected worker consumes: {queues}. Their failures are not captured, and "
    "their recoveries wait. Check task_routes and the -Q option of the workers."
)


class CheckFailed(Exception):
    """The message says what to do."""


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--queue", help="the queue for the task (default: one that a connected worker consumes)")
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=int,
        default=30,
        help="how long to wait for a worker, and then for the failure (default: %(default)s)",
    )


def handle(app: Celery, options: Namespace) -> int:
    check = Check(app, options)
    check.run()
    return 1 if check.has_failed else 0


class Check:
    """Prints a line for each step. It sends no heartbeat, so it never counts as a worker."""

    def __init__(self, app: Celery, options: Namespace) -> None:
        self.app = app
        self.options = options
        self.task_id = str(uuid4())
        self.has_failed = False
        self.malformed_setting = ""
        self.needs_pickle = False

    def run(self) -> None:
        with self.step("settings"):
            self.malformed_setting = find_malformed_setting(self.app)
            if not (connection := open_connection(self.app)):
                raise CheckFailed(NOT_CONNECTED)
            self.capture, self.dashboard = connection
        if self.has_failed:
            return
        api = self.dashboard.api if isinstance(self.dashboard, RemoteDashboard) else None
        with self.step("url" if api else "database"):
            source = self.dashboard.get_check(self.task_id)["source"]
            if api:
                self.write("ok", "url", f"The dashboard answers at {api.url}.")
            self.write("ok", "token" if api else "database", f"Failures belong to the source {source}.")
        with self.step("spool"):
            check_spool(self.capture.spool)
            self.write("ok", "spool", f"{self.capture.spool.directory.parent} can be written.")
        with self.step("broker"), self.connect_to_broker():
            self.write(
                "ok", "broker", "It answers." if self.malformed_setting else f"{describe_broker(self.app)} answers."
            )
        with self.step("content"):
            self.check_serializers()
        if not self.has_failed:
            with self.step("worker"):
                queue = self.find_queue()
        if not self.has_failed:
            with self.step("recovery"):
                self.check_recovery()
        if not self.has_failed:
            with self.step("task"):
                self.send_task(queue)

    def check_serializers(self) -> None:
        """Check the serializers of the app's own tasks, about which the test task proves nothing."""
        conf = self.app.conf
        tasks = [task for name, task in self.app.tasks.items() if not self.capture.is_excluded(name)]
        used = prepare_accept_content({task.serializer or conf.task_serializer for task in tasks})
        accepted = prepare_accept_content(conf.accept_content) or set()
        if unreadable := ", ".join(sorted(used - accepted)):
            raise CheckFailed(
                f"Tasks are sent as {unreadable}, which workers refuse to read. Change task_serializer or the task's "
                "serializer, or extend accept_content. If workers accept pickle, anyone who can write to the broker "
                "can run any code."
            )
        self.needs_pickle = any(map(can_run_code, used))
        refused = ", ".join(sorted(filter(can_run_code, accepted)))
        if not refused or self.capture.options.allow_pickle or not isinstance(self.dashboard, RemoteDashboard):
            self.write("ok", "content", f"Tasks can be recovered as {', '.join(sorted(accepted))}.")
        elif self.needs_pickle:
            raise CheckFailed(f"Workers refuse to recover the tasks that are sent as {refused}. {PICKLE_ADVICE}")
        else:
            text = f"accept_content allows {refused}, but workers refuse to recover such tasks. {PICKLE_ADVICE}"
            self.write("warning", "content", text)

    def check_recovery(self) -> None:
        """Check all connected workers, and not only those that may run the test task."""
        is_remote = isinstance(self.dashboard, RemoteDashboard)
        state = self.wait_for("workers" if is_remote else "has_outbox_worker")
        if not is_remote and not state["has_outbox_worker"]:
            raise CheckFailed(NO_PUBLISHER.format(queue=state["outbox_queue"]))
        workers = state["workers"]
        if self.needs_pickle:
            refusing = [worker["name"] for worker in workers if SERIALIZER_CHECK in worker["checks"]]
            if refusing:
                raise CheckFailed(f"{refusing[0]} runs without allow_pickle, and refuses recoveries. Restart it.")

        addresses = [*get_broker_addresses(self.app), *self.capture.options.broker_aliases]
        elsewhere = [worker for worker in workers if worker.get("brokers") and worker["brokers"][0] not in addresses]
        if elsewhere:
            ours = "another" if self.malformed_setting else addresses[0]
            text = OTHER_BROKER.format(worker=elsewhere[0]["name"], theirs=elsewhere[0]["brokers"][0], ours=ours)
            if not is_remote:  # Over HTTP, that worker can still publish its own recoveries.
                raise CheckFailed(text)
            self.write("warning", "recovery", text)

        routed = {
            queue
            for name, queue in list_routes(self.app).items()
            if not self.capture.is_excluded(name) and not getattr(self.app.tasks[name], "is_queues_task", False)
        }
        if unconsumed := routed.difference(*(worker["destinations"] for worker in workers)):
            self.write("warning", "recovery", UNCONSUMED.format(queues=", ".join(sorted(unconsumed))))

    def find_queue(self) -> str:
        """Return a queue whose connected workers all have the task. Any other worker would discard it."""
        state = self.wait_for("workers")
        if not (workers := state["workers"]):
            raise CheckFailed(NO_WORKER.format(source=state["source"]))
        queues = {name for worker in workers for name in worker["destinations"]}
        chosen = self.options.queue
        if chosen and chosen not in queues:
            raise CheckFailed(f"No connected worker consumes “{chosen}”. They consume: {', '.join(sorted(queues))}.")
        without_task = [worker for worker in workers if check_task.NAME not in worker["checks"]]
        candidates = {chosen} if chosen else queues
        queues = candidates.difference(*(worker["destinations"] for worker in without_task))
        if not queues:
            names = ", ".join(sorted(worker["name"] for worker in without_task)[:5])
            raise CheckFailed(f"These workers lack the test task, and would discard it. Stop them: {names}.")
        # A queue that the app does not name may be a worker's private one.
        default, known = self.app.conf.task_default_queue, self.app.amqp.queues
        queue = str(min(queues, key=lambda name: (name != default, name not in known, name)))
        workers = [worker for worker in workers if queue in worker["destinations"]]
        for warning in dict.fromkeys(text for worker in workers for text in worker["warnings"]):
            self.write("warning", "worker", warning)
        if unusable := [worker["name"] for worker in workers if not worker["spool_id"]]:
            raise CheckFailed(f"{unusable[0]} cannot use its spool. Correct its DEADLETTERS_SPOOL_DIR or spool_dir.")
        self.write("ok", "worker", f"{workers[0]['name']} is connected, and consumes the queue “{queue}”.")
        return queue

    def send_task(self, queue: str) -> None:
        with self.connect_to_broker() as connection:
            self.app.send_task(
                check_task.NAME,
                [datetime.now(UTC).isoformat()],
                task_id=self.task_id,
                connection=connection,
                router=Router(app=self.app),  # The app's routes could send it elsewhere.
                queue=Queue(queue),
                declare=[],
                serializer="json" if "json" in self.app.conf.accept_content else None,
                ignore_result=True,
                retry=False,
            )
        if not (url := self.wait_for("letter_url")["letter_url"]):
            raise CheckFailed(NO_LETTER.format(seconds=self.options.timeout, queue=queue, task_id=self.task_id))
        self.write("ok", "task", f"The task has failed on purpose. Choose Recover, and it will succeed: {url}")

    def wait_for(self, key: str) -> dict[str, Any]:
        """Return the dashboard's answer as soon as it has a value for `key`, or when the time is up."""
        deadline = time.monotonic() + self.options.timeout
        while time.monotonic() < deadline:
            with suppress(DashboardBusy):
                if (state := self.dashboard.get_check(self.task_id))[key]:
                    return state
            time.sleep(POLL_SECONDS)
        return self.dashboard.get_check(self.task_id)

    @contextmanager
    def connect_to_broker(self) -> Iterator[Any]:
        connection = connect_for_recovery(self.app, BROKER_TIMEOUT_SECONDS)
        is_open = False
        try:
            open_channel(connection)
            is_open = True
            yield connection
        except Exception as error:  # Each transport has its own exceptions.
            # Only sending a task can raise an error of the result backend.
            if self.malformed_setting.startswith("broker_") or (self.malformed_setting and is_open):
                raise
            raise CheckFailed(f"{describe_broker(self.app)} cannot be used ({error}). Check broker_url.") from error
        finally:
            disconnect(connection)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # The app's settings can raise anything.
            self.has_failed = True
            if isinstance(error, CheckFailed | DashboardError):
                text = str(error)
            elif self.malformed_setting:
                text = f"{type(error).__name__}. {MALFORMED_URL.format(setting=self.malformed_setting)}"
            else:
                text = repr(error)
            self.write("failed", "token" if isinstance(error, TokenRefused) else name, text)

    def write(self, status: str, name: str, text: str) -> None:
        text = mask_credentials(text)
        data = {"check": name, "status": status, "text": text}
        line = f"{status:<8}{name:<10}{escape_controls(' '.join(text.split()))}"
        sys.stdout.write(f"{json.dumps(data) if self.options.json else line}\n")
        sys.stdout.flush()


def find_malformed_setting(app: Celery) -> str:
    """Name a setting whose password could be taken for a host, a port or a path, or return "".

    This alone fails no check, because some transports parse their URLs themselves.
    """
    for setting in ("broker_url", "broker_read_url", "broker_write_url", "result_backend"):
        value = getattr(app.conf, setting)
        for url in value if isinstance(value, list | tuple) else str(value).split(";"):
            try:
                parts = urlsplit(url)
                _ = parts.port
            except ValueError:
                return setting
            if url.count("@") > parts.netloc.count("@") or ("=" in url and "://" not in url):
                return setting
    return ""


def check_spool(spool: Spool) -> None:
    """Raise CheckFailed if the spool cannot be written. No directory is left, because the worker must own it."""
    missing = [path for path in (spool.directory, *spool.directory.parents) if not os.path.lexists(path)]
    try:
        spool.prepare_directory()
        tempfile.TemporaryFile(dir=spool.directory).close()
    except OSError as error:
        raise CheckFailed(
            f"{spool.directory.parent} cannot be written ({error.strerror or error}). Run this command as the worker's "
            "user, or correct DEADLETTERS_SPOOL_DIR or spool_dir."
        ) from error
    finally:
        for path in missing:
            with suppress(OSError):
                path.rmdir()
