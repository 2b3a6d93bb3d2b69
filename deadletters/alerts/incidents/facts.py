"""The facts from which `rules` decides. Nothing in this module queries the database."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from uuid import UUID

from deadletters.lifecycle.policies.decisions import LetterDecision
from deadletters.models.alerts import Incident, IncidentCategory


class State(StrEnum):
    """The state of a message in an incident. `incident_messages.sql` returns the same values."""

    FAILING = "failing"
    """The message is an unfinished dead letter, its retries keep failing, or its handler's backoff is long."""
    AWAITING_RETRY = "awaiting_retry"
    """The message has failed, but no retry has shown yet that the failure lasts."""
    WAITING = "waiting"
    """The message is unfinished without failing. For example, it has raised `Delay`, or its run is paused."""
    HELD = "held"
    """An operator has held the letter or its group, or has stopped the queued message."""
    FINISHED = "finished"


class Outcome(StrEnum):
    """How a letter has left its incident. The values are stored, and appear in notifications."""

    RECOVERED = "recovered"
    DUPLICATE = "closed as a duplicate"
    UNCONFIRMED = "sent again but unconfirmed"
    GIVEN_UP = "given up"
    DELETED = "deleted"
    MOVED = "failed with another error"


@dataclass(frozen=True, kw_only=True)
class Cohort:
    """The messages of an incident that currently have the same error and state.

    Attributes:
        category: The category of their current error, which can differ from the incident's.
        failure_times: When each message began to fail. A large cohort has only the latest times.
        failing_since: The earliest such time. Releasing a letter starts its time again.
        has_automatic_retries: The messages are queued, or their policy recovers them, even if it has reached its limit.
        has_own_backoff: The messages are queued, and their handler sets their retry delays with `backoff`.
        blocked_messages: The longest queue behind one of the messages in its stream, up to `rules.EMERGENCY_SIZE`.
        blocks_perspective: One of the messages blocks every event of a sequential perspective.
        sample_id: The ID of the newest letter or queued message.
        decision: Why an unfinished letter waits. A letter that needs attention is preferred.
        delay_cap: The value of `max_delays`, if the letters have reached that limit.
        message_type, builds: Not masked.
    """

    state: State
    category: IncidentCategory
    size: int
    failure_times: Sequence[datetime]
    failing_since: datetime
    is_letter: bool = True
    is_muted: bool = False
    has_automatic_retries: bool = False
    has_own_backoff: bool = False
    needs_attention: bool = False
    blocked_messages: int = 0
    blocks_perspective: bool = False

    # Only notifications use the other fields.
    outcome: Outcome | None = None
    sample_id: UUID | None = None
    group_id: UUID | None = None
    decision: LetterDecision | None = None
    retry_at: datetime | None = None
    delay_cap: int | None = None
    message_type: str = ""
    builds: Sequence[str] = ()

    @property
    def is_open(self) -> bool:
        """True if the messages are unfinished, and no operator has held or muted them."""
        return self.state not in (State.FINISHED, State.HELD) and not self.is_muted

    @property
    def blocks_while_held(self) -> bool:
        return self.state is State.HELD and self.blocked_messages > 0 and not self.is_muted

    @property
    def has_succeeded(self) -> bool:
        return self.outcome is Outcome.RECOVERED or (self.state is State.FINISHED and not self.is_letter)


@dataclass(frozen=True, kw_only=True)
class LaneFacts:
    """The state of an incident's lane as a whole.

    Attributes:
        reports_successes: False for a source such as a dead-letter queue, of which only the failures are known.
        last_deploy_at: When the lane's source last changed its build, by a deploy or a rollback.
        last_retry_at: The latest time for which a failed message has been scheduled. For a handler with its own
            backoff, the time of the latest failure.
        has_due_work: Messages are running or waiting for a worker, and none has recently failed.
        is_overdue: Messages have been due for `rules.REPORT_AFTER`, and no worker has attempted any.
    """

    reports_successes: bool = False
    last_success_at: datetime | None = None
    last_deploy_at: datetime | None = None
    last_retry_at: datetime | None = None
    is_paused: bool = False
    has_due_work: bool = False
    is_overdue: bool = False

    def has_succeeded_since(self, time: datetime) -> bool:
        return self.last_success_at is not None and self.last_success_at > time

    def has_only_failed_since(self, time: datetime) -> bool:
        """Return True if the lane is known to have had no success since `time`."""
        return self.reports_successes and not self.has_succeeded_since(time)


@dataclass(frozen=True, kw_only=True)
class IncidentFacts:
    """An incident as the last check has stored it, and the current state of its messages.

    Attributes:
        finished_row_ids: The `IncidentMessage` rows of the messages that have finished since the last check.
    """

    incident: Incident
    lane: LaneFacts = field(default_factory=LaneFacts)
    cohorts: Sequence[Cohort] = ()
    finished_row_ids: Sequence[int] = ()

    @property
    def unfinished_cohorts(self) -> list[Cohort]:
        return [cohort for cohort in self.cohorts if cohort.state is not State.FINISHED]

    @property
    def open_cohorts(self) -> list[Cohort]:
        return [cohort for cohort in self.cohorts if cohort.is_open]

    @property
    def open_size(self) -> int:
        return sum(cohort.size for cohort in self.open_cohorts)

    @property
    def has_unmuted_letters(self) -> bool:
        """True if a letter that is not muted is unfinished, or has finished since the last check."""
        return any(cohort.is_letter and not cohort.is_muted for cohort in self.cohorts)

    @property
    def outcomes(self) -> Counter[str]:
        """The number of finished letters for each `Outcome`, since the incident started."""
        outcomes = Counter[str](self.incident.outcomes)
        for cohort in self.cohorts:
            if cohort.outcome:
                outcomes[cohort.outcome] += cohort.size
        return outcomes

    @property
    def size(self) -> int:
        """The number of letters that the incident has had, plus its queued messages."""
        return self.outcomes.total() + sum(cohort.size for cohort in self.unfinished_cohorts)
