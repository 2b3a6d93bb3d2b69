"""Forms for the actions on one letter.

Each form carries a signed snapshot of the letter as it was displayed. If a part that matters to the action has changed
by the time the form is submitted, the action is rejected and the differences are shown.
"""

from collections.abc import Mapping
from datetime import datetime
from hashlib import sha256
from typing import Any

from django import forms
from django.core import signing
from django.core.exceptions import ValidationError
from django.utils import timezone
from django.utils.translation import gettext_lazy as _

from deadletters.core import dates
from deadletters.letters import services
from deadletters.letters.queries.detail import get_error_line
from deadletters.letters.services.changes import MAX_BUILD, MAX_OWNER
from deadletters.models import DeadLetter, Disposition, RecoveryStatus
from deadletters.web.common.forms import ActionForm, FieldChange, LocalDateTimeField, ReasonField

SNAPSHOT_SALT = "deadletters.letter-snapshot"
SNAPSHOT_LABELS = {
    "id": _("Replaced by a later letter"),
    "status": _("Status"),
    "occurrence": _("Times dead-lettered"),
    "version": _("Payload version"),
    "decision": _("Decision"),
    "owner": _("Owner"),
    "muted_until": _("Muted until"),
    "muted_until_build": _("Muted until build"),
}

DISPOSITIONS = {
    "hold": Disposition.HOLD_INDEFINITELY,
    "release": Disposition.NONE,
    "give_up": Disposition.MARK_PERMANENTLY_FAILED,
    "reopen": Disposition.NONE,
}


def take_snapshot(letter: DeadLetter) -> dict[str, Any]:
    """Return the letter's values for the keys of SNAPSHOT_LABELS, as JSON types."""
    return {
        "id": str(letter.pk),
        "status": letter.recovery_status,
        "occurrence": letter.occurrence_count,
        "version": letter.edited_version or 1,
        "decision": services.get_decision_token(letter),
        "owner": letter.owner or "",
        "muted_until": letter.muted_until.isoformat() if letter.muted_until else "",
        "muted_until_build": letter.muted_until_generation or "",
    }


def sign_snapshot(letter: DeadLetter) -> str:
    """Return the value of a form's `snapshot` field."""
    return signing.Signer(salt=SNAPSHOT_SALT).sign_object(take_snapshot(letter))


class LetterForm(ActionForm):
    """An action on one letter. When handling a submission, lock `letter` so that it cannot change after the check.

    Attributes:
        watched: The snapshot keys whose change makes the action stale.
    """

    watched: tuple[str, ...] = ("id", "status", "occurrence", "version", "decision")

    snapshot = forms.CharField(label=_("Letter state"), widget=forms.HiddenInput)

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.letter = letter
        self.initial["snapshot"] = sign_snapshot(letter)

    def clean_snapshot(self) -> dict[str, Any]:
        if not self.cleaned_data["snapshot"]:
            return take_snapshot(self.letter)
        try:
            return dict(signing.Signer(salt=SNAPSHOT_SALT).unsign_object(self.cleaned_data["snapshot"]))
        except signing.BadSignature as exc:
            raise ValidationError(_("The form is out of date."), code="invalid") from exc

    def is_valid_and_current(self) -> bool:
        """Validate the form, and add a conflict if the letter has changed."""
        is_valid = self.is_valid()
        if changes := self.get_changes():
            self.add_conflict(changes, snapshot=self.initial["snapshot"])
        return is_valid and not changes

    def get_changes(self) -> list[FieldChange]:
        """Compare the submitted snapshot with the letter. Call this after validation."""
        after = take_snapshot(self.letter)
        before = self.cleaned_data.get("snapshot", after)
        changes = [
            FieldChange(str(SNAPSHOT_LABELS[key]), _format_value(key, before[key]), _format_value(key, after[key]))
            for key in self.watched
            if before[key] != after[key]
        ]
        if changes and before["occurrence"] != after["occurrence"]:
            old_error, new_error = (get_error_line(self.letter, state["occurrence"]) for state in (before, after))
            if old_error != new_error:
                changes.append(FieldChange(str(_("Error")), old_error, new_error))
        if changes and (action := services.find_conflict(self.letter.pk, before["decision"])) and action.by:
            changes.append(FieldChange(str(_("Last action by")), None, action.by))
        return changes


class RecoverForm(LetterForm):
    """Recovers a letter. A request without a snapshot, as a script would send, applies to the current state."""

    snapshot = forms.CharField(label=_("Letter state"), widget=forms.HiddenInput, required=False)


class StatusForm(LetterForm):
    """Holds, releases, gives up or reopens a letter."""

    decision = forms.ChoiceField(choices=[(name, name) for name in DISPOSITIONS], widget=forms.HiddenInput)
    reason = ReasonField()

    def get_updates(self) -> Mapping[str, object]:
        return {"operator_disposition": DISPOSITIONS[self.cleaned_data["decision"]].value}


class AssignForm(LetterForm):
    watched = ("id", "occurrence", "owner")

    owner = forms.CharField(
        label=_("Owner"),
        help_text=_("A user or a team. Leave empty to unassign."),
        max_length=MAX_OWNER,
        required=False,
        widget=forms.TextInput(attrs={"list": "assignees", "autocomplete": "off"}),
    )

    def get_updates(self) -> Mapping[str, object]:
        return {"owner": self.cleaned_data["owner"]}


class MuteForm(LetterForm):
    """Mutes a letter, or unmutes it if both conditions are empty."""

    watched = ("id", "occurrence", "muted_until", "muted_until_build")

    muted_until = LocalDateTimeField(label=_("Until"), required=False)
    muted_until_generation = forms.CharField(
        label=_("Until build"),
        help_text=_("Automatic retries wait until the time has passed and the build is deployed."),
        max_length=MAX_BUILD,
        required=False,
    )
    reason = ReasonField()

    def clean(self) -> None:
        is_muted = self.letter.muted_until or self.letter.muted_until_generation
        if not self.errors and not is_muted and not any(self.get_updates().values()):
            self.add_error("muted_until", ValidationError(_("Enter a time or a build."), code="required"))

    def get_updates(self) -> Mapping[str, object]:
        return {name: self.cleaned_data[name] for name in ("muted_until", "muted_until_generation")}


class EditForm(LetterForm):
    """Edits a payload in two steps. `previewed` is the hash of the text whose diff was shown."""

    payload = forms.CharField(
        label=_("Payload (JSON)"),
        strip=False,
        widget=forms.Textarea(
            attrs={"rows": 16, "class": "code", "spellcheck": "false", "autocomplete": "off", "data-no-draft": True}
        ),
    )
    reason = ReasonField(help_text=_("Required to save. Recorded with the new version and in the audit log."))
    previewed = forms.CharField(widget=forms.HiddenInput, required=False)

    def clean_payload(self) -> str:
        return str(self.cleaned_data["payload"]).replace("\r\n", "\n")

    def payload_has_changed(self) -> bool:
        """Return True if the stored payload is no longer the one that the user started to edit."""
        before, after = self.cleaned_data["snapshot"], take_snapshot(self.letter)
        return (before["id"], before["version"]) != (after["id"], after["version"])

    def mark_previewed(self) -> bool:
        """Record that the submitted text's diff is being shown. Return True if it had been shown before."""
        digest = sha256(self.cleaned_data["payload"].encode("utf-8", "backslashreplace")).hexdigest()
        self.data = {**dict(self.data.items()), "previewed": digest}
        return bool(self.cleaned_data["previewed"] == digest)


class RestoreForm(LetterForm):
    reason = ReasonField(required=True)


class PurgeForm(LetterForm):
    unblock_stream = forms.BooleanField(label=_("Unblock the stream if this letter blocks it"), required=False)
    reason = ReasonField(required=True)

    def __init__(self, letter: DeadLetter, *args: Any, **kwargs: Any) -> None:
        super().__init__(letter, *args, **kwargs)
        if letter.stream_id is None:
            del self.fields["unblock_stream"]


class RevealForm(ActionForm):
    """Reveals one masked value. The service checks `field`, so the choices only fill the menu."""

    field = forms.CharField(label=_("Value"), strip=False, widget=forms.Select)
    reason = ReasonField(required=True)

    def __init__(self, *args: Any, choices: list[tuple[str, str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields["field"].widget.choices = choices


class DownloadForm(ActionForm):
    reason = ReasonField(required=True)


def _format_value(key: str, value: Any) -> str:
    if key == "status":
        return str(RecoveryStatus(value).label)
    if key == "decision":
        return str(Disposition(int(value.split()[0])).label)
    if key == "muted_until" and value:
        return dates.format_with_utc(datetime.fromisoformat(value), timezone.get_current_timezone())
    return str(value)
