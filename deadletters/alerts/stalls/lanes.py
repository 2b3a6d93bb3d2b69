"""Read the lanes of a built-in queue. A *lane* is a message type, a destination or a perspective."""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import cached_property
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist
from django.db.models import Max, OuterRef, Q, QuerySet, Subquery

from deadletters.connectors.celery.task_counts import RETENTION, get_task_name
from deadletters.contents.errors.fingerprints import Fingerprint, compute_fingerprint
from deadletters.lifecycle.policies.decisions import choose_policies, decide
from deadletters.lifecycle.rules import UNRESOLVED
from deadletters.models import DeadLetter, FailureGroup, GroupFingerprint, RecoveryPolicy, TaskCount
from deadletters.models.letters import LetterFacts
from deadletters.triage.groups.queries.mutes import IsFullyMuted
from deadletters.triage.queues.queries import pauses
from deadletters.triage.queues.queries.detail import MessageDetail, get_message
from queues.conf import conf
from queues.core.dead_letters import ALERT_PREFIX, CONNECTOR_PREFIX
from queues.core.exceptions import NoRoute, NotReady
from queues.core.outcomes import OUTAGE_REASONS, Cause, FailureReason
from queues.core.registry import registry
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, Queue
from queues.db import fetch_all
from queues.models import Perspective, PerspectiveSubscription, Source
from queues.models.events import Stage
from queues.transports.routes import get_transport
from queues.workers import heartbeat

STALLED_AFTER = timedelta(minutes=5)
MOVING_FOR = timedelta(minutes=1)
"""For this long after a success, a lane without failed attempts is not read. That spares the busy ones."""
SCAN_LIMIT = 1_000
"""The most lanes of a queue, and the most messages at either end of each, that a check reads."""
MAX_ERRORS = 10
"""A lane with more different errors than this is not in an outage."""
MAX_LETTERS = 100


class State(StrEnum):
    UNREACHABLE = "unreachable"
    FAILING = "failing"
    RUNNING = "running"
    WAITING = "waiting"


@dataclass(kw_only=True)
class Messages:
    """The messages of a lane that are in one state, and have one class of error. See `queues/sql/stalls.sql`."""

    source: str
    lane: str
    state: str
    failure_reason: int | None
    message_id: UUID
    since: datetime
    due_at: datetime | None
    last_due_at: datetime

    @cached_property
    def oldest(self) -> MessageDetail | None:
        """The oldest message, or None if it has just left the queue."""
        try:
            return get_message(self.source, self.message_id)
        except ObjectDoesNotExist:
            return None

    @cached_property
    def error(self) -> Fingerprint | None:
        """The oldest message's error, without the secrets of its payload."""
        if not self.oldest or not self.oldest.error:
            return None
        return compute_fingerprint(
            self.oldest.error,
            cause=Cause.ATTEMPTS_EXHAUSTED,
            reason=self._letter_reason,
            message_type=self.oldest.message_type,
        )

    @property
    def _letter_reason(self) -> int:
        is_known = self.failure_reason not in (None, FailureReason.UNKNOWN)
        return self.failure_reason if self.failure_reason and is_known else FailureReason.MAX_ATTEMPTS_EXCEEDED

    def is_set_aside(self, now: datetime) -> bool:
        """Return True if the group that the oldest message's letter would join is muted or held."""
        if not self.error:
            return False
        covers_source = Q(held_sources=None) | Q(held_sources__contains=[self.source])
        groups = FailureGroup.objects.filter(
            Q(IsFullyMuted(now, self.source)) | Q(covers_source, held_at__isnull=False)
        )
        return groups.filter(
            fingerprints__fingerprint=self.error.value, fingerprints__version=self.error.version
        ).exists()

    def is_outage(self, policies: Sequence[RecoveryPolicy]) -> bool:
        """Return True if the classifiers blame a dependency, or a policy would recover the letter."""
        if self.state == State.UNREACHABLE:
            return _has_transport(self.lane)
        if self.failure_reason in OUTAGE_REASONS:
            return True
        if not self.oldest:  # It may have been the only one. The next check tells.
            return True
        kind = LetterFacts(
            source_table=self.source,
            message_type=self.oldest.message_type,
            cause=Cause.WORKER_LOST if self.failure_reason == FailureReason.LEASE_EXPIRED else Cause.ATTEMPTS_EXHAUSTED,
            failure_reason=self._letter_reason,
            error_class=self.error.error_class if self.error else "",
            error_code=self.error.error_code if self.error else "",
        )
        (policy_id,) = choose_policies([kind], policies)
        return any(each.pk == policy_id and each.is_automatic and each.max_recoveries for each in policies)


@dataclass(frozen=True, kw_only=True)
class Lane:
    """A lane whose next messages fail, run or wait for a worker. Its name is not masked."""

    name: str
    messages: Sequence[Messages]

    @property
    def failing(self) -> list[Messages]:
        return [each for each in self.messages if each.state in (State.FAILING, State.UNREACHABLE)]

    @property
    def failing_since(self) -> datetime | None:
        return min((each.since for each in self.failing), default=None)

    @property
    def is_running(self) -> bool:
        return any(each.due_at is None for each in self.messages)

    @property
    def stuck_since(self) -> datetime | None:
        """Since when work fails or waits, or None if it only waits for the lane's running messages."""
        return min((each.since for each in (self.failing if self.is_running else self.messages)), default=None)

    @property
    def due_at(self) -> datetime | None:
        """When the next attempt is due, or None if one is running."""
        return None if self.is_running else min(each.due_at for each in self.messages if each.due_at)

    def is_overdue(self, now: datetime) -> bool:
        """Return True if work waits, and nothing has tried it lately. A recent failure has a recent retry time."""
        due_times = [each.last_due_at for each in self.failing or self.messages]
        return not self.is_running and max(due_times) <= now - STALLED_AFTER

    def is_set_aside(self, now: datetime) -> bool:
        return 0 < len(self.failing) <= MAX_ERRORS and all(each.is_set_aside(now) for each in self.failing)

    def is_outage(self, policies: Sequence[RecoveryPolicy]) -> bool:
        return 0 < len(self.failing) <= MAX_ERRORS and all(each.is_outage(policies) for each in self.failing)


def _has_transport(destination: str) -> bool:
    """Return False if the route is missing or cannot be loaded. That is a bad deploy, and will not clear by itself."""
    try:
        get_transport(destination)
    except (NoRoute, NotReady):
        return False
    return True


def find_lanes(source: str, now: datetime) -> dict[str, Lane]:
    """Return the lanes of a queue that have work, by name, except those that only succeed.

    Paused lanes are left out, and so are notifications and the recoveries of other sources.
    """
    moving = select_counts(source, now - MOVING_FOR, now).filter(last_success_at__gt=now - MOVING_FOR)
    failing = select_counts(source, now, now).filter(failed_attempts__gt=0)
    skipped = list(moving.exclude(task__in=failing.values("task")).values_list("task", flat=True))
    until = now + timedelta(seconds=conf().backoff_max_seconds)
    sql = f"SELECT l.* FROM unnest(%s::text[]) AS q(name), queues_inspect_lanes_{source}(q.name, %s, %s, %s, %s) l"  # noqa: S608 - a constant
    by_name = defaultdict(list)
    for row in fetch_all(sql, [_list_queues(source), skipped, now, until, SCAN_LIMIT]):
        if source != OUTBOX or not row.lane.startswith((ALERT_PREFIX, CONNECTOR_PREFIX)):
            by_name[row.lane].append(Messages(source=source, **row._asdict()))
    names = pauses.exclude_paused(source, set(by_name), now) if by_name else set()
    lanes = {name: Lane(name=name, messages=by_name[name]) for name in sorted(names)}
    return _exclude_unhandled(source, lanes, now)


def _list_queues(source: str) -> list[str]:
    if source != PERSPECTIVES:
        return [source]
    stopped = Perspective.objects.exclude(stage=Stage.RUNNING).values("key")
    subscribed = PerspectiveSubscription.objects.exclude(perspective_name__in=stopped)
    return [Queue(source, name).name for name in subscribed.values_list("perspective_name", flat=True).distinct()]


def _exclude_unhandled(source: str, lanes: dict[str, Lane], now: datetime) -> dict[str, Lane]:
    """Leave out the lanes that are within their time for a handler to appear. After it, a worker makes letters."""
    cutoff = now - timedelta(seconds=conf().unhandled_grace_seconds) - STALLED_AFTER
    waiting = {name for name, lane in lanes.items() if not lane.failing and (lane.due_at or now) > cutoff}
    if source == INBOX and waiting:
        unhandled = waiting - heartbeat.get_handled_types() - set(registry.types())
    elif source == PERSPECTIVES:
        unhandled = {name for name in waiting if not (registry.projection(name) or heartbeat.get_handled_types(name))}
    else:
        unhandled = set()
    return {name: lane for name, lane in lanes.items() if name not in unhandled}


def select_counts(source: str, since: datetime, now: datetime) -> QuerySet[TaskCount]:
    """Return the counts that can include outcomes since a time. A batch belongs to the hour in which it began."""
    current = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    count = min(now - since, RETENTION) // timedelta(hours=1) + 2
    # A list, so that the index finds each row of a lane directly.
    return TaskCount.objects.filter(source=source, hour__in=[current - timedelta(hours=age) for age in range(count)])


def get_last_successes(source: str, names: Collection[str], now: datetime) -> dict[str, datetime]:
    """Return when each lane last had a success. A lane that has had none within the counts' retention is omitted."""
    by_task = {get_task_name(name): name for name in names}
    counts = select_counts(source, now - RETENTION, now).filter(task__in=by_task, last_success_at__isnull=False)
    return {by_task[task]: at for task, at in counts.values_list("task").annotate(Max("last_success_at"))}


def _select_unfinished_letters(source: str, name: str, since: datetime) -> QuerySet[DeadLetter]:
    letters = DeadLetter.objects.filter(
        source_table=source, dead_lettered_at__gte=since, recovery_status__in=UNRESOLVED
    )
    return letters.filter(**{pauses.LANE_FIELDS[Source(source)]: name}).order_by("-dead_lettered_at")


def list_groups(source: str, name: str, since: datetime) -> list[UUID]:
    """Return the groups of the newest unfinished letters that a lane has had since a time."""
    groups = GroupFingerprint.objects.filter(
        fingerprint=OuterRef("error_fingerprint"), version=OuterRef("error_fingerprint_version")
    )
    letters = _select_unfinished_letters(source, name, since)
    return list(set(letters.values_list(Subquery(groups.values("group_id")), flat=True)[:SCAN_LIMIT]) - {None})


def has_unfinished_letters(source: str, name: str, since: datetime, now: datetime) -> bool:
    """Return True if one of the newest letters that a lane has had since a time is neither closed nor set aside."""
    newest = _select_unfinished_letters(source, name, since)
    decisions = decide(list(newest.values_list("pk", flat=True)[:MAX_LETTERS]), now=now)
    return any(each.needs_person or each.is_automatic for each in decisions.values())
