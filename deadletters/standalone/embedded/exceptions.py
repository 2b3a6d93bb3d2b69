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
        message = str(path_error(Path(exc.filename or "the data directory"), exc))
    if join_lines:
        message = " ".join(message.splitlines())
    sys.stderr.write(message + "\n")
    return 1


def path_error(path: Path, exc: OSError) -> StartupError:
    """Return an error that explains why a path cannot be used."""
    if exc.errno in DISK_FULL_ERRNOS:
        return disk_full_error(path)
    return StartupError(f"{path} cannot be used: {(exc.strerror or str(exc)).lower()}.")


def disk_full_error(path: Path) -> StartupError:
    """Return an error that reports a full disk."""
    return StartupError(f"The disk containing {path} is full. Free some space or change DEADLETTERS_DATA_DIR.")
