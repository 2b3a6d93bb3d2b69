"""Record the deliveries of tasks that died with their workers, or seemed to.

A crash is a failure with the reason `WORKER_DIED`. Its `failed_at` is the start of the delivery. It is settled when
that delivery ends after all, or when the task succeeds after that start. A settled crash makes no letter, and
`evidence` closes a letter that has only settled crashes.

Locks: those of `lock_imports` unless a batch has only endings, then deliveries in key order, then letters in id order.
"""

import json
from collections.abc import Iterable, Mapping
from uuid import UUID, uuid5

from django.db import transaction

from deadletters.common.digests import compute_message_digest
from deadletters.connectors.base import Batch, Ending, ImportedMessage
from deadletters.connectors.celery.task_counts import count_crashes
from deadletters.connectors.importing.matching import NAMESPACE, get_source_id
from deadletters.connectors.importing.successes import SuccessTimes, find_successes
from deadletters.models import TaskDelivery
from queues.db import fetch_all, uuid_array

LOGGED_PROBLEM = "LOGGED_PROBLEM"
"""The state of a delivery that logged a warning or an error, and returned. It does not settle a crash."""

# A delivery keeps the first state in which it has ended. It then has no running record.
_END_DELIVERIES_SQL = """
INSERT INTO deadletters_task_deliveries AS delivery (key, source, state)
SELECT key, %s, state FROM unnest(%s::uuid[], %s::text[]) AS reported (key, state) ORDER BY key
    ON CONFLICT (key) DO UPDATE SET record = NULL, reported_at = excluded.reported_at, state = excluded.state
 WHERE delivery.state = ''
RETURNING state, dead_letter_id
"""


def get_key(source: str, record_id: str | None) -> UUID:
    """Return the key of a `TaskDelivery`. No source can name the delivery of another."""
    return uuid5(NAMESPACE, json.dumps([source, record_id]))


def update_deliveries(source: str, batch: Batch) -> tuple[list[ImportedMessage], list[UUID]]:
    """Record a batch's endings and crashes, and delete their running records. Save the batch's successes first.

    Returns:
        The batch's messages without the crashes that are settled or already stored, and the letters of the deliveries
        that have ended, or whose crash is now certain.
    """
    states = {get_key(source, ending.running_id): _get_state(ending) for ending in batch.endings}
    crashes = {get_key(source, message.failure_id): message for message in batch.messages if message.is_crash}
    if not (keys := sorted({*states, *crashes})):
        return list(batch.messages), []
    ended = fetch_all(_END_DELIVERIES_SQL, [source, uuid_array(keys), [states.get(key, "") for key in keys]])
    letter_ids = [row.dead_letter_id for row in ended if row.state and row.dead_letter_id]
    if not crashes:
        return list(batch.messages), letter_ids
    rows = list(TaskDelivery.objects.filter(key__in=crashes))
    letter_ids += _save_crashes(rows, crashes, is_inferred=batch.is_inferred)

    unresolved_keys = [row.key for row in rows if row.state in ("", LOGGED_PROBLEM) and not row.dead_letter_id]
    new_crash_ids = _find_unsettled(source, [crashes[key] for key in unresolved_keys])
    messages = [message for message in batch.messages if not message.is_crash or message.failure_id in new_crash_ids]
    if tasks := [crash.type for crash in crashes.values() if crash.failure_id in new_crash_ids]:
        transaction.on_commit(lambda: count_crashes(source, tasks), robust=True)  # Without the import's locks.
    return messages, letter_ids


def _get_state(ending: Ending) -> str:
    if ending.state == "SUCCESS" and ending.has_logged_problem:
        return LOGGED_PROBLEM
    return ending.state


def _save_crashes(
    deliveries: list[TaskDelivery], crashes: Mapping[UUID, ImportedMessage], *, is_inferred: bool
) -> list[UUID]:
    """Save on each delivery the crash that has its `key`. Return the letters whose crash has become certain."""
    letter_ids = []
    for delivery in deliveries:
        crash = crashes[delivery.key]
        delivery.source_id = get_source_id(crash.identity or "")
        delivery.started_at = crash.failed_at
        if delivery.missed_checks and not is_inferred:
            delivery.missed_checks = 0
            if delivery.dead_letter_id:
                letter_ids.append(delivery.dead_letter_id)
    TaskDelivery.objects.bulk_update(deliveries, ["source_id", "started_at", "missed_checks"])
    return letter_ids


def _find_unsettled(source: str, crashes: list[ImportedMessage]) -> set[str | None]:
    """Return the record IDs of the crashes that no success has settled."""
    keys = [
        (get_source_id(crash.identity or ""), compute_message_digest(crash.type, crash.destination, crash.body))
        for crash in crashes
    ]
    successes = find_successes(keys)
    # A recovery needs an outcome of its own, whatever has become of other deliveries.
    return {
        crash.failure_id
        for crash, key in zip(crashes, keys, strict=True)
        if crash.token or not successes[key].get(source, SuccessTimes()).settles_crash(crash.failed_at)
    }


def link_letters(source: str, letters: Iterable[tuple[ImportedMessage, UUID]]) -> None:
    """Remember the letter of each crash among messages that have just been stored."""
    deliveries = [
        TaskDelivery(key=get_key(source, message.failure_id), dead_letter_id=letter_id)
        for message, letter_id in letters
        if message.is_crash
    ]
    TaskDelivery.objects.bulk_update(deliveries, ["dead_letter_id"])
