"""The subcommands that triage letters and groups.

- `triage` sets fields of one letter or group, such as its owner.
- `note` adds a note to one letter or group, and holds the letter.
- Subcommands such as `hold` apply a predefined change to the given letters. They are generated from `TRIAGE_ACTIONS`.
"""

from argparse import ArgumentParser, Namespace
from collections.abc import Iterable
from functools import partial
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError

from deadletters.base.filters import DISPOSITIONS
from deadletters.base.source_permissions import SourceDenied
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.letters.actions import TRIAGE_ACTIONS
from deadletters.letters.forms import GroupTriageForm, LetterTriageForm
from deadletters.letters.services.inspection import NoteHold
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand
from deadletters.management.subcommands.options import add_comment_option
from deadletters.models import DeadLetter
from deadletters.notes import services as note_services

FIELDS = {**GroupTriageForm.base_fields, **LetterTriageForm.base_fields}
"""The form field for each column that can be changed. Its help text is reused for the column's option."""
FLAGS = {column: f"--{column.replace('_', '-')}" for column in FIELDS} | {
    "muted_until": "--mute-until",
    "fixed_in_generation": "--fixed-in-build",
    "operator_disposition": "--decision",
}
"""The command-line option for each column. Most are named after their column."""


def register(subparsers: Any) -> None:
    for name, action in TRIAGE_ACTIONS.items():
        if action.values:  # The action sets fixed values, such as a status.
            handler = partial(handle_action, action=name)
            parser = add_subcommand(subparsers, name.replace("_", "-"), handler, str(action.description))
            parser.add_argument("ids", metavar="ID", nargs="+", type=UUID, help="dead letter IDs")
            _add_field_options(parser, action.fields)

    parser = add_subcommand(subparsers, "note", handle_note, "add a note to a group, or to a letter and hold it")
    _add_target_options(parser)
    parser.add_argument("--text", required=True, help="text of the note")
    parser.add_argument("--note-only", action="store_true", help="do not hold the letter for inspection")

    parser = add_subcommand(
        subparsers,
        "triage",
        handle_triage,
        "update a dead letter or group, or mute a group; an empty value clears a field",
    )
    _add_target_options(parser)
    _add_field_options(parser, FIELDS)


def handle_action(context: Context, *, action: str) -> int:
    """Apply a triage action, such as "hold", to each given letter, and print one result for each.

    An error for one letter does not stop the others, but makes the command fail. A letter that needs no change counts
    as a success.
    """
    exit_code = SUCCESS
    for letter_id in dict.fromkeys(context.options.ids):
        # A `ChangeSet` has the changed fields, and any recoveries that were cancelled or messages that were unblocked.
        # It stays empty if the change fails.
        changed = services.ChangeSet()
        try:
            changed = services.change_letter(
                dead_letter_id=letter_id,
                user=context.user,
                action=action,
                changes=_get_changes(context.options),
                reason=context.options.comment,
            )
            success = True
            message = "updated" if changed else "unchanged"
        except ValidationError as exc:
            success, message = False, _describe_error(exc)
        except SourceDenied as exc:
            success, message = False, str(exc)
        except DeadLetter.DoesNotExist:
            success, message = False, "not found"
        result = {"dead_letter_id": str(letter_id), "success": success, "message": message}
        text = f"{letter_id}  {message}  {changed.cancellation.describe()}".rstrip()
        context.write_result({**result, **changed.cancellation.as_json()}, text, changed.released)
        if not success:
            exit_code = FAILURE
    return exit_code


def handle_note(context: Context) -> int:
    options = context.options
    _check_target(options)
    arguments = {"text": options.text, "user": context.user, "dead_letter_id": options.id}
    if options.group or options.note_only:
        note, hold = note_services.add_note(**arguments, group_id=options.group), NoteHold()
    else:
        note, hold = note_services.add_note_and_hold(**arguments)
    result = {"note_id": note.pk, "held": bool(hold), **hold.cancellation.as_json()}
    context.write_result(result, f"Note added. {hold.describe()}".strip())
    return SUCCESS


def handle_triage(context: Context) -> int:
    options = context.options
    _check_target(options)
    changes = _get_changes(options)
    if not changes:
        raise UsageError("Specify at least one change, such as --owner.")
    try:
        if options.id is not None:
            changed = services.change_letter(
                dead_letter_id=options.id, user=context.user, changes=changes, reason=options.comment
            )
        else:
            changed = change_group(group_id=options.group, user=context.user, changes=changes, reason=options.comment)
    except ValidationError as exc:
        raise UsageError(_describe_error(exc)) from exc
    before, after = changed.as_json()
    summary = ", ".join(_describe_change(name, before[name], after[name]) for name in after)
    lines = [line for line in (summary, changed.cancellation.describe()) if line]
    result = {"before": before, "after": after, **changed.cancellation.as_json()}
    context.write_result(result, lines or "No changes.", changed.released)
    return SUCCESS


def _add_field_options(parser: ArgumentParser, columns: Iterable[str]) -> None:
    for column in columns:
        field = FIELDS[column]
        parser.add_argument(FLAGS[column], dest=column, metavar="VALUE", help=str(field.help_text or field.label))
    add_comment_option(parser)


def _get_changes(options: Namespace) -> dict[str, Any]:
    """Return the new values that the user gave as options, by column name. The services validate them."""
    changes = {column: getattr(options, column) for column in FIELDS if getattr(options, column, None) is not None}
    # `--decision` takes a name, but its column stores a number.
    if "operator_disposition" in changes:
        name = changes["operator_disposition"] or "none"
        if name not in DISPOSITIONS:
            raise UsageError(f"--decision must be one of {', '.join(DISPOSITIONS)}.")
        changes["operator_disposition"] = DISPOSITIONS[name]
    return changes


def _describe_change(column: str, before: object, after: object) -> str:
    before_text = "-" if before is None else str(before)
    after_text = "-" if after is None else str(after)
    return f"{column.replace('_', ' ')}: {before_text} → {after_text}"


def _describe_error(error: ValidationError) -> str:
    """Return the messages of a validation error as one line, each after the option that it is about."""
    prefixes = {column: f"{flag}: " for column, flag in {**FLAGS, "reason": "--comment"}.items()}
    return " ".join(prefixes.get(name, "") + " ".join(messages) for name, messages in error.message_dict.items())


def _add_target_options(parser: ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", type=UUID, nargs="?", help="dead letter ID")
    parser.add_argument("--group", metavar="ID", type=UUID, help="group ID, instead of a dead letter")


def _check_target(options: Namespace) -> None:
    if (options.id is None) == (options.group is None):
        raise UsageError("Specify either a dead letter ID or --group.")
