"""Keep the letters of tasks that died with their workers true to what the workers report, in whichever order.

A death is a failure with the reason `WORKER_DIED`. Its `failed_at` is the start of the delivery. It is settled when
that delivery ends after all, or when the task succeeds after that start. A settled death makes no letter, and a letter
that has only settled deaths is closed.

Locks: those of `lock_imports` unless a batch has only endings, then deliveries in key order, then letters in id order.
"""

import json
from collections.abc import Collection, Iterable
from uuid import UUID, uuid5

from django.db import transaction
from django.db.models import Exists, F, Max, OuterRef, QuerySet
from django.db.models.functions import Now

from deadletters.audit import log
from deadletters.common.failures.reasons import DEATH_REASONS, SourceReason
from deadletters.common.failures.warnings import BROKER_HAS_TASK_WARNING, WORKER_DIED_WARNING
from deadletters.connectors.base import Batch, ImportedMessage
from deadletters.connectors.celery.task_counts import count_deaths
from deadletters.connectors.importing.matching import NAMESPACE, get_source_id
from deadletters.connectors.importing.warnings import SUCCESS_WARNING, add_warning, remove_warning
from deadletters.core import wakeups
from deadletters.models import DeadLetter, MessageSuccess, RecoveryOutcome, RecoveryStatus, TaskDelivery
from queues.db import fetch_all

MAX_EXAMINED = 1_000
"""The most deaths of one letter that are examined."""

_CLOSED_STATUSES = {
    "SUCCESS": RecoveryStatus.RECOVERED,
    "RETRY": RecoveryStatus.REDELIVERED,
    "REVOKED": RecoveryStatus.PERMANENTLY_FAILED,
    "IGNORED": RecoveryStatus.PERMANENTLY_FAILED,
}
"""By the state in which a delivery has ended. After a FAILURE, the letter stays open for the real error."""

_HAS_SUCCEEDED = Exists(
    MessageSuccess.objects.filter(
        connector=OuterRef("source"), source_id=OuterRef("source_id"), succeeded_at__gte=OuterRef("started_at")
    )
)


def get_key(source: str, record_id: str | None) -> UUID:
    """Return the key of a `TaskDelivery`. No source can name the delivery of another."""
    return uuid5(NAMESPACE, json.dumps([source, record_id]))


def update_deliveries(source: str, batch: Batch) -> tuple[list[ImportedMessage], list[UUID]]:
    """Record a batch's endings and deaths, and delete their running records. Save the batch's successes first.

    Returns:
        The batch's messages without the deaths that are settled or already stored, and the letters of the deliveries
        that have ended.
    """
    states = {get_key(source, ending.running_id): ending.state for ending in batch.endings}
    deaths = {get_key(source, message.failure_id): message for message in batch.messages if message.is_death}
    if not (keys := sorted({*states, *deaths})):
        return list(batch.messages), []
    TaskDelivery.objects.bulk_create(
        [TaskDelivery(key=key, source=source) for key in keys],
        update_conflicts=True,
        unique_fields=["key"],
        update_fields=["record", "reported_at"],
    )
    deliveries = TaskDelivery.objects.filter(key__in=keys)
    letter_ids = []
    for delivery in (rows := list(deliveries)):
        if delivery.key in states and not delivery.state:
            delivery.state = states[delivery.key]
            letter_ids += [delivery.dead_letter_id] if delivery.dead_letter_id else []
        if death := deaths.get(delivery.key):
            delivery.source_id, delivery.started_at = get_source_id(death.identity or ""), death.failed_at
    TaskDelivery.objects.bulk_update(rows, ["state", "source_id", "started_at"])

    unknown = deliveries.filter(key__in=list(deaths), state="", dead_letter_id=None).values_list("key", _HAS_SUCCEEDED)
    # A recovery needs an outcome of its own, whatever has become of other deliveries.
    new_ids = {deaths[key].failure_id for key, has_succeeded in unknown if deaths[key].token or not has_succeeded}
    messages = [message for message in batch.messages if not message.is_death or message.failure_id in new_ids]
    if tasks := [death.type for death in deaths.values() if death.failure_id in new_ids]:
        transaction.on_commit(lambda: count_deaths(source, tasks), robust=True)  # Without the import's locks.
    return messages, letter_ids


def link_letters(source: str, letters: Iterable[tuple[ImportedMessage, UUID]]) -> None:
    """Remember the letter of each death among messages that have just been stored."""
    deliveries = [
        TaskDelivery(key=get_key(source, message.failure_id), dead_letter_id=letter_id)
        for message, letter_id in letters
        if message.is_death
    ]
    TaskDelivery.objects.bulk_update(deliveries, ["dead_letter_id"])


def settle_letters(source: str, letter_ids: Collection[UUID]) -> None:
    """Close those of the letters that have only settled deaths, and correct the warnings of the others."""
    deliveries = TaskDelivery.objects.filter(source=source, dead_letter_id__in=letter_ids)
    letters = DeadLetter.objects.filter(pk__in=list(deliveries.values_list("dead_letter_id", flat=True)))
    for letter in letters.unrecovered().locked().only("recovery_status", "redelivered_at", "edited_version"):
        own = deliveries.filter(dead_letter_id=letter.pk)
        state = _get_final_state(own)
        if not state:
            continue
        remove_warning([letter.pk], BROKER_HAS_TASK_WARNING)
        is_closed = state in _CLOSED_STATUSES and _has_only_deaths(letter) and _close(letter, state)
        if state == "SUCCESS" and is_closed:
            remove_warning([letter.pk], WORKER_DIED_WARNING)
            remove_warning([letter.pk], SUCCESS_WARNING)
        elif state == "SUCCESS":
            add_warning([letter.pk], SUCCESS_WARNING)
        elif letters.filter(pk=letter.pk).exclude(source_reason__in=DEATH_REASONS).exists():
            remove_warning([letter.pk], WORKER_DIED_WARNING)  # No worker has died, and the real error is known.


def _get_final_state(deliveries: QuerySet[TaskDelivery]) -> str:
    """Return how the last of a letter's deliveries has ended, or "" if any of their deaths is not settled."""
    final_state = ""
    for state, has_succeeded in deliveries.order_by("-started_at").values_list("state", _HAS_SUCCEEDED)[:MAX_EXAMINED]:
        if has_succeeded or state == "SUCCESS":  # That settles the earlier deaths too.
            return final_state or "SUCCESS"
        if not state:
            return ""
        final_state = final_state or state
    return final_state


def _has_only_deaths(letter: DeadLetter) -> bool:
    """Return True if a letter awaits no recovery of a real failure or of an edit."""
    recovered = letter.occurrences.filter(outcome=RecoveryOutcome.RECOVERED).aggregate(last=Max("number", default=0))
    failures = letter.occurrences.filter(number__gt=recovered["last"]).exclude(source_reason=SourceReason.WORKER_DIED)
    return letter.edited_version is None and not failures.exists()


def _close(letter: DeadLetter, state: str) -> bool:
    """Close a locked letter. Return False if it has a recovery that may have left, whose outcome decides instead."""
    if letter.recovery_status == RecoveryStatus.PERMANENTLY_FAILED and state != "SUCCESS":
        return False
    if letter.recovery_status == RecoveryStatus.RECOVERING:
        fetch_all("SELECT deadletters_withdraw_unsent(ARRAY[%s::uuid], clock_timestamp())", [letter.pk])
        if letter.redelivered_at or fetch_all("SELECT 1 FROM deadletters_queued_message(%s)", [letter.pk]):
            return False
        wakeups.wake_dispatcher()
    status = _CLOSED_STATUSES[state]
    changed = DeadLetter.objects.filter(pk=letter.pk).exclude(recovery_status=status)
    if changed.update(
        recovery_status=status,
        recovered_at=Now() if status == RecoveryStatus.RECOVERED else None,
        redelivered_at=Now() if status == RecoveryStatus.REDELIVERED else F("redelivered_at"),
        next_recovery_at=None,
        row_version=F("row_version") + 1,
    ):
        log.record(
            actor=log.Actor(name="worker"), action="task_ended", dead_letter_id=letter.pk, after={"state": state}
        )
    return True
