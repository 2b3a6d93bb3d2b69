"""Receiving: messages of a broker's queue, stored in the inbox before the broker may forget them."""

import json
import threading
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import timedelta
from random import random

import structlog
from django.db import DataError, IntegrityError, InterfaceError, OperationalError, connection, transaction
from kombu.exceptions import OperationalError as BrokerError

from queues import heartbeat, hooks, wakeups
from queues.conf import conf, dead_letter_store
from queues.core.backoff import backoff
from queues.core.dead_letters import RejectedMessage
from queues.core.exceptions import InvalidMessage
from queues.core.failures.classifiers import is_unavailable
from queues.core.failures.failure import Failure
from queues.core.messages import MAX_NAME_LENGTH, NewMessage, stream_uuid
from queues.core.payloads import build_placeholder
from queues.core.sources import INBOX
from queues.core.text import excerpt
from queues.inbox import build_row
from queues.store import messages
from queues.transports import incoming
from queues.transports.consumers import QUIET_SECONDS, Consumer, open_consumer
from queues.transports.incoming import IncomingMessage
from queues.transports.kombu import default_url

log = structlog.get_logger(__name__)

WAIT_SECONDS = 1
"""Longest wait for a message before a signal to stop is seen."""
UNTYPED = "broker.untyped"
"""Type of a message that came without one."""

Stored = Counter[str]
"""How many messages were stored, seen before, and unreadable."""


def receive(queue: str, *, url: str | None = None, stop: threading.Event, until_empty: bool = False) -> Stored:
    """Move messages of the queue to the inbox until asked to stop, or until the queue is empty; declare it first.

    A broker or database that is away is waited for. A message is acknowledged after the commit that stored it, and
    told by its id when it comes again.
    """
    stored: Stored = Counter()
    failures = 0
    while not stop.is_set():
        before = stored.total()
        try:
            _receive(url or default_url(), queue, stop, until_empty, stored)
            break
        except Exception as exc:
            if not _is_away(exc):
                raise
            connection.close()
            failures = 1 if stored.total() > before else failures + 1
            wait = _wait(failures)
            log.warning("receive_interrupted", queue=queue, error=str(exc)[:200], wait_seconds=round(wait, 1))
            stop.wait(wait)
    return stored


def _receive(url: str, queue: str, stop: threading.Event, until_empty: bool, stored: Stored) -> None:
    consumer = open_consumer(url, queue)
    try:
        while not stop.is_set():
            batch = consumer.fetch(wait=QUIET_SECONDS if until_empty else WAIT_SECONDS)
            if batch:
                _take(consumer, batch, queue, stored)
            elif until_empty and consumer.is_empty():
                return
    finally:
        consumer.close()


def _take(consumer: Consumer, batch: Sequence[IncomingMessage], queue: str, stored: Stored) -> None:
    done = store_batch(batch, queue)
    consumer.acknowledge(batch)
    stored.update(done)
    log.info("received", queue=queue, **done)


def _is_away(exc: Exception) -> bool:
    """Say whether the broker or the database is out of reach, which passes."""
    return isinstance(exc, OSError | BrokerError | OperationalError | InterfaceError) or is_unavailable(exc)


def _wait(failures: int) -> float:
    wait = backoff(
        failures,
        base=timedelta(seconds=1),
        factor=conf().backoff_factor,
        cap=timedelta(seconds=conf().backoff_max_seconds / 10),
        spread=random(),  # noqa: S311 - spreads load, guards nothing
    )
    return wait.total_seconds()


def store_batch(batch: Sequence[IncomingMessage], queue: str) -> Stored:
    """Store arrivals in one transaction; those that no inbox can take go to the dead letters.

    What the database refuses is found by storing each for itself.
    """
    try:
        return _store(batch, queue)
    except (DataError, IntegrityError) as exc:
        if len(batch) == 1:
            return _keep([_unreceivable(batch[0], queue, f"the database refused it: {exc}")])
        return sum((store_batch([arrival], queue) for arrival in batch), Stored())


@transaction.atomic
def _store(batch: Sequence[IncomingMessage], queue: str) -> Stored:
    good: list[messages.MessageRow] = []
    bad: list[RejectedMessage] = []
    for arrival in batch:
        try:
            good.append(build_row(incoming.message_of(arrival, limits=conf().payload_limits())))
        except InvalidMessage as exc:
            bad.append(_unreceivable(arrival, queue, exc.reason))
        except (ValueError, TypeError, RecursionError) as exc:  # whatever it holds, it must not stop those behind it
            bad.append(_unreceivable(arrival, queue, f"{type(exc).__name__}: {exc}"))
    new = messages.insert(good)
    if new:
        wakeups.wake(INBOX)
    done = Stored({"stored": len(new), "seen_before": len(good) - len(new)})
    return done + _keep(bad) if bad else +done


@transaction.atomic
def _keep(bad: Sequence[RejectedMessage]) -> Stored:
    """Keep what cannot be received, each once; without a store of dead letters the inbox keeps it, undecoded."""
    fresh = messages.remember([one.message_id for one in bad])
    new = list({one.message_id: one for one in bad if one.message_id in fresh}.values())
    letters = dead_letter_store()
    if letters is not None and new:
        letters.keep(new)
        hooks.wake()
    elif new:
        messages.insert([_undecoded(one) for one in new])
    for one in new:
        log.warning("unreadable_arrival", message_id=str(one.message_id), queue=one.queue, error=one.failure.message)
    return +Stored({"unreadable": len(new), "seen_before": len(bad) - len(new)})


def _unreceivable(arrival: IncomingMessage, queue: str, reason: str) -> RejectedMessage:
    partition = incoming.stream_of(arrival)
    metadata = {"headers": incoming.storable_headers(arrival), **({"stream": partition} if partition else {})}
    return RejectedMessage(
        message_id=incoming.id_of(arrival) or incoming.id_by_content(arrival, queue),
        message_type=excerpt(incoming.type_of(arrival) or UNTYPED, MAX_NAME_LENGTH - 100),
        queue=queue,
        stream_id=stream_uuid(partition),
        body=arrival.body,
        shown=build_placeholder(arrival.body),
        metadata=json.dumps(metadata),
        failure=Failure(message=f"The message cannot be received: {reason}"),
        instance_id=heartbeat.get_instance().id,
        generation=conf().generation,
    )


def _undecoded(one: RejectedMessage) -> messages.MessageRow:
    row = build_row(NewMessage(type=one.message_type, payload=None))
    return replace(
        row,
        message_id=one.message_id,
        event_data=one.shown,
        metadata=one.metadata,
        envelope_raw=one.body,
        envelope_bytes=len(one.body),
        stream_id=one.stream_id,
    )
