"""Find the letters that a policy or a group hold applies to, in bounded batches, newest first."""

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
"""Rows scanned per row requested. The conditions are not fully indexed, so the scan needs its own limit."""


class PolicyScope(NamedTuple):
    """The fields of a `RecoveryPolicy` that narrow a scan for its letters. An empty value matches every letter."""

    source: str = ""
    message_type: str = ""
    cause: str = ""
    failure_reason: int | None = None

    @classmethod
    def of(cls, row: RecoveryPolicy | PolicyUpdateJob) -> "PolicyScope":
        if isinstance(row, RecoveryPolicy) and row.mode == PolicyMode.REPEAT:  # It also matches lost workers.
            return cls(row.source, row.message_type)
        return cls(row.source, row.message_type, row.cause or "", row.failure_reason)


@dataclass(frozen=True, kw_only=True)
class LetterBatch:
    """The matches in one part of a scan, possibly none. `cursor` is None if nothing was left to scan."""

    ids: Sequence[UUID]
    cursor: ScanCursor | None


_UNRESOLVED = f"{RecoveryStatus.PENDING}, {RecoveryStatus.RECOVERING}, {RecoveryStatus.HELD}"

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
    """Return the next open letters in a policy's scope."""
    return _scan(_BY_SCOPE_SQL, scope._asdict(), after, limit)


def scan_by_group(group_id: UUID, *, after: ScanCursor | None, limit: int) -> LetterBatch:
    """Return the group's next letters that are neither recovered nor given up."""
    return _scan(_BY_GROUP_SQL, {"group": group_id}, after, limit)


def _scan(sql: str, params: dict[str, Any], after: ScanCursor | None, limit: int) -> LetterBatch:
    cursor_time, cursor_id = after or ("infinity", UUID(int=0))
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
    """Return the letters whose recovery started before their group's hold. Later ones are an operator's choice."""
    group = FailureGroup.objects.filter(pk=group_id, held_at__isnull=False).first()
    if group is None:
        return DeadLetter.objects.none()
    fingerprints = group.fingerprints.filter(
        fingerprint=OuterRef("error_fingerprint"), version=OuterRef("error_fingerprint_version")
    )
    letters = DeadLetter.objects.filter(Exists(fingerprints), recovery_status=RecoveryStatus.RECOVERING)
    letters = letters.exclude(last_recovery_at__gt=group.held_at)
    return letters if group.held_sources is None else letters.filter(source_table__in=group.held_sources)


def find_stale_group_holds(group_id: UUID, limit: int) -> Sequence[UUID]:
    """Return letters that still carry the hold of a group that has been released."""
    if FailureGroup.objects.filter(pk=group_id, operator_disposition=Disposition.HOLD_INDEFINITELY).exists():
        return []
    letters = DeadLetter.objects.filter(held_by_group=group_id)
    return list(letters.order_by("pk").values_list("pk", flat=True)[:limit])


def find_new_in_held_groups(*, within: timedelta, max_groups: int, limit: int) -> Sequence[UUID]:
    """Return recent letters that have not yet inherited the hold of their group."""
    params = {"within": within, "max_groups": max_groups, "limit": limit}
    return [letter_id for (letter_id,) in fetch_all(_NEW_IN_HELD_GROUPS_SQL, params)]
