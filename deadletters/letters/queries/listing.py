"""Turn a `LetterFilter` into querysets and pages.

Most filters are backed by an index and apply to every letter. The others (see `requires_scan`) are checked against the
newest letters only, and the page reports that its results are truncated.

A filter yields a list of disjoint querysets. There is usually one, but a group has one per fingerprint, so that
PostgreSQL can read each in index order instead of sorting the whole group.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import connection
from django.db.models import Q, QuerySet, UUIDField, Value
from django.db.models.functions import Coalesce, Left
from django.utils.translation import gettext as _

from deadletters.filters import SOURCES, STATUSES, Cursor, CursorPage, LetterFilter
from deadletters.letters import search
from deadletters.letters.queries import attributes, payload_search
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow, with_subjects
from deadletters.models import DeadLetter, DeadLetterSubject, GroupAlias, GroupFingerprint, RecoveryStatus
from deadletters.models.letters import EARLIEST_TIME, OWNER_PREFIX, TYPE_PREFIX
from queues.core.redaction import mask_subject

ORDER = ("-dead_lettered_at", "-dead_letter_id")
COUNT_CAP = 10_000

SCAN_LIMIT = 20_000
"""Number of letters checked against a filter that has no index."""
FILTERED_SCAN_LIMIT = 5_000
"""The scan limit when an indexed filter applies too. The rows are then scattered, so each costs more to read."""
ADJACENT_SCAN_LIMIT = 1_000
"""The scan limit, in each direction, for a letter's previous and next links."""
MAX_FINGERPRINTS = 50
"""Maximum number of fingerprints read for one group."""
MAX_CLOCK_SKEW = timedelta(minutes=1)
"""Letters dated further in the future than this are not reported as new."""

_MAX_UUID = UUID(int=2**128 - 1)


@dataclass(frozen=True, kw_only=True)
class LetterPage(CursorPage[LetterRow]):
    """A page of the letter list.

    Attributes:
        newest: The cursor to pass to `count_newer` when polling for new letters.
        querysets: The matching letters on all pages, for counting.
        is_indexing: True if this is a text search and some letters are not searchable yet.
    """

    newest: Cursor | None
    querysets: Sequence[QuerySet[DeadLetter]] = ()
    is_indexing: bool = False


def get_page(filters: LetterFilter, *, now: datetime) -> LetterPage:
    """Return one page of matching letters, newest first.

    Args:
        filters: The filter, including the cursor and page size.
        now: The reference time for relative dates such as "24h".
    """
    querysets, truncated = _scan(_apply_indexed_filters(filters, now), filters)
    letters = fetch(querysets, filters.after, filters.size + 1)
    rows = with_subjects(letters[: filters.size])

    # Using a future-dated letter as the newest would hide every arrival until that date.
    cursors = (get_cursor(row) for row in rows if row.letter.dead_lettered_at <= now + MAX_CLOCK_SKEW)
    return LetterPage(
        rows=rows,
        next=get_cursor(rows[-1]) if len(letters) > filters.size else None,
        newest=next(cursors, Cursor(at=now, id=_MAX_UUID)) if rows else None,
        truncated=truncated,
        scan_limit=get_scan_limit(filters),
        querysets=querysets,
        is_indexing=is_waiting_for_index(filters),
    )


def get_rows(filters: LetterFilter, limit: int, *, now: datetime) -> Sequence[LetterRow]:
    """Return up to `limit` matching rows after the filter's cursor, newest first."""
    return with_subjects(fetch(get_querysets(filters, now), filters.after, limit))


def get_cursor(row: LetterRow) -> Cursor:
    """Return the cursor that continues the list after this row."""
    return Cursor(at=row.letter.dead_lettered_at, id=row.letter.pk)


def get_querysets(filters: LetterFilter, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return the matching letters within the scan limit, as disjoint querysets."""
    querysets, _truncated = _scan(_apply_indexed_filters(filters, now), filters)
    return querysets


def select_for_action(
    filters: LetterFilter, *, now: datetime, include_recovered: bool = False
) -> Sequence[QuerySet[DeadLetter]]:
    """Return every matching letter, without a scan limit, as disjoint querysets.

    Recovered letters are included only with `include_recovered`, or if the filter asks for that status.

    Raises:
        ValidationError: The filter searches more payloads than can be scanned.
    """
    if filters.reads_payloads and is_scan_truncated(filters, now):
        message = _("Only the newest %(limit)s payloads can be searched. Narrow the filter.")
        raise ValidationError(message % {"limit": f"{payload_search.SCAN_LIMIT:,}"}, code="too_many_payloads")
    querysets = [_apply_scan_filters(letters, filters) for letters in _apply_indexed_filters(filters, now)]
    if filters.status or include_recovered:
        return querysets
    return [
        letters.exclude(recovery_status__in=[RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED])
        for letters in querysets
    ]


def get_adjacent_querysets(filters: LetterFilter, cursor: Cursor, *, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return querysets of the matching letters on either side of the cursor, each ordered nearest first."""
    limit = payload_search.SCAN_LIMIT if filters.reads_payloads else ADJACENT_SCAN_LIMIT
    directions = [(newer_than(cursor), ("dead_lettered_at", "dead_letter_id")), (older_than(cursor), ORDER)]
    querysets = []
    for letters in _apply_indexed_filters(filters, now):
        for condition, ordering in directions:
            side = letters.filter(condition)
            if requires_scan(filters):
                side = DeadLetter.objects.filter(pk__in=side.order_by(*ordering).values("pk")[:limit])
            querysets.append(_apply_scan_filters(side, filters).order_by(*ordering))
    return querysets


def count(filters: LetterFilter, cap: int, *, now: datetime) -> int:
    """Count the matching letters, stopping at `cap` + 1."""
    return count_capped(get_querysets(filters, now), cap, is_search=bool(filters.q))


def count_newer(filters: LetterFilter, cursor: Cursor | None, *, now: datetime) -> int:
    """Count the matching letters that are newer than the cursor, stopping at COUNT_CAP + 1."""
    condition = newer_than(cursor) & Q(dead_lettered_at__lte=now + MAX_CLOCK_SKEW)
    candidates = [letters.filter(condition) for letters in _apply_indexed_filters(filters, now)]
    querysets, _truncated = _scan(candidates, filters)
    return count_capped(querysets)


def count_capped(querysets: Sequence[QuerySet[DeadLetter]], cap: int = COUNT_CAP, *, is_search: bool = False) -> int:
    """Count the letters in disjoint querysets with one query, stopping at `cap` + 1."""
    # Ordering makes the planner use an index scan, which stops early. A bitmap scan would find every match first.
    # A text search is the exception: no index returns its matches in order.
    ordering = () if is_search else ORDER
    first, *others = (letters.order_by(*ordering).values("pk")[: cap + 1] for letters in querysets)
    return (first.union(*others, all=True)[: cap + 1] if others else first).count()


def get_summaries(dead_letter_ids: Iterable[UUID]) -> Mapping[UUID, DeadLetter]:
    """Return letters by id, with only their list columns loaded. Purged letters are omitted."""
    return DeadLetter.objects.only(*LIST_FIELDS, "stream_id").in_bulk(list(dead_letter_ids))


def get_subject_key(subject_type: str, subject_id: str) -> UUID:
    """Return the hash under which a subject is indexed and counted."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT deadletters_subject_key(%s, %s)", [subject_type, subject_id])
        return UUID(str(cursor.fetchone()[0]))


def requires_scan(filters: LetterFilter) -> bool:
    """Return True if the filter has a condition that no index supports."""
    if filters.reads_payloads:
        return True
    if filters.exact_id is not None:
        return False
    return bool(_get_unindexed_condition(filters) or (filters.q and not search.can_use_index(filters.q)))


def is_scan_truncated(filters: LetterFilter, now: datetime) -> bool:
    """Return True if the scan limit leaves some letters unchecked."""
    _querysets, truncated = _scan(_apply_indexed_filters(filters, now), filters)
    return truncated


def is_waiting_for_index(filters: LetterFilter) -> bool:
    """Return True if the filter is a text search and some letters are not searchable yet."""
    return bool(filters.q) and filters.exact_id is None and search.has_unindexed_letters()


def get_scan_limit(filters: LetterFilter) -> int:
    """Return the number of letters that are checked if the filter requires a scan."""
    if filters.reads_payloads:
        return payload_search.SCAN_LIMIT
    indexed = ("type", "reason", "status", "source", "again", "owner", "subject", "stream", "group", "fingerprint")
    return FILTERED_SCAN_LIMIT if any(getattr(filters, name) for name in indexed) else SCAN_LIMIT


def older_than(cursor: Cursor | None) -> Q:
    """Match the letters listed after the cursor, or all letters if it is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__lte=cursor.at) & (Q(dead_lettered_at__lt=cursor.at) | Q(pk__lt=cursor.id))


def newer_than(cursor: Cursor | None) -> Q:
    """Match the letters listed before the cursor, or all letters if it is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__gte=cursor.at) & (Q(dead_lettered_at__gt=cursor.at) | Q(pk__gt=cursor.id))


def _apply_indexed_filters(filters: LetterFilter, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    since, until = filters.times(now)
    lookups = {
        "recovery_status": STATUSES.get(filters.status),
        "source_table": filters.source_table,
        "failure_reason": filters.reason_number,
        "stream_id": filters.stream_id,
        "error_fingerprint": filters.fingerprint or None,
        "dead_lettered_at__gte": since or EARLIEST_TIME,
        "dead_lettered_at__lt": until,
    }
    letters: QuerySet[DeadLetter] = DeadLetter.objects.all()
    letters = letters.filter(**{lookup: value for lookup, value in lookups.items() if value is not None})
    if filters.is_other_source:
        letters = letters.exclude(source_table__in=list(SOURCES.values()))
    if filters.again:
        letters = letters.filter(occurrence_count__gt=1)
    if filters.type:
        letters = letters.alias(type_prefix=Left("message_type", TYPE_PREFIX)).filter(
            type_prefix=filters.type[:TYPE_PREFIX]
        )
        # Add the second condition only when needed: the planner treats the two as independent and underestimates.
        if len(filters.type) >= TYPE_PREFIX:
            letters = letters.filter(message_type=filters.type)
    if filters.owner and not filters.is_unassigned:
        letters = letters.alias(owner_prefix=Left("owner", OWNER_PREFIX)).filter(owner_prefix=filters.owner)
    if filters.subject_pair:
        subject_type, subject_id = filters.subject_pair
        # The key selects the index entry. Type and id rule out hash collisions.
        subjects = DeadLetterSubject.objects.filter(
            subject_key=get_subject_key(subject_type, subject_id), type=subject_type, id=subject_id
        )
        letters = letters.filter(pk__in=subjects.values("dead_letter_id"))
        if mask_subject(subject_type, subject_id) != subject_id:
            return [letters.none()]  # A match would confirm a guess at a masked value.
    if (uuid := filters.exact_id) is not None:
        letters = letters.filter(Q(pk=uuid) | Q(source_id=uuid) | Q(original_id=uuid) | Q(stream_id=uuid))
    elif search.can_use_index(filters.q):
        letters = search.filter_letters(letters, filters.q)
    if filters.group_id is None:
        return [letters]

    merged_into = GroupAlias.objects.filter(alias=filters.group_id).values("group")
    fingerprints = GroupFingerprint.objects.filter(group=Coalesce(merged_into, Value(filters.group_id, UUIDField())))
    return [
        letters.filter(error_fingerprint=row.fingerprint, error_fingerprint_version=row.version)
        for row in fingerprints.order_by("fingerprint", "version")[:MAX_FINGERPRINTS]
    ] or [letters.none()]


def _apply_scan_filters(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    candidates = letters
    if filters.payload:
        letters = letters.filter(pk__in=payload_search.find_ids(candidates, filters.payload))
    if filters.attribute:
        letters = letters.filter(pk__in=attributes.find_ids(candidates, filters.attribute))
    if filters.q and not search.can_use_index(filters.q):
        letters = search.filter_letters(letters, filters.q)
    return letters.filter(_get_unindexed_condition(filters))


def _get_unindexed_condition(filters: LetterFilter) -> Q:
    lookups = {
        "cause": filters.cause,
        "operator_disposition": filters.disposition_number,
        "generation": filters.generation,
        "destination": filters.destination,
        "perspective_name": filters.perspective,
    }
    condition = Q(**{lookup: value for lookup, value in lookups.items() if value not in ("", None)})
    if filters.is_unassigned:
        condition &= Q(owner=None) | Q(owner="")
    return condition


def _scan(
    candidates: Sequence[QuerySet[DeadLetter]], filters: LetterFilter
) -> tuple[Sequence[QuerySet[DeadLetter]], bool]:
    """Apply the unindexed filters to the newest candidates. Return the querysets and whether any was truncated."""
    limit = get_scan_limit(filters)
    querysets, truncated = [], False
    for letters in candidates:
        matches = _apply_scan_filters(letters, filters)
        if requires_scan(filters):
            # A range condition, unlike a LIMIT subquery, lets the index scan stop as soon as the page is full.
            first_skipped = letters.order_by(*ORDER).values_list("dead_lettered_at", "pk")[limit:].first()
            if first_skipped:
                matches = matches.filter(newer_than(Cursor(at=first_skipped[0], id=first_skipped[1])))
                truncated = True
        querysets.append(matches)
    return querysets, truncated


def fetch(
    querysets: Sequence[QuerySet[DeadLetter]], after: Cursor | None, limit: int, *fields: str
) -> Sequence[DeadLetter]:
    """Return the newest letters after a cursor, with the list's columns and `fields` loaded."""
    first, *others = (
        letters.filter(older_than(after)).order_by(*ORDER).only(*LIST_FIELDS, *fields)[:limit] for letters in querysets
    )
    return list(first.union(*others, all=True).order_by(*ORDER)[:limit] if others else first)
