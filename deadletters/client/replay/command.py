"""The client's `replay` command, which runs an exported letter's task and compares the result with the letter's error.

The verdict is a key of `EXIT_CODES`. `manage.py dead_letters replay` uses the same options and verdicts.
"""

import json
import pdb
import re
import shlex
import sys
import traceback
from argparse import ArgumentParser, Namespace
from bdb import BdbQuit
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from itertools import zip_longest
from typing import Any
from uuid import UUID

from celery import Celery

from deadletters.client.replay.base import Replay
from deadletters.client.replay.exports import NO_VERDICT, Export, read_export
from deadletters.client.replay.tasks import prepare_task
from deadletters.common.calls import remove_quoted_arguments
from deadletters.common.exceptions import CannotReplay
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.stack_traces import clean_error_text, parse_error_text
from deadletters.common.stack_traces.python import starts_with_summary
from deadletters.common.text import MASK, escape_controls

EXIT_CODES = {"succeeded": 0, "failed_same": 1, "inconclusive": 2, "failed_differently": 3}
EXIT_HELP = (
    "exits with 0 if it returns, 1 if it fails in the same way, 3 if it fails differently and 2 without a verdict"
)
HELP = f"run the Celery task of an exported letter here, without a rollback; {EXIT_HELP}"

_COMPARED_WORDS = 100
"""How many words of two error messages are compared."""
_COMPARED_WORDS_OF_SUMMARY = 20
"""Replaces `_COMPARED_WORDS` if the letter's error has no traceback or no summary line.

Such an error may be truncated, because an export of a letter list has only the start of each error.
"""
_VARIABLE_TEXT = re.compile(r"^.*[/\\].*|\b(?=[\w-]*\d)[\w-]{10,}|\b(?:0x)?[a-f]*\d[\da-f]*\b|\d+")
"""Matches text that can differ between runs: a path ("/srv/app.py"), an ID ("ord_8f3k2m9x1") or a number."""


def add_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="a JSON or JSON Lines export")
    parser.add_argument("--pdb", action="store_true", help="open the debugger on a failure, and ignore time limits")
    parser.add_argument("--letter", metavar="ID", type=UUID, help="the letter to replay, if the file has several")
    parser.add_argument("--payload", metavar="FILE", help="use this download of the unmasked payload")
    parser.add_argument("--allow-pickle", action="store_true", help="unpickle the payload, which can run any code")
    parser.add_argument("--by-position", action="store_true", help="ignore the stored names of a task's arguments")
    parser.add_argument("--accept-logged-errors", action="store_true", help="do not count a logged error as a failure")


def get_task_options(options: Namespace) -> dict[str, bool]:
    return {name: getattr(options, name) for name in ("allow_pickle", "by_position", "accept_logged_errors")}


def handle(app: Celery, options: Namespace) -> int:
    def write(text: str) -> None:
        sys.stderr.write(f"{escape_controls(text)}\n")

    replay = prepare_task(app, read_export(options.file, options.letter, options.payload), **get_task_options(options))
    write(f"Replaying {replay.name}. Nothing is rolled back: database writes, emails and all other effects are real.")
    with redirect_stdout(sys.stderr if options.json else sys.stdout):  # The task may print.
        command = ["python", "-m", "deadletters.client", "replay", f"--app={options.app}"]
        data, text = run_replay(replay, write, command, options)
    sys.stdout.write(f"{json.dumps(data) if options.json else escape_controls(text)}\n")
    return EXIT_CODES[data["verdict"]]


def run_replay(
    replay: Replay,
    write: Callable[[str], None],
    command: Sequence[str],
    options: Namespace,
    *,
    mask: Callable[[str], str] = str,
) -> tuple[dict[str, Any], str]:
    """Run a replay, and compare its result with the letter's error.

    Args:
        replay: The prepared call.
        write: Prints a text for the user, such as the traceback.
        command: The start of the command line that the user ran. If masked values may explain the result, it is used to
            suggest a command that replays the unmasked payload.
        options: The parsed options of `add_arguments`.
        mask: Masks the secrets in an error text. By default, the text is unchanged.

    Returns:
        A dict with the keys "verdict", "error", "masked" and "warnings", and a text that explains the verdict.

    Raises:
        CannotReplay: The user cancelled the replay, or the call itself raised this exception.
    """
    export = replay.export
    error = None
    for sentence in export.describe_differences():
        write(sentence)
    try:
        replay.run(has_time_limit=not options.pdb)
    except CannotReplay:
        raise
    except BdbQuit as exc:
        raise CannotReplay("Cancelled.") from exc
    except BaseException as exc:  # As in a worker, SystemExit is a failure like any other.
        error = mask(attribution(exc).text)
        write(mask("".join(traceback.format_exception(exc))))
        if options.pdb:
            pdb.post_mortem(exc.__traceback__)
        if isinstance(exc, KeyboardInterrupt):  # The traceback has shown where the code hangs.
            raise CannotReplay("Cancelled.") from exc

    verdict, text = _decide_verdict(export, error)
    if verdict != "failed_same" and export.has_masked_input():
        letter_id = export.letter["dead_letter_id"]
        flags = [f"--{name.replace('_', '-')}" for name, is_set in get_task_options(options).items() if is_set]
        if options.letter:
            flags.append(f"--letter={options.letter}")
        unmasked = shlex.join([*command, options.file, *flags, f"--payload=payload-{letter_id}.bin"])
        write(f"To use the real values, download the unmasked payload from the letter's page, and run:\n{unmasked}")
    data = {"verdict": verdict, "error": error, "masked": export.find_masked(), "warnings": [*export.find_warnings()]}
    return data, text


def _decide_verdict(export: Export, error: str | None) -> tuple[str, str]:
    """Return a key of `EXIT_CODES` and its explanation."""
    if error is None and export.has_masked_input():
        return "inconclusive", NO_VERDICT
    if error is None:
        return "succeeded", "Returned without an error."
    summary, original = (text.partition("\n")[0] for text in (error, export.error))
    if is_same_failure(error, export.error):
        return "failed_same", f"Failed in the same way: {summary}"
    text = f"Failed differently: {summary}\nThe letter's error was: {original or '(no error recorded)'}"
    if summary == original:
        text += "\nIt was raised in another function."
    return "failed_differently", text


def is_same_failure(error: str, original: str) -> bool:
    """Return True if a replay's `error` text shows the same failure as the letter's `original` error text.

    This compares the exception's class, code and message, and the application function that raised it.

    The dashboard groups errors by a fingerprint, but that is unsuitable here. It includes directory names and the
    worker's frames, which differ on a developer's machine. It also ignores the message, which may be the only sign that
    the function now fails at a later point.
    """
    new, old = (parse_error_text(clean_error_text(text))[0] for text in (error, original))
    if all(exception.type.endswith("TimeLimitExceeded") for exception in (new, old)):
        return True  # Tracebacks cannot match: a worker interrupts the code, but a replay lets it finish.
    if old.frames and starts_with_summary(original):
        # The letter's error starts with a summary, which has the whole message, and continues with a traceback.
        summaries = (remove_quoted_arguments(Failure.from_stored(text, None).message) for text in (error, original))
        messages = [summary.split()[:_COMPARED_WORDS] for summary in summaries]
    else:
        # Compare only the first line of each message, which is all that `exception.message` has.
        messages = [exception.message.split()[:_COMPARED_WORDS_OF_SUMMARY] for exception in (new, old)]
    # The functions that raised the two errors, without their directories. One entry means that they are the same.
    functions = {exception.frames[0].rpartition("/")[2] for exception in (new, old) if exception.frames}
    return (
        (new.type, new.code) == (old.type, old.code)
        and all(_is_same_word(*words) for words in zip_longest(*messages, fillvalue=""))
        and (len(functions) == 1 or not old.frames)  # Without a traceback, the letter's function is unknown.
    )


def _is_same_word(new: str, old: str) -> bool:
    """Return True if two words of error messages differ only in paths, IDs or numbers, or if either is masked."""
    return MASK in new + old or _VARIABLE_TEXT.sub("0", new[:200]) == _VARIABLE_TEXT.sub("0", old[:200])
