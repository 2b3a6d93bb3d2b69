"""The `replay` subcommand, which runs the code of an exported letter in a developer's checkout."""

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
    context.write_message(
        f"Replaying {replay.name}. Database writes are rolled back. Other effects, such as HTTP requests, emails and "
        "new Celery tasks, are real. on_commit() callbacks do not run."
    )
    checked = replace(replay, function=partial(_call_in_transaction, replay))
    with roll_back_writes(is_atomic=replay.is_atomic):  # The debugger opens while the writes are still visible.
        data, text = command.run_replay(checked, context.write_message, _COMMAND, context.options, mask=mask_text)
        if data["error"] and any(connection.closed_in_transaction for connection in connections.all()):
            context.write_message(
                "The database connection was closed, and a replay cannot reopen it. If the code calls "
                "close_old_connections() or connection.close(), skip that call while you replay."
            )
    context.write_result(data, text)
    return command.EXIT_CODES[data["verdict"]]


def _call_in_transaction(replay: Replay, deadline: float | None) -> None:
    try:
        replay.function(deadline)
    except Exception as exc:
        is_durable = _DURABLE_ERROR in attribution(exc).text and _DURABLE_ERROR not in replay.export.error
        if is_durable and not replay.is_atomic:
            raise CannotReplay(
                "The code uses atomic(durable=True), whose writes must be committed. "
                "Run the file in a test instead, with queues.testing.replay()."
            ) from exc
        raise
    check_deferred_constraints()
