"""Say why letters wait, and whether they need a person. Pages and alerts all follow `list_waits`."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from deadletters.lifecycle.policies import breaker
from deadletters.lifecycle.rules import AUTOMATIC_DECISIONS, SET_ASIDE_DECISIONS, Decision
from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.models import RunState
from deadletters.models.groups import UNTIL_UNMUTED
from queues.db import Row, fetch_all, uuid_array

MAX_DEPLOY_WAIT = timedelta(days=1)
"""A wait for a handler or a fix needs a person after this time. A later deploy still retries the letter."""

_SCHEDULED = (Decision.SCHEDULED, Decision.DUE)

_WAITS_SQL = """
SELECT d.dead_letter_id, d.decision, d.waits_until, d.policy_id, l.source_table AS source, l.next_recovery_at,
       (SELECT name FROM deadletters_recovery_policies WHERE id = d.policy_id) AS policy_name,
       l.dead_lettered_at, CASE g.state WHEN 'fixed' THEN g.state_at END AS fixed_at,
       r.run_id, r.state AS run_state, r.pause_reason,
       r.kind = 'schedule' AND r.waiting_since IS NOT NULL AS is_policy_probing,
       CASE WHEN r.starts_at > %(now)s THEN r.starts_at
            WHEN r.waiting_since IS NOT NULL AND r.next_probe_at > %(now)s
                THEN greatest(r.next_probe_at, deadletters_get_next_repeat_at(l.repeat_count, l.last_recovery_at))
       END AS run_sends_at,
       (l.muted_until > %(now)s
        OR l.muted_until_generation <> '' AND NOT deadletters_has_deployed(l.source_table, l.muted_until_generation)
        OR deadletters_is_muted(g.muted_until, g.muted_until_generation, g.muted_sources,
                                ARRAY[l.source_table], %(now)s)) IS TRUE AS is_muted,
       g.state = 'fixed' AND d.decision IN ('manual', 'exhausted', 'no_retries_left')
           AND deadletters_awaits_fix(l.dead_letter_id, g.fixed_in_generation, %(now)s) AS awaits_fix
  FROM deadletters_decide(%(ids)s::uuid[], %(now)s) d
 CROSS JOIN LATERAL (
       -- Without an active run, the searches for the letter's run are skipped.
       SELECT *, CASE WHEN d.decision = 'in_run' OR EXISTS (
                      SELECT FROM deadletters_recovery_runs WHERE state IN ('running', 'paused')) THEN coalesce(
                 deadletters_get_waiting_run(l.dead_letter_id, %(now)s),
                 -- A run that waits for its canary takes a failed letter back only with its next step.
                 (SELECT run_id FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                   WHERE i.item_id = l.current_item_id
                     AND (d.decision = 'in_run' OR d.decision = 'manual' AND i.state = 'failed_again'
                          AND r.kind = 'manual' AND r.state = 'running' AND r.waiting_since IS NOT NULL))) END AS run_id
         FROM wh_dead_letters l WHERE l.dead_letter_id = d.dead_letter_id LIMIT 1) l
  LEFT JOIN LATERAL (
       SELECT g.* FROM deadletters_group_fingerprints f JOIN deadletters_failure_groups g USING (group_id)
        WHERE f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version LIMIT 1) g ON true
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
    """Return the decisions of `deadletters_decide`, corrected for runs, fixes, the schedule and the circuit breaker.

    Letters that do not exist are omitted.
    """
    rows = fetch_all(_WAITS_SQL, {"ids": uuid_array(ids), "now": now}) if ids else []
    is_enabled = not any(_needs_schedule(row) or row.awaits_fix for row in rows) or is_recovery_enabled()
    has_scheduled = any(row.run_id is None and row.decision in _SCHEDULED for row in rows)
    suspensions = {status.source: status.until for status in breaker.get_suspensions(now)} if has_scheduled else {}
    waits = []
    for row in rows:
        suspended_until = suspensions.get(row.source) or suspensions.get(None)  # Old runs name no source.
        decision, until = _correct_decision(row, is_enabled=is_enabled, suspended_until=suspended_until)
        is_set_aside = _is_set_aside(row, decision)
        ends_by_itself = _ends_by_itself(row, decision, now)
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
    if row.run_id:
        return bool(row.is_policy_probing)
    if row.decision == Decision.IN_FLIGHT:
        return row.next_recovery_at is not None
    if row.decision == Decision.AWAITS_BUILD:
        return not row.is_muted
    return row.decision in (*_SCHEDULED, Decision.AWAITS_HANDLER)


def _correct_decision(
    row: Row, *, is_enabled: bool, suspended_until: datetime | None
) -> tuple[Decision, datetime | None]:
    if row.run_state == RunState.PAUSED:
        return Decision.RUN_PAUSED, None
    if row.run_id and (is_enabled or not row.is_policy_probing):
        return Decision.IN_RUN, row.run_sends_at
    if row.awaits_fix and is_enabled and not row.is_muted:
        return Decision.AWAITS_BUILD, None
    if _needs_schedule(row) and not is_enabled and row.decision != Decision.IN_FLIGHT:
        return Decision.SCHEDULE_DISABLED, None
    if row.decision in _SCHEDULED:
        if row.next_recovery_at is None:
            return Decision.UNSCHEDULED, None
        if suspended_until and suspended_until > row.next_recovery_at:
            return Decision.SUSPENDED, suspended_until
    return Decision(row.decision), row.waits_until


def _ends_by_itself(row: Row, decision: Decision, now: datetime) -> bool:
    if decision is Decision.IN_FLIGHT:
        return _needs_schedule(row)
    if decision is Decision.AWAITS_HANDLER:
        return bool(now - row.dead_lettered_at < MAX_DEPLOY_WAIT)
    if decision is Decision.AWAITS_BUILD and row.fixed_at:
        return bool(now - row.fixed_at < MAX_DEPLOY_WAIT)
    return decision in AUTOMATIC_DECISIONS


def _is_set_aside(row: Row, decision: Decision) -> bool:
    if decision in SET_ASIDE_DECISIONS or (decision is Decision.RUN_PAUSED and not row.pause_reason):
        return True
    # A mute does not stop a recovery that a person has asked for, or that has begun.
    return bool(row.is_muted) and (decision is Decision.AWAITS_BUILD or decision not in AUTOMATIC_DECISIONS)
