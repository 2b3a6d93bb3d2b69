"""A helper process that stops the child processes of the `deadletters` command if that command is killed.

On Linux the kernel does this, so the watchdog only runs on other systems.

The command writes a `PID SIGNAL` line to the watchdog's standard input for each child. To cancel a request, it writes
the same pid with signal 0, because sending that signal does nothing. When the command exits, the input closes, and the
watchdog sends each pid the last signal that was written for it.
"""

import os
import signal
import sys
from contextlib import suppress


def main() -> None:
    for ignored in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ignored, signal.SIG_IGN)
    watched: dict[int, int] = {}
    for line in sys.stdin:
        pid, signum = line.split()
        watched[int(pid)] = int(signum)
    for child_pid in watched:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(child_pid, watched[child_pid])


if __name__ == "__main__":
    main()
