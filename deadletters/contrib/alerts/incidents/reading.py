"""Read the current state of an incident's messages from the queues and the dead letters.

A SQL function in `sql/incident_messages.sql` returns one row for each cohort. This module turns each
row into a `Cohort`. It adds the category of the current error, the hold or mute of the error's group, and the reason
why the letters wait. That reason is a `Decision`, such as "a recovery is scheduled" or "held".
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from deadletters.contrib.alerts.incidents.errors import (
    Categorizer,
    QueuedError,
    categorize_unreachable,
    get_letter_facts,
    load_queued_errors,
)
from deadletters.contrib.alerts.incidents.facts import Cohort, IncidentFacts, LaneFacts, Outcome, State
from deadletters.contrib.alerts.incidents.rules import EMERGENCY_SIZE, REPORT_AFTER, leaves_incident
from deadletters.contrib.alerts.models import Incident, IncidentCategory, IncidentMessage
from deadletters.lifecycle.decisions import LetterDecision, decide
from deadletters.models import Decision, RecoveryStatus
from queues.core.sources import INBOX, SOURCES
from queues.db import Row, fetch_all

BATCH_SIZE = 5_000
GRACE_PERIOD = timedelta(minutes=4)
"""How long a letter counts as `State.WAITING` after one of these events:

- An operator has released the letter from a hold, and is probably about to recover it.
- The letter has been sent again without a confirmation, and may yet fail again.
"""

# Returns the group of each fingerprint, and whether it is muted or held for the source. `IS NOT FALSE` also accepts a
# NULL `held_sources`, which stands for all sources.
_GROUPS_SQL = """
SELECT f.fingerprint, g.group_id,
       deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[%(source)s], %(now)s) AS is_muted,
       g.held_at IS NOT NULL AND (%(source)s = ANY (g.held_sources)) IS NOT FALSE AS is_held
  FROM deadletters_group_fingerprints f JOIN deadletters_failure_groups g USING (group_id)
 WHERE f.fingerprint = ANY (%(fingerprints)s)
"""
_OUTCOMES = {
    RecoveryStatus.RECOVERED: Outcome.RECOVERED,
    RecoveryStatus.REDELIVERED: Outcome.UNCONFIRMED,
    RecoveryStatus.PERMANENTLY_FAILED: Outcome.GIVEN_UP,
    None: Outcome.DELETED,  # A deleted letter has no status.
}
_DUE_NOW = (Decision.SCHEDULED, Decision.IN_RUN, Decision.QUEUED, Decision.SENT, Decision.RETRYING)
"""The decisions for which a retry is planned or under way. If its time is unknown, it is reported as due now."""


def read_incident(incident: Incident, lane: LaneFacts, categorizer: Categorizer, now: datetime) -> IncidentFacts:
    """Return the current facts of an incident. Its messages are read in batches, so that no statement takes long."""
    # Each built-in queue has its own SQL function. Other sources have only letters, which any of the functions can
    # read.
    table = incident.source if incident.source in SOURCES else INBOX
    sql = f"SELECT * FROM deadletters_read_incident_{table}(%s, %s, %s, %s, %s, %s, %s, %s)"  # noqa: S608 - a constant
    cohorts: list[Cohort] = []
    finished_row_ids: list[int] = []
    last_row_id = 0
    while rows := fetch_all(
        sql, [incident.rule_id, incident.pk, last_row_id, BATCH_SIZE, now, REPORT_AFTER, EMERGENCY_SIZE, GRACE_PERIOD]
    ):
        cohorts += _build_cohorts(incident, rows, categorizer, now)
        for row in rows:
            finished_row_ids += row.finished_row_ids
        if sum(row.size for row in rows) < BATCH_SIZE:
            break
        last_row_id = max(row.last_row_id for row in rows)
    return IncidentFacts(incident=incident, lane=lane, cohorts=cohorts, finished_row_ids=finished_row_ids)


def _build_cohorts(incident: Incident, rows: Sequence[Row], categorizer: Categorizer, now: datetime) -> list[Cohort]:
    """Return a `Cohort` for each row that the SQL function has returned for one batch of messages."""
    unfinished = [row for row in rows if row.state != State.FINISHED]
    # `sample_ids` has the ID of a cohort's newest message, and then the ID of its oldest.
    letter_ids = {pk for row in unfinished if row.is_letter for pk in row.sample_ids}
    decisions = decide(list(letter_ids), now=now)
    newest_queued_ids = [row.sample_ids[0] for row in unfinished if not row.is_letter]
    errors = load_queued_errors(incident.source, newest_queued_ids)
    fingerprints = [_get_fingerprint(incident, row, errors.get(row.sample_ids[0])) for row in rows]
    groups = _load_groups(set(fingerprints), incident.source, now)

    cohorts = []
    for row, fingerprint in zip(rows, fingerprints, strict=True):
        group = groups.get(fingerprint)
        cohort = Cohort(
            state=State(row.state),
            category=IncidentCategory(incident.category),
            size=row.size,
            failure_times=row.failure_times,
            failing_since=row.failing_since,
            is_letter=row.is_letter,
            is_muted=group is not None and group.is_muted,
            has_own_backoff=row.has_own_backoff and not categorizer.rule.pages_for_every_message,
            blocked_by_stream=dict(zip(row.blocked_streams, row.blocked_counts, strict=True)),
            blocks_perspective=row.blocks_perspective,
            sample_id=row.sample_ids[0],
            group_id=group.group_id if group else None,
            retry_at=row.retry_at,
            delay_cap=row.delay_cap,
            message_type=row.message_type or "",
            builds=row.builds,
        )
        if cohort.state is State.FINISHED:
            cohort = replace(cohort, outcome=_get_outcome(row))
        elif row.is_letter:
            sample_decisions = [decisions[pk] for pk in row.sample_ids if pk in decisions]
            cohort = _categorize_letters(cohort, row, incident, categorizer)
            cohort = _apply_decisions(cohort, sample_decisions, now)
        elif group and group.is_held:
            cohort = replace(cohort, state=State.HELD)
        else:
            cohort = _categorize_queued(cohort, row, errors.get(row.sample_ids[0]), incident, categorizer)
        cohorts.append(cohort)
    return cohorts


def _get_fingerprint(incident: Incident, row: Row, error: QueuedError | None) -> str:
    """Return the fingerprint of a cohort's current error.

    If the cohort's messages no longer exist, return the fingerprint of the incident.
    """
    if error:
        return error.fingerprint.value
    return str(row.fingerprint or incident.fingerprint)


def _load_groups(fingerprints: Collection[str], source: str, now: datetime) -> dict[str, Row]:
    rows = fetch_all(_GROUPS_SQL, {"fingerprints": list(fingerprints), "source": source, "now": now})
    return {row.fingerprint: row for row in rows}


def _get_outcome(row: Row) -> Outcome | None:
    if not row.is_letter:
        return None
    return Outcome.DUPLICATE if row.is_duplicate else _OUTCOMES[row.recovery_status]


def _categorize_letters(cohort: Cohort, row: Row, incident: Incident, categorizer: Categorizer) -> Cohort:
    """Return a cohort of unfinished letters with the fields that depend on their current error.

    If the letters are about to move to another incident, their state becomes `WAITING`.
    """
    facts = get_letter_facts(row)
    category = categorizer.get_category(facts, incident.lane)
    state = cohort.state
    if state is State.FAILING and leaves_incident(incident, category):
        # A row without an incident is a failure that `assignment` has not processed yet.
        unassigned = IncidentMessage.objects.filter(rule=incident.rule_id, incident=None)
        if unassigned.filter(dead_letter_id__in=row.sample_ids).exists():
            state = State.WAITING  # The letters will move to another incident once their new error has a group.
    return replace(
        cohort,
        state=state,
        category=category,
        has_automatic_retries=categorizer.has_automatic_policy(facts),
        has_own_backoff=categorizer.is_broken_endpoint(facts, incident.lane),
    )


def _categorize_queued(
    cohort: Cohort, row: Row, error: QueuedError | None, incident: Incident, categorizer: Categorizer
) -> Cohort:
    """Return a cohort of queued messages with the category of their current error filled in.

    `error` is the last error of the cohort's newest message, or None if that message has just left its queue.
    """
    # A message that has just left its queue has succeeded or become a letter. The next check will tell which.
    if error is None:
        return replace(cohort, state=State.WAITING) if cohort.is_open else cohort
    if incident.category == IncidentCategory.OUTAGE:
        # A failing dependency also causes odd errors, such as unparsable replies, so keep the category. If the error is
        # really a bug, the message is categorized again when it becomes a letter.
        category = IncidentCategory.OUTAGE
    elif row.is_unreachable:
        category = categorize_unreachable(incident.lane)
    else:
        category = categorizer.get_category(error.facts, incident.lane)
    return replace(
        cohort,
        category=category,
        has_automatic_retries=True,
        needs_attention=category is IncidentCategory.ERROR,
        message_type=error.facts.message_type,
    )


def _apply_decisions(cohort: Cohort, decisions: Sequence[LetterDecision], now: datetime) -> Cohort:
    """Return a cohort of unfinished letters, updated with the reason why they wait and the time of their next retry.

    `decisions` has the `LetterDecision` of the cohort's newest and oldest letter, which represent all of its letters.
    """
    if not decisions:
        return cohort
    state = cohort.state
    if all(sample.decision is Decision.HELD for sample in decisions):
        state = State.HELD  # The group may be held before the hold has been copied to its letters.
    elif state is State.FAILING and all(_is_in_run_paused_by_operator(sample) for sample in decisions):
        state = State.WAITING
    # Prefer a sample letter that needs attention. Otherwise, use the oldest.
    decision = next((sample for sample in decisions if sample.needs_attention), decisions[-1])
    retry_at = decision.waits_until
    if retry_at is None and decision.decision in _DUE_NOW:
        retry_at = now
    return replace(cohort, state=state, decision=decision, needs_attention=decision.needs_attention, retry_at=retry_at)


def _is_in_run_paused_by_operator(decision: LetterDecision) -> bool:
    # A run that has paused by itself needs attention, unlike one that an operator has paused.
    return decision.decision is Decision.RUN_PAUSED and not decision.needs_attention
