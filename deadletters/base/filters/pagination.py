"""Keyset pagination.

A cursor holds the sort key of the last row of a page. `str(cursor)` is the value of the `after` URL parameter, and
`parse()` reads it back or raises ValidationError.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Self
from uuid import UUID

from django.core.exceptions import ValidationError
from django.utils.translation import gettext as _

_TIME_FORMAT = "%Y%m%dT%H%M%S.%f"


@dataclass(frozen=True, kw_only=True)
class Cursor:
    """Position in a list that is ordered by time, then UUID."""

    at: datetime
    id: UUID

    def __str__(self) -> str:
        return f"{self.at.astimezone(UTC):{_TIME_FORMAT}}_{self.id.hex}"

    @classmethod
    def parse(cls, text: str) -> Self:
        with _split_cursor(text) as (timestamp, row_id):
            return cls(at=_parse_timestamp(timestamp), id=UUID(row_id))


@dataclass(frozen=True, kw_only=True)
class CountCursor:
    """Position in a list that is ordered by a count, then UUID."""

    count: int
    id: UUID

    def __str__(self) -> str:
        return f"{self.count}_{self.id.hex}"

    @classmethod
    def parse(cls, text: str) -> Self:
        with _split_cursor(text) as (count, row_id):
            return cls(count=_parse_integer(count, minimum=0), id=UUID(row_id))


@dataclass(frozen=True, kw_only=True)
class NumberedCursor:
    """Position in a list that is ordered by time, then sequence number."""

    at: datetime
    position: int

    def __str__(self) -> str:
        return f"{self.at.astimezone(UTC):{_TIME_FORMAT}}_{self.position}"

    @classmethod
    def parse(cls, text: str) -> Self:
        with _split_cursor(text) as (timestamp, position):
            return cls(at=_parse_timestamp(timestamp), position=_parse_integer(position))


@dataclass(frozen=True, kw_only=True)
class StreamCursor:
    """Position in a list of streams, ordered by the number of waiting messages, then queue name, then stream ID."""

    waiting: int
    queue: str
    id: UUID

    def __str__(self) -> str:
        return f"{self.waiting}_{self.id.hex}_{self.queue}"

    @classmethod
    def parse(cls, text: str) -> Self:
        with _split_cursor(text) as (waiting, key), _split_cursor(key) as (stream_id, queue):
            return cls(waiting=_parse_integer(waiting, minimum=0), queue=queue, id=UUID(stream_id))


@dataclass(frozen=True, kw_only=True)
class ItemCursor:
    """Position in the list of a recovery run's letters, which is ordered by `rank`, then `position`.

    Attributes:
        position: The letter's position in the run.
        rank: The sort order of the letter's state, if the list shows failures first. Otherwise 0 for every letter.
    """

    position: int
    rank: int = 0

    def __str__(self) -> str:
        return f"{self.rank}_{self.position}"

    @classmethod
    def parse(cls, text: str) -> Self:
        with _split_cursor(text) as (rank, position):
            return cls(rank=_parse_integer(rank, minimum=0, maximum=9), position=_parse_integer(position))


AnyCursor = Cursor | CountCursor | NumberedCursor | StreamCursor | ItemCursor


@dataclass(frozen=True, kw_only=True)
class CursorPage[Row]:
    """One page of a list.

    Attributes:
        rows: The rows, in display order.
        next: Cursor for the next page, or None on the last page.
        total: Number of matching rows on all pages, or None if they were not counted.
        is_capped: Counting stopped at a limit, so `total` is a lower bound.
        truncated: The query scanned only part of the table, so it may have missed matching rows.
        scan_limit: The maximum number of rows that the query scans, for telling the user why it was truncated.
        is_indexing: The query used a search index that is not yet up to date, so it may have missed matching rows.
    """

    rows: Sequence[Row]
    next: AnyCursor | None = None
    total: int | None = None
    is_capped: bool = False
    truncated: bool = False
    scan_limit: int | None = None
    is_indexing: bool = False


@contextmanager
def _split_cursor(text: str) -> Iterator[tuple[str, str]]:
    """Yield the two parts of a cursor, and convert a ValueError in the block to a ValidationError."""
    try:
        first, second = text.split("_", 1)
        yield first, second
    except ValueError as exc:
        raise ValidationError(_("The cursor is invalid. Start from the first page."), code="invalid_cursor") from exc


def _parse_timestamp(text: str) -> datetime:
    return datetime.strptime(text, _TIME_FORMAT).replace(tzinfo=UTC)


def _parse_integer(text: str, *, minimum: int = 1 - 2**63, maximum: int = 2**63 - 1) -> int:
    """Parse ASCII digits. The default range fits PostgreSQL's bigint."""
    if not re.fullmatch(r"-?[0-9]{1,19}", text) or not minimum <= int(text) <= maximum:
        raise ValueError(text)
    return int(text)
