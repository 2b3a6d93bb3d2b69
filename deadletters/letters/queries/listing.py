"""Turn a `LetterFilter` into querysets of letters.

A filter consists of terms, such as `status:open`. Two kinds of term search the contents of letters:

- The *text search* is the term `q`. If `q` is a UUID, `filters.exact_id` has its value.
- The *payload search* is the terms `payload`, `attribute` and `searchable`. They make `filters.reads_payloads` true.

The table can be very large, so the terms are applied in three ways:

1. Terms that a database index supports apply to all letters (`apply_indexed_filters`). The letters that they select
   are the *candidates*.
2. Terms without an index need a *scan*: a page checks them only against the newest candidates (`scan`).
3. A payload search reads the candidates from newest to oldest, until a deadline (see `pages`).

A selection of letters is a list of disjoint querysets, usually just one. A filter on a failure group gives one queryset
for each of its error fingerprints. PostgreSQL can then read each in index order, instead of sorting the whole group.
"""

from collections.abc import Sequence
from datetime import datetime
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet, UUIDField, Value
from django.db.models.functions import Coalesce, Left

from deadletters.base.filters import SOURCES, STATUSES, Cursor, LetterFilter
from deadletters.base.filters.letters import NO_SUBJECT
from deadletters.common.failures.reasons import SOURCE_REASONS
from deadletters.conf import conf
from deadletters.letters.queries import payload_search, text_search
from deadletters.letters.queries.keyset import ORDER, SORT_KEY, find_cursor, newer_than, older_than
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    GroupAlias,
    GroupFingerprint,
    RecoveryItem,
    RecoveryStatus,
    RecoveryToken,
    Schedule,
)
from deadletters.models.letters import EARLIEST_TIME, OWN_STREAM_ID, OWNER_PREFIX, SCHEDULED_RUNS, TYPE_PREFIX
from deadletters.subjects.queries import select_links
from queues.core.sources import ALL_STREAMS
from queues.models import Perspective
from queues.read_cache import read_once

SEQUENTIAL_SCAN_LIMIT = 1_000
"""The number of letters of sequential perspectives that a stream filter checks. See `_match_streams`."""
COUNT_CAP = 10_000
"""Counting stops above this number, and pages then show "10,000+"."""
SEARCH_COUNT_CAP = 1_000
"""Replaces `COUNT_CAP` for a search, which has to read both the letter and its search entry for each match."""

SCAN_LIMIT = 20_000
"""Number of letters checked against a filter that has no index."""
FILTERED_SCAN_LIMIT = 5_000
"""The scan limit when an indexed filter applies too. The rows are then scattered, so each costs more to read."""
ADJACENT_SCAN_LIMIT = 1_000
"""The scan limit, in each direction, for a letter's previous and next links."""
MAX_FINGERPRINTS = 50
"""Maximum number of fingerprints read for one group."""


def get_querysets(filters: LetterFilter, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters that match a filter, as disjoint querysets.

    If a term has no database index, only the newest letters are checked. A payload search has no such limit.
    """
    candidates = apply_indexed_filters(filters, now)
    if filters.reads_payloads:
        return [apply_scan_filters(letters, filters) for letters in candidates]
    querysets, _truncated = scan(candidates, filters)
    return querysets


def select_matching(
    filters: LetterFilter, *, now: datetime, include_recovered: bool = False
) -> Sequence[QuerySet[DeadLetter]]:
    """Return all letters that match a filter, however old they are, as disjoint querysets.

    A search can miss letters (see `omissions`). Recovered and unconfirmed letters are left out by default. To
    include them, pass `include_recovered` or filter by their status.
    """
    candidates = apply_indexed_filters(filters, now, include_recovered=include_recovered)
    return [apply_scan_filters(letters, filters) for letters in candidates]


def select_newest(
    filters: LetterFilter, condition: Q, limit: int | None, *, now: datetime
) -> tuple[Sequence[QuerySet[DeadLetter]], bool]:
    """Select the newest letters that match both `filters` and `condition`.

    Returns:
        A tuple (disjoint querysets, whether `limit` has cut off older letters). Each queryset has at most `limit`
        letters. It can have fewer, because filters that no database index supports are applied after the cut. If
        `limit` is None, nothing is cut off.
    """
    candidates = [letters.filter(condition) for letters in apply_indexed_filters(filters, now)]
    end = find_cursor(candidates, offset=limit) if limit else None
    is_newer = newer_than(end)
    return [apply_scan_filters(letters.filter(is_newer), filters) for letters in candidates], end is not None


def get_adjacent_querysets(filters: LetterFilter, cursor: Cursor, *, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return querysets of the matching letters on either side of the cursor, each ordered nearest first."""
    directions = [(newer_than(cursor), SORT_KEY), (older_than(cursor), ORDER)]
    querysets = []
    for letters in apply_indexed_filters(filters, now):
        for condition, ordering in directions:
            side = letters.filter(condition)
            if requires_scan(filters):
                side = DeadLetter.objects.filter(pk__in=side.order_by(*ordering).values("pk")[:ADJACENT_SCAN_LIMIT])
            querysets.append(apply_scan_filters(side, filters).order_by(*ordering))
    return querysets


def count_capped(querysets: Sequence[QuerySet[DeadLetter]], cap: int = COUNT_CAP, *, is_search: bool = False) -> int:
    """Count the letters in disjoint querysets with one query, stopping at `cap` + 1."""
    # Ordering makes the planner use an index scan, which stops early. A bitmap scan would find every match first.
    # A text search is the exception: no index returns its matches in order.
    ordering = () if is_search else ORDER
    first, *others = (letters.order_by(*ordering).values("pk")[: cap + 1] for letters in querysets)
    if not others:
        return first.count()
    return first.union(*others, all=True)[: cap + 1].count()


def requires_scan(filters: LetterFilter) -> bool:
    """Return True if the filter has to be checked letter by letter, because no index supports one of its terms."""
    if filters.reads_payloads:
        return True
    if filters.exact_id is not None:  # An index finds the UUID, so the other terms need no scan limit.
        return False
    return bool(_get_scan_condition(filters) or (filters.q and not text_search.can_use_index(filters.q)))


def get_scan_limit(filters: LetterFilter) -> int:
    """Return the number of letters that are checked if the filter requires a scan."""
    indexed = ("type", "reason", "status", "source", "again", "owner", "subject", "stream", "group", "fingerprint")
    return FILTERED_SCAN_LIMIT if any(getattr(filters, name) for name in indexed) else SCAN_LIMIT


def _match_streams(stream_ids: Sequence[UUID]) -> Q:
    """Return a condition for the letters that belong to any of the streams, or for all letters if none is given.

    A sequential perspective processes the events of all streams in one order, so its letters have the placeholder
    `ALL_STREAMS` as their `stream_id`. Their real stream (`OWN_STREAM_ID`) has no index. Only the newest
    `SEQUENTIAL_SCAN_LIMIT` of these letters are therefore checked.
    """
    if not stream_ids:
        return Q()
    newest = DeadLetter.objects.filter(stream_id=ALL_STREAMS).newest_first()[:SEQUENTIAL_SCAN_LIMIT]
    letter_ids = [pk for pk, stream_id in newest.values_list("pk", OWN_STREAM_ID) if stream_id in stream_ids]
    return Q(stream_id__in=stream_ids) | Q(pk__in=letter_ids)


def _match_schedule(schedule_id: str) -> Q:
    """Return a condition for the letters of a beat entry, or for all letters if `schedule_id` is empty."""
    if not schedule_id:
        return Q()
    schedule = Schedule.objects.filter(pk=schedule_id).first()
    if schedule is None:
        return Q(pk__isnull=True)
    is_of_entry = Q(*(Q(runs__contains=pattern) for pattern in schedule.list_patterns()), _connector=Q.OR)
    return Q(text_search.is_among(DeadLetter.objects.alias(runs=SCHEDULED_RUNS).filter(is_of_entry).values("pk")))


def _match_logged_warning(run_id: UUID | None) -> Q:
    """Return a condition for the letters whose consumer logged a warning when the given run recovered them.

    A letter does not match if the consumer has confirmed a later recovery. Without `run_id`, all letters match.
    """
    if not run_id:
        return Q()
    # A run has one item for each of its letters. An item's token stores the warning that the consumer logged.
    items = RecoveryItem.objects.filter(run_id=run_id)
    tokens = RecoveryToken.objects.filter(item_id__in=items.values("pk"), logged_warning__isnull=False)
    later = RecoveryToken.objects.filter(
        dead_letter=OuterRef("dead_letter"), pk__gt=OuterRef("pk"), confirmed_at__isnull=False
    )
    return Q(pk__in=tokens.exclude(Exists(later)).values("dead_letter"))


def apply_indexed_filters(
    filters: LetterFilter, now: datetime, *, include_recovered: bool = True
) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters that match those terms of a filter that a database index supports, as disjoint querysets."""
    if filters.names_secret:
        # The filter searches for a value that pages mask. Match nothing, because a match would confirm a guess at a
        # secret. Avoid `none()`, because it has no SQL and so cannot be used as a subquery.
        return [DeadLetter.objects.filter(pk__isnull=True)]
    since, until = filters.times(now)
    lookups = {
        "recovery_status": STATUSES.get(filters.status),
        # A filter on the hold reason implies the status Held. `__exact` only keeps this key apart from the one above.
        "recovery_status__exact": RecoveryStatus.HELD if filters.hold else None,
        "source_table": filters.source_table,
        "failure_reason": filters.reason_number,  # This index also narrows a filter on `source_reason`.
        "source_reason": SOURCE_REASONS.get(filters.reason),
        "error_fingerprint": filters.fingerprint or None,
        # `EARLIEST_TIME` excludes no letter, but lets PostgreSQL use the partial index `wh_dead_letters_newest`.
        "dead_lettered_at__gte": since or EARLIEST_TIME,
        "dead_lettered_at__lt": until,
    }
    letters: QuerySet[DeadLetter] = DeadLetter.objects.filter(
        _match_streams(filters.stream_ids),
        _match_logged_warning(filters.logged_warning_run_id),
        _match_schedule(filters.schedule),
    )
    letters = letters.filter(**{lookup: value for lookup, value in lookups.items() if value is not None})
    if not (filters.status or include_recovered):
        # `REDELIVERED` is the status that pages show as Unconfirmed.
        letters = letters.exclude(recovery_status__in=[RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED])
    if filters.is_other_source:  # `source:other` selects every source that is not built in.
        letters = letters.exclude(source_table__in=list(SOURCES.values()))
    if filters.again:  # The letter has failed again after a recovery.
        letters = letters.filter(occurrence_count__gt=1)
    if filters.type:
        letters = letters.alias(type_prefix=Left("message_type", TYPE_PREFIX)).filter(
            type_prefix=filters.type[:TYPE_PREFIX]
        )
        # The index has only a prefix of the type, so a long type must also be compared in full. Omit that for a short
        # type: the planner would treat the two conditions as independent, and underestimate the number of rows.
        if len(filters.type) >= TYPE_PREFIX:
            letters = letters.filter(message_type=filters.type)
    if filters.owner and not filters.is_unassigned:  # `_get_scan_condition` handles unassigned letters.
        letters = letters.alias(owner_prefix=Left("owner", OWNER_PREFIX)).filter(owner_prefix=filters.owner)
    if filters.subject_pair:
        letters = letters.filter(pk__in=select_links(*filters.subject_pair).values("dead_letter_id"))
    letters = _apply_indexed_search(letters, filters)
    if filters.group_id is None:
        return [letters]
    return _split_by_fingerprint(letters, filters.group_id)


def _split_by_fingerprint(letters: QuerySet[DeadLetter], group_id: UUID) -> Sequence[QuerySet[DeadLetter]]:
    """Narrow `letters` to a group, as one queryset for each of its fingerprints. There is always at least one."""
    # If the group has been merged into another group, use that group's fingerprints.
    merged_into = GroupAlias.objects.filter(alias=group_id).values("group")
    fingerprints = GroupFingerprint.objects.filter(group=Coalesce(merged_into, Value(group_id, UUIDField())))
    querysets = [
        letters.filter(error_fingerprint=row.fingerprint, error_fingerprint_version=row.version)
        for row in fingerprints.order_by("-version", "fingerprint")[:MAX_FINGERPRINTS]
    ]
    return querysets or [letters.none()]


def _apply_indexed_search(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    """Filter `letters` by the search term `filters.q`, as an ID or as text. Ignore a term that no index supports."""
    if filters.exact_id and not get_search_text(filters):
        return letters.filter(_match_id(filters.exact_id))
    return text_search.filter_letters(letters, filters.q) if text_search.can_use_index(filters.q) else letters


def _match_id(uuid: UUID) -> Q:
    return Q(pk=uuid) | Q(source_id=uuid) | Q(original_id=uuid) | Q(stream_id=uuid)


@read_once
def _is_known_id(uuid: UUID) -> bool:
    return DeadLetter.objects.filter(_match_id(uuid)).exists()


def get_search_text(filters: LetterFilter) -> str:
    """Return the filter's search term, or "" if the term is the ID of an existing letter, message or stream.

    Such an ID is looked up directly instead of in the text. Otherwise, recovering a message by its ID would also send
    the letters that merely mention the ID.
    """
    uuid = filters.exact_id
    if uuid and _is_known_id(uuid):
        return ""
    return filters.q


def apply_scan_filters(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    """Apply the terms of a filter that no database index supports."""
    if filters.reads_payloads:
        letters = payload_search.filter_letters(letters, filters)
    if filters.q and not text_search.can_use_index(filters.q):
        letters = text_search.filter_letters(letters, filters.q)
    return letters.filter(_get_scan_condition(filters))


def get_search_seconds() -> float:
    """Return the time limit of a search. It leaves half of a page's timeout for the page's other work."""
    return conf().page_timeout_seconds / 2


def _get_scan_condition(filters: LetterFilter) -> Q:
    """Return the condition for a filter's simple terms that have no database index. It is empty if there are none."""
    if filters.names_secret:  # `apply_indexed_filters` already matches nothing.
        return Q()
    lookups = {
        "cause": filters.cause,
        "hold_reason": filters.hold,
        "operator_disposition": filters.disposition_number,
        "generation": filters.generation,
        "destination": filters.destination,
    }
    condition = Q(**{lookup: value for lookup, value in lookups.items() if value not in ("", None)})
    if filters.perspective:
        condition &= match_perspective(filters.perspective)
    if filters.is_unassigned:
        condition &= Q(owner=None) | Q(owner="")
    if filters.subject == NO_SUBJECT:
        condition &= Q(~Exists(DeadLetterSubject.objects.filter(dead_letter=OuterRef("pk"))))
    return condition


def match_perspective(name: str) -> Q:
    """Return a condition for the letters or queued events of a perspective, given its current or a former name."""
    # Rows store the perspective's `key`. `Perspective.names` lists the names that the perspective has had.
    keys = Perspective.objects.filter(names__contains=[name]).values("key")
    return Q(perspective_name=name) | Q(perspective_name__in=keys)


def scan(
    candidates: Sequence[QuerySet[DeadLetter]], filters: LetterFilter
) -> tuple[Sequence[QuerySet[DeadLetter]], bool]:
    """Apply the filter's terms that have no database index.

    If there are such terms, only the newest letters of each queryset are checked. `get_scan_limit` gives their number.

    Returns:
        The filtered querysets, and whether older letters were left unchecked.
    """
    limit = get_scan_limit(filters)
    querysets = []
    truncated = False
    for letters in candidates:
        matches = apply_scan_filters(letters, filters)
        if requires_scan(filters) and (first_skipped := find_cursor([letters], offset=limit)):
            # A range condition, unlike a LIMIT subquery, lets the index scan stop as soon as the page is full.
            matches = matches.filter(newer_than(first_skipped))
            truncated = True
        querysets.append(matches)
    return querysets, truncated
