"""Keep copies of a temporary spool's failures in the service's own broker while the dashboard is down.

A container's spool is deleted with the container, and the broker is the only other store that every worker has. So
during an outage a worker *parks* its unsent failures: it copies them to a queue that no Celery worker consumes. After a
successful heartbeat, any worker of the source *takes them back*: it sends them to the dashboard, and then acknowledges
them.

The files stay in the spool, and are parked again if the queue loses them. So the dashboard may receive a failure more
than once. All copies have the same `record_id`, by which it ignores the later ones.

A message in the queue is a JSON array of records. Brokers count messages, not bytes, so the queue is limited in its
length and in the size of a message. Once it has its full length, workers add their records to the existing messages.
"""

import fcntl
import json
import math
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Any, BinaryIO, Literal
from uuid import uuid4

from amqp.exceptions import ChannelError
from celery import Celery
from kombu.entity import Exchange

from deadletters.client.logs import log
from deadletters.client.messaging.brokers import get_broker_addresses
from deadletters.client.sending.backoff import Backoff
from deadletters.client.sending.dashboard import Dashboard, DashboardMigrating
from deadletters.client.storage.capture import Capture, get_body_bytes
from deadletters.client.storage.directories import hash_values
from deadletters.client.storage.spool import BATCH_SIZE, RECORD_ID, Record, Spool, describe, open_own, wrap_damaged
from deadletters.common.disks import is_temporary
from deadletters.common.exceptions import MessageTooLarge
from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.common.publisher import Publisher, create_brief_connection, open_channel

MAX_MESSAGES = 500
"""The limit of the queue's length. Workers that park at the same moment can exceed it by one message each."""
MESSAGE_BYTES = 100_000
"""The size limit of a message, which suits SQS even after kombu has encoded it. A larger record is not parked."""
NEARLY_FULL = 0.8
"""A full queue keeps this fraction of `MAX_MESSAGES`, although its count omits the messages that are being extended."""
MAX_SEARCHED_MESSAGES = 10
"""How many messages in a row may have no room for a record before a worker gives up for a while."""
LOADED_RECORDS = 50
"""How many records a worker holds in memory while it looks for room."""
OVERFLOW_WARNING_SECONDS = 86_400
"""How long a worker reports that it has found the queue full."""
BROKER_TIMEOUT_SECONDS = 5
MAX_BACKOFF_SECONDS = 600
MARKER_SECONDS = 3_600
"""How long Redis keeps a `Ledger.marker` that no worker checks any more."""

DRIVERS = ("amqp", "redis", "sqs")
"""The kombu drivers on which failures are parked. The others cannot be relied on to count a queue's messages."""
PARKED_KINDS = ("failure", "success")
"""A "success" is parked too, because without it the letter of a task that has since succeeded would stay open."""
_PLAIN_TYPES = ("application/x-python-serialize", "application/x-yaml")
"""The content types, of those for which a record has "decoded", that any reader of the broker can decode."""
_LEDGER = "parked-records"
_REDIS_IS_HALF_FULL = "Redis uses half of its maxmemory, and the rest is left for tasks"


class Parking:
    """Parks a worker's failures, and takes back those of its source. Only `park` may be called by several threads.

    Attributes:
        is_needed: Whether the worker parks. If not, it only empties the queues once.
        broker_error: The class of the error with which the broker has last refused the queue, or "".
        last_progress: The monotonic time at which the dashboard last stored a parked record.
    """

    def __init__(self, capture: Capture, dashboard: Dashboard, app: Celery) -> None:
        self.capture, self.spool, self.dashboard, self.app = capture, capture.spool, dashboard, app
        self.queue = name_queue(capture.source, app.main, app.conf.task_default_queue)
        self.driver = get_broker_addresses(app)[0].partition(":")[0]
        self.is_temporary = bool(capture.source) and is_temporary(self.spool.directory)
        self.is_needed = self.is_temporary and self.driver in DRIVERS
        self.broker_error = ""
        self.last_progress = 0.0
        self.ledger = Ledger(self.spool)
        self.repeat_backoff = Backoff(max_seconds=MAX_BACKOFF_SECONDS)
        self._search_backoff = Backoff()
        self._lacks_memory = False
        self._overflow_warning, self._overflow_time = "", -math.inf
        self._lost_ids: set[str] = set()
        """The records that the queue has lost, and that wait for `repeat_backoff` before they are parked again."""
        self._skipped_ids: set[str] = set()
        """The records that are never parked, because of their kind or size."""
        self._unparked: dict[str, tuple[str, str]] = {}
        """For each limit that keeps records from the queue: one record's ID, and a warning until that is sent."""

        self.readers: list[Reader] = []
        if capture.source and (self.is_needed or self.driver in ("amqp", "redis")):
            self.readers.append(Reader(self, self.queue))
        # Version 0.9.0 named the queue after the dashboard's address, and parked on any broker. Kafka and Pub/Sub
        # cannot give those failures back.
        if self.readers or (self.is_temporary and self.driver not in ("kafka", "gcpubsub")):
            self.readers.append(Reader(self, name_queue(capture.source, *capture.address)))

    def list_warnings(self) -> Iterator[str]:
        cannot_park = self.broker_error or self._lacks_memory or not self.is_needed
        if self.is_temporary and self.capture.options.warn_if_temporary and cannot_park:
            reason = "only RabbitMQ, Redis and SQS can keep copies. Set"
            if self._lacks_memory:
                reason = f"{_REDIS_IS_HALF_FULL}. Raise maxmemory, or set"
            if self.broker_error:
                reason = (
                    f"the broker's queue {self.queue} cannot be used ({self.broker_error}). Allow the worker to "
                    "declare and use that queue, or set"
                )
            yield (
                f"The spool {self.spool.directory} {TEMPORARY_SPOOL} if the host restarts or its container is "
                f"replaced, because {reason} DEADLETTERS_SPOOL_DIR (for a connector, the spool_dir option) to a "
                "directory that outlives the worker."
            )
        yield from (warning for name, warning in self._unparked.copy().values() if self.spool.contains(name))
        yield from (reader.refusal for reader in self.readers if reader.refusal)
        if time.monotonic() < self._overflow_time + OVERFLOW_WARNING_SECONDS:
            yield self._overflow_warning

    def park(self, *, is_last_call: bool = False) -> None:
        """Copy the unsent failures that the queue lacks to the broker, while it has room. An error is only logged."""
        if not self.is_needed:
            return
        try:
            with self.ledger.lock():
                if self.ledger.record_ids or self._lost_ids or any(self._read_unparked()):
                    with self.connect() as publisher:
                        self._park(publisher, is_last_call=is_last_call)
        except Exception as error:  # Each of kombu's transports has its own errors.
            self.note_error(error)

    def _park(self, publisher: Publisher, *, is_last_call: bool) -> None:
        channel = open_channel(publisher.connection)
        self._check_queue(channel)
        # If only this worker cannot reach the dashboard, the others keep emptying the queue. Hence the back-off.
        if self._lost_ids and (is_last_call or not self.repeat_backoff.seconds_left):
            self._lost_ids = set()
            self.repeat_backoff.add_failure()
        if is_last_call:
            self._search_backoff.reset()
        unparked = self._read_unparked()
        waiting: list[tuple[Record, int]] = []
        while waiting := [*waiting, *islice(unparked, LOADED_RECORDS - len(waiting))]:
            if self._is_redis_half_full(channel):
                self._warn_of_unparked("room", waiting[-1][0], _REDIS_IS_HALF_FULL)
                return
            room = self._find_room(publisher, channel, waiting)
            if not room:
                self._warn_of_unparked("room", waiting[-1][0], f"the broker's queue {self.queue} is full")
                return
            old_records, records, acknowledge = room
            try:
                _publish(publisher, self.queue, old_records + records)
            except MessageTooLarge:
                for record in records:
                    self._skip_large(record)
                return  # RabbitMQ has closed the channel, so the next call parks the others.
            acknowledge()  # Only now, so that a worker that is killed loses none of `old_records`.
            self._check_queue(channel, records)
            self.readers[0].backoff.reset()
            waiting = [(record, size) for record, size in waiting if record not in records]
        self._unparked.pop("room", None)

    def _find_room(
        self, publisher: Publisher, channel: Any, waiting: list[tuple[Record, int]]
    ) -> tuple[list[Record], list[Record], Callable[[], object]] | None:
        """Find a message for some of the `waiting` records: a new one, or at the queue's limit an existing one.

        Return the message's records, the waiting records that fit, and a function that deletes the existing message.
        Return None if no room was found.
        """
        if self.ledger.message_count < MAX_MESSAGES:
            return [], _select_fitting([], waiting), lambda: None
        if self._search_backoff.seconds_left:
            return None
        for _ in range(MAX_SEARCHED_MESSAGES):
            if self.driver == "redis":
                # Rotate the list, because kombu loses a message if the worker is killed just after it has popped it.
                key = channel.global_keyprefix + self.queue
                item = channel.client.rpoplpush(key, key)
                if not item:
                    break
                message = channel.message_to_python(json.loads(item))
                acknowledge = partial(channel.client.lrem, key, 1, item)
            elif message := channel.basic_get(self.queue, no_ack=False):
                acknowledge = partial(channel.basic_ack, message.delivery_tag)
            else:
                break
            old_records = _parse_message(get_body_bytes(message.body, message.content_encoding))
            if records := _select_fitting(old_records, waiting):
                self._search_backoff.reset()
                return old_records, records, acknowledge
            if self.driver != "redis":  # A requeued message would be the next one again.
                _publish(publisher, self.queue, old_records)
                acknowledge()
        self.declare(channel)  # A round trip, because RabbitMQ may miss an acknowledgement just before a disconnect.
        self._search_backoff.add_failure()
        return None

    def _check_queue(self, channel: Any, published: list[Record] | None = None) -> None:
        """Update the ledger: notice if the queue has lost messages, and add the records that were just `published`.

        During an outage the queue only grows, so a shorter queue has lost messages. Other workers may refill it before
        this worker looks. On Redis, which often restarts without its data, the marker still reveals the loss.
        """
        count, marker = self.declare(channel), self.ledger.marker
        min_count = min(self.ledger.message_count, NEARLY_FULL * MAX_MESSAGES)
        # The count of SQS is approximate, so only an empty queue is evidence.
        has_shrunk = count < min_count and (self.driver != "sqs" or not count)
        if has_shrunk or (marker and not channel.client.pexpire(marker, MARKER_SECONDS * 1_000)):
            self._lost_ids |= self.ledger.record_ids
            self.ledger.clear()
        new_marker = self.ledger.marker
        if published and self.driver == "redis":
            # A new key each time, because Redis may restart from a snapshot that has the previous key.
            new_marker = f"{self.queue}.{uuid4().hex}"
            channel.client.set(new_marker, "", ex=MARKER_SECONDS)
            if marker:
                channel.client.delete(marker)
        self.ledger.add([record["record_id"] for record in published or ()], count, new_marker)

    def _is_redis_half_full(self, channel: Any) -> bool:
        return self.driver == "redis" and _measure_memory(channel) >= 0.5

    def _read_unparked(self) -> Iterator[tuple[Record, int]]:
        """Yield each record that is still to be parked, oldest first, with the bytes that it adds to a message."""
        for record in self.spool.read_unsent(skip=self.ledger.record_ids | self._lost_ids | self._skipped_ids):
            if record.get("kind") not in PARKED_KINDS:
                self._skipped_ids.add(record["record_id"])
                continue
            # The worker that takes the record back has another clock, so the times are corrected here.
            copy = dict(self.dashboard.correct_time(record))
            copy.pop("diagnostics", None)  # They can show more than the message, which the broker has seen already.
            # The application's own serializer may encrypt the arguments to keep them from the broker.
            if "decoded" in copy and copy.get("properties", {}).get("content_type") not in _PLAIN_TYPES:
                del copy["decoded"]
            size = len(json.dumps([copy]))
            if size > MESSAGE_BYTES:
                self._skip_large(record)
                continue
            yield copy, size

    def _skip_large(self, record: Record) -> None:
        self._skipped_ids.add(record["record_id"])
        self._warn_of_unparked("size", record, "they are too large for the broker")

    def _warn_of_unparked(self, limit: Literal["room", "size"], record: Record, reason: str) -> None:
        warning = (
            f"Some failures wait only in the temporary spool {self.spool.directory}, because {reason}. They are lost "
            "if the host restarts or its container is replaced before the dashboard has stored them."
        )
        if limit not in self._unparked:
            log.error("%s One of them is the %s.", warning, describe(record))
        self._unparked[limit] = record["record_id"], warning

    def check_overflow(self, channel: Any, message_count: int) -> None:
        """Warn if the queue may have run out of room, because a worker that was replaced cannot report that itself."""
        if message_count >= NEARLY_FULL * MAX_MESSAGES:
            reason = f"was at or near its limit of {MAX_MESSAGES} messages"
        elif message_count and self._is_redis_half_full(channel):
            reason = "could not grow, because Redis used half of its maxmemory"
        else:
            return
        self._overflow_warning = (
            f"After an outage, the broker's queue {self.queue} {reason}. If containers were replaced during the "
            "outage, failures may have been lost with their spools. Look for them in those workers' logs."
        )
        self._overflow_time = time.monotonic()
        log.warning(self._overflow_warning)

    def check_memory(self, channel: Any) -> None:
        """Notice, before the next outage, that Redis is too full for parking even without the parked failures."""
        self._lacks_memory = self.is_needed and self._is_redis_half_full(channel)

    def note_heartbeat(self) -> None:
        """Make `take_back` due, because the dashboard works and another worker may have parked failures."""
        for reader in self.readers:
            reader.is_due |= self.is_needed

    def take_back(self, seconds: float) -> bool:
        """Send the parked failures to the dashboard, if that is due. Return False if `seconds` were not enough.

        An error is only logged. The failures then stay in the broker, and are tried again after a back-off.
        """
        deadline = time.monotonic() + seconds
        return all(reader.take_back(deadline) for reader in self.readers)

    def end_outage(self) -> None:
        """Forget what has been parked, because the dashboard has stored all of it."""
        self.repeat_backoff.reset()
        if self.ledger.record_ids or self._lost_ids or self._skipped_ids or self._unparked:
            with self.ledger.lock():
                self.ledger.clear()
                self._lost_ids, self._skipped_ids, self._unparked = set(), set(), {}

    def declare(self, channel: Any) -> int:
        """Create the queue if it is missing, and return the number of its messages."""
        # A quorum queue, which can be RabbitMQ's default, would delete a message after 20 deliveries.
        arguments = {"x-queue-type": "classic"}
        result = channel.queue_declare(self.queue, durable=True, auto_delete=False, arguments=arguments)
        self.broker_error = ""
        return int(result.message_count)

    def connect(self) -> closing[Publisher]:
        return closing(
            Publisher(partial(create_brief_connection, self.app, BROKER_TIMEOUT_SECONDS), BROKER_TIMEOUT_SECONDS)
        )

    def note_error(self, error: Exception) -> None:
        """Log and remember the class of a broker's error. Its text may quote the message."""
        if self.is_needed and self.broker_error != type(error).__name__:
            self.broker_error = type(error).__name__
            log.warning("Failures cannot wait in the broker's queue %s (%s).", self.queue, self.broker_error)


class Reader:
    """Takes back the failures in one queue, in passes that may each need several calls.

    Attributes:
        is_due: Whether `take_back` has work to do.
        refusal: A warning about a record that stays in the queue because the dashboard refuses it, or "".
    """

    def __init__(self, parking: Parking, queue: str) -> None:
        self.parking, self.queue = parking, queue
        self.is_due = True
        self.refusal = ""
        self.backoff = Backoff(max_seconds=MAX_BACKOFF_SECONDS)
        self._is_written = parking.is_needed and queue == parking.queue
        """Whether this worker parks in the queue. It never creates any other queue."""
        self._is_missing = self._has_refusals = False
        self._unread_count: int | None = None
        """The messages that remain in the current pass through the queue, or None between two passes."""

    def take_back(self, deadline: float) -> bool:
        """Continue the pass, if that is due. Return False if it was not finished by the monotonic time `deadline`."""
        if not self.is_due or self._is_missing or self.backoff.seconds_left:
            return True
        try:
            with self.parking.connect() as publisher:
                return self._read(publisher, deadline)
        except Exception as error:  # Each of kombu's transports has its own errors.
            self.backoff.add_failure()
            self.is_due = self.parking.is_needed or self._unread_count is not None
            if self._is_written:
                self.parking.note_error(error)
            return True

    def _read(self, publisher: Publisher, deadline: float) -> bool:
        channel = open_channel(publisher.connection)
        count = self.parking.declare(channel) if self._is_written else self._count_messages(channel)
        if self._unread_count is None:
            self._unread_count, self._has_refusals = count, False
        # Test the dashboard first. To the workers that are parking, a message that has been taken looks lost.
        is_dashboard_up = not self._unread_count or self._send([], {})
        if is_dashboard_up and self.queue == self.parking.queue:
            self.parking.check_overflow(channel, count)
        # Refused records return to the end of the queue, so a pass ends after the messages that it began with.
        while is_dashboard_up and self._unread_count and (delivery := self._get_message(channel)):
            self._unread_count -= 1
            message, acknowledge = delivery
            is_dashboard_up = self._send_message(publisher, message)
            acknowledge()
            if is_dashboard_up and time.monotonic() > deadline:
                return False
        if is_dashboard_up:
            self._unread_count = None
            self.parking.check_memory(channel)
        if not is_dashboard_up or self._has_refusals:
            self.backoff.add_failure()
            return True
        self.is_due, self.refusal = False, ""
        self.backoff.reset()
        if self._is_written:
            self.parking.end_outage()
        return True

    def _count_messages(self, channel: Any) -> int:
        """Return the number of messages in the queue, without creating it on RabbitMQ or SQS.

        A missing queue is not looked for again, because RabbitMQ logs an error each time.
        """
        if self.parking.driver == "sqs":
            name = channel.canonical_queue_name(self.queue)
            if channel.predefined_queues:
                self._is_missing = name not in channel.predefined_queues
            else:
                self._is_missing = not channel.sqs().list_queues(QueueNamePrefix=name).get("QueueUrls")
            if self._is_missing:
                return 0
        try:
            # On Redis, a declaration creates nothing, and a passive one ignores the key prefix.
            return int(channel.queue_declare(self.queue, passive=self.parking.driver == "amqp").message_count)
        except ChannelError:
            self._is_missing = True
            return 0

    def _get_message(self, channel: Any) -> tuple[Any, Callable[[], object]] | None:
        """Return the oldest message and a function that acknowledges it, or None if the queue is empty."""
        if self.parking.driver == "redis" and _measure_memory(channel) > 0.9:
            # kombu pops a message and then saves it as unacknowledged. A full Redis refuses the second step, which
            # loses the message. So leave the message in its list until it is acknowledged.
            key = channel.global_keyprefix + self.queue
            if item := channel.client.lindex(key, -1):
                return channel.message_to_python(json.loads(item)), partial(channel.client.lrem, key, -1, item)
        elif message := channel.basic_get(self.queue, no_ack=False):
            return message, partial(channel.basic_ack, message.delivery_tag)
        return None

    def _send_message(self, publisher: Publisher, message: Any) -> bool:
        """Send a message's records to the dashboard. Return False if the dashboard is down.

        The records that the dashboard has not stored are published again. Unlike requeueing the message, that lets the
        other messages have their turn. If the worker is killed earlier, the broker delivers the message again.
        """
        records = _parse_message(get_body_bytes(message.body, message.content_encoding))
        unstored = {record["record_id"]: record for record in records}
        is_dashboard_up = self._send(records, unstored)
        if unstored:
            _publish(publisher, self.queue, list(unstored.values()))
            self._has_refusals = True
        if unstored and is_dashboard_up:
            name = describe(next(iter(unstored.values())))
            self.refusal = f"The dashboard refused a record ({name}). It is kept in the broker's queue {self.queue}."
            log.error(self.refusal)
        return is_dashboard_up

    def _send(self, records: list[Record], unstored: dict[str, Record]) -> bool:
        """Send records, and remove the stored ones from `unstored`. Return False if the dashboard is down."""

        def mark_stored(record: Record) -> None:
            unstored.pop(record["record_id"], None)
            self.parking.last_progress = time.monotonic()

        try:
            self.parking.dashboard.send_parked(records, mark_stored)
        except DashboardMigrating:
            return False
        except Exception as error:  # Its text may quote a task's arguments.
            log.warning("Failures stay in the broker's queue %s for now (%s).", self.queue, type(error).__name__)
            return False
        return True


class Ledger:
    """The records that one spool's workers have parked, shared in a file with a line of JSON for each `add`.

    Attributes:
        record_ids: The parked records.
        message_count: The queue's length when it was last checked.
        marker: On Redis, a key that was written after the last message. If it is missing, that message may be too.
    """

    def __init__(self, spool: Spool) -> None:
        self.spool = spool
        self.record_ids: set[str] = set()
        self.message_count, self.marker = 0, ""
        self._lock = threading.Lock()
        self._file: BinaryIO | None = None
        self._is_shared = True
        """False once a write has failed. The file is then incomplete, so this process relies on its memory."""

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Lock and load the ledger, so that the block can change it."""
        with self._lock, ExitStack() as stack:
            self._file = None
            with suppress(OSError):
                self.spool.prepare_directory()
                if self._is_shared:
                    path = self.spool.directory / _LEDGER
                    self._file = stack.enter_context(open(path, "a+b", buffering=0, opener=open_own))
                    self._load(self._file)
            yield

    def _load(self, file: BinaryIO) -> None:
        _wait_for_lock(file)
        file.seek(0)
        self.record_ids, self.message_count, self.marker = set(), 0, ""
        for line in file.read().splitlines():
            with suppress(ValueError, TypeError):  # The records of a damaged line are parked again.
                record_ids, count, marker = json.loads(line)
                self.message_count, self.marker = int(count), str(marker)
                self.record_ids.update(record_ids)

    def add(self, record_ids: list[str], message_count: int, marker: str) -> None:
        if record_ids or message_count != self.message_count:
            self.record_ids.update(record_ids)
            self.message_count, self.marker = message_count, marker
            self._write(json.dumps([record_ids, message_count, marker]) + "\n")

    def clear(self) -> None:
        self.record_ids, self.message_count, self.marker = set(), 0, ""
        self._write("", truncate=True)

    def _write(self, text: str, *, truncate: bool = False) -> None:
        self._is_shared = False
        if self._file:
            with suppress(OSError):
                if truncate:
                    self._file.truncate(0)
                self._is_shared = self._file.write(text.encode()) == len(text)


def name_queue(source: str, *identity: object) -> str:
    """Return the name of a queue for a source's failures. SQS allows only these characters, and 80 of them."""
    return f"deadletters-parked-{re.sub('[^A-Za-z0-9_-]', '_', source)[:40]}-{hash_values(source, *identity)}"


def _measure_memory(channel: Any) -> float:
    """Return the fraction of its `maxmemory` that Redis uses, or 0 if it has no limit or does not allow INFO."""
    with suppress(channel.ResponseError, KeyError, ZeroDivisionError):
        memory = channel.client.info("memory")
        return float(memory["used_memory"] / memory["maxmemory"])
    return 0


def _select_fitting(old_records: list[Record], waiting: list[tuple[Record, int]]) -> list[Record]:
    """Return those of the `waiting` records, each given with its size, that fit in a message with `old_records`."""
    free_bytes = MESSAGE_BYTES - (len(json.dumps(old_records)) if old_records else 0)
    records: list[Record] = []
    for record, size in waiting:
        if size <= free_bytes and len(old_records) + len(records) < BATCH_SIZE:
            records.append(record)
            free_bytes -= size
    return records


def _publish(publisher: Publisher, queue: str, records: list[Record]) -> None:
    publisher.send(
        json.dumps(records).encode(),
        exchange=Exchange(""),  # No other queue can be bound to the default exchange.
        routing_key=queue,
        headers={},
        properties={"content_type": "application/json", "content_encoding": "utf-8", "delivery_mode": 2},
        trust_seconds=BROKER_TIMEOUT_SECONDS,
    )


def _wait_for_lock(file: BinaryIO) -> None:
    """Lock a file until it is closed, or give up after a while, because parking a failure twice does no harm.

    A blocking call would stop the tasks of a gevent pool. A forked process inherits a `flock`, but not this lock.
    """
    deadline = time.monotonic() + BROKER_TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with suppress(BlockingIOError, PermissionError):
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        time.sleep(0.05)


def _parse_message(body: bytes) -> list[Record]:
    """Return a message's records. A message that no worker has parked becomes a letter, like a damaged file."""
    with suppress(ValueError, TypeError, KeyError, RecursionError):
        records = json.loads(body)
        if type(records) is list and all(
            record["kind"] in PARKED_KINDS and re.fullmatch(RECORD_ID, record["record_id"]) for record in records
        ):
            return records
    return [wrap_damaged(sha256(body).hexdigest(), body)]
