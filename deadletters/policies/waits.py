"""Say why letters wait, and whether they need a person. Pages and alerts all follow `list_waits`."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from deadletters.core.schedule import is_recovery_enabled
from deadletters.lifecycle import AUTOMATIC_DECISIONS, SET_ASIDE_DECISIONS, Decision
from deadletters.models import RunState
from deadletters.models.groups import UNTIL_UNMUTED
from deadletters.policies import breaker
from queues.db import Row, fetch_all, uuid_array

_SCHEDULED = (Decision.SCHEDULED, Decision.DUE)

_WAITS_SQL = """
SELECT d.dead_letter_id, d.decision, d.waits_until, d.policy_id, l.source_table AS source, l.next_recovery_at,
       (SELECT name FROM deadletters_recovery_policies WHERE id = d.policy_id) AS policy_name,
       r.run_id, r.state AS run_state, r.pause_reason,
       CASE WHEN r.starts_at > %(now)s THEN r.starts_at
            WHEN r.waiting_since IS NOT NULL AND r.next_probe_at > %(now)s THEN r.next_probe_at END AS run_sends_at,
       (l.muted_until > %(now)s
        OR l.muted_until_generation <> '' AND NOT deadletters_has_deployed(l.source_table, l.muted_until_generation)
        OR (SELECT deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                        ARRAY[l.source_table], %(now)s)
              FROM deadletters_group_fingerprints f JOIN deadletters_failure_groups g USING (group_id)
             WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version)) IS TRUE AS is_muted
  FROM deadletters_decide(%(ids)s::uuid[], %(now)s) d
 CROSS JOIN LATERAL (
       SELECT *, deadletters_get_waiting_run(l.dead_letter_id, %(now)s) AS run_id
         FROM wh_dead_letters l WHERE l.dead_letter_id = d.dead_letter_id LIMIT 1) l
  LEFT JOIN LATERAL (SELECT * FROM deadletters_recovery_runs r WHERE r.run_id = l.run_id LIMIT 1) r ON true
"""


class Wait(NamedTuple):
    """Why one letter waits. After a person's own hold, mute or pause, it neither needs a person nor is automatic."""

    letter_id: UUID
    decision: Decision
    until: datetime | None
    needs_person: bool
    is_automatic: bool
    policy_id: int | None
    policy_name: str | None
    run_id: UUID | None


def list_waits(ids: Sequence[UUID], *, now: datetime) -> list[Wait]:
    """Return the decisions of `deadletters_decide`, corrected for runs, the schedule and the circuit breaker.

    Build retries are not predicted. Letters that do not exist are omitted.
    """
    rows = fetch_all(_WAITS_SQL, {"ids": uuid_array(ids), "now": now}) if ids else []
    scheduled = [row for row in rows if _needs_schedule(row)]
    is_enabled = not scheduled or is_recovery_enabled()
    suspensions = {status.source: status.until for status in breaker.get_suspensions(now)} if scheduled else {}
    waits = []
    for row in rows:
        suspended_until = suspensions.get(row.source) or suspensions.get(None)  # Old runs name no source.
        decision, until = _correct_decision(row, is_enabled=is_enabled, suspended_until=suspended_until)
        is_set_aside = _is_set_aside(row, decision)
        ends_by_itself = decision in AUTOMATIC_DECISIONS or (decision is Decision.IN_FLIGHT and _needs_schedule(row))
        waits.append(
            Wait(
                letter_id=row.dead_letter_id,
                decision=decision,
                until=until if until and until < UNTIL_UNMUTED else None,
                needs_person=not ends_by_itself and not is_set_aside,
                is_automatic=ends_by_itself and not is_set_aside,
                policy_id=row.policy_id,
                policy_name=row.policy_name,
                run_id=row.run_id,
            )
        )
    return waits


def _needs_schedule(row: Row) -> bool:
    if row.decision == Decision.IN_FLIGHT:
        return row.next_recovery_at is not None
    return row.run_id is None and row.decision in (*_SCHEDULED, Decision.AWAITS_HANDLER)


def _correct_decision(
    row: Row, *, is_enabled: bool, suspended_until: datetime | None
) -> tuple[Decision, datetime | None]:
    if row.run_state == RunState.PAUSED:
        return Decision.RUN_PAUSED, None
    if row.run_id:
        return Decision.IN_RUN, row.run_sends_at
    if _needs_schedule(row) and not is_enabled and row.decision != Decision.IN_FLIGHT:
        return Decision.SCHEDULE_DISABLED, None
    if row.decision in _SCHEDULED:
        if row.next_recovery_at is None:
            return Decision.UNSCHEDULED, None
        if suspended_until and suspended_until > row.next_recovery_at:
            return Decision.SUSPENDED, suspended_until
    return Decision(row.decision), row.waits_until


def _is_set_aside(row: Row, decision: Decision) -> bool:
    if decision in SET_ASIDE_DECISIONS or (decision is Decision.RUN_PAUSED and not row.pause_reason):
        return True
    # A mute does not stop a recovery that a person has asked for, or that has begun.
    return bool(row.is_muted) and (decision is Decision.AWAITS_BUILD or decision not in AUTOMATIC_DECISIONS)
