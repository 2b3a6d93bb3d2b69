"""Count the unfinished letters of groups by who acts next; see `unfinished.sql`. For the reasons, see `waits`."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.models import DecisionKind
from queues.db import Row, fetch_all, fetch_value, uuid_array


class Share(NamedTuple):
    """The letters of a group that need attention, those that automation has, or those that are set aside.

    Attributes:
        is_overdue: Automation has some of them, but has taken so long that they need attention.
        run_id: A run in which some of them wait.
    """

    kind: DecisionKind
    letters: int
    open_letters: int
    sources: list[str]
    is_overdue: bool
    run_id: UUID | None


def read_share(row: Row) -> Share:
    """Convert a row of `deadletters_count_unfinished`."""
    sources = sorted(set(row.sources))
    return Share(DecisionKind(row.kind), row.letters, row.open_letters, sources, row.is_overdue, row.run_id)


def count_shares(group_ids: Sequence[UUID], *, source: str | None, now: datetime) -> dict[UUID, list[Share]]:
    """Return the shares of each group, beginning with the one that needs attention."""
    sql = "SELECT * FROM deadletters_count_unfinished(%s::uuid[], %s, %s, %s) ORDER BY kind <> 'needs_person', kind"
    shares: dict[UUID, list[Share]] = {group_id: [] for group_id in group_ids}
    for row in fetch_all(sql, [uuid_array(group_ids), source or "", now, is_recovery_enabled()]):
        shares[row.group_id].append(read_share(row))
    return shares


def is_overdue(group_id: UUID, *, source: str | None, now: datetime) -> bool:
    """Return True if a group needs attention even for the letters that automation has."""
    sql = """
        SELECT count(*) FROM deadletters_list_overdue_groups(%s)
         WHERE group_id = %s AND source IN ('', coalesce(%s, source))
    """
    return bool(fetch_value(sql, [now, group_id, source]))
