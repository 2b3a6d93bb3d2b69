"""The answers of `deadletters_decide`: why a letter waits, and what ends the wait."""

from enum import StrEnum
from typing import Any, Self

from django.utils.translation import gettext_lazy as _


class DecisionKind(StrEnum):
    """Who ends a wait."""

    AUTOMATIC = "automatic"
    NEEDS_PERSON = "needs_person"
    SET_ASIDE = "set_aside"  # By a person's own hold, mute or pause.
    CLOSED = "closed"


_AUTOMATIC, _PERSON, _SET_ASIDE, _CLOSED = DecisionKind


class Decision(StrEnum):
    """Why a letter waits (`reason`), and what ends the wait (`way_out`).

    `kind` is the usual kind. `deadletters_decide` returns the actual one: a mute sets a letter aside, and a wait for a
    deploy needs a person after a day.
    """

    kind: DecisionKind
    reason: Any
    way_out: Any

    def __new__(cls, value: str, kind: DecisionKind = _CLOSED, reason: Any = "", way_out: Any = "") -> Self:
        member = str.__new__(cls, value)
        member._value_ = value
        member.kind, member.reason, member.way_out = kind, reason, way_out
        return member

    # Open, and recovered without a person.
    SCHEDULED = (
        "scheduled",
        _AUTOMATIC,
        _("An automatic retry is scheduled."),
        _("It is due when its delay has passed."),
    )
    DUE = (
        "due",
        _AUTOMATIC,
        _("An automatic retry is due."),
        _("One letter of the group is tried each minute. When one succeeds, the others follow."),
    )
    STREAM_BLOCKED = (
        "stream_blocked",
        _AUTOMATIC,
        _("An earlier letter of its stream is open or held."),
        _("It follows when that letter has been sent or given up."),
    )
    DUPLICATE = (
        "duplicate",
        _AUTOMATIC,
        _("Only the newest of identical calls is sent."),
        _("It is closed as a duplicate when that call succeeds."),
    )
    REQUESTED = (
        "requested",
        _AUTOMATIC,
        _("An operator has asked for a retry."),
        _("It starts with the scheduler's next scan."),
    )
    IN_RUN = "in_run", _AUTOMATIC, _("A recovery run will send it."), _("The run sends each letter in turn.")
    AWAITS_BUILD = (
        "awaits_build",
        _AUTOMATIC,
        _("This failure is marked as fixed in a build, or muted until that build."),
        _("Automatic retries wait until all workers run a build with exactly that name."),
    )
    AWAITS_GROUP = (
        "awaits_group",
        _AUTOMATIC,
        _("Grouping has not finished."),
        _("Policies apply once a worker has grouped the failure."),
    )
    AWAITS_HANDLER = (
        "awaits_handler",
        _AUTOMATIC,
        _("No worker had a handler for this message type."),
        _("An automatic retry starts when you deploy a worker that has one."),
    )

    # Open, and set aside.
    MUTED = (
        "muted",
        _SET_ASIDE,
        _("An operator has muted this failure."),
        _("Automatic retries continue when the mute ends."),
    )
    RUN_PAUSED = "run_paused", _SET_ASIDE, _("The recovery run is paused."), _("Resume or stop the run.")

    # Open, and left to a person.
    MANUAL = (
        "manual",
        _PERSON,
        _("No automatic policy covers this failure."),
        _("Recover manually, or add an automatic policy."),
    )
    IN_FLIGHT = (
        "in_flight",
        _PERSON,
        _("Another delivery may still do the work, so policies and runs send nothing."),
        _("Wait for its outcome, or recover a letter from its own page."),
    )
    HAS_WARNINGS = (
        "has_warnings",
        _PERSON,
        _("It has a warning that nobody has acknowledged."),
        _("Read it, then recover or give up. A policy can also recover tasks that may have done their work."),
    )
    SCHEDULE_DISABLED = (
        "schedule_disabled",
        _PERSON,
        _("The recovery schedule is disabled."),
        _("Enable it in the admin, or recover manually."),
    )
    LINKED_TASK = (
        "linked_task",
        _PERSON,
        _("A linked task has no automatic policy."),
        _("Add one for each linked task, or recover manually."),
    )
    UNSCHEDULED = (
        "unscheduled",
        _PERSON,
        _("A policy applies, but no retry has been scheduled."),
        _("Recover manually, or hold and release to schedule the retry."),
    )
    UNSUPPORTED = (
        "unsupported",
        _PERSON,
        _("There is no queue to send a recovery to."),
        _("Choose a destination if the source allows that, or give up."),
    )

    # Held.
    HELD = "held", _SET_ASIDE, _("An operator has placed a hold."), _("Release the hold, or recover manually.")
    GROUP_HELD = "group_held", _SET_ASIDE, _("The group is held."), _("Release the group, or single letters.")
    RESTORED = (
        "restored",
        _PERSON,
        _("The database was restored, so the work may have been done since the backup."),
        _("Check that, then release or give up."),
    )
    INSPECT = (
        "inspect",
        _PERSON,
        _("It is unclear whether the work has been done."),
        _("Read the history, then recover or give up."),
    )
    REFUSED = "refused", _PERSON, _("The recovery was refused."), _("Remove the cause, then release or recover.")
    NEEDS_BUILD = (
        "needs_build",
        _PERSON,
        _("The worker's build cannot run the task."),
        _(
            "A new build on all workers of its source ends the hold. If builds have no names, the first three "
            "restarts of those workers do. You can also release the hold yourself."
        ),
    )
    NO_OUTCOME = (
        "no_outcome",
        _PERSON,
        _("The recovery may have been sent, but no outcome has arrived."),
        _("A late outcome ends the hold. Otherwise check whether the work was done, then recover or give up."),
    )
    EXHAUSTED = (
        "exhausted",
        _PERSON,
        _("Automatic recovery has ended: the letter reached its limit, or was due for a day."),
        _("Recover manually, or release the hold to start again."),
    )

    # Recovering.
    AWAITS_ETA = (
        "awaits_eta",
        _AUTOMATIC,
        _("The sender scheduled the task for later."),
        _("It is sent when it is due, unless you send it now, hold it or give up."),
    )
    QUEUED = "queued", _AUTOMATIC, _("The recovery is queued."), _("A worker takes it, or it times out.")
    SENT = "sent", _AUTOMATIC, _("The recovery has been sent."), _("It ends with an outcome or a timeout.")
    DELAYED = "delayed", _AUTOMATIC, _("The handler has delayed the message."), _("It runs again when it is due.")
    RETRYING = "retrying", _AUTOMATIC, _("The recovery is retrying."), _("It ends with a success or the last attempt.")

    # Closed.
    GIVEN_UP = "given_up", _CLOSED, _("The letter is closed without a recovery."), _("Reopen it to recover it.")
    INACTIVE = "inactive"  # Recovered or redelivered, so it does not wait.
