"""Keep a dead letter as a test of its Celery task."""

from pathlib import Path
from uuid import UUID

from celery import Celery

from deadletters.client.replay.exports import read_export
from deadletters.client.replay.tasks import prepare_task
from deadletters.common.exceptions import CannotReplay as CannotReplay
from deadletters.common.exceptions import NoHandler as NoHandler


def replay(
    app: Celery,
    path: str | Path,
    *,
    letter: str | UUID | None = None,
    payload: str | Path | None = None,
    allow_pickle: bool = False,
    by_position: bool = False,
    accept_logged_errors: bool = False,
) -> object:
    """Call the Celery task of an exported dead letter, and return its result. Nothing is rolled back.

    An error that the task raises, logs or passes to `report_failure()` is raised, with a note on the masked values.

    Args:
        app: The Celery app that has the task.
        path: A JSON or JSON Lines export.
        letter: The ID of the letter, if the file has several.
        payload: A download of the unmasked payload, to use instead of the masked one.
        allow_pickle: Unpickle that download, which can run any code.
        by_position: Pass the arguments as they were sent, even if the task's parameters have changed.
        accept_logged_errors: Return the result even if the task logs an error.

    Raises:
        CannotReplay: A file is invalid, the call needs `allow_pickle` or `by_position`, or it returned with
            masked arguments, which proves no fix.
        NoHandler: The app does not have the task.
    """
    if not isinstance(app, Celery):
        raise TypeError(f"replay() takes the Celery app, not {type(app).__name__}.")
    export = read_export(path, letter, payload)
    return prepare_task(
        app, export, allow_pickle=allow_pickle, by_position=by_position, accept_logged_errors=accept_logged_errors
    ).run_in_test()
