"""The warnings that tell an operator why recovering a letter could do harm.

A warning's code decides whether it restricts recovery. Its text is shown to the operator.
"""

from enum import StrEnum
from typing import NamedTuple

# A stored warning can have a "delivery" key, which says which delivery of the message the warning is about. A later
# report about that delivery can then clear the warning. If the delivery was a recovery, the value is the recovery's
# number (`RecoveryToken.cycle`). Otherwise it is one of these constants:
ORIGINAL_MESSAGE = "original"  # The message as it was first sent.
LOST_DELIVERIES = "lost"  # The deliveries that were lost in crashes.


class WarningCode(StrEnum):
    """The kind of a letter's warning, which decides whether a policy or an operator may recover the letter.

    `docs/reference/lifecycle.md` lists the meaning and the effect of each code.
    """

    MAY_NOT_RETURN = "may_not_return"
    MAY_HAVE_RUN = "may_have_run"
    MAY_BE_RUNNING = "may_be_running"
    IN_FLIGHT = "in_flight"
    SENT_AGAIN = "sent_again"
    DONE_BEFORE = "done_before"
    HAS_COPY = "has_copy"
    WORKFLOW = "workflow"
    ROUTE = "route"
    OTHER = "other"


class LetterWarning(NamedTuple):
    """A sentence that an operator should read before recovering a letter, and its `WarningCode`."""

    code: str
    text: str


CAUGHT_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN,
    "The task handled an error itself, so it may have done some or all of its work. "
    "Recovery runs the whole task again.",
)
WORKFLOW_SENT_WARNING = LetterWarning(
    WarningCode.WORKFLOW,
    "The task returned, so Celery has continued its workflow. Recovery runs the task without the later steps, which do "
    "not get its new result.",
)
WORKER_DIED_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN,
    "The task's result is unknown. It may have done some or all of its work before its worker died.",
)
TIME_LIMIT_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN, "The task reached its time limit. It may have done some or all of its work by then."
)
INTERRUPTED_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN,
    "An earlier attempt reached its time limit or has no known result. It may have done some or all of the work.",
)
RESENT_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "The task sent another task with the same name, which may do the work. Recovery may send one more.",
)
REDELIVERED_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN, "The broker delivered this task more than once. Another delivery may have done the work."
)
"""Do not reword this text, which is part of the protocol between workers and the dashboard.

The dashboard recognises the warning by its text, and clears it once all deliveries are known to have failed.
"""
BROKER_HAS_TASK_WARNING = LetterWarning(
    WarningCode.IN_FLIGHT,
    "The broker may still have this task and deliver it again. Recovery could then run it twice. If that delivery "
    "succeeds, this letter closes by itself.",
)
