"""Record the deliveries of Celery tasks whose worker crashed, or seemed to.

A crash is an `ImportedMessage` with the reason `WORKER_DIED`. Its `failed_at` is the time at which the delivery
started. A crash can turn out to be harmless: the worker may report that the delivery ended after all (an `Ending`), or
the task may succeed in a later delivery. A harmless crash creates no letter. If the letter already exists,
`evidence.py` closes it, provided that it has no other kind of failure.

Crashes and endings can arrive in either order, so both are stored in the delivery's `TaskDelivery` row.

Locks: those of `lock_imports`, then deliveries in key order, then letters in id order. A batch that has only endings
skips `lock_imports`.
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
"""The state of a delivery whose task returned after logging a warning or an error. Its crash still gets a letter."""

# Stores the state in which each delivery has ended ('' for a crash). Clearing `record` marks the delivery as no longer
# running. A delivery that already has a state is left unchanged, and is not returned.
_END_DELIVERIES_SQL = """
INSERT INTO deadletters_task_deliveries AS delivery (key, source, state)
SELECT key, %s, state FROM unnest(%s::uuid[], %s::text[]) AS reported (key, state) ORDER BY key
    ON CONFLICT (key) DO UPDATE SET record = NULL, reported_at = excluded.reported_at, state = excluded.state
 WHERE delivery.state = ''
RETURNING state, dead_letter_id
"""


def get_key(source: str, record_id: str | None) -> UUID:
    """Return the primary key of the `TaskDelivery` for a worker's record.

    The key includes the source, so that one source cannot refer to another source's deliveries.
    """
    return uuid5(NAMESPACE, json.dumps([source, record_id]))


def update_deliveries(source: str, batch: Batch) -> tuple[list[ImportedMessage], list[UUID]]:
    """Store a batch's crashes and endings in `TaskDelivery`, so that those deliveries no longer count as running.

    Save the batch's successes before calling this, because a crash is dropped if its task has succeeded since.

    Returns:
        Two lists:

        - The messages that the caller must still store. Crashes that need no new letter are left out.
        - The ids of the letters whose crash has been confirmed or disproved. Pass them to `evidence.settle`.
    """
    # An ending's `running_id` and a crash's `failure_id` are both the ID of the delivery's "task is running" record, so
    # the two get the same key.
    states = {get_key(source, ending.running_id): _get_state(ending) for ending in batch.endings}
    crashes = {get_key(source, message.failure_id): message for message in batch.messages if message.is_crash}
    if not (keys := sorted({*states, *crashes})):
        return list(batch.messages), []
    ended = fetch_all(_END_DELIVERIES_SQL, [source, uuid_array(keys), [states.get(key, "") for key in keys]])
    # These deliveries seemed to have crashed and got a letter, but their ending has now arrived.
    letter_ids = [row.dead_letter_id for row in ended if row.state and row.dead_letter_id]
    if not crashes:
        return list(batch.messages), letter_ids
    rows = list(TaskDelivery.objects.filter(key__in=crashes))
    letter_ids += _save_crashes(rows, crashes, is_inferred=batch.is_inferred)

    # A crash needs a new letter if its delivery has no letter yet, and either never ended or logged a problem.
    # `_find_unsettled` then leaves out the crashes whose task has succeeded since.
    unresolved_keys = [row.key for row in rows if row.state in ("", LOGGED_PROBLEM) and not row.dead_letter_id]
    new_crash_ids = _find_unsettled(source, [crashes[key] for key in unresolved_keys])
    messages = [message for message in batch.messages if not message.is_crash or message.failure_id in new_crash_ids]
    if tasks := [crash.type for crash in crashes.values() if crash.failure_id in new_crash_ids]:
        transaction.on_commit(lambda: count_crashes(source, tasks), robust=True)  # After the locks are released.
    return messages, letter_ids


def _get_state(ending: Ending) -> str:
    if ending.state == "SUCCESS" and ending.has_logged_problem:
        return LOGGED_PROBLEM
    return ending.state


def _save_crashes(
    deliveries: list[TaskDelivery], crashes: Mapping[UUID, ImportedMessage], *, is_inferred: bool
) -> list[UUID]:
    """Copy each crash's task ID and start time to its `TaskDelivery`.

    `is_inferred` is True if the crashes were only inferred from missing heartbeats, and False if a worker reported
    them.

    Returns:
        The ids of the letters whose crash was inferred earlier, and has now been confirmed by a worker's report.
    """
    letter_ids = []
    for delivery in deliveries:
        crash = crashes[delivery.key]
        delivery.source_id = get_source_id(crash.identity or "")
        delivery.started_at = crash.failed_at
        # `missed_checks` counts the checks that found the worker silent. It is above 0 while a crash is only inferred.
        if delivery.missed_checks and not is_inferred:
            delivery.missed_checks = 0
            if delivery.dead_letter_id:
                letter_ids.append(delivery.dead_letter_id)
    TaskDelivery.objects.bulk_update(deliveries, ["source_id", "started_at", "missed_checks"])
    return letter_ids


def _find_unsettled(source: str, crashes: list[ImportedMessage]) -> set[str | None]:
    """Return the `failure_id` of each crash whose task has not succeeded since the crashed delivery started.

    The crash of a recovery is always included, because the recovery needs an outcome.
    """
    keys = [
        (get_source_id(crash.identity or ""), compute_message_digest(crash.type, crash.destination, crash.body))
        for crash in crashes
    ]
    successes = find_successes(keys)
    # Only the crash of a recovery has a `token`.
    return {
        crash.failure_id
        for crash, key in zip(crashes, keys, strict=True)
        if crash.token or not successes[key].get(source, SuccessTimes()).settles_crash(crash.failed_at)
    }


def link_letters(source: str, letters: Iterable[tuple[ImportedMessage, UUID]]) -> None:
    """Save the letter's id on the `TaskDelivery` of each crash.

    `letters` has a (message, letter id) pair for each message that was just stored. Messages that are not crashes are
    ignored.
    """
    deliveries = [
        TaskDelivery(key=get_key(source, message.failure_id), dead_letter_id=letter_id)
        for message, letter_id in letters
        if message.is_crash
    ]
    TaskDelivery.objects.bulk_update(deliveries, ["dead_letter_id"])
