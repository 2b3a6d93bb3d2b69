"""Errors of the embedded services."""

import errno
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


def path_error(path: Path, exc: OSError) -> StartupError:
    """Return an error that explains why a path cannot be used."""
    if exc.errno in DISK_FULL_ERRNOS:
        return disk_full_error(path)
    return StartupError(f"{path} cannot be used: {(exc.strerror or str(exc)).lower()}.")


def disk_full_error(path: Path) -> StartupError:
    """Return an error that reports a full disk."""
    return StartupError(f"The disk containing {path} is full. Free some space or change DEADLETTERS_DATA_DIR.")
