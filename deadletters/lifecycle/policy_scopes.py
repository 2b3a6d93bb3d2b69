"""Find the letters that a change to a policy or to a group's hold may affect.

There can be very many, so the `scan_*` functions return them in batches, newest first, using keyset pagination. Their
queries return every row that they read, with a column `is_match`, instead of filtering in the WHERE clause. This limits
the work for each batch, and lets the cursor advance even if no row matches.

When an operator holds a group, the hold is copied to each letter's `operator_disposition`, and the letter's
`held_by_group` records the group's ID.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Exists, OuterRef

from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    PolicyMode,
    PolicyUpdateJob,
    RecoveryPolicy,
    RecoveryStatus,
)
from deadletters.models.letters import DeadLetterQuerySet
from queues.db import fetch_all

ScanCursor = tuple[datetime, UUID]
"""The `dead_lettered_at` and id of the last letter scanned."""

SCAN_FACTOR = 10
"""A batch reads at most this many rows for each letter requested, because not all conditions are indexed."""


class PolicyScope(NamedTuple):
    """The fields of a `RecoveryPolicy` that are used to find the letters which the policy may match.

    An empty value matches every letter.
    """

    source: str = ""
    message_type: str = ""
    cause: str = ""
    failure_reason: int | None = None

    @classmethod
    def of(cls, row: RecoveryPolicy | PolicyUpdateJob) -> PolicyScope:
        """Return the scope of a policy, or the scope that is stored in an update job."""
        if isinstance(row, RecoveryPolicy) and row.mode == PolicyMode.REPEAT:
            # A `REPEAT` policy also matches tasks whose worker crashed, although these have no error that the policy
            # could select. So search by source and message type alone.
            return cls(row.source, row.message_type)
        return cls(row.source, row.message_type, row.cause or "", row.failure_reason)


@dataclass(frozen=True, kw_only=True)
class LetterBatch:
    """One batch of a scan for letters.

    Attributes:
        ids: The IDs of the matching letters. This can be empty even though the scan has not finished.
        cursor: The position after which the next batch starts, or None if nothing was left to scan.
    """

    ids: Sequence[UUID]
    cursor: ScanCursor | None


_UNRESOLVED = f"{RecoveryStatus.PENDING}, {RecoveryStatus.RECOVERING}, {RecoveryStatus.HELD}"

# Scans the open (`PENDING`) letters. In `is_match`:
# - The scope's cause is compared with two values: the stored `cause`, and the cause that policies see
#   (`deadletters_get_cause`). The two differ if, for example, the letter's source has reported the failure as terminal.
# - A letter with linked tasks (such as the next steps of a Celery chain) matches any message type, because its recovery
#   also depends on the policies of those tasks.
_BY_SCOPE_SQL = f"""
SELECT dead_lettered_at, dead_letter_id,
       (%(cause)s = '' OR %(cause)s IN (cause, deadletters_get_cause(cause, failure_reason, source_reason)))
       AND deadletters_matches_source(source_table, %(source)s)
       AND (deadletters_matches_type(message_type, %(message_type)s) OR origin ? 'linked_tasks') AS is_match
  FROM wh_dead_letters
 WHERE recovery_status = {RecoveryStatus.PENDING}
   AND (%(failure_reason)s::integer IS NULL OR failure_reason = %(failure_reason)s)
   AND (dead_lettered_at, dead_letter_id) < (%(cursor_time)s::timestamptz, %(cursor_id)s)
 ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(scan_limit)s
"""  # noqa: S608 - built from constants

# Scans a group. Reads the newest letters of each of its fingerprints from the index, then merges the results.
_BY_GROUP_SQL = f"""
SELECT l.* FROM deadletters_group_fingerprints f
 CROSS JOIN LATERAL (
       SELECT dead_lettered_at, dead_letter_id, recovery_status IN ({_UNRESOLVED}) AS is_match
         FROM wh_dead_letters
        WHERE error_fingerprint = f.fingerprint AND error_fingerprint_version = f.version
          AND (dead_lettered_at, dead_letter_id) < (%(cursor_time)s::timestamptz, %(cursor_id)s)
        ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(scan_limit)s) l
 WHERE f.group_id = %(group)s
 ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT %(scan_limit)s
"""  # noqa: S608 - built from constants

# Finds the recent letters that have not yet inherited their group's hold. Such a letter has no `operator_disposition`,
# although `holding_group` says that a group's hold covers it. `g` lists the held groups that have failed recently.
_NEW_IN_HELD_GROUPS_SQL = f"""
SELECT l.dead_letter_id
  FROM (SELECT group_id FROM deadletters_failure_groups
         WHERE operator_disposition = {Disposition.HOLD_INDEFINITELY} AND last_seen_at > clock_timestamp() - %(within)s
         ORDER BY last_seen_at DESC LIMIT %(max_groups)s) g
  JOIN deadletters_group_fingerprints f ON f.group_id = g.group_id
 CROSS JOIN LATERAL (
       SELECT l.dead_letter_id FROM wh_dead_letters l
        WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version
          AND l.dead_lettered_at > clock_timestamp() - %(within)s
          AND l.operator_disposition = {Disposition.NONE} AND l.recovery_status IN ({_UNRESOLVED})
          AND (SELECT holding_group FROM deadletters_get_restriction(l.dead_letter_id, now())) IS NOT NULL
        ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT %(limit)s) l
 LIMIT %(limit)s
"""  # noqa: S608 - built from constants


def scan_by_scope(scope: PolicyScope, *, after: ScanCursor | None, limit: int) -> LetterBatch:
    """Return the next batch of up to `limit` open letters in `scope`. Pass `after=None` for the first batch."""
    return _scan(_BY_SCOPE_SQL, scope._asdict(), after, limit)


def scan_by_group(group_id: UUID, *, after: ScanCursor | None, limit: int) -> LetterBatch:
    """Return the next batch of up to `limit` letters of a group that are open, recovering or held."""
    return _scan(_BY_GROUP_SQL, {"group": group_id}, after, limit)


def _scan(sql: str, params: dict[str, Any], after: ScanCursor | None, limit: int) -> LetterBatch:
    """Run a scan query from the cursor `after`, and return up to `limit` matching letters with the new cursor."""
    cursor_time, cursor_id = after or ("infinity", UUID(int=0))  # "infinity" starts at the newest letter.
    rows = fetch_all(
        sql, {**params, "cursor_time": cursor_time, "cursor_id": cursor_id, "scan_limit": limit * SCAN_FACTOR}
    )
    ids: list[UUID] = []
    cursor: ScanCursor | None = None
    for dead_lettered_at, letter_id, is_match in rows:
        cursor = (dead_lettered_at, letter_id)
        if is_match:
            ids.append(letter_id)
        if len(ids) == limit:
            break
    return LetterBatch(ids=ids, cursor=cursor)


def select_held_recoveries(group_id: UUID) -> DeadLetterQuerySet:
    """Return the recovering letters of a held group whose recoveries the hold should cancel.

    These are the recoveries that started before the hold. A recovery that started later is left to run, because an
    operator must have started it deliberately, despite the hold.
    """
    group = FailureGroup.objects.filter(pk=group_id, held_at__isnull=False).first()
    if group is None:
        return DeadLetter.objects.none()
    fingerprints = group.fingerprints.filter(
        fingerprint=OuterRef("error_fingerprint"), version=OuterRef("error_fingerprint_version")
    )
    letters = DeadLetter.objects.filter(Exists(fingerprints), recovery_status=RecoveryStatus.RECOVERING)
    letters = letters.exclude(last_recovery_at__gt=group.held_at)
    # A hold can be limited to the letters of some sources. None means that it covers all sources.
    return letters if group.held_sources is None else letters.filter(source_table__in=group.held_sources)


def find_stale_group_holds(group_id: UUID, limit: int) -> Sequence[UUID]:
    """Return letters that still carry the hold of a group that has been released."""
    if FailureGroup.objects.filter(pk=group_id, operator_disposition=Disposition.HOLD_INDEFINITELY).exists():
        return []
    letters = DeadLetter.objects.filter(held_by_group=group_id)
    return list(letters.order_by("pk").values_list("pk", flat=True)[:limit])


def find_new_in_held_groups(*, within: timedelta, max_groups: int, limit: int) -> Sequence[UUID]:
    """Return up to `limit` IDs of recent letters that have not yet inherited the hold of their group.

    Only the letters that arrived during the last `within` are searched, in at most `max_groups` held groups.
    """
    params = {"within": within, "max_groups": max_groups, "limit": limit}
    return [letter_id for (letter_id,) in fetch_all(_NEW_IN_HELD_GROUPS_SQL, params)]
