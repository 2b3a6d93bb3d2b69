"""Forms that start and control a recovery run, set its JSON Patch, and pause or resume recovery and the queues.

`StartForm` produces the run's `Plan`, which says how fast the run sends letters and when it stops.
`deadletters.recovery.plan` documents each option.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Self

from django import forms
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext

from deadletters.base.fields import LocalDateTimeField, ReasonField
from deadletters.connectors.registry import load_all_connectors
from deadletters.contents.payloads.patches import Patch
from deadletters.models import RecoveryRun
from deadletters.recovery import plan
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.queries.notes import RunNotes
from deadletters.web.common.forms import NOTES_NOT_LOADED, ActionForm, NoteCheckingForm, VersionedActionForm
from queues.core.sources import SOURCES
from queues.models.controls import RECOVERY

TYPE_COUNT_ABOVE = 10_000
"""To start a run with more letters than this, the user has to confirm by typing their number."""

PRESETS = {
    "standard": Plan(),
    "careful": Plan(canary=1, ramp=2, rate=5, in_flight=50, stop_failures=3, stop_share=0.1),
    "fast": Plan(ramp=0, in_flight=10_000),
}
PRESET_LABELS = {
    "standard": _("Standard"),
    "careful": _("Careful"),
    "fast": _("Fast"),
}
PRESET_DESCRIPTIONS = {
    "standard": _("Try 5 letters first, then send more as they are recovered. Stop if too many fail."),
    "careful": _("Try 1 letter first, then send at most 5 per second. Stop sooner if letters fail."),
    "fast": _("Try 5 letters first, then send all the others. Stop if too many fail."),
}
SMALL_RUN_DESCRIPTIONS = {
    "standard": _("Send the letters without trying one first."),
    "careful": _("Try 1 letter first, and send the rest only if it succeeds."),
}
"""The presets of a run with no more letters than the standard canaries. "Fast" would equal "Standard" there."""


class StartForm(VersionedActionForm, NoteCheckingForm):
    """The options with which an operator starts a recovery run. `get_plan` converts them to a `Plan`.

    The user chooses a preset, such as "Careful". The optional fields that are listed in `ADVANCED` override single
    values of that preset.
    """

    preset = forms.ChoiceField(
        label=_("Pace"), choices=PRESET_LABELS, initial="standard", required=False, widget=forms.RadioSelect
    )
    duplicates = forms.ChoiceField(
        label=_("Identical calls"),
        choices=Duplicates,
        initial=Duplicates.SEQUENTIAL,
        required=False,
        widget=forms.RadioSelect,
    )
    ignore_eta = forms.BooleanField(label=_("Send scheduled tasks now"), required=False)
    include_held = forms.BooleanField(label=_("Include held letters"), required=False)
    skip_warned = forms.BooleanField(label=_("Skip letters that have warnings"), required=False)
    skip_noted = forms.BooleanField(
        label=_("Skip letters that have notes"),
        help_text=_(
            "Letters that have a note, or whose subject has one, are held and keep blocking their streams. "
            "If another letter makes the same call and has no note, the run sends that letter."
        ),
        required=False,
    )
    # A worker refuses a letter if its task's parameters have changed since the failure. These two options say how the
    # worker should pass the stored arguments of such a letter: by parameter name, or in their stored order.
    by_name = forms.BooleanField(
        label=_("Recover by name"),
        help_text=_("Choose this if the sender had the old signature. “Before you start” shows both calls."),
        required=False,
    )
    by_position = forms.BooleanField(
        label=_("Recover by position"),
        help_text=_(
            "Letters with the same source, task and parameter names as a refused letter get their arguments in the "
            "stored order, unchecked. Choose this if the sender had the new signature, or a parameter was only renamed."
        ),
        required=False,
    )
    # The number of letters that the user confirms. For a large run, `__init__` makes the user type it.
    count = forms.IntegerField(widget=forms.HiddenInput, required=False)
    reason = ReasonField()

    canary = forms.IntegerField(
        label=_("Letters to try first"),
        help_text=_("0 for none."),
        min_value=0,
        max_value=plan.MAX_CANARY,
        required=False,
    )
    ramp = forms.FloatField(
        label=_("Letters per success"),
        help_text=_("How many more to send for each recovered letter. 0 for full speed."),
        min_value=0,
        max_value=plan.MAX_RAMP,
        required=False,
    )
    rate = forms.FloatField(
        label=_("Letters per second"),
        help_text=_("0 for no limit."),
        min_value=0,
        max_value=plan.MAX_RATE,
        required=False,
    )
    in_flight = forms.IntegerField(
        label=_("Letters at a time"),
        help_text=_("The maximum number of letters that are recovering at once."),
        min_value=1,
        max_value=plan.MAX_IN_FLIGHT,
        required=False,
    )
    stop_failures = forms.IntegerField(
        label=_("Stop after failures"), help_text=_("0 never stops the run."), min_value=0, required=False
    )
    stop_percent = forms.FloatField(
        label=_("Failure rate (%)"),
        help_text=_("The run stops only if the failure rate also reaches this value."),
        min_value=0.01,
        max_value=100,
        required=False,
    )
    deadline_minutes = forms.IntegerField(
        label=_("Timeout (minutes)"),
        help_text=_("How long to wait for each result."),
        min_value=1,
        max_value=plan.MAX_DEADLINE_SECONDS // 60,
        required=False,
    )
    starts_at = LocalDateTimeField(label=_("Start at"), required=False)

    ADVANCED = ("canary", "ramp", "rate", "in_flight", "stop_failures", "stop_percent", "deadline_minutes", "starts_at")
    ADVANCED_FOR_ONE_LETTER = ("deadline_minutes", "starts_at")
    COUNTED = ("include_held", "skip_warned", "skip_noted", "duplicates")
    """The options that change the number of letters to send."""

    def __init__(self, *args: Any, letter_count: int, run: RecoveryRun, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.letter_count = letter_count
        sources = run.sources or ()
        connectors = load_all_connectors()
        # With `has_workers`, the template may offer `by_position`: the run has tasks that a worker could refuse.
        self.has_workers = any(connectors[name].kind.is_worker for name in sources if name in connectors)
        # With `is_routable`, the template offers to change the letters' destination, which counts as an edit.
        self.is_routable = len(sources) == 1 and sources[0] in connectors and connectors[sources[0]].supports_edits
        for name in self.COUNTED:
            self.fields[name].widget.attrs["class"] = "counted"
        self.confirmed_count = letter_count
        if letter_count > TYPE_COUNT_ABOVE:
            if not self["include_held"].value():  # `snapshot_size` leaves out the held letters.
                self.confirmed_count = run.snapshot_size or letter_count
            label = _("Type %(count)s to confirm the number of letters") % {"count": self.confirmed_count}
            self.fields["count"] = forms.IntegerField(label=label)
        else:
            self.fields["count"].initial = letter_count

    def clean_count(self) -> int | None:
        """Return the number of waiting letters, which the service expects, if the user has confirmed their number."""
        count: int | None = self.cleaned_data["count"]
        if self.letter_count <= TYPE_COUNT_ABOVE:
            return count
        if count != self.confirmed_count:
            raise forms.ValidationError(_("This is not the number of letters."), code="invalid")
        return self.letter_count

    def get_skip_plan(self) -> Plan:
        """Return a plan with the `COUNTED` options as the form shows them, even if it is unbound or invalid."""
        is_newest = self["duplicates"].value() == Duplicates.NEWEST
        return Plan(
            include_held=bool(self["include_held"].value()),
            skip_warned=bool(self["skip_warned"].value()),
            skip_noted=bool(self["skip_noted"].value()),
            duplicates=(Duplicates.NEWEST if is_newest else Duplicates.SEQUENTIAL).value,
        )

    def set_run_notes(self, notes: RunNotes | None) -> None:
        """Record which notes the review page shows for the run's letters. `notes` is None if they failed to load.

        The form remembers the ID of the newest note. If another note is added before the user submits, the submission
        is rejected, so that the user can read that note first.

        This method also puts the number of letters with notes into the label of the `skip_noted` checkbox.
        """
        self.initial["latest_note"] = notes.latest_id if notes else NOTES_NOT_LOADED
        if notes:
            label = ngettext("Skip %(count)s letter with a note", "Skip %(count)s letters with notes", notes.total)
            self["skip_noted"].label = label % {"count": f"{notes.total:,}"}

    @property
    def presets(self) -> list[tuple[Any, str]]:
        """A (radio button, description) pair for each preset that applies to a run of this size."""
        if self.letter_count <= 1:
            return []
        is_small = self.letter_count <= PRESETS["standard"].canary
        descriptions = SMALL_RUN_DESCRIPTIONS if is_small else PRESET_DESCRIPTIONS
        radios = {radio.data["value"]: radio for radio in self["preset"]}
        return [(radios[name], str(description)) for name, description in descriptions.items()]

    @property
    def advanced_fields(self) -> list[forms.BoundField]:
        """The advanced fields that apply to a run of this size, and any other that has an error to correct."""
        names = self.ADVANCED if self.letter_count > 1 else self.ADVANCED_FOR_ONE_LETTER
        return [self[name] for name in self.ADVANCED if name in names or name in self.errors]

    @property
    def uses_advanced(self) -> bool:
        return any(self.data.get(name) for name in self.ADVANCED)

    def get_plan(self) -> Plan:
        """Return the plan of a valid form. Raises `ValidationError` for a value that `Plan` rejects."""
        overrides = {name: self.cleaned_data[name] for name in self.ADVANCED if self.cleaned_data[name] is not None}
        # The form uses 0 for "no limit", whereas `Plan` uses None.
        for name in ("rate", "stop_failures"):
            if overrides.get(name) == 0:
                overrides[name] = None
        if "stop_percent" in overrides:
            overrides["stop_share"] = overrides.pop("stop_percent") / 100
        if "deadline_minutes" in overrides:
            overrides["deadline_seconds"] = overrides.pop("deadline_minutes") * 60
        overrides["duplicates"] = self.cleaned_data["duplicates"] or Duplicates.SEQUENTIAL.value
        preset = PRESETS[self.cleaned_data["preset"] or "standard"]
        checkboxes = {
            name: self.cleaned_data[name]
            for name in ("ignore_eta", "include_held", "skip_warned", "skip_noted", "by_name", "by_position")
        }
        return replace(preset, **checkboxes, **overrides)


class RunActionForm(forms.Form):
    """The submission of a button that pauses, resumes, stops or discards a run, or makes a waiting run continue.

    `seen_at` is the time at which the page was rendered. It keeps the action "end_wait" from ending a wait that began
    later, and that the user has therefore not seen.
    """

    action = forms.ChoiceField(choices=[(name, name) for name in ("pause", "resume", "end_wait", "stop", "discard")])
    seen_at = LocalDateTimeField(required=False)
    reason = ReasonField()


class PatchForm(VersionedActionForm):
    """A JSON Patch to apply to the payload of each letter in a run.

    The `patch` field cleans to a `Patch`, or to None if the user has pressed Remove.
    """

    patch = forms.CharField(
        label=_("JSON Patch"),
        help_text=_("An array of add, remove, replace, move, copy and test operations (RFC 6902)."),
        widget=forms.Textarea(attrs={"rows": 10, "spellcheck": "false", "class": "patch-input"}),
    )

    def clean_patch(self) -> Patch | None:
        if self.data.get("step") == "remove":
            return None
        try:
            return Patch(self.cleaned_data["patch"])
        except forms.ValidationError as error:
            raise forms.ValidationError(error.messages) from error


class JointPauseForm(ActionForm):
    """Pause recovery and whole queues, with one reason. The service checks the permission for each target."""

    targets = forms.MultipleChoiceField(
        label=_("What to pause"),
        choices={target: target for target in (RECOVERY, *SOURCES)},
        initial=[RECOVERY],
        widget=forms.CheckboxSelectMultiple(attrs={"autocomplete": "off"}),  # A restored tick could move.
        help_text=_("Work that has started still finishes."),
        required=False,
    )
    reason = ReasonField(label=_("Reason"), help_text=_("Shown on every page."))

    @classmethod
    def offering(cls, choices: Mapping[str, str]) -> Self:
        """Return an unbound form with a check box for each of `choices`, which maps targets to their labels."""
        form = cls()
        field: Any = form.fields["targets"]
        field.choices = choices
        return form


class JointResumeForm(forms.Form):
    """End the joint pause that began at `paused_at`. An outdated page therefore cannot end a later pause."""

    paused_at = LocalDateTimeField()
