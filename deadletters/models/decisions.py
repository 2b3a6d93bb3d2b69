"""The reasons why a letter has not been recovered yet.

The SQL function `deadletters_decide` (in `decide.sql`) gives each such letter a `Decision`, which says what the letter
is waiting for, and a `DecisionKind`, which says whether an operator needs to act.
"""

from enum import StrEnum
from typing import Any, Self

from django.db import models
from django.utils.translation import gettext_lazy as _


class DecisionKind(models.TextChoices):
    """A broad category of `Decision`, which says whether an operator needs to act on a letter.

    Attributes:
        AUTOMATIC: The recovery proceeds without further action. This includes a recovery that an operator has started.
        NEEDS_ATTENTION: The letter waits until an operator acts.
        SUSPENDED: An operator has deliberately postponed the letter, by holding it or its group, or by pausing its run.
            A letter that would need attention is also suspended while its group is muted.
        CLOSED: The letter has been given up.
    """

    AUTOMATIC = "automatic", _("Being recovered")
    NEEDS_ATTENTION = "needs_person", _("Needs attention")
    SUSPENDED = "set_aside", _("Held, muted or paused")
    CLOSED = "closed", _("Closed")


_AUTOMATIC = DecisionKind.AUTOMATIC
_ATTENTION = DecisionKind.NEEDS_ATTENTION
_SUSPENDED = DecisionKind.SUSPENDED
_CLOSED = DecisionKind.CLOSED


class Decision(StrEnum):
    """The reason why a letter has not been recovered yet.

    Each member is defined by a tuple of its string value and the two attributes below.

    Attributes:
        kind: The usual `DecisionKind` of this decision. `deadletters_decide` can return another kind for a particular
            letter. For example, a letter that would need attention is `SUSPENDED` while its group is muted.
        general_sentence: A translated explanation that fits any letter. To explain a particular letter, use
            `letters.queries.sentences`, which also names the policy or build, and quotes the warning or refusal.
    """

    kind: DecisionKind
    general_sentence: Any

    def __new__(cls, value: str, kind: DecisionKind = _CLOSED, general_sentence: Any = "") -> Self:
        member = str.__new__(cls, value)
        member._value_ = value
        member.kind = kind
        member.general_sentence = general_sentence
        return member

    # The sections follow the letter's `RecoveryStatus`, such as open or held.

    # Open, and recovered without an operator.
    SCHEDULED = "scheduled", _AUTOMATIC, _("A policy will recover this failure.")
    STREAM_BLOCKED = (
        "stream_blocked",
        _AUTOMATIC,
        _("Recovery waits until an earlier letter of the same stream is sent or given up."),
    )
    DUPLICATE = (
        "duplicate",
        _AUTOMATIC,
        _("Only the newest of identical calls is sent, and its success closes or holds the others."),
    )
    IN_RUN = "in_run", _AUTOMATIC, _("A run will send the task in its turn.")
    AWAITS_GROUP = "awaits_group", _AUTOMATIC, _("Policies apply as soon as a worker has grouped this failure.")
    # Deliberately not `SUSPENDED`: alerts ignore suspended letters, so a forgotten pause would hide outages.
    RECOVERY_PAUSED = "recovery_paused", _AUTOMATIC, _("Nothing is sent until an operator resumes recovery.")

    # Open, and suspended.
    RUN_PAUSED = "run_paused", _SUSPENDED, _("The run is paused until an operator resumes or stops it.")

    # Open, and left to an operator.
    MANUAL = "manual", _ATTENTION, _("Not recovered automatically.")
    AWAITS_HANDLER = (
        "awaits_handler",
        _ATTENTION,
        _("No worker knew this task. Its recovery starts when a worker that knows it is deployed."),
    )
    IN_FLIGHT = (
        "in_flight",
        _ATTENTION,
        _("The task may still run elsewhere, so policies and runs wait for its result."),
    )
    HAS_WARNINGS = (
        "has_warnings",
        _ATTENTION,
        _("Not recovered automatically, because of a warning. Read it before a manual recovery."),
    )
    SCHEDULE_DISABLED = (
        "schedule_disabled",
        _ATTENTION,
        _("Automatic recovery is switched off, so enable its schedule in the admin, or recover manually."),
    )
    LINKED_TASK = (
        "linked_task",
        _ATTENTION,
        _("No policy recovers a linked task, so only a manual recovery sends the task."),
    )
    UNSUPPORTED = (
        "unsupported",
        _ATTENTION,
        _("There is no queue to send a recovery to, so choose a destination if the source allows that, or give up."),
    )

    # Held.
    HELD = (
        "held",
        _SUSPENDED,
        _("An operator has held the letter or its group, so nothing is recovered automatically until it is released."),
    )
    INSPECT = (
        "inspect",
        _ATTENTION,
        _("Check whether the work is still to be done, then recover or give up."),
    )
    REFUSED = "refused", _ATTENTION, _("The letter is held, because its recovery was refused.")
    EXHAUSTED = (
        "exhausted",
        _ATTENTION,
        _("Automatic recovery has ended without success. A manual recovery is still possible."),
    )

    # Recovering.
    QUEUED = "queued", _AUTOMATIC, _("The recovery is queued until it is due and a worker of its source takes it.")
    SENT = "sent", _AUTOMATIC, _("The recovery has been sent, and its result has yet to arrive.")
    RETRYING = "retrying", _AUTOMATIC, _("The task failed during its recovery, and is using its own retries.")

    # Closed.
    GIVEN_UP = "given_up", _CLOSED, _("Nothing more is sent unless an operator reopens the letter.")
