"""The warnings of workers that the dashboard recognises by their text."""

from enum import StrEnum


class WarningCode(StrEnum):
    """The kind of a letter's warning. The dashboard gives each its class; see `docs/reference/lifecycle.md`."""

    MAY_NOT_RETURN = "may_not_return"
    MAY_HAVE_RUN = "may_have_run"
    MAY_BE_RUNNING = "may_be_running"
    IN_FLIGHT = "in_flight"
    DONE_BEFORE = "done_before"
    HAS_COPY = "has_copy"
    WORKFLOW = "workflow"
    ROUTE = "route"
    OTHER = "other"


# A probe of an operator's run can gain these and still be sent again.
CAUGHT_WARNING = (
    "The task handled an error itself, so it may have done some or all of its work. Recovery runs the whole task again."
)
WORKFLOW_SENT_WARNING = (
    "The task returned, so Celery has continued its workflow. Recovery runs the task without the later steps, which do "
    "not get its new result. A worker with Deadletters 0.1.0 would repeat them."
)

# The dashboard removes each of these when it stops being true.
WORKER_DIED_WARNING = "The task's outcome is unknown. It may have done some or all of its work before its worker died."
BROKER_HAS_TASK_WARNING = (
    "The broker may still have this task and deliver it again. Recovery could then run it twice. If that delivery "
    "succeeds, this letter closes by itself."
)
