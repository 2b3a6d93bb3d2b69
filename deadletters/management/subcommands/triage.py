"""The `triage`, `note`, `hold`, `release`, `give-up` and `reopen` subcommands."""

from argparse import ArgumentParser, Namespace
from functools import partial
from typing import Any
from uuid import UUID

from django import forms
from django.core.exceptions import ValidationError

from deadletters.core.exceptions import error_message
from deadletters.filters import DISPOSITIONS
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand
from deadletters.management.subcommands.options import (
    add_comment_option,
)
from deadletters.models import DeadLetter, Disposition

DECISIONS = {
    "hold": (Disposition.HOLD_INDEFINITELY, "exclude dead letters from automatic recovery"),
    "release": (Disposition.NONE, "release held dead letters"),
    "give-up": (Disposition.MARK_PERMANENTLY_FAILED, "mark dead letters as permanently failed"),
    "reopen": (Disposition.NONE, "reopen dead letters that were given up"),
}


class TriageOptionsForm(forms.Form):
    """Converts the options of `triage` to column values. Field names are columns and labels are flags."""

    owner = forms.CharField(required=False, label="--owner", help_text="user to assign")
    muted_until = forms.DateTimeField(
        required=False, label="--mute-until", help_text="mute until this time, such as 2026-01-31T12:00+00:00"
    )
    muted_until_generation = forms.CharField(
        required=False, label="--mute-until-build", help_text="mute until this build is deployed"
    )
    muted_until_count = forms.IntegerField(
        required=False, label="--mute-until-count", help_text="mute a group until it has this many letters"
    )
    operator_disposition = forms.TypedChoiceField(
        required=False,
        choices=[(name, name) for name in DISPOSITIONS],
        coerce=DISPOSITIONS.get,
        empty_value=Disposition.NONE.value,  # type: ignore[arg-type]  # The stubs allow only strings.
        label="--decision",
        help_text="hold or none; holding a group also holds its letters",
    )
    state = forms.CharField(required=False, label="--state", help_text="group state: new, ongoing, fixed or resolved")
    fixed_in_generation = forms.CharField(
        required=False, label="--fixed-in-build", help_text="build that fixes the group's error"
    )
    ticket = forms.CharField(required=False, label="--ticket", help_text="ticket for the group")
    runbook = forms.CharField(required=False, label="--runbook", help_text="runbook URL or instructions for the group")


def register(subparsers: Any) -> None:
    for name, (disposition, description) in DECISIONS.items():
        parser = add_subcommand(subparsers, name, partial(handle_decision, disposition=disposition), description)
        parser.add_argument("ids", metavar="ID", nargs="+", type=UUID, help="dead letter IDs")
        add_comment_option(parser)

    parser = add_subcommand(subparsers, "note", handle_note, "add a note to a dead letter or group")
    _add_target_options(parser)
    parser.add_argument("--text", required=True, help="text of the note")

    parser = add_subcommand(
        subparsers,
        "triage",
        handle_triage,
        "assign, mute or update a dead letter or group; an empty value clears a field",
    )
    _add_target_options(parser)
    for column, field in TriageOptionsForm.base_fields.items():
        parser.add_argument(str(field.label), dest=column, metavar="VALUE", help=str(field.help_text))
    add_comment_option(parser)


def handle_decision(context: Context, *, disposition: Disposition) -> int:
    """Apply a decision to each letter separately. A letter that already has it counts as a success."""
    exit_code = SUCCESS
    for letter_id in dict.fromkeys(context.options.ids):
        try:
            changed = services.change_letter(
                dead_letter_id=letter_id,
                user=context.user,
                changes={"operator_disposition": disposition.value},
                reason=context.options.comment,
            )
            success, message = True, "updated" if changed else "unchanged"
        except ValidationError as exc:
            success, message = False, error_message(exc)
        except DeadLetter.DoesNotExist:
            success, message = False, "not found"
        result = {"dead_letter_id": str(letter_id), "success": success, "message": message}
        context.write_result(result, f"{letter_id}  {message}")
        if not success:
            exit_code = FAILURE
    return exit_code


def handle_note(context: Context) -> int:
    options = context.options
    _check_target(options)
    note = services.add_note(text=options.text, user=context.user, dead_letter_id=options.id, group_id=options.group)
    context.write_result({"note_id": note.pk}, "Note added.")
    return SUCCESS


def handle_triage(context: Context) -> int:
    options = context.options
    _check_target(options)
    data = {name: value for name in TriageOptionsForm.base_fields if (value := getattr(options, name)) is not None}
    if not data:
        raise UsageError("Specify at least one change, such as --owner.")
    form = TriageOptionsForm(data)
    if not form.is_valid():
        raise UsageError(" ".join(f"{field.label}: {error}" for field in form for error in field.errors))

    changes = {name: form.cleaned_data[name] for name in data}
    if options.id is not None:
        changed = services.change_letter(
            dead_letter_id=options.id, user=context.user, changes=changes, reason=options.comment
        )
    else:
        changed = change_group(group_id=options.group, user=context.user, changes=changes, reason=options.comment)
    before, after = changed.as_json()
    summary = ", ".join(f"{name.replace('_', ' ')}: {before[name] or '-'} → {after[name] or '-'}" for name in after)
    context.write_result({"before": before, "after": after}, summary or "No changes.")
    return SUCCESS


def _add_target_options(parser: ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", type=UUID, nargs="?", help="dead letter ID")
    parser.add_argument("--group", metavar="ID", type=UUID, help="group ID, instead of a dead letter")


def _check_target(options: Namespace) -> None:
    if (options.id is None) == (options.group is None):
        raise UsageError("Specify either a dead letter ID or --group.")
