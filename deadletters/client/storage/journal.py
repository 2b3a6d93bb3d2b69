"""Keep a file of the messages that a worker has handed to its pool, so that they can be reported after a crash.

The worker's main process writes an entry for each message, and erases it when the task ends. Another worker calls
`read_abandoned` to get the entries that a crashed worker has left.

The main process holds a POSIX lock on the file, so an unlocked journal belongs to a lost worker. Forks do not inherit
the lock, and the kernel releases it when the process dies. The lock involves no process ID, so it also works between
containers.

Each entry starts at a multiple of `BLOCK_BYTES`, with a header (`_Head`) that is followed by the content. The header
has two *marks*, which are status fields that are overwritten in place: the task's progress, and whether its message has
been acknowledged. Unused space holds zeros. There is no fsync, which would take far longer than a short task.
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
"""Values of the progress mark. `LOGGED_PROBLEM` and `SENT_ITSELF` below are two more.

A new entry is `WAITING`. The process that runs the task sets `STARTED`, and later `SUCCEEDED` or `RETRIED`.
`STOPPING` is only for the entry that describes the worker, and means that the worker has begun to shut down.
"""
ACKNOWLEDGED = 5
"""The value of the acknowledgement mark once the main process acknowledges the message to the broker."""
LOGGED_PROBLEM = 6
"""The progress of a task that has returned but logged an error or a warning. It replaces `SUCCEEDED`."""
SENT_ITSELF = 7
"""The progress of a running task that has sent another task with its own name. It replaces `STARTED`."""
SOFT_LIMIT = 8
"""The value of the acknowledgement mark once the task has reached its soft time limit. The main process writes it.

This value does not change whether the message counts as acknowledged. Only the mark's checksum (see `_MARK`) decides
that, and `SOFT_LIMIT` is written without a checksum.
"""

_MARK = struct.Struct("<BI")
"""The layout of a mark: its value and the checksum of its entry.

The checksum exposes a stale mark. For example, the main process erases the entry of a pool process that is being
killed, and reuses the space for another task. The dying process then writes a mark there, with the old checksum.
"""
_HEAD = struct.Struct("<BIBIII")  # The fields of `_Head`.
_MARSHAL_VERSION = 4

_descriptors: dict[str, int] = {}
"""The file descriptors of the journals that this process writes, by path.

They stay open, because closing any descriptor of a file would release the process's lock on that file.
"""

Slot = tuple[str, int, int, int]
"""An entry's position: (path, offset, length, checksum). A plain tuple is the fastest to send to a pool process."""


class Journal:
    """Creates and locks a journal file, and writes and erases its entries.

    The first entry holds `worker`, the facts about the worker itself. The constructor and the methods can raise
    OSError.
    """

    def __init__(self, directory: Path, worker: dict[str, Any]) -> None:
        self.path = str(directory / (uuid4().hex + SUFFIX))
        # The offsets of erased entries, whose space can be reused. Space is allocated in powers of two, so the key is
        # `length.bit_length()`. For example, all entries of 1,024 to 2,047 bytes get 2,048 bytes and have the key 11.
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
        """Add an entry, reusing the space of an erased entry if possible, and return its position."""
        try:
            # marshal is several times faster than JSON and, unlike pickle, runs no code when it is read.
            # The boolean says whether the values are wrapped in JSON.
            content = marshal.dumps((False, values), _MARSHAL_VERSION)
        except ValueError:  # For example, a header is a date.
            content = marshal.dumps((True, json.dumps(typed_json.encode(values))), _MARSHAL_VERSION)
        length = _HEAD.size + len(content)
        checksum = zlib.crc32(content)
        try:
            offset = self._free_offsets[length.bit_length()].pop()
        except IndexError:  # No erased entry has this size, so append to the file.
            with self._size_lock:
                offset, self._size = self._size, self._size + max(2 ** length.bit_length(), BLOCK_BYTES)
        slot = (self.path, offset, length, checksum)
        written = 0
        try:
            written = os.pwrite(
                self._descriptor, _HEAD.pack(WAITING, checksum, 0, 0, length, checksum) + content, offset
            )
        finally:
            if written < length:  # The write has failed or is incomplete, so free its space.
                self.erase(slot)
        if written < length:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return slot

    def erase(self, slot: Slot) -> None:
        """Overwrite an entry with zeros. This takes no lock, because Celery can end tasks inside signal handlers."""
        _, offset, length, _ = slot
        try:
            os.pwrite(self._descriptor, bytes(length), offset)
        finally:
            self._free_offsets[length.bit_length()].append(offset)


def mark(slot: Slot | None, value: int) -> None:
    """Set an entry's progress or acknowledgement mark to a value such as `STARTED` or `ACKNOWLEDGED`.

    Any process or signal handler can call this. Nothing happens if `slot` is None or the file cannot be written.
    """
    if slot is None:
        return
    path, offset, _, checksum = slot
    content = bytes([value]) if value == SOFT_LIMIT else _MARK.pack(value, checksum)
    # These two values belong in the acknowledgement mark, which follows the progress mark.
    if value in (ACKNOWLEDGED, SOFT_LIMIT):
        offset += _MARK.size
    try:
        os.pwrite(_get_descriptor(path), content, offset)
    except OSError:
        return  # The main process reports an unusable journal.


def has_mark(slot: Slot | None, value: int) -> bool:
    """Return True if the entry's progress or acknowledgement mark currently has this value."""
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
    """A journal entry: its content, how far its task has got, and whether its message has been acknowledged."""

    values: dict[str, Any]
    progress: int = STARTED
    is_acknowledged: bool = False


@contextmanager
def read_abandoned(path: Path) -> Iterator[Iterator[Entry | None]]:
    """Lock the journal of a lost worker, and provide an iterator over its entries. A damaged entry is None.

    The file is deleted when the `with` block ends without an exception. If the worker is still alive, the iterator is
    empty and the file is kept. Only one thread of a process may call this at a time.
    """
    with ExitStack() as stack:
        descriptor = None
        # Skip an empty journal, which its worker is about to lock. Also skip this process's own journals. They are
        # compared by file name, because two workers in one process can have different paths to a spool.
        with suppress(FileNotFoundError, BlockingIOError):
            if path.stat().st_size and not any(own.endswith(path.name) for own in list(_descriptors)):
                file = stack.enter_context(open(path, "r+b", opener=open_own))
                fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                # Another worker may have read and deleted the journal before this process got the lock.
                descriptor = file.fileno() if path.exists() else None
        if descriptor is None:
            yield iter(())
        else:
            yield _read_entries(descriptor)
            path.unlink(missing_ok=True)


class _Head(NamedTuple):
    """The header of a journal entry: the two marks, the entry's length, and the `checksum` of its content.

    Each mark has its own copy of `checksum`. If a copy differs from `checksum`, that mark is unset or stale.
    """

    progress: int
    progress_checksum: int
    acknowledged: int
    acknowledged_checksum: int
    length: int
    checksum: int


def _read_head(descriptor: int, offset: int) -> _Head:
    return _Head._make(_HEAD.unpack(os.pread(descriptor, _HEAD.size, offset).ljust(_HEAD.size, b"\0")))


def _read_entries(descriptor: int) -> Iterator[Entry | None]:
    """Yield the entries of a journal, with None for a damaged entry.

    Each task's entry is erased once the caller has handled it. If reading is interrupted, the next attempt therefore
    continues with the remaining entries.
    """
    size = os.fstat(descriptor).st_size
    entry_end = 0
    for offset in range(0, size, BLOCK_BYTES):
        if offset < entry_end:  # This block is a part of the previous entry.
            continue
        head = _read_head(descriptor, offset)
        if not head.length:  # This block is unused, or its entry has been erased.
            continue
        is_complete = _HEAD.size < head.length <= size - offset
        entry = _read_entry(descriptor, offset, head) if is_complete else None
        yield entry
        if entry is None:
            continue
        entry_end = offset + head.length
        if offset:  # The entry at offset 0 describes the worker, and the next attempt needs it too.
            os.pwrite(descriptor, bytes(head.length), offset)


def _read_entry(descriptor: int, offset: int, head: _Head) -> Entry | None:
    """Return the entry at an offset, or None if its content is damaged."""
    content = os.pread(descriptor, head.length - _HEAD.size, offset + _HEAD.size)
    if not content or zlib.crc32(content) != head.checksum:
        return None
    is_json, values = marshal.loads(content)  # noqa: S302 - only this user can write the file
    return Entry(
        values=typed_json.decode(json.loads(values)) if is_json else values,
        # If the checksums differ, a stale mark has overwritten the progress. The task may have run, so use `STARTED`.
        progress=head.progress if head.progress_checksum == head.checksum else STARTED,
        is_acknowledged=head.acknowledged_checksum == head.checksum,
    )
