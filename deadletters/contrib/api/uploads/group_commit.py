"""Commit several concurrent uploads from one remote source in a single transaction (group commit).

An upload is a worker's HTTP request with records, such as failures. With many workers, most uploads have one record,
and a transaction costs several times as much as storing that record. Concurrent uploads are therefore collected in a
group. The thread of the first upload commits the whole group, while the other threads wait for the result.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from deadletters.connectors.importing.records import ParsedRecord
from deadletters.contrib.api.uploads.admission import SourceBusy

GATHER_SECONDS = 0.2
"""How long the first upload of a group waits for others to join."""
GATHER_UPLOADS = 8
"""A group with this many uploads stops waiting for more, because each upload blocks a web thread."""
MAX_RECORDS = 500
"""The maximum number of records in a group, so that it holds its locks no longer than one full upload would."""
WAIT_SECONDS = 10
"""The longest wait for another thread's commit. It is well below the client's timeout."""


@dataclass
class _Group:
    """The uploads that are committed in one transaction.

    Attributes:
        uploads: The records of each upload.
        gathered: Set when the group should stop waiting for more uploads.
        ended: Set when the attempt to commit is over, whether or not it succeeded.
        has_error: True if the shared transaction failed. Each upload must then be stored separately.
    """

    uploads: list[list[ParsedRecord]] = field(default_factory=list)
    gathered: threading.Event = field(default_factory=threading.Event)
    ended: threading.Event = field(default_factory=threading.Event)
    is_committed: bool = False
    has_error: bool = False


class GroupCommitter:
    """Combines the concurrent uploads of one source into groups, and commits each group in one transaction.

    Only one group is committed at a time. The uploads that arrive meanwhile form the next group.
    """

    def __init__(self) -> None:
        self.next_group = _Group()
        self._lock = threading.Lock()  # Protects `next_group`.
        self._commit_lock = threading.Lock()  # Held while a group is being committed.

    def commit(self, records: list[ParsedRecord], store: Callable[[list[ParsedRecord]], None], *, gather: bool) -> None:
        """Commit the records of one upload together with any concurrent uploads, and block until that is done.

        Args:
            records: The records of one upload.
            store: A function that commits records in a transaction. It may receive other uploads' records too.
            gather: Whether these records may wait briefly for other uploads.

        Raises:
            SourceBusy: The wait was too long. The records may still be committed, and sending them again is safe.
        """
        with self._lock:
            # If these records do not fit, start a new group. The full group's first thread still commits that group.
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
            store(records)  # Retry alone, so that only the upload that caused the error fails.
        elif not group.is_committed:
            raise SourceBusy

    def _commit_group(self, group: _Group, store: Callable[[list[ParsedRecord]], None]) -> None:
        """Wait for more uploads and for the previous group's commit, then store the group and wake its threads."""
        group.gathered.wait(GATHER_SECONDS)
        has_commit_lock = self._commit_lock.acquire(timeout=WAIT_SECONDS)
        try:
            with self._lock:
                if self.next_group is group:
                    self.next_group = _Group()
            if has_commit_lock:
                store([record for upload in group.uploads for record in upload])
                group.is_committed = True
        except Exception as error:
            # Storing each upload separately would not help if the source is busy, or if there is only one upload.
            if isinstance(error, SourceBusy) or len(group.uploads) == 1:
                raise
            group.has_error = True
        finally:
            group.ended.set()
            if has_commit_lock:
                self._commit_lock.release()
