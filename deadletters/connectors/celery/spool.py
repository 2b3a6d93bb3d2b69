"""A local directory that holds a worker's failures and receipts until they are in the database."""

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from uuid import uuid4

import structlog

log = structlog.get_logger(__name__)

BATCH_SIZE = 500
BATCH_BYTES = 8 * 2**20
MAX_UNWRITTEN_BYTES = 64 * 2**20
ABANDONED_SECONDS = 600
"""A temporary file of this age belongs to a process that was killed before it could rename the file."""

_TEMPORARY_DIRECTORIES = ("/tmp", "/dev/shm", "/run")  # noqa: S108 - only compared
_CONTAINER_MARKERS = ("/.dockerenv", "/run/.containerenv")


class Spool:
    """One file per record, named by time. Any number of processes can write and read at once."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.dropped_count = 0
        self._is_in_outage = False
        self._unwritten: dict[str, bytes] = {}

    def add(self, content: bytes, *, sync: bool = False) -> None:
        """Store a record. If the disk cannot be written, keep it in memory for this process to import.

        The record outlives the process. With `sync`, or during an outage, it also outlives a power cut. Otherwise it is
        about to be imported, and waiting for the disk would hold up the whole worker.
        """
        name = f"{time.time_ns()}-{uuid4().hex}"
        temporary = self.directory / f"{name}.tmp"
        try:
            self.prepare_directory()
            with open(temporary, "xb", opener=partial(os.open, mode=0o600)) as file:
                file.write(content)
                if sync or self._is_in_outage:
                    file.flush()
                    os.fsync(file.fileno())
            temporary.rename(temporary.with_suffix(".json"))  # If a power cut undoes this, the file is imported later.
        except OSError as error:
            if has_room := sum(map(len, self._unwritten.copy().values())) < MAX_UNWRITTEN_BYTES:
                self._unwritten[name] = content
            else:
                self.dropped_count += 1
            log.error("spool_write_failed", error=str(error), is_kept_in_memory=has_room)
            with suppress(OSError):
                temporary.unlink()

    def set_outage(self, is_in_outage: bool) -> None:
        """Say whether imports are failing. When they begin to, the records so far are forced to the disk."""
        has_begun = is_in_outage and not self._is_in_outage
        self._is_in_outage = is_in_outage
        for name in self._list_files() if has_begun else ():
            with suppress(OSError), (self.directory / name).open("rb") as file:
                os.fsync(file.fileno())

    def has_records(self) -> bool:
        return bool(self._unwritten or any(self._list_files()))

    def count(self) -> int:
        return self.count_unwritten() + sum(1 for _ in self._list_files())

    def count_unwritten(self) -> int:
        """Return the number of records that only this process has, in its memory."""
        return len(self._unwritten)

    def is_temporary(self) -> bool:
        """Return True if a restart of the host, or the replacement of its container, would delete the directory."""
        directory = self.directory.resolve()
        mount = next(path for path in (directory, *directory.parents) if os.path.ismount(path))
        for temporary in {Path(path).resolve() for path in (tempfile.gettempdir(), *_TEMPORARY_DIRECTORIES)}:
            if directory.is_relative_to(temporary) and temporary.is_relative_to(mount):  # Not a volume inside it.
                return True
        is_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(map(os.path.exists, _CONTAINER_MARKERS))
        return is_container and mount == Path(mount.root)

    def read_batches(self) -> Iterator[dict[str, bytes]]:
        """Yield the current records, oldest first, as `{name: content}`. Raises OSError if the spool is unusable."""
        if unwritten := self._unwritten.copy():
            yield unwritten
        self.prepare_directory()
        cutoff = str(time.time_ns() - ABANDONED_SECONDS * 10**9)
        batch: dict[str, bytes] = {}
        size = 0
        for path in sorted(self.directory.iterdir()):
            if path.suffix == ".json" or (path.suffix == ".tmp" and path.name < cutoff):
                with suppress(FileNotFoundError):  # Another worker on this host has imported it.
                    batch[path.stem] = path.read_bytes()
                    size += len(batch[path.stem])
            if len(batch) >= BATCH_SIZE or size >= BATCH_BYTES:
                yield batch
                batch, size = {}, 0
        if batch:
            yield batch

    def remove(self, batch: dict[str, bytes]) -> None:
        for name in batch:
            if self._unwritten.pop(name, None) is None:
                try:
                    (self.directory / f"{name}.json").unlink()
                except FileNotFoundError:
                    (self.directory / f"{name}.tmp").unlink(missing_ok=True)

    def _list_files(self) -> Iterator[str]:
        with suppress(OSError), os.scandir(self.directory) as entries:
            yield from (entry.name for entry in entries if entry.name.endswith(".json"))

    def prepare_directory(self) -> None:
        """Create the directory. Raises OSError if that fails, or if it belongs to another user."""
        if not self.directory.is_dir():
            self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self.directory.mkdir(mode=0o700, exist_ok=True)
        # The default location is in the temporary directory, where another user could plant tasks or read arguments.
        if self.directory.stat().st_uid not in (os.geteuid(), 0):
            raise PermissionError(f"{self.directory} belongs to another user")
