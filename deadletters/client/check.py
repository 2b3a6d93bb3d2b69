"""The client's `check` command, which tests a service's connection to the dashboard from end to end.

It checks the settings, the dashboard, the spool, the broker, the serializers and the running workers. It then sends a
test task that fails on purpose (see `check_task`), and waits until the dashboard has a letter for that task.

An app reaches the dashboard in one of two ways, and some steps differ between them:

- Over HTTP, with a `RemoteDashboard`. The app's own workers fetch the recoveries, and publish them to the broker.
- Through the dashboard's database. The workers of the built-in outbox queue publish the recoveries.

The dashboard describes each connected worker with a dict, which comes from the worker's last heartbeat:

- "name" and "warnings": the worker's name, and the problems that it has noticed.
- "destinations": the queues that it consumes.
- "brokers": the addresses of its broker, starting with the address that it publishes to.
- "checks": flags for its behaviour. `check_task.NAME` means that the worker has the test task. `SERIALIZER_CHECK` means
  that it refuses to publish a pickle.
- "spool_id": the ID of its spool, or "" if it cannot write to the spool.
"""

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
from deadletters.client.messaging.brokers import describe_broker, get_broker_addresses
from deadletters.client.messaging.messages import SERIALIZER_CHECK
from deadletters.client.messaging.routes import list_routes
from deadletters.client.sending.api import TokenRefused
from deadletters.client.sending.dashboard import DashboardBusy, DashboardError
from deadletters.client.sending.recoveries import PICKLE_ADVICE, can_run_code
from deadletters.client.sending.remote import BROKER_TIMEOUT_SECONDS, RemoteDashboard
from deadletters.client.storage.spool import Spool
from deadletters.common.publisher import create_connection, disconnect, open_channel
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
    """A step of the check has failed. The message tells the user how to fix the problem."""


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
    """Run the check, and return the exit status: 1 if any step has failed, and otherwise 0."""
    check = Check(app, options)
    check.run()
    return 1 if check.has_failed else 0


class Check:
    """One run of the command, which prints the result of each step.

    The command sends no heartbeat, so the dashboard never counts it as a worker.

    Attributes:
        capture: The app's options and spool. The first step of `run` sets it.
        dashboard: The app's connection to the dashboard, which the same step sets.
        task_id: The ID of the test task.
        malformed_setting: The name of a setting whose URL looks malformed, or "". If there is one, the output omits the
            broker's address and the text of unexpected errors, because they may contain a password.
        needs_pickle: Whether any task of the app uses pickle, or another serializer that can run code.
    """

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
        """Check that workers can read and recover messages in the serializers that the app's tasks use.

        Sending the command's test task does not prove this, because that task may use another serializer.
        """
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
        # Reading a task is not enough. A worker that connects over HTTP needs the option `allow_pickle` to recover a
        # task whose content type can run code.
        if not refused or self.capture.options.allow_pickle or not isinstance(self.dashboard, RemoteDashboard):
            self.write("ok", "content", f"Tasks can be recovered as {', '.join(sorted(accepted))}.")
        elif self.needs_pickle:
            raise CheckFailed(f"Workers refuse to recover the tasks that are sent as {refused}. {PICKLE_ADVICE}")
        else:
            text = f"accept_content allows {refused}, but workers refuse to recover such tasks. {PICKLE_ADVICE}"
            self.write("warning", "content", text)

    def check_recovery(self) -> None:
        """Check that the app's failed tasks could be recovered.

        - A worker must be available to publish recoveries.
        - If the app's tasks use pickle, no connected worker may refuse pickles.
        - Every connected worker must use the app's broker. Over HTTP, another broker is only a warning.
        - Each queue to which tasks are routed should have a connected worker. A missing worker is only a warning.
        """
        is_remote = isinstance(self.dashboard, RemoteDashboard)
        # Over HTTP, any worker publishes recoveries. With a database connection, the outbox's workers do.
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

        # Find the queues of the captured tasks. The tasks of the built-in queues (`is_queues_task`) are never captured.
        routed = {
            queue
            for name, queue in list_routes(self.app).items()
            if not self.capture.is_excluded(name) and not getattr(self.app.tasks[name], "is_queues_task", False)
        }
        consumed = {name for worker in workers for name in worker["destinations"]}
        if unconsumed := routed - consumed:
            self.write("warning", "recovery", UNCONSUMED.format(queues=", ".join(sorted(unconsumed))))

    def find_queue(self) -> str:
        """Choose the queue for the test task, and check the workers that consume that queue.

        All connected workers of the queue must have the test task registered, because a worker discards an unknown
        task.
        """
        state = self.wait_for("workers")
        if not (workers := state["workers"]):
            raise CheckFailed(NO_WORKER.format(source=state["source"]))
        queues = {name for worker in workers for name in worker["destinations"]}
        chosen = self.options.queue
        if chosen and chosen not in queues:
            raise CheckFailed(f"No connected worker consumes “{chosen}”. They consume: {', '.join(sorted(queues))}.")
        without_task = [worker for worker in workers if check_task.NAME not in worker["checks"]]
        candidates = {chosen} if chosen else queues
        unsafe_queues = {name for worker in without_task for name in worker["destinations"]}
        safe_queues = candidates - unsafe_queues
        if not safe_queues:
            names = ", ".join(sorted(worker["name"] for worker in without_task)[:5])
            raise CheckFailed(f"These workers lack the test task, and would discard it. Stop them: {names}.")
        # Prefer the default queue, and then the app's other queues. Any other queue may be private to one worker.
        default, known = self.app.conf.task_default_queue, self.app.amqp.queues
        queue = str(min(safe_queues, key=lambda name: (name != default, name not in known, name)))
        workers = [worker for worker in workers if queue in worker["destinations"]]
        # Print each distinct warning of these workers once.
        for warning in dict.fromkeys(text for worker in workers for text in worker["warnings"]):
            self.write("warning", "worker", warning)
        if unusable := [worker["name"] for worker in workers if not worker["spool_id"]]:
            raise CheckFailed(f"{unusable[0]} cannot use its spool. Correct its DEADLETTERS_SPOOL_DIR or spool_dir.")
        self.write("ok", "worker", f"{workers[0]['name']} is connected, and consumes the queue “{queue}”.")
        return queue

    def send_task(self, queue: str) -> None:
        """Send the test task to `queue`, and wait until the dashboard has a letter for it."""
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
        """Poll the dashboard's state of this check until the field `key` has a true value, and return that state.

        For example, `key` is "letter_url" to wait for the test task's letter. After `--timeout` seconds, return the
        current state whatever it contains. `Dashboard.get_check` describes the fields.
        """
        deadline = time.monotonic() + self.options.timeout
        while time.monotonic() < deadline:
            with suppress(DashboardBusy):
                if (state := self.dashboard.get_check(self.task_id))[key]:
                    return state
            time.sleep(POLL_SECONDS)
        return self.dashboard.get_check(self.task_id)

    @contextmanager
    def connect_to_broker(self) -> Iterator[Any]:
        """Open a connection to the broker for the block, and convert the broker's errors to `CheckFailed`."""
        connection = create_connection(self.app, BROKER_TIMEOUT_SECONDS)
        is_open = False
        try:
            open_channel(connection)
            is_open = True
            yield connection
        except Exception as error:  # Each transport has its own exceptions.
            # Re-raise an error that a malformed URL may have caused, so that `step` hides its text. The broker's URL
            # is used from the start. The result backend's URL is used only later, when the block sends a task.
            if self.malformed_setting.startswith("broker_") or (self.malformed_setting and is_open):
                raise
            raise CheckFailed(f"{describe_broker(self.app)} cannot be used ({error}). Check broker_url.") from error
        finally:
            disconnect(connection)

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Run the block as the step `name`. If it raises an exception, print the step as failed and carry on."""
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
    """Return the name of the first broker or result backend setting whose URL looks malformed, or "".

    Errors about such a URL must not be printed, because they may reveal its password. For example, an unescaped "/"
    makes a part of the password look like the port, which the error then quotes.

    A malformed URL alone does not fail the check, because some transports parse their URLs themselves.
    """
    for setting in ("broker_url", "broker_read_url", "broker_write_url", "result_backend"):
        value = getattr(app.conf, setting)
        for url in value if isinstance(value, list | tuple) else str(value).split(";"):
            try:
                parts = urlsplit(url)
                _ = parts.port  # This raises ValueError if the port is not a valid number.
            except ValueError:
                return setting
            # An unescaped "/" in a password leaves the "@" outside the host part. A ";" splits the value, and can leave
            # a piece such as "key=value" that is not a URL.
            if url.count("@") > parts.netloc.count("@") or ("=" in url and "://" not in url):
                return setting
    return ""


def check_spool(spool: Spool) -> None:
    """Raise CheckFailed if the spool directory cannot be written.

    Any directories that this creates are removed again. The worker's user must own them, and another user may be
    running this command.
    """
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
