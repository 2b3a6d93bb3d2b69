"""The `replay` subcommand, which runs the code of an exported letter in a developer's checkout."""

import pdb
import re
import traceback
from bdb import BdbQuit
from itertools import zip_longest
from typing import Any
from uuid import UUID

from deadletters.common.failures.failure import attribution
from deadletters.management.subcommands.base import FAILURE, SUCCESS, Context, UsageError, add_subcommand
from deadletters.parsing.stack_traces import clean_error_text, parse_error_text
from queues.core.exceptions import CannotReplay, NoHandler
from queues.core.redaction import MASK, mask_text
from queues.replay import Replay, load_replay
from queues.rollback import check_deferred_constraints, roll_back_writes

EXIT_CODES = {"succeeded": SUCCESS, "failed_same": FAILURE, "failed_differently": 3}

_DURABLE_ERROR = "RuntimeError: A durable atomic block cannot be nested"
_COMPARED_WORDS = 20
_VARIABLE_WORD = re.compile(r"[\d/\\]")
"""Numbers, IDs, times and paths can differ between two runs."""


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
        except (KeyboardInterrupt, BdbQuit) as exc:
            raise UsageError("Cancelled.") from exc
        except BaseException as exc:  # As in a worker, SystemExit is a failure like any other.
            error = mask_text(attribution(exc).text)
            if not replay.is_atomic and _DURABLE_ERROR in error and _DURABLE_ERROR not in replay.error:
                raise UsageError(
                    "The code uses atomic(durable=True), whose writes must be committed. "
                    "Run the file in a test instead, with queues.testing.replay()."
                ) from exc
            context.write_message(mask_text("".join(traceback.format_exception(exc))))
            if context.options.pdb:
                pdb.post_mortem(exc.__traceback__)
            return error
    return None


def is_same_failure(error: str, original: str) -> bool:
    """Compare the exception's class, code and message, and the application function that raised it.

    Fingerprints cannot be used. They include directory names and the worker's frames, which differ in a checkout, and
    they ignore the message, which is often the only sign of progress within a function.
    """
    new, old = (parse_error_text(clean_error_text(text))[0] for text in (error, original))
    functions = {exception.frames[0].rpartition("/")[2] for exception in (new, old) if exception.frames}
    words = zip_longest(*(exception.message.split()[:_COMPARED_WORDS] for exception in (new, old)), fillvalue="")
    return (
        (new.type, new.code) == (old.type, old.code)
        and all(a == b or MASK in a + b or (_VARIABLE_WORD.search(a) and _VARIABLE_WORD.search(b)) for a, b in words)
        and (len(functions) == 1 or not old.frames)
    )
