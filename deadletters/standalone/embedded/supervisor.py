"""Supervise child processes, restarting them with exponential backoff."""

import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.logs import rotate, tail
from deadletters.standalone.embedded.paths import check_free_space
from deadletters.standalone.embedded.services import Services

CHECK_INTERVAL_SECONDS = 0.2
ROTATE_SECONDS = 10.0
INITIAL_BACKOFF_SECONDS = 1.0
MAX_BACKOFF_SECONDS = 30.0
BACKOFF_RESET_SECONDS = 60.0
"""A child's restart delay is reset once it has run for this long."""


@dataclass(kw_only=True)
class Child:
    """A supervised command, such as the web server, and its current process. Times are `time.monotonic()` values."""

    name: str
    command: processes.Command
    process: subprocess.Popen[bytes] | None = None
    started_at: float = 0.0
    backoff_seconds: float = INITIAL_BACKOFF_SECONDS
    restart_at: float | None = None
    """When to restart the process after it has exited. None if no restart is pending."""

    def start(self) -> None:
        self.process = processes.start(self.command)
        self.started_at = time.monotonic()
        self.restart_at = None

    def has_exited(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def describe_exit(self) -> str:
        assert self.process is not None
        log = f" (see {self.command.log})" if self.command.log else ""
        return f"The {self.name} process exited with code {self.process.returncode}{log}"


@dataclass(kw_only=True)
class Supervisor:
    """Keeps the child processes and the embedded PostgreSQL and Valkey running. Use it only from the main thread."""

    services: Services
    children: Sequence[Child]
    report: Callable[[str], None]
    """Shows a message, such as the notice of a restart, to the user."""
    _force_stop: bool = field(default=False, init=False)
    _rotated_at: float = field(default=0.0, init=False)

    def start(self) -> None:
        """Start every child."""
        for child in self.children:
            child.start()

    def check_started(self) -> None:
        """Raise StartupError if a child has exited. During start-up this indicates bad configuration."""
        for child in self.children:
            if child.has_exited():
                output = tail(child.command.log).strip().splitlines()[-20:] if child.command.log else []
                raise StartupError("\n".join([*output, f"{child.describe_exit()} while it was starting."]))

    def run_forever(self) -> None:
        """Supervise until a signal handler raises an exception."""
        while True:
            self.check()
            time.sleep(CHECK_INTERVAL_SECONDS)

    def check(self) -> None:
        """Restart any process that has exited, and rotate the logs.

        A server is restarted at once, and a child after its backoff delay.

        Raises:
            StartupError: A process has exited and the disk is full.
        """
        self._check_servers()
        for child in self.children:
            self._check_child(child)
        if time.monotonic() - self._rotated_at > ROTATE_SECONDS:
            self._rotated_at = time.monotonic()
            for log in {command.log for command in self._commands() if command.log}:
                rotate(log)

    def stop(self) -> None:
        """Stop the children, giving them time to finish their work, and then stop the servers.

        If this process receives SIGINT or SIGTERM meanwhile, it stops waiting and forces the children to exit.
        """
        for signum in (signal.SIGINT, signal.SIGTERM):
            signal.signal(signum, self._request_force_stop)
        running = [child for child in self.children if child.process is not None]
        for child in running:
            if child.process is not None and child.process.poll() is None:
                first_signal, _grace_seconds = child.command.stop[0]
                child.process.send_signal(first_signal)
        for child in running:
            self._wait_for(child)
        self.services.stop()

    def _request_force_stop(self, *_: object) -> None:
        self._force_stop = True

    def _wait_for(self, child: Child) -> None:
        """Give a child its grace period after the first stop signal, then send the remaining signals if necessary."""
        assert child.process is not None
        _first_signal, grace_seconds = child.command.stop[0]
        deadline = time.monotonic() + grace_seconds
        while child.process.poll() is None and time.monotonic() < deadline and not self._force_stop:
            time.sleep(processes.POLL_SECONDS)
        processes.stop(child.process, child.command.stop[1:])

    def _check_child(self, child: Child) -> None:
        if child.restart_at is not None:
            if time.monotonic() >= child.restart_at:
                child.start()
        elif child.has_exited():
            self._schedule_restart(child)

    def _schedule_restart(self, child: Child) -> None:
        assert child.process is not None
        # Kill the rest of the child's process group. Subprocesses of the web server would keep its port open.
        processes.stop(child.process, ())
        check_free_space(self.services.paths.data)
        if time.monotonic() - child.started_at > BACKOFF_RESET_SECONDS:
            child.backoff_seconds = INITIAL_BACKOFF_SECONDS
        child.restart_at = time.monotonic() + child.backoff_seconds
        self.report(f"{child.describe_exit()} and will restart in {child.backoff_seconds:.0f} s.")
        child.backoff_seconds = min(child.backoff_seconds * 2, MAX_BACKOFF_SECONDS)

    def _check_servers(self) -> None:
        for server in self.services.servers():
            if server.process is None or server.process.poll() is not None:
                check_free_space(self.services.paths.data)
                self.report(f"{type(server).__name__} exited and is restarting: see {server.log}.")
                try:
                    server.start()
                except StartupError as exc:
                    self.report(str(exc))
                    time.sleep(INITIAL_BACKOFF_SECONDS)

    def _commands(self) -> list[processes.Command]:
        return [child.command for child in self.children] + [server.command() for server in self.services.servers()]
