"""The `replay` subcommand, which runs the code of an exported letter in a developer's checkout."""

import pdb
import re
import traceback
from bdb import BdbQuit
from itertools import zip_longest
from typing import Any
from uuid import UUID

from django.db import connections

from deadletters.common.calls import remove_quoted_arguments
from deadletters.common.failures.failure import Failure, attribution
from deadletters.errors.stack_traces import clean_error_text, parse_error_text
from deadletters.errors.stack_traces.python import starts_with_summary
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand
from queues.core.exceptions import CannotReplay, NoHandler
from queues.masking.text import MASK, mask_text
from queues.replay import Replay, load_replay
from queues.rollback import check_deferred_constraints, roll_back_writes

EXIT_CODES = {"succeeded": SUCCESS, "failed_same": FAILURE, "failed_differently": 3}

_DURABLE_ERROR = "RuntimeError: A durable atomic block cannot be nested"
_COMPARED_WORDS = 100
_COMPARED_WORDS_OF_SUMMARY = 20
"""A list export has only the start of the error's first line."""
_VARIABLE_TEXT = re.compile(r"^.*[/\\].*|\b(?=[\w-]*\d)[\w-]{10,}|\b(?:0x)?[a-f]*\d[\da-f]*\b|\d+")
"""Paths, IDs and numbers, which can differ between two runs."""


def register(subparsers: Any) -> None:
    description = (
        "run the handler, projection or Celery task of an exported letter here, and roll back its database writes; "
        "exits with 0 if it succeeds, 1 if it fails in the same way and 3 if it fails differently"
    )
    parser = add_subcommand(subparsers, "replay", handle_replay, description)
    parser.add_argument("file", metavar="FILE", help="a JSON or JSON Lines export")
    parser.add_argument("--pdb", action="store_true", help="open the debugger on a failure, and ignore time limits")
    parser.add_argument("--letter", metavar="ID", type=UUID, help="the letter to replay, if the file has several")
    parser.add_argument("--payload", metavar="FILE", help="use this download of the unmasked payload")
    parser.add_argument("--allow-pickle", action="store_true", help="unpickle the payload, which can run any code")


def handle_replay(context: Context) -> int:
    options = context.options
    try:
        replay = load_replay(
            options.file, dead_letter_id=options.letter, payload_path=options.payload, allow_pickle=options.allow_pickle
        )
    except (CannotReplay, NoHandler) as exc:
        raise UsageError(str(exc)) from exc
    context.write_message(
        f"Replaying {replay.name}. Database writes are rolled back. Other effects, such as HTTP requests, emails and "
        "new Celery tasks, are real. on_commit() callbacks do not run."
    )
    for sentence in replay.describe_differences():
        context.write_message(sentence)

    error = _run(context, replay)
    summary, original = (text.partition("\n")[0] for text in (error or "", replay.error))
    if error is None:
        verdict, text = "succeeded", "Succeeded."
    elif is_same_failure(error, replay.error):
        verdict, text = "failed_same", f"Failed in the same way: {summary}"
    else:
        verdict = "failed_differently"
        text = f"Failed differently: {summary}\nThe letter's error was: {original or '(no error recorded)'}"
        if summary == original:
            text += "\nIt was raised in another function."
    data = {"verdict": verdict, "error": error, "masked": replay.masked, "warnings": replay.warnings}
    context.write_result(data, text)
    return EXIT_CODES[verdict]


def _run(context: Context, replay: Replay) -> str | None:
    """Return the masked error text, or None for a success. The debugger opens while the writes are still visible."""
    with roll_back_writes(is_atomic=replay.is_atomic):
        try:
            replay.run(has_time_limit=not context.options.pdb)
            check_deferred_constraints()
        except BdbQuit as exc:
            raise UsageError("Cancelled.") from exc
        except BaseException as exc:  # As in a worker, SystemExit is a failure like any other.
            error = mask_text(attribution(exc).text)
            if not replay.is_atomic and _DURABLE_ERROR in error and _DURABLE_ERROR not in replay.error:
                raise UsageError(
                    "The code uses atomic(durable=True), whose writes must be committed. "
                    "Run the file in a test instead, with queues.testing.replay()."
                ) from exc
            context.write_message(mask_text("".join(traceback.format_exception(exc))))
            if any(connection.closed_in_transaction for connection in connections.all()):
                context.write_message(
                    "The database connection was closed, and a replay cannot reopen it. If the code calls "
                    "close_old_connections() or connection.close(), skip that call while you replay."
                )
            if context.options.pdb:
                pdb.post_mortem(exc.__traceback__)
            if isinstance(exc, KeyboardInterrupt):  # The traceback has shown where the code hangs.
                raise UsageError("Cancelled.") from exc
            return error
    return None


def is_same_failure(error: str, original: str) -> bool:
    """Compare the exception's class, code and message, and the application function that raised it.

    Fingerprints cannot be used. They include directory names and the worker's frames, which differ in a checkout, and
    they ignore the message, which is often the only sign of progress within a function.
    """
    new, old = (parse_error_text(clean_error_text(text))[0] for text in (error, original))
    if all(exception.type.endswith("TimeLimitExceeded") for exception in (new, old)):
        return True  # A worker interrupts the code at any line, and a replay lets it finish.
    if old.frames and starts_with_summary(original):  # The parser keeps only the first line of a message.
        summaries = (remove_quoted_arguments(Failure.from_stored(text, None).message) for text in (error, original))
        messages = [summary.split()[:_COMPARED_WORDS] for summary in summaries]
    else:
        messages = [exception.message.split()[:_COMPARED_WORDS_OF_SUMMARY] for exception in (new, old)]
    functions = {exception.frames[0].rpartition("/")[2] for exception in (new, old) if exception.frames}
    return (
        (new.type, new.code) == (old.type, old.code)
        and all(_is_same_word(*words) for words in zip_longest(*messages, fillvalue=""))
        and (len(functions) == 1 or not old.frames)
    )


def _is_same_word(new: str, old: str) -> bool:
    return MASK in new + old or _VARIABLE_TEXT.sub("0", new[:200]) == _VARIABLE_TEXT.sub("0", old[:200])
