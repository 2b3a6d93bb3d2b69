"""Forms for the actions on one letter.

A letter can change while a user is looking at its page. Each `LetterActionForm` therefore has a hidden `digest`, a hash
of the values that its action depends on. If the submitted digest is no longer current, the form reports a conflict
(status 409). A second hidden field, `seen`, has the values that the page showed, so that the form can list the changes.
"""

from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from django import forms
from django.core.exceptions import ValidationError
from django.core.validators import EMPTY_VALUES
from django.urls import reverse
from django.utils.translation import gettext_lazy as _

from deadletters.audit.changes import FieldChange
from deadletters.base.digests import get_digest
from deadletters.base.fields import ReasonField
from deadletters.client.messaging.messages import SIGNATURE_CHANGED
from deadletters.contents.errors.error_lines import get_error_line
from deadletters.contents.payloads.letters import mask_field, mask_letter
from deadletters.contents.payloads.patches import set_arguments
from deadletters.contents.payloads.secrets import get_masked_warnings
from deadletters.letters.actions import ACTIONS, Action
from deadletters.letters.calls import describe_task
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.detail import get_last_actor
from deadletters.letters.queries.released import find_released_messages
from deadletters.models import DeadLetter
from deadletters.notes.queries import get_related_notes
from deadletters.web.common.forms import ActionForm, NoteCheckingForm, SeenField
from queues.masking.text import mask_text

STATE_COLUMNS = (
    "recovery_status",
    "operator_disposition",  # What an operator has requested, such as a hold.
    "decided_at",  # When an operator last released or reopened the letter.
    "occurrence_count",  # The number of failures.
    "edited_version",  # The payload's version, or None if the payload is still the original (version 1).
    "destination",
)
"""The columns that describe a letter's state. For most actions, a change to any of them is a conflict."""


def get_action_digest(action: Action, letters: Iterable[DeadLetter]) -> str:
    """Return a hash with which a form detects that `letters` changed after the page was loaded.

    The hash covers only the columns that are relevant to `action`. For example, a user can still assign a letter whose
    automatic recovery has started in the meantime.
    """
    # `action.fields` are the columns that the user fills in, and `action.values` are those that the action sets itself.
    if action.name == "note":
        columns = []  # A note can be added in any state.
    elif action.fields and not action.values:  # The action only saves user input, such as an owner.
        # The only conflicts are a new failure, and another change to the same fields.
        columns = ["occurrence_count", *action.fields]
    else:
        columns = [*STATE_COLUMNS, *action.values, *action.fields]
    return get_digest([[letter.pk, *(getattr(letter, name) for name in columns)] for letter in letters])


def describe_state(letter: DeadLetter) -> dict[str, str]:
    """Return the letter's state as a mapping of labels to masked text, for showing what changed after a conflict."""
    values = {
        _("Status"): letter.get_recovery_status_display(),
        _("Failures"): letter.occurrence_count,
        _("Error"): get_error_line(mask_field(letter.error_text)),
        _("Payload version"): letter.edited_version or 1,
        _("Destination"): letter.destination,
        _("Requested"): letter.get_operator_disposition_display(),
        _("Owner"): letter.owner,
    }
    return {str(label): mask_text(str(value or "")) for label, value in values.items()}


class LetterActionForm(ActionForm):
    """Base class for the form of an action on one letter. It detects that the letter changed after the page loaded.

    When handling a submission, lock `letter` first, so that it cannot change after `is_valid_and_current` checks it.
    """

    action: Action

    digest = forms.CharField(label=_("Letter state"), widget=forms.HiddenInput)
    seen = SeenField()

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.letter = letter
        self.initial.update(digest=get_action_digest(self.action, [letter]), seen=describe_state(letter))

    def is_valid_and_current(self) -> bool:
        """Return True if the form is valid and the letter is unchanged. A change adds a conflict to the errors."""
        self.is_valid()
        submitted_digest = self.cleaned_data.get("digest")
        if submitted_digest and submitted_digest != self.initial["digest"]:
            self.add_conflict(self.get_changes(), digest=self.initial["digest"], seen=urlencode(self.initial["seen"]))
        return not self.errors

    def get_changes(self) -> list[FieldChange]:
        """Return how the letter differs from what the user saw, and who acted on it last. Call after validation."""
        changes = SeenField.compare(self.cleaned_data.get("seen"), self.initial["seen"])
        actor = get_last_actor(self.letter)
        if actor:
            changes.append(FieldChange(str(_("Last action by")), None, actor))
        return changes


class SendingForm(LetterActionForm, NoteCheckingForm):
    """Base class for the form of an action that can send a letter again.

    The page shows the letter's `warnings` and `notes` with the form. The user should read them before sending, so a
    change to the warnings or a new note is a conflict.
    """

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(letter, *args, **kwargs)
        self.warnings = get_masked_warnings(letter)
        if self.warnings:
            self.initial["digest"] = get_digest([self.initial["digest"], self.warnings])
        self.notes = get_related_notes([letter.pk])
        self.set_notes(self.notes)

    def is_valid_and_current(self) -> bool:
        self.is_valid_without_new_notes()  # Adds its conflict to the errors, which are checked next.
        return super().is_valid_and_current()


class RecoverForm(SendingForm):
    """Recovers a letter.

    The letter's page must submit the hidden `digest` field, which detects that the letter has changed. A script can
    instead send a POST with no fields, which recovers the letter in its current state.

    A worker refuses to recover a Celery task if a deploy has changed the task's signature, for example from
    `charge(order, amount)` to `charge(amount, order)`. The user can then choose `by_name` or `by_position`.

    Attributes:
        by_name: Let the worker reorder the arguments, so that each goes to the parameter with its original name.
        by_position: Pass the arguments in their original order. The worker does not check the signature.
        ignore_eta: Send a task now, even if it is scheduled for later.
    """

    action = ACTIONS["recover"]

    by_name = forms.BooleanField(required=False)
    ignore_eta = forms.BooleanField(required=False)
    by_position = forms.BooleanField(required=False)

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(letter, *args, **kwargs)
        submitted_fields = self.data.keys() - {"csrfmiddlewaretoken"}
        self.fields["digest"].required = bool(submitted_fields)

    def clean_by_name(self) -> bool:
        """Return True if the user asked to match the task's arguments by parameter name, and that option applies.

        The option applies if a worker has refused the task, and matching by name would fix that (`fits_by_name`).
        Choosing both `by_name` and `by_position` is an error.
        """
        # `by_position` is cleaned after this field, so it is not in `cleaned_data` yet.
        if self.cleaned_data["by_name"] and self.data.get("by_position"):
            raise forms.ValidationError(_("Recover either by name or by position."))
        return bool(self.cleaned_data["by_name"]) and self.letter.fits_by_name

    def clean_by_position(self) -> bool:
        """Return True if the user asked to pass the task's arguments by position, and that option still applies.

        The option applies after a worker has refused the task because its signature changed. If the refusal has since
        been cleared, the task is sent normally, and the worker checks its arguments again.
        """
        return self.cleaned_data["by_position"] and self.letter.refusal_code == SIGNATURE_CHANGED


class TriageActionForm(LetterActionForm):
    """The form for a triage action on one letter, such as hold, give up or assign.

    The form has a field for each value that the action asks for, such as the owner.

    An action can unblock the letter's stream. The `released` attribute then describes the queued messages that will
    run. If their message types change before the user submits the form, the submission is a conflict.
    """

    decision = forms.CharField(widget=forms.HiddenInput, required=False)  # The action's name, for the view.
    reason = ReasonField()

    def __init__(self, letter: DeadLetter, action: Action, data: Any = None) -> None:
        self.action = action
        initial = {"decision": action.name, **{name: getattr(letter, name) for name in action.fields}}
        super().__init__(letter, data, initial=initial, auto_id=f"{action.name}_%s")
        self.fields = {name: LetterTriageForm.copy_field(name) for name in action.fields} | self.fields
        self.fields["reason"].required = action.needs_reason
        letters = DeadLetter.objects.filter(pk=letter.pk)
        may_unblock = action.unblocks_stream and letter.stream_id
        self.released = find_released_messages(letters) if may_unblock else None
        if self.released:
            self.initial["digest"] = get_digest([self.initial["digest"], self.released.type_names])

    @property
    def url(self) -> str:
        name = "assign" if self.action.name == "assign" else "set_status"
        return reverse(f"deadletters:letter_{name}", args=[self.letter.pk])

    def clean(self) -> None:
        """Reject empty input if there is no value to clear, such as an empty owner for an unassigned letter."""
        names = self.action.fields
        submitted_values = [self.cleaned_data.get(name) for name in names]
        current_values = [self.initial.get(name) for name in names]
        if names and not self.errors and all(value in EMPTY_VALUES for value in submitted_values + current_values):
            self.add_error(names[0], ValidationError(_("Enter a value."), code="required"))


class EditForm(SendingForm):
    """Edits a payload in two steps: the first submission shows a diff, and the second saves the text.

    In the text, each secret is replaced by a numbered mask that refers to its value in the stored payload. For a task,
    the form also has a field for each named argument. A value in such a field replaces that argument in the payload.

    The following hidden fields remember what the page showed. The last two affect which values were masked.

    Attributes:
        previewed: A hash of the text whose diff the page showed.
        version: The payload version on which the text is based.
        was_unregistered: When the page was loaded, a worker had reported that it does not know the task.
        lacks_names: When the page was loaded, the names of the task's parameters were unknown.
    """

    action = ACTIONS["edit"]

    payload = forms.CharField(
        label=_("Payload (JSON)"),
        help_text=_("A secret appears as a numbered mask, which keeps its value unless you overwrite it."),
        strip=False,
        widget=forms.Textarea(
            attrs={"rows": 16, "class": "code", "spellcheck": "false", "autocomplete": "off", "data-no-draft": True}
        ),
    )
    reason = ReasonField(help_text=_("Required to save. Recorded with the new version and in the audit log."))
    previewed = forms.CharField(widget=forms.HiddenInput, required=False)
    version = forms.IntegerField(widget=forms.HiddenInput, required=False)
    was_unregistered = forms.BooleanField(widget=forms.HiddenInput, required=False)
    lacks_names = forms.BooleanField(widget=forms.HiddenInput, required=False)

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(letter, *args, **kwargs)
        contents = mask_letter(letter)
        self.parameters = contents.parameters
        self.initial.update(version=letter.edited_version or 1, lacks_names=not self.parameters)
        self.initial["was_unregistered"] = contents.was_unregistered

        task = describe_task(letter.message_type, contents)
        self.argument_fields = {}  # Maps the name of a form field to the name of its argument.
        arguments = task.arguments if task else ()
        for name, value in arguments:
            if name.isidentifier():
                widget = forms.TextInput(attrs={"placeholder": value, "autocomplete": "off", "data-no-draft": True})
                self.fields[f"argument_{name}"] = forms.CharField(label=name, required=False, widget=widget)
                self.argument_fields[f"argument_{name}"] = name
        self.order_fields(self.argument_fields)

    def clean(self) -> dict[str, Any] | None:
        data = self.cleaned_data
        if self.masking_has_changed():
            self.add_conflict()
        for field, name in self.argument_fields.items():
            if data.get(field) and "payload" in data:
                try:
                    data["payload"] = set_arguments(data["payload"], self.parameters, {name: data[field]})
                except ValidationError as error:
                    if error.error_dict["payload"][0].code == "invalid_argument":
                        self.add_error(field, _("Enter a JSON value. Put text in double quotes."))
                    else:
                        self.add_service_error(error)
        return super().clean()

    def clean_payload(self) -> str:
        return str(self.cleaned_data["payload"]).replace("\r\n", "\n")

    def masking_has_changed(self) -> bool:
        """Return True if the payload may be masked differently now than when the page was loaded.

        Which arguments count as secrets depends on what workers have reported about the task. A new report can arrive
        while the user is editing. The numbered masks in the submitted text may then refer to the wrong secrets.
        """
        # `initial` describes the letter now, and `cleaned_data` describes it when the page was loaded.
        if self.initial["was_unregistered"] and not self.cleaned_data.get("was_unregistered"):
            return True  # A worker has since reported that it does not know the task.
        # True if the parameter names were unknown then, and are known now.
        return bool(self.cleaned_data.get("lacks_names") and self.parameters)

    def payload_has_changed(self) -> bool:
        """Return True if the payload's version or its masking has changed since the user started to edit it."""
        return self.cleaned_data.get("version") != self.initial["version"] or self.masking_has_changed()

    def discard_submitted_payload(self) -> None:
        """Show the current payload, with the hidden fields that describe it, instead of the submitted text."""
        current = {name: self.initial[name] for name in ("payload", "version", "lacks_names", "was_unregistered")}
        self.data = {**dict(self.data.items()), **current}

    def mark_previewed(self) -> bool:
        """Mark the submitted text as previewed, and return True if the user had already seen its diff.

        The mark is the text's hash in the hidden `previewed` field. The result is therefore False for the first
        submission of a text, and True if the user submits the same text again.
        """
        digest = get_digest(self.cleaned_data["payload"])
        self.data = {**dict(self.data.items()), "previewed": digest}
        return bool(self.cleaned_data["previewed"] == digest)


class RestoreForm(LetterActionForm):
    """Restores an earlier version of a letter's payload."""

    action = ACTIONS["edit"]

    reason = ReasonField(required=True)


class PurgeForm(LetterActionForm):
    action = ACTIONS["purge"]

    unblock_stream = forms.BooleanField(label=_("Unblock the stream if this letter blocks it"), required=False)
    reason = ReasonField(required=True)

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(letter, *args, **kwargs)
        if letter.stream_id is None:
            del self.fields["unblock_stream"]


class RevealForm(ActionForm):
    """Selects one masked value of a letter to reveal, with a reason for the audit log.

    The form does not check the selection against `choices`, because the service that reveals the value validates it.
    """

    field = forms.CharField(label=_("Value"), strip=False, widget=forms.Select)
    reason = ReasonField(required=True)

    def __init__(self, *args: Any, choices: list[tuple[str, str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields["field"].widget.choices = choices


class DownloadForm(ActionForm):
    """Asks for the reason for downloading an unmasked payload, which the audit log records."""

    reason = ReasonField(required=True)
