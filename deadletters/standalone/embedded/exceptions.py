"""Start-up errors that the user can fix, and how the `deadletters` command reports them without a traceback."""

import errno
import sys
from collections.abc import Callable
from pathlib import Path

DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})
PATH_ERRNOS = DISK_FULL_ERRNOS | {
    errno.EACCES,
    errno.EPERM,
    errno.EROFS,
    errno.ENOTDIR,
    errno.ENAMETOOLONG,
    errno.EFBIG,
}
"""Errors that the user can fix by repairing or changing the data directory."""
CHOOSE_DATA_DIR = "choose another directory with DEADLETTERS_DATA_DIR or `run --data-dir`"


class StartupError(Exception):
    """A service could not start. The message is printed without a traceback."""


def report_errors(command: Callable[[], int], *, join_lines: bool = False) -> int:
    """Call `command` and return its exit code. If it raises an error that the user can fix, print that and return 1.

    With `join_lines`, the error message is printed as a single line.
    """
    try:
        return command()
    except StartupError as exc:
        message = str(exc)
    except OSError as exc:
        if exc.errno not in PATH_ERRNOS:
            raise
        path = Path(exc.filename or "the data directory")
        message = str(path_error(path, exc, alternative="choose another location"))
    if join_lines:
        message = " ".join(message.splitlines())
    sys.stderr.write(message + "\n")
    return 1


def path_error(path: Path, exc: OSError, *, alternative: str = CHOOSE_DATA_DIR) -> StartupError:
    """Return an error that explains why a path cannot be used. Pass `alternative` for a path outside the data."""
    if exc.errno in DISK_FULL_ERRNOS:
        return disk_full_error(path)
    if exc.errno in {errno.EEXIST, errno.ENOTDIR}:
        return StartupError(f"{path} cannot be used: a file is in the way. Move that file, or {alternative}.")
    reason = (exc.strerror or str(exc)).lower()
    return StartupError(f"{path} cannot be used: {reason}. Make it writable for this user, or {alternative}.")


def disk_full_error(path: Path) -> StartupError:
    """Return an error that reports a full disk."""
    return StartupError(f"The disk containing {path} is full. Free some space or change DEADLETTERS_DATA_DIR.")
