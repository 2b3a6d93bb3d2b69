"""Divide the letters of a group into episodes.

Each letter covers a period that starts with its failure. For a finished letter, it ends EPISODE_QUIET_SECONDS after
its last failure, or when it was finished if that is later. For an unfinished one, it ends a day after it last failed
or was sent, but not before automation holds it for having waited a day. Periods that overlap form one episode, so the
result does not depend on when or how often it is read.
"""

from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from django.db import OperationalError

from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.conf import MAX_EPISODE_QUIET_SECONDS, conf
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERED, RECOVERING, REDELIVERED
from deadletters.models.alerts import ALERT_MESSAGE_TYPE
from deadletters.models.letters import TYPE_PREFIX
from deadletters.triage.groups.queries.message_types import MAX_TYPE_LENGTH
from queues.db import fetch_all, uuid_array

QUIET_DAY = timedelta(seconds=MAX_EPISODE_QUIET_SECONDS)
MAX_LETTERS = 100_000
"""The newest letters of each fingerprint that are read."""
MAX_EARLIER_LETTERS = 10_000
"""The letters from before `since` that are also read, because they may have been imported or sent after it."""
MIN_LETTERS = 1_000
"""Replaces both limits if the database is too slow for them."""

# A failure counts from its import.
_FAILED_AT = "greatest(l.dead_lettered_at, (l.origin ->> 'imported_at')::timestamptz)"
_ACTIVE_AT = f"greatest({_FAILED_AT}, l.last_recovery_at)"
_LETTERS = f"""
SELECT left(l.message_type, {MAX_TYPE_LENGTH}) AS message_type, l.source_table, l.recovery_status, l.occurrence_count,
       l.dead_lettered_at, l.first_dead_lettered_at, l.due_since, l.muted_until, l.muted_until_generation,
       {_FAILED_AT} AS failed_at, {_ACTIVE_AT} AS active_at,
       greatest(l.recovered_at, l.given_up_at, l.redelivered_at) AS finished_at
  FROM wh_dead_letters l
 WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
   AND (%(source)s = '' OR l.source_table = %(source)s)
   AND (%(prefix)s = '' OR left(l.message_type, {TYPE_PREFIX}) COLLATE "C" LIKE %(pattern)s)
"""  # noqa: S608 - built from constants
_EPISODES_SQL = f"""
WITH periods AS (
    SELECT CASE WHEN l.occurrence_count > 1 AND l.first_dead_lettered_at > %(since)s THEN l.first_dead_lettered_at
                WHEN l.failed_at > %(since)s THEN l.failed_at ELSE l.active_at END AS starts_at,
           CASE WHEN l.recovery_status IN ({OPEN}, {RECOVERING}, {HELD})
                THEN greatest(l.active_at, l.due_since) + %(day)s
                ELSE greatest(l.failed_at + %(quiet)s, l.active_at, l.finished_at) END AS ends_at,
           CASE WHEN l.failed_at > %(since)s THEN l.failed_at END AS failed_at,
           l.active_at, l.recovery_status, l.message_type, l.source_table,
           (deadletters_has_own_mute(l.muted_until, l.muted_until_generation, l.source_table, %(now)s)
            OR deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources, ARRAY[l.source_table],
                                    %(now)s)) IS TRUE AS is_muted
      FROM deadletters_failure_groups g JOIN deadletters_group_fingerprints f USING (group_id)
     CROSS JOIN LATERAL (
           ({_LETTERS} AND l.dead_lettered_at > %(since)s AND l.dead_lettered_at < %(now)s + %(day)s
             ORDER BY l.dead_lettered_at DESC LIMIT %(limit)s)
           UNION ALL
           ({_LETTERS} AND l.dead_lettered_at <= %(since)s ORDER BY l.dead_lettered_at DESC LIMIT %(earlier_limit)s)) l
     WHERE g.group_id = %(group_id)s AND l.active_at > %(since)s AND l.message_type <> %(ignored_type)s
    UNION ALL
    SELECT %(since)s, %(open_until)s::timestamptz, NULL, %(since)s, NULL, NULL, NULL, true
     WHERE %(open_until)s::timestamptz IS NOT NULL
), gaps AS (
    SELECT *, starts_at > max(ends_at) OVER (ORDER BY starts_at ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)
              AS follows_gap
      FROM periods
)
SELECT min(starts_at) AS started_at, max(ends_at) AS ends_at, max(active_at) AS active_at,
       max(failed_at) FILTER (WHERE NOT is_muted) AS failed_at, count(recovery_status) AS letters,
       count(*) FILTER (WHERE recovery_status = {RECOVERED}) AS recovered,
       count(*) FILTER (WHERE recovery_status = {REDELIVERED}) AS redelivered,
       count(*) FILTER (WHERE recovery_status = {GIVEN_UP}) AS given_up,
       coalesce((array_agg(DISTINCT message_type) FILTER (WHERE NOT is_muted))[:200], '{{}}') AS types,
       coalesce(array_agg(DISTINCT source_table) FILTER (WHERE NOT is_muted), '{{}}') AS sources
  FROM (SELECT *, count(*) FILTER (WHERE follows_gap) OVER (ORDER BY starts_at) AS number FROM gaps) numbered
 GROUP BY number ORDER BY number
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class Episode:
    """The letters of a group that failed or were sent without a quiet period in between.

    Attributes:
        ends_at: When the episode has ended, or will end if nothing changes.
        active_at: The last failure or recovery attempt. The next episode consists of what happens after it.
        failed_at: The last failure that is not muted, if there is one.
        types, sources: Those of the letters that are not muted. Not masked.
        is_partial: The episode may have more letters than were read.
    """

    started_at: datetime
    ends_at: datetime
    active_at: datetime
    failed_at: datetime | None
    letters: int
    recovered: int
    redelivered: int
    given_up: int
    types: list[str]
    sources: list[str]
    is_partial: bool

    @property
    def unfinished(self) -> int:
        return self.letters - self.recovered - self.redelivered - self.given_up


def list_episodes(
    group_id: UUID, *, since: datetime, open_until: datetime | None, source: str, prefix: str, now: datetime
) -> list[Episode]:
    """Return the episodes of a group, oldest first. Failed notifications belong to none.

    Args:
        group_id: The group.
        since: Only the letters that have failed or were sent after this time count.
        open_until: The first episode is known to last from `since` to this time, even if its letters are gone.
        source: The stored name of the only source that counts, or "".
        prefix: Only the message types that start with this count.
        now: The time at which mutes are checked.
    """
    params = {
        "group_id": group_id,
        "since": since,
        "open_until": open_until,
        "source": source,
        "prefix": prefix,
        "pattern": prefix.replace("\\", "\\\\").replace("%", r"\%").replace("_", r"\_") + "%",
        "now": now,
        "quiet": timedelta(seconds=conf().episode_quiet_seconds),
        "day": QUIET_DAY,
        "ignored_type": ALERT_MESSAGE_TYPE,
    }
    limit = MAX_LETTERS
    try:
        with statement_timeout(conf().page_timeout_seconds / 2):
            rows = fetch_all(_EPISODES_SQL, {**params, "limit": limit, "earlier_limit": MAX_EARLIER_LETTERS})
    except OperationalError as error:
        if not is_timeout(error):
            raise
        limit = MIN_LETTERS
        rows = fetch_all(_EPISODES_SQL, {**params, "limit": limit, "earlier_limit": limit})
    is_cut = sum(row.letters for row in rows) >= limit  # The oldest letters are the ones that are missing.
    return [Episode(**row._asdict(), is_partial=is_cut and row is rows[0]) for row in rows]


def find_active_letters(letter_ids: list[UUID], since: datetime) -> set[UUID]:
    """Return those of the letters that have failed or were sent after `since`."""
    sql = f"SELECT dead_letter_id FROM wh_dead_letters l WHERE dead_letter_id = ANY (%s::uuid[]) AND {_ACTIVE_AT} > %s"  # noqa: S608
    return {row.dead_letter_id for row in fetch_all(sql, [uuid_array(letter_ids), since])} if letter_ids else set()
