"""Queries for the lists of queued messages. A row of a list has no large body and no full error text.

A list is built in three steps, which `get_page` combines:

1. `with_state` selects the rows of a queue table (the `source`), and computes the state of each message.
2. `build_messages` turns the rows into `QueuedMessage` objects, which look the same for all three tables.
3. `add_contents` adds each message's subjects and stream name.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Literal
from uuid import UUID

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import (
    BigIntegerField,
    Case,
    CharField,
    Exists,
    F,
    Func,
    OuterRef,
    Q,
    QuerySet,
    Subquery,
    TextField,
    Value,
    When,
)
from django.db.models.functions import Coalesce, Concat, Left
from django.db.models.lookups import GreaterThan

from deadletters.base.digests import get_digest
from deadletters.base.filters import CursorPage, MessageFilter, NumberedCursor
from deadletters.contents.payloads.bodies import find_large_bodies, get_body_column, read_metadata
from deadletters.contents.payloads.page_errors import hide_in_message_errors
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.letters.queries.listing import match_perspective
from deadletters.live_queues.queries import body_search, depth, pauses, perspectives, workers
from deadletters.subjects.queries import list_subject_queues, names_subject
from queues.conf import conf
from queues.core.attempts import AttemptCounters
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.handlers import Handler
from queues.core.registry import registry
from queues.core.sources import ALL_STREAMS, PERSPECTIVES, STOPPED_UNTIL
from queues.db import fetch_all
from queues.maintenance import stats
from queues.masking.quoted import UNKNOWN_SECRETS
from queues.masking.text import MASK, mask_and_truncate
from queues.models import (
    CircuitState,
    DeliveryLogEntry,
    Destination,
    Perspective,
    ServiceInstance,
    Source,
    SourcePause,
    StoredEvent,
    Stream,
)
from queues.models.messages import MODELS
from queues.store.controls import database_now

COUNT_CAP = 10_000
PAYLOAD_COUNT_CAP = 1_000
"""The limit on the count of a payload search. It is low because each match must be masked before it is counted."""
SCAN_LIMIT = 10_000
"""How many messages are examined, earliest due first, when filtering by a state that no index supports."""
STREAM_SCAN_LIMIT = 100
"""How many of a stream's first messages are checked for a delay that holds up the later messages."""
MAX_ERROR_LENGTH = 400
LOADED_ERROR_LENGTH = 5_000
"""How much of an error is loaded. This is far more than is shown, because masking may miss a truncated secret."""
MAX_SUBJECTS = 10
MAX_SUBJECT_LENGTH = 1_000
"""The length above which a subject is left out. It is not truncated, because masking may miss a partial secret."""

ORDER = ("scheduled_for", "position")

_COMMON_FIELDS = (
    "stream_id",
    "scheduled_for",
    "position",
    "attempts",
    "failing_since",
    "delays",
    "releases",
    "cycle",
    "suspect",
    "started_at",
    "lease_expiry",
    "instance_id",
    "max_attempts",
    "max_delays",
    "dead_letter_id",
)
_SOURCE_FIELDS = {
    Source.INBOX: ("message_type", "received_at"),
    Source.OUTBOX: ("message_type", "destination", "created_at"),
    Source.PERSPECTIVE: ("perspective_name", "event_id", "created_at"),
}
# The values of the state filter that an index answers exactly. "" is no filter.
_INDEXED_STATES = ("", "retrying", "stopped")
# The subjects that each message's `failure_detail` names. The parameters are the message IDs, `MAX_SUBJECTS` and
# `MAX_SUBJECT_LENGTH`.
_SUBJECTS_SQL = """
SELECT w.{key} AS message_id, s.type, s.id FROM {table} w, deadletters_named_subjects(w.failure_detail) s
 WHERE w.{key} = ANY (%s) AND s.number <= %s AND length(s.type) + length(s.id) <= %s ORDER BY s.number
"""


@dataclass(frozen=True, kw_only=True)
class QueuedMessage:
    """A message from any of the three queue tables, without its body.

    Attributes:
        name: The message type, or the perspective's name for an event.
        state: One of the states that `with_state` lists.
        is_revoked: The message is "in_flight" only because a call that an operator has interrupted has yet to end.
        is_behind: An earlier message of the same stream is still queued.
        behind_until: The time until which those earlier messages delay this one, which is their latest due time. None
            if that time has passed or is not after `due_at`, or if the message is blocked.
        held_by: The dead letter that blocks the stream.
        is_unreachable: The destination is unreachable.
        unserved: None, unless this is a due inbox message that no live worker runs. See `workers.find_unserved`.
        cycle: The delivery cycle, which starts at 1 and increases with each recovery.
        attempt: The number of the current attempt, or of the next one if none is running.
        delays: How many times the handler has raised `Delay`.
        failing_since: Set while the message is retrying, even during an attempt.
        delay_reason: Why a delayed or retrying message waits. This is normally the outcome of its last attempt, from
            the delivery log. "sent" means that the sender scheduled the message for later, and "" means unknown.
        worker, worker_id: The process that has claimed the message. `worker` is None if that process has no row.
        dead_letter_id: The letter that this message recovers, or None if it is not a recovery.
        event: Details of the event, if the message belongs to a perspective.
        body_id: The ID of the row that stores the payload: the message itself, or a perspective's event.
        subjects, stream_name: Set by `add_contents`. The subjects are (type, ID) pairs that are not masked.
    """

    id: UUID
    name: str
    destination: str
    state: str
    stream_id: UUID | None
    is_revoked: bool
    is_behind: bool
    behind_until: datetime | None
    held_by: UUID | None
    pause: SourcePause | None
    is_unreachable: bool
    unserved: str | None
    due_at: datetime
    cycle: int
    sent_at: datetime
    started_at: datetime | None
    failing_since: datetime | None
    attempt: int
    max_attempts: int | None
    delays: int
    max_delays: int | None
    error_line: str | None
    delay_reason: str
    worker: ServiceInstance | None
    worker_id: UUID | None
    dead_letter_id: UUID | None
    event: perspectives.QueuedEvent | None
    source: str
    body_id: UUID
    subjects: Sequence[tuple[str, str]] = ()
    stream_name: str = ""

    @property
    def is_stopped(self) -> bool:
        return self.due_at >= STOPPED_UNTIL

    @property
    def is_behind_stopped(self) -> bool:
        return self.behind_until is not None and self.behind_until >= STOPPED_UNTIL

    @property
    def remote_source(self) -> str:
        """The name of the other service whose workers claim this message over HTTP, or "" if our own workers do."""
        return self.destination.removeprefix(REMOTE_PREFIX) if self.destination.startswith(REMOTE_PREFIX) else ""

    @property
    def digest(self) -> str:
        """A hash that changes when the message is stopped, restarted or recovered, but not when it is retried."""
        return get_digest(self.cycle, self.is_stopped)


@dataclass(frozen=True, kw_only=True)
class MessagePage(CursorPage[QueuedMessage]):
    """A page of queued messages.

    Attributes:
        now: The database time at which the states of the messages were determined.
        is_timed_out: The filter includes a search of the payloads, and that search ran out of time.
        unexamined: The number of messages whose payloads could not be searched. See `body_search.Matches`.
    """

    now: datetime
    is_timed_out: bool = False
    unexamined: int = 0


def get_page(source: str, filters: MessageFilter) -> MessagePage:
    """Return a page of matching messages, ordered by due time, or by position when filtered to one stream."""
    now = database_now()
    messages = select_matching(source, filters, now)
    truncated = False
    has_search_term = filters.q or filters.stream or filters.subject or filters.payload
    # Filtering by a state without an index computes the state of every message, which is slow. Unless a search term
    # narrows the list, examine only the first `SCAN_LIMIT` messages.
    if filters.state not in _INDEXED_STATES and not has_search_term:
        candidates = _filter_by_index(source, get_queued(source), filters, now).order_by(*ORDER)
        messages = messages.filter(pk__in=candidates.values("pk")[:SCAN_LIMIT])
        truncated = candidates.values("position")[SCAN_LIMIT : SCAN_LIMIT + 1].exists()
    ordering = ("position",) if filters.stream else ORDER
    ordered = _filter_after_cursor(messages, filters).order_by(*ordering)

    total: int | None
    is_capped = False
    matches = body_search.Matches()
    if filters.payload:
        matches = body_search.find_by_payload(source, ordered, filters.payload, limit=PAYLOAD_COUNT_CAP + 1)
        ordered = ordered.filter(pk__in=matches.ids)
        # The search covered only the messages after the cursor, so only the first page knows the total.
        total = None if filters.after else min(len(matches.ids), PAYLOAD_COUNT_CAP)
        is_capped = len(matches.ids) > PAYLOAD_COUNT_CAP
    elif filters.is_empty:  # Without a filter, the queue's stored counter gives the total.
        total = stats.get_depths()[source]
    else:
        count = messages.values("position")[: COUNT_CAP + 1].count()
        total = min(count, COUNT_CAP)
        is_capped = count > COUNT_CAP

    rows = list(ordered[: filters.size + 1])
    has_next = len(rows) > filters.size
    rows = rows[: filters.size]
    return MessagePage(
        rows=add_contents(source, build_messages(source, rows, now)),
        next=NumberedCursor(at=rows[-1].scheduled_for, position=rows[-1].position) if has_next else None,
        total=total,
        is_capped=is_capped,
        truncated=truncated,
        scan_limit=SCAN_LIMIT,
        now=now,
        is_timed_out=matches.is_timed_out,
        unexamined=matches.unexamined,
    )


def get_first_messages(source: str, condition: Q, limit: int) -> MessagePage:
    """Return the `limit` oldest messages that match `condition`, with the number of matches up to `COUNT_CAP`.

    An index must support `condition`.
    """
    now = database_now()
    # Sort in Python. With ORDER BY and LIMIT, the planner could walk through the whole queue in order of position.
    keys = sorted(get_queued(source).filter(condition).values_list("position", "pk")[: COUNT_CAP + 1])
    messages = get_messages(source, [pk for _position, pk in keys[:limit]])
    return MessagePage(rows=messages, total=min(len(keys), COUNT_CAP), is_capped=len(keys) > COUNT_CAP, now=now)


def get_messages(source: str, ids: Sequence[UUID]) -> list[QueuedMessage]:
    """Return the messages with these IDs, in the order in which they were sent. Those no longer queued are omitted."""
    if not ids:
        return []
    now = database_now()
    rows = list(with_state(source, now).filter(pk__in=ids).order_by("position"))
    return add_contents(source, build_messages(source, rows, now))


def select_matching(source: str, filters: MessageFilter, now: datetime) -> QuerySet[Any]:
    """Return the rows of `with_state` that match every filter except `payload`."""
    messages = _filter_by_index(source, with_state(source, now), filters, now)
    if filters.state == "paused":  # Include retrying and delayed messages, which the pause also holds back.
        return messages.filter(pauses.is_paused(source, now))
    return messages if filters.state in _INDEXED_STATES else messages.filter(state=filters.state)


def with_state(source: str, now: datetime) -> QuerySet[Any]:
    """Return a source's queued messages, annotated with their `state` and with details of their stream.

    The state is the first of these that applies:

    - "stopped": An operator has stopped the message.
    - "in_flight": A worker has claimed the message, or has claimed its stream and this message is next.
    - "retrying": The message has failed, and will be attempted again.
    - "held": The message waits behind a dead letter (`held_by`) of its stream.
    - "delayed": The message is due in the future, or behind a message of its stream that is.
    - "paused": A pause covers the message.
    - "waiting": The message is due.
    """
    queued = get_queued(source)
    earlier = queued.filter(stream_id=OuterRef("stream_id"), position__lt=OuterRef("position"))
    queue: Value | Concat = Value(source)
    if source == PERSPECTIVES:
        earlier = earlier.filter(perspective_name=OuterRef("perspective_name"))
        queue = Concat(Value(f"{source}:"), OuterRef("perspective_name"), output_field=TextField())
    stream = Stream.objects.filter(queue=queue, stream_id=OuterRef("stream_id"))

    # Cheap conditions come first, because each reference to a stream column repeats its subquery.
    has_stream = Q(stream_id__isnull=False)
    is_blocked = has_stream & Q(is_after(source, "blocked"))
    is_next = Q(is_behind=False) & ~is_blocked
    # A worker leases a whole stream. Only the stream's next message counts as in flight, and only if it is due.
    is_leased_with_stream = has_stream & Q(scheduled_for__lte=now) & Q(stream_lease__gt=now) & is_next
    messages: QuerySet[Any] = queued.only(*_COMMON_FIELDS, *_SOURCE_FIELDS[Source(source)]).annotate(
        is_behind=Exists(earlier),
        earlier_due_times=ArraySubquery(earlier.order_by("position").values("scheduled_for")[:STREAM_SCAN_LIMIT]),
        held_by=Subquery(stream.values("held_by")[:1]),
        stream_lease=Subquery(stream.values("lease_expiry")[:1]),
        stream_instance=Subquery(stream.values("instance_id")[:1]),
        token=Coalesce("lease_token", Subquery(stream.values("lease_token")[:1])),
        revoked_token=Func("token", function="queues_revoke_token"),
        error_line=Left("error", LOADED_ERROR_LENGTH),
        state=Case(
            When(scheduled_for__gte=STOPPED_UNTIL, then=Value("stopped")),
            When(Q(lease_expiry__gt=now) | is_leased_with_stream, then=Value("in_flight")),
            When(failing_since__isnull=False, then=Value("retrying")),
            When(is_blocked, then=Value("held")),
            When(Q(scheduled_for__gt=now) | is_behind_delay(source, now), then=Value("delayed")),
            When(pauses.is_paused(source, now), then=Value("paused")),
            default=Value("waiting"),
            output_field=CharField(),
        ),
    )
    return messages


def is_after(source: str, obstacle: Literal["blocked", "delayed"], *arguments: Value) -> GreaterThan:
    """Return a condition, never NULL, on the result of `queues_blocked_after` or `queues_delayed_after`."""
    queue: Value | Concat = Value(source)
    if source == PERSPECTIVES:
        queue = Concat(Value(f"{source}:"), "perspective_name", output_field=TextField())
    function = f"queues_{obstacle}_after_{source}"
    last_position = Func(queue, "stream_id", *arguments, function=function, output_field=BigIntegerField())
    return GreaterThan(F("position"), Coalesce(last_position, "position"))


def is_behind_delay(source: str, now: datetime) -> Q:
    return Q(stream_id__isnull=False) & Q(is_after(source, "delayed", Value(now)))


def build_messages(source: str, rows: Sequence[Any], now: datetime) -> list[QueuedMessage]:
    """Combine rows from `with_state` with their pauses, workers and retry limits, in a fixed number of queries."""
    lane_field = pauses.LANE_FIELDS[Source(source)]
    lanes = {getattr(row, lane_field) for row in rows}
    lane_pauses = pauses.get_for_lanes(source, lanes, now)
    worker_ids = {row.pk: _get_worker_id(row) for row in rows if row.state == "in_flight"}
    workers_by_id = ServiceInstance.objects.in_bulk(set(worker_ids.values()))
    last_outcomes = _get_last_outcomes([row for row in rows if row.state in ("delayed", "retrying")])
    unreachable = find_unreachable(source, lanes - {None})
    unserved = _find_unserved(source, [row for row in rows if getattr(row, lane_field) not in lane_pauses], now)

    errors = hide_in_message_errors(source, [(row.pk, row.error_line) for row in rows if row.error_line])
    events = perspectives.describe_events(rows) if source == PERSPECTIVES else {}
    messages = []
    for row in rows:
        name = row.perspective_name if source == PERSPECTIVES else row.message_type
        lane = getattr(row, lane_field)
        limits = conf().get_retry_limits(source, get_handler(source, name), row.max_attempts, row.max_delays)
        in_flight = row.state == "in_flight"
        messages.append(
            QueuedMessage(
                id=row.pk,
                name=events[row.pk].name if events else name,
                destination=getattr(row, "destination", None) or "",
                state=row.state,
                stream_id=row.stream_id,
                is_revoked=in_flight and row.token is not None and row.token == row.revoked_token,
                is_behind=row.is_behind,
                behind_until=_get_behind_until(row, now),
                held_by=row.held_by,
                pause=lane_pauses.get(lane),
                is_unreachable=lane in unreachable,
                unserved=unserved.get(row.pk),
                due_at=row.scheduled_for,
                cycle=row.cycle,
                sent_at=row.received_at if source == Source.INBOX else row.created_at,
                started_at=row.started_at if in_flight else None,
                failing_since=row.failing_since,
                attempt=_get_attempt_number(row),
                max_attempts=limits.max_attempts,
                delays=row.delays,
                max_delays=limits.max_delays,
                error_line=row.error_line and shorten_error(errors[row.pk, row.error_line]),
                delay_reason=last_outcomes.get(row.pk, _infer_delay_reason(row)),
                worker=workers_by_id.get(worker_ids[row.pk]) if in_flight else None,
                worker_id=worker_ids.get(row.pk),
                dead_letter_id=row.dead_letter_id,
                event=events.get(row.pk),
                source=source,
                body_id=getattr(row, get_body_column(source)),
            )
        )
    return messages


def add_contents(source: str, messages: Sequence[QueuedMessage]) -> list[QueuedMessage]:
    """Return the messages with their `subjects` and `stream_name` filled in.

    If a message's body is too large to load for a list, the message gets only its subjects.
    """
    if not messages:
        return []
    sql = _SUBJECTS_SQL.format(table=source, key=MODELS[source]._meta.pk.column)
    subjects = defaultdict(list)
    for row in fetch_all(sql, [[message.id for message in messages], MAX_SUBJECTS, MAX_SUBJECT_LENGTH]):
        subjects[row.message_id].append((row.type, row.id))
    stream_names = _read_stream_names(source, messages)
    secrets = load_message_secrets(source, subjects.keys() | stream_names.keys())
    for message_id, pairs in subjects.items():
        subjects[message_id] = [(name, MASK if secrets[message_id].are_in(pk) else pk) for name, pk in pairs]
    # Only some messages of a stream may have the masked value, so a masked name is not replaced.
    shown_names: dict[str | None, str] = {}
    for message_id, name in stream_names.items():
        if secrets[message_id] is not UNKNOWN_SECRETS and shown_names.get(name, name) == name:
            shown_names[name] = secrets[message_id].hide_in_name(name)
    return [
        replace(message, subjects=subjects[message.id], stream_name=shown_names.get(stream_names.get(message.id), ""))
        for message in messages
    ]


def _read_stream_names(source: str, messages: Sequence[QueuedMessage]) -> dict[UUID, str]:
    """Return the names of the messages' streams by message ID. They may quote a secret from the payload."""
    body_ids = {message.body_id for message in messages}
    names = {}
    for body_id, metadata in read_metadata(source, body_ids - find_large_bodies(source, body_ids)):
        stream = metadata.get("stream")
        if stream and isinstance(stream.value, str):
            names[body_id] = stream.value
    return {message.id: names[message.body_id] for message in messages if message.body_id in names}


def get_handler(source: str, name: str) -> Handler | None:
    """Return the handler registered in this process for a message type or perspective. The outbox has none."""
    if source == PERSPECTIVES:
        projection = registry.projection(name)
        return projection.handler if projection else None
    return registry.get(name) if source == Source.INBOX else None


def _get_worker_id(row: Any) -> Any:
    """Return the ID of the process that has claimed a message. A message in a stream is claimed with its stream."""
    return row.stream_instance if row.stream_id else row.instance_id


def find_unreachable(source: str, lanes: set[Any]) -> set[str]:
    """Return the lanes that are outbox destinations whose circuit is not closed."""
    if source != Source.OUTBOX:
        return set()
    destinations = Destination.objects.filter(name__in=lanes).exclude(state=CircuitState.CLOSED)
    return set(destinations.values_list("name", flat=True))


def _find_unserved(source: str, rows: Sequence[Any], now: datetime) -> dict[UUID, str]:
    """Return, by ID, the reason for each due inbox message whose type no live worker runs."""
    due = [row for row in rows if row.state in ("waiting", "retrying") and row.scheduled_for <= now]
    if source != Source.INBOX or not due:  # For an event, `perspectives.describe_events` gives a more exact reason.
        return {}
    reasons = workers.find_unserved(workers.get_workers(), source, {row.message_type for row in due})
    return {row.pk: reasons[row.message_type] for row in due if row.message_type in reasons}


def _get_attempt_number(row: Any) -> int:
    """Return the number of the attempt that is running, or else of the next one."""
    # `used` leaves out the attempts that do not count towards `max_attempts`, such as those that raised `Delay`.
    attempt = AttemptCounters(row.attempts, row.delays, row.releases, row.suspect).used
    # The stored `attempts` includes the current attempt only once its start has been recorded.
    if not (row.state == "in_flight" and row.started_at):
        attempt += 1
    return max(attempt, 1)


def shorten_error(error: str) -> str:
    """Return the masked start of an error's first line."""
    return error and mask_and_truncate(error.strip(), MAX_ERROR_LENGTH).partition("\n")[0]


def _get_last_outcomes(rows: Sequence[Any]) -> dict[UUID, str]:
    """Return each message's latest logged outcome, ignoring entries from before it was last recovered."""
    cycles = {row.pk: row.cycle for row in rows}
    entries = (
        DeliveryLogEntry.objects.filter(message_id__in=list(cycles))
        .order_by("message_id", "-logged_at", "-id")
        .distinct("message_id")
        .values_list("message_id", "cycle", "outcome")
    )
    return {message_id: outcome for message_id, cycle, outcome in entries if cycle == cycles[message_id]}


def _get_behind_until(row: Any, now: datetime) -> datetime | None:
    """Return the time until which the earlier messages of a stream delay this message, or None if they do not."""
    if row.state == "held":  # The message waits for a dead letter instead.
        return None
    latest: datetime = max(row.earlier_due_times, default=now)
    return latest if latest > max(now, row.scheduled_for) else None


def _infer_delay_reason(row: Any) -> str:
    """Guess why a message is delayed, when the delivery log has no entry for it.

    Returns:
        "sent" if the sender scheduled the message for later, "released" if a worker gave it back to the queue without
        using up an attempt, or "" if the reason is unknown.
    """
    if row.attempts:  # Only the log could tell how the last attempt ended.
        return ""
    if row.error_line:  # An error without an attempt means that a worker gave the message back.
        return "released"
    return "sent"


def get_queued(source: str) -> QuerySet[Any]:
    """Return the messages in a source's table that have not been processed yet."""
    # `cycle > 0` is always true. It lets PostgreSQL use the dashboard's partial indexes.
    rows: QuerySet[Any] = MODELS[source].objects.filter(processed_at=None, cycle__gt=0)
    return rows


def _filter_by_index(source: str, rows: QuerySet[Any], filters: MessageFilter, now: datetime) -> QuerySet[Any]:
    """Apply the filters that an index supports. For most states, the caller must still filter by the exact state."""
    if filters.names_secret:  # A match would confirm a guess at a masked value.
        return rows.none()
    exact_terms = {
        "message_type": getattr(filters, "type", ""),
        "destination": getattr(filters, "destination", ""),
        "pk": filters.message_id,
    }
    rows = rows.filter(**{column: value for column, value in exact_terms.items() if value})
    if perspective := getattr(filters, "perspective", ""):
        rows = rows.filter(match_perspective(perspective))
    if filters.stream:
        rows = rows.filter(match_streams(source, filters.stream_ids))
    if filters.subject:
        subject_type, _colon, subject_id = filters.subject.partition(":")
        # `list_subject_queues` leaves out an ID that is masked in its message, so a guess is not confirmed.
        is_listed = source in list_subject_queues(subject_type, subject_id)
        rows = rows.filter(names_subject(subject_type, subject_id)) if is_listed else rows.none()
    return _filter_by_state(source, rows, filters, now)


def _filter_by_state(source: str, rows: QuerySet[Any], filters: MessageFilter, now: datetime) -> QuerySet[Any]:
    """Apply the part of the state filter that an index supports. The result may include messages in other states."""
    if filters.state == "retrying":
        return rows.filter(failing_since__isnull=False)
    if filters.state == "stopped":
        return rows.filter(scheduled_for__gte=STOPPED_UNTIL)
    if filters.state == "delayed":
        # No index finds the messages behind a delayed one, so examine as many due messages as the Queues page counts.
        first_due = rows.filter(scheduled_for__lte=now).order_by(*ORDER).values("pk")[: depth.SCAN_LIMIT]
        behind = get_queued(source).filter(is_behind_delay(source, now), pk__in=first_due)
        is_later = Q(scheduled_for__gt=now, scheduled_for__lt=STOPPED_UNTIL)
        return rows.filter(is_later | Q(pk__in=list(behind.values_list("pk", flat=True))))
    if filters.state == "waiting":
        return rows.filter(scheduled_for__lte=now)
    return rows


def match_streams(source: str, stream_ids: Sequence[UUID]) -> Q:
    """Return a condition that matches the messages of the given streams.

    A sequential perspective queues all its events under the single stream ID `ALL_STREAMS`. Its messages are therefore
    matched by event ID instead. At most `SCAN_LIMIT` events of the given streams are looked up for that, newest first.
    """
    condition = Q(stream_id__in=stream_ids)
    sequential = Perspective.objects.filter(is_sequential=True).values_list("key", flat=True)
    if source == PERSPECTIVES and (keys := list(sequential)):
        events = StoredEvent.objects.filter(stream_id__in=stream_ids).order_by("-stream_id", "-version")
        event_ids = list(events.values_list("pk", flat=True)[:SCAN_LIMIT])
        condition |= Q(stream_id=ALL_STREAMS, perspective_name__in=keys, event_id__in=event_ids)
    return condition


def _filter_after_cursor(rows: QuerySet[Any], filters: MessageFilter) -> QuerySet[Any]:
    cursor = filters.after
    if cursor is None:
        return rows
    if filters.stream:
        return rows.filter(position__gt=cursor.position)
    later = Q(scheduled_for=cursor.at, position__gt=cursor.position) | Q(scheduled_for__gt=cursor.at)
    # `later` implies the second condition, which gives an index scan its starting point.
    return rows.filter(later, scheduled_for__gte=cursor.at)
