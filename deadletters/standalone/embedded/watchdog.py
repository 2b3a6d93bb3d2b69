"""A helper process that signals the launcher's children when the launcher exits.

It reads `PID SIGNAL` lines until standard input closes, then sends the signals. Signal 0 cancels an earlier line.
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
