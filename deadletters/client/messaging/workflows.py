"""Recover a task without the workflow that Celery continued when the task first returned.

Only the worker can decode every body, so the message keeps its workflow and has a header that says to skip it.
"""

from typing import Any

from kombu.message import Message
from kombu.serialization import loads

from deadletters.client.messaging.messages import WORKFLOW_SENT_HEADER, Recovery


def get_workflow(message: Message) -> dict[str, Any]:
    """Return the part of a task's body that has its chain, chord and callbacks, in either protocol."""
    payload = message.payload  # Celery decoded and cached this on arrival.
    workflow = payload if isinstance(payload, dict) else payload[2]
    return workflow if isinstance(workflow, dict) else {}


def has_later_steps(message: Message) -> bool:
    return any(map(get_workflow(message).get, ("chain", "chord", "callbacks")))


def skips_workflow(message: Message) -> bool:
    """Return True for a recovered task with the header, but not for another task to which it has copied the header."""
    if WORKFLOW_SENT_HEADER not in message.headers:
        return False
    task_id = message.headers.get("id") or get_workflow(message).get("id")
    recovery = Recovery.from_headers(message.headers, task_id)
    return bool(recovery and not recovery.is_replacement and message.headers[WORKFLOW_SENT_HEADER] == task_id)


def decode_call(message: Message) -> tuple[Any, Any, dict[str, Any]]:
    """Return a new protocol 2 body.

    If the task skips its workflow, that includes the error callbacks, which could undo the steps that have succeeded.
    """
    payload = loads(message.body, message.content_type, message.content_encoding, accept=message.accept)
    if isinstance(payload, dict):
        workflow = {key: payload.get(key) for key in ("callbacks", "errbacks", "chord")}
        payload = payload.get("args", ()), payload.get("kwargs", {}), workflow
    args, kwargs, workflow = payload
    empty = dict.fromkeys(["callbacks", "errbacks", "chain", "chord"])
    if skips_workflow(message):
        return args, kwargs, empty
    return args, kwargs, empty | (workflow or {})
