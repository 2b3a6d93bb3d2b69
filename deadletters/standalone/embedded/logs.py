"""Read and rotate the log files of child processes."""

import os
import shutil
from pathlib import Path

from deadletters.standalone.embedded.exceptions import DISK_FULL_ERRNOS, StartupError, disk_full_error

MAX_LOG_BYTES = 10 * 1024 * 1024
TAIL_BYTES = 4096


def tail(log: Path, *, since: int = 0) -> str:
    """Return the last TAIL_BYTES of a log, ignoring anything before the byte offset `since`."""
    try:
        with log.open("rb") as file:
            end = file.seek(0, os.SEEK_END)
            start = since if since <= end else 0  # A log that is shorter than `since` has been rotated.
            file.seek(max(start, end - TAIL_BYTES))
            return file.read().decode(errors="replace")
    except FileNotFoundError:
        return ""


def server_error(server: str, output: str, log: Path, data: Path) -> StartupError:
    """Return an error that quotes the most relevant line of a failed server's output."""
    if any(os.strerror(number) in output for number in DISK_FULL_ERRNOS):
        return disk_full_error(data)
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    last_line = lines[-1] if lines else "no output"
    detail = next((line for line in lines if "FATAL" in line or "PANIC" in line), last_line)
    return StartupError(f"{server} failed to start: {detail[-300:]} (see {log}).")


def rotate(log: Path) -> None:
    """Copy an oversized log to `<name>.1` and truncate it in place, because its writer keeps it open."""
    if log.exists() and log.stat().st_size > MAX_LOG_BYTES:
        shutil.copyfile(log, log.with_name(log.name + ".1"))
        os.truncate(log, 0)
