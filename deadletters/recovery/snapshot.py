"""Take a run's snapshot, before anything is sent.

The scope describes the letters, by their ids, a filter or a build. Each selected letter gets one item, whose position
orders the sending. The item stores the letter's version (`cycle` and `row_version`), so that the run can skip a letter
that changes later. Start reading at `take_snapshot`. A policy's run has no fixed list, and uses `add_letters` instead.
"""

import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import DatabaseError, transaction
from django.db.models import Count, QuerySet
from django.db.models.functions import Coalesce, Now
from django.utils import timezone, translation

from deadletters.base.exceptions import error_message
from deadletters.base.filters.selection import BuildRetry, Letters, Matching, Scope, parse_scope
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.connectors import destinations
from deadletters.contents.payloads.secrets import load_letter_secrets
from deadletters.letters.queries.omissions import select_for_action
from deadletters.models import DeadLetter, Decision, ItemState, RecoveryRun, RecoveryStatus, RunKind, RunState
from deadletters.models.recovery import TRIED_POSITION
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery import store
from deadletters.recovery.queries.build_retries import build_retry_letters
from queues.db import execute, fetch_all, fetch_value

MAX_ITEMS = 1_000_000
TIMEOUT_SECONDS = 120
MAX_FINGERPRINTS = 100
"""A run without a group stores up to this many error fingerprints, so that the pages of its groups can find it."""
MAX_WARNINGS = 100

# Creates an item for each selected letter. `_insert_items` describes the result. The query has three steps:
#   letters   reads the letters, and decides which ones are skipped from the start.
#   numbered  gives them their positions. Tasks that are scheduled for later (they have an `eta`) come last.
#   inserted  writes the items.
#
# Three of the skip reasons need an explanation:
#   not_permitted   The letter's source is not in `run.sources`, which are the sources that the user may recover.
#   no_destination  An imported letter (one with an `origin`) has no queue to go to. Such a letter is skipped if the
#                   run names no destination either, or if the import has marked the letter as unrecoverable.
#   in_flight       A warning says that recovery must wait. This reason comes from the last branch of the CASE. That
#                   branch ignores the result 'has_warnings', because an operator can acknowledge ordinary warnings.
#
# `_insert_items` fills in the braces:
#   {selection}   A query for the letters' ids. The ORM compiles it with positional parameters, so the other parameters
#                 are positional too. Each %s has its name in a comment.
#   {recoveries}  A sort key: `_RECOVERIES_SQL` for a build retry, and 0 for any other run.
#   {status}      The enum `RecoveryStatus`.
#
# An item's id is a hash of the run id followed by the item's number, which keeps a run's index entries adjacent.
# "LATERAL (... LIMIT 1)" forces a lookup by key. With outdated statistics, a join may take quadratic time.
_INSERT_ITEMS_SQL = """
WITH letters AS MATERIALIZED (
    SELECT l.dead_letter_id, l.stream_id, l.cycle, l.row_version, l.error_fingerprint, l.error_fingerprint_version,
           l.queue_position, l.source_table, l.call_id, l.recoveries_total, l.recovery_status,
           -- An imported letter has no queue position, and failing again must not move it behind later ones.
           -- Among letters of the same time, the ids are in the order of the import.
           CASE WHEN l.origin IS NOT NULL THEN l.first_dead_lettered_at ELSE l.dead_lettered_at END AS dead_lettered_at,
           deadletters_get_eta(l.dead_letter_id, l.metadata, l.origin, l.envelope, now()) AS eta,
           CASE WHEN l.source_table <> ALL (/* sources */ %s::text[]) THEN 'not_permitted'
                WHEN l.recovery_status = {status.RECOVERING} THEN 'recovering'
                WHEN l.recovery_status = {status.RECOVERED} THEN 'recovered'
                WHEN l.recovery_status = {status.PERMANENTLY_FAILED} THEN 'given_up'
                WHEN l.recovery_status = {status.REDELIVERED} THEN 'redelivered'
                WHEN l.origin IS NOT NULL AND l.destination IS NULL
                     AND (/* destination */ %s = '' OR l.origin ? 'unrecoverable_reason') THEN 'no_destination'
                -- Skip a letter whose warning says to wait. That wait may end before the letter's turn, and the run
                -- would then send it although nobody has acknowledged its warnings.
                WHEN l.may_have_warnings
                    THEN nullif(deadletters_get_warning_restriction(l.dead_letter_id), 'has_warnings')
           END AS skip_reason
      FROM ({selection}) AS selected(id)
     CROSS JOIN LATERAL (
           SELECT d.*, deadletters_stream_position(d) AS queue_position,
                  deadletters_may_have_warnings(d) AS may_have_warnings,
                  deadletters_get_call_id(d, coalesce(nullif(/* destination */ %s, ''), d.destination)) AS call_id
             FROM wh_dead_letters d WHERE d.dead_letter_id = selected.id LIMIT 1) l
     LIMIT /* limit */ %s
), numbered AS (
    SELECT *, /* after */ %s + row_number() OVER (
           ORDER BY eta NULLS FIRST, recoveries, queue_position, dead_lettered_at, dead_letter_id) AS number
      FROM (SELECT *, {recoveries} AS recoveries FROM letters) counted
), inserted AS (
INSERT INTO deadletters_recovery_items (
       item_id, run_id, dead_letter_id, position, stream_id, cycle, row_version, fingerprint, fingerprint_version,
       call_id, delayed_until, state, ended_at, reason, reason_params)
SELECT (left(md5(run.id::text), 20) || lpad(to_hex(l.number), 12, '0'))::uuid, run.id, l.dead_letter_id, l.number,
       l.stream_id, l.cycle, l.row_version, l.error_fingerprint, l.error_fingerprint_version, l.call_id, l.eta,
       CASE WHEN l.skip_reason IS NULL THEN 'waiting' ELSE 'skipped' END,
       CASE WHEN l.skip_reason IS NOT NULL THEN now() END, coalesce(l.skip_reason, ''),
       CASE WHEN l.skip_reason IN ('recovering', 'recovered') THEN deadletters_recovered_by(l.dead_letter_id) END
  FROM numbered l CROSS JOIN (SELECT /* run */ %s::uuid AS id) run
 ORDER BY l.number
)
SELECT count(*) AS items, count(*) FILTER (WHERE skip_reason IS NULL) AS waiting,
       count(*) FILTER (WHERE skip_reason IS NULL AND recovery_status = {status.HELD}) AS held,
       array_agg(DISTINCT source_table) FILTER (WHERE skip_reason IS DISTINCT FROM 'not_permitted') AS sources
  FROM letters
"""

# A build retry first sends the letters that have had the fewest recoveries, so that letters which can never succeed do
# not use up its canaries after every deploy. Within a stream, the sort key is the running maximum, which keeps the
# stream in order. For example, letters with 0, 3 and 1 recoveries get the keys 0, 3 and 3.
_RECOVERIES_SQL = """
max(recoveries_total) OVER (
    PARTITION BY coalesce(stream_id, dead_letter_id) ORDER BY queue_position, dead_lettered_at, dead_letter_id)
"""

# Letters that were selected by id but have been deleted are reported as skipped.
_INSERT_MISSING_SQL = """
INSERT INTO deadletters_recovery_items (
       item_id, run_id, dead_letter_id, position, state, cycle, row_version, ended_at, reason)
SELECT gen_random_uuid(), %(run)s, selected.id, %(offset)s + row_number() OVER (ORDER BY selected.id), 'skipped', 0, 0,
       now(), 'gone'
  FROM (SELECT DISTINCT unnest(%(ids)s::uuid[]) AS id) selected
 WHERE NOT EXISTS (SELECT FROM deadletters_recovery_items i WHERE i.run_id = %(run)s AND i.dead_letter_id = selected.id)
"""

# In a policy's run, a failed item that waits again moves behind all untried items. Otherwise a few bad letters would be
# sent first each time, and would close the gate. The item moves by having `TRIED_POSITION` added to its position, once:
# 7 becomes 2**40 + 7. `position % TRIED_POSITION` gives back the original position.
#
# This query returns the highest original position in a run. To use the index on (state, position), it looks at each
# state separately, and takes two maxima. The first `bound` gives the last unmoved item, and the second gives the last
# moved item. Either can have the higher original position.
_LAST_POSITION_SQL = """
SELECT coalesce(max(last.position %% %(tried)s), 0)
  FROM unnest(%(states)s::text[]) AS s(state), unnest(ARRAY[%(tried)s, 2 * %(tried)s::bigint]) AS bound
 CROSS JOIN LATERAL (
       SELECT max(i.position) AS position FROM deadletters_recovery_items i
        WHERE i.run_id = %(run)s AND i.state = s.state AND i.position < bound) last
"""

# Makes the items of a policy's run wait again, with the current version of their letters. See `gate` for such runs.
# The parameter `counts` is a JSON object that maps each letter id to its remaining sends, and `tried` is
# `TRIED_POSITION`. Items in flight are left alone. "IS TRUE" hides two conditions from the planner, so that it looks
# up the items by their letter ids.
_WAIT_AGAIN_SQL = """
UPDATE deadletters_recovery_items i
   SET (cycle, row_version, call_id) = (
           SELECT l.cycle, l.row_version, deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l
            WHERE l.dead_letter_id = i.dead_letter_id),
       sends_left = (%(counts)s::jsonb ->> i.dead_letter_id::text)::integer,
       -- Move a failed item back, as described above. An item of a stream keeps its place in the stream's order.
       position = CASE WHEN i.sent_at IS NOT NULL AND i.stream_id IS NULL AND i.position < %(tried)s::bigint
                       THEN i.position + %(tried)s::bigint ELSE i.position END,
       state = 'waiting', reason = '', reason_params = NULL, deadline_at = NULL, delayed_until = NULL, ended_at = NULL
 WHERE i.dead_letter_id = ANY (%(letters)s::uuid[]) AND (i.run_id = %(run)s AND i.state <> 'sent') IS TRUE
"""

# Selects the waiting items whose letters have warnings. `blocking` has the warnings that an operator must acknowledge,
# which are all except those of the class 'notice'. It is NULL if there are none.
_WARNED_ITEMS_SQL = """
    SELECT i.item_id, i.dead_letter_id, w.warnings, w.blocking
      FROM deadletters_recovery_items i
     CROSS JOIN LATERAL (
           SELECT * FROM wh_dead_letters d
            WHERE d.dead_letter_id = i.dead_letter_id AND deadletters_may_have_warnings(d) LIMIT 1) l
     CROSS JOIN LATERAL (
           SELECT array_agg(DISTINCT text), array_agg(text) FILTER (WHERE warning_class <> 'notice')
             FROM deadletters_get_warnings(l.dead_letter_id)) AS w(warnings, blocking)
     WHERE i.run_id = %(run)s AND i.state = 'waiting'
       AND cardinality(w.warnings) > 0
"""

# Returns one row for each distinct warning, with an example letter. Blocking warnings come first, and then the most
# frequent. Every row repeats two totals: `distinct_warnings`, and the number of `letters` with a blocking warning.
_WARNINGS_SQL = f"""
WITH items AS MATERIALIZED ({_WARNED_ITEMS_SQL})
SELECT warning, min(dead_letter_id::text)::uuid AS letter_id,
       count(*) OVER () AS distinct_warnings, (SELECT count(blocking) FROM items) AS letters
  FROM items, unnest(warnings) AS warning GROUP BY 1
 ORDER BY bool_or(warning = ANY (blocking)) IS NOT TRUE, count(*) DESC, 1 LIMIT %(limit)s
"""  # noqa: S608 - built from constants

# Skips the items that have a blocking warning outside `allowed`.
# `a <@ b` is true if the array b contains every element of a.
_SKIP_WARNED_SQL = f"""
UPDATE deadletters_recovery_items SET state = 'skipped', reason = %(reason)s, ended_at = now()
 WHERE item_id = ANY (ARRAY(SELECT item_id FROM ({_WARNED_ITEMS_SQL}) w WHERE NOT w.blocking <@ %(allowed)s::text[]))
"""  # noqa: S608 - built from constants


class _Inserted(NamedTuple):
    """The result of `_INSERT_ITEMS_SQL`.

    Attributes:
        items: The number of items, including skipped ones.
        waiting, held: How many of them are waiting, and how many of those have a held letter.
        sources: Those of the letters' sources that the user may recover, or None if there are none.
    """

    items: int
    waiting: int
    held: int
    sources: list[str] | None


def take_snapshot(run: RecoveryRun) -> None:
    """Create the items of a locked run, in queue order, and mark the run as ready. Waits for no locks on letters.

    If the scope is invalid, empty, too large or too slow to query, the run ends with a stop reason instead.
    """
    with translation.override("en"):  # The error is stored, so it must not depend on the current user's language.
        try:
            with transaction.atomic(), statement_timeout(TIMEOUT_SECONDS):
                inserted = _insert_items(run, parse_scope(run.scope))
                _save_warnings(run.pk)
        except (ValidationError, ValueError) as error:
            _end(run, RunState.STOPPED, StopReason.INVALID_SCOPE, error=error_message(error))
            return
        except DatabaseError as error:
            if not is_timeout(error):
                raise
            _end(run, RunState.STOPPED, StopReason.SNAPSHOT_TIMEOUT, seconds=TIMEOUT_SECONDS)
            return

    if inserted.items > MAX_ITEMS:
        run.items.all().delete()
        _end(run, RunState.STOPPED, StopReason.TOO_MANY_LETTERS, limit=MAX_ITEMS)
    elif inserted.items == 0:
        _end(run, RunState.FINISHED, StopReason.NO_MATCHES)
    else:
        # A run without a group stores its letters' most common fingerprints. See `MAX_FINGERPRINTS`.
        counts = run.items.exclude(fingerprint=None).values("fingerprint").annotate(count=Count("*"))
        most_common = counts.order_by("-count", "fingerprint")[:MAX_FINGERPRINTS]
        fingerprints = [] if run.group_id else [row["fingerprint"] for row in most_common]
        skips_held = run.kind == RunKind.MANUAL and not run.selects_held_letters
        store.update_run(
            run.pk,
            state=RunState.READY,
            snapshot_at=Now(),
            snapshot_size=inserted.waiting - (inserted.held if skips_held else 0),
            fingerprints=fingerprints,
            sources=inserted.sources or run.sources,
        )


def add_letters(run: RecoveryRun, sends_left: Mapping[UUID, int]) -> None:
    """Add letters to a policy's run as waiting items. The caller must have locked the run and the letters.

    `sends_left` maps the id of each letter to the number of times that its policy may still send it. A letter that is
    already in the run reuses its item.
    """
    known_ids = set(run.items.filter(dead_letter_id__in=sends_left).values_list("dead_letter_id", flat=True))
    if new_ids := sends_left.keys() - known_ids:
        last = fetch_value(_LAST_POSITION_SQL, {"run": run.pk, "states": ItemState.values, "tried": TRIED_POSITION})
        count = _insert_items(run, Letters(ids=list(new_ids)), after=last).items
        store.update_run(run.pk, snapshot_at=Now(), snapshot_size=Coalesce("snapshot_size", 0) + count)
    counts = json.dumps({str(letter_id): count for letter_id, count in sends_left.items()})
    execute(_WAIT_AGAIN_SQL, {"run": run.pk, "letters": list(sends_left), "counts": counts, "tried": TRIED_POSITION})


def _end(run: RecoveryRun, state: RunState, reason: StopReason, **params: object) -> None:
    store.set_stop_reason(run.pk, reason, **params)
    store.end_run(run.pk, state)


def _insert_items(run: RecoveryRun, scope: Scope, after: int = 0) -> _Inserted:
    """Create an item for each letter in `scope`, with positions that start at `after` + 1.

    At most `MAX_ITEMS` + 1 letters are read, so that the caller can tell if there are too many.
    """
    querysets = get_querysets(scope)
    for queryset in querysets:
        # Update any destinations that a change to a connector's settings has made out of date.
        destinations.refresh(queryset, MAX_ITEMS)

    selects = []
    selection_params: list[object] = []
    for queryset in querysets:
        select, select_params = queryset.values("pk").order_by().query.sql_with_params()
        selects.append(f"({select})")
        selection_params.extend(select_params)
    recoveries = _RECOVERIES_SQL if run.is_build_retry else "0"
    sql = _INSERT_ITEMS_SQL.format(selection=" UNION ALL ".join(selects), recoveries=recoveries, status=RecoveryStatus)
    limit = MAX_ITEMS + 1
    params = [run.sources, run.destination, *selection_params, run.destination, limit, after, run.pk]
    inserted = _Inserted(*fetch_all(sql, params)[0])
    if isinstance(scope, Letters):
        missing = execute(
            _INSERT_MISSING_SQL, {"run": run.pk, "offset": after + inserted.items, "ids": list(scope.ids)}
        )
        return inserted._replace(items=inserted.items + missing)
    return inserted


def _save_warnings(run_id: UUID) -> None:
    """Store the distinct warnings of the run's letters on the run, with secrets masked, for the preview to show.

    At most `MAX_WARNINGS` are stored. The operator cannot acknowledge a warning that was left out, so the run skips the
    letters that need such an acknowledgement.
    """
    rows = fetch_all(_WARNINGS_SQL, {"run": run_id, "limit": MAX_WARNINGS})
    if not rows:
        return
    warned_count = rows[0].letters
    if rows[0].distinct_warnings > len(rows):
        shown_warnings = [row.warning for row in rows]
        warned_count -= skip_warned_items(run_id, ItemReason.TOO_MANY_WARNINGS, allowed=shown_warnings)
    secrets = load_letter_secrets({row.letter_id for row in rows})
    masked_warnings = [secrets[row.letter_id].hide(row.warning) for row in rows]
    distinct_warnings = list(dict.fromkeys(masked_warnings))
    RecoveryRun.objects.filter(pk=run_id).update(warnings=distinct_warnings, warned_count=warned_count)


def skip_warned_items(run_id: UUID, reason: ItemReason | Decision, allowed: Sequence[str] = ()) -> int:
    """Skip the waiting items of a locked run whose letters have warnings, and return their number.

    Warnings that are only notices, and those whose text is in `allowed`, do not cause a skip.
    """
    return execute(_SKIP_WARNED_SQL, {"run": run_id, "reason": str(reason), "allowed": list(allowed)})


def get_querysets(scope: Scope) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters of a scope, as disjoint querysets."""
    match scope:
        case Letters(ids=ids):
            return [DeadLetter.objects.filter(pk__in=ids)]
        case Matching(filters=filters):
            return select_for_action(filters, now=timezone.now())
        case BuildRetry(group_id=group_id, build=build, source=source):
            return [build_retry_letters(group_id, build, source)]
