"""Keep copies of a temporary spool's failures in the service's own broker while the dashboard is down.

A container's spool is deleted with the container, and the broker is the only other store that every worker has. So
during an outage a worker *parks* its unsent failures: it copies each of them once to a queue that no Celery worker
consumes. After a successful heartbeat, any worker of the source *takes them back*: it sends them to the dashboard, and
then acknowledges them.

The files stay in the spool, so the dashboard may receive a failure twice. Both copies have the same `record_id`, by
which it ignores the second.

A message in the queue is a JSON array of records.
"""

import fcntl
import json
import os
import re
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any, TextIO

from amqp.exceptions import ChannelError
from celery import Celery
from kombu.entity import Exchange

from deadletters.client.logs import log
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.sending.backoff import Backoff
from deadletters.client.storage.capture import Capture, get_body_bytes
from deadletters.client.storage.spool import BATCH_SIZE, RECORD_ID, Record, describe, open_own, wrap_damaged
from deadletters.common.disks import is_temporary
from deadletters.common.exceptions import Unpublishable
from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.common.publisher import Publisher, create_connection, open_channel

if TYPE_CHECKING:
    from deadletters.client.sending.reporter import Dashboard

MAX_PARKED_BYTES = 50 * 2**20
"""The size of the records that the workers of one spool park in one outage. The broker also has to hold their tasks."""
MESSAGE_BYTES = 100_000
"""The size limit of a message, which suits SQS even after kombu has encoded it. A larger record is parked alone."""
MAX_RECORD_BYTES = 10 * 2**20
"""A larger record is not parked, because it would use the room of thousands of others."""
SKIPPED_BYTES = 200
"""The size that is counted for a record that is not parked, so that `MAX_PARKED_BYTES` also bounds the ledger."""
BROKER_TIMEOUT_SECONDS = 5
MAX_TAKE_BACK_BACKOFF_SECONDS = 600

PARKED_KINDS = ("failure", "success")
"""A "success" is parked too, because without it the letter of a task that has since succeeded would stay open."""
_PLAIN_TYPES = ("application/x-python-serialize", "application/x-yaml")
"""The content types, of those for which a record has "decoded", that any reader of the broker can decode."""
_LEDGER = "parked-records"
"""A file in the spool, with the line "ID SIZE" for each record that has been parked or skipped."""


class Parking:
    """Parks a worker's failures, and takes back those of its source. Only `park` may be called by several threads.

    Attributes:
        is_needed: Whether the spool is temporary. If not, the worker parks nothing, and only empties the queue once.
        is_due: Whether `take_back` has work to do.
        broker_error: The class of the error with which the broker has last refused the queue, or "".
        last_progress: The monotonic time at which the dashboard last stored a parked record.
    """

    def __init__(self, capture: Capture, dashboard: Dashboard, app: Celery) -> None:
        self.capture, self.spool, self.queue = capture, capture.spool, capture.parking_queue
        self.dashboard = dashboard
        self.app = app
        self.is_needed = bool(self.queue) and is_temporary(self.spool.directory)
        self.driver = describe_broker(app).partition(":")[0]
        # The other brokers cannot look for the queue without creating it.
        self.is_due = self.is_needed or (bool(self.queue) and self.driver in ("amqp", "redis"))
        self.broker_error = ""
        self.last_progress = 0.0
        self.park_backoff = Backoff(max_seconds=BROKER_TIMEOUT_SECONDS)
        self.take_back_backoff = Backoff(max_seconds=MAX_TAKE_BACK_BACKOFF_SECONDS)
        self._lock = threading.Lock()
        self._sizes: dict[str, int] = {}
        """The ledger's contents. If the spool cannot be written, this is the only copy."""
        self._unread_count: int | None = None
        """The messages that remain in the current pass through the queue, or None between two passes."""
        self._refusal = ""
        self._has_refusals = False

    def list_warnings(self) -> Iterator[str]:
        if self.is_needed and self.broker_error and self.capture.options.warn_if_temporary:
            yield (
                f"The spool {self.spool.directory} {TEMPORARY_SPOOL} if the host restarts or its container is "
                f"replaced, because the broker's queue {self.queue} cannot be used ({self.broker_error}). Allow the "
                "worker to declare and use that queue, or set DEADLETTERS_SPOOL_DIR (for a connector, the spool_dir "
                "option) to a directory that outlives the worker."
            )
        if self._refusal:
            yield self._refusal

    def park(self) -> None:
        """Copy the unsent failures that no worker has parked yet to the broker. An error is only logged."""
        if not self.is_needed or self.park_backoff.seconds_left:
            return
        with self._use_ledger() as ledger, self._use_broker(self.park_backoff) as publisher:
            is_declared = False
            for sizes, records in self._group_unparked():
                if records:
                    if not is_declared:
                        self._declare(open_channel(publisher.connection))
                        is_declared = True
                    self._park_message(publisher, records)
                    self.park_backoff.reset()
                    self.take_back_backoff.reset()
                self._sizes |= sizes
                _append_sizes(ledger, sizes)

    def _group_unparked(self) -> Iterator[tuple[dict[str, int], list[Record]]]:
        """Yield (the ledger's new entries, the records to park) for each message, until `MAX_PARKED_BYTES` are used."""
        room = MAX_PARKED_BYTES - sum(self._sizes.values())
        if room < 0:
            return
        sizes: dict[str, int] = {}
        records: list[Record] = []
        message_size = 0
        for record in self.spool.read_unsent(skip=self._sizes):
            copy, size = self._copy(record)
            if message_size + size > MESSAGE_BYTES or len(sizes) == BATCH_SIZE:
                yield sizes, records
                sizes, records, message_size = {}, [], 0
            # The record that exceeds the limit gets an entry too, by which later calls know that no room is left.
            sizes[record["record_id"]] = size
            message_size += size
            room -= size
            if room < 0:
                log.error("The limit for failures in the broker is reached. More wait in %s.", self.spool.directory)
                break
            if copy:
                records.append(copy)
        yield sizes, records

    def _copy(self, record: Record) -> tuple[Record | None, int]:
        """Return the record as it is parked, or None if it is skipped, and the size that counts towards the limit."""
        if record.get("kind") not in PARKED_KINDS:
            return None, SKIPPED_BYTES
        # The worker that takes the record back has another clock, so the times are corrected here.
        copy = dict(self.dashboard.correct_time(record))
        # The application's own serializer may encrypt the arguments to keep them from the broker.
        if "decoded" in copy and copy.get("properties", {}).get("content_type") not in _PLAIN_TYPES:
            del copy["decoded"]
        size = len(json.dumps(copy))
        if size > MAX_RECORD_BYTES:
            self._log_too_large(record)
            return None, SKIPPED_BYTES
        return copy, max(size, SKIPPED_BYTES)

    def _park_message(self, publisher: Publisher, records: list[Record]) -> None:
        """Publish records, but skip one that is too large for the broker, so that it does not block the others."""
        # kombu does not translate the error with which SQS refuses a large message.
        if self.driver == "sqs" and len(json.dumps(records)) > 1.3 * MESSAGE_BYTES:
            self._log_too_large(records[0])
            return
        try:
            self._publish(publisher, records)
        except Unpublishable:
            self._log_too_large(records[0])
            publisher.close()  # RabbitMQ has closed the channel.

    def _log_too_large(self, record: Record) -> None:
        log.error("A record (%s) is too large for the broker, and waits in %s.", describe(record), self.spool.directory)

    def note_heartbeat(self) -> None:
        """Make `take_back` due, because the dashboard works and another worker may have parked failures."""
        self.is_due |= self.is_needed

    def take_back(self, seconds: float) -> bool:
        """Send the parked failures to the dashboard, if that is due. Return False if `seconds` were not enough.

        An error is only logged. The failures then stay in the broker, and are tried again after a back-off.
        """
        if not self.is_due or self.take_back_backoff.seconds_left:
            return True
        deadline = time.monotonic() + seconds
        with self._use_broker(self.take_back_backoff) as publisher:
            channel = open_channel(publisher.connection)
            count = self._declare(channel)
            if self._unread_count is None:
                self._unread_count, self._has_refusals = count, False
            # Refused records return to the end of the queue, so a pass ends after the messages that it began with.
            while self._unread_count and (message := channel.basic_get(self.queue, no_ack=False)):
                self._unread_count -= 1
                if not self._send_message(publisher, message):
                    self.take_back_backoff.add_failure()
                    return True
                if time.monotonic() > deadline:
                    return False
            self._finish_pass()
            return True
        self.is_due = self.is_needed or self._unread_count is not None  # The broker has failed.
        return True

    def _send_message(self, publisher: Publisher, message: Any) -> bool:
        """Send a message's records to the dashboard, and acknowledge it. Return False if the dashboard is down.

        The records that the dashboard has not stored are first published again. Unlike requeueing the message, that
        lets the other messages have their turn. If the worker is killed earlier, the broker delivers the message again.
        """
        records = _parse_message(get_body_bytes(message.body, message.content_encoding))
        unstored = {record["record_id"]: record for record in records}

        def mark_stored(record: Record) -> None:
            unstored.pop(record["record_id"], None)
            self.last_progress = time.monotonic()

        is_dashboard_up = True
        try:
            self.dashboard.send_parked(records, mark_stored)
        except Exception as error:  # Its text may quote a task's arguments.
            log.warning("Failures stay in the broker's queue %s for now (%s).", self.queue, type(error).__name__)
            is_dashboard_up = False
        if unstored:
            self._publish(publisher, list(unstored.values()))
            self._has_refusals = True
        if unstored and is_dashboard_up:
            name = describe(next(iter(unstored.values())))
            self._refusal = f"The dashboard refused a record ({name}). It is kept in the broker's queue {self.queue}."
            log.error(self._refusal)
        message.channel.basic_ack(message.delivery_tag)
        return is_dashboard_up

    def _finish_pass(self) -> None:
        """Schedule the next pass through the queue. If the queue is now empty, make room for the next outage."""
        self._unread_count = None
        if self._has_refusals:
            self.take_back_backoff.add_failure()
            return
        self.is_due, self._refusal = False, ""
        self.take_back_backoff.reset()
        if not self._sizes and not os.access(self.spool.directory / _LEDGER, os.F_OK):
            return
        with self._use_ledger() as ledger:
            self._sizes = {name: SKIPPED_BYTES for name in self._sizes if self.spool.contains(name)}
            if ledger:
                with suppress(OSError):
                    ledger.truncate(0)
            _append_sizes(ledger, self._sizes)

    def _declare(self, channel: Any) -> int:
        """Return the number of messages in the queue. Only a worker with a temporary spool creates the queue."""
        # On Redis, a declaration creates nothing, and a passive one ignores the key prefix.
        is_passive = not self.is_needed and self.driver == "amqp"
        try:
            # A quorum queue, which can be RabbitMQ's default, would delete a message after 20 deliveries.
            result = channel.queue_declare(
                self.queue,
                passive=is_passive,
                durable=True,
                auto_delete=False,
                arguments={"x-queue-type": "classic"},
            )
        except ChannelError:
            if not is_passive:
                raise
            return 0
        self.broker_error = ""
        return int(result.message_count)

    def _publish(self, publisher: Publisher, records: list[Record]) -> None:
        publisher.send(
            json.dumps(records).encode(),
            exchange=Exchange(""),  # No other queue can be bound to the default exchange.
            routing_key=self.queue,
            headers={},
            properties={"content_type": "application/json", "content_encoding": "utf-8", "delivery_mode": 2},
            trust_seconds=BROKER_TIMEOUT_SECONDS,
        )

    @contextmanager
    def _use_broker(self, backoff: Backoff) -> Iterator[Publisher]:
        """Yield a publisher that connects on first use. Suppress an error of the block, and extend `backoff`."""
        connect = partial(create_connection, self.app, BROKER_TIMEOUT_SECONDS)
        publisher = Publisher(connect, BROKER_TIMEOUT_SECONDS)
        try:
            with closing(publisher):
                yield publisher
        except Exception as error:  # Each of kombu's transports has its own errors, whose text may quote the message.
            backoff.add_failure()
            if self.is_needed and self.broker_error != type(error).__name__:
                self.broker_error = type(error).__name__
                log.warning("Failures cannot wait in the broker's queue %s (%s).", self.queue, self.broker_error)

    @contextmanager
    def _use_ledger(self) -> Iterator[TextIO | None]:
        """Lock the ledger, which the workers of a spool share, and load it. Yield None if it cannot be opened."""
        with self._lock, suppress(OSError), ExitStack() as stack:
            ledger = None
            with suppress(OSError):
                self.spool.prepare_directory()
                ledger = stack.enter_context(
                    open(self.spool.directory / _LEDGER, "a+", errors="replace", opener=open_own)
                )
                _wait_for_lock(ledger)
                ledger.seek(0)
                entries = (line.split() for line in ledger if re.fullmatch(rf"{RECORD_ID} \d{{1,12}}\n", line))
                self._sizes |= {name: int(size) for name, size in entries}
            yield ledger


def _wait_for_lock(file: TextIO) -> None:
    """Lock a file until it is closed, or give up after a while, because parking a failure twice does no harm.

    A blocking call would stop the tasks of a gevent pool. A forked process inherits a `flock`, but not this lock.
    """
    deadline = time.monotonic() + BROKER_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(BlockingIOError, PermissionError):
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        time.sleep(0.05)


def _append_sizes(ledger: TextIO | None, sizes: dict[str, int]) -> None:
    if ledger:
        with suppress(OSError):
            ledger.writelines(f"{name} {size}\n" for name, size in sizes.items())
            ledger.flush()


def _parse_message(body: bytes) -> list[Record]:
    """Return a message's records. A message that no worker has parked becomes a letter, like a damaged file."""
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        records = json.loads(body)
        if type(records) is list and all(
            record["kind"] in PARKED_KINDS and re.fullmatch(RECORD_ID, record["record_id"]) for record in records
        ):
            return records
    return [wrap_damaged(sha256(body).hexdigest(), body)]
