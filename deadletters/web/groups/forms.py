"""Forms for triaging and merging failure groups.

Each action on a group's own page is a subclass of `GroupActionForm`. `BulkTriageForm` and `MergeForm` act on the groups
that are selected in the list.

Every form submits the `row_version` that the user saw, so that an action is rejected as stale if the group has changed
in the meantime.

Two fields of a group have names that differ from the page's: `operator_disposition` stores whether the group is held,
and `fixed_in_generation` is the build in which its error was fixed.
"""

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, ClassVar, NamedTuple
from urllib.parse import urlencode
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError
from django.template.loader import render_to_string
from django.utils import timezone
from django.utils.text import Truncator
from django.utils.translation import gettext_lazy as _

from deadletters.audit.changes import FieldChange
from deadletters.base.display import dates
from deadletters.base.fields import ReasonField
from deadletters.base.filters import SIZES
from deadletters.groups import merging, services
from deadletters.groups.queries import counts
from deadletters.groups.queries.mutes import has_mute
from deadletters.groups.snapshots import TEXT_FIELDS
from deadletters.letters.descriptions import described, group_title
from deadletters.letters.forms import GroupTriageForm
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import Disposition, FailureGroup, GroupState, LegalHold
from deadletters.web.common.forms import ActionForm, SeenField, VersionedActionForm
from queues.masking.text import mask_text

MUTE_DURATIONS = {"1h": timedelta(hours=1), "24h": timedelta(hours=24), "7d": timedelta(days=7)}

EFFECTS = {
    "hold": _(
        "Stops automatic recovery of the group’s letters, including new ones, until you release it, but does not "
        "silence its notifications."
    ),
    "mute": _("Silences the group’s notifications for a time. Automatic recovery goes on; to stop it, press Hold."),
    "resolve": _(
        "Marks the error as gone, so that a new failure is a regression. It does not send or close letters. To send "
        "them, press Recover, or turn on “Also try once after each deploy” in their policy."
    ),
}
"""The explanations that the pages show next to the Hold, Mute and Resolve actions."""

_FIELD_LABELS = {
    "state": _("Status"),
    "is_held": _("Held"),
    "owner": _("Owner"),
    "muted_until": _("Muted until"),
    "fixed_in_generation": _("Resolved in build"),
    "ticket": _("Ticket"),
    "runbook": _("Runbook"),
}


def describe_triage(group: FailureGroup) -> dict[str, str]:
    """Return the group's triage fields as {label: masked text}, for example {"Owner": "ada", "Held": "Yes"}."""
    values = {name: getattr(group, name) for name in _FIELD_LABELS}
    values["state"] = group.get_state_display()
    values["is_held"] = _("Yes") if group.is_held else ""
    if group.muted_until:
        values["muted_until"] = dates.format_with_utc(group.muted_until, timezone.get_current_timezone())
    return {str(_FIELD_LABELS[name]): mask_text(str(value or "")) for name, value in values.items()}


def describe_group(group: FailureGroup) -> str:
    """Return a group's title and sample message, masked, for use in a list of choices."""
    title = group_title(group)
    message = mask_text(described(group).sample_message)
    description = message if message.startswith(title) else f"{title}: {message}".removesuffix(": ")
    return Truncator(description).chars(160)


class GroupActionForm(VersionedActionForm):
    """The base class of the forms on a group's page, one for each action such as Hold or Resolve.

    A subclass sets the action's `name` and its `success_message`. It also gives the new values of the group's fields:
    in `fixed_changes` if they are constant, and otherwise by overriding `get_changes`.

    Each form has two extra hidden fields:

    - `action` contains `name`. The view uses it to choose the form class.
    - `seen` contains the group's values as the page showed them. If the group has changed since, the error lists the
      differences.
    """

    name: ClassVar[str]
    success_message: Any
    fixed_changes: ClassVar[Mapping[str, object]]
    """The new values of the group's fields, if they do not depend on the user's input."""

    action = forms.CharField(widget=forms.HiddenInput)
    seen = SeenField()

    def __init__(self, data: Any = None, *, group: FailureGroup, user: Any) -> None:
        initial = {"action": self.name, "row_version": group.row_version, "seen": describe_triage(group)}
        super().__init__(data, initial=initial)
        self.group = group
        self.user = user
        self.cancellation = Cancellation()  # After `save`, the queued recoveries that a hold has cancelled.

    def get_changes(self) -> Mapping[str, object]:
        """Return the new values of the group's fields."""
        return self.fixed_changes

    def save(self) -> bool:
        """Apply the action to the group, and return True if that changed anything.

        Exceptions from `services.change_group`, such as `StaleChange`, are left to the caller.
        """
        changes = services.change_group(
            group_id=self.group.pk,
            user=self.user,
            changes=self.get_changes(),
            reason=self.cleaned_data.get("reason", ""),
            row_version=self.cleaned_data["row_version"],
            open_count=self.cleaned_data.get("open_count"),
        )
        self.cancellation = changes.cancellation
        return bool(changes)

    def reject_as_stale(self, group: FailureGroup) -> None:
        """Add a conflict error that lists how the current `group` differs from the values that the user saw.

        The hidden fields get the current values, so that the user can review the differences and submit the form again.
        """
        current = describe_triage(group)
        changes = SeenField.compare(self.cleaned_data.get("seen"), current)
        self.add_conflict(changes, row_version=group.row_version, seen=urlencode(current))


class AssignForm(GroupActionForm):
    name = "assign"
    success_message = _("Owner updated.")

    owner = GroupTriageForm.copy_field("owner")

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields["owner"].initial = self.user.get_username()

    def get_changes(self) -> Mapping[str, object]:
        return {"owner": self.cleaned_data["owner"]}


class MuteForm(GroupActionForm):
    name = "mute"
    success_message = _("Group muted.")

    condition = forms.ChoiceField(
        label=_("Mute"),
        choices={
            "1h": _("For 1 hour"),
            "24h": _("For 24 hours"),
            "7d": _("For 7 days"),
            "muted_until": _("Until a date"),
        },
    )
    muted_until = GroupTriageForm.copy_field("muted_until", label=_("Date"))

    def clean(self) -> None:
        needs_date = self.cleaned_data.get("condition") == "muted_until"
        if needs_date and "muted_until" not in self.errors and not self.cleaned_data["muted_until"]:
            self.add_error("muted_until", self.fields["muted_until"].error_messages["required"])

    def get_changes(self) -> Mapping[str, object]:
        condition = self.cleaned_data["condition"]
        if condition in MUTE_DURATIONS:
            return {"muted_until": timezone.now().replace(microsecond=0) + MUTE_DURATIONS[condition]}
        return {"muted_until": self.cleaned_data["muted_until"]}


class UnmuteForm(GroupActionForm):
    name = "unmute"
    success_message = _("Group unmuted.")
    fixed_changes = {"muted_until": None}


class HoldForm(GroupActionForm):
    name = "hold"
    success_message = _("Group held. Its letters follow within seconds.")
    fixed_changes = {"operator_disposition": Disposition.HOLD_INDEFINITELY.value}

    reason = ReasonField()


class ReleaseForm(GroupActionForm):
    name = "release"
    success_message = _("Group released. Its letters follow within seconds.")
    fixed_changes = {"operator_disposition": Disposition.NONE.value}


class ResolveForm(GroupActionForm):
    """Mark a group's error as fixed. The group's state becomes `FIXED` if the user names a build, or else `RESOLVED`.

    The group may have gained failures since the user loaded the page. The usual `row_version` check misses those,
    because a new failure does not change the version. The form therefore also submits `open_count`, the number of open
    letters that the page showed.
    """

    name = "resolve"
    success_message = _("Group resolved.")

    open_count = forms.IntegerField(widget=forms.HiddenInput, min_value=0)
    fixed_in_generation = GroupTriageForm.copy_field(
        "fixed_in_generation",
        label=_("Resolved in build (optional)"),
        help_text=_("Only a failure on this build or a later one is then a regression."),
    )

    def get_changes(self) -> Mapping[str, object]:
        build = self.cleaned_data["fixed_in_generation"]
        state = GroupState.FIXED if build else GroupState.RESOLVED
        return {"state": state.value, "fixed_in_generation": build}

    def reject_as_stale(self, group: FailureGroup) -> None:
        """Add the conflict error, and also list a change in the number of open letters."""
        super().reject_as_stale(group)
        seen_count = self.cleaned_data.get("open_count")
        current_count = services.count_open(group)
        if seen_count != current_count:
            self.changes = [*self.changes, FieldChange(str(_("Open letters")), seen_count, current_count)]
            # Put the current count into the hidden field, so that the user can submit the form again.
            self.data = {**dict(self.data.items()), "open_count": str(current_count)}


class ReopenForm(GroupActionForm):
    name = "reopen"
    success_message = _("Group reopened.")
    fixed_changes = {"state": GroupState.ONGOING.value, "fixed_in_generation": None}


class LinksForm(GroupActionForm):
    name = "links"
    success_message = _("Links saved.")

    ticket = GroupTriageForm.copy_field("ticket")
    runbook = GroupTriageForm.copy_field("runbook")

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in ("ticket", "runbook"):
            self.fields[name].initial = mask_text(getattr(self.group, name) or "")
            self.fields[name].show_hidden_initial = True

    def get_changes(self) -> Mapping[str, object]:
        # Save only the fields that the user has edited. The form shows masked links, so saving an unedited field could
        # replace the real link with its masked text. After a conflict, it could also undo another user's edit.
        return {name: self.cleaned_data[name] for name in ("ticket", "runbook") if name in self.changed_data}


class UnmergeForm(GroupActionForm):
    name = "unmerge"

    merged_id = forms.TypedChoiceField(
        label=_("Restore as a separate group"), coerce=UUID, widget=forms.RadioSelect(attrs={"autocomplete": "off"})
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.merged_groups = merging.get_merged_groups(self.group)
        field: Any = self.fields["merged_id"]
        field.choices = [(group.pk, describe_group(group)) for group in self.merged_groups]

    def save(self) -> bool:
        data = self.cleaned_data
        group = merging.unmerge_group(group_id=data["merged_id"], user=self.user, row_version=data["row_version"])
        sentences = [_("Group unmerged.")]
        if group.is_held:
            sentences.append(_("Both groups stay held, until you release each."))
        if LegalHold.objects.filter(group_id=group.pk, lifted_at=None).exists():
            sentences.append(_("Both groups stay under a legal hold."))
        self.success_message = " ".join(map(str, sentences))
        return True


ACTION_FORMS = {form.name: form for form in GroupActionForm.__subclasses__()}
"""The form class of each action on a group's page, by the action's name."""


class SeenGroup(NamedTuple):
    """A selected group, with the version and the number of open letters that it had when the page was loaded."""

    id: UUID
    row_version: int
    open_count: int


class SeenGroupsField(forms.Field):
    """A selection of at most one page of groups. It cleans to a list of `SeenGroup`, sorted by ID.

    Each group is submitted as "<id>:<row version>:<number of open letters>".
    """

    widget = forms.MultipleHiddenInput
    default_error_messages = {"required": _("Select at least one group."), "invalid": _("The selection is invalid.")}

    def to_python(self, value: Any) -> Sequence[SeenGroup]:
        try:
            parts = [text.split(":") for text in value or ()]
            groups = {UUID(pk): SeenGroup(UUID(pk), int(version), int(count)) for pk, version, count in parts}
        except ValueError as error:
            raise ValidationError(self.error_messages["invalid"], code="invalid") from error
        if len(groups) > max(SIZES):
            raise ValidationError(self.error_messages["invalid"], code="invalid")
        return sorted(groups.values())


class BulkTriageForm(ActionForm):
    """An action on the groups that are selected in the list."""

    groups = SeenGroupsField()
    action = forms.ChoiceField(choices={name: name for name in ("assign", "mute", "hold", "resolve", "merge")})

    def get_changes(self, user: Any) -> Mapping[str, object]:
        """Return the field values that the chosen action sets on each group. Do not call this for "merge"."""
        changes: dict[str, Mapping[str, object]] = {
            "assign": {"owner": user.get_username()},
            "mute": {"muted_until": timezone.now().replace(microsecond=0) + MUTE_DURATIONS["1h"]},
            "hold": HoldForm.fixed_changes,
            "resolve": {"state": GroupState.RESOLVED.value, "fixed_in_generation": None},
        }
        return changes[self.cleaned_data["action"]]


class MergeForm(ActionForm):
    """Merges the selected groups into the one that the user chooses."""

    groups = SeenGroupsField()
    target = forms.TypedChoiceField(
        label=_("Group to keep"),
        help_text=_("It keeps its title and receives the letters and notes of the others."),
        coerce=UUID,
        widget=forms.RadioSelect(attrs={"autocomplete": "off"}),
    )
    reason = ReasonField()

    def __init__(self, data: Any = None, *, groups: Sequence[FailureGroup]) -> None:
        # The format of `SeenGroupsField`.
        seen = [f"{group.pk}:{group.row_version}:{group.open_letters}" for group in groups]
        super().__init__(data, initial={"groups": seen, "target": groups[0].pk if groups else None})
        field: Any = self.fields["target"]
        totals = counts.count_by_group([group.pk for group in groups])
        field.choices = [(group.pk, _render_choice(group, groups, totals[group.pk].total)) for group in groups]


def _render_choice(group: FailureGroup, groups: Sequence[FailureGroup], total: int) -> str:
    """Return the label of a group in `MergeForm`: its own triage, and what keeping it would lose of the others'."""
    now = timezone.now()
    combined = merging.preview_merge(group, groups)
    lost = {
        _FIELD_LABELS[name]: sorted({getattr(other, name) or "" for other in groups} - {getattr(combined, name), ""})
        for name in TEXT_FIELDS
    }
    context = {
        "description": describe_group(group),
        "group": group,
        "total": total,
        "is_muted": has_mute(group, now),
        "combined": combined,
        "lost": [(label, value) for label, values in lost.items() for value in values],
    }
    return render_to_string("deadletters/groups/_merge_choice.html", context)
