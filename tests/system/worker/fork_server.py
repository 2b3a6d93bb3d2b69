"""Load Django once, then fork a process for each management command. This is much faster than a new interpreter.

Each line of input is a JSON object with `argv`, `environment` and the path of a `log`. The environment may contain:

- TEST_DIR: the directory of the test.
- TEST_QUEUES: a JSON object that overrides keys of the QUEUES setting.
- TEST_RECEIVE_BATCH: overrides `tuning.RECEIVE_BATCH`.
- TEST_OVERDUE_SECONDS: overrides `unsaved.OVERDUE_SECONDS`.
- TEST_KILL_AT: see `shop.kill_points`.
- TEST_CLOCK_AHEAD_SECONDS: advances the process's clock, but not the database's.
"""

import json
import os
import signal
import sys
import traceback
from datetime import UTC, datetime, timedelta
from importlib import import_module
from pathlib import Path
from typing import Any, NoReturn

import django
import time_machine
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from django.test import override_settings

from queues.core import tuning
from tests.system.worker.shop import kill_points


def main() -> None:
    django.setup()
    import_module("queues.management.subcommands.drain")
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    for line in sys.stdin:
        if os.fork() == 0:
            supervise(json.loads(line))


def supervise(request: dict[str, Any]) -> NoReturn:
    """Fork the command, and publish its process ID and exit status, which only its parent can learn."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    pid = os.fork()
    if pid == 0:
        run_command(request)
    log = Path(request["log"])
    write_atomically(log.with_suffix(".pid"), pid)
    write_atomically(log.with_suffix(".exit"), os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    os._exit(0)


def write_atomically(path: Path, number: int) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(str(number))
    temporary.rename(path)


def run_command(request: dict[str, Any]) -> NoReturn:
    log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    for descriptor in (1, 2):
        os.dup2(log, descriptor)
    os.environ.update(request["environment"])
    status = 0
    try:
        overrides = {"JOURNAL_DIR": Path(os.environ["TEST_DIR"], "journal"), **json.loads(os.environ["TEST_QUEUES"])}
        override_settings(QUEUES=settings.QUEUES | overrides).enable()
        tuning.RECEIVE_BATCH = int(os.environ.get("TEST_RECEIVE_BATCH", tuning.RECEIVE_BATCH))
        if seconds := os.environ.get("TEST_OVERDUE_SECONDS"):
            vars(import_module("queues.drainer.unsaved"))["OVERDUE_SECONDS"] = float(seconds)
        if seconds := os.environ.get("TEST_CLOCK_AHEAD_SECONDS"):
            time_machine.travel(datetime.now(UTC) + timedelta(seconds=float(seconds))).start()
        kill_points.install()
        call_command(*request["argv"])
    except SystemExit as error:
        status = error.code if isinstance(error.code, int) else 1
    except BaseException:
        traceback.print_exc()
        status = 1
    # `os._exit` skips the exit handlers, which would also delete files of the fork server.
    import_module("queues.workers.wakeups").flush(timeout=10)
    connections.close_all()
    sys.stdout.flush()
    os._exit(status)


if __name__ == "__main__":
    main()
