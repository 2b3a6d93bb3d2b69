"""Choose the system account that runs PostgreSQL and Valkey when the `deadletters` command is run as root.

Another account is needed because PostgreSQL refuses to run as root.
"""

import os
import pwd
import shutil
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from stat import S_IXGRP, S_IXOTH, S_IXUSR

from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import DataPaths, lock_cache_dir

ACCOUNT = "deadletters"
NOBODY = 65534
"""The uid of the user `nobody`."""


@dataclass(frozen=True, kw_only=True)
class ServerUser:
    """The unprivileged system user that runs PostgreSQL and Valkey."""

    uid: int
    gid: int

    def can_enter(self, directory: Path) -> bool:
        """Return True if this user can traverse the directory and all its parents."""
        return all(self._can_traverse(path) for path in (directory, *directory.parents))

    def _can_traverse(self, directory: Path) -> bool:
        stat = directory.stat()
        if stat.st_uid == self.uid:
            return bool(stat.st_mode & S_IXUSR)
        if stat.st_gid == self.gid:
            return bool(stat.st_mode & S_IXGRP)
        return bool(stat.st_mode & S_IXOTH)


def get_server_user(paths: DataPaths) -> ServerUser | None:
    """Return the user that should run the servers, or None for the current user.

    Only root needs another user. If a user other than root or `nobody` owns the existing data, that user is chosen.
    Otherwise the `deadletters` system account is chosen, and is created if necessary.

    Raises:
        StartupError: The account does not exist and cannot be created.
    """
    if os.geteuid() != 0:
        return None
    for directory in (paths.postgres, paths.data):
        if directory.exists():
            stat = directory.stat()
            if stat.st_uid not in (0, NOBODY):
                return ServerUser(uid=stat.st_uid, gid=stat.st_gid)
    account = _get_or_create_account()
    # Give any data that `nobody` owns to the account. Unrelated services also run as `nobody`, and could read it.
    for directory in (paths.postgres, paths.valkey, paths.sockets):
        if directory.exists() and directory.lstat().st_uid == NOBODY:
            subprocess.run(["chown", "-RPh", f"{account.pw_uid}:{account.pw_gid}", directory], check=True)  # noqa: S607
    return ServerUser(uid=account.pw_uid, gid=account.pw_gid)


def _get_or_create_account() -> pwd.struct_passwd:
    with suppress(KeyError):
        return pwd.getpwnam(ACCOUNT)
    with lock_cache_dir():
        if useradd := shutil.which("useradd") or shutil.which("/usr/sbin/useradd"):
            options = ["--system", "--user-group", "--no-create-home", "--home-dir", "/nonexistent"]
            result = subprocess.run([useradd, *options, "--shell", "/bin/false", ACCOUNT], capture_output=True)
            if result.returncode == 0:
                sys.stderr.write(f"Created the system account {ACCOUNT!r} to run PostgreSQL and Valkey.\n")
    try:
        return pwd.getpwnam(ACCOUNT)
    except KeyError:
        raise StartupError(
            f"The servers cannot run as root, and the account {ACCOUNT!r} could not be created. "
            "Create it, or run this command as an ordinary user."
        ) from None
