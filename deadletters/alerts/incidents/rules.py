"""Decide which incidents are firing, and which are emergencies. Every function is pure.

`docs/how-to/alerts.md` describes these rules for operators.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from deadletters.alerts.incidents.facts import Cohort, IncidentFacts, LaneFacts, Outcome, State
from deadletters.models.alerts import Alert, AlertRule, Emergency, Incident, IncidentCategory, IncidentScope, Severity

LASTING = timedelta(minutes=5)
"""How long a queued message must have been failing, or waiting for a worker, before it is reported."""
WINDOW = timedelta(hours=1)
"""Failures count towards the same emergency if they began within this time of each other."""
MANY = 100
"""The number of `Terminal` letters, or of messages in a blocked stream, that makes an emergency."""
JOIN_PAGE_WITHIN = timedelta(minutes=5)
DAY = timedelta(days=1)
FLAPPING_RECURRENCES = 2
"""After this many recurrences without a quiet period, an incident that clears by itself stays open until it has one."""


@dataclass(frozen=True, kw_only=True)
class Context:
    """The inputs that all incidents of a check share. `quiet_period` is INCIDENT_QUIET_SECONDS."""

    rule: AlertRule
    now: datetime
    quiet_period: timedelta


class Verdict(NamedTuple):
    """The state that an incident should have. `emergency` is set exactly if the severity is EMERGENCY."""

    severity: Severity
    emergency: Emergency | None = None


def decide(all_facts: Sequence[IncidentFacts], context: Context) -> dict[UUID, Verdict]:
    """Return the verdict for each incident, by its ID."""
    verdicts = {}
    candidates_by_lane = defaultdict(list)
    for facts in all_facts:
        incident = facts.incident
        if not is_in_scope(incident, context.rule):
            verdicts[incident.pk] = Verdict(Severity.NONE)
        elif incident.emergency and _is_unresolved(facts):
            verdicts[incident.pk] = Verdict(Severity.EMERGENCY, Emergency(incident.emergency))
        else:
            verdicts[incident.pk] = Verdict(_get_severity(facts, context))
            if not facts.lane.is_paused:
                candidates_by_lane[incident.source, incident.lane].append(facts)

    for candidates in candidates_by_lane.values():
        for incident_id, emergency in _find_emergencies(candidates, context).items():
            verdicts[incident_id] = Verdict(Severity.EMERGENCY, emergency)
    return verdicts


def is_in_scope(incident: Incident, rule: AlertRule) -> bool:
    return rule.scope != IncidentScope.NEW or incident.is_new_error or incident.is_regression


def _is_unresolved(facts: IncidentFacts) -> bool:
    """Return True if an emergency still has work, whether or not it would become an emergency now."""
    if facts.incident.category == IncidentCategory.NOT_DRAINED:
        return facts.lane.has_due_work and not facts.lane.has_succeeded_since(facts.incident.started_at)
    return bool(facts.open_cohorts)


def _find_emergencies(candidates: Sequence[IncidentFacts], context: Context) -> dict[UUID, Emergency]:
    """Return the new emergencies among the incidents of one lane."""
    threshold = context.rule.emergency_threshold
    with_errors = _find_clusters(candidates, IncidentCategory.ERROR, threshold, context.now)
    with_terminal_letters = _find_clusters(candidates, IncidentCategory.TERMINAL, MANY, context.now)
    emergencies = {}
    for facts in candidates:
        incident = facts.incident
        failing = [cohort for cohort in facts.cohorts if _list_lasting_failures(cohort, facts.lane, context.now)]
        if incident.category == IncidentCategory.NOT_DRAINED and facts.lane.is_overdue:
            emergencies[incident.pk] = Emergency.NOT_DRAINED
        elif incident.pk in with_errors:
            emergencies[incident.pk] = Emergency.ERRORS
        elif incident.pk in with_terminal_letters:
            emergencies[incident.pk] = Emergency.TERMINAL_LETTERS
        elif _is_long_outage(failing, facts.lane, context):
            emergencies[incident.pk] = Emergency.OUTAGE
        elif any(_blocks_many(cohort) for cohort in failing):
            emergencies[incident.pk] = Emergency.BLOCKED
    return emergencies


def _list_lasting_failures(cohort: Cohort, lane: LaneFacts, now: datetime) -> Sequence[datetime]:
    """Return when each message began to fail, if it is a dead letter or has been failing for LASTING."""
    if not cohort.is_open or cohort.state is State.WAITING:
        return []
    if cohort.is_letter:
        return cohort.failure_times
    if lane.is_paused:
        return []
    times = [time for time in cohort.failure_times if time <= now - LASTING]
    if cohort.state is State.FAILING:
        return times
    # A retry can wait behind a backlog, or for a worker, so one old failure alone does not show that the error lasts.
    # It does last if the lane's other messages have kept failing, and none has succeeded.
    if lane.last_retry_at is None:
        return []
    return [time for time in times if time <= lane.last_retry_at - LASTING and lane.has_only_failed_since(time)]


def _find_clusters(
    candidates: Sequence[IncidentFacts], category: IncidentCategory, size: int, now: datetime
) -> set[UUID]:
    """Return the incidents of a lane that contribute to `size` related failures of one category.

    The failures need not have the same error, because one bug can raise several.
    """
    failures = []
    for facts in candidates:
        if not facts.incident.has_new_failures and size > 1:
            continue  # These letters are old, and have only been retried at the same time.
        for cohort in facts.cohorts:
            if cohort.category is category:
                failures += [(time, facts.incident.pk) for time in _list_lasting_failures(cohort, facts.lane, now)]
    failures.sort()
    times = [time for time, _incident_id in failures]
    incident_ids = [incident_id for _time, incident_id in failures]

    lane = candidates[0].lane
    clustered = set()
    for first in range(len(failures) - size + 1):
        last = first + size - 1
        # A type that has one message every few hours can be broken too.
        is_broken = category is IncidentCategory.ERROR and lane.has_only_failed_since(times[first])
        if times[last] - times[first] <= WINDOW or (is_broken and _can_trust_counts(times[last], now)):
            clustered.update(incident_ids[first : last + 1])
    return clustered


def _can_trust_counts(since: datetime, now: datetime) -> bool:
    """Return False for an old time. The counts of successes expire, which must not make old letters page."""
    return since > now - DAY


def _is_long_outage(failing: Sequence[Cohort], lane: LaneFacts, context: Context) -> bool:
    """Return True if an outage has not cleared within the rule's time."""
    rule = context.rule
    cohorts = [cohort for cohort in failing if cohort.category is IncidentCategory.OUTAGE]
    overdue = [cohort for cohort in cohorts if cohort.failing_since <= context.now - rule.outage_time]
    if not overdue:
        return False
    if any(cohort.is_retried for cohort in overdue):
        return True

    # A letter that no policy recovers stays open after the shortest outage, so its age alone is no evidence.
    first_failure = min(cohort.failing_since for cohort in cohorts)
    last_failure = max(max(cohort.failure_times) for cohort in cohorts)
    if last_failure - first_failure >= rule.outage_time:
        return True
    if not lane.has_succeeded_since(last_failure) and _can_trust_counts(last_failure + rule.outage_time, context.now):
        return True
    # The outage was short. It matters if it has left many letters, or if every message matters to the rule.
    return sum(cohort.size for cohort in cohorts) >= MANY or rule.emergency_threshold == 1


def _blocks_many(cohort: Cohort) -> bool:
    if cohort.category is IncidentCategory.OUTAGE and not cohort.needs_attention:
        return False  # Every outage delays other messages, and it still gets its time to clear.
    return cohort.blocks_perspective or cohort.blocked_messages + 1 >= MANY  # The failed message counts too.


def _get_severity(facts: IncidentFacts, context: Context) -> Severity:
    """Return the severity of an incident that is not an emergency."""
    incident = facts.incident
    severities = [Severity.NONE]
    if facts.open_cohorts:
        # The severity does not fall during a retry. Otherwise each failed retry would be announced as an escalation.
        severities.append(Severity(incident.severity))
    if _is_flapping(facts, context):
        severities.append(Severity.RETRYING)
    for cohort in facts.cohorts:
        if cohort.state is State.HELD and cohort.blocked_messages and not cohort.is_muted:
            severities.append(Severity.NEEDS_ATTENTION)  # The operator has held one message, not those behind it.
        elif _list_lasting_failures(cohort, facts.lane, context.now):
            if cohort.needs_attention:
                severities.append(Severity.NEEDS_ATTENTION)
            elif incident.has_new_failures:
                severities.append(Severity.RETRYING)
    return max(severities)


def _is_flapping(facts: IncidentFacts, context: Context) -> bool:
    """Return True if an outage keeps returning and clearing, so that its end should wait for a quiet period."""
    incident = facts.incident
    if incident.category != IncidentCategory.OUTAGE or incident.recurrences < FLAPPING_RECURRENCES:
        return False
    if facts.unfinished_cohorts or is_quiet(incident, context.now, context):
        return False
    if incident.severity == Severity.NONE:
        return facts.has_unmuted_letters
    return incident.severity == Severity.RETRYING


def is_quiet(incident: Incident, time: datetime, context: Context) -> bool:
    """Return True if an incident has had no new failure in the quiet period before `time`."""
    return incident.last_failed_at is None or time >= incident.last_failed_at + context.quiet_period


def continues(incident: Incident, failed_at: datetime, lane: LaneFacts, context: Context) -> bool:
    """Return True if another failure with the same error belongs to an unfinished incident, and not to a new one.

    An incident stays unfinished as long as one letter is open, which must not hide the error's next wave.
    """
    if incident.last_failed_at is None or not is_quiet(incident, failed_at, context):
        return True
    if lane.has_only_failed_since(incident.last_failed_at):
        return True
    # A bug that affects only some messages has quiet hours. A recovered letter shows that it was fixed in between.
    is_unfixed_bug = incident.emergency == Emergency.ERRORS and not incident.outcomes.get(Outcome.RECOVERED)
    return is_unfixed_bug and failed_at < incident.last_failed_at + DAY


def choose_page(
    incident: Incident,
    verdict: Verdict,
    paged: Sequence[Incident],
    context: Context,
    *,
    workers_seen_at: datetime | None,
) -> Alert | None:
    """Return the open page that a new emergency joins, or None if it needs a new page.

    Args:
        incident, verdict: The new emergency.
        paged: The incidents that have a page.
        workers_seen_at: The latest heartbeat of any worker of the built-in queues.
    """
    for other in paged:
        page = other.page
        assert page is not None
        if context.now - page.opened_at <= JOIN_PAGE_WITHIN:
            return page
        if verdict.emergency == other.emergency == Emergency.OUTAGE:
            # One outage often raises several errors, such as timeouts and then HTTP 503.
            is_same_lane = (incident.source, incident.lane) == (other.source, other.lane)
            if is_same_lane and not is_quiet(other, incident.started_at, context):
                return page
        if verdict.emergency == other.emergency == Emergency.NOT_DRAINED:
            # While all workers are down, one lane after another gets its first message.
            have_workers_returned = workers_seen_at is not None and workers_seen_at > page.opened_at
            if not have_workers_returned:
                return page
    return None
