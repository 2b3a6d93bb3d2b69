"""Define the actions that an operator can take on a dead letter, such as Recover, Hold and Give up.

Each `Action` in `_TABLE` states its permission, the statuses in which it is allowed, and the columns that it changes.
The services enforce these rules, and the pages, API, admin and CLI build their buttons and commands from them.
CONTRIBUTING.md explains how to add an action.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _

from deadletters.base import permissions
from deadletters.base.exceptions import reason_required
from deadletters.base.filters.letters import STATUSES
from deadletters.base.labels import get_label
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.letters import reopening
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERING, REDELIVERED, Event, get_statuses
from deadletters.models import DeadLetter, Disposition, HoldReason, RecoveryStatus

_STATUS_NAMES = {status: name for name, status in STATUSES.items()}


@dataclass(frozen=True, kw_only=True)
class Action:
    """The rules and labels of one action on a letter.

    An action with `values` or `fields` is a triage action, which `services.change_letter` applies. Every other action,
    such as Recover or Purge, has a service of its own.

    Attributes:
        name: The action's name in forms, the API and the CLI.
        permission: The permission that the user needs. It must be `permissions.RECOVER` if the action sends a letter,
            or lets a policy send it.
        statuses: The statuses in which the action is allowed.
        explain_obstacle: An extra check, for a letter whose status allows the action. It returns the reason for
            refusing the action, or "". See `get_obstacle`.
        obstacle_columns: The columns that `explain_obstacle` reads.
        values: The new values, by column. A value can be a function, which is called without arguments.
        fields: The fields of `LetterTriageForm` that the user enters.
        label: The action's name on buttons, such as "Hold".
        past_label: `label` in the past tense, for messages such as "Held 3 letters".
        description: The effect, in one sentence. It is shown wherever the action is chosen, and in `--help`.
        undo: The name of the action that reverses this one.
        is_destructive: The button that confirms the action is red.
        shows_effect: The letter's page shows `description` before it acts, even if the action needs no input.
        needs_reason: The user must enter a reason. In a list of letters, such an action is offered only as a bulk
            action, and the list must be filtered by status.
        has_button: False if the dashboard does not offer the action.
        icon: The name of an icon.
        key: The keyboard shortcut.
    """

    name: str
    label: Any
    permission: str
    statuses: Collection[int] = tuple(RecoveryStatus)
    explain_obstacle: Callable[[DeadLetter], str] | None = None
    obstacle_columns: Sequence[str] = ()
    values: Mapping[str, Any] = field(default_factory=dict)
    fields: Sequence[str] = ()
    past_label: Any = ""
    description: Any = ""
    undo: str = ""
    is_destructive: bool = False
    shows_effect: bool = False
    needs_reason: bool = False
    has_button: bool = True
    icon: str = ""
    key: str = ""

    def is_permitted(self, user: Any, letter: DeadLetter) -> bool:
        """Return True if the user has the action's permission for the letter's source."""
        return letter.source_table in get_allowed_sources(user, self.permission)

    def get_blocking_status(self, letter: DeadLetter) -> str | None:
        """Return None if the letter's status allows this action. Otherwise return its name, such as "given_up"."""
        if letter.recovery_status in self.statuses:
            return None
        return _STATUS_NAMES[letter.recovery_status]

    def get_obstacle(self, letter: DeadLetter) -> str:
        """Return the reason why this action is not possible for a letter, or "" if it is possible.

        The reason completes the sentence "The letter is …". An example is "without a destination".
        """
        if status := self.get_blocking_status(letter):
            return get_label(status)
        if self.explain_obstacle:
            return self.explain_obstacle(letter)
        return ""

    def describe_obstacle(self, letter: DeadLetter) -> str:
        """Return the result of `get_obstacle` as a whole sentence, or "" if the action is possible."""
        obstacle = self.get_obstacle(letter)
        message = _("“%(action)s” is not possible: the letter is %(status)s.")
        return obstacle and message % {"action": self.label, "status": obstacle}

    def check_reason(self, reason: str) -> None:
        """Raise `ValidationError` if a required reason is blank."""
        if self.needs_reason and not reason.strip():
            raise reason_required(str(_("for the audit log")))

    def check_status(self, letter: DeadLetter) -> None:
        """Raise `ValidationError`, with the code "wrong_status", if this action is not possible for the letter."""
        if message := self.describe_obstacle(letter):
            raise ValidationError({"action": ValidationError(message, code="wrong_status")})

    def get_values(self) -> dict[str, Any]:
        """Return `values`, with each function replaced by its result."""
        return {name: value() if callable(value) else value for name, value in self.values.items()}

    @property
    def has_form(self) -> bool:
        """True if the action's button on a letter's page opens a form, instead of acting at once."""
        return bool(self.fields or self.needs_reason or self.shows_effect)

    @property
    def is_in_menu(self) -> bool:
        """True if the action is destructive or rare, so that a letter's page offers it under More."""
        return self.is_destructive or self.needs_reason

    @property
    def cancels_recovery(self) -> bool:
        """True if the action can be applied to a recovering letter, and then cancels its unsent recovery."""
        return RECOVERING in self.statuses and cancels_recovery(self.values)

    @property
    def unblocks_stream(self) -> bool:
        """True if the action gives the letter up, so that the later messages of its stream no longer wait for it."""
        return self.values.get("recovery_status") == GIVEN_UP

    def applies_to(self, letter: DeadLetter) -> bool:
        """Return True if the action is possible for the letter, and would have an effect on it."""
        if letter.recovery_status == RECOVERING and self.cancels_recovery:
            return True
        if self.get_obstacle(letter):
            return False
        # An action without fixed values, such as Assign or Recover, is assumed to have an effect.
        if not self.values:
            return True
        return bool(get_differences(letter, self.get_values()))

    def has_button_for(self, status: int | None) -> bool:
        """Return True if the dashboard offers the action for letters with `status`.

        A `status` of None stands for a list of letters that is not filtered by status.
        """
        if status is None:
            return self.has_button and not self.needs_reason
        # An action is not offered for the status that it sets. For example, held letters get no Hold button.
        return self.has_button and status in self.statuses and status != self.values.get("recovery_status")


_TABLE = (
    # `get_statuses` returns the statuses in which the lifecycle rules allow any of the given events. `Event.CANCEL`
    # adds the recovering status, in which the action cancels a recovery that has not been sent yet.
    # In `values`, `"hold_reason": None` ends a hold that the system, rather than an operator, has placed.
    Action(name="recover", label=_("Recover"), permission=permissions.RECOVER, statuses=get_statuses(Event.SEND)),
    Action(
        name="retry_now",
        label=_("Retry now"),
        permission=permissions.RECOVER,
        statuses=(*get_statuses(Event.RELEASE), RECOVERING),
        explain_obstacle=lambda letter: str(_("without a destination")) if letter.unrecoverable_reason else "",
        obstacle_columns=("origin", "destination"),
        values={"operator_disposition": Disposition.RETRY_NOW, "recovery_status": OPEN, "hold_reason": None},
        past_label=_("Scheduled"),
        description=_("The scheduler recovers the letters, whatever their policy, unless they have warnings."),
        has_button=False,  # The dashboard offers Recover instead.
    ),
    Action(
        name="hold",
        label=_("Hold"),
        permission=permissions.TRIAGE,
        statuses=get_statuses(Event.HOLD, Event.CANCEL),
        values={"operator_disposition": Disposition.HOLD_INDEFINITELY, "recovery_status": HELD},
        past_label=_("Held"),
        description=_("Stops automatic recovery until an operator releases the hold."),
        undo="release",
        shows_effect=True,
        icon="state-held",
        key="h",
    ),
    Action(
        name="release",
        label=_("Release"),
        permission=permissions.RECOVER,
        statuses=(*get_statuses(Event.RELEASE), RECOVERING),
        values={"operator_disposition": Disposition.NONE, "recovery_status": OPEN, "hold_reason": None},
        past_label=_("Released"),
        description=_("Ends the hold, so that the policy starts again and counts its recoveries from zero."),
        undo="hold",
        shows_effect=True,
        key="h",
    ),
    Action(
        name="give_up",
        label=_("Give up"),
        permission=permissions.TRIAGE,
        statuses=get_statuses(Event.GIVE_UP, Event.CANCEL),
        values={"operator_disposition": Disposition.MARK_PERMANENTLY_FAILED, "recovery_status": GIVEN_UP},
        past_label=_("Gave up"),
        description=_(
            "Closes letters without recovering them and unblocks their streams, but a recovery that was already "
            "sent still runs."
        ),
        undo="reopen",
        is_destructive=True,
        shows_effect=True,
        icon="state-given-up",
    ),
    Action(
        name="reopen",
        label=_("Reopen"),
        permission=permissions.RECOVER,
        statuses=get_statuses(Event.REOPEN, to=OPEN),
        values={"operator_disposition": Disposition.NONE, "recovery_status": OPEN},
        past_label=_("Reopened"),
        description=_("Opens letters again, so that they can be recovered. Those that were held are held again."),
        undo="give_up",
    ),
    Action(
        name="reopen_recovered",
        label=_("Reopen and hold"),
        permission=permissions.RECOVER,
        statuses=get_statuses(Event.REOPEN, to=HELD),
        explain_obstacle=reopening.explain_obstacle,
        obstacle_columns=("source_table", "origin", "destination"),
        values={"operator_disposition": Disposition.HOLD_INDEFINITELY, "recovery_status": HELD},
        past_label=_("Reopened and held"),
        description=_(
            "Recovered letters are held, so that an operator can recover them again. That may repeat their work."
        ),
        needs_reason=True,
    ),
    Action(
        name="assign",
        label=_("Assign"),
        permission=permissions.TRIAGE,
        fields=("owner",),
        past_label=_("Assigned"),
        description=_("The new owner replaces any current owner."),
        icon="user",
        key="a",
    ),
    Action(
        name="note",
        label=_("Add note"),
        permission=permissions.ADD_NOTE,
        past_label=_("Added a note to"),
        description=_("A note also holds unresolved letters for inspection, so that no policy or deploy sends them."),
        key="n",
    ),
    Action(name="edit", label=_("Edit"), permission=permissions.EDIT_PAYLOAD, statuses=(OPEN, HELD)),
    Action(name="reveal", label=_("Reveal"), permission=permissions.REVEAL),
    Action(
        name="purge",
        label=_("Purge"),
        permission=permissions.PURGE,
        statuses=(OPEN, HELD, RecoveryStatus.RECOVERED, GIVEN_UP, REDELIVERED),
    ),
)

ACTIONS = {action.name: action for action in _TABLE}
TRIAGE_ACTIONS = {action.name: action for action in _TABLE if action.values or action.fields}
BULK_ACTIONS = {**TRIAGE_ACTIONS, "note": ACTIONS["note"]}
TRIAGE_PERMISSIONS = sorted({action.permission for action in TRIAGE_ACTIONS.values()})
BULK_PERMISSIONS = sorted({action.permission for action in BULK_ACTIONS.values()})
_CHANGED_COLUMNS = {name for action in _TABLE for name in (*action.values, *action.fields)}
TRIAGE_COLUMNS = sorted({"held_by_group", *_CHANGED_COLUMNS})
"""The columns that a letter must have loaded before a triage action is applied to it."""


def cancels_recovery(values: Mapping[str, Any]) -> bool:
    """Return True if new column `values` put a letter on hold or give it up. Both cancel an unsent recovery."""
    return values.get("recovery_status") in (HELD, GIVEN_UP)


def get_differences(letter: DeadLetter, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the columns that an action would change on a letter, with their new values.

    `values` are the column values that the action asks for. The letter's current state can override some of them. For
    example, a recovering letter keeps its status.
    """
    if values.get("operator_disposition") == Disposition.HOLD_INDEFINITELY:
        # A hold that the letter has inherited from its group becomes a hold on the letter itself.
        values = {**values, "held_by_group": None}
    has_own_hold = letter.operator_disposition == Disposition.HOLD_INDEFINITELY and not letter.held_by_group
    if has_own_hold and values.get("recovery_status") == GIVEN_UP:
        # Giving up replaces the disposition, so remember the operator's hold as one that outlasts it.
        values = {**values, "hold_reason": HoldReason.INSPECT}
    is_reopening = letter.recovery_status == GIVEN_UP and values.get("recovery_status") == OPEN
    if is_reopening and letter.hold_reason:
        # `hold_reason` shows that the letter was held when it was given up. Reopening restores that hold.
        values = {**values, "recovery_status": HELD}

    differences = {name: value for name, value in values.items() if value != getattr(letter, name)}
    if letter.recovery_status == RECOVERING:
        # A recovering letter keeps its status. Its disposition takes effect when the recovery ends.
        differences.pop("recovery_status", None)
    was_closed_by_report = is_reopening or letter.recovery_status == REDELIVERED
    if was_closed_by_report and letter.operator_disposition == Disposition.HOLD_INDEFINITELY:
        # A letter that a worker's report has closed still has its operator's hold, and keeps it when it is reopened.
        differences.pop("operator_disposition", None)
    return differences


def get_buttons(letter: DeadLetter) -> list[Action]:
    """Return the triage actions that the dashboard offers for a letter. The caller checks the user's permissions."""
    return [
        action
        for action in TRIAGE_ACTIONS.values()
        if action.has_button_for(letter.recovery_status) and action.applies_to(letter)
    ]
