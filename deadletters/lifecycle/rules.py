"""The rules of a letter's lifecycle, written as data.

- The constants at the top limit automatic recovery.
- `TRANSITIONS` is the state machine of a letter, and `ITEM_TRANSITIONS` that of a letter's item in a recovery run.
- `WARNING_RULES` says how each warning restricts the recovery of a letter.
- `HOLD_DECISIONS` says how each hold by the system is explained to operators.

These values are substituted into the SQL templates in `sql/`, where triggers enforce the transitions: a letter's in
`deadletters_count_updated` (`groups/counts.sql`), and an item's in `rules/lifecycle.sql`.

Some tables in `docs/reference/lifecycle.md` are also generated from them.
"""

from collections.abc import Mapping
from datetime import timedelta
from enum import StrEnum
from typing import NamedTuple

from deadletters.common.failures.warnings import WarningCode
from deadletters.models import UNRESOLVED, Decision, HoldReason, ItemState, RecoveryStatus
from queues.core.outcomes import Cause

OPEN = RecoveryStatus.PENDING
RECOVERING = RecoveryStatus.RECOVERING
HELD = RecoveryStatus.HELD
RECOVERED = RecoveryStatus.RECOVERED
GIVEN_UP = RecoveryStatus.PERMANENTLY_FAILED
REDELIVERED = RecoveryStatus.REDELIVERED

OUTCOME_TIMEOUT = timedelta(hours=1)
"""How long to wait for a message's outcome, counted from the time at which the message is due to run.

For a letter in a recovery run, the run's own timeout takes precedence.
"""
MAX_RETRY_DELAY = timedelta(days=31)
"""A consumer's report that it will retry a message later postpones `OUTCOME_TIMEOUT` by at most this long."""
MAX_HANDLER_RECOVERIES = 3
"""The most times that a letter is sent automatically because its missing handler has appeared.

A limit is needed because a worker with the handler may keep appearing and disappearing.
"""
MAX_BUILD_CANARIES = 20
"""After a deploy, up to this many of a group's letters are sent as trials. If all fail, the rest are not sent."""
MAX_DELAY = timedelta(hours=2)
"""The delay between automatic sends of a letter doubles up to this limit. A longer first delay is not shortened."""
CANARY_INTERVAL = timedelta(minutes=1)
"""The time between two automatic sends in a group that keeps failing."""
DEFAULT_OUTAGE_MINUTES = 60
"""A group needs attention once its automatic recovery has waited this long for a success."""
MAX_WAIT = timedelta(days=1)
"""How long automatic recovery waits for an error to clear. After that, the letter is held and needs attention.

Changing this value needs a data migration of the letters that wait at a gate. `rules/decide.sql` recognises them by a
`next_recovery_at` of exactly `due_since + MAX_WAIT`, and would read an old deadline as "do not send before".
"""
RUNS_ONCE = "runs_once"
"""The `source_reason` of a letter whose handler may run only once. No default policy matches such a letter.

A handler may run only once if it is limited to one attempt, and is either non-atomic or a `django.tasks` function.

This value is not in the enum `SourceReason`, whose members determine a letter's `failure_reason`. So the letter keeps
its real reason, such as "throttled", and a custom policy can match that reason to recover it after an outage.
"""
ORDINARY_CAUSES = (Cause.ATTEMPTS_EXHAUSTED, Cause.IMPORTED)
"""An automatic policy with an empty `cause` matches only the letters that have one of these causes.

A letter with any other cause is likely to fail again, or to crash a worker.
"""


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
    """An allowed change of a letter's status: `event` takes the letter from one of `from_statuses` to `to_status`.

    If `to_status` is `OPEN` and the letter has a hold, the letter becomes `HELD` instead.
    """

    event: Event
    from_statuses: tuple[RecoveryStatus, ...]
    to_status: RecoveryStatus
    description: str


TRANSITIONS = (
    Transition(
        Event.FAIL,
        tuple(RecoveryStatus),
        OPEN,
        "The message has failed. If an operator or a run has given up the letter, it stays given up.",
    ),
    Transition(Event.SEND, (OPEN, HELD), RECOVERING, "An operator, a policy or a build retry starts a recovery."),
    Transition(Event.HOLD, (OPEN, HELD), HELD, "The letter gets a hold."),
    Transition(Event.RELEASE, (OPEN, HELD), OPEN, "A hold ends, or an operator asks for a retry."),
    Transition(Event.GIVE_UP, (OPEN, HELD, GIVEN_UP), GIVEN_UP, "An operator gives up, or a run closes a duplicate."),
    Transition(
        Event.CANCEL,
        (RECOVERING,),
        RECOVERING,
        "An operator cancels the recovery or switches off automatic recovery, or another delivery succeeds.",
    ),
    Transition(
        Event.WITHDRAW,
        (RECOVERING,),
        OPEN,
        "The message is removed from its queue, because it is cancelled, blocked, unclaimed or undeliverable.",
    ),
    Transition(Event.RETRY, (HELD,), RECOVERING, "A recovery that had timed out reports that it is still retrying."),
    Transition(Event.REFUSE, (*UNRESOLVED, REDELIVERED), HELD, "A worker, broker or connector refuses the recovery."),
    Transition(Event.TIME_OUT, (RECOVERING,), HELD, "The recovery may have been sent, and has no outcome."),
    Transition(Event.SKIP, UNRESOLVED, HELD, "A perspective skips the recovered event."),
    Transition(
        Event.REDELIVER,
        (*UNRESOLVED, GIVEN_UP),
        REDELIVERED,
        "A source without receipts accepts the message, or a task whose worker seemed lost retries.",
    ),
    Transition(
        Event.DISCARD, (*UNRESOLVED, REDELIVERED), GIVEN_UP, "A task whose worker seemed lost is revoked or ignored."
    ),
    Transition(
        Event.SUCCEED,
        (*UNRESOLVED, GIVEN_UP, REDELIVERED),
        RECOVERED,
        "A receipt arrives, or the handler or another delivery of the same call returns without an error.",
    ),
    Transition(Event.REOPEN, (GIVEN_UP, REDELIVERED), OPEN, "An operator reopens the letter."),
    Transition(Event.REOPEN, (RECOVERED,), HELD, "An operator reopens the letter, and gives a reason."),
)


def get_statuses(*events: Event, to: RecoveryStatus | None = None) -> tuple[RecoveryStatus, ...]:
    """Return the statuses from which `TRANSITIONS` allows at least one of `events`.

    If `to` is given, only the transitions that lead to that status count.
    """
    statuses: set[RecoveryStatus] = set()
    for transition in TRANSITIONS:
        if transition.event in events and (to is None or transition.to_status == to):
            statuses.update(transition.from_statuses)
    return tuple(sorted(statuses))


class ItemTransition(NamedTuple):
    """An allowed change of a `RecoveryItem`'s state, from one of `from_states` to `to_state`."""

    from_states: tuple[ItemState, ...]
    to_state: ItemState
    description: str


_FAILED = (ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY)
_AWAITING_OUTCOME = (ItemState.SENT, ItemState.TIMED_OUT, ItemState.REDELIVERED)
_ENDED = (*_FAILED, ItemState.TIMED_OUT, ItemState.REDELIVERED, ItemState.RECOVERED, ItemState.SKIPPED)

ITEM_TRANSITIONS = (
    ItemTransition((ItemState.WAITING,), ItemState.SENT, "The run sends the letter."),
    ItemTransition(_ENDED, ItemState.SENT, "A recovery that seemed to have ended reports that it is still retrying."),
    ItemTransition(
        (ItemState.WAITING, *_AWAITING_OUTCOME),
        ItemState.SKIPPED,
        "The letter may not be sent, or its recovery is withdrawn or is no longer needed.",
    ),
    ItemTransition((ItemState.SENT, ItemState.REDELIVERED), ItemState.TIMED_OUT, "No outcome arrives in time."),
    ItemTransition(_AWAITING_OUTCOME, ItemState.REDELIVERED, "A source without receipts accepts the message."),
    ItemTransition((*_AWAITING_OUTCOME, *_FAILED), ItemState.FAILED_AGAIN, "The message fails with the same error."),
    ItemTransition(
        (*_AWAITING_OUTCOME, *_FAILED, ItemState.RECOVERED),
        ItemState.FAILED_DIFFERENTLY,
        "The message is refused, or fails with another error or as another letter.",
    ),
    ItemTransition(tuple(ItemState), ItemState.RECOVERED, "The message succeeds, however late that is reported."),
    ItemTransition(_ENDED, ItemState.WAITING, "The letter is due again, or a pause has cancelled its recovery."),
)


class WarningClass(StrEnum):
    """How much a warning restricts the recovery of its letter.

    The members are ordered from strictest to mildest. If a letter has several warnings, the strictest class applies.
    """

    WAIT = "wait"  # No policy or run sends the letter. An operator can still recover it individually.
    MANUAL = "person"  # No policy sends the letter. An operator must acknowledge the warning to recover it.
    REPEAT = "repeat"  # Like `MANUAL`, except that a policy with `PolicyMode.REPEAT` may send the letter.
    NOTICE = "notice"  # Blocks nothing.


class WarningRule(NamedTuple):
    """How one type of warning restricts the recovery of a letter.

    Attributes:
        warning_class: The class that the warning normally has.
        meaning: A description of the warning, for the reference documentation.
        ends_with: A description of the event that removes the warning, if there is one.
        after_timeout: The class that applies instead once `OUTCOME_TIMEOUT` has passed. None if it does not change.
        with_receipts: The class that applies instead if the letter's source sends receipts. None if it does not change.
    """

    warning_class: WarningClass
    meaning: str
    ends_with: str = ""
    after_timeout: WarningClass | None = None
    with_receipts: WarningClass | None = None


WARNING_RULES: Mapping[WarningCode, WarningRule] = {
    WarningCode.MAY_NOT_RETURN: WarningRule(
        WarningClass.MANUAL, "Another failure may not come back as a letter.", with_receipts=WarningClass.NOTICE
    ),
    WarningCode.MAY_HAVE_RUN: WarningRule(
        WarningClass.REPEAT,
        "The task may have done some or all of its work.",
        "If a worker seemed lost, the outcome of that delivery.",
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
        after_timeout=WarningClass.MANUAL,
    ),
    WarningCode.SENT_AGAIN: WarningRule(
        WarningClass.WAIT, "The task may have sent its own retry.", after_timeout=WarningClass.MANUAL
    ),
    WarningCode.DONE_BEFORE: WarningRule(WarningClass.MANUAL, "The work has been done once."),
    WarningCode.HAS_COPY: WarningRule(WarningClass.MANUAL, "Another message or letter may do the same work."),
    WarningCode.WORKFLOW: WarningRule(WarningClass.MANUAL, "A recovery cannot restore the task's whole workflow."),
    WarningCode.ROUTE: WarningRule(
        WarningClass.MANUAL, "The queue where the message failed is uncertain.", "Confirming one queue."
    ),
    WarningCode.OTHER: WarningRule(WarningClass.MANUAL, "Any other warning, including one with an unknown code."),
}


HOLD_DECISIONS = {
    HoldReason.ERASED: Decision.INSPECT,
    HoldReason.RESTORED: Decision.INSPECT,
    HoldReason.INSPECT: Decision.INSPECT,
    HoldReason.NOTED: Decision.INSPECT,
    HoldReason.NO_OUTCOME: Decision.INSPECT,
    HoldReason.OLDER_RUN: Decision.INSPECT,
    HoldReason.REFUSED: Decision.REFUSED,
    HoldReason.NEEDS_BUILD: Decision.REFUSED,
    HoldReason.EXHAUSTED: Decision.EXHAUSTED,
}
"""Maps the reason for a hold by the system to the `Decision` that tells an operator what to do about the letter."""

NEEDS_BUILD_REFUSALS = ("signature_changed", "unregistered_task", "unreadable")
"""The refusal codes which mean that the worker's build cannot run a recovery, but a later build may.

If a worker refuses a recovery with one of these codes, the letter is held with `HoldReason.NEEDS_BUILD`, which a deploy
can end. With any other code, the hold is `HoldReason.REFUSED`.

There is one exception. If a task's signature has changed, an operator may have to choose whether its arguments are
passed by name or by position. The hold is then `HoldReason.REFUSED`.
"""
