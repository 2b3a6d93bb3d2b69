"""Read a task's workflow (its chain, chord and callbacks), and skip that workflow in a recovery if it has already run.

A task can get a letter although it returned, for example after calling `report_failure()`. Celery has then started the
workflow's next steps, and a recovery must not start them again. The dashboard cannot remove them from the body, because
only the worker can decode every serializer. So the message has `WORKFLOW_SENT_HEADER`, and the worker removes the
workflow when the recovery arrives.
"""

from collections.abc import Iterator
from typing import Any

from kombu.message import Message
from kombu.serialization import loads

from deadletters.client.messaging.messages import WORKFLOW_SENT_HEADER, Recovery
from deadletters.common.failures.warnings import LetterWarning, WarningCode

CHORD_WARNING = LetterWarning(
    WarningCode.WORKFLOW,
    "This task belongs to a chord. Even if its recovery succeeds, the chord's callback may not run.",
)
ERRBACK_WARNING = LetterWarning(
    WarningCode.WORKFLOW, "This task has error callbacks, which may have run. Recovery does not undo their effects."
)


def get_workflow(message: Message) -> dict[str, Any]:
    """Return the part of a task's body that has its chain, chord and callbacks, in either protocol."""
    payload = message.payload  # Celery decoded and cached this on arrival.
    workflow = payload if isinstance(payload, dict) else payload[2]  # Protocol 2 is (args, kwargs, workflow).
    return workflow if isinstance(workflow, dict) else {}


def has_later_steps(message: Message) -> bool:
    return any(map(get_workflow(message).get, ("chain", "chord", "callbacks")))


def skips_workflow(message: Message) -> bool:
    """Return True if the message is a recovered task whose workflow has already run, and so must be skipped.

    A task that has only inherited `WORKFLOW_SENT_HEADER` from another task does not count.
    """
    if WORKFLOW_SENT_HEADER not in message.headers:
        return False
    task_id = message.headers.get("id") or get_workflow(message).get("id")  # Protocol 1 has the ID in the body.
    recovery = Recovery.from_headers(message.headers, task_id)
    return bool(recovery and not recovery.is_replacement and message.headers[WORKFLOW_SENT_HEADER] == task_id)


def decode_call(message: Message) -> tuple[Any, Any, dict[str, Any]]:
    """Decode a task's body into a new `(args, kwargs, workflow)` tuple, the format of Celery's protocol 2.

    The workflow is returned empty for a recovered task whose later steps have already run (see `skips_workflow`). Even
    the error callbacks are removed, because they could undo those steps.
    """
    payload = loads(message.body, message.content_type, message.content_encoding, accept=message.accept)
    if isinstance(payload, dict):  # Protocol 1.
        workflow = {key: payload.get(key) for key in ("callbacks", "errbacks", "chord")}
        payload = payload.get("args", ()), payload.get("kwargs", {}), workflow
    args, kwargs, workflow = payload
    empty = dict.fromkeys(["callbacks", "errbacks", "chain", "chord"])
    if skips_workflow(message):
        return args, kwargs, empty
    return args, kwargs, empty | (workflow or {})


def find_workflow_warnings(message: Message, *, has_returned: bool) -> Iterator[LetterWarning]:
    """Yield a warning if the task belongs to a chord, and another if its error callbacks may have run."""
    # Neither warning applies if Celery saw a success, or if this run had no workflow.
    if not (has_returned or skips_workflow(message)):
        canvas = get_workflow(message)
        chain = canvas.get("chain") if isinstance(canvas.get("chain"), list | tuple) else ()
        if canvas.get("chord") or any(_has_chord(link) for link in chain or ()):
            yield CHORD_WARNING
        if canvas.get("errbacks"):
            yield ERRBACK_WARNING


def _has_chord(link: Any) -> bool:
    match link:
        case {"options": {"chord": chord}}:
            return bool(chord)
    return False
