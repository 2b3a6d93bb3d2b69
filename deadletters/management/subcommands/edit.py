"""The `edit` subcommand, which prints a letter's payload for editing, or saves a new version of it.

Two kinds of version appear here. The *payload version* numbers the edits of a payload. The *row version* is for
optimistic locking: a save fails if someone else has changed the letter since it was read.
"""

import re
import sys
from pathlib import Path
from typing import Any
from uuid import UUID

from deadletters.contents.payloads.patches import set_arguments
from deadletters.letters.services.edit import edit_payload, get_draft, restore_payload
from deadletters.management.subcommands.base import SUCCESS, Context, UsageError, add_subcommand
from deadletters.management.subcommands.options import add_comment_option


def register(subparsers: Any) -> None:
    description = "edit a payload; the original is kept, and masks left in place keep their secret values"
    parser = add_subcommand(subparsers, "edit", handle_edit, description)
    parser.add_argument("id", metavar="ID", type=UUID, help="dead letter ID")
    mode = parser.add_mutually_exclusive_group(required=True)
    mode.add_argument("--show", action="store_true", help="print the masked payload for editing")
    mode.add_argument("--file", help="file with the new payload, or - for standard input")
    mode.add_argument("--set", action="append", metavar="NAME=JSON", help="change an argument of a task; repeatable")
    mode.add_argument("--restore", type=int, metavar="VERSION", help="restore an earlier version, byte for byte")
    parser.add_argument(
        "--row-version", type=int, help="fail unless the letter still has this row version, from --show --json"
    )
    add_comment_option(parser)


def handle_edit(context: Context) -> int:
    options = context.options
    if options.show and (options.row_version is not None or options.comment):
        raise UsageError("--row-version and --comment require --file, --set or --restore.")
    # The draft is the masked payload with its row version. Only `--show` and `--set` need its text.
    draft = get_draft(dead_letter_id=options.id, user=context.user, needs_text=bool(options.show or options.set))
    if options.show:
        result = {"row_version": draft.row_version, "is_json": draft.is_json, "payload": draft.text}
        context.write_result(result, re.split(r"\r?\n", draft.text))
        return SUCCESS

    row_version = draft.row_version if options.row_version is None else options.row_version
    if options.set:
        assignments = (item.partition("=") for item in options.set)
        new_arguments = {name: value for name, _equals, value in assignments}
        # `draft.parameters` has the names of the task's positional arguments, so `--set` can address those too.
        text = set_arguments(draft.text, draft.parameters, new_arguments)
        version = edit_payload(
            dead_letter_id=options.id, user=context.user, row_version=row_version, text=text, reason=options.comment
        )
    elif options.restore is None:  # --file
        version = edit_from_file(context, options.id, options.file, row_version)
    else:
        version = restore_payload(
            dead_letter_id=options.id,
            user=context.user,
            row_version=row_version,
            version=options.restore,
            reason=options.comment,
        )
    context.write_result(
        {"dead_letter_id": str(options.id), "version": version},
        f"Saved payload version {version}. Recover the letter to send it.",
    )
    return SUCCESS


def edit_from_file(context: Context, letter_id: UUID, path: str, row_version: int) -> int:
    """Replace a payload with the contents of a file ("-" for stdin), and return the new payload version."""
    text = read_file(path)
    return edit_payload(
        dead_letter_id=letter_id, user=context.user, row_version=row_version, text=text, reason=context.options.comment
    )


def read_file(path: str) -> str:
    """Return the contents of a file, or of stdin for "-". Raises `UsageError` if it is unreadable or not UTF-8."""
    try:
        content = sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes()
        return content.decode("utf-8")
    except OSError as exc:
        raise UsageError(f"{path}: {exc.strerror}") from exc
    except UnicodeDecodeError as exc:
        raise UsageError(f"{path}: invalid UTF-8 at byte {exc.start:,}") from exc
