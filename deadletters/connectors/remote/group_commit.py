"""Commit the concurrent uploads of a source in one transaction.

In a large fleet, most uploads have one record, and the transaction costs several times as much as that record. The
thread of a group's first upload commits for the whole group, and the others wait for the result.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from deadletters.connectors.importing.records import ParsedRecord
from deadletters.connectors.remote.admission import SourceBusy

GATHER_SECONDS = 0.2
GATHER_UPLOADS = 8
"""A group stops gathering at this size, because each upload holds a thread."""
MAX_RECORDS = 500
"""A group holds its locks no longer than one full upload would."""
WAIT_SECONDS = 10
"""The longest wait for another thread's commit. It is well below the client's timeout."""


@dataclass
class _Group:
    uploads: list[list[ParsedRecord]] = field(default_factory=list)
    gathered: threading.Event = field(default_factory=threading.Event)
    ended: threading.Event = field(default_factory=threading.Event)
    is_committed: bool = False
    has_error: bool = False


class GroupCommitter:
    """Commits one group at a time. The uploads that arrive meanwhile form the next group."""

    def __init__(self) -> None:
        self.next_group = _Group()
        self._lock = threading.Lock()
        self._turn = threading.Lock()

    def commit(self, records: list[ParsedRecord], store: Callable[[list[ParsedRecord]], None], *, gather: bool) -> None:
        """Return once the records have been committed.

        Args:
            records: The records of one upload.
            store: Commits records in a transaction. It may be given those of other uploads too.
            gather: Whether these records may wait briefly for other uploads.

        Raises:
            SourceBusy: The wait was too long. The records may still be committed, and repeating them is safe.
        """
        with self._lock:
            if sum(map(len, self.next_group.uploads)) + len(records) > MAX_RECORDS:
                self.next_group = _Group()
            group = self.next_group
            is_first = not group.uploads
            group.uploads.append(records)
            if not gather or len(group.uploads) >= GATHER_UPLOADS:
                group.gathered.set()
        if is_first:
            self._commit_group(group, store)
        group.ended.wait(WAIT_SECONDS)
        if group.has_error:
            store(records)  # Only the upload that has caused the error fails again.
        elif not group.is_committed:
            raise SourceBusy

    def _commit_group(self, group: _Group, store: Callable[[list[ParsedRecord]], None]) -> None:
        group.gathered.wait(GATHER_SECONDS)
        has_turn = self._turn.acquire(timeout=WAIT_SECONDS)
        try:
            with self._lock:
                if self.next_group is group:
                    self.next_group = _Group()
            if has_turn:
                store([record for upload in group.uploads for record in upload])
                group.is_committed = True
        except Exception as error:
            if isinstance(error, SourceBusy) or len(group.uploads) == 1:
                raise
            group.has_error = True
        finally:
            group.ended.set()
            if has_turn:
                self._turn.release()
