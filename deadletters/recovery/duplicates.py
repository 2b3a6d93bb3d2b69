"""Send only the newest of a run's identical calls, and close the older letters once the newest has succeeded.

Letters are identical calls if they would run the same task with the same arguments. Their items then have the same
`call_id`. There are two phases:

1. Before sending, `skip_older` or `skip_older_periodic` marks the older items as skipped. Their letters stay open.
2. When the newest has been recovered, `close_older` gives up the older letters as its duplicates.

The runs of a `queues.send` schedule are an exception. Their handler gets each message's `sent_at`, so it may bill
another day in each run. An automatic run therefore holds the older letters, unless the handler has `coalesce=True`.

The caller of each function must have locked the run.

In the SQL, `i` is an item and `l` is its letter. Two kinds of planner hint do not change the results:

- `OFFSET 0` and `LATERAL (... LIMIT 1)` make PostgreSQL look up each letter by its key, instead of using a join.
- `(...) IS TRUE` keeps PostgreSQL from choosing an index for that condition.
"""

from collections import defaultdict
from collections.abc import Mapping
from enum import Enum, auto
from uuid import UUID

from deadletters.audit import log
from deadletters.base.timeouts import statement_timeout
from deadletters.contents.payloads.letters import PARAMETERS
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Decision, Disposition, HoldReason, ItemState, RecoveryRun, RecoveryStatus
from deadletters.models.letters import PERIODIC_SQL
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery import store
from deadletters.recovery.plan import Plan
from queues.db import execute, fetch_all

BATCH_SIZE = 1_000
LOCK_TIMEOUT_SECONDS = 2

# The letter `l` is a run of a schedule, and no other run is known to do its work.
_HAS_OWN_WORK_SQL = "(l.metadata ? 'is_periodic' AND (l.source_row ? 'is_coalescing') IS NOT TRUE) IS TRUE"

# Checks whether the letter of item `i` may be sent. `r.rejection` is NULL if so, and otherwise a reason such as 'held'
# or 'changed'. `r` has no row if the letter has been deleted. `deadletters_get_rejection` explains the arguments.
_REJECTION_SQL = """
LATERAL deadletters_get_rejection(
        p_letter => i.dead_letter_id, p_cycle => i.cycle, p_row_version => i.row_version, p_kind => 'manual',
        p_include_held => %(include_held)s, p_confirmed_at => %(confirmed_at)s, p_run => NULL, p_now => now()) r
"""

# Keeps one waiting item of each call, and skips the others. It keeps the newest item whose letter may be sent. If none
# of the letters may be sent, it keeps the newest item anyway.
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

# Skips a waiting item of a periodic task in either of these cases:
# - `rank > 1`: the run has a newer letter of the same call.
# - `has_run_since`: the item's letter failed, and after that the run sent an identical call, which succeeded and
#   has done its work.
#
# `ranked` has only the letters that have succeeded or still can. Either the item is waiting, in flight or recovered, or
# the letter is open (`PENDING`) and scheduled for another recovery.
_SKIP_OLDER_PERIODIC_SQL = f"""
WITH ranked AS (
    SELECT i.item_id, row_number() OVER (
           PARTITION BY i.call_id ORDER BY l.first_dead_lettered_at DESC, l.dead_letter_id DESC) AS rank,
           l.first_dead_lettered_at
           <= max(i.sent_at) FILTER (WHERE i.state = 'recovered') OVER (PARTITION BY i.call_id)
           AND NOT {_HAS_OWN_WORK_SQL} AS has_run_since
      FROM deadletters_recovery_items i
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
     WHERE i.run_id = %s AND i.state <> 'skipped' AND i.call_id IS NOT NULL
       AND {PERIODIC_SQL}
       AND (i.state IN ('waiting', 'sent', 'recovered')
            OR l.recovery_status = {RecoveryStatus.PENDING} AND l.next_recovery_at IS NOT NULL)
)
UPDATE deadletters_recovery_items SET state = 'skipped', reason = 'duplicate', ended_at = now()
 WHERE item_id = ANY (ARRAY(SELECT item_id FROM ranked WHERE rank > 1 OR has_run_since)) AND (state = 'waiting') IS TRUE
"""  # noqa: S608 - built from constants

# Selects the skipped duplicates whose call has been recovered. `newest` is the id of the recovered letter. A duplicate
# is left out if it first failed after that letter was sent, because the success does not cover the later failure.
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

# Sets the final reason of each skipped duplicate: 'duplicate_closed' if its letter may be given up, 'older_run' if it
# must be held instead, and otherwise 'held', 'changed' or 'gone' (deleted).
_SET_REASON_SQL = f"""
UPDATE deadletters_recovery_items i
   SET reason = coalesce((
       SELECT CASE WHEN r.rejection = 'held' THEN 'held'
                   WHEN r.rejection IS NOT NULL THEN 'changed'
                   WHEN %(is_automatic)s AND (SELECT {_HAS_OWN_WORK_SQL} FROM wh_dead_letters l
                                               WHERE l.dead_letter_id = i.dead_letter_id) THEN 'older_run'
                   ELSE 'duplicate_closed' END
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
    """Skip the older items among the run's identical calls, so that only one item of each call is sent."""
    execute(_SKIP_OLDER_SQL, {"run": run.pk, "include_held": plan.include_held, "confirmed_at": run.confirmed_at})


def skip_older_periodic(run: RecoveryRun) -> None:
    """Skip the older items among the run's identical calls, but only for periodic tasks, which Celery beat sends."""
    execute(_SKIP_OLDER_PERIODIC_SQL, [run.pk])


def close_older(run: RecoveryRun) -> CloseResult:
    """Give up or hold a batch of the letters that the run has skipped as duplicates of a call that is now recovered.

    A letter is left unchanged in these cases, and its item's `reason` says why:

    - The letter is held. A build retry, however, also gives up held letters.
    - The letter has changed since the run selected it.
    - The task's parameter names differ between this letter and the recovered one, so the calls may not be the same.
    """
    # A skipped item has the reason `DUPLICATE` until this function gives it a final reason.
    has_duplicates = run.items.filter(state=ItemState.SKIPPED, reason=Decision.DUPLICATE).exists()
    rows = fetch_all(_SUPERSEDED_SQL, [run.pk, BATCH_SIZE]) if has_duplicates else []
    if not rows:
        return CloseResult.NOTHING_TO_CLOSE
    item_ids = [item_id for item_id, _, _ in rows]
    newest_ids = {letter_id: newest_id for _, letter_id, newest_id in rows}
    if not store.lock_groups(item_ids):  # The lock keeps an operator from holding a group during this transaction.
        return CloseResult.GROUP_LOCKED
    with statement_timeout(LOCK_TIMEOUT_SECONDS):
        # Lock the older letters, whose ids are the keys of `newest_ids`.
        list(DeadLetter.objects.filter(pk__in=newest_ids).locked().values_list("pk"))

    # Leave open the letters whose parameter names differ from those of the recovered letter.
    letters = DeadLetter.objects.filter(pk__in={*newest_ids, *newest_ids.values()})
    parameters = dict(letters.values_list("pk", PARAMETERS))
    differing_item_ids = {
        item_id
        for item_id, letter_id, newest_id in rows
        if not _have_same_names(parameters.get(letter_id, ""), parameters.get(newest_id, ""))
    }
    run.items.filter(pk__in=differing_item_ids).update(reason=ItemReason.DUPLICATE_DIFFERS)

    _give_up_or_hold(run, list(set(item_ids) - differing_item_ids), newest_ids)
    return CloseResult.BATCH_PROCESSED


def _give_up_or_hold(run: RecoveryRun, item_ids: list[UUID], newest_ids: Mapping[UUID, UUID]) -> None:
    """Give up or hold the locked letters of skipped items, unless they are already held or have changed.

    `newest_ids` maps the ID of each letter to that of the recovered letter of the same call.
    """
    letters_by_newest_id: defaultdict[UUID, list[UUID]] = defaultdict(list)
    entries = []
    older_run_ids = []
    params = {
        "items": item_ids,
        "is_automatic": run.is_automatic,
        "include_held": False,
        "confirmed_at": run.confirmed_at,
    }
    # A build retry also sends letters that are held for having reached their policy's limit, so it gives up held
    # duplicates too. A letter stays held if its group was held after the run was created.
    if run.is_build_retry:
        params |= {"include_held": True, "confirmed_at": run.created_at}
    for letter_id, reason in fetch_all(_SET_REASON_SQL, params):
        if reason == ItemReason.DUPLICATE_CLOSED:
            newest_id = newest_ids[letter_id]
            letters_by_newest_id[newest_id].append(letter_id)
            entries.append({"dead_letter_id": letter_id, "after": {"duplicate_of": str(newest_id)}})
        elif reason == ItemReason.OLDER_RUN:
            older_run_ids.append(letter_id)
    for newest_id, letter_ids in letters_by_newest_id.items():
        given_up = DeadLetter.objects.filter(pk__in=apply_event(letter_ids, Event.GIVE_UP))
        given_up.update(operator_disposition=Disposition.MARK_PERMANENTLY_FAILED, duplicate_of=newest_id)
    actor = log.Actor(name=run.actor, id=run.actor_id)
    log.record_many(entries, actor=actor, action="close_duplicate")
    held_ids = apply_event(older_run_ids, Event.HOLD, HoldReason.OLDER_RUN)
    log.record_many([{"dead_letter_id": letter_id} for letter_id in held_ids], actor=actor, action="hold_older_run")


def _have_same_names(first: str, second: str) -> bool:
    """Return True if two letters give their positional arguments the same parameter names.

    If a deploy has renamed or reordered the parameters, equal arguments may no longer mean the same call.

    `first` and `second` are stored parameter names, such as "user, order_id". A position is compared only where both
    have a name. The text after ";" describes linked tasks, and is ignored.
    """
    first_names = first.partition(";")[0].split(", ")
    second_names = second.partition(";")[0].split(", ")
    pairs = zip(first_names, second_names, strict=False)
    return all(first_name == second_name for first_name, second_name in pairs if first_name and second_name)
