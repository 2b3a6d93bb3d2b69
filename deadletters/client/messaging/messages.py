"""The headers and routing of Celery's task messages. See "Message Protocol" in Celery's documentation."""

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
"""The code of the only refusal that a recovery by name or by position overrides."""
MOVES_CHECK = "moved_arguments"
"""Among a worker's checks, says that it moves no argument unless an operator has chosen that."""
SERIALIZER_CHECK = "serializer"
"""Among a worker's checks, says that it refuses to publish a pickle."""
CELERY_FORMAT = "celery"
"""The `message_format` of a task."""
JSON_TYPE, MSGPACK_TYPE = READABLE_TYPES = ("application/json", "application/x-msgpack")
"""The content types that the dashboard decodes itself."""
UNKNOWN_TASK = "*"
"""Stands for linked tasks whose names cannot be read. Only a policy for every task matches it."""
RECOVERED_TASK_HEADER = "deadletters-task-id"
"""The ID of the task that a token belongs to. A task can copy its headers, including the token, to other tasks."""
REPLACEMENT_HEADER = "deadletters-replacement-id"
"""The ID of a task that carries the token because a recovered task has replaced itself, with it or its workflow."""
REDELIVERED_HEADER = "deadletters-redelivered-id"
"""The ID of a task that was redelivered before this retry. Its success may have a letter to close."""
WARNING_HEADERS = {INTERRUPTED_WARNING: "deadletters-interrupted-id", RESENT_WARNING: "deadletters-resent-id"}
"""The warnings that an attempt passes on to its retry, which another worker may run. Each header has the retry's ID."""
PERIODIC_HEADER = "deadletters-periodic-id"
"""The ID of a task that beat has sent."""
ROUTING_HEADER = "deadletters-routing"
"""The original exchange and routing key of a recovered task, which the worker puts back into its `delivery_info`."""
WORKFLOW_SENT_HEADER = "deadletters-workflow-sent"
"""The ID of a task whose workflow Celery has already continued. Its letter keeps this header for every recovery."""
PARAMETERS_HEADER = "deadletters-parameters"
"""The parameter names for which the arguments of a recovered task were written. See `common.calls`."""
BY_NAME_HEADER = "deadletters-by-name"
"""Present if an operator has confirmed those names, so that arguments may move to keep them."""
REASON_HEADER = "deadletters-reason"
"""The `SourceReason` of a recovered task's last failure. A dashboard that sends it also accepts refusals."""
ERROR_HEADER = "deadletters-error-digests"
"""Identifies the error of a recovered task's letter. See `common.error_digests`."""
ORIGINAL_PROPERTY = "deadletters"
"""The key, among a letter's properties, of the facts about its message that are neither headers nor properties."""

ARGUMENT_HEADERS = {"argsrepr": "(...)", "kwargsrepr": "{...}"}
"""Celery logs these headers. They repeat the arguments as truncated text, in which secrets cannot be masked reliably,
so a letter keeps only those with which the sender has hidden the arguments. A recovery has these values otherwise."""

TIME_LIMIT_FACTOR = 10

# With quorum queues, Celery delays a task in a series of exchanges, and puts the delay in front of the routing key.
_DELAY_EXCHANGE = "celery_delayed_"
_DELAY_PREFIX = re.compile(r"^(([01]\.){28})+")


def is_task(headers: Mapping[str, Any]) -> bool:
    """Return True for the headers of a task of protocol 2. Protocol 1 has these fields in the body."""
    return isinstance(headers.get("task"), str) and isinstance(headers.get("id"), str)


def restart_task(
    headers: Mapping[str, Any], *, task_id: str | None = None, time_limits: Sequence[float | None] | None = None
) -> dict[str, Any]:
    """Return the headers with which a task runs at once and has all its retries.

    `task_id` is needed for protocol 1. Without `time_limits`, those of the task's code apply.
    """
    eta = headers["eta"] if _is_past(headers.get("eta")) else None  # A task can read it as its scheduled time.
    fresh_start = {"retries": 0, "eta": eta, "expires": None, "timelimit": time_limits or [None, None]}
    reprs = {name: text for name, text in ARGUMENT_HEADERS.items() if headers.get(name) is None}
    return {**headers, **fresh_start, **reprs, RECOVERED_TASK_HEADER: task_id or headers.get("id")}


def remove_reprs(headers: Mapping[str, Any], kept: Collection[str]) -> dict[str, Any]:
    """Return the headers without `ARGUMENT_HEADERS`, except those in `kept` that are not from `restart_task`."""
    placeholders = ARGUMENT_HEADERS if RECOVERED_TASK_HEADER in headers else {}
    return {
        name: value
        for name, value in headers.items()
        if name not in ARGUMENT_HEADERS or (name in kept and value != placeholders.get(name))
    }


def extend_time_limit(sent: Any, own: float | None) -> float | None:
    """Return the limit for a task that has exceeded the sender's. It may hang, so the limit is never just removed."""
    if not isinstance(sent, int | float):
        return None
    return own if own and own > sent else sent * TIME_LIMIT_FACTOR


def parse_eta(eta: Any) -> datetime | None:
    """Return the time in a message's `eta`, or None if it has none. A time without a zone is UTC."""
    with suppress(TypeError, ValueError):
        time = datetime.fromisoformat(eta)
        return time.replace(tzinfo=time.tzinfo or UTC)
    return None


def _is_past(eta: Any) -> bool:
    time = parse_eta(eta)
    return time is not None and time.year >= 1970 and time <= datetime.now(UTC)


class Recovery(NamedTuple):
    """The recovery that a message is part of. `task_id` is that of the recovered task."""

    token: str
    task_id: str | None
    is_replacement: bool = False
    parameters: str = ""
    """The names to which this worker has bound the call. A retry needs them, because it may reach another release."""
    by_name: bool = False
    error_digests: str = ""

    @classmethod
    def from_headers(cls, headers: Mapping[str, Any], task_id: str | None) -> "Recovery | None":
        """Return None if a task has no token, or has only copied it from another task."""
        token = headers.get(TOKEN_HEADER)
        recovered_id = headers.get(RECOVERED_TASK_HEADER) or task_id  # Missing if the task had no readable ID.
        is_replacement = task_id is not None and headers.get(REPLACEMENT_HEADER) == task_id
        if token and isinstance(token, str) and (is_replacement or recovered_id == task_id):
            digests = str(headers.get(ERROR_HEADER, ""))
            return cls(token, recovered_id, is_replacement, by_name=BY_NAME_HEADER in headers, error_digests=digests)
        return None


def get_own_token(headers: Mapping[str, Any], task_id: str | None) -> str | None:
    """Return the token of a message, unless it is a task that has copied the token from another task."""
    recovery = Recovery.from_headers(headers, task_id)
    return recovery.token if recovery else None


def get_sent_parameters(headers: Mapping[str, Any], task_id: str | None) -> str:
    """Return the parameter names of a recovered task, or "" for another task to which it has copied them."""
    parameters = headers.get(PARAMETERS_HEADER)
    recovery = Recovery.from_headers(headers, task_id) if isinstance(parameters, str) else None
    return str(parameters) if recovery and not recovery.is_replacement else ""


def get_earlier_warnings(headers: Mapping[str, Any], task_id: str | None) -> list[LetterWarning]:
    """Return the warnings of a task's earlier attempts, but not those that it has copied from another task."""
    return [warning for warning, name in WARNING_HEADERS.items() if task_id and headers.get(name) == task_id]


def is_sent_by_beat(headers: Mapping[str, Any], properties: Mapping[str, Any], task_id: str | None) -> bool:
    """Return True for a task that beat has sent, or its retry, but not for a task that has a copy of its headers."""
    if not task_id or headers.get("replaced_task_nesting"):
        return False
    if PERIODIC_HEADER in headers:
        return bool(headers[PERIODIC_HEADER] == task_id)
    # Recent versions of Celery write the first. django-celery-beat writes the second, formerly as a property.
    if not (headers.get("celery_beat_task") or headers.get("periodic_task_name") or "periodic_task_name" in properties):
        return False
    # These marks name no task. A retry is its own parent, and protocol 1 does not say who has sent a task.
    return is_task(headers) and all(headers.get(name) in (None, task_id) for name in ("root_id", "parent_id"))


def is_redelivered(message: Message) -> bool:
    """Return True if the broker says that it has delivered this message before."""
    attributes = message.delivery_info.get("sqs_message", {}).get("Attributes", {})
    return bool(message.delivery_info.get("redelivered")) or attributes.get("ApproximateReceiveCount", "1") != "1"


def may_be_redelivered(message: Message) -> bool:
    """Also return True if that is unknown. Older versions of kombu do not always ask SQS for the count."""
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
    """Return the names of those of a worker's queues from which a message may have come.

    Brokers report only the routing. A broadcast on Redis passes through no queue at all.
    """
    routing = get_routing(message)
    exchange, key = routing.get("exchange"), routing["routing_key"]
    if url := message.delivery_info.get("sqs_queue"):
        matches = [queue for queue in queues if url.endswith(f"/{message.channel.canonical_queue_name(queue.name)}")]
    elif exchange == "":
        matches = [queue for queue in queues if queue.name == key]
    else:
        bound = list_bindings(queues, exchange)
        if not is_amqp and any(binding.exchange.type == "fanout" for _, binding in bound):
            return []
        matches = route(queues, exchange, key) or [queue for queue, _ in bound]
    return sorted({str(queue.name) for queue in matches or queues})


def route(queues: Iterable[Queue], exchange: str | None, key: str) -> list[Queue]:
    """Return those of the queues to which an exchange sends a routing key."""
    return [queue for queue, binding in list_bindings(queues, exchange) if _matches(binding, key)]


def list_bindings(queues: Iterable[Queue], exchange: str | None) -> list[tuple[Queue, Any]]:
    """Return each queue that is bound to an exchange, or to any if that is None, with its binding."""
    return [
        (queue, binding)
        for queue in queues
        for binding in (queue, *queue.bindings)
        if binding.exchange is not None and exchange in (binding.exchange.name, None)
    ]


def _matches(binding: Any, key: str) -> bool:
    if binding.exchange.type == "direct":
        return bool(binding.routing_key == key)
    if binding.exchange.type != "topic":
        return True
    # A regular expression would backtrack at each "#". `counts` has how many words can be matched so far.
    words = key.split(".")
    counts = {0}
    for part in binding.routing_key.split("."):
        if part == "#" and counts:
            counts = set(range(min(counts), len(words) + 1))
        else:
            counts = {count + 1 for count in counts if count < len(words) and part in ("*", words[count])}
    return len(words) in counts
