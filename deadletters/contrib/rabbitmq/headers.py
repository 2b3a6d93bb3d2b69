"""Work out why a RabbitMQ message failed, and in which queue. Start with `diagnose`.

When RabbitMQ dead-letters a message, it records the queue and the reason in the `x-death` header, a list with the
newest entry first. The code calls these entries `deaths`. Frameworks such as Spring add their own headers instead.

The newest entry is not always the failure. Many applications delay a retry by letting the message expire in a *delay
queue*, which has no consumers, and that also adds an entry.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.contents.errors.fingerprints import CUSTOM_KEY
from deadletters.contents.payloads.json_objects import get_text
from deadletters.contrib.frameworks import Report, read_report, spring
from deadletters.contrib.frameworks.reports import parse_time

_REASONS = {
    "rejected": "A consumer rejected the message",
    "delivery_limit": "The message reached the delivery limit",
    "expired": "The message expired",
    "maxlen": "The message was dropped to keep to the length limit",
}
# The `x-death` reasons that mean that a consumer failed to process the message.
_CONSUMER_REASONS = ("rejected", "delivery_limit")
# Matches names such as "orders.retry" or "wait-30s".
_DELAY_QUEUE_NAME = re.compile("retry|retries|delay|wait|backoff", re.IGNORECASE)

CountConsumers = Callable[[str], int | None]
"""Returns the number of consumers of a queue, or None if there is no such queue."""


@dataclass(frozen=True, kw_only=True)
class Diagnosis:
    """The failure that a message's headers describe.

    Attributes:
        type: The message type, if a framework has recorded it with the failure.
        queue: Where the message failed, or "" if the headers do not say.
        doubt: A warning for the operator, if `queue` may be wrong.
        is_guess: `queue` is only a guess, for example because the message expired there and it may be a delay queue.
        exchange: The exchange through which the message reached that queue, if known.
        routing_keys: The key with which the message reached that queue, then its CC keys. Empty if they are unknown.
        expiration: The `expiration` property that RabbitMQ removed when it dead-lettered the message.
        is_moved_by_framework: The framework moves a failed message to a fixed queue, whatever its routing key.
        has_way_back: RabbitMQ or a known framework moved the message to the dead-letter queue, so a recovery that fails
            should return there too.
    """

    failure: Failure | None = None
    type: str = ""
    queue: str = ""
    doubt: str = ""
    is_guess: bool = False
    exchange: str = ""
    routing_keys: Sequence[str] = ()
    expiration: str | None = None
    is_moved_by_framework: bool = False
    has_way_back: bool = False
    failed_at: datetime | None = None
    attempts: int = 0
    reason: SourceReason = SourceReason.DEAD_LETTER_QUEUE


def diagnose(
    headers: Mapping[str, Any],
    dead_letter_queue: str,
    count_consumers: CountConsumers,
    other_dead_letter_queues: Collection[str] = (),
    body: bytes = b"",
) -> Diagnosis:
    """Return the error and the original queue and route of a dead-lettered message. Malformed headers are ignored.

    A framework's headers take precedence over `x-death`, because its retry queues can leave unrelated entries there.

    Args:
        headers: The headers of the message.
        dead_letter_queue: The queue in which the message was found.
        count_consumers: Returns a queue's number of consumers, to distinguish work queues from delay queues.
        other_dead_letter_queues: Queues that are never reported as the place of the failure, even if `x-death` lists
            them.
        body: The message body, in which some frameworks record the type or the error. It never affects the route.
    """
    report = read_report(headers, body) or Report()
    if report.is_moved_by_framework:
        diagnosis = Diagnosis(queue=report.find_queue(dead_letter_queue), is_moved_by_framework=True, has_way_back=True)
    else:
        diagnosis = _read_route(headers, (dead_letter_queue, *other_dead_letter_queues), count_consumers)
    return replace(
        diagnosis,
        failure=report.failure or diagnosis.failure,
        type=report.type,
        failed_at=report.failed_at or diagnosis.failed_at,
        attempts=max(report.attempts, diagnosis.attempts),
    )


def _read_route(
    headers: Mapping[str, Any], dead_letter_queues: Collection[str], count_consumers: CountConsumers
) -> Diagnosis:
    """Find the original queue from Spring's headers or `x-death`, ignoring entries for the dead-letter queues."""
    entries = headers.get("x-death")
    deaths = [
        entry
        for entry in (entries if isinstance(entries, list) else [])
        if isinstance(entry, Mapping) and get_text(entry, "queue") not in dead_letter_queues
    ]
    if spring.has_failure(headers):
        return _read_spring(headers, deaths, count_consumers)
    return _read_deaths(deaths, count_consumers)


def has_retry_loop(headers: Mapping[str, Any], queue: str) -> bool:
    """Return True if `x-death` suggests that the consumer of `queue` retries messages through a delay queue.

    The evidence is one entry for `queue`, and one for another queue in which the message expired. Celery's own delay
    queues do not count.
    """
    entries = headers.get("x-death")
    deaths = [entry for entry in (entries if isinstance(entries, list) else []) if isinstance(entry, Mapping)]
    delay_queues = {get_text(entry, "queue") for entry in deaths if entry.get("reason") == "expired"} - {queue}
    has_delay = any(not name.startswith("celery_delayed_") for name in delay_queues)
    return has_delay and any(entry.get("queue") == queue for entry in deaths)


def _read_deaths(deaths: Sequence[Mapping[str, Any]], count_consumers: CountConsumers) -> Diagnosis:
    """Choose the `x-death` entry that describes the failure, and return its diagnosis. `deaths` is newest first.

    The newest entry is normally right, but it can come from a delay queue. For example, a message expires in a delay
    queue and is retried. Its consumer then gives up, and publishes it to the dead-letter queue, which adds no entry.
    The newest entry still names the delay queue, so an older entry is preferred if it shows a consumer's failure.
    """
    if not deaths:
        return Diagnosis()
    latest = replace(_read_death(deaths[0]), has_way_back=True)
    # A queue in which a consumer failed, or which has consumers now, is not a delay queue.
    if deaths[0].get("reason") in _CONSUMER_REASONS or count_consumers(latest.queue):
        return latest
    if earlier := _read_earlier_failure(deaths):
        return earlier
    # Messages leave a delay queue by expiring, so any other reason, such as a full queue, is the real failure.
    if deaths[0].get("reason") != "expired":
        return latest
    # Treat the queue as a delay queue if its name suggests so, or if the message expired there repeatedly. A repeat
    # must be a consumer's retry, because RabbitMQ drops a message that cycles without a consumer.
    if latest.attempts > 1 or _DELAY_QUEUE_NAME.search(latest.queue):
        return Diagnosis(failure=Failure(message=f"The message was dead-lettered after a delay in {latest.queue}."))
    doubt = (
        f'It expired in "{latest.queue}", which had no consumers at the time of the import. If that queue only delays '
        "retries, the message failed in another queue, and recovery may not reach it."
    )
    return replace(latest, doubt=doubt, is_guess=True)


def _read_earlier_failure(deaths: Sequence[Mapping[str, Any]]) -> Diagnosis | None:
    """Return the diagnosis of the newest `x-death` entry in which a consumer failed, or None if there is none.

    The message has moved since, so the diagnosis warns that it may have failed last in another queue.
    """
    for entry in deaths:
        if entry.get("reason") in _CONSUMER_REASONS:
            diagnosis = _read_death(entry)
            doubt = f'It failed in "{diagnosis.queue}", but has moved since. It may have failed last in another queue.'
            return replace(diagnosis, doubt=doubt)
    return None


def _read_death(entry: Mapping[str, Any]) -> Diagnosis:
    """Convert one `x-death` entry to a `Diagnosis`."""
    queue, reason = get_text(entry, "queue"), get_text(entry, "reason")
    count, keys = entry.get("count"), entry.get("routing-keys")
    summary = _REASONS.get(reason, f"The message was dead-lettered ({reason})")
    return Diagnosis(
        # There is no traceback, so `CUSTOM_KEY` groups these letters by reason and queue.
        failure=Failure(message=f"{summary} in the queue {queue}.", detail={CUSTOM_KEY: f"rabbitmq {reason} {queue}"}),
        queue=queue,
        exchange=get_text(entry, "exchange"),
        routing_keys=keys if isinstance(keys, list) and all(isinstance(key, str) for key in keys) else (),
        expiration=get_text(entry, "original-expiration") or None,
        failed_at=parse_time(entry.get("time")),
        attempts=count if isinstance(count, int) else 0,
        reason=SourceReason(reason) if reason in _REASONS else SourceReason.DEAD_LETTER_QUEUE,
    )


def _read_spring(
    headers: Mapping[str, Any], deaths: Sequence[Mapping[str, Any]], count_consumers: CountConsumers
) -> Diagnosis:
    """Find the original queue and routing key of a message that Spring republished to the dead-letter queue."""
    key = headers.get("x-original-routingKey")
    diagnosis = Diagnosis(routing_keys=[key] if isinstance(key, str) else (), has_way_back=True)
    # Spring records the exchange and routing key. They identify the queue only if the exchange is the default one.
    if headers.get("x-original-exchange") == "" and isinstance(key, str) and count_consumers(key) is not None:
        return replace(diagnosis, queue=key)
    # Spring's headers do not identify the queue, so use the last one in which `x-death` shows a consumer's failure.
    earlier = _read_earlier_failure(deaths) or Diagnosis()
    return replace(diagnosis, queue=earlier.queue, doubt=earlier.doubt)
