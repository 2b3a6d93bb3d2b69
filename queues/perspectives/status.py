"""Report whether each perspective's read model is up to date, and if not, why.

Start at `get_statuses`. Every count stops at a cap, so that a large backlog cannot make the queries slow. A count of
the cap plus 1 means "more than the cap".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from django.db.models import Q

from queues.conf import dead_letter_store
from queues.core.sources import PERSPECTIVES
from queues.db import Row, fetch_all
from queues.models import Perspective, ServiceInstance, SourcePause, Stage
from queues.perspectives.missing import KnownHandlers, MissingSubscription

COUNT_CAP = 10_000
STREAM_CAP = 1_000
PROGRESS_CAP = 1_000_000

# Returns one row for each perspective, with these columns:
# - lag, oldest_queued_at: The number of queued events, and when the oldest of them was queued.
# - has_stopped: An operator has stopped one of those events. Its due time is then `queues_never()`.
# - has_retries: An event has failed, and waits for its next attempt. `cycle > 0` is always true, and makes
#   PostgreSQL use a partial index.
# - blocked_streams: The number of streams that a dead letter blocks (`held_by`).
# - waiting_streams: The number of those streams in which later events wait.
# - catch_up_events: The number of events that remain in a catch-up, which queues them at negative positions. The
#   count is skipped if no catch-up is in progress: the stage is 'running', and `catch_up_total` is NULL.
_COUNTS_SQL = """
SELECT p.key, queued.lag, queued.oldest_queued_at, queued.has_stopped,
       EXISTS (SELECT FROM wh_perspective_events w
                WHERE w.perspective_name = p.key AND w.processed_at IS NULL AND w.cycle > 0
                  AND w.failing_since IS NOT NULL) AS has_retries,
       (SELECT count(*) FROM (
               SELECT FROM wh_streams s WHERE s.queue = 'wh_perspective_events:' || p.key AND s.held_by IS NOT NULL
                LIMIT %(cap)s + 1) s) AS blocked_streams,
       (SELECT count(*) FROM queues_count_blocked_wh_perspective_events(
               'wh_perspective_events:' || p.key, %(stream_cap)s + 1, 1)) AS waiting_streams,
       (SELECT count(*) FROM (
               SELECT FROM wh_perspective_events w
                WHERE w.perspective_name = p.key AND w.processed_at IS NULL AND w.position < 0
                  AND (p.catch_up_total IS NOT NULL OR p.stage <> 'running')
                LIMIT %(progress_cap)s + 1) w) AS catch_up_events
  FROM queues_perspectives p CROSS JOIN LATERAL (
       SELECT count(*) AS lag, min(w.created_at) AS oldest_queued_at,
              bool_or(w.scheduled_for >= queues_never()) AS has_stopped
         FROM (SELECT w.created_at, w.scheduled_for FROM wh_perspective_events w
                WHERE w.perspective_name = p.key AND w.processed_at IS NULL
                ORDER BY w.stream_id, w.position LIMIT %(cap)s + 1) w) queued
"""


class State(StrEnum):
    """Whether a perspective is up to date, and if not, why. The most important reasons come first."""

    RETIRED = "retired"
    MISSING = "missing"
    """The running code lacks the perspective."""
    POSSIBLE_RENAME = "possible_rename"
    """The perspective is new while another is missing, so it may be an undeclared rename. It waits for an operator."""
    MISSING_TYPE = "missing_type"
    """The running code lacks one of its event types."""
    NEEDS_REBUILD = "needs_rebuild"
    EVENT_STOPPED = "event_stopped"
    """An operator has stopped one of its events."""
    BLOCKED = "blocked"
    """Events wait behind a dead letter of their stream."""
    PAUSED = "paused"
    NO_WORKER = "no_worker"
    """The perspective has work to do, but no live worker has its projection."""
    RETRYING = "retrying"
    """An event has failed, and waits for its next attempt."""
    AWAITING_TRANSACTIONS = "awaiting_transactions"
    """A catch-up waits for older database transactions to end."""
    REBUILDING = "rebuilding"
    CATCHING_UP = "catching_up"
    DEAD_LETTERS = "dead_letters"
    """Some events are dead letters that still wait for a recovery. No later event waits for them."""
    APPLYING = "applying"
    """Events are queued, and none of the states above applies."""
    INCOMPLETE = "incomplete"
    """The read model lacks events whose letters were given up."""
    UP_TO_DATE = "up_to_date"


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The progress of a catch-up or rebuild.

    Attributes:
        total: The number of events to apply, or None while they are still being queued.
        remaining: The number of events that are still queued, counted up to PROGRESS_CAP + 1.
    """

    total: int | None
    remaining: int

    @property
    def done(self) -> int | None:
        """The number of finished events, or None if that is unknown."""
        if self.total is None or self.remaining > PROGRESS_CAP:
            return None
        return max(self.total - self.remaining, 0)


@dataclass(frozen=True, kw_only=True)
class Status:
    """The state of one perspective.

    Attributes:
        states: Every state that applies, in the order of `State`. Never empty.
        lag: The number of queued events, up to COUNT_CAP + 1.
        oldest_queued_at: When the oldest of the counted events was queued.
        blocked_streams: The number of streams that a dead letter blocks, up to COUNT_CAP + 1. A sequential perspective
            queues all events in a single stream.
        waiting_streams: The number of blocked streams in which events wait, up to STREAM_CAP + 1.
        given_up: The number of events whose letters were given up, up to COUNT_CAP + 1.
        progress: The progress of the current catch-up or rebuild, or None if there is none.
        missing_types: The subscribed event types that the running code lacks.
    """

    perspective: Perspective
    states: Sequence[State]
    lag: int
    oldest_queued_at: datetime | None
    blocked_streams: int
    waiting_streams: int
    given_up: int
    progress: Progress | None
    missing_types: Sequence[str]

    @property
    def state(self) -> State:
        """The most important of the states that apply."""
        return self.states[0]


@dataclass(frozen=True, kw_only=True)
class _SharedFacts:
    """The data that `get_statuses` loads once and uses for every perspective.

    Attributes:
        missing: The stored subscriptions that the running code lacks.
        with_letters: The keys of the perspectives that have dead letters.
        given_up: The number of events that were given up, by the key of their perspective.
        workers: The perspectives and event types that live workers can apply.
        paused: The keys of the paused perspectives. If it contains "", all perspectives are paused.
    """

    missing: Sequence[MissingSubscription]
    with_letters: set[str]
    given_up: Mapping[str, int]
    workers: KnownHandlers
    paused: set[str]


def get_statuses(*, now: datetime, missing: Sequence[MissingSubscription]) -> list[Status]:
    """Return the status of every stored perspective, ordered by name.

    Args:
        now: The database's time.
        missing: The subscriptions that the running code lacks, from `missing.find_missing_everywhere`.
    """
    # A retired row without names is a duplicate that was merged into another perspective.
    stored = Perspective.objects.exclude(names=[], stage=Stage.RETIRED)
    perspectives = sorted(stored, key=lambda perspective: perspective.name)
    if not perspectives:
        return []
    caps = {"cap": COUNT_CAP, "stream_cap": STREAM_CAP, "progress_cap": PROGRESS_CAP}
    counts = {row.key: row for row in fetch_all(_COUNTS_SQL, caps)}
    # Read the letters after the queues. An event that is dead-lettered in between is then seen twice, not missed.
    store = dead_letter_store()
    with_letters = store.find_perspectives_with_letters() if store else set()
    given_up = store.count_given_up_events(COUNT_CAP + 1) if store else {}
    workers = KnownHandlers(ServiceInstance.objects.working(), include_own=False)
    pauses = SourcePause.objects.filter(Q(until=None) | Q(until__gt=now), source=PERSPECTIVES)
    paused = set(pauses.values_list("value", flat=True))
    shared = _SharedFacts(missing=missing, with_letters=with_letters, given_up=given_up, workers=workers, paused=paused)

    statuses = []
    for perspective in perspectives:
        row = counts[perspective.key]
        missing_types = [
            subscription.type for subscription in missing if subscription.key == perspective.key and subscription.type
        ]
        statuses.append(
            Status(
                perspective=perspective,
                states=_get_states(perspective, row, missing_types, shared),
                lag=row.lag,
                oldest_queued_at=row.oldest_queued_at,
                blocked_streams=row.blocked_streams,
                waiting_streams=row.waiting_streams,
                given_up=given_up.get(perspective.key, 0),
                progress=_get_progress(perspective, row),
                missing_types=missing_types,
            )
        )
    return statuses


def _get_states(perspective: Perspective, counts: Row, missing_types: list[str], shared: _SharedFacts) -> list[State]:
    """Return every state that applies to a perspective, most important first."""
    key, stage = perspective.key, perspective.stage
    if stage == Stage.RETIRED:
        return [State.RETIRED]
    is_catching_up = stage == Stage.PREPARING or (stage == Stage.RUNNING and counts.catch_up_events)
    conditions = {
        # A missing subscription without a `type` stands for the whole perspective.
        State.MISSING: any(subscription.key == key and not subscription.type for subscription in shared.missing),
        State.POSSIBLE_RENAME: stage == Stage.POSSIBLE_RENAME,
        State.MISSING_TYPE: missing_types,
        State.NEEDS_REBUILD: perspective.rebuild_reason,
        State.EVENT_STOPPED: counts.has_stopped,
        State.BLOCKED: counts.waiting_streams,
        State.PAUSED: shared.paused & {key, ""},
        State.NO_WORKER: (counts.lag or is_catching_up) and not shared.workers.get_event_types(perspective.names),
        State.RETRYING: counts.has_retries,
        State.AWAITING_TRANSACTIONS: perspective.awaited_transactions,
        # `reset_build` is set during a rebuild, which is how a rebuild differs from an ordinary catch-up.
        State.REBUILDING: is_catching_up and perspective.reset_build,
        State.CATCHING_UP: is_catching_up and not perspective.reset_build,
        State.DEAD_LETTERS: key in shared.with_letters and not counts.waiting_streams,
    }
    # INCOMPLETE is added last, so that it does not rule out APPLYING.
    conditions[State.APPLYING] = counts.lag and not any(conditions.values())
    conditions[State.INCOMPLETE] = shared.given_up.get(key)
    return [state for state in State if conditions.get(state)] or [State.UP_TO_DATE]


def _get_progress(perspective: Perspective, counts: Row) -> Progress | None:
    """Return the progress of the perspective's catch-up or rebuild, or None if there is none."""
    if perspective.stage == Stage.RETIRED:
        return None
    if perspective.stage == Stage.PREPARING:
        return Progress(total=None, remaining=counts.catch_up_events)
    if counts.catch_up_events:
        return Progress(total=perspective.catch_up_total, remaining=counts.catch_up_events)
    return None
