"""The headers of Celery's task messages. See "Message Protocol" in Celery's documentation."""

from collections.abc import Mapping
from typing import Any

from deadletters.connectors.base import TOKEN_HEADER

RECOVERED_TASK_HEADER = "deadletters-task-id"
"""The ID of the task that a token belongs to. A task can copy its headers, including the token, to other tasks."""


def is_task(headers: Mapping[str, Any]) -> bool:
    """Return True for the headers of a task of protocol 2. Protocol 1 has these fields in the body."""
    return isinstance(headers.get("task"), str) and isinstance(headers.get("id"), str)


def restart_task(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers with which a task runs at once, with all its retries and the time limits of its code."""
    fresh_start = {"retries": 0, "eta": None, "expires": None, "timelimit": [None, None]}
    return {**headers, **fresh_start, RECOVERED_TASK_HEADER: headers.get("id")}


def get_own_token(headers: Mapping[str, Any], task_id: str | None) -> str | None:
    """Return the recovery token in a task's headers, unless the task inherited it from another task."""
    token = headers.get(TOKEN_HEADER)
    owner_id = headers.get(RECOVERED_TASK_HEADER)  # None if the message had no readable task ID.
    return token if isinstance(token, str) and owner_id in (task_id, None) else None
