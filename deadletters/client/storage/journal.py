"""A file with the messages that a worker has handed to its pool, which outlives a killed worker.

The worker's main process holds a POSIX lock on the file. Forks do not inherit the lock, the kernel releases it when the
process dies, and it involves no process ID, so it also works between containers. An unlocked journal is therefore that
of a dead worker.

Each entry starts at a multiple of `BLOCK_BYTES`, with two marks, a length and a checksum. Unused space holds zeros.
Nothing is forced to the disk, which would take far longer than a short task.
"""

import errno
import fcntl
import json
import marshal
import os
import struct
import threading
import zlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from deadletters.client.storage.spool import open_own
from deadletters.common import typed_json

SUFFIX = ".journal"
BLOCK_BYTES = 1024

WAITING, STARTED, SUCCEEDED, RETRIED, STOPPING = range(5)
"""The values of an entry's first mark, which the process that runs the task sets."""
ACKNOWLEDGED = 5
"""The value of the second mark, which the main process sets."""
LOGGED_PROBLEM = 6
"""Replaces `SUCCEEDED` if `Outcome.has_logged_problem`."""
SENT_ITSELF = 7
"""Replaces `STARTED` once the task has sent another task with its name."""
SOFT_LIMIT = 8
"""The main process puts this in the second mark. It leaves that mark's checksum, which stands for `ACKNOWLEDGED`."""

_MARK = struct.Struct("<BI")
"""A value and the entry's checksum. A process that is being killed can mark a slot that has since been reused."""
_HEAD = struct.Struct("<BIBIII")
_MARSHAL_VERSION = 4

_descriptors: dict[str, int] = {}
"""The journals that this process writes, by path. Closing any descriptor of a file would release the process's lock."""

Slot = tuple[str, int, int, int]
"""The path, offset, length and checksum of an entry. A plain tuple is the fastest to send to a pool process."""


class Journal:
    """A new journal, whose first entry describes the `worker`. The constructor and methods raise OSError."""

    def __init__(self, directory: Path, worker: dict[str, Any]) -> None:
        self.path = str(directory / (uuid4().hex + SUFFIX))
        self._free_offsets: defaultdict[int, list[int]] = defaultdict(list)
        self._size = 0
        self._size_lock = threading.Lock()
        self._descriptor = _descriptors[self.path] = open_own(self.path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        try:
            fcntl.lockf(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self.worker_slot = self.write(worker)
        except OSError:
            os.close(_descriptors.pop(self.path))
            Path(self.path).unlink()
            raise

    def write(self, values: dict[str, Any]) -> Slot:
        """Add an entry, in the place of an erased one if possible."""
        try:
            # This is several times faster than JSON and, unlike a pickle, runs no code when it is read.
            content = marshal.dumps((False, values), _MARSHAL_VERSION)
        except ValueError:  # For example, a header is a date.
            content = marshal.dumps((True, json.dumps(typed_json.encode(values))), _MARSHAL_VERSION)
        length = _HEAD.size + len(content)
        checksum = zlib.crc32(content)
        try:
            offset = self._free_offsets[length.bit_length()].pop()
        except IndexError:
            with self._size_lock:
                offset, self._size = self._size, self._size + max(2 ** length.bit_length(), BLOCK_BYTES)
        slot = (self.path, offset, length, checksum)
        written = 0
        try:
            written = os.pwrite(
                self._descriptor, _HEAD.pack(WAITING, checksum, 0, 0, length, checksum) + content, offset
            )
        finally:
            if written < length:
                self.erase(slot)
        if written < length:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return slot

    def erase(self, slot: Slot) -> None:
        """Overwrite an entry. This takes no lock, because Celery ends tasks inside signal handlers."""
        _, offset, length, _ = slot
        try:
            os.pwrite(self._descriptor, bytes(length), offset)
        finally:
            self._free_offsets[length.bit_length()].append(offset)


def mark(slot: Slot | None, value: int) -> None:
    """Record the progress of an entry, from any process or signal handler."""
    if slot is None:
        return
    path, offset, _, checksum = slot
    content = bytes([value]) if value == SOFT_LIMIT else _MARK.pack(value, checksum)
    if value in (ACKNOWLEDGED, SOFT_LIMIT):
        offset += _MARK.size
    try:
        os.pwrite(_get_descriptor(path), content, offset)
    except OSError:
        return  # The main process reports an unusable journal.


def has_mark(slot: Slot | None, value: int) -> bool:
    """Return True if any process has given the entry this mark, and no later one has replaced it."""
    if slot is None:
        return False
    path, offset, _, checksum = slot
    try:
        head = _read_head(_get_descriptor(path), offset)
    except OSError:
        return False
    return head.progress_checksum == checksum and value in (head.progress, head.acknowledged)


def _get_descriptor(path: str) -> int:
    if path not in _descriptors:
        _descriptors[path] = open_own(path, os.O_RDWR)
    return _descriptors[path]


class Entry(NamedTuple):
    values: dict[str, Any]
    progress: int = STARTED
    is_acknowledged: bool = False


@contextmanager
def read_abandoned(path: Path) -> Iterator[Iterator[Entry | None]]:
    """Provide the entries of a dead worker's journal, with None for damage, and delete it unless the block raises.

    The journal of a live worker has no entries. Only one thread of a process may call this at a time.
    """
    with ExitStack() as stack:
        descriptor = None
        # An empty journal is about to be locked. Two workers of one process can have different paths to a spool.
        with suppress(FileNotFoundError, BlockingIOError):
            if path.stat().st_size and not any(own.endswith(path.name) for own in list(_descriptors)):
                file = stack.enter_context(open(path, "r+b", opener=open_own))
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                descriptor = file.fileno() if path.exists() else None
        if descriptor is None:
            yield iter(())
        else:
            yield _read_entries(descriptor)
            path.unlink(missing_ok=True)


class _Head(NamedTuple):
    """The fields of `_HEAD`. A mark counts only if it has the entry's checksum."""

    progress: int
    progress_checksum: int
    acknowledged: int
    acknowledged_checksum: int
    length: int
    checksum: int


def _read_head(descriptor: int, offset: int) -> _Head:
    return _Head._make(_HEAD.unpack(os.pread(descriptor, _HEAD.size, offset).ljust(_HEAD.size, b"\0")))


def _read_entries(descriptor: int) -> Iterator[Entry | None]:
    """Erase each task's entry once the caller has handled it, so that another attempt continues with the next."""
    size = os.fstat(descriptor).st_size
    entry_end = 0
    for offset in range(0, size, BLOCK_BYTES):
        if offset < entry_end:
            continue
        head = _read_head(descriptor, offset)
        if not head.length:
            continue
        is_complete = _HEAD.size < head.length <= size - offset
        entry = _read_entry(descriptor, offset, head) if is_complete else None
        yield entry
        if entry is None:
            continue
        entry_end = offset + head.length
        if offset:
            os.pwrite(descriptor, bytes(head.length), offset)


def _read_entry(descriptor: int, offset: int, head: _Head) -> Entry | None:
    """Return the entry at an offset, or None if its content is damaged."""
    content = os.pread(descriptor, head.length - _HEAD.size, offset + _HEAD.size)
    if not content or zlib.crc32(content) != head.checksum:
        return None
    is_json, values = marshal.loads(content)  # noqa: S302 - only this user can write the file
    return Entry(
        values=typed_json.decode(json.loads(values)) if is_json else values,
        progress=head.progress if head.progress_checksum == head.checksum else STARTED,
        is_acknowledged=head.acknowledged_checksum == head.checksum,
    )
