"""Read and write the headers of Celery's task messages, and work out which queue a message came from.

A recovery, which sends a letter's task again, adds a token and several headers that are defined here. A task can copy
its headers to other tasks that it sends. Many headers therefore hold the ID of the task that they are meant for, and
are ignored on any other task.

"Message Protocol" in Celery's documentation describes Celery's own headers, and its protocols 1 and 2.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple

from kombu.entity import Queue
from kombu.message import Message

from deadletters.common.failures.warnings import INTERRUPTED_WARNING, RESENT_WARNING, LetterWarning
from deadletters.common.tokens import TOKEN_HEADER

EXPECTED_KEY = "listed_in_throws"
"""The key of a failure's detail that is true if the task lists the exception in `throws`."""
SIGNATURE_CHANGED = "signature_changed"
"""The code with which a worker refuses a recovery whose arguments do not fit the task's current signature.

It is the only refusal that an operator can override, by recovering by name or by position. See `binding`.
"""
MOVES_CHECK = "moved_arguments"
"""In a heartbeat's `checks`, says that the worker moves arguments only after an operator has agreed. See `binding`."""
SERIALIZER_CHECK = "serializer"
"""In a heartbeat's `checks`, says that the worker refuses to publish a recovery whose body is a pickle."""
CELERY_FORMAT = "celery"
"""The `message_format` of a letter that holds a Celery task."""
JSON_TYPE, MSGPACK_TYPE = READABLE_TYPES = ("application/json", "application/x-msgpack")
"""The content types that the dashboard decodes itself."""
UNKNOWN_TASK = "*"
"""A placeholder for the unreadable names of tasks in a workflow. Only a policy that covers every task matches it."""
RECOVERED_TASK_HEADER = "deadletters-task-id"
"""The ID of the recovered task, to which the message's recovery token belongs."""
REPLACEMENT_HEADER = "deadletters-replacement-id"
"""The ID of a task that has inherited the recovery token, because the recovered task called `Task.replace()`."""
REDELIVERED_HEADER = "deadletters-redelivered-id"
"""The ID of a retried task whose message the broker had delivered more than once.

Such a task may already have a letter, which the success of its retry can close.
"""
WARNING_HEADERS = {INTERRUPTED_WARNING: "deadletters-interrupted-id", RESENT_WARNING: "deadletters-resent-id"}
"""The warnings that an attempt passes on to its retry, which another worker may run. Each header has the retry's ID."""
PERIODIC_HEADER = "deadletters-periodic-id"
"""The ID of a task that Celery beat has sent, or "" if its schedule entry runs only once."""
ROUTING_HEADER = "deadletters-routing"
"""The exchange and routing key with which a recovered task was first sent.

A recovery usually goes straight to the queue. The worker puts these values back into the task's `delivery_info`.
"""
WORKFLOW_SENT_HEADER = "deadletters-workflow-sent"
"""The ID of a task whose later steps Celery has already started. A recovery skips those steps. See `workflows`."""
PARAMETERS_HEADER = "deadletters-parameters"
"""The parameter names that a recovered task had when it failed, such as "order, amount". See `common.calls`."""
BY_NAME_HEADER = "deadletters-by-name"
"""Present if an operator has chosen to recover by name, which allows arguments to move to other positions."""
REASON_HEADER = "deadletters-reason"
"""The `SourceReason` of a recovered task's last failure.

Its presence also shows that the dashboard accepts "refusal" records, which report a recovery that did not run.
"""
ERROR_HEADER = "deadletters-error-digests"
"""Hashes of the letter's error, to notice a recovery that logs the same error. See `common.error_digests`."""
ORIGINAL_PROPERTY = "deadletters"
"""The key in a letter's `properties` that holds further facts about the message, such as its broker and routing."""

ARGUMENT_HEADERS = {"argsrepr": "(...)", "kwargsrepr": "{...}"}
"""The headers in which Celery repeats a task's arguments for its logs, each with a placeholder value.

They hold truncated text, in which secrets cannot be masked reliably. A letter therefore keeps such a header only if the
sender has set it to hide the arguments. Otherwise, a recovery is sent with the placeholder.
"""


# With quorum queues, Celery delays a task in a series of exchanges, and puts the delay in front of the routing key.
# The delay is 28 binary digits, each followed by a dot, as in "0.0.(...).1.0.orders".
_DELAY_EXCHANGE = "celery_delayed_"
_DELAY_PREFIX = re.compile(r"^(([01]\.){28})+")


def is_task(headers: Mapping[str, Any]) -> bool:
    """Return True if the headers have a task's name and ID, as they do in Celery's message protocol 2."""
    return isinstance(headers.get("task"), str) and isinstance(headers.get("id"), str)


def restart_task(
    headers: Mapping[str, Any], *, task_id: str | None = None, time_limits: Sequence[float | None] | None = None
) -> dict[str, Any]:
    """Return a copy of a task's headers for a recovery, which runs at once, never expires, and has all its retries.

    The copy also has `RECOVERED_TASK_HEADER`, and a placeholder for each of the `ARGUMENT_HEADERS` that is missing.

    Args:
        headers: The headers of the failed task.
        task_id: The task's ID. It is needed for Celery's protocol 1, whose headers lack the ID.
        time_limits: The hard and soft time limit, in seconds. By default, the task's own limits apply.
    """
    # Keep a past ETA, because a task can read it as its scheduled time.
    eta = headers["eta"] if _is_past(headers.get("eta")) else None
    fresh_start = {"retries": 0, "eta": eta, "expires": None, "timelimit": time_limits or [None, None]}
    reprs = {name: text for name, text in ARGUMENT_HEADERS.items() if headers.get(name) is None}
    return {**headers, **fresh_start, **reprs, RECOVERED_TASK_HEADER: task_id or headers.get("id")}


def remove_reprs(headers: Mapping[str, Any], kept: Collection[str]) -> dict[str, Any]:
    """Return the headers without `argsrepr` and `kwargsrepr`, which repeat a task's arguments and may contain secrets.

    Either header stays if `kept` names it. The exception is a recovered task whose header has the placeholder from
    `restart_task`, such as "(...)". That header is always removed.
    """
    placeholders = ARGUMENT_HEADERS if RECOVERED_TASK_HEADER in headers else {}
    return {
        name: value
        for name, value in headers.items()
        if name not in ARGUMENT_HEADERS or (name in kept and value != placeholders.get(name))
    }


def parse_eta(eta: Any) -> datetime | None:
    """Return the time in a message's `eta`, or None if it has none. A time without a zone is UTC."""
    with suppress(TypeError, ValueError):
        time = datetime.fromisoformat(eta)
        return time.replace(tzinfo=time.tzinfo or UTC)
    return None


def _is_past(eta: Any) -> bool:
    """Return True if `eta` is a valid time between 1970 and now."""
    time = parse_eta(eta)
    return time is not None and time.year >= 1970 and time <= datetime.now(UTC)


class Recovery(NamedTuple):
    """The facts about a recovery that a task's message carries in its headers.

    Attributes:
        token: Identifies the recovery, so that the dashboard can link the task's outcome to its letter.
        task_id: The ID of the recovered task.
        is_replacement: The message is not the recovered task itself, but took over from it through `Task.replace()`.
        parameters: The parameter names to which this worker has fitted the arguments, or "" until it has done so. A
            retry carries them along, because it may reach a worker with another release.
        by_name: An operator has allowed arguments to move to the positions that their names have now.
        error_digests: Hashes that identify the letter's error.
    """

    token: str
    task_id: str | None
    is_replacement: bool = False
    parameters: str = ""
    by_name: bool = False
    error_digests: str = ""

    @classmethod
    def from_headers(cls, headers: Mapping[str, Any], task_id: str | None) -> Recovery | None:
        """Read the recovery from the headers of the task `task_id`.

        Return None if the headers have no recovery token, or if the token was only copied from another task.
        """
        token = headers.get(TOKEN_HEADER)
        recovered_id = headers.get(RECOVERED_TASK_HEADER) or task_id  # Missing if the task had no readable ID.
        is_replacement = task_id is not None and headers.get(REPLACEMENT_HEADER) == task_id
        if token and isinstance(token, str) and (is_replacement or recovered_id == task_id):
            digests = str(headers.get(ERROR_HEADER, ""))
            return cls(token, recovered_id, is_replacement, by_name=BY_NAME_HEADER in headers, error_digests=digests)
        return None


def get_own_token(headers: Mapping[str, Any], task_id: str | None) -> str | None:
    """Return the recovery token in a message's headers, or None if there is none or it was copied from another task."""
    recovery = Recovery.from_headers(headers, task_id)
    return recovery.token if recovery else None


def get_sent_parameters(headers: Mapping[str, Any], task_id: str | None) -> str:
    """Return the parameter names that a recovered task had when it failed, as its headers state them.

    Return "" if the headers have no names, or if the task `task_id` has only inherited them from the recovered task.
    """
    parameters = headers.get(PARAMETERS_HEADER)
    recovery = Recovery.from_headers(headers, task_id) if isinstance(parameters, str) else None
    return str(parameters) if recovery and not recovery.is_replacement else ""


def get_earlier_warnings(headers: Mapping[str, Any], task_id: str | None) -> list[LetterWarning]:
    """Return the warnings that earlier attempts of the task `task_id` have passed on in its headers."""
    return [warning for warning, name in WARNING_HEADERS.items() if task_id and headers.get(name) == task_id]


def is_sent_by_beat(headers: Mapping[str, Any], properties: Mapping[str, Any], task_id: str | None) -> bool:
    """Return True if Celery beat has sent this task, or if it is the retry of such a task.

    A task that has only inherited the headers of a periodic task does not count. Nor does a replacement from
    `Task.replace()`, which Celery marks with the header "replaced_task_nesting".
    """
    if not task_id or headers.get("replaced_task_nesting"):
        return False
    if PERIODIC_HEADER in headers:
        return bool(headers[PERIODIC_HEADER] == task_id)
    # Without that header, look for other marks. Celery sets `celery_beat_task`. django-celery-beat sets
    # `periodic_task_name`, which its older versions send as a property.
    if not (headers.get("celery_beat_task") or headers.get("periodic_task_name") or "periodic_task_name" in properties):
        return False
    # These marks have no task ID, so this task may have inherited them from a periodic task that sent it. It would then
    # have that other task as its root or parent. (A retry is its own parent.) Protocol 1 has no headers for the root
    # and the parent, so its marks are never accepted.
    return is_task(headers) and all(headers.get(name) in (None, task_id) for name in ("root_id", "parent_id"))


def is_redelivered(message: Message) -> bool:
    """Return True if the broker says that it has delivered this message before."""
    attributes = message.delivery_info.get("sqs_message", {}).get("Attributes", {})
    return bool(message.delivery_info.get("redelivered")) or attributes.get("ApproximateReceiveCount", "1") != "1"


def may_be_redelivered(message: Message) -> bool:
    """Return True if the broker has delivered this message before, or if that is unknown.

    It can be unknown on SQS, because kombu does not get the receive count if `fetch_message_attributes` has "All".
    """
    sqs_message = message.delivery_info.get("sqs_message")
    if sqs_message:
        return bool(sqs_message.get("Attributes", {}).get("ApproximateReceiveCount") != "1")
    return is_redelivered(message)


def get_routing(message: Message) -> dict[str, str]:
    """Return the exchange and routing key that a message was sent with. For a delayed task, only the key is known."""
    exchange, key = (message.delivery_info.get(name) or "" for name in ("exchange", "routing_key"))
    if exchange.startswith(_DELAY_EXCHANGE):
        return {"routing_key": _DELAY_PREFIX.sub("", key)}
    return {"exchange": exchange, "routing_key": key}


def find_queues(message: Message, queues: Sequence[Queue], *, is_amqp: bool) -> list[str]:
    """Return the names of the queues, among a worker's `queues`, from which a message may have come.

    SQS names the queue. Other brokers report only a message's exchange and routing key, so there can be several
    candidates. If no queue matches, all are returned. The result is empty for a broadcast on Redis, which passes
    through no queue.
    """
    routing = get_routing(message)
    exchange, key = routing.get("exchange"), routing["routing_key"]
    if url := message.delivery_info.get("sqs_queue"):
        matches = [queue for queue in queues if url.endswith(f"/{message.channel.canonical_queue_name(queue.name)}")]
    elif exchange == "":  # The default exchange delivers to the queue that the routing key names.
        matches = [queue for queue in queues if queue.name == key]
    else:
        bound = list_bindings(queues, exchange)
        if not is_amqp and any(binding.exchange.type == "fanout" for _, binding in bound):
            return []
        # If no binding accepts the key, any queue that is bound to the exchange is a candidate.
        matches = route(queues, exchange, key) or [queue for queue, _ in bound]
    return sorted({str(queue.name) for queue in matches or queues})


def route(queues: Iterable[Queue], exchange: str | None, key: str) -> list[Queue]:
    """Return the queues, among `queues`, to which `exchange` would deliver a message with the routing key `key`."""
    return [queue for queue, binding in list_bindings(queues, exchange) if _matches(binding, key)]


def list_bindings(queues: Iterable[Queue], exchange: str | None) -> list[tuple[Queue, Any]]:
    """Return a (queue, binding) pair for each binding of `queues` to `exchange`. None stands for any exchange."""
    return [
        (queue, binding)
        for queue in queues
        # A kombu `Queue` has an exchange and a routing key of its own, so it also serves as a binding.
        for binding in (queue, *queue.bindings)
        if binding.exchange is not None and exchange in (binding.exchange.name, None)
    ]


def _matches(binding: Any, key: str) -> bool:
    """Return True if a binding accepts the routing key `key`, by the rules of AMQP.

    In the pattern of a topic binding, "*" matches one word and "#" any number of words, so "orders.#" matches
    "orders.eu.paid". Exchanges that are neither direct nor topic are assumed to accept every key.
    """
    if binding.exchange.type == "direct":
        return bool(binding.routing_key == key)
    if binding.exchange.type != "topic":
        return True
    # Match the pattern one part at a time. `counts` holds the possible numbers of words that have been matched so far.
    # A regular expression would be shorter, but could be very slow, because it backtracks at each "#".
    words = key.split(".")
    counts = {0}
    for part in binding.routing_key.split("."):
        if part == "#" and counts:
            counts = set(range(min(counts), len(words) + 1))
        else:
            counts = {count + 1 for count in counts if count < len(words) and part in ("*", words[count])}
    return len(words) in counts
