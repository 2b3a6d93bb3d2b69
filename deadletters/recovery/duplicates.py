"""Send only the newest of a run's identical calls, and close the others once it has succeeded.

Identical calls have the same `RecoveryItem.call_id`. The older ones are skipped when the run starts, and their letters
stay open unless the newest succeeds. The caller of each function has locked the run.
"""

from collections import defaultdict
from enum import Enum, auto
from uuid import UUID

from deadletters.audit import log
from deadletters.base.timeouts import statement_timeout
from deadletters.contents.payloads.letters import PARAMETERS
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Decision, Disposition, ItemState, RecoveryRun, RecoveryStatus
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery import store
from deadletters.recovery.plan import Plan
from queues.db import execute, fetch_all

BATCH_SIZE = 1_000
LOCK_TIMEOUT_SECONDS = 2

_REJECTION_SQL = """
LATERAL deadletters_get_rejection(
        i.dead_letter_id, i.cycle, i.row_version, %(include_held)s, %(confirmed_at)s, 'manual', NULL, now()) r
"""

# Keeps the newest item of each call waiting, but prefers a letter that would not be rejected when it is sent.
_SKIP_OLDER_SQL = f"""
WITH ranked AS (
    SELECT i.item_id, row_number() OVER (
           PARTITION BY i.call_id
           ORDER BY r.rejection NULLS FIRST, l.first_dead_lettered_at DESC, i.position DESC) AS rank
      FROM deadletters_recovery_items i
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
     CROSS JOIN {_REJECTION_SQL}
     WHERE i.run_id = %(run)s AND i.state = 'waiting' AND i.call_id IS NOT NULL
)
UPDATE deadletters_recovery_items SET state = 'skipped', reason = 'duplicate', ended_at = now()
 WHERE item_id = ANY (ARRAY(SELECT item_id FROM ranked WHERE rank > 1)) AND (state = 'waiting') IS TRUE
"""  # noqa: S608 - built from constants

# A policy's run gains letters as it goes. A letter that has failed may be sent again, so it still replaces older ones.
_SKIP_OLDER_PERIODIC_SQL = f"""
WITH ranked AS (
    SELECT i.item_id, row_number() OVER (
           PARTITION BY i.call_id ORDER BY l.first_dead_lettered_at DESC, l.dead_letter_id DESC) AS rank,
           l.first_dead_lettered_at
           <= max(i.sent_at) FILTER (WHERE i.state = 'recovered') OVER (PARTITION BY i.call_id) AS has_run_since
      FROM deadletters_recovery_items i
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
     WHERE i.run_id = %s AND i.state <> 'skipped' AND i.call_id IS NOT NULL
       AND l.origin @> '{{"is_periodic": true}}'
       AND (i.state IN ('waiting', 'sent', 'recovered')
            OR l.recovery_status = {RecoveryStatus.PENDING} AND l.next_recovery_at IS NOT NULL)
)
UPDATE deadletters_recovery_items SET state = 'skipped', reason = 'duplicate', ended_at = now()
 WHERE item_id = ANY (ARRAY(SELECT item_id FROM ranked WHERE rank > 1 OR has_run_since)) AND (state = 'waiting') IS TRUE
"""  # noqa: S608 - built from constants

# Selects the skipped duplicates whose call has succeeded. A success only replaces letters that failed before its send.
_SUPERSEDED_SQL = """
SELECT item_id, dead_letter_id, newest::uuid
  FROM (SELECT item_id, dead_letter_id, state,
               max(dead_letter_id::text) FILTER (WHERE state = 'recovered') OVER call AS newest,
               max(coalesce(sent_at, ended_at)) FILTER (WHERE state = 'recovered') OVER call AS sent_at
          FROM deadletters_recovery_items
         WHERE run_id = %s AND call_id IS NOT NULL
           AND (state = 'recovered' OR state = 'skipped' AND reason = 'duplicate')
        WINDOW call AS (PARTITION BY call_id)) i
 WHERE state = 'skipped' AND newest IS NOT NULL AND NOT EXISTS (
       SELECT FROM wh_dead_letters l
        WHERE l.dead_letter_id = i.dead_letter_id AND l.first_dead_lettered_at > i.sent_at OFFSET 0)
 LIMIT %s
"""

_SET_REASON_SQL = f"""
UPDATE deadletters_recovery_items i
   SET reason = coalesce((
       SELECT CASE WHEN r.rejection = 'held' THEN 'held'
                   WHEN r.rejection IS NOT NULL THEN 'changed' ELSE 'duplicate_closed' END
         FROM {_REJECTION_SQL}), 'gone')
 WHERE i.item_id = ANY (%(items)s)
RETURNING i.dead_letter_id, i.reason
"""  # noqa: S608 - built from constants


class CloseResult(Enum):
    """The result of `close_older`."""

    NOTHING_TO_CLOSE = auto()
    BATCH_PROCESSED = auto()
    GROUP_LOCKED = auto()  # Nothing was closed, and the run has to try again.


def skip_older(run: RecoveryRun, plan: Plan) -> None:
    """Leave one item of each call waiting."""
    execute(_SKIP_OLDER_SQL, {"run": run.pk, "include_held": plan.include_held, "confirmed_at": run.confirmed_at})


def skip_older_periodic(run: RecoveryRun) -> None:
    """Skip the older of an automatic run's identical calls, but only for tasks that beat has sent."""
    execute(_SKIP_OLDER_PERIODIC_SQL, [run.pk])


def close_older(run: RecoveryRun) -> CloseResult:
    """Give up a batch of the letters whose call has succeeded, except those that are held or have changed."""
    has_duplicates = run.items.filter(state=ItemState.SKIPPED, reason=Decision.DUPLICATE).exists()
    rows = fetch_all(_SUPERSEDED_SQL, [run.pk, BATCH_SIZE]) if has_duplicates else []
    if not rows:
        return CloseResult.NOTHING_TO_CLOSE
    item_ids = [item_id for item_id, _, _ in rows]
    newest_ids = {letter_id: newest_id for _, letter_id, newest_id in rows}
    if not store.lock_groups(item_ids):
        return CloseResult.GROUP_LOCKED
    with statement_timeout(LOCK_TIMEOUT_SECONDS):
        list(DeadLetter.objects.filter(pk__in=newest_ids).locked().values_list("pk"))

    letters = DeadLetter.objects.filter(pk__in={*newest_ids, *newest_ids.values()})
    parameters = dict(letters.values_list("pk", PARAMETERS))
    differing_item_ids = {
        item_id
        for item_id, letter_id, newest_id in rows
        if not _have_same_names(parameters.get(letter_id, ""), parameters.get(newest_id, ""))
    }
    run.items.filter(pk__in=differing_item_ids).update(reason=ItemReason.DUPLICATE_DIFFERS)

    letters_by_newest_id: defaultdict[UUID, list[UUID]] = defaultdict(list)
    entries = []
    identical_item_ids = list(set(item_ids) - differing_item_ids)
    params = {"items": identical_item_ids, "include_held": False, "confirmed_at": run.confirmed_at}
    if run.is_build_retry:  # Its letters had no hold but that of their limit when it selected them.
        params |= {"include_held": True, "confirmed_at": run.created_at}
    for letter_id, reason in fetch_all(_SET_REASON_SQL, params):
        if reason == ItemReason.DUPLICATE_CLOSED:
            newest_id = newest_ids[letter_id]
            letters_by_newest_id[newest_id].append(letter_id)
            entries.append({"dead_letter_id": letter_id, "after": {"duplicate_of": str(newest_id)}})
    for newest_id, letter_ids in letters_by_newest_id.items():
        given_up = DeadLetter.objects.filter(pk__in=apply_event(letter_ids, Event.GIVE_UP))
        given_up.update(operator_disposition=Disposition.MARK_PERMANENTLY_FAILED, duplicate_of=newest_id)
    log.record_many(entries, actor=log.Actor(name=run.actor, id=run.actor_id), action="close_duplicate")
    return CloseResult.BATCH_PROCESSED


def _have_same_names(first: str, second: str) -> bool:
    """Return False if two releases named a position differently, so that equal arguments may be different calls."""
    first_names = first.partition(";")[0].split(", ")
    second_names = second.partition(";")[0].split(", ")
    pairs = zip(first_names, second_names, strict=False)
    return all(first_name == second_name for first_name, second_name in pairs if first_name and second_name)
