"""Move messages from a broker queue to the inbox.

A message is acknowledged only after the transaction that stores it has committed. If the process crashes between the
commit and the acknowledgement, the broker delivers the message again. A message with an ID is then skipped as a
duplicate, but a message without an ID is stored twice.
"""

import json
import threading
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from random import random
from uuid import uuid5, uuid7

from django.db import DataError, IntegrityError, InterfaceError, OperationalError, connection, transaction
from psycopg.errors import ReadOnlySqlTransaction

from deadletters.common.failures.failure import Failure
from deadletters.common.text import excerpt
from queues import hooks
from queues.conf import conf, dead_letter_store
from queues.core.backoff import backoff
from queues.core.classifiers import is_unavailable
from queues.core.dead_letters import RejectedMessage
from queues.core.exceptions import IdConflict, InvalidMessage
from queues.core.messages import MAX_NAME_LENGTH, stream_uuid
from queues.core.payloads import build_placeholder
from queues.inbox import build_row
from queues.logs import get_logger
from queues.store import messages
from queues.transports.consumers import BATCH_GAP_SECONDS, open_consumer
from queues.transports.incoming import IncomingMessage
from queues.workers import heartbeat, wakeups

log = get_logger(__name__)

POLL_SECONDS = 1
"""How often an idle receiver checks whether it should stop."""
UNTYPED = "broker.untyped"
"""The type given to a message that arrives without one."""


def receive(
    queue: str, *, url: str | None = None, stop: threading.Event, until_empty: bool = False, declare: bool = False
) -> Counter[str]:
    """Move messages from a broker queue to the inbox, until `stop` is set.

    While the broker or the database is unavailable, this function waits and reconnects with exponential backoff.

    Args:
        queue: The name of the broker queue.
        url: The broker URL. Defaults to Celery's broker.
        stop: Set this event to return after the current batch.
        until_empty: Also return when the queue is empty.
        declare: Create the queue if it does not exist.

    Returns:
        The number of messages that were "stored" in the inbox, skipped as duplicates ("seen_before"), or
        dead-lettered because they are invalid ("unreadable").

    Raises:
        DestinationMissing: The queue does not exist.
        ConsumerRejected: The broker denied access to the queue.
    """
    # With `until_empty`, wait only briefly for messages, so that an empty queue is noticed at once.
    fetch_seconds = BATCH_GAP_SECONDS if until_empty else POLL_SECONDS
    totals: Counter[str] = Counter()
    failures = 0
    while not stop.is_set():
        try:
            with closing(open_consumer(url or "", queue, declare=declare)) as consumer:
                while not stop.is_set():
                    if batch := consumer.fetch(wait=fetch_seconds):
                        counts = store_batch(batch, queue)
                        totals.update(counts)
                        consumer.acknowledge(batch)
                        failures = 0
                        log.info("received", queue=queue, **counts)
                    elif until_empty and consumer.is_empty():
                        return totals
        except Exception as exc:
            if not _is_outage(exc):
                raise
            connection.close()
            failures += 1
            wait_seconds = _get_backoff_seconds(failures)
            log.warning("receive_interrupted", queue=queue, error=str(exc), wait_seconds=round(wait_seconds, 1))
            stop.wait(wait_seconds)
    return totals


def _is_outage(exc: Exception) -> bool:
    """Return True if the broker or the database is unavailable. A read-only standby counts as unavailable."""
    return (
        isinstance(exc, OSError | OperationalError | InterfaceError)
        or isinstance(exc.__cause__, ReadOnlySqlTransaction)
        or is_unavailable(exc)
    )


def _get_backoff_seconds(failures: int) -> float:
    """Return the seconds to wait before reconnecting, after `failures` consecutive failures.

    The first wait is up to a second. The wait then grows exponentially, to at most a tenth of BACKOFF_MAX_SECONDS.
    """
    return backoff(
        failures,
        base=timedelta(seconds=1),
        factor=conf().backoff_factor,
        cap=timedelta(seconds=conf().backoff_max_seconds / 10),
        spread=random(),  # noqa: S311 - jitter, not cryptography
    ).total_seconds()


def store_batch(batch: Sequence[IncomingMessage], queue: str) -> Counter[str]:
    """Store the valid messages of a batch in the inbox, and dead-letter the invalid ones.

    Returns:
        The number of messages under the keys "stored", "seen_before" (duplicates) and "unreadable" (invalid).
    """
    rows, rejected = [], []
    for message in batch:
        try:
            rows.append(build_row(message.parse(conf().payload_limits()), unset=message.get_unset()))
        except (InvalidMessage, ValueError, TypeError, RecursionError) as exc:
            rejected.append(_reject(message, queue, str(exc)))
    try:
        with transaction.atomic():
            stored = len(messages.insert(rows))
            unreadable = _store_rejected(rejected) if rejected else 0
            if stored:
                wakeups.wake_for_types(row.message_type for row in rows)
    except (DataError, IntegrityError, IdConflict) as exc:
        if len(batch) > 1:  # Store the messages one by one to find the one that is refused.
            return sum((store_batch([message], queue) for message in batch), Counter())
        stored = 0
        unreadable = _store_rejected([_describe_refusal(batch[0], queue, exc)])
    # Unary plus drops the zero counts.
    return +Counter(stored=stored, unreadable=unreadable, seen_before=len(batch) - stored - unreadable)


def _describe_refusal(message: IncomingMessage, queue: str, error: Exception) -> RejectedMessage:
    """Describe a message that the inbox or the database has refused."""
    if not isinstance(error, IdConflict):
        summary = str(error).partition("\n")[0]  # The other lines quote the row.
        return _reject(message, queue, f"the database rejected it: {summary}")
    rejected = _reject(message, queue, error.reason)
    # With the ID that is taken, the letter would be refused too. The new ID is the same after a redelivery.
    return replace(rejected, message_id=uuid5(rejected.message_id, rejected.message_type))


def _reject(message: IncomingMessage, queue: str, reason: str) -> RejectedMessage:
    """Describe an invalid broker message for the dead-letter store. `reason` says why it is invalid."""
    metadata: dict[str, object] = {"headers": message.get_truncated_headers()}
    declared = {"content_type": message.content_type, "content_encoding": message.content_encoding}
    properties = {name: excerpt(value, MAX_NAME_LENGTH) for name, value in declared.items() if value}
    if properties:
        metadata["properties"] = properties  # The dashboard uses these to choose a decoder for the body.
    if stream := message.get_stream():
        metadata["stream"] = stream
    if unset := message.get_unset():
        metadata["unset"] = unset
    return RejectedMessage(
        # Never derive the id from the content alone: two messages with equal content are still two messages.
        message_id=message.get_id() or uuid7(),
        # `excerpt` appends a note when it truncates, so leave 100 characters for that.
        message_type=excerpt(message.get_type() or UNTYPED, MAX_NAME_LENGTH - 100),
        queue=queue,
        stream_id=stream_uuid(stream),
        body=message.body,
        # The body may not be JSON, so the jsonb column gets a placeholder.
        event_data=build_placeholder(len(message.body)),
        metadata=json.dumps(metadata),
        failure=Failure(message=f"The message cannot be received: {reason}"),
        instance_id=heartbeat.get_instance_id(),
        generation=conf().generation,
    )


@transaction.atomic
def _store_rejected(rejected: Sequence[RejectedMessage]) -> int:
    """Dead-letter invalid broker messages, and return how many were stored. IDs that were seen before are skipped.

    If the project has no dead-letter store, the messages go to the inbox unparsed, so that they are not lost.
    """
    # `record_ids` saves the IDs for duplicate detection, and returns those that it had not saved before.
    new_ids = messages.record_ids([(message.message_id, message.message_type) for message in rejected])
    new_by_id = {message.message_id: message for message in rejected if message.message_id in new_ids}
    new_messages = list(new_by_id.values())  # An ID that occurs twice in the batch is stored once.
    if not new_messages:
        return 0
    if store := dead_letter_store():
        store.add_rejected(new_messages)
        # The new letters may have queued calls of `on_dead_letter` hooks.
        hooks.wake()
    else:
        rows = [
            messages.MessageRow(
                message_id=message.message_id,
                message_type=message.message_type,
                event_data=message.event_data,
                metadata=message.metadata,
                envelope_raw=message.body,
                envelope_bytes=len(message.body),
                stream_id=message.stream_id,
            )
            for message in new_messages
        ]
        messages.insert(rows)
    for message in new_messages:
        log.warning(
            "message_rejected", message_id=str(message.message_id), queue=message.queue, error=message.failure.message
        )
    return len(new_messages)
