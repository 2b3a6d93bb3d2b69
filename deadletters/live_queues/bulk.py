"""Apply the actions "Run now" and "Dead-letter" to many queued messages.

`prepare` selects the messages and returns a preview for the user to confirm. Each call of `apply` then processes one
batch. Between requests, the `Selection` travels in a signed token, and nothing is stored on the server.

A selection lists its messages by position, because positions compress better than IDs. Messages that are sent after
`prepare` are not in that list, and so are left out.

Batches go from the last position to the first. In the opposite order, removing the first message of a stream could let
its later messages run before the next batch has removed them.

The queue keeps moving while the user reads the confirmation, so a selected message may have changed:

- If an operator has stopped the message since, "Run now" skips it.
- If the message has failed and become a letter, "Dead-letter" holds that letter. Otherwise a policy would send the
  message that the user meant to remove.
- If an operator has since released or recovered that letter, the letter is left alone.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime, timedelta
from itertools import accumulate, pairwise
from typing import Any, Self
from uuid import UUID

from django.core import signing
from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import Exists, F, OuterRef, Q, QuerySet
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_ignoring_limits
from deadletters.base import permissions
from deadletters.base.fields import clean_reason
from deadletters.base.filters import MessageFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.common.text import make_storable
from deadletters.lifecycle.rules import RECOVERING
from deadletters.lifecycle.transitions import ignore_etas
from deadletters.live_queues import services
from deadletters.live_queues.pauses import get_affected_sources
from deadletters.live_queues.queries import body_search, pauses
from deadletters.live_queues.queries.effects import MAX_LISTED, Effects, Tally, get_effects, get_queue, select_facts
from deadletters.live_queues.queries.messages import get_queued, select_matching
from deadletters.live_queues.queries.obstacles import count_obstacles
from deadletters.models import DeadLetter, Disposition, OperatorAction, RecoveryItem, RunKind
from deadletters.store import Store
from queues.core.sources import STOPPED_UNTIL, Queue
from queues.db import Row
from queues.masking.text import mask_text
from queues.store import controls
from queues.workers import wakeups

RUN_NOW, DEAD_LETTER = "run_now", "dead_letter"
PERMISSIONS = {RUN_NOW: permissions.RECOVER, DEAD_LETTER: permissions.TRIAGE}

MAX_MESSAGES = 100_000
BATCH_ROWS = 2_000
BATCH_BYTES = 20_000_000
"""A batch ends early once its payloads add up to this size. The message that reaches the limit is included."""
TOKEN_LIFETIME = timedelta(days=1)
MAX_COMMIT_DELAY = timedelta(minutes=10)
"""How far before the time of a selection to look for the letters that its messages have become.

A letter gets its timestamp before the worker commits the failure. Until that commit, `prepare` still sees the message
and can select it. The letter of a selected message can therefore be older than the selection.
"""
_SALT = "deadletters.selection"


@dataclass(frozen=True, kw_only=True)
class Selection:
    """A bulk action on a fixed set of queued messages, with its progress so far.

    Attributes:
        action: `RUN_NOW` or `DEAD_LETTER`.
        description: How the messages were selected, masked and in English, for the audit log.
        selected_at: The database time of the selection, in ISO format.
        total: The number of messages that were selected.
        positions: The positions of the messages that are still to be processed, highest first, by queue name.
        stopped_ids: The messages that were already stopped when they were selected. The user saw their number in the
            confirmation, so "Run now" may start them.
        changed: How many messages the action has changed.
        held: How many letters "Dead-letter" has held, because their messages failed before the action reached them.
        running: How many messages were skipped because a worker had claimed them.
        stopped: How many messages were skipped because an operator stopped them after the selection.
        gone: How many messages were skipped because they had left the queue.
        obstacles: How many of the messages that "Run now" has made due still wait, by the codes of `OBSTACLES`.
        busy_streams: The streams of the current queue in which "Dead-letter" has skipped a running message. Later
            batches leave these streams alone, and count their messages as `running` too.
    """

    source: str
    action: str
    description: str
    selected_at: str
    total: int
    positions: dict[str, list[int]]
    stopped_ids: list[str] = field(default_factory=list)
    changed: int = 0
    held: int = 0
    running: int = 0
    stopped: int = 0
    gone: int = 0
    obstacles: dict[str, int] = field(default_factory=dict)
    busy_streams: list[str] = field(default_factory=list)

    @property
    def done(self) -> int:
        return self.changed + self.held + self.running + self.stopped + self.gone

    def sign(self) -> str:
        """Serialize the selection as a signed token. The token grants no access, because `apply` checks permissions."""
        # Store the differences between the positions, which compress well: [103, 102, 101] becomes [103, -1, -1].
        gaps = {}
        for queue, positions in self.positions.items():
            gaps[queue] = [second - first for first, second in pairwise([0, *positions])]
        fields = asdict(replace(self, positions={}))
        fields["positions"] = gaps
        return signing.dumps(fields, salt=_SALT, compress=True)

    @classmethod
    def unsign(cls, token: str) -> Self:
        """Read a token. Raises ValidationError if it is invalid or too old."""
        try:
            fields = signing.loads(token, salt=_SALT, max_age=TOKEN_LIFETIME)
        except signing.BadSignature as error:
            raise ValidationError(_("The selection has expired. Select the messages again."), code="expired") from error
        fields["positions"] = {queue: list(accumulate(gaps)) for queue, gaps in fields["positions"].items()}
        return cls(**fields)


@dataclass(frozen=True, kw_only=True)
class Preview:
    """The data for the page on which a user confirms a bulk action.

    Attributes:
        messages: The numbers of selected messages by type, destination or perspective.
        effects: The effects of the action on hooks and on other messages.
        has_more: More than `MAX_MESSAGES` messages match, so only the newest `MAX_MESSAGES` are selected.
        left_out: The number of matching messages that the user's permission does not cover.
        unexamined: The number of messages that are left out because their payloads could not be searched.
        paused: The number of selected messages that a pause covers.
        stopped: The number of selected messages that an operator has stopped.
        delayed: The number of selected messages that their sender or handler has scheduled for later.
    """

    selection: Selection
    messages: Tally
    effects: Effects
    has_more: bool
    left_out: int
    unexamined: int
    paused: int
    stopped: int
    delayed: int


def prepare(*, source: str, action: str, scope: MessageFilter | Collection[UUID], user: Any) -> Preview:
    """Select the messages for a bulk action, and return a preview of its effects. Nothing is changed.

    Args:
        source: The table of the queue.
        action: `RUN_NOW` or `DEAD_LETTER`.
        scope: A filter that the messages must match now, or the IDs of the messages.
        user: Needs the action's permission (see `PERMISSIONS`). Messages that it does not cover are left out.

    Raises:
        PermissionDenied: The user lacks the action's permission, or has it for none of the messages.
        ValidationError: The search of the payloads ran out of time.
    """
    authorize_ignoring_limits(user, PERMISSIONS[action])
    now = controls.database_now()
    messages, unexamined = _select(source, scope, now)
    matching = list(
        select_facts(source, messages, "scheduled_for", "failing_since").order_by("-position")[: MAX_MESSAGES + 1]
    )
    allowed = get_allowed_sources(user, PERMISSIONS[action])
    lanes = {row.lane for row in matching}
    permitted_lanes = {lane for lane in lanes if allowed.covers(get_affected_sources(source, lane or None))}
    if not permitted_lanes:
        _authorize(user, action, source, lanes)  # Raises PermissionDenied if any message matches.
    rows = [row for row in matching[:MAX_MESSAGES] if row.lane in permitted_lanes]

    positions = defaultdict(list)
    for row in rows:
        positions[get_queue(source, row).name].append(row.position)
    with translation.override(None):
        description = _describe(scope)
    stopped_ids = [str(row.pk) for row in rows if row.scheduled_for >= STOPPED_UNTIL]
    selection = Selection(
        source=source,
        action=action,
        description=description,
        selected_at=now.isoformat(),
        total=len(rows),
        positions=dict(positions),
        stopped_ids=stopped_ids if action == RUN_NOW else [],
    )
    unpaused = pauses.exclude_paused(source, permitted_lanes, now)
    return Preview(
        selection=selection,
        messages=Tally(Counter(row.lane or "" for row in rows), [row.pk for row in rows[-MAX_LISTED:]]),
        effects=get_effects(source, rows, makes_letters=action == DEAD_LETTER),
        has_more=len(matching) > MAX_MESSAGES,
        left_out=len(matching[:MAX_MESSAGES]) - len(rows),
        unexamined=unexamined,
        paused=sum(row.lane not in unpaused for row in rows),
        stopped=len(stopped_ids),
        # `failing_since` is set for a retrying message, which is also due later but does not count as delayed.
        delayed=sum(now < row.scheduled_for < STOPPED_UNTIL and row.failing_since is None for row in rows),
    )


def _describe(scope: MessageFilter | Collection[UUID]) -> str:
    return mask_text(make_storable(scope.describe())) if isinstance(scope, MessageFilter) else _("Selected messages")


def _select(source: str, scope: MessageFilter | Collection[UUID], now: datetime) -> tuple[QuerySet[Any], int]:
    """Return the selected messages, and the number of payloads that the filter could not examine."""
    if not isinstance(scope, MessageFilter):
        return get_queued(source).filter(pk__in=scope), 0
    messages = select_matching(source, scope, now)
    if not scope.payload:
        return messages, 0
    matches = body_search.find_by_payload(source, messages.order_by("-position"), scope.payload, limit=MAX_MESSAGES + 1)
    if matches.is_timed_out:
        message = _("The search of the payloads ran out of time, so nothing was selected. Narrow the filter.")
        raise ValidationError(message, code="timed_out")
    return get_queued(source).filter(pk__in=matches.ids), matches.unexamined


@transaction.atomic
def apply(selection: Selection, *, user: Any, reason: str = "") -> Selection:
    """Process the next batch of a selection, and return the selection with its new counts and remaining messages.

    Messages that are running or have left the queue are skipped. The audit log gets one entry for each changed
    message, and the last batch adds one for the whole action.

    Raises:
        PermissionDenied: The user lacks the action's permission for one of the messages.
        ValidationError: The action is `DEAD_LETTER`, and `reason` is blank.
    """
    source, action = selection.source, selection.action
    authorize_ignoring_limits(user, PERMISSIONS[action])
    reason = services.clean_required_reason(reason) if action == DEAD_LETTER else clean_reason(reason)
    if not selection.positions:
        return selection
    queue_name, positions = next(iter(selection.positions.items()))
    queue = Queue.named(queue_name)
    selected_at = datetime.fromisoformat(selection.selected_at)
    rows, batch_size = _load_batch(queue, positions[:BATCH_ROWS], selected_at)
    actor = _authorize(user, action, source, {row.lane for row in rows})

    if action == DEAD_LETTER:
        updated = _dead_letter(
            selection, queue, rows, set(positions[:batch_size]), user=user, actor=actor, reason=reason
        )
    else:
        updated = _run_now(selection, rows, actor, reason)

    remaining = {**selection.positions, queue_name: positions[batch_size:]}
    request = {"action": action, "source": source, "selected": selection.total, "scope": selection.description}
    if not any(remaining.values()):
        log.record(actor=actor, action="bulk_messages", after={**request, "messages": updated.changed}, reason=reason)
    elif not selection.done:  # The user may cancel the other batches.
        log.record(actor=actor, action="bulk_start", after=request, reason=reason)
    # Any message of the batch that was not counted as changed, held, running or stopped is gone.
    accounted_for = updated.done - selection.done
    return replace(
        updated,
        positions={name: queue_positions for name, queue_positions in remaining.items() if queue_positions},
        gone=selection.gone + batch_size - accounted_for,
        busy_streams=updated.busy_streams if remaining[queue_name] else [],
    )


def _lock_messages(selection: Selection, rows: Sequence[Row]) -> tuple[set[UUID], list[Row]]:
    """Lock the messages among `rows` that no worker has claimed, skipping the selection's `busy_streams`.

    Returns:
        The IDs of the locked messages, and the rows of the skipped messages that are still queued.
    """
    source = selection.source
    busy_streams = set(selection.busy_streams)
    # Lock the letters of the recoveries first. The lock order is letters, streams, messages.
    Store().lock([row.dead_letter_id for row in rows if row.dead_letter_id])
    locked = controls.lock_unclaimed(source, [row.pk for row in rows if str(row.stream_id) not in busy_streams])
    others = get_queued(source).filter(pk__in=[row.pk for row in rows if row.pk not in locked])
    return locked, list(select_facts(source, others))


def _dead_letter(
    selection: Selection,
    queue: Queue,
    rows: Sequence[Row],
    positions: set[int],
    *,
    user: Any,
    actor: Actor,
    reason: str,
) -> Selection:
    """Dead-letter one batch of messages, and return the selection with its new counts.

    `positions` lists every message of the batch, and `rows` has those that are still queued. If one of the others has
    failed and become a letter, that letter is held.
    """
    selected_at = datetime.fromisoformat(selection.selected_at)
    # Letters must be locked before streams, so start with the letters of the messages that have left the queue.
    letter_ids = _lock_new_letters(queue, positions - {row.position for row in rows}, selected_at)
    locked, running = _lock_messages(selection, rows)
    # More messages may have failed since `rows` was loaded. Lock their letters too.
    still_queued = locked.union(row.pk for row in running)
    letter_ids += _lock_new_letters(queue, [row.position for row in rows if row.pk not in still_queued], selected_at)
    if letter_ids:  # `apply` checked the permission only for the lanes of `rows`, not for holding these letters.
        authorize(user, PERMISSIONS[DEAD_LETTER], sources=[queue.source])

    services.move_locked(queue.source, locked, actor, reason)
    held = services.hold_letters(letter_ids, actor, reason)
    busy_streams = {str(row.stream_id) for row in running if row.stream_id}
    return replace(
        selection,
        changed=selection.changed + len(locked),
        held=selection.held + held,
        running=selection.running + len(running),
        busy_streams=sorted(busy_streams.union(selection.busy_streams)),
    )


def _run_now(selection: Selection, rows: Sequence[Row], actor: Actor, reason: str) -> Selection:
    """Make one batch of messages due immediately, and return the selection with its new counts."""
    source = selection.source
    locked, running = _lock_messages(selection, rows)
    stopped = _find_new_stops(selection, locked)
    due = [row for row in rows if row.pk in locked and row.pk not in stopped]
    controls.run_many_now(source, [row.pk for row in due])
    # A recovery may also wait for its task's ETA (scheduled time). End that wait too.
    ignore_etas([row.dead_letter_id for row in due if row.dead_letter_id])
    entries = [{**services.describe_message(source, row), "after": {"source": source}} for row in due]
    log.record_many(entries, actor=actor, action="run_now", reason=reason)
    wakeups.wake(source)
    obstacles = count_obstacles(source, Q(pk__in=[row.pk for row in due]))
    if selection.done + len(rows) < selection.total:
        del obstacles["behind"]  # Later batches have the earlier messages, and may yet make them due.
    return replace(
        selection,
        obstacles=dict(obstacles + Counter(selection.obstacles)),
        changed=selection.changed + len(due),
        running=selection.running + len(running),
        stopped=selection.stopped + len(stopped),
    )


def _load_batch(queue: Queue, positions: Sequence[int], selected_at: datetime) -> tuple[list[Row], int]:
    """Load the messages that are still queued at `positions`, stopping once their size reaches `BATCH_BYTES`.

    Returns:
        The messages, highest position first, and how many entries of `positions` the batch has used up.
    """
    # No index starts with `position`, so PostgreSQL would scan once for each value of an IN list. A range needs only
    # one scan. Adding 0 keeps the IN list from being used as an index condition.
    messages = get_queued(queue.source).filter(position__range=(positions[-1], positions[0]))
    messages = messages.alias(place=F("position") + 0).filter(place__in=positions)
    if queue.perspective:
        messages = messages.filter(perspective_name=queue.perspective)
    # A selected message may have become a letter and been recovered, which queues it at the same position again. Skip
    # such a recovery if an operator asked for it after the selection.
    decided = DeadLetter.objects.filter(_is_decided_since(selected_at), pk=OuterRef("dead_letter_id"))
    messages = messages.filter(Q(dead_letter_id=None) | ~Exists(decided))
    rows = list(
        select_facts(queue.source, messages, "envelope_bytes", "attempts", "scheduled_for").order_by("-position")
    )
    total_bytes = 0
    for count, row in enumerate(rows, start=1):
        total_bytes += row.envelope_bytes or 0
        if total_bytes >= BATCH_BYTES:
            return rows[:count], positions.index(row.position) + 1
    return rows, len(positions)


def _is_decided_since(selected_at: datetime) -> Q:
    """Match the letters that an operator has released, reopened or sent again since the selection."""
    # `current_item_id` links a letter to the run that is sending it. An operator has sent the letter if its run is
    # manual, or if it has no run.
    automatic_items = RecoveryItem.objects.filter(pk=OuterRef("current_item_id")).exclude(run__kind=RunKind.MANUAL)
    is_sent_by_operator = Q(~Exists(automatic_items), recovery_status=RECOVERING, last_recovery_at__gt=selected_at)
    # `decided_at` covers the other decisions, such as releasing or reopening the letter.
    return is_sent_by_operator | Q(decided_at__gt=selected_at)


def _lock_new_letters(queue: Queue, positions: Collection[int], selected_at: datetime) -> list[UUID]:
    """Lock the letters that the messages at `positions` have become, and return the IDs of the letters to hold.

    A letter is not to be held if an operator has released, reopened or recovered it since the selection. Nor is a
    letter that an operator has marked with "Retry now".
    """
    if not positions:
        return []
    letters = DeadLetter.objects.filter(
        source_table=queue.source,
        perspective_name=queue.perspective,
        dead_lettered_at__gte=selected_at - MAX_COMMIT_DELAY,
        # `source_row` is the letter's copy of the message's row in the queue table.
        source_row__position__in=list(positions),
    )
    letter_ids = list(letters.locked().values_list("pk", flat=True))
    is_exempt = _is_decided_since(selected_at) | Q(operator_disposition=Disposition.RETRY_NOW)
    return list(DeadLetter.objects.filter(pk__in=letter_ids).exclude(is_exempt).values_list("pk", flat=True))


def _find_new_stops(selection: Selection, locked: Collection[UUID]) -> set[UUID]:
    """Return the IDs of the `locked` messages that an operator has stopped since the selection.

    A message that was already stopped at the selection counts only if it has since been started and stopped again.
    """
    messages = get_queued(selection.source).filter(pk__in=locked, scheduled_for__gte=STOPPED_UNTIL)
    stopped = set(messages.values_list("pk", flat=True))
    already_stopped = stopped.intersection(map(UUID, selection.stopped_ids))
    # Starting and stopping such a message again leaves its row looking unchanged, so consult the audit log.
    new_stops = OperatorAction.objects.filter(
        action="stop", message_id__in=already_stopped, at__gt=selection.selected_at
    )
    stopped_again = filter(None, new_stops.values_list("message_id", flat=True))
    return (stopped - already_stopped).union(stopped_again)


def _authorize(user: Any, action: str, source: str, lanes: Collection[str | None]) -> Actor:
    """Check the action's permission for each lane, and return the actor."""
    for lane in lanes:
        authorize(user, PERMISSIONS[action], sources=get_affected_sources(source, lane or None))
    return authorize_ignoring_limits(user, PERMISSIONS[action])
