"""Read the letters of beat entries. The letter list has the same letters under the filter `schedule`."""

import json
from collections.abc import Collection
from typing import NamedTuple
from uuid import UUID

from deadletters.letters.queries.rows import get_summaries
from deadletters.models import RecoveryStatus, Schedule
from deadletters.models.letters import SCHEDULED_RUNS_SQL
from queues.db import fetch_all

COUNT_CAP = 1_000

# `OFFSET 0` keeps PostgreSQL from reading all open letters through the index on their status.
_OPEN_SQL = f"""
SELECT entry.id, count(*) AS letter_count,
       (array_agg(l.dead_letter_id ORDER BY l.dead_lettered_at DESC))[1] AS newest_id
  FROM jsonb_to_recordset(%s) AS entry(id bigint, pattern jsonb), LATERAL (
       SELECT dead_letter_id, dead_lettered_at
         FROM (SELECT * FROM wh_dead_letters WHERE {SCHEDULED_RUNS_SQL} @> entry.pattern OFFSET 0) letters
        WHERE recovery_status = {RecoveryStatus.PENDING} ORDER BY dead_lettered_at DESC LIMIT {COUNT_CAP + 1}) l
 GROUP BY entry.id
"""  # noqa: S608 - built from constants


class OpenLetters(NamedTuple):
    """The open letters of an entry. A `letter_count` above `COUNT_CAP` stands for any higher number."""

    letter_count: int
    newest_id: UUID


def find_open_letters(schedules: Collection[Schedule]) -> dict[int, OpenLetters]:
    """Return the open letters of the entries that have some, by the entry's ID, in at most one query."""
    entries = [{"id": each.pk, "pattern": pattern} for each in schedules if each.pk for pattern in each.list_patterns()]
    rows = fetch_all(_OPEN_SQL, [json.dumps(entries)]) if entries else []
    return {row.id: OpenLetters(row.letter_count, row.newest_id) for row in rows}


class LastError(NamedTuple):
    """The masked error of an entry's last failure. `letter_id` is None if it has no letter, or that was purged."""

    text: str
    letter_id: UUID | None


def load_errors(schedules: Collection[Schedule]) -> dict[int, LastError]:
    """Return the error of each entry that has failed, by the entry's ID, in a fixed number of queries."""
    failed = [each for each in schedules if each.failed_at]
    letters = get_summaries(each.failure_letter_id for each in failed if each.failure_letter_id)
    errors = {}
    for each in failed:
        if each.failure_letter_id and (letter := letters.get(each.failure_letter_id)):
            errors[each.pk] = LastError(letter.error_line or "", letter.pk)
        else:
            errors[each.pk] = LastError(each.failure_error, None)
    return errors
