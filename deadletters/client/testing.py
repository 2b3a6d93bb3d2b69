"""Turn an exported dead letter into a regression test for its Celery task. See `docs/how-to/testing.md`."""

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

    If the task raises an error, logs one or passes one to `report_failure()`, this function raises that error. A note
    on the exception lists any values that the export has masked.

    Args:
        app: The Celery app that has the task.
        path: The path of a JSON or JSON Lines export.
        letter: The ID of the letter, if the file has several.
        payload: The path of the downloaded, unmasked payload, to use instead of the masked payload in the export.
        allow_pickle: Allow unpickling the `payload` file, which can run any code.
        by_position: Pass the arguments as they were sent, even if the task's parameters have changed.
        accept_logged_errors: Return the result even if the task logs an error.

    Returns:
        The task's return value, or None if the task raised Celery's `Ignore`.

    Raises:
        CannotReplay: A file is invalid, or the call needs `allow_pickle` or `by_position`. Also raised if the task
            received masked arguments and returned. Such a task may have skipped its work, so the test proves nothing.
        NoHandler: The app does not have the task.
        TypeError: `app` is not a Celery app.

    Example:
        def test_order_without_an_address():
            replay(app, "tests/letter.json")
    """
    if not isinstance(app, Celery):
        raise TypeError(f"replay() takes the Celery app, not {type(app).__name__}.")
    export = read_export(path, letter, payload)
    return prepare_task(
        app, export, allow_pickle=allow_pickle, by_position=by_position, accept_logged_errors=accept_logged_errors
    ).run_in_test()
