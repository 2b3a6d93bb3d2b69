"""The data classes that describe the current state of an incident. Nothing in this module queries the database.

`reading` and `lanes` build them, and `rules` decides the incident's severity from them. `IncidentFacts` has the
`Cohort`s into which the incident's messages are divided, and the `LaneFacts` of its lane.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from uuid import UUID

from deadletters.contrib.alerts.models import Incident, IncidentCategory
from deadletters.lifecycle.decisions import LetterDecision


class State(StrEnum):
    """The state of a message in an incident. `incident_messages.sql` returns the same values."""

    FAILING = "failing"
    """The message is an unfinished dead letter, or a queued message that keeps failing or is in a long backoff."""
    AWAITING_RETRY = "awaiting_retry"
    """The queued message has failed, but it is too early to tell whether its retries will fail too."""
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
        category: The category of their current error, which can differ from the incident's category.
        size: The number of messages.
        failure_times: When each message began to fail. A large cohort has only the latest of these times.
        failing_since: The earliest time at which any of the messages began to fail. Unlike in `failure_times`, a letter
            that was held counts from the end of its hold.
        is_letter: True for dead letters, and False for messages that are still queued.
        has_automatic_retries: The messages are queued, or an automatic recovery policy covers them. This stays true
            after the policy has reached its limit.
        has_own_backoff: Their handler sets its retry delays with `backoff`, and so expects their failure. Always False
            for a rule that pages for every message.
        needs_attention: Automation will not finish the messages, or they are queued and have an unexpected error.
        blocked_by_stream: The number of messages that wait behind these messages, by "<queue>/<stream ID>". Each count
            stops at `rules.EMERGENCY_SIZE`. A stream in which nothing waits is left out.
        blocks_perspective: One of the messages blocks every event of a sequential perspective.
        outcome: Set only for finished letters.
        sample_id: The ID of the newest letter or queued message.
        decision: Why the unfinished letters have not been recovered yet. One sample letter stands for the cohort.
        delay_cap: The handler's `max_delays`, if the messages became letters by exceeding that limit. Otherwise None.
        message_type, builds: The messages' type, and the builds on which they failed. Neither is masked.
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
    blocked_by_stream: Mapping[str, int] = field(default_factory=dict)
    blocks_perspective: bool = False

    # The remaining fields mostly supply the text of notifications.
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
    def blocked_messages(self) -> int:
        """The largest number of messages that wait behind one of these messages."""
        return max(self.blocked_by_stream.values(), default=0)

    @property
    def blocks_while_held(self) -> bool:
        """True if the messages are held but not muted, and other messages wait behind them in a stream."""
        return self.state is State.HELD and self.blocked_messages > 0 and not self.is_muted

    @property
    def has_succeeded(self) -> bool:
        """True if the letters have been recovered, or the messages have left their queue without becoming letters."""
        return self.outcome is Outcome.RECOVERED or (self.state is State.FINISHED and not self.is_letter)


@dataclass(frozen=True, kw_only=True)
class LaneFacts:
    """The state of an incident's whole lane, including the messages that are not in the incident.

    Attributes:
        reports_successes: The lane's successes are known. False for a source such as a broker's dead-letter queue,
            which shows only failures.
        last_deploy_at: When the lane's source last changed its build, by a deploy or a rollback.
        last_retry_at: Shows how recently the lane has failed. Normally, it is the time of the latest scheduled retry.
            For a handler that sets its own `backoff`, it is the time of the latest failure.
        has_due_work: Messages are running or waiting for a worker, however briefly, and none has recently failed.
        is_overdue: Messages have been due for `rules.REPORT_AFTER`, and no worker has attempted any in that time.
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
    """An incident, and the current state of its lane and its messages.

    Attributes:
        incident: The stored row, which still has the severity that the last check decided.
        finished_row_ids: The IDs of the `IncidentMessage` rows whose messages have finished since the last check.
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
        """True if the incident has an unmuted letter, including a letter that has finished since the last check."""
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
        """The number of the incident's finished letters, unfinished letters and queued messages."""
        return self.outcomes.total() + sum(cohort.size for cohort in self.unfinished_cohorts)
