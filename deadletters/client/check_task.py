"""The harmless task that the `check` command sends. Importing this module registers it with every Celery app."""

from celery import Task, shared_task

from deadletters.common.tokens import TOKEN_HEADER

NAME = "deadletters.check"


class ExpectedFailure(Exception):
    """The error that the test task raises on purpose, to show that failures reach the dashboard."""


# Use Celery's plain `Task`, because the app's own base class could retry the task or report it elsewhere.
@shared_task(name=NAME, bind=True, base=Task, ignore_result=True, acks_late=False)  # type: ignore[untyped-decorator]
def fail_until_recovered(task: Task, sent_at: str) -> None:  # noqa: ARG001
    """Raise `ExpectedFailure` when the task is first sent, and succeed when its letter is recovered.

    `sent_at` is unused. It only keeps the messages of two checks from being identical.
    """
    # Only a recovery has a token in its headers.
    if not (task.request.get(TOKEN_HEADER) or TOKEN_HEADER in (task.request.headers or {})):
        raise ExpectedFailure("This test task fails on purpose. Recover it, and it will succeed.")
