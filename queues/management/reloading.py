"""Run a management command in a child process, and restart that process when the code changes.

Django's `run_with_reloader()` suits only `runserver`, because it watches the files from inside the child. It would exit
in the middle of a handler, overlook new files, and stop permanently after a syntax error in `django.setup()`. Here the
parent, `Supervisor`, watches the files with Django's `StatReloader`, and asks the child to stop.

The two processes share a socket. The child calls `connect_to_parent`, which sends one byte to show that it has started.
The child stops if the parent's end of the socket closes, so it does not outlive the parent.
"""

import os
import select
import signal
import site
import socket
import subprocess
import sysconfig
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from django.apps import apps
from django.utils import autoreload

SOCKET_OPTION = "--parent-socket"
NOTICE_SECONDS = 2
"""If the child takes longer than this to stop, the developer is told why."""


class ProjectReloader(autoreload.StatReloader):
    """A `StatReloader` that also watches project modules that are not imported yet, such as a new `handlers.py`."""

    def watched_files(self, include_globs: bool = True) -> Iterator[Path]:
        for path in (*super().watched_files(include_globs), *_iter_project_modules()):
            # Ignore editors' hidden swap files, and directories, whose modification times those files change.
            if not path.name.startswith(".") and not path.is_dir():
                yield path


def _iter_project_modules() -> Iterator[Path]:
    """Yield the Python files in the apps and on the import path, except for installed libraries."""
    libraries = [sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages()]
    app_directories = [Path(app.path).resolve() for app in apps.get_app_configs()]
    for root in {*autoreload.sys_path_directories(), *app_directories}:
        if any(root.is_relative_to(Path(library).resolve()) for library in libraries):
            continue
        yield from _walk_modules(root)


def _walk_modules(root: Path) -> Iterator[Path]:
    """Yield the Python files under a directory, without searching virtual environments, uploads or node_modules."""
    packages: set[Path] = set()
    for name, subdirectories, files in os.walk(root):
        directory = Path(name)
        modules = [directory / file for file in files if file.endswith(".py")]
        # Inside a package, a directory without any module of its own can still be a namespace package.
        if "__init__.py" in files or directory.parent in packages:
            packages.add(directory)
        can_have_modules = bool(modules) or directory == root or directory in packages
        # Do not descend into a directory of data, such as uploads, or into a virtual environment.
        if not can_have_modules or "pyvenv.cfg" in files:
            subdirectories.clear()
        subdirectories[:] = [child for child in subdirectories if child.isidentifier() and child != "node_modules"]
        yield from modules


class Supervisor:
    """Runs the current command in a child process, and restarts the child when a file changes or it crashes.

    Args:
        write: A function that prints one line for the developer.
    """

    def __init__(self, write: Callable[[str], object]) -> None:
        self.write = write
        self.reloader = ProjectReloader()
        self.modified_times: dict[Path, float] = {}
        self.child: subprocess.Popen[bytes] | None = None
        self.is_stopping = False

    def run(self) -> None:
        """Keep a child running until SIGINT or SIGTERM."""
        signal.signal(signal.SIGINT, self.handle_signal)
        signal.signal(signal.SIGTERM, self.handle_signal)
        autoreload.autoreload_started.send(sender=self.reloader)  # Adds the templates and translations.
        while not self.is_stopping:
            self.modified_times = dict(self.reloader.snapshot_files())
            if not self.run_child():
                self.write("The worker cannot run. Fix the error above, and save a file to try again.")
                while not self.is_stopping and not self.report_change():
                    time.sleep(self.reloader.SLEEP_TIME)

    def handle_signal(self, *_: object) -> None:
        """Ask the child to stop on the first SIGINT or SIGTERM, and kill it on the second."""
        if self.child and self.is_stopping:
            self.child.kill()
        elif self.child:
            self.child.terminate()
        self.is_stopping = True

    def run_child(self) -> bool:
        """Start a child process, and wait until it exits or has been stopped.

        Returns:
            False if a restart is useless until the code changes, because the child failed to start or its drainer
                failed. True otherwise.
        """
        own_end, child_end = socket.socketpair()
        with own_end, child_end:
            arguments = [*autoreload.get_child_arguments(), f"{SOCKET_OPTION}={child_end.fileno()}"]
            self.child = child = subprocess.Popen(arguments, pass_fds=[child_end.fileno()])
            while child.poll() is None:
                if self.is_stopping or self.report_change():
                    self.stop_child(child)
                    return True
                with suppress(subprocess.TimeoutExpired):
                    child.wait(self.reloader.SLEEP_TIME)
            # A child that has started has sent one byte.
            readable, _, _ = select.select([own_end], [], [], 0)
            has_started = bool(readable)

        autoreload.ensure_echo_on()  # A debugger may have turned it off.
        if self.is_stopping:
            return True
        # `queues dev` exits with EX_SOFTWARE when its drainer has raised an exception.
        if not has_started or child.returncode == os.EX_SOFTWARE:
            return False
        # A handler was stuck or has crashed the process. Its message loses an attempt each time, so it cannot cause
        # endless restarts.
        self.write(f"The worker has exited with status {child.returncode}. Restarting.")
        return True

    def stop_child(self, child: subprocess.Popen[bytes]) -> None:
        """Ask the child process to stop, and wait until its running handlers have finished.

        Killing the child would cost each running message an attempt. The handlers' time limits bound the wait.
        """
        child.terminate()
        try:
            child.wait(NOTICE_SECONDS)
        except subprocess.TimeoutExpired:
            self.write("Waiting for running handlers to finish. Press Ctrl-C twice to quit without waiting.")
            child.wait()
        autoreload.ensure_echo_on()

    def report_change(self) -> bool:
        """Return True, and print the path, if a file was added, edited or deleted since the child started."""
        # The (path, modification time) pairs that are in only one of the two snapshots.
        changes = set(self.reloader.snapshot_files()) ^ set(self.modified_times.items())
        if changes:
            path, _modified_time = min(changes)
            self.write(f"{path} changed, reloading.")
        return bool(changes)


def connect_to_parent(descriptor: int) -> threading.Event:
    """Tell the parent that this child has started. Return an event that is set when the child must stop."""
    stop = threading.Event()
    parent = socket.socket(fileno=descriptor)

    def stop_with_parent() -> None:
        with suppress(OSError):
            parent.recv(1)  # The parent never sends, so this blocks until the socket is closed or shut down.
        stop.set()

    def handle_signal(*_: object) -> None:
        # Do not call `stop.set()` here, because it takes a lock. Ctrl-C causes two signals, from the terminal and
        # from the parent. The second could interrupt this handler while it holds the lock, and then deadlock on it.
        # Instead, shut down the socket, which makes `stop_with_parent` set the event.
        with suppress(OSError):
            parent.shutdown(socket.SHUT_RD)

    signal.signal(signal.SIGINT, handle_signal)
    signal.signal(signal.SIGTERM, handle_signal)
    parent.sendall(b"1")
    threading.Thread(target=stop_with_parent, name="queues-parent", daemon=True).start()
    return stop
