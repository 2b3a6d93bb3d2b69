"""Retire a perspective or a dead-letter hook whose code has been removed.

The subscription of a perspective or hook is stored in the database. That record outlives the code, so work is still
queued for it. A subscription is *missing* if neither this process nor any live worker has its code. Only a missing
subscription can be retired.
"""

from itertools import batched
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import OperationalError, transaction
from django.utils.translation import gettext as _
from psycopg import errors

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.base import permissions
from deadletters.letters.actions import ACTIONS, TRIAGE_COLUMNS
from deadletters.letters.services.bulk import BATCH_ROWS
from deadletters.letters.services.triage import save_values
from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.models.letters import DeadLetterQuerySet
from queues.core.sources import PERSPECTIVES
from queues.db import fetch_all, set_lock_timeout
from queues.models import DeadLetterSubscription, Perspective
from queues.perspectives import subscriptions
from queues.perspectives.missing import MissingSubscription, SubscriptionKind, find_missing_everywhere
from queues.perspectives.status import COUNT_CAP

LOCK_TIMEOUT_SECONDS = 10

_UNFINISHED = (RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD)
_LETTER_REASON = "The subscription was retired."
_EVENT_IDS_SQL = "SELECT deadletters_get_event_id(l) AS event_id FROM wh_dead_letters l WHERE dead_letter_id = ANY (%s)"


@transaction.atomic
def retire_subscription(*, key: str = "", type: str = "", user: Any, reason: str = "") -> int:  # noqa: A002
    """Retire a perspective, one event type of a perspective, or a dead-letter hook, after its code has been removed.

    The unfinished letters of the perspective, or of its retired event type, are given up.

    Args:
        key: The key of the perspective. Leave it empty to retire a hook.
        type: The event type of the perspective, or the message type of the hook. Leave it empty to retire a whole
            perspective.
        user: Needs the triage permission.
        reason: A comment for the audit log.

    Returns:
        The number of letters that were given up.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: Running code still has the subscription, it does not exist, or a lock was not granted within
            `LOCK_TIMEOUT_SECONDS`.
    """
    actor = authorize(user, permissions.TRIAGE, sources=get_affected_sources(key))
    set_lock_timeout(LOCK_TIMEOUT_SECONDS)
    try:
        perspective = Perspective.objects.select_for_update().filter(key=key).first()
        missing = get_missing(key, type)
        letter_ids: list[UUID] = []
        if perspective:
            letter_ids = _give_up_letters(perspective, missing, actor)
            # The perspective must forget that these events failed, so that it can apply them if its code returns.
            event_ids = [row.event_id for row in fetch_all(_EVENT_IDS_SQL, [letter_ids]) if row.event_id]
            subscriptions.retire(perspective, event_type=type, closed_event_ids=event_ids)
        else:
            DeadLetterSubscription.objects.filter(message_type=type).delete()
    except OperationalError as error:
        if not isinstance(error.__cause__, errors.LockNotAvailable | errors.DeadlockDetected):
            raise
        raise ValidationError(_("Another transaction is using the subscription. Try again."), code="busy") from error
    after = {"perspective": missing.name, "type": type, "letters": len(letter_ids)}
    log.record(actor=actor, action="retire_subscription", after=after, reason=reason)
    return len(letter_ids)


def get_affected_sources(key: str) -> list[str] | None:
    """Return the sources for which a user needs the permission to retire a subscription, or None for every source.

    `key` is the key of a perspective. An empty key stands for a hook, which is called for the letters of every source.
    """
    return [PERSPECTIVES] if key else None


def get_missing(key: str, message_type: str) -> MissingSubscription:
    """Return a subscription whose code has been removed, so that it can be retired.

    Args:
        key: The key of the perspective, or "" for a dead-letter hook.
        message_type: The subscribed type, or "" for a whole perspective.

    Raises:
        ValidationError: The subscription does not exist, or running code still has it.
    """
    for missing in find_missing_everywhere():
        if (missing.key, missing.type) == (key, message_type):
            return missing
    message = _("This subscription cannot be retired: running code still has it, or it no longer exists.")
    raise ValidationError(message, code="not_missing")


def describe_effects(missing: MissingSubscription) -> list[str]:
    """Return the sentences that a user reads before confirming a retirement."""
    if missing.kind is SubscriptionKind.HOOK:
        return [_("New dead letters of this type no longer call a hook. Calls that are already queued stay queued.")]
    count = _select_unfinished_letters(missing)[: COUNT_CAP + 1].count()
    number = f"{COUNT_CAP:,}+" if count > COUNT_CAP else f"{count:,}"
    letters = _("Its unresolved dead letters (%(count)s) are given up, and their streams unblocked.") % {
        "count": number
    }
    if missing.kind is SubscriptionKind.EVENT_TYPE:
        return [
            _("If the type was renamed, do not retire it. Declare that with rename_type() instead."),
            _("The perspective skips events of this type, including those already queued. The event store keeps them."),
            letters,
            _("If the perspective has applied such events, it will need a rebuild."),
        ]
    return [
        _(
            "If the perspective was renamed, do not retire it. Add this name to former_names instead, "
            "or its events will be applied twice."
        ),
        _("It receives no more events, and its queue is emptied. The event store and its read model are kept."),
        letters,
        _("If its code returns, it catches up, including the events of those letters, or asks for a rebuild."),
    ]


def _select_unfinished_letters(missing: MissingSubscription) -> DeadLetterQuerySet:
    return _select_letters(missing).filter(recovery_status__in=_UNFINISHED)


def _select_letters(missing: MissingSubscription) -> DeadLetterQuerySet:
    letters = DeadLetter.objects.filter(source_table=PERSPECTIVES, perspective_name=missing.key)
    return letters.filter(message_type=missing.type) if missing.type else letters


def _give_up_letters(perspective: Perspective, missing: MissingSubscription, actor: Actor) -> list[UUID]:
    """Give up the unfinished letters of a perspective or event type that is being retired, and return their IDs."""
    letter_ids = list(_select_unfinished_letters(missing).locked().values_list("pk", flat=True))
    # First take the letters' recoveries out of the queue, because no worker has the code to finish them.
    # `move_manually` does this by dead-lettering each recovery again.
    recoveries = perspective.queued_events.filter(dead_letter_id__in=_select_letters(missing).values("pk"))
    for work_id, failure_reason in recoveries.order_by("stream_id").values_list("pk", "failure_reason"):
        move_manually(PERSPECTIVES, [ManualMove(work_id, failure_reason, blocks_stream=False)], error=_LETTER_REASON)
    for batch in batched(letter_ids, BATCH_ROWS):
        letters = DeadLetter.objects.filter(pk__in=batch).only(*TRIAGE_COLUMNS)
        save_values(list(letters), ACTIONS["give_up"].get_values(), actor, _LETTER_REASON)
    return letter_ids
