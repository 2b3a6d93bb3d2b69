"""Start and stop child processes, so that none outlives the launcher.

If the launcher is killed, Linux signals its children through `PR_SET_PDEATHSIG`. On other systems, the `watchdog`
process does that. If a child survives anyway, the next launcher finds and stops that orphan.
"""

import ctypes
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

import psutil

from deadletters.standalone.embedded import watchdog
from deadletters.standalone.embedded.account import ServerUser

PR_SET_PDEATHSIG = 1
"""The option of Linux's `prctl()` that sets the signal which a process receives when its parent exits."""
POLL_SECONDS = 0.02
CHILD_MARKER_ENV = "_DEADLETTERS_CHILD_OF"
"""An environment variable by which `find_orphans` recognises a child. The launcher sets it to the data directory."""

StopSignals = Sequence[tuple[signal.Signals, float]]
"""`(signal, seconds)` pairs for stopping a process. If it is still running after `seconds`, the next signal is sent."""


@dataclass(frozen=True, kw_only=True)
class Command:
    """The arguments, working directory, log file and stop signals of a child process."""

    argv: Sequence[str | Path]
    directory: Path
    log: Path | None
    """None sends the output to this process's standard error."""
    environment: dict[str, str] = field(default_factory=lambda: dict(os.environ))
    stop: StopSignals
    server_user: ServerUser | None = None


def start(command: Command) -> subprocess.Popen[bytes]:
    """Start a child process that stops when this process exits, even if this process is killed with SIGKILL.

    Call this from the main thread: Linux signals the child when the thread that started it exits.
    """
    first_stop_signal, _seconds = command.stop[0]
    user_options: dict[str, object] = {}
    if command.server_user is not None:
        user_options = {"user": command.server_user.uid, "group": command.server_user.gid, "extra_groups": []}
    with command.log.open("ab") if command.log else nullcontext(sys.stderr) as log:
        process = subprocess.Popen(  # type: ignore[call-overload]
            [os.fspath(part) for part in command.argv],
            cwd=command.directory,
            env=command.environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            preexec_fn=signal_on_parent_exit(first_stop_signal),
            **user_options,
        )
    if sys.platform != "linux":
        watch(process.pid, first_stop_signal)
    return process  # type: ignore[no-any-return]


def stop(process: subprocess.Popen[bytes], signals: StopSignals) -> None:
    """Stop a child with escalating signals, then kill the rest of its process group."""
    for signum, seconds in signals:
        if process.poll() is not None:
            break
        process.send_signal(signum)
        with suppress(subprocess.TimeoutExpired):
            process.wait(seconds)
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    if _watchdog_stdin is not None:
        watch(process.pid, None)


def stop_pid(pid: int, signals: StopSignals) -> None:
    """Stop a process that is not our child."""
    for signum, seconds in signals:
        with suppress(ProcessLookupError):
            os.kill(pid, signum)
        deadline = time.monotonic() + seconds
        while is_running(pid) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        if not is_running(pid):
            return


def is_running(pid: int) -> bool:
    """Return True if the process is running. A zombie counts as stopped once all its threads have exited."""
    try:
        process = psutil.Process(pid)
        # A zombie keeps its sockets open until its last thread has exited.
        return process.status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD) or process.num_threads() > 1
    except psutil.Error:
        return False


def runs_in_directory(pid: int, directory: Path) -> bool:
    """Return True if the process is running and has `directory` as its working directory.

    This tells a server apart from an unrelated process that has reused its pid.
    """
    try:
        return is_running(pid) and Path(psutil.Process(pid).cwd()) == directory.resolve()
    except psutil.Error:
        return False


def find_orphans(data: Path) -> Iterator[int]:
    """Yield the pids of processes that an earlier launcher started for the data directory `data`."""
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):
            if psutil.Process(pid).environ().get(CHILD_MARKER_ENV) == str(data) and is_running(pid):
                yield pid


def signal_on_parent_exit(signum: signal.Signals) -> Callable[[], None] | None:
    """Return a `preexec_fn` that has Linux signal the child when its parent exits, or None on other systems."""
    if sys.platform != "linux":
        return None
    libc = ctypes.CDLL(None)
    parent = os.getpid()

    def set_parent_exit_signal() -> None:
        libc.prctl(PR_SET_PDEATHSIG, int(signum))
        if os.getppid() != parent:
            os._exit(1)  # The parent exited before prctl took effect.

    return set_parent_exit_signal


_watchdog_stdin: IO[bytes] | None = None
"""The pipe to the watchdog process, or None until `watch` has started that process."""


def watch(pid: int, signum: signal.Signals | None) -> None:
    """Ask a helper process, the watchdog, to send `signum` to the child `pid` when this process exits.

    A `signum` of None cancels the request. Do that once the child has stopped, because its pid may be reused.
    """
    global _watchdog_stdin
    if _watchdog_stdin is None:
        process = subprocess.Popen([sys.executable, watchdog.__file__], stdin=subprocess.PIPE, start_new_session=True)
        _watchdog_stdin = process.stdin
    assert _watchdog_stdin is not None
    _watchdog_stdin.write(b"%d %d\n" % (pid, signum or 0))
    _watchdog_stdin.flush()
