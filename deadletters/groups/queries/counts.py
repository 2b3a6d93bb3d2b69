"""Exact counts of the letters and failures in groups.

A count has two parts: the stored total, and the deltas that the periodic roll-up has not yet added to it. Each function
reads both in one statement, so a concurrent roll-up cannot cause a letter to be missed or counted twice. The views
`deadletters_group_counters` and `deadletters_group_totals` include both parts.

In the SQL, `n` is a number of letters and `occurrence_count` is a number of failures. A letter can fail several times.

Counts of zero are omitted. A `source` argument is a value of `DeadLetter.source_table`, or None for all sources.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple
from uuid import UUID

from deadletters.models import DeadLetter
from queues.db import as_dict, fetch_all, fetch_value

MAX_SPLIT_LETTERS = 2_000


@dataclass
class LetterCounts:
    """The number of letters in a group, by source table and then by recovery status."""

    by_source: dict[str, dict[int, int]] = field(default_factory=dict)

    @property
    def by_status(self) -> dict[int, int]:
        totals = Counter[int]()
        for source_counts in self.by_source.values():
            totals += Counter(source_counts)
        return dict(totals)

    @property
    def sources(self) -> list[str] | None:
        """The sources of the group's letters, for permission checks.

        For a group without letters this is None, which means that a user needs the permission for every source.
        """
        return list(self.by_source) or None

    @property
    def total(self) -> int:
        return sum(self.by_status.values())


class FailureCount(NamedTuple):
    """The number of failures on one build (`generation`), in the hour or minute that starts at `at`."""

    at: datetime
    generation: str
    failures: int


def count_by_group(group_ids: Sequence[UUID]) -> Mapping[UUID, LetterCounts]:
    """Return the letter counts of each group."""
    # The ANY(ARRAY(...)) condition repeats the join. PostgreSQL can use an index of the view's tables for that
    # condition, but not for the join.
    rows = fetch_all(
        """
        WITH fingerprints AS (SELECT * FROM deadletters_group_fingerprints WHERE group_id = ANY (%s))
        SELECT f.group_id, t.source_table, t.recovery_status, sum(t.n)::bigint
          FROM deadletters_group_counters t
          JOIN fingerprints f USING (fingerprint, version)
         WHERE t.fingerprint = ANY (ARRAY(SELECT fingerprint FROM fingerprints))
         GROUP BY 1, 2, 3 HAVING sum(t.n) <> 0 ORDER BY 2, 3
        """,
        [list(group_ids)],
    )
    counts = {group_id: LetterCounts() for group_id in group_ids}
    for group_id, source, status, count in rows:
        counts[group_id].by_source.setdefault(source, {})[status] = count
    return counts


def count_similar_letters(letter: DeadLetter) -> int:
    """Return the number of other letters with the same fingerprint. This works even before their group exists."""
    sql = "SELECT coalesce(sum(n), 0) FROM deadletters_group_totals WHERE fingerprint = %s AND version = %s"
    total = fetch_value(sql, [letter.error_fingerprint or "", letter.error_fingerprint_version or 1])
    return max(int(total) - 1, 0)


def get_hourly_counts(
    group_ids: Sequence[UUID], since: datetime, source: str | None = None
) -> Mapping[UUID, Sequence[FailureCount]]:
    """Return the failures of each group by hour and build, from `since` on, oldest first."""
    # The UNION adds the pending deltas to the stored counts. ANY(ARRAY(...)) allows an index scan, as in
    # `count_by_group`.
    rows = fetch_all(
        """
        WITH fingerprints AS (SELECT * FROM deadletters_group_fingerprints WHERE group_id = ANY (%s))
        SELECT f.group_id, h.hour AS at, h.generation, sum(h.occurrence_count)::bigint AS failures
          FROM (SELECT fingerprint, version, hour, generation, source_table, occurrence_count
                  FROM deadletters_group_hours
                UNION ALL
                SELECT fingerprint, version, date_trunc('hour', minute, 'UTC'), generation, source_table,
                       occurrence_count
                  FROM deadletters_group_deltas) h
          JOIN fingerprints f USING (fingerprint, version)
         WHERE h.fingerprint = ANY (ARRAY(SELECT fingerprint FROM fingerprints)) AND h.hour >= %s
           AND source_table = coalesce(%s, source_table)
         GROUP BY 1, 2, 3 HAVING sum(h.occurrence_count) > 0 ORDER BY 2, 3
        """,
        [list(group_ids), since, source],
    )
    counts: dict[UUID, list[FailureCount]] = {group_id: [] for group_id in group_ids}
    for row in rows:
        counts[row.group_id].append(FailureCount(**as_dict(row, without="group_id")))
    return counts


def get_history(
    *, since: datetime, minutes_since: datetime, group_id: UUID | None = None, source: str | None = None
) -> Sequence[FailureCount]:
    """Return the failures of one group over time, oldest first. Without `group_id`, all groups are combined.

    Failures are counted separately for each build. From `since` until `minutes_since` they are counted by hour, and
    after that by minute. `minutes_since` must be within the last 25 hours, because older counts by minute are deleted.
    """
    hours, minutes = "deadletters_hourly_totals", "deadletters_minute_totals"
    in_group = "true"
    if group_id:
        hours, minutes = "deadletters_group_hours", "deadletters_group_minutes"
        fingerprints = "FROM deadletters_group_fingerprints WHERE group_id = %(group_id)s"
        # The second condition implies the first, but PostgreSQL can use an index only for the first.
        in_group = f"""fingerprint = ANY (ARRAY(SELECT fingerprint {fingerprints}))
                       AND (fingerprint, version) IN (SELECT fingerprint, version {fingerprints})"""
    # The UNION has three parts: the stored counts by hour, the stored counts by minute, and the pending deltas.
    sql = f"""
        SELECT date_part('epoch', at) AS seconds, generation, sum(occurrence_count)::bigint AS failures
          FROM (SELECT hour AS at, generation, source_table, occurrence_count FROM {hours}
                 WHERE {in_group} AND hour >= %(since)s AND hour < %(minutes_since)s
                UNION ALL
                SELECT minute, generation, source_table, occurrence_count FROM {minutes}
                 WHERE {in_group} AND minute >= %(minutes_since)s
                UNION ALL
                SELECT CASE WHEN minute < %(minutes_since)s THEN date_trunc('hour', minute, 'UTC') ELSE minute END,
                       generation, source_table, occurrence_count
                  FROM deadletters_group_deltas WHERE {in_group} AND minute >= %(since)s) t
         WHERE source_table = coalesce(%(source)s, source_table)
         GROUP BY at, generation HAVING sum(occurrence_count) > 0 ORDER BY at, generation
    """  # noqa: S608 - built from constants
    params = {"since": since, "minutes_since": minutes_since, "group_id": group_id, "source": source}
    # Times are selected as seconds: there can be thousands of rows, and a number parses ten times as fast.
    rows = fetch_all(sql, params)
    return [FailureCount(datetime.fromtimestamp(row.seconds, UTC), row.generation, row.failures) for row in rows]


def split_hours(
    history: Sequence[FailureCount], times: Sequence[datetime], *, group_id: UUID | None, source: str | None
) -> Sequence[FailureCount]:
    """Split the hourly counts in `history` at `times`, each of which lies within an hour of UTC.

    The counts do not say when in the hour a failure happened, so this counts up to `MAX_SPLIT_LETTERS` letters from
    each time to the end of its hour. A failure whose letter was deleted, or has failed again, stays in the first part.
    """
    selection = "SELECT generation, source_table FROM wh_dead_letters WHERE"
    fingerprints = ""
    if group_id:
        fingerprints = "JOIN deadletters_group_fingerprints f ON f.group_id = %(group_id)s"
        selection += " error_fingerprint = f.fingerprint AND error_fingerprint_version = f.version AND"
    sql = f"""
        SELECT at, left(l.generation, 200) AS generation, count(*) AS failures
          FROM unnest(%(times)s::timestamptz[]) AS at {fingerprints}
         CROSS JOIN LATERAL (
               {selection} dead_lettered_at >= at
                  AND dead_lettered_at < date_trunc('hour', at, 'UTC') + interval '1 hour'
                ORDER BY dead_lettered_at LIMIT %(limit)s) l
         WHERE l.source_table = coalesce(%(source)s, l.source_table) GROUP BY 1, 2
    """  # noqa: S608 - built from constants
    params = {"times": list(times), "group_id": group_id, "source": source, "limit": MAX_SPLIT_LETTERS}
    failures = Counter({(count.at, count.generation): count.failures for count in history})
    for row in fetch_all(sql, params):
        failures[row.at.astimezone(UTC).replace(minute=0), row.generation] -= row.failures
        failures[row.at, row.generation] += row.failures
    return [FailureCount(at, generation, count) for (at, generation), count in sorted(failures.items()) if count > 0]
