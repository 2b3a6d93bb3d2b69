"""The location and layout of the data directory, and the secrets stored in it."""

import fcntl
import hashlib
import os
import secrets
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from stat import S_IMODE, S_ISDIR

from deadletters.standalone.embedded.exceptions import CHOOSE_DATA_DIR, StartupError, path_error

SYSTEM_DATA_DIR = Path("/var/lib/deadletters")
SYSTEM_CACHE_DIR = Path("/var/cache/deadletters")
MAX_SOCKET_PATH_BYTES = 103  # The limit on macOS. Linux allows 107.
LONGEST_SOCKET_NAME = ".s.PGSQL.5432.lock"
MIN_FREE_MEGABYTES = 100  # Enough to create a database, or for its write-ahead log after a crash.


def data_dir(configured: str) -> Path:
    """Return the path of the data directory, without creating it.

    `configured` is the value of DEADLETTERS_DATA_DIR. If it is empty, the platform's default location is used.
    """
    if configured:
        try:
            return Path(configured).expanduser().resolve()
        except RuntimeError as exc:  # An unknown ~user, or a loop of symlinks.
            raise StartupError(f"{configured} leads to no directory. Correct it, or {CHOOSE_DATA_DIR}.") from exc
    if os.geteuid() == 0:
        return SYSTEM_DATA_DIR
    home = _get_home("DEADLETTERS_DATA_DIR")
    if sys.platform == "darwin":
        return home / "Library" / "Application Support" / "deadletters"
    return Path(os.environ.get("XDG_DATA_HOME") or home / ".local" / "share") / "deadletters"


def cache_dir() -> Path:
    """Return the directory for downloaded server programs. Creates nothing."""
    if configured := os.environ.get("DEADLETTERS_CACHE_DIR"):
        return Path(configured).expanduser().resolve()
    if os.geteuid() == 0:
        return SYSTEM_CACHE_DIR
    return Path(os.environ.get("XDG_CACHE_HOME") or _get_home("DEADLETTERS_CACHE_DIR") / ".cache") / "deadletters"


@contextmanager
def lock_cache_dir() -> Iterator[None]:
    """Create the cache directory, and hold an exclusive lock on it during the block.

    Waiting for the lock needs no timeout, because the downloads that run under the lock have their own.
    """
    directory = cache_dir()
    if not directory.exists():
        directory.mkdir(parents=True, exist_ok=True)
        directory.chmod(0o755)  # The servers may run as another user.
    with os.fdopen(os.open(directory / "lock", os.O_RDWR | os.O_CREAT, 0o600)) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _get_home(variable: str) -> Path:
    """Return the user's home directory. If there is none, raise a StartupError that advises setting `variable`."""
    try:
        return Path.home()
    except RuntimeError as exc:
        raise StartupError(f"This user has no home directory. Set {variable}.") from exc


@dataclass(frozen=True, kw_only=True)
class DataPaths:
    """The paths inside a data directory."""

    data: Path

    @property
    def lock(self) -> Path:
        return self.data / "lock"

    @property
    def login(self) -> Path:
        """The file that holds the generated password of the admin user."""
        return self.data / "login"

    @property
    def logs(self) -> Path:
        return self.data / "log"

    @property
    def postgres(self) -> Path:
        return self.data / "postgres"

    @property
    def moved_marker(self) -> Path:
        """The file that says that the embedded database has been moved to an external server."""
        return self.postgres / "moved-to-external-database"

    @property
    def valkey(self) -> Path:
        return self.data / "valkey"

    @property
    def sockets(self) -> Path:
        """The directory for Unix sockets.

        It is normally inside the data directory. A directory in /tmp is used instead if the normal path is too long for
        a socket, or contains a comma. PostgreSQL clients would read a path with a comma as a list of hosts.
        """
        default = self.data / "sockets"
        if len(os.fsencode(default / LONGEST_SOCKET_NAME)) <= MAX_SOCKET_PATH_BYTES and "," not in str(default):
            return default
        name = hashlib.sha256(os.fsencode(self.data)).hexdigest()[:16]
        return Path("/tmp") / f"deadletters-{os.geteuid()}-{name}"  # noqa: S108 - owner and mode are checked

    @property
    def valkey_socket(self) -> Path:
        return self.sockets / "valkey"


def ensure_private_dir(path: Path, *, mode: int = 0o700, owner: tuple[int, int] | None = None) -> Path:
    """Create a directory if necessary, and set its mode and its `(uid, gid)` owner.

    Raises:
        StartupError: The path is a symlink, belongs to another user or cannot be created.
    """
    try:
        path.mkdir(mode=mode, parents=True, exist_ok=True)
        stat = path.lstat()
        allowed_uids = {os.geteuid()}
        if owner is not None:
            owner_uid, _owner_gid = owner
            allowed_uids.add(owner_uid)
        if not S_ISDIR(stat.st_mode) or stat.st_uid not in allowed_uids:
            raise StartupError(f"{path} is a symlink or belongs to another user, so {CHOOSE_DATA_DIR}.")
        path.chmod(mode)
        if owner is not None:
            os.chown(path, *owner)
    except OSError as exc:
        raise path_error(path, exc) from exc
    return path


def make_data_dir(data: Path) -> Path:
    """Create the data directory, which is normally private to the current user.

    If this process is root, the servers run as another user. All users are then allowed to traverse the directory.
    """
    if os.geteuid() != 0:
        return ensure_private_dir(data)
    try:
        data.mkdir(mode=0o711, parents=True, exist_ok=True)
        data.chmod(S_IMODE(data.stat().st_mode) | 0o111)
    except OSError as exc:
        raise path_error(data, exc) from exc
    return data


def check_free_space(data: Path) -> None:
    """Raise StartupError if the data directory's disk is too full to start a process."""
    free_megabytes = shutil.disk_usage(data).free // 10**6
    if free_megabytes < MIN_FREE_MEGABYTES:
        raise StartupError(
            f"The disk containing {data} is full: it has {free_megabytes} MB free, and needs {MIN_FREE_MEGABYTES}."
        )


def get_or_create_secret(path: Path, generate: Callable[[], str] = secrets.token_urlsafe) -> str:
    """Return the secret stored at `path`, generating it on first use. Concurrent callers get the same value."""
    with suppress(FileNotFoundError):
        return _read(path)
    make_data_dir(path.parent)
    try:
        write_private(path, generate(), replace=False)
    except FileExistsError:
        pass  # Another process has just created the secret.
    except OSError as exc:
        raise path_error(path, exc) from exc
    return _read(path)


def write_private(path: Path, text: str, *, replace: bool = True) -> None:
    """Atomically write a file that only its owner can read.

    Raises:
        FileExistsError: The file exists and `replace` is False.
    """
    temp_path = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    try:
        temp_path.touch(mode=0o600, exist_ok=False)
        temp_path.write_text(text + "\n")
        if os.geteuid() == 0:  # Give the file to the directory's owner, who could not read it otherwise.
            parent = path.parent.stat()
            os.chown(temp_path, parent.st_uid, parent.st_gid)
        if replace:
            temp_path.replace(path)
        else:
            os.link(temp_path, path)  # Unlike a rename, this fails if the file exists.
    finally:
        temp_path.unlink(missing_ok=True)


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except FileNotFoundError:
        raise
    except OSError as exc:
        raise path_error(path, exc) from exc
