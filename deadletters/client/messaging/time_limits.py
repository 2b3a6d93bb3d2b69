"""Choose the time limits of a recovered task, from those in its message and the task's own."""

from collections.abc import Mapping
from typing import Any

from celery import Task

from deadletters.common.failures.reasons import SourceReason

type Limits = list[float | None]
"""A hard and a soft time limit, in seconds."""

TIME_LIMIT_FACTOR = 10
"""How many times longer a recovered task may run after exceeding the time limit that its sender chose."""
TIME_LIMITS = {
    "time_limit": SourceReason.TIME_LIMIT_EXCEEDED,
    "soft_time_limit": SourceReason.SOFT_TIME_LIMIT_EXCEEDED,
}
"""The task attributes that set a time limit, in the order of Celery's `timelimit` header, with their reasons."""


def find_sender_limits(task: Task, sent: Limits, reason: SourceReason) -> Limits:
    """Return the hard and soft time limit that the sender chose for a message, for its recovery to use.

    A message's limit may instead be a copy of the task's own limit, which Celery adds. A recovery must not reuse a
    copy, which would override the limit of a later release. So a limit is returned as None in two cases:

    - It equals the task's own limit.
    - `reason` says that the task exceeded it, and the task's own limit is now higher.
    """
    limits = []
    for name, limit in zip(TIME_LIMITS, sent, strict=False):
        task_limit = getattr(task, name)
        is_outdated = reason is TIME_LIMITS[name] and limit and task_limit and limit < task_limit
        limits.append(None if limit == task_limit or is_outdated else limit)
    return limits


def extend_time_limits(task: Task, sent: Limits, pool_options: Mapping[str, Any]) -> Limits:
    """Return longer limits than were `sent` in the message of a recovered task that failed by exceeding one.

    The sender chose these limits, and they are stored in the message, so deploying a fix cannot change them.
    """
    # Each of the message's limits is multiplied. If the task's or the worker's own limit is higher than the
    # message's, that own limit is used instead.
    hard, soft = sent
    own_hard = task.time_limit or pool_options.get("timeout")
    new_hard = extend_time_limit(hard, own_hard)
    new_soft = extend_time_limit(soft, task.soft_time_limit or pool_options.get("soft_timeout"))
    deadline = new_hard or own_hard
    # Keep the soft limit below the hard limit.
    if new_soft and deadline and new_soft >= deadline:
        new_soft = max(soft or 0, deadline * 0.9)  # The task would otherwise be killed before it could clean up.
    return [new_hard, new_soft]


def extend_time_limit(sent: Any, own: float | None) -> float | None:
    """Return a longer time limit, in seconds, for the recovery of a task that has exceeded its limit.

    The result is `own` if that is higher than `sent`, and otherwise `sent` times `TIME_LIMIT_FACTOR`. The limit is not
    simply removed, because the task may hang.

    Args:
        sent: The limit in the task's message. If the message has no limit, the result is None.
        own: The limit that the task or the worker defines, or None.
    """
    if not isinstance(sent, int | float):
        return None
    return own if own and own > sent else sent * TIME_LIMIT_FACTOR
