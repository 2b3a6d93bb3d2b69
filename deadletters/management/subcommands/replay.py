"""The `replay` subcommand, which runs the code of an exported letter on a developer's machine, for debugging.

It recovers nothing. The options and the output come from `deadletters.client.replay`. This module adds the parts that
need Django: it finds the letter's handler or task, and rolls back the database writes afterwards.
"""

from dataclasses import replace
from functools import partial
from typing import Any

from django.db import connections

from deadletters.client.replay import command
from deadletters.client.replay.base import Replay
from deadletters.client.replay.exports import read_export
from deadletters.common.failures.failure import attribution
from deadletters.management.subcommands.base import Context, UsageError, add_subcommand
from queues.core.exceptions import CannotReplay, NoHandler
from queues.masking.text import mask_text
from queues.testing.replaying import prepare_replay
from queues.testing.rollback import check_deferred_constraints, roll_back_writes

_COMMAND = ("python", "manage.py", "dead_letters", "replay")
_DURABLE_ERROR = "RuntimeError: A durable atomic block cannot be nested"
"""The start of Django's error for `atomic(durable=True)` inside another transaction."""


def register(subparsers: Any) -> None:
    action = "run the handler, projection or Celery task of an exported letter here, and roll back its database writes"
    command.add_arguments(add_subcommand(subparsers, "replay", handle_replay, f"{action}; {command.EXIT_HELP}"))


def handle_replay(context: Context) -> int:
    options = context.options
    try:
        export = read_export(options.file, options.letter, options.payload)
        return _run(context, prepare_replay(export, **command.get_task_options(options)))
    except (CannotReplay, NoHandler) as exc:
        raise UsageError(str(exc)) from exc


def _run(context: Context, replay: Replay) -> int:
    """Run the replay in a transaction that is rolled back. Print its result and return the exit code."""
    context.write_message(
        f"Replaying {replay.name}. Database writes are rolled back. Other effects, such as HTTP requests, emails and "
        "new Celery tasks, are real. on_commit() callbacks do not run."
    )
    checked = replace(replay, function=partial(_call_in_transaction, replay))
    # `run_replay` may open a debugger. It runs inside this block, so that the debugger can still see the writes.
    with roll_back_writes(is_atomic=replay.is_atomic):
        data, text = command.run_replay(checked, context.write_message, _COMMAND, context.options, mask=mask_text)
        if data["error"] and any(connection.closed_in_transaction for connection in connections.all()):
            context.write_message(
                "The database connection was closed, and a replay cannot reopen it. If the code calls "
                "close_old_connections() or connection.close(), skip that call while you replay."
            )
    context.write_result(data, text.splitlines())
    return command.EXIT_CODES[data["verdict"]]


def _call_in_transaction(replay: Replay, deadline: float | None) -> None:
    """Call the replayed code, and then check the deferred constraints that a real commit would check.

    The caller has opened the transaction.

    Raises:
        CannotReplay: The code uses `atomic(durable=True)`, and fails only because a replay runs in a transaction.
    """
    try:
        replay.function(deadline)
    except Exception as exc:
        # Django rejects a durable block inside a transaction. Blame the replay's transaction, unless the letter
        # originally failed with that error (`export.error`), or production uses a transaction too (`is_atomic`).
        is_durable = _DURABLE_ERROR in attribution(exc).text and _DURABLE_ERROR not in replay.export.error
        if is_durable and not replay.is_atomic:
            raise CannotReplay(
                "The code uses atomic(durable=True), whose writes must be committed. "
                "Run the file in a test instead, with queues.testing.replay()."
            ) from exc
        raise
    check_deferred_constraints()
