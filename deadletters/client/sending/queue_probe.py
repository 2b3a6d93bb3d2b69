"""Count the tasks that wait in the worker's broker, because the dashboard has no credentials for it.

The response to a heartbeat can name queues to measure, and the next heartbeat carries their lengths. A probe creates
no queue. It has its own thread and connection: if a hanging broker stopped the heartbeats, the worker would count as
lost, and its running tasks would become letters.
"""

import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Literal, TypedDict

from amqp.exceptions import NotFound
from celery import Celery

from deadletters.common.publisher import create_brief_connection, disconnect, open_channel

BROKER_TIMEOUT_SECONDS = 5
PROBE_SECONDS = 20
"""The limit for a whole probe. It ends before the dashboard appoints the next worker."""
MAX_QUEUES = 1_000

_REFUSALS = {"ChannelError", "NotAllowed", "ResponseError", "AuthenticationError", "ClientError"}
"""The errors with which RabbitMQ, Redis and SQS refuse a request. They are named, because a driver may be missing."""


class Sample(TypedDict, total=False):
    """The result for one queue: a `length`, on AMQP with the number of `consumers`, or else a `problem`."""

    length: int
    consumers: int
    problem: Literal["refused", "unreachable", "unsupported", "unknown_queue"]


class QueueProbe:
    """Runs one probe at a time. Only one thread may call its methods, none of which waits for the broker."""

    def __init__(self, app: Celery) -> None:
        self.app = app
        self._thread: threading.Thread | None = None
        self._samples: dict[str, Sample] = {}
        self._deadline = 0.0

    def start(self, request: object) -> None:
        """Forget the last probe, and start to measure the queues in `request`, if there are any.

        `request` is the field `measure_queues` of a heartbeat's response.
        """
        queues = {}
        for queue in request[:MAX_QUEUES] if isinstance(request, list) else []:
            if isinstance(queue, dict) and isinstance(name := queue.get("name"), str) and name:
                queues[name] = queue.get("is_consumed") is True
        self._samples = {name: {"problem": "unreachable"} for name in queues}
        self._deadline = 0
        if not queues or self._is_running():  # The last probe still hangs, and another thread would only join it.
            return
        self._deadline = time.monotonic() + PROBE_SECONDS
        arguments = (self.app, queues, self._samples, self._deadline)
        self._thread = threading.Thread(target=_measure_all, args=arguments, name="deadletters-probe", daemon=True)
        with suppress(RuntimeError):  # The process can have no more threads.
            self._thread.start()

    def get_samples(self) -> dict[str, Sample]:
        """Return the samples by queue name, once the probe has ended or run out of time. Until then, return {}."""
        is_awaited = self._is_running() and time.monotonic() < self._deadline
        return {} if is_awaited else self._samples.copy()

    def _is_running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()


def _measure_all(app: Celery, queues: Mapping[str, bool], samples: dict[str, Sample], deadline: float) -> None:
    """Replace the entries of `samples` one by one. `queues` says whether each queue has a consumer."""
    # The entries that remain say "unreachable". The worker logs the problems of its own connection.
    with suppress(Exception):  # Each of kombu's transports has its own errors.
        connection = create_brief_connection(app, BROKER_TIMEOUT_SECONDS, for_read=True)
        driver = connection.transport.driver_type
        if driver not in ("amqp", "redis", "sqs"):
            samples.update({name: {"problem": "unsupported"} for name in queues})
            return
        try:
            channel = open_channel(connection)
            for name, is_consumed in queues.items():
                if time.monotonic() < deadline:
                    samples[name] = _measure(channel, driver, name, is_consumed=is_consumed)
        except Exception as error:
            if _is_refusal(error):  # The broker has refused the connection itself.
                samples.update({name: {"problem": "refused"} for name in queues})
        finally:
            disconnect(connection)


def _measure(channel: Any, driver: str, name: str, *, is_consumed: bool) -> Sample:
    try:
        if driver == "amqp":
            result = channel.queue_declare(name, passive=True)
            return {"length": result.message_count, "consumers": result.consumer_count}
        if driver == "sqs":
            return _measure_sqs(channel, name, is_consumed=is_consumed)
        # On Redis, a declaration creates nothing, and adds up the lists of all priorities. A passive one would raise
        # an error for an empty queue, and for any queue with a key prefix.
        return {"length": channel.queue_declare(name).message_count}
    except Exception as error:
        # RabbitMQ also answers NOT_FOUND, in other words, for a queue whose node is down.
        if isinstance(error, NotFound) and "no queue" in str(error):
            return {"length": 0, "consumers": 0}
        if _is_refusal(error):
            return {"problem": "refused"}
        raise


def _measure_sqs(channel: Any, name: str, *, is_consumed: bool) -> Sample:
    """Ask SQS directly, because even a passive declaration would create the queue."""
    name = channel.canonical_queue_name(name)
    if name in channel.predefined_queues:
        url = channel.predefined_queues[name]["url"]
    elif is_consumed and not channel.predefined_queues:
        url = channel.sqs().get_queue_url(QueueName=name)["QueueUrl"]
    else:
        return {"problem": "unknown_queue"}
    attribute = "ApproximateNumberOfMessages"
    response = channel.sqs(queue=name).get_queue_attributes(QueueUrl=url, AttributeNames=[attribute])
    return {"length": int(response["Attributes"][attribute])}


def _is_refusal(error: Exception) -> bool:
    return any(base.__name__ in _REFUSALS for base in type(error).__mro__)
