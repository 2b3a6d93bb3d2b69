"""The lifecycle of a letter: its transitions, the classes of its warnings, and the reasons for which it waits.

These tables are rendered into `lifecycle.sql`, which enforces them, and into `docs/reference/lifecycle.md`.
"""

from collections.abc import Mapping
from datetime import timedelta
from enum import StrEnum
from typing import Any, NamedTuple, Self

from django.utils.translation import gettext_lazy as _

from deadletters.common.failures.warnings import WarningCode
from deadletters.models import HoldReason, RecoveryStatus

OPEN, RECOVERING, HELD = RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD
RECOVERED, GIVEN_UP = RecoveryStatus.RECOVERED, RecoveryStatus.PERMANENTLY_FAILED
REDELIVERED = RecoveryStatus.REDELIVERED
UNRESOLVED = (OPEN, RECOVERING, HELD)

OUTCOME_TIMEOUT = timedelta(hours=1)
"""How long a message that is due may go without an outcome. A run has its own timeout, which comes first."""
MAX_RETRY_DELAY = timedelta(days=31)
"""How far one report of a retry can postpone that timeout."""
MAX_HANDLER_RECOVERIES = 3
"""Automatic recoveries, per build, of a letter that had no handler. A worker may keep appearing and disappearing."""
MAX_REPEATS = 10
"""How often automation may send a letter that has a warning of the class Repeat, probes included."""
FIRST_REPEAT_INTERVAL = timedelta(minutes=1)
"""The least time between the first two of those sends. It then doubles, so that ten sends span over eight hours."""


class Event(StrEnum):
    """The cause of a transition, which is stored in `DeadLetter.last_event`."""

    FAIL = "fail"
    SEND = "send"
    HOLD = "hold"
    RELEASE = "release"
    GIVE_UP = "give_up"
    CANCEL = "cancel"
    WITHDRAW = "withdraw"
    RETRY = "retry"
    REFUSE = "refuse"
    TIME_OUT = "time_out"
    SKIP = "skip"
    REDELIVER = "redeliver"
    DISCARD = "discard"
    SUCCEED = "succeed"
    REOPEN = "reopen"


class Transition(NamedTuple):
    """A change of status. A letter that has a hold becomes Held instead of Open."""

    event: Event
    from_statuses: tuple[RecoveryStatus, ...]
    to_status: RecoveryStatus
    description: str


TRANSITIONS = (
    Transition(Event.FAIL, tuple(RecoveryStatus), OPEN, "The message has failed."),
    Transition(Event.SEND, (OPEN, HELD), RECOVERING, "A person, a policy or a build retry starts a recovery."),
    Transition(Event.HOLD, (OPEN, HELD), HELD, "The letter gets a hold."),
    Transition(Event.RELEASE, (OPEN, HELD), OPEN, "A hold ends, or a person asks for a retry."),
    Transition(
        Event.GIVE_UP, (OPEN, HELD, GIVEN_UP), GIVEN_UP, "A person or a policy gives up, or a run closes a duplicate."
    ),
    Transition(
        Event.CANCEL,
        (RECOVERING,),
        RECOVERING,
        "Give up, Hold, Stop or the success of another delivery asks for a withdrawal.",
    ),
    Transition(
        Event.WITHDRAW,
        (RECOVERING,),
        OPEN,
        "The message has not left its queue, and is taken back: it is cancelled, blocked, unclaimed or undeliverable.",
    ),
    Transition(Event.RETRY, (HELD,), RECOVERING, "A recovery that had timed out reports that it is still retrying."),
    Transition(Event.REFUSE, (*UNRESOLVED, REDELIVERED), HELD, "A worker, broker or connector refuses the recovery."),
    Transition(Event.TIME_OUT, (RECOVERING,), HELD, "The recovery may have been sent, and has no outcome."),
    Transition(Event.SKIP, UNRESOLVED, HELD, "A perspective skips the recovered event."),
    Transition(
        Event.REDELIVER,
        (*UNRESOLVED, GIVEN_UP),
        REDELIVERED,
        "A source without receipts accepts the message, a run accepts a logged error, "
        "or a task that seemed dead retries.",
    ),
    Transition(Event.DISCARD, (*UNRESOLVED, REDELIVERED), GIVEN_UP, "A task that seemed dead is revoked or ignored."),
    Transition(
        Event.SUCCEED,
        (*UNRESOLVED, GIVEN_UP, REDELIVERED),
        RECOVERED,
        "A receipt arrives, or the handler or another delivery of the same call returns without an error.",
    ),
    Transition(Event.REOPEN, (GIVEN_UP, REDELIVERED), OPEN, "A person reopens the letter."),
    Transition(Event.REOPEN, (RECOVERED,), HELD, "A person reopens the letter, and gives a reason."),
)


def get_statuses(*events: Event, to: RecoveryStatus | None = None) -> tuple[RecoveryStatus, ...]:
    """Return the statuses in which any of the events can happen, and leads to the status `to` if that is given."""
    rows = [row for row in TRANSITIONS if row.event in events and to in (None, row.to_status)]
    return tuple(sorted({status for row in rows for status in row.from_statuses}))


class WarningClass(StrEnum):
    """The effect of a warning, strictest first. The strictest class among a letter's warnings decides."""

    WAIT = "wait"  # Blocks automation and runs. A person can still recover the single letter.
    PERSON = "person"  # Blocks automation, and a person must acknowledge it.
    REPEAT = "repeat"  # The same, but a policy can declare the task safe to repeat, which allows automation.
    NOTICE = "notice"  # Blocks nothing.


class WarningRule(NamedTuple):
    """The class of a warning, and the other class that it has after `OUTCOME_TIMEOUT` or in a source with receipts."""

    warning_class: WarningClass
    meaning: str
    ends_with: str = ""
    after_timeout: WarningClass | None = None
    with_receipts: WarningClass | None = None


WARNING_RULES: Mapping[WarningCode, WarningRule] = {
    WarningCode.MAY_NOT_RETURN: WarningRule(
        WarningClass.PERSON, "Another failure may not come back as a letter.", with_receipts=WarningClass.NOTICE
    ),
    WarningCode.MAY_HAVE_RUN: WarningRule(
        WarningClass.REPEAT,
        "The task may have done some or all of its work.",
        "If a worker seemed dead, the outcome of that delivery.",
    ),
    WarningCode.MAY_BE_RUNNING: WarningRule(
        WarningClass.WAIT,
        "The worker went silent, and may still be running the task.",
        "The outcome of that delivery.",
        after_timeout=WarningClass.REPEAT,
    ),
    WarningCode.IN_FLIGHT: WarningRule(
        WarningClass.WAIT,
        "The broker may still have the message.",
        "That message's final outcome, or its copy in a dead-letter queue.",
        after_timeout=WarningClass.PERSON,
    ),
    WarningCode.SENT_AGAIN: WarningRule(
        WarningClass.WAIT, "The task may have sent its own retry.", after_timeout=WarningClass.PERSON
    ),
    WarningCode.DONE_BEFORE: WarningRule(WarningClass.PERSON, "The work has been done once."),
    WarningCode.HAS_COPY: WarningRule(WarningClass.PERSON, "Another message or letter may do the same work."),
    WarningCode.WORKFLOW: WarningRule(WarningClass.PERSON, "A recovery cannot restore the task's whole workflow."),
    WarningCode.ROUTE: WarningRule(
        WarningClass.PERSON, "The queue where the message failed is uncertain.", "Confirming one queue."
    ),
    WarningCode.OTHER: WarningRule(WarningClass.PERSON, "Any other warning, including one with an unknown code."),
}


class Decision(StrEnum):
    """Why a letter waits (`reason`), and what ends the wait (`way_out`). `deadletters_decide` chooses the member."""

    reason: Any
    way_out: Any

    def __new__(cls, value: str, reason: Any = "", way_out: Any = "") -> Self:
        member = str.__new__(cls, value)
        member._value_ = value
        member.reason, member.way_out = reason, way_out
        return member

    # Open, and recovered without a person.
    DUE = "due", _("An automatic retry is due."), _("It starts with the scheduler's next scan.")
    REQUESTED = "requested", _("An operator has asked for a retry."), _("It starts with the scheduler's next scan.")
    SCHEDULED = "scheduled", _("An automatic retry is scheduled."), _("It starts when the cooldown has passed.")
    IN_RUN = "in_run", _("A recovery run is in progress."), _("It sends each letter in turn.")
    SUSPENDED = (
        "suspended",
        _("Automatic retries are suspended, because recovered letters keep failing."),
        _("They continue when the suspension ends."),
    )
    MUTED = "muted", _("An operator has muted this failure."), _("Automatic retries continue when the mute ends.")
    AWAITS_BUILD = (
        "awaits_build",
        _("This failure is marked as fixed in a future build, or muted until that build."),
        _("Automatic retries wait until you deploy a build with exactly that name."),
    )
    AWAITS_GROUP = (
        "awaits_group",
        _("Grouping has not finished."),
        _("Policies apply once a worker has grouped the failure."),
    )
    AWAITS_HANDLER = (
        "awaits_handler",
        _("No worker had a handler for this message type."),
        _("An automatic retry starts when you deploy a worker that has one."),
    )

    # Open, and left to a person.
    MANUAL = (
        "manual",
        _("No automatic policy covers this failure."),
        _("Recover manually, or add an automatic policy."),
    )
    IN_FLIGHT = (
        "in_flight",
        _("Another delivery may still do the work, so policies and runs send nothing."),
        _("Wait for its outcome, or recover a letter from its own page."),
    )
    HAS_WARNINGS = (
        "has_warnings",
        _("A warning prevents automatic retries."),
        _("Read it, then recover or give up. A policy can cover a task that is safe to repeat."),
    )
    SCHEDULE_DISABLED = (
        "schedule_disabled",
        _("The recovery schedule is disabled."),
        _("Enable it in the admin, or recover manually."),
    )
    RUN_PAUSED = "run_paused", _("The recovery run is paused."), _("Resume or stop the run.")
    LINKED_TASK = (
        "linked_task",
        _("A linked task has no automatic policy."),
        _("Add one for each linked task, or recover manually."),
    )
    NO_RETRIES_LEFT = "no_retries_left", _("No automatic retries are left."), _("Recover manually, or give up.")
    UNSCHEDULED = (
        "unscheduled",
        _("A policy applies, but no retry has been scheduled."),
        _("Recover manually, or hold and release to schedule the retry."),
    )
    UNSUPPORTED = (
        "unsupported",
        _("There is no queue to send a recovery to."),
        _("Choose a destination if the source allows that, or give up."),
    )

    # Held.
    HELD = "held", _("An operator has placed a hold."), _("Release the hold, or recover manually.")
    GROUP_HELD = "group_held", _("The group is held."), _("Release the group, or single letters.")
    RESTORED = (
        "restored",
        _("The database was restored, so the work may have been done since the backup."),
        _("Check that, then release or give up."),
    )
    INSPECT = (
        "inspect",
        _("It is unclear whether the work has been done."),
        _("Read the history, then recover or give up."),
    )
    REFUSED = "refused", _("The recovery was refused."), _("Remove the cause, then release or recover.")
    NEEDS_BUILD = (
        "needs_build",
        _("The worker's build cannot run the task."),
        _(
            "A new build on all workers of its source ends the hold. If builds have no names, the first three "
            "restarts of those workers do. You can also release the hold yourself."
        ),
    )
    NO_OUTCOME = (
        "no_outcome",
        _("The recovery may have been sent, but no outcome has arrived."),
        _("A late outcome ends the hold. Otherwise check whether the work was done, then recover or give up."),
    )
    EXHAUSTED = (
        "exhausted",
        _("The policy allows no further retry."),
        _("Recover manually, or mark the group as fixed in a build. A build retries no letter after ten repeats."),
    )

    # Recovering.
    AWAITS_ETA = (
        "awaits_eta",
        _("The sender scheduled the task for later."),
        _("It is sent when it is due, unless you send it now, hold it or give up."),
    )
    QUEUED = "queued", _("The recovery is queued."), _("A worker takes it, or it times out.")
    SENT = "sent", _("The recovery has been sent."), _("It ends with an outcome or a timeout.")
    DELAYED = "delayed", _("The handler has delayed the message."), _("It runs again when it is due.")
    RETRYING = "retrying", _("The recovery is retrying."), _("It ends with a success or the last attempt.")

    # Closed.
    GIVEN_UP = "given_up", _("The letter is closed without a recovery."), _("Reopen it to recover it.")
    INACTIVE = "inactive"  # Recovered or redelivered, so it does not wait.


HOLD_REASONS = tuple(Decision(reason) for reason in HoldReason)
"""The decision for each value of `DeadLetter.hold_reason`, in the order of their precedence."""

AUTOMATIC_DECISIONS = (
    *(Decision.DUE, Decision.REQUESTED, Decision.SCHEDULED, Decision.IN_RUN, Decision.SUSPENDED),
    *(Decision.AWAITS_BUILD, Decision.AWAITS_GROUP, Decision.AWAITS_HANDLER),
    *(Decision.AWAITS_ETA, Decision.QUEUED, Decision.SENT, Decision.DELAYED, Decision.RETRYING),
)
"""The waits that end without a person. So does `IN_FLIGHT`, if the letter has a time for its retry.

A wait for a deploy counts only until `policies.waits.MAX_DEPLOY_WAIT` has passed.
"""

SET_ASIDE_DECISIONS = (Decision.MUTED, Decision.HELD, Decision.GROUP_HELD, Decision.GIVEN_UP, Decision.INACTIVE)
"""The decisions for which nobody has to act, although nothing is sent. A decision in neither list needs a person."""

NEEDS_BUILD_REFUSALS = ("signature_changed", "unregistered_task", "unreadable")
"""The codes of the workers' refusals that a deploy can end, unless an argument would move. Others are `refused`."""
