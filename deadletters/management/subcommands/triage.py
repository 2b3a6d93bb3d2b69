"""The subcommands that triage letters and groups.

- `triage` sets fields of one letter or group, such as its owner.
- `note` adds a note to one letter or group, and holds the letter.
- Subcommands such as `hold` apply a predefined change to many letters. They are generated from `TRIAGE_ACTIONS`.
"""

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import batched, chain
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.template.defaultfilters import pluralize

from deadletters.audit.log import authorize_ignoring_limits, authorize_selection
from deadletters.base.filters import DISPOSITIONS, LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.base.source_permissions import describe_sources, explain_refusal, get_allowed_sources
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.letters.actions import TRIAGE_ACTIONS, TRIAGE_COLUMNS, Action
from deadletters.letters.forms import GroupTriageForm, LetterTriageForm
from deadletters.letters.queries.released import find_released_by_letter, find_released_messages
from deadletters.letters.services import bulk
from deadletters.letters.services.inspection import NoteHold
from deadletters.letters.services.triage import explain_refused_retry
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand
from deadletters.management.subcommands.options import add_comment_option, add_selection_options, get_selection_filter
from deadletters.models import DeadLetter
from deadletters.notes import services as note_services
from queues.store.controls import database_now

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
            handler = partial(handle_action, action=action)
            parser = add_subcommand(subparsers, name.replace("_", "-"), handler, str(action.description))
            if action.undo:  # A filter can match more than the user expects, so the action must be reversible.
                add_selection_options(parser)
            else:
                parser.add_argument("ids", metavar="ID", nargs="+", type=UUID, help="dead letter IDs")
            add_comment_option(parser)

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
    for column, field in FIELDS.items():
        parser.add_argument(FLAGS[column], dest=column, metavar="VALUE", help=str(field.help_text or field.label))
    add_comment_option(parser)


def handle_action(context: Context, *, action: Action) -> int:
    """Apply a triage action, such as Hold, to the selected letters, and print one result for each.

    An error for one letter does not stop the others, but makes the command fail. A letter that needs no change counts
    as a success, and so does a letter that a filter skips because a note holds it.
    """
    authorize_ignoring_limits(context.user, action.permission)
    filters = get_selection_filter(context.options) if action.undo else None
    if filters is not None:
        ids = _confirm_matching(context, action, filters)
        description = filters.describe()
    else:
        ids = list(dict.fromkeys(context.options.ids))
        description = f"{len(ids):,} selected letter{pluralize(len(ids))}"

    exit_code = SUCCESS
    for batch in batched(ids, bulk.MAX_LETTERS):
        changes, errors, noted_ids = _apply_action(
            context, action, batch, description, is_by_filter=filters is not None
        )
        for letter_id in batch:
            changed = changes.get(letter_id, services.ChangeSet())
            if letter_id in noted_ids:
                _write_outcome(context, letter_id, changed, "skipped: held by a note or an erasure")
            elif letter_id in changes:
                _write_outcome(context, letter_id, changed)
            else:
                _write_outcome(context, letter_id, changed, errors.get(letter_id, "not found"), success=False)
                exit_code = FAILURE
    return exit_code


def _write_outcome(
    context: Context, letter_id: UUID, changed: services.ChangeSet, message: str = "", *, success: bool = True
) -> None:
    message = message or ("updated" if changed else "unchanged")
    result = {"dead_letter_id": str(letter_id), "success": success, "message": message}
    text = f"{letter_id}  {message}  {changed.cancellation.describe()}".rstrip()
    context.write_result({**result, **changed.cancellation.as_json()}, text, changed.released)


def _confirm_matching(context: Context, action: Action, filters: LetterFilter) -> list[UUID]:
    """Return the IDs of the matching letters that the action would change, once the user has confirmed their number."""
    scope = Matching(filters=filters)
    selection = bulk.select_letters(scope, now=database_now(), with_recovering=bulk.adds_recovering(scope, action))
    authorize_selection(context.user, action.permission, *selection)
    sources = get_allowed_sources(context.user, action.permission)
    candidates = [letters.filter(recovery_status__in=action.statuses) for letters in selection]
    letters = chain.from_iterable(queryset.only(*TRIAGE_COLUMNS).iterator() for queryset in candidates)
    ids = sorted({letter.pk for letter in letters if action.applies_to(letter)})
    context.write_message(filters.describe())
    if not ids:
        context.write_message("No matching letter needs this change.")
        return []
    if not sources.is_all:
        source_names = describe_sources(sources.names or ())
        context.write_message(f"Some may be refused, because your permission is limited to: {source_names}.")
    permitted = [queryset.filter(sources.as_filter()) for queryset in candidates]
    if action.unblocks_stream and (released := find_released_messages(*permitted)):
        context.write_message(released.describe_with_urls())
    noted_count = sum(len(bulk.find_noted(batch, action)) for batch in batched(ids, bulk.MAX_LETTERS))
    if noted_count:
        context.write_message(f"Skipping {noted_count:,} held by a note or an erasure. Check and release them by ID.")
    count = len(ids) - noted_count
    context.confirm(f"{action.label} {count:,} dead letter{pluralize(count)}?")
    return ids


def _apply_action(
    context: Context, action: Action, ids: Sequence[UUID], description: str, *, is_by_filter: bool
) -> tuple[dict[UUID, services.ChangeSet], dict[UUID, str], set[UUID]]:
    """Apply an action. Return the changes and the error messages by letter ID, and the letters skipped for a note.

    A letter that does not exist is in none of them.
    """
    errors = {}
    sources = get_allowed_sources(context.user, action.permission)
    if not sources.is_all:
        forbidden = DeadLetter.objects.filter(pk__in=ids).exclude(sources.as_filter())
        for letter_id, source in forbidden.values_list("pk", "source_table"):
            errors[letter_id] = explain_refusal(context.user, action.permission, [source])
        ids = [letter_id for letter_id in ids if letter_id not in errors]
    # Find the messages that wait for the letters now, because the action removes their blocks.
    released = find_released_by_letter(ids) if action.unblocks_stream else {}
    try:
        result = services.bulk_triage(
            user=context.user,
            ids=ids,
            action=action.name,
            reason=context.options.comment,
            description=description,
            is_by_filter=is_by_filter,
        )
    except ValidationError as exc:
        return {}, errors | dict.fromkeys(ids, _describe_error(exc)), set()
    for letter in result.refused:
        errors[letter.pk] = action.describe_obstacle(letter) or explain_refused_retry(letter)
    changes = dict.fromkeys(result.unchanged_ids, services.ChangeSet()) | dict(result.changes)
    for letter_id in changes.keys() & released.keys():
        changes[letter_id] = replace(changes[letter_id], released=released[letter_id])
    return changes, errors, set(result.noted_ids)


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
