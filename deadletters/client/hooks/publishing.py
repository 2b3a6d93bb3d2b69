"""Signal receivers that note the messages which a running task publishes, and add headers to its retries.

Another worker may run a retry, and can learn about the current `Attempt` only from these headers.
"""

import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from celery.exceptions import SoftTimeLimitExceeded

from deadletters.client.hooks.attempt_state import Attempt, current_attempt
from deadletters.client.logs import log_hook_errors
from deadletters.client.messaging.messages import (
    BY_NAME_HEADER,
    ERROR_HEADER,
    PARAMETERS_HEADER,
    PERIODIC_HEADER,
    RECOVERED_TASK_HEADER,
    REDELIVERED_HEADER,
    REPLACEMENT_HEADER,
    WARNING_HEADERS,
    parse_eta,
)
from deadletters.client.storage import journal
from deadletters.common.argument_reprs import find_hiding_reprs
from deadletters.common.failures.chain import walk
from deadletters.common.failures.warnings import INTERRUPTED_WARNING, RESENT_WARNING
from deadletters.common.scheduled_runs import RUN_HEADER
from deadletters.common.tokens import TOKEN_HEADER

_MAX_SIGNATURE_DEPTH = 20


@log_hook_errors
def pass_on_token(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add the recovery's token and other headers to a recovered task's retry, or to the tasks that replace it.

    Celery's own copying of `request.headers` is not enough, because instrumentation and the task itself can overwrite
    them.

    This receiver also adds `REDELIVERED_HEADER` to the retry of a redelivered task, so that the retry's success can
    close the letter of an earlier delivery.
    """
    attempt = current_attempt.get()
    if attempt and attempt.follows_delivery and _get_fields(headers, body).get("id") == attempt.task_id:
        headers[REDELIVERED_HEADER] = attempt.task_id
    if attempt is None or (recovery := attempt.recovery) is None:
        return
    task_id = str(_get_fields(headers, body).get("id"))
    # Pass the token only to a message that continues the recovered task:
    # - A retry or a replacement, which keeps the task's ID.
    # - An earlier step of a replacement workflow. Its body contains the workflow's last step, which has that ID.
    if task_id in (attempt.task_id, recovery.task_id) or _contains_signature(body, recovery.task_id):
        headers.update({TOKEN_HEADER: recovery.token, RECOVERED_TASK_HEADER: recovery.task_id})
        # The next worker needs these hashes to notice if the task logs the letter's error again.
        headers[ERROR_HEADER] = recovery.error_digests
        if recovery.is_replacement or (sender, task_id) != (attempt.task_name, attempt.task_id):
            # The message is not a retry of the recovered task itself, so mark it as a replacement.
            headers[REPLACEMENT_HEADER] = task_id
        elif recovery.parameters:
            # A retry may reach a worker with another release, in which the task has other parameters. Say which
            # parameter names the arguments fit, and whether an operator has allowed matching them by name.
            headers[PARAMETERS_HEADER] = recovery.parameters
            if recovery.by_name:
                headers[BY_NAME_HEADER] = "1"


@log_hook_errors
def pass_on_periodic_mark(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add `PERIODIC_HEADER` and `RUN_HEADER` to the retry of a scheduled task, which can lose its headers.

    If the task replaces itself, the outcome of the replacement is that of the run. So `RUN_HEADER` also goes to the
    task that inherits the ID, and to the steps of a workflow that lead to it.
    """
    attempt = current_attempt.get()
    if not attempt or not (attempt.is_periodic or attempt.run_header):
        return
    fields = _get_fields(headers, body)
    task_id = str(fields.get("id"))
    if attempt.is_periodic and (sender, task_id) == (attempt.task_name, attempt.task_id):
        headers[PERIODIC_HEADER] = attempt.task_id
    if not (header := attempt.run_header):
        return
    is_retry = sender == attempt.task_name and (task_id == attempt.task_id or fields.get("retries"))
    if is_retry and header.task_id == attempt.task_id:
        headers[RUN_HEADER] = header._replace(task_id=task_id).encode()  # A retry can have a new ID.
    elif task_id == header.task_id or _contains_signature(body, header.task_id):
        headers[RUN_HEADER] = header._replace(is_replaced=True).encode()


@log_hook_errors
def pass_on_warnings(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add the warnings of the attempts so far to the headers of the task's retry or replacement.

    Only the last attempt gets a letter, which must also warn about work that earlier attempts may have done.
    """
    attempt, fields = current_attempt.get(), _get_fields(headers, body)
    if attempt is None:
        return
    is_retry = sender == attempt.task_name and fields.get("retries")  # A retry can have a new ID.
    if not is_retry and fields.get("id") != attempt.task_id:  # A replacement keeps the task's ID.
        return
    if _has_reached_soft_limit(attempt):
        attempt.retry_warnings.add(INTERRUPTED_WARNING)
    # `SENT_ITSELF` means that the task has sent another task with its own name. Read this from the journal, because the
    # retry of a killed task is sent by the main process, which does not have the task's own `Attempt`.
    if journal.has_mark(attempt.slot, journal.SENT_ITSELF):
        attempt.retry_warnings.add(RESENT_WARNING)
    # Each header names the task that it applies to, so that other tasks which inherit the header ignore it.
    headers.update({WARNING_HEADERS[warning]: fields.get("id") for warning in attempt.retry_warnings})


def _has_reached_soft_limit(attempt: Attempt) -> bool:
    """Return True if the current exception or the journal shows that the attempt has exceeded its soft time limit."""
    # Check both, because the task may have left its `except` block already, or the journal may be unusable.
    error = sys.exception()
    if error is not None and any(isinstance(cause, SoftTimeLimitExceeded) for cause in walk(error)):
        return True
    return journal.has_mark(attempt.slot, journal.SOFT_LIMIT)


@log_hook_errors
def pass_on_reprs(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Keep a task's arguments hidden in its retry, for which Celery writes new `argsrepr` and `kwargsrepr` headers."""
    attempt = current_attempt.get()
    if attempt is None or sender != attempt.task_name or headers.get("id") != attempt.task_id:
        return
    if reprs := attempt.select_hiding_reprs():
        headers.update(reprs | find_hiding_reprs(headers, body[0], body[1]))  # The args and kwargs.


@log_hook_errors
def record_publish(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Note a published message that will run the current task again.

    The message is either the task's retry or a new call of the same task, perhaps as a step of a workflow. A new call
    may do the work, so it adds a warning to the task's letter.
    """
    attempt, fields = current_attempt.get(), _get_fields(headers, body)
    if attempt is None:
        return
    if sender == attempt.task_name:
        attempt.published[str(fields.get("id"))] = fields.get("retries")
        if attempt.recovery and fields.get("id") == attempt.task_id:
            now = datetime.now(UTC)
            attempt.retry_at = max(parse_eta(fields.get("eta")) or now, now)
    workflow = body if isinstance(body, dict) else body[2:]  # Protocol 2 has the args and kwargs first.
    if attempt.is_retried:
        journal.mark(attempt.slot, journal.RETRIED)
    elif sender == attempt.task_name or any(step["task"] == attempt.task_name for step in _find_signatures(workflow)):
        attempt.retry_warnings.add(RESENT_WARNING)
        journal.mark(attempt.slot, journal.SENT_ITSELF)


def _get_fields(headers: dict[str, Any], body: Any) -> dict[str, Any]:
    """Return the mapping with a task's `id`, `retries` and `eta`: the headers, or the body in Celery's protocol 1."""
    return body if isinstance(body, dict) else headers


def _contains_signature(body: Any, task_id: str | None) -> bool:
    """Return True if a message body contains a Celery signature whose task ID is `task_id`.

    This recognises a workflow that replaces a task, because the workflow's last task inherits the replaced task's ID.
    """
    return any(signature["options"].get("task_id") == task_id for signature in _find_signatures(body))


def _find_signatures(value: Any, depth: int = _MAX_SIGNATURE_DEPTH) -> Iterator[dict[str, Any]]:
    """Yield the serialized Celery signatures in `value`, searching at most `depth` levels of dicts and lists."""
    if isinstance(value, dict):
        if "task" in value and isinstance(value.get("options"), dict):
            yield value
        value = list(value.values())
    if depth > 0 and isinstance(value, list | tuple):
        for item in value:
            yield from _find_signatures(item, depth - 1)
