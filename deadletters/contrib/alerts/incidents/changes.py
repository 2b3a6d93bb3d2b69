"""Decide which change of an incident, if any, to announce in chat. Every function is pure.

`facts.incident` has the severity that the last check stored, and the `Verdict` has the severity that this check has
decided. `find_event` compares the two.
"""

from enum import StrEnum
from typing import NamedTuple

from deadletters.contrib.alerts.incidents.facts import IncidentFacts
from deadletters.contrib.alerts.incidents.rules import DAY, Context, Verdict, is_in_scope
from deadletters.contrib.alerts.models import IncidentCategory, Severity

GROWTH_FACTOR = 10
MIN_GROWN_SIZE = 100
"""An incident is announced again when it has grown to `GROWTH_FACTOR` times its last announced size.

It must also have at least `MIN_GROWN_SIZE` messages.
"""


class Event(StrEnum):
    """A change of an incident. In a notification, the value follows the word "Incident"."""

    STARTED = "started"
    ESCALATED = "escalated"
    GREW = "grew"
    REGRESSED = "regressed"
    BLOCKED_STREAM = "blocked a stream"
    ENDED = "ended"
    STARTED_AND_ENDED = "started and ended"


class Change(NamedTuple):
    """An event to announce, with the facts and the new verdict of its incident."""

    facts: IncidentFacts
    verdict: Verdict
    event: Event


def find_event(facts: IncidentFacts, verdict: Verdict, context: Context) -> Event | None:
    """Return the event to announce in chat, such as the start or the end of the incident, or None for no event."""
    incident = facts.incident
    if not is_in_scope(incident, context.rule):
        return None
    is_held_with_block = any(cohort.blocks_while_held for cohort in facts.cohorts)
    # An operator has held a message, and others wait behind it in its stream. Announce that when the severity changes.
    if is_held_with_block and not verdict.emergency and verdict.severity != incident.severity:
        return Event.BLOCKED_STREAM
    # Outside an emergency, `Terminal` letters get a daily notification instead of a start and an end.
    if incident.category == IncidentCategory.TERMINAL and not (incident.emergency or verdict.emergency):
        return Event.STARTED if _is_daily_notification_due(facts) else None
    if verdict.severity == incident.severity:
        return _find_event_at_same_severity(facts)
    return _find_event_at_new_severity(facts, verdict)


def _find_event_at_new_severity(facts: IncidentFacts, verdict: Verdict) -> Event | None:
    """Return the event for an incident whose severity has risen or fallen, or None to announce nothing."""
    if verdict.severity > facts.incident.severity:
        return Event.STARTED if facts.incident.severity == Severity.NONE else Event.ESCALATED
    if facts.open_cohorts:
        return None  # The severity has fallen, but the incident has not ended.
    # No open messages are left, so the incident has ended. Stay silent if all of its messages are muted.
    is_muted = bool(facts.cohorts) and all(cohort.is_muted for cohort in facts.cohorts)
    return None if is_muted else Event.ENDED


def _find_event_at_same_severity(facts: IncidentFacts) -> Event | None:
    """Return the event for an incident whose severity has not changed, or None to announce nothing."""
    incident = facts.incident
    if incident.severity == Severity.NONE:
        # At severity NONE, announce only new, unmuted letters, and only when no message is open. An incident without
        # `has_own_failures` has no new letters: it tracks letters that had failed before it began.
        if facts.open_cohorts or not facts.has_unmuted_letters or not incident.has_own_failures:
            return None
        # All letters are finished. Either they were held until now, or they arrived and finished between two checks.
        if not facts.unfinished_cohorts:
            return Event.ENDED if incident.is_announced else Event.STARTED_AND_ENDED
        # The unfinished letters are held or muted, for example because their group is held. Announce them once.
        if not incident.is_announced:
            return Event.STARTED

    # The error has regressed since the last notification.
    if incident.regressed_at and incident.notified_at and incident.regressed_at > incident.notified_at:
        return Event.REGRESSED
    if incident.is_announced and facts.size >= max(GROWTH_FACTOR * incident.announced_size, MIN_GROWN_SIZE):
        return Event.GREW
    return None


def _is_daily_notification_due(facts: IncidentFacts) -> bool:
    """Return True if an incident of `Terminal` letters should be announced, which happens at most once a day.

    Only unfinished, unmuted letters count. The first such letter is announced at once. After a notification, the next
    one is due when a letter arrives at least a day later.
    """
    cohorts = [cohort for cohort in facts.unfinished_cohorts if not cohort.is_muted]
    if not cohorts:
        return False
    last_arrival = max(max(cohort.failure_times) for cohort in cohorts)
    return facts.incident.notified_at is None or last_arrival >= facts.incident.notified_at + DAY
