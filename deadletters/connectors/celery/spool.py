"""A local directory that holds a worker's failures and receipts until they are in the database."""

import os
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import structlog

log = structlog.get_logger(__name__)

BATCH_SIZE = 100
BATCH_BYTES = 8 * 2**20
MAX_UNWRITTEN = 1_000
ABANDONED_SECONDS = 600
"""A temporary file of this age belongs to a process that was killed before it could rename the file."""


class Spool:
    """One file per record, named by time. Any number of processes can write and read at once."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._unwritten: deque[tuple[str, bytes]] = deque(maxlen=MAX_UNWRITTEN)

    def add(self, content: bytes) -> None:
        """Store a record durably. If the disk cannot be written, keep it in memory for this process to import."""
        name = f"{time.time_ns()}-{uuid4().hex}"
        temporary = self.directory / f"{name}.tmp"
        try:
            self._prepare_directory()
            temporary.touch(mode=0o600, exist_ok=False)
            with temporary.open("wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            temporary.rename(temporary.with_suffix(".json"))
            descriptor = os.open(self.directory, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        except OSError as error:
            log.error("spool_write_failed", error=str(error), dropped_oldest=len(self._unwritten) == MAX_UNWRITTEN)
            self._unwritten.append((name, content))
            with suppress(OSError):
                temporary.unlink()

    def has_records(self) -> bool:
        with suppress(OSError):
            return bool(self._unwritten) or any(self.directory.glob("*.json"))
        return False

    def read_batches(self) -> Iterator[dict[str, bytes]]:
        """Yield the current records, oldest first, as `{name: content}`. Raises OSError if the spool is unusable."""
        if unwritten := dict(self._unwritten.copy()):
            yield unwritten
        self._prepare_directory()
        cutoff = str(time.time_ns() - ABANDONED_SECONDS * 10**9)
        batch: dict[str, bytes] = {}
        for path in sorted(self.directory.iterdir()):
            if path.suffix == ".json" or (path.suffix == ".tmp" and path.name < cutoff):
                with suppress(FileNotFoundError):  # Another worker on this host has imported it.
                    batch[path.stem] = path.read_bytes()
            if len(batch) >= BATCH_SIZE or sum(map(len, batch.values())) >= BATCH_BYTES:
                yield batch
                batch = {}
        if batch:
            yield batch

    def remove(self, batch: dict[str, bytes]) -> None:
        for name, content in batch.items():
            try:
                self._unwritten.remove((name, content))
            except ValueError:
                for suffix in (".json", ".tmp"):
                    (self.directory / f"{name}{suffix}").unlink(missing_ok=True)

    def _prepare_directory(self) -> None:
        self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory.mkdir(mode=0o700, exist_ok=True)
        # The default location is in the temporary directory, where another user could plant tasks or read arguments.
        if self.directory.stat().st_uid not in (os.geteuid(), 0):
            raise PermissionError(f"{self.directory} belongs to another user")
