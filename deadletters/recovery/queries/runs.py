"""List recovery runs and their items, and count the items' outcomes.

A run selects the letters of its scope once, before it starts, and records that time as `snapshot_at`.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db.models import Count, Exists, F, OuterRef, Q
from django.utils import timezone, translation
from django.utils.translation import gettext as _

from deadletters.base.filters import Cursor, CursorPage, ItemCursor, ItemFilter, RunFilter
from deadletters.base.filters.selection import Matching, get_scope_fingerprint, parse_scope
from deadletters.base.source_permissions import describe_sources
from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.contents.payloads.page_errors import hide_in_letter_errors
from deadletters.groups.queries import lookup
from deadletters.letters.queries import listing
from deadletters.letters.queries.rows import get_summaries
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupAlias,
    GroupFingerprint,
    ItemState,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
)
from deadletters.models.letters import DeadLetterQuerySet
from deadletters.models.run_reasons import ItemReason, format_item_reason
from deadletters.recovery.plan import Plan
from queues.db import fetch_all

COUNT_CAP = 10_000
MAX_REASONS = 50
MAX_ERRORS = 10
ERROR_SAMPLE_SIZE = 1_000
MAX_GROUP_RUNS = 20
MAX_WAITING_RUNS = 3
ENDED_WAIT_AGE = timedelta(days=1)
"""How long `list_waiting_runs` still returns a run after it has ended."""
MAX_SCANNED_ITEMS = 2_000
"""In a run that covers several groups, only this many items are examined to count the letters of one group."""

FAILURES_FIRST = (
    ItemState.FAILED_AGAIN,
    ItemState.FAILED_DIFFERENTLY,
    ItemState.TIMED_OUT,
    ItemState.SENT,
    ItemState.SKIPPED,
    ItemState.REDELIVERED,
    ItemState.RECOVERED,
    ItemState.WAITING,
)

# Selects the newest runs that included letters of a group, each with its item counts by state as `counts_json`. There
# are two kinds of such runs:
# - A run that was created for the group. Its `group_id` is the ID of the group, or of a group that was merged into it.
#   All its items are counted.
# - A "mixed" run, which can cover several groups. It is found if its most frequent error fingerprints (`fingerprints`)
#   overlap those of the group (`wanted`). Only its first `MAX_SCANNED_ITEMS` items are read, and those with a wanted
#   fingerprint are counted.
# The `BETWEEN` lets the query read a run's first items from the primary key. This works because the ID of each item
# starts with a hash of the run's ID (see `recovery.snapshot`).
_GROUP_RUNS_SQL = """
WITH wanted (fingerprint) AS MATERIALIZED (
    SELECT DISTINCT fingerprint::text FROM deadletters_group_fingerprints
     WHERE group_id = %(group)s LIMIT %(fingerprints)s
), mixed_runs AS MATERIALIZED (
    SELECT run_id, created_at FROM deadletters_recovery_runs
     WHERE fingerprints && ARRAY(SELECT fingerprint FROM wanted) AND group_id IS DISTINCT FROM %(group)s
), newest AS (
    (SELECT run_id FROM deadletters_recovery_runs WHERE group_id = ANY (%(group_ids)s)
      ORDER BY created_at DESC LIMIT %(runs)s)
    UNION
    (SELECT run_id FROM mixed_runs ORDER BY created_at DESC LIMIT %(runs)s))
SELECT r.run_id, r.kind, r.state, r.scope, r.scope_label, r.plan, r.group_id, r.generation, r.actor, r.reason,
       r.created_at, r.starts_at, r.started_at, r.finished_at, r.snapshot_size, r.stop_reason, r.stop_params,
       r.destination, r.pause_reason, r.fingerprints,
       CASE WHEN r.group_id = ANY (%(group_ids)s) THEN
           (SELECT jsonb_object_agg(c.state, c.count)::text
              FROM (SELECT i.state, count(*) FROM deadletters_recovery_items i WHERE i.run_id = r.run_id GROUP BY 1) c)
       ELSE
           (SELECT jsonb_object_agg(c.state, c.count)::text
              FROM (SELECT scanned.state, count(*)
                      FROM (SELECT i.state, i.fingerprint FROM deadletters_recovery_items i
                             WHERE i.run_id = r.run_id
                               AND i.item_id BETWEEN (left(md5(r.run_id::text), 20) || repeat('0', 12))::uuid
                                                 AND (left(md5(r.run_id::text), 20) || repeat('f', 12))::uuid
                             ORDER BY i.item_id LIMIT %(items)s) scanned
                     WHERE scanned.fingerprint IN (SELECT fingerprint FROM wanted) GROUP BY 1) c)
       END AS counts_json
  FROM newest JOIN deadletters_recovery_runs r USING (run_id)
 ORDER BY r.created_at DESC LIMIT %(runs)s
"""

# Selects a page of a run's items, ordered by the rank that `list_items` gives their state, and then by position. The
# index on a run's items is ordered by state first, so the query reads one page for each state and merges those pages.
# The cursor (`after_rank`, `after_position`) is the last item of the previous page:
# - States with a lower rank than the cursor are skipped.
# - States with the same rank continue after the cursor's position.
# - States with a higher rank are read from their start (-1).
_ITEM_PAGE_SQL = """
SELECT i.*
  FROM unnest(%(states)s::text[], %(ranks)s::int[]) AS s(state, rank)
 CROSS JOIN LATERAL (
       SELECT * FROM deadletters_recovery_items
        WHERE run_id = %(run)s AND state = s.state
          AND position > CASE WHEN s.rank = %(after_rank)s THEN %(after_position)s ELSE -1 END
        ORDER BY position LIMIT %(limit)s) i
 WHERE s.rank >= %(after_rank)s
 ORDER BY s.rank, i.position LIMIT %(limit)s
"""


@dataclass(frozen=True, kw_only=True)
class RunRow:
    """A run to show in a list, with its item counts by state (`totals`) and its failure group, if it has one."""

    run: RecoveryRun
    totals: Mapping[str, int]
    group: FailureGroup | None = None


def list_runs(filters: RunFilter) -> CursorPage[RunRow]:
    """Return a page of runs, newest first.

    Counting the matching runs stops early, so a `total` of `COUNT_CAP` + 1 means "more than `COUNT_CAP`".
    """
    lookups = {name: getattr(filters, name) for name in ("state", "kind", "actor", "group_id", "generation")}
    matching = RecoveryRun.objects.filter(**{name: value for name, value in lookups.items() if value})
    queryset = matching.defer("patch").order_by("-created_at", "-run_id")
    if after := filters.after:
        # Keyset pagination. This filter is equivalent to `(created_at, run_id) < (after.at, after.id)`.
        queryset = queryset.filter(Q(created_at__lt=after.at) | Q(run_id__lt=after.id), created_at__lte=after.at)
    fetched = list(queryset[: filters.size + 1])  # The extra row shows whether there is a next page.
    runs = fetched[: filters.size]
    return CursorPage(
        rows=build_rows(runs),
        total=matching.values("pk")[: COUNT_CAP + 1].count(),
        next=Cursor(at=runs[-1].created_at, id=runs[-1].pk) if len(fetched) > filters.size else None,
    )


def build_rows(runs: Sequence[RecoveryRun]) -> list[RunRow]:
    """Return a `RunRow` for each run, with the run's item counts and its group."""
    totals = count_items_by_run([run.pk for run in runs])
    groups = get_groups(runs)
    return [RunRow(run=run, totals=totals[run.pk], group=groups.get(run.pk)) for run in runs]


def get_groups(runs: Sequence[RecoveryRun]) -> dict[UUID, FailureGroup | None]:
    """Return the group whose letters each run recovers, by run ID. It is None if they may belong to several groups."""
    fingerprints = {run.pk: _get_only_fingerprint(run) for run in runs if not run.group_id}
    by_fingerprint = lookup.get_groups_by_fingerprint(filter(None, fingerprints.values()))
    by_id = lookup.get_groups_by_id(run.group_id for run in runs if run.group_id)
    return {
        run.pk: by_id.get(run.group_id) if run.group_id else by_fingerprint.get(fingerprints[run.pk]) for run in runs
    }


def has_one_group(run: RecoveryRun) -> bool:
    """Return True if all the run's letters were in the same group."""
    return bool(run.group_id or _get_only_fingerprint(run))


def _get_only_fingerprint(run: RecoveryRun) -> str:
    """Return the error fingerprint that the run's filter names or that all its letters have, if there is one."""
    if fingerprint := get_scope_fingerprint(run.scope):
        return fingerprint
    return run.fingerprints[0] if len(run.fingerprints) == 1 else ""


def list_group_runs(group_id: UUID, all_ids: list[UUID] | None = None) -> Sequence[RunRow]:
    """Return the newest runs that included letters of a group. Each row's `totals` count only that group's letters.

    `all_ids` lists the ID of the group and the IDs of the groups that were merged into it. Pass it to save the queries
    that look them up.
    """
    limits = {"runs": MAX_GROUP_RUNS, "items": MAX_SCANNED_ITEMS, "fingerprints": lookup.MAX_FINGERPRINTS}
    params = {"group": group_id, "group_ids": all_ids or lookup.list_ids(lookup.get_group(group_id)), **limits}
    runs: Sequence[Any] = list(RecoveryRun.objects.raw(_GROUP_RUNS_SQL, params))
    zeros = dict.fromkeys(ItemState.values, 0)
    return [RunRow(run=run, totals=zeros | json.loads(run.counts_json or "{}")) for run in runs]


def list_waiting_runs(group_id: UUID, source: str | None, now: datetime) -> Sequence[RunRow]:
    """Return the newest automatic runs that recovery policies have started for a group, optionally for one source.

    These runs keep their letters waiting until a canary has succeeded.

    If there are unfinished runs, only those are returned. Otherwise the result has the runs that ended within the last
    `ENDED_WAIT_AGE`.
    """
    fingerprints = GroupFingerprint.objects.filter(group=group_id).values("fingerprint")[: lookup.MAX_FINGERPRINTS]
    # A run belongs to the group if it was created for the group, was created for a group that has been merged into it
    # (an alias), or has one of the group's error fingerprints.
    runs = RecoveryRun.objects.filter(
        Q(group_id=group_id)
        | Q(group_id__in=GroupAlias.objects.filter(group=group_id).values("alias"))
        | Q(fingerprints__overlap=fingerprints),
        Q(finished_at=None) | Q(finished_at__gt=now - ENDED_WAIT_AGE),
        has_gate=True,
    )
    if source:
        runs = runs.filter(sources__contains=[source])
    runs = runs.defer("fingerprints", "patch").order_by(F("finished_at").desc(nulls_first=True), "-created_at")
    newest = list(runs[:MAX_WAITING_RUNS])
    unfinished = [run for run in newest if not run.has_ended]
    shown_runs = unfinished or newest
    totals = count_items_by_run([run.pk for run in shown_runs]) if shown_runs else {}
    return [RunRow(run=run, totals=totals[run.pk]) for run in shown_runs]


def get_run(run_id: UUID) -> RecoveryRun:
    """Return a run, or raise `RecoveryRun.DoesNotExist`."""
    return RecoveryRun.objects.get(pk=run_id)


def get_plan(run: RecoveryRun) -> Plan | None:
    """Return a run's plan, or None if the stored plan is invalid, for example because another release wrote it."""
    try:
        return Plan.from_json(run.plan)
    except ValidationError:
        return None


def describe_scope(run: RecoveryRun) -> str:
    """Return a description of the letters that a run was created for, in the active language.

    The run stores an English description in `scope_label`. For other languages, it is rebuilt from `scope`.
    """
    if run.has_gate:  # The recovery policies started this run.
        return _("Automatic recovery in %(source)s") % {"source": describe_sources(run.sources or ())}
    language = translation.get_language() or "en"
    if language.startswith("en"):
        return run.scope_label
    try:
        return parse_scope(run.scope).describe()
    except ValidationError:
        return run.scope_label


def list_items(run_id: UUID, filters: ItemFilter, *, failures_first: bool = False) -> CursorPage[RecoveryItem]:
    """Return a page of a run's items, in the order in which the run sends them.

    With `failures_first`, the items are first sorted by state, in the order of `FAILURES_FIRST`.
    """
    ranks: dict[str, int] = {state: index if failures_first else 0 for index, state in enumerate(FAILURES_FIRST)}
    states = [filters.state] if filters.state else list(ranks)
    after = filters.after or ItemCursor(position=-1)
    params = {
        "run": run_id,
        "states": states,
        "ranks": [ranks[state] for state in states],
        "after_rank": after.rank,
        "after_position": after.position,
        "limit": filters.size + 1,
    }
    items: Sequence[Any] = list(RecoveryItem.objects.raw(_ITEM_PAGE_SQL, params))
    if len(items) <= filters.size:
        return CursorPage(rows=items)
    last = items[filters.size - 1]
    return CursorPage(rows=items[: filters.size], next=ItemCursor(position=last.position, rank=ranks[last.state]))


def get_retry_errors(letter_ids: Sequence[UUID]) -> dict[UUID, str]:
    """Return the masked error line of each letter whose recovery has failed and is being retried.

    The keys are letter IDs. The other letters in `letter_ids` are left out.
    """
    errors = hide_in_letter_errors(read_retry_errors(letter_ids).items())
    return {letter_id: mask_error_line(error) for (letter_id, _original), error in errors.items()}


def read_retry_errors(letter_ids: Sequence[UUID]) -> dict[UUID, str]:
    """Return the unmasked error, by letter ID, of each letter whose recovery has failed and is being retried."""
    sql = "SELECT id, p.error FROM unnest(%s::uuid[]) AS id, deadletters_get_progress(id, now()) p WHERE p.error <> ''"
    return dict(fetch_all(sql, [list(letter_ids)])) if letter_ids else {}


def select_recovering(run: RecoveryRun) -> DeadLetterQuerySet:
    """Return the letters that this run has sent and that are still recovering, including those that have timed out."""
    items = run.items.filter(state__in=[ItemState.SENT, ItemState.TIMED_OUT])
    # Another run may have sent the letter since. `current_item_id` is the item that is recovering it now.
    is_current = Exists(items.filter(dead_letter_id=OuterRef("pk"), pk=OuterRef("current_item_id")))
    return DeadLetter.objects.filter(is_current, recovery_status=RecoveryStatus.RECOVERING)


def has_queued_messages(run: RecoveryRun) -> bool:
    """Return True if a letter that the run has sent is still recovering, and has not been handed to a broker yet."""
    return select_recovering(run).filter(redelivered_at=None).exists()


def count_waiting(run_id: UUID) -> int:
    """Return the number of items that have not been sent yet."""
    return RecoveryItem.objects.filter(run=run_id, state=ItemState.WAITING).count()


def count_items(run_id: UUID) -> Mapping[str, int]:
    """Return the number of items in each state, including zeros."""
    return count_items_by_run([run_id])[run_id]


def count_items_by_run(run_ids: Sequence[UUID]) -> Mapping[UUID, Mapping[str, int]]:
    """Return the number of items in each state for each of the runs, including zeros. Makes one query."""
    counts = {run_id: dict.fromkeys(ItemState.values, 0) for run_id in run_ids}
    rows = RecoveryItem.objects.filter(run__in=run_ids).order_by().values_list("run_id", "state")
    for run_id, state, count in rows.annotate(count=Count("*")):
        counts[run_id][state] = count
    return counts


def count_reasons(run_id: UUID) -> Sequence[tuple[str, str, int]]:
    """Count a run's items by the reason for their state, such as the reason why they were skipped.

    Returns:
        Up to `MAX_REASONS` tuples of (item state, translated reason, count), most frequent first.
    """
    items = RecoveryItem.objects.filter(run=run_id).exclude(reason="")
    rows = items.values_list("state", "reason", "reason_params").annotate(count=Count("*"))
    return [
        (state, format_item_reason(code, params), count)
        for state, code, params, count in rows.order_by("-count", "state", "reason")[:MAX_REASONS]
    ]


def count_errors(run_id: UUID) -> Sequence[tuple[str, str, int]]:
    """Count the errors with which a run's letters have failed, in a sample of the last `ERROR_SAMPLE_SIZE` failures.

    Returns:
        Up to `MAX_ERRORS` tuples of (item state, masked error line, count), most frequent first.
    """
    items = (
        RecoveryItem.objects.filter(run=run_id).order_by("-position").values_list("dead_letter_id", "state", "position")
    )
    # One subquery per state, so that each reads the index in order.
    failed_again = items.filter(state=ItemState.FAILED_AGAIN)[:ERROR_SAMPLE_SIZE]
    # If the recovery was refused, or its failure was stored as another letter, the letter still has its error from
    # before the run. Such items are left out.
    keeps_old_error = Q(reason__in=[ItemReason.REFUSED, ItemReason.OTHER_LETTER])
    failed_differently = items.filter(~keeps_old_error, state=ItemState.FAILED_DIFFERENTLY)[:ERROR_SAMPLE_SIZE]
    sample = failed_again.union(failed_differently, all=True).order_by("-position")[:ERROR_SAMPLE_SIZE]
    states = {letter_id: state for letter_id, state, _position in sample}
    # A letter that no longer exists keeps the text "Deleted letter".
    line_by_letter: dict[UUID, str | None] = dict.fromkeys(states, translation.gettext("Deleted letter"))
    line_by_letter |= {pk: letter.error_line for pk, letter in get_summaries(states).items()}
    errors = sorted((states[pk], line) for pk, line in line_by_letter.items() if line is not None)
    return [(state, line, count) for (state, line), count in Counter(errors).most_common(MAX_ERRORS)]


def count_new_matches(run: RecoveryRun) -> int:
    """Count the letters that match a run's filter, but failed after the run had selected its letters.

    Counting stops at `COUNT_CAP` + 1. The result is 0 for a run that was not created from a filter. It is also 0 for a
    run that the recovery policies started, because that run adds new letters by itself.
    """
    try:
        scope = parse_scope(run.scope)
    except ValidationError:
        return 0
    if not isinstance(scope, Matching) or run.snapshot_at is None or run.has_gate:
        return 0
    is_in_run = Exists(run.items.filter(dead_letter_id=OuterRef("pk")))
    count = 0
    for queryset in listing.select_matching(scope.filters, now=timezone.now()):
        newer = queryset.filter(~is_in_run, dead_lettered_at__gt=run.snapshot_at).values("pk")
        count += newer[: COUNT_CAP + 1 - count].count()
    return count
