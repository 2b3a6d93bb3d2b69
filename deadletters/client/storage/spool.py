"""Keep a worker's records in the spool until the dashboard has stored them.

Each record has its own file, whose name is the record's ID. An ID starts with the time, so sorting by name puts the
oldest record first. The file's suffix is the record's state:

- ".tmp": Being written. If its writer was killed, the file is sent after `ABANDONED_SECONDS`.
- ".json": Waiting to be sent.
- ".refused": Postponed, usually because the dashboard has refused the record. It is offered again later.

`Spool.add` writes a record, and `read_batches` reads the records for sending. The sender then calls `remove` for the
records that the dashboard has stored, and `postpone` for those that it has refused.

Terms:
- Unwritten: A record that waits in memory, because the disk cannot be written.
- Dropped, or lost: A record that was discarded for lack of room. It is only logged and counted.
- Awaited: A record that the dashboard is waiting for, such as the outcome of a recovery. It should be sent promptly.
  Ordinary failures are not awaited. They are sent in order, at the pace that the dashboard sets.
- Urgent: An awaited record that may also overtake older records, because its kind is in `URGENT_KINDS`. For example,
  a receipt is urgent. The failure of a recovered task is awaited, but not urgent.
"""

import errno
import heapq
import json
import math
import os
import re
import stat
import tempfile
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

from deadletters.client.logs import log
from deadletters.common.failures.reasons import FailureReason, SourceReason

Record = dict[str, Any]
"""A JSON object, as `docs/reference/protocol.md` describes it."""

BATCH_SIZE = 500
BATCH_BYTES = 1_000_000
"""The size limit of a batch, which is below nginx's default limit for a request. A larger record is sent alone."""
PAGE_SIZE = 20_000
"""The number of file names that are held in memory at a time while a backlog is read."""
MAX_UNWRITTEN_BYTES = 64 * 2**20
RESERVE = 1.1
"""The spool may grow to this multiple of `max_bytes` for records other than failures, such as receipts.

These records are small, and the dashboard needs them to finish recoveries.
"""
MIN_REFUSED_SECONDS, MAX_REFUSED_SECONDS = 5, 3600
"""A refused record is offered again at growing intervals, because the dashboard may have been fixed or upgraded."""
ABANDONED_SECONDS = 600
"""A temporary file of this age belongs to a process that was killed before it could rename the file."""
URGENT_KINDS = ("acknowledgement", "receipt", "retry", "refusal", "ended")
"""The kinds of record that may be sent ahead of waiting failures, because they are small and cheap to store."""
MAX_AWAITED = 10_000
MAX_LOGGED = 1_000
"""The maximum number of unsent or lost records that each get a log line."""
LOSS_LOG_SECONDS = 60
"""In a period of this length, up to `MAX_LOGGED` lost records of each kind are logged."""
MAX_NAME_LENGTH = 200

_WAITING, _REFUSED, _INCOMPLETE = ".json", ".refused", ".tmp"
RECORD_ID = r"\d{19}-[0-9a-f]{32}"
"""Matches a record ID: the time in nanoseconds since the epoch, a hyphen and 32 hexadecimal digits."""
_FILENAME = re.compile(rf"(?P<name>{RECORD_ID})(?P<suffix>\.json|\.refused|\.tmp)")
"""Matches a record's file name. The directory may also hold other files, which must be neither sent nor deleted."""
_ID = "spool-id"
"""A file with the random ID by which the dashboard knows this spool."""
_DROPPED = "dropped-records"
"""A file with one byte for each lost record that has not been reported yet."""
_SHARED_WRITE = stat.S_IWGRP | stat.S_IWOTH


class Spool:
    """A directory of records that are waiting to be sent. Any number of processes can write and read it at once.

    Attributes:
        max_bytes: The size limit for all records. Workers that share the directory can exceed it until they next call
            `measure`.
        waiting_count, refused_count: The numbers of waiting and postponed records. Only `measure` makes them exact.
        removed_count: The number of records that this process has removed, because the dashboard has them.
        write_error: Why the directory could not be written at the last attempt, or "".
    """

    def __init__(self, directory: Path, max_bytes: int) -> None:
        self.directory = directory
        self.max_bytes = max_bytes
        self.waiting_count = self.refused_count = self.removed_count = 0
        self.write_error = ""
        self._size = self._dropped_count = 0
        self._next_measurement = 0.0
        self._is_path_checked = False
        self._recent_losses = Counter[str]()
        self._losses_expire_at = 0.0
        self._awaited: dict[str, str] = {}
        """The kinds of this process's awaited records, by ID. This finds them without reading the whole backlog."""
        self._unsynced: set[str] = set()
        """The IDs of the records that were written without an fsync."""
        self._unwritten: dict[str, bytes] = {}
        """The JSON of the records that wait in memory, by ID."""
        self._unwritten_refused: set[str] = set()
        """The IDs in `_unwritten` that are postponed. These records have no file whose suffix could say so."""
        self._refusals: dict[str, tuple[float, float]] = {}
        """(interval in seconds, monotonic time of the next offer), by the ID of each postponed record."""

    def add(self, record: Record, *, sync: bool = False) -> str | None:
        """Add a record to the spool. If the disk cannot be written, keep the record in memory.

        Args:
            record: The record.
            sync: Whether to fsync the file, so that it survives a power cut as well as the end of the process. This is
                off by default, because the record is about to be sent and an fsync would hold up the worker.

        Returns:
            The record's ID, or None if the record was dropped because there is no room.
        """
        name = create_record_id()
        content = json.dumps(record).encode()
        limit = self.max_bytes if record["kind"] == "failure" else self.max_bytes * RESERVE
        if self._size + len(content) > limit and self.waiting_count + self.refused_count <= BATCH_SIZE:
            # The spool seems full, but another worker may have made room. Measure it only if it has few records. A
            # larger spool is measured by the thread that sends the records.
            self.measure()
        # The record may fit without "decoded", a copy of the task's arguments for display. A recovery does not need it.
        if self._size + len(content) > limit and "decoded" in record:
            content = json.dumps({**record, "decoded": None}).encode()
        if self._size + len(content) > limit:
            self._drop(record, f"the spool has reached max_spool_bytes ({self.max_bytes:,})")
            return None
        try:
            self._write(name, content, sync=sync, temporary_name=name)
        except OSError as error:
            if sum(map(len, self._unwritten.copy().values())) >= MAX_UNWRITTEN_BYTES:
                self._drop(record, f"the spool cannot be written ({error})")
                return None
            self._unwritten[name] = content
            self._note_write_error(error)
        self._size += len(content)
        self.waiting_count += 1
        # Every record is awaited, with two exceptions:
        # - A record with an "after" field, which names a failure that must be sent first.
        # - An ordinary failure. It has no "token", because its task is not a recovery.
        is_awaited = "after" not in record and (record["kind"] != "failure" or record.get("token"))
        if is_awaited and len(self._awaited) < MAX_AWAITED:
            self._awaited[name] = record["kind"]
        return name

    def store(self, record: Record) -> None:
        """Write a record to the disk with an fsync, under its "record_id" if it has one.

        Unlike `add`, this never falls back to memory. It raises OSError if the spool is full or cannot be written.
        """
        content = json.dumps(record).encode()
        if self._size + len(content) > self.max_bytes:
            raise OSError(errno.ENOSPC, "the spool has reached max_spool_bytes")
        # The temporary file always gets a new ID. The record's own ID may be old, which would make the file look
        # abandoned while it is still being written.
        name = create_record_id()
        self._write(record.get("record_id", name), content, sync=True, temporary_name=name)
        self._size += len(content)
        self.waiting_count += 1

    def _write(self, name: str, content: bytes, *, sync: bool, temporary_name: str) -> None:
        """Write a record to a temporary file and rename the file, so that readers never see half a record."""
        temporary = self.directory / (temporary_name + _INCOMPLETE)
        try:
            self.prepare_directory()
            with open(temporary, "xb", opener=open_own) as file:
                file.write(content)
                if sync:
                    file.flush()
                    os.fsync(file.fileno())
            # If a power cut undoes the rename, the temporary file is sent once it counts as abandoned.
            temporary.rename(self.directory / (name + _WAITING))
        except OSError:
            with suppress(OSError):
                temporary.unlink()
            raise
        if not sync:
            self._unsynced.add(name)
        self.write_error = ""

    def check_directory(self) -> None:
        """Create the directory, and set `write_error` if it cannot be written."""
        try:
            self.prepare_directory()
            tempfile.TemporaryFile(dir=self.directory).close()
        except OSError as error:
            self._note_write_error(error)

    def _note_write_error(self, error: OSError) -> None:
        text = (
            f"The spool {self.directory} cannot be written ({error.strerror or error}). Records wait in memory, and "
            "are lost if the worker stops during an outage."
        )
        if text != self.write_error:
            log.error(text)
        self.write_error = text

    def _drop(self, record: Record, reason: str) -> None:
        """Log and count a lost record. The count is kept in a file if possible, so that it survives a restart."""
        if time.monotonic() >= self._losses_expire_at:
            self._recent_losses = Counter()
            self._losses_expire_at = time.monotonic() + LOSS_LOG_SECONDS
        self._recent_losses[record["kind"]] += 1
        count = self._recent_losses[record["kind"]]
        if count <= MAX_LOGGED:
            note = " For up to a minute, further losses are only counted." if count == MAX_LOGGED else ""
            log.error("A record (%s) is lost, because %s.%s", describe(record), reason, note)
        self._add_dropped(1)

    def _add_dropped(self, count: int) -> None:
        """Add to the count of lost records. Append a byte per record to a file, or count in memory if that fails."""
        try:
            self.prepare_directory()
            with open(self.directory / _DROPPED, "ab", opener=open_own) as file:
                file.write(b"." * count)
        except OSError:
            self._dropped_count += count

    def read_id(self) -> str:
        """Return the random ID of this spool, creating it on first use. Return "" if the directory is unusable."""
        with suppress(OSError):
            self.prepare_directory()
            with open(self.directory / _ID, "a+", errors="replace", opener=open_own) as file:
                if not file.tell():
                    file.write(str(uuid4()))
                file.seek(0)
                return file.read(36)  # The length of a UUID.
        return ""

    def count_dropped(self) -> int:
        """Return the number of records that this worker has lost, plus those that earlier workers have not reported."""
        with suppress(OSError):
            self.prepare_directory()
            return self._dropped_count + (self.directory / _DROPPED).stat().st_size
        return self._dropped_count

    def mark_dropped_as_reported(self) -> None:
        """Move the count of lost records from its file to memory, so that no later worker reports it again."""
        with suppress(OSError):
            self.prepare_directory()
            path = (self.directory / _DROPPED).rename(self.directory / uuid4().hex)
            self._dropped_count += path.stat().st_size
            path.unlink()

    def measure(self, *, force: bool = False) -> None:
        """Scan the directory to update the spool's size, `waiting_count` and `refused_count`.

        For a large spool, some calls do nothing, so that scanning takes at most 1% of the time. `force` always scans.
        """
        started = time.monotonic()
        if started < self._next_measurement and not force:
            return
        unwritten = self._unwritten.copy()
        size = sum(map(len, unwritten.values()))
        counts = Counter[str]()
        for name, suffix in self._scan(_WAITING, _REFUSED):
            with suppress(OSError):
                size += (self.directory / (name + suffix)).stat().st_size
                counts[suffix] += 1
        self._size = size
        self.refused_count = counts[_REFUSED] + len(self._unwritten_refused)
        self.waiting_count = counts.total() + len(unwritten) - self.refused_count
        if counts.total() > BATCH_SIZE:
            self._next_measurement = started + 100 * (time.monotonic() - started)

    def sync(self) -> None:
        """Flush the records that this process has added without an fsync, so that they survive a power cut."""
        while self._unsynced:
            with suppress(OSError), (self.directory / (self._unsynced.pop() + _WAITING)).open("rb") as file:
                os.fsync(file.fileno())
            time.sleep(0)  # Let other threads or greenlets run.

    def has_records(self) -> bool:
        """Return True if any records are waiting."""
        waiting_in_memory = self._unwritten.copy().keys() - self._unwritten_refused
        return bool(waiting_in_memory or any(self._scan(_WAITING, _INCOMPLETE)))

    def count_unwritten(self) -> int:
        """Return the number of records that only this process has, in its memory."""
        return len(self._unwritten)

    def contains(self, name: str) -> bool:
        """Return True if the record with the ID `name` is still in the spool, either waiting or postponed."""
        paths = (self.directory / (name + suffix) for suffix in (_WAITING, _REFUSED))
        return name in self._unwritten or any(os.access(path, os.F_OK) for path in paths)

    def has_awaited(self, *kinds: str, max_age: float = math.inf) -> bool:
        """Return True if the dashboard is waiting for an unsent record of one of these kinds.

        Only records that this process has added within the last `max_age` seconds count.
        """
        cutoff = time.time_ns() - max_age * 10**9
        return any(int(name.partition("-")[0]) > cutoff for name in self._list_awaited(kinds))

    def _list_awaited(self, kinds: Container[str]) -> Iterator[str]:
        """Yield the IDs in `_awaited` whose records are still waiting to be sent and have one of these kinds.

        Records that have been sent or postponed in the meantime are removed from `_awaited`.
        """
        for name in [name for name, kind in self._awaited.copy().items() if kind in kinds]:
            if name in self._unwritten or os.access(self.directory / (name + _WAITING), os.F_OK):
                yield name
            else:
                self._awaited.pop(name, None)

    def read_urgent(self) -> Iterator[tuple[str, bytes]]:
        """Yield (ID, JSON bytes) for the records that may be sent ahead of waiting failures, oldest first.

        Only records that this process has added are included. `URGENT_KINDS` lists their kinds.
        """
        for name in self._list_awaited(URGENT_KINDS):
            if content := self._unwritten.get(name):
                yield name, content
            else:
                yield from self._read_files([(name, _WAITING)])

    def read_batches(self, *, with_urgent: bool = True) -> Iterator[list[Record]]:
        """Yield the waiting records in batches: first those in memory, then those on the disk, each oldest first.

        If `with_urgent` is False, the records that `read_urgent` yields are left out. Raises OSError if the directory
        is unusable.
        """

        def is_wanted(name: str) -> bool:
            return name not in self._unwritten_refused and (with_urgent or self._awaited.get(name) not in URGENT_KINDS)

        yield from group_records((name, content) for name, content in self._unwritten.copy().items() if is_wanted(name))
        self.prepare_directory()
        files = ((name, suffix) for name, suffix in self._list_in_order() if is_wanted(name))
        yield from group_records(self._read_files(files))

    def read_unsent(self, skip: Container[str]) -> Iterator[Record]:
        """Yield the waiting and postponed records whose IDs are not in `skip`. Records in memory come first."""
        for name, content in self._unwritten.copy().items():
            if name not in skip:
                yield _parse(name, content)
        names = (name for name, _ in self._scan(_WAITING, _REFUSED, _INCOMPLETE) if name not in skip)
        for name in heapq.nsmallest(PAGE_SIZE, names):
            # The thread that sends the records may have renamed the file since the scan.
            for suffix in (_WAITING, _REFUSED, _INCOMPLETE):
                with suppress(OSError):
                    yield _parse(name, read_own_file(self.directory / (name + suffix)))
                    break

    def _read_files(self, files: Iterable[tuple[str, str]]) -> Iterator[tuple[str, bytes]]:
        """Yield (ID, content) for each (ID, suffix). Skip missing files, and postpone those that cannot be read."""
        for name, suffix in files:
            try:
                content = read_own_file(self.directory / (name + suffix))
            except FileNotFoundError:
                continue
            except OSError as error:
                if self.postpone({"record_id": name}):
                    log.error("A record cannot be read, and is kept: %s", error)
                continue
            yield name, content

    def _list_in_order(self) -> Iterator[tuple[str, str]]:
        """Yield (ID, suffix) for each waiting file, oldest first. A backlog is listed in pages, to bound the memory."""
        files = heapq.nsmallest(PAGE_SIZE, self._scan(_WAITING, _INCOMPLETE))
        if len(files) < PAGE_SIZE:
            # `files` is complete, so use it to prune `_unsynced`. A record that is missing from it needs no fsync any
            # more. For example, another worker on this host may have sent that record.
            no_longer_waiting = self._unsynced.copy() - {name for name, _ in files}
            self._unsynced.difference_update(no_longer_waiting)
        while len(files) == PAGE_SIZE:
            yield from files
            # The next page starts after the last file of this page.
            files = heapq.nsmallest(PAGE_SIZE, filter(files[-1].__lt__, self._scan(_WAITING, _INCOMPLETE)))
        yield from files

    def remove(self, records: Iterable[Record]) -> None:
        """Delete records that the dashboard has stored."""
        for name in (record["record_id"] for record in records):
            self._unsynced.discard(name)
            self._refusals.pop(name, None)
            self._awaited.pop(name, None)
            self.removed_count += 1
            self.waiting_count = max(self.waiting_count - 1, 0)
            if content := self._unwritten.pop(name, None):
                self._size -= len(content)
                continue
            for suffix in (_WAITING, _INCOMPLETE):
                with suppress(FileNotFoundError):
                    path = self.directory / (name + suffix)
                    self._size -= path.stat().st_size
                    path.unlink()
                    break

    def postpone(self, record: Record) -> bool:
        """Mark a record as refused, so that it is not sent again until a delay has passed.

        `offer_refused` then puts the record back among the waiting records. The delay doubles each time that the record
        is postponed, up to `MAX_REFUSED_SECONDS`.

        Returns:
            True if this process is postponing the record for the first time.
        """
        name = record["record_id"]
        self._awaited.pop(name, None)
        previous_interval, _ = self._refusals.get(name, (0, 0))
        is_first_time = not previous_interval
        interval = MIN_REFUSED_SECONDS if is_first_time else 2 * previous_interval
        interval = min(interval, MAX_REFUSED_SECONDS)
        self._refusals[name] = interval, time.monotonic() + interval
        self.refused_count += 1
        if name in self._unwritten:
            self._unwritten_refused.add(name)
            return is_first_time
        for suffix in (_WAITING, _INCOMPLETE):
            with suppress(OSError):
                path = (self.directory / (name + suffix)).rename(self.directory / (name + _REFUSED))
                with open(path, "rb", opener=open_own) as file:
                    os.fsync(file.fileno())
        return is_first_time

    def offer_refused(self, *, everything: bool = False) -> None:
        """Put the postponed records whose delay has passed back among the waiting records.

        With `everything`, put back all postponed records at once, including those of other workers.
        """
        now = time.monotonic()
        names = {name for name, (_, due) in self._refusals.items() if everything or due <= now}
        if everything:
            names |= {name for name, _ in self._scan(_REFUSED)}
        for name in names:
            self.refused_count = max(self.refused_count - 1, 0)
            if name in self._refusals:
                interval, _ = self._refusals[name]
                # `math.inf` prevents a second offer. Keep the interval, which `postpone` doubles after another refusal.
                self._refusals[name] = interval, math.inf
            self._unwritten_refused.discard(name)
            with suppress(OSError):
                (self.directory / (name + _REFUSED)).rename(self.directory / (name + _WAITING))

    def take_over(self, directory: Path, before: float) -> None:
        """Move the records of another spool directory into this spool, along with its count of lost records.

        Only records written earlier than `before`, in seconds since the epoch, are moved. File errors are ignored.
        """
        with suppress(OSError):
            self.prepare_directory()
            _check_path_owners(directory)
            has_moved = False
            for name, suffix in scan_records_before(directory, before):
                with suppress(OSError):
                    path = directory / (name + suffix)
                    if path.lstat().st_uid == os.geteuid():
                        path.rename(self.directory / (name + _WAITING))
                        has_moved = True
            with suppress(FileNotFoundError):
                # Renaming the file first ensures that only one worker adds its count.
                path = (directory / _DROPPED).rename(self.directory / uuid4().hex)
                self._add_dropped(path.lstat().st_size)
                path.unlink()
            # Replace this spool's ID with the other spool's. The dashboard then sees that a live worker has the moved
            # records.
            if has_moved:
                (directory / _ID).rename(self.directory / _ID)

    def _scan(self, *suffixes: str) -> Iterator[tuple[str, str]]:
        """Yield (ID, suffix) for each of the spool's files with one of these suffixes, in no particular order."""
        with suppress(OSError):
            self.prepare_directory()
            yield from ((name, suffix) for name, suffix in scan_records(self.directory) if suffix in suffixes)

    def prepare_directory(self) -> None:
        """Create the directory. Raises OSError if that fails, or if another user could plant or remove records."""
        if self._is_path_checked and _is_private(self.directory):
            return
        self._is_path_checked = False
        _check_path_owners(self.directory)
        self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory.mkdir(mode=0o700, exist_ok=True)
        # Check again, because another user may have created a part of the path since the first check.
        _check_path_owners(self.directory)
        status = self.directory.lstat()
        if stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and status.st_mode & _SHARED_WRITE:
            self.directory.chmod(0o700)  # Kubernetes opens every directory of a volume to the fsGroup.
        if not _is_private(self.directory):
            raise PermissionError("the worker's user must own the directory and be its only writer")
        self._is_path_checked = True


def create_record_id() -> str:
    return f"{time.time_ns()}-{uuid4().hex}"


def _is_private(directory: Path) -> bool:
    with suppress(FileNotFoundError):
        status = directory.lstat()
        return stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & _SHARED_WRITE
    return False


def _check_path_owners(directory: Path) -> None:
    """Raise PermissionError if another user could have planted a part of the path.

    A part is suspicious if it is inside a world-writable directory like /tmp, and its owner is neither this user nor
    root. Mount points are accepted.
    """
    target = Path(os.path.realpath(directory))
    for path in {directory, *directory.parents, target, *target.parents}:
        with suppress(FileNotFoundError):
            is_foreign = path.lstat().st_uid not in (os.geteuid(), 0)
            if is_foreign and path.parent.stat().st_mode & stat.S_IWOTH and not os.path.ismount(path):
                raise PermissionError(f"{path} belongs to another user")


def open_own(path: str, flags: int) -> int:
    """Open a file and return its descriptor. This can be the `opener` of `open()`.

    Raises OSError if the file is a symbolic link, or belongs to a user other than this one or root. The spool directory
    may not always have been private, so another user could have planted the file.
    """
    descriptor = os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    if os.fstat(descriptor).st_uid not in (os.geteuid(), 0):
        os.close(descriptor)
        raise PermissionError(f"{path} belongs to another user")
    return descriptor


def read_own_file(path: Path) -> bytes:
    """Return the content of a file. Raises OSError if it cannot be read, is a link or belongs to another user."""
    with open(path, "rb", opener=open_own) as file:
        return file.read()


def scan_records(directory: Path) -> Iterator[tuple[str, str]]:
    """Yield (ID, suffix) for each record file in a directory, except those that are still being written."""
    cutoff = str(time.time_ns() - ABANDONED_SECONDS * 10**9)
    with suppress(OSError), os.scandir(directory) as entries:
        for number, entry in enumerate(entries, 1):
            if number % 1_000 == 0:
                time.sleep(0.001)  # In the gevent and eventlet pools, tasks run only while this thread waits.
            match = _FILENAME.fullmatch(entry.name)
            # A name starts with its time, so a temporary file whose name sorts before `cutoff` is abandoned.
            if match and (match["suffix"] != _INCOMPLETE or entry.name < cutoff):
                yield match["name"], match["suffix"]


def scan_records_before(directory: Path, timestamp: float) -> Iterator[tuple[str, str]]:
    """Like `scan_records`, for the records that were written before a time, in seconds since the epoch."""
    return ((name, suffix) for name, suffix in scan_records(directory) if name < f"{timestamp * 10**9:.0f}")


def describe(record: Record) -> str:
    """Name a record in a log line, such as "failure of charge[42]"."""
    kind, task, task_id = (_escape(record.get(field)) for field in ("kind", "type", "id"))
    return f"{kind} of {task}[{task_id}]" if task or task_id else kind


def _escape(name: object) -> str:
    """Escape and truncate a task's name or ID for the log.

    The publisher of a message chooses these values, and must not be able to forge a log line or another task's name.
    """
    text = str(name)[:MAX_NAME_LENGTH] if isinstance(name, str | int) else ""
    escaped = (char if char.isprintable() and char not in "[]" else f"\\u{ord(char):04x}" for char in text)
    return "".join(escaped)[:MAX_NAME_LENGTH]


def _parse(name: str, content: bytes) -> Record:
    try:
        return {**json.loads(content), "record_id": name}
    except ValueError, TypeError, RecursionError:
        return wrap_damaged(name, content)


def wrap_damaged(name: str, content: bytes) -> Record:
    """Return a "failure" record whose body is the content of a damaged spool file, so that it becomes a letter."""
    return {
        "record_id": name,
        "kind": "failure",
        "type": "unknown",
        "body_base64": b64encode(content).decode(),
        "error": "A file in the Celery spool is damaged.",
        "reason": FailureReason.SERIALIZATION_ERROR.value,
        "source_reason": SourceReason.INVALID_MESSAGE.value,
    }


def group_records(contents: Iterable[tuple[str, bytes]]) -> Iterator[list[Record]]:
    """Parse (ID, JSON bytes) pairs into records, and yield them in batches within `BATCH_SIZE` and `BATCH_BYTES`.

    Each record gets its ID as "record_id", by which the dashboard recognises a record that is sent twice.
    """
    batch: list[Record] = []
    size = 0
    for name, content in contents:
        length = len(content) + 100  # Allow for the "record_id" field.
        if batch and (len(batch) == BATCH_SIZE or size + length > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(_parse(name, content))
        size += length
    if batch:
        yield batch
