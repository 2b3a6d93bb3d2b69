"""Turn a `LetterFilter` into querysets and pages.

Most filters are backed by an index and apply to every letter. A payload search reads every letter that the other terms
select, until a deadline. The remaining filters (see `requires_scan`) are checked against the newest letters only. A
page reports what it has skipped.

A filter yields a list of disjoint querysets. There is usually one, but a group has one per fingerprint, so that
PostgreSQL can read each in index order instead of sorting the whole group.
"""

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import DatabaseError
from django.db.models import Exists, OuterRef, Q, QuerySet, TextChoices, UUIDField, Value
from django.db.models.functions import Coalesce, Left
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from deadletters.base.filters import SOURCES, STATUSES, Cursor, CursorPage, LetterFilter
from deadletters.base.filters.letters import NO_SUBJECT
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.common.failures.reasons import SOURCE_REASONS
from deadletters.conf import conf
from deadletters.contents.subjects.queries import get_subject_key
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    GroupAlias,
    GroupFingerprint,
    LetterSearchEntry,
    RecoveryItem,
    RecoveryStatus,
    RecoveryToken,
)
from deadletters.models.letters import EARLIEST_TIME, OWN_STREAM_ID, OWNER_PREFIX, TYPE_PREFIX
from deadletters.triage.letters import search
from deadletters.triage.letters.queries import payload_search, text_search
from deadletters.triage.letters.queries.rows import LIST_FIELDS, LetterRow, load_error_lines, with_subjects
from queues.core.sources import ALL_STREAMS
from queues.models import Perspective

SEQUENTIAL_SCAN_LIMIT = 1_000
SORT_KEY = ("dead_lettered_at", "dead_letter_id")
ORDER = ("-dead_lettered_at", "-dead_letter_id")
COUNT_CAP = 10_000
SEARCH_COUNT_CAP = 1_000
"""The cap for a search, which reads two rows for each match that it counts."""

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

FIRST_WINDOW = 200
WINDOW_GROWTH = 10
"""A payload search reads the letters in growing windows, so that it can stop early and knows how far it has come."""
MAX_UNINDEXED = 1_000
"""The most letters that an action masks itself, because the workers have not indexed them yet."""

_MAX_UUID = UUID(int=2**128 - 1)


class Omission(TextChoices):
    """Why a page may lack letters that match. See `LetterPage.skipped_messages`."""

    SCAN = "scan", gettext_lazy("Only the newest %(limit)s letters were checked. Add until: to check older letters.")
    INDEX = "index", gettext_lazy("Some letters are still being indexed and were not searched.")
    HIDDEN = (
        "hidden",
        gettext_lazy("Some payloads are hidden or too large, and were not fully searched."),
    )
    DEADLINE = "deadline", gettext_lazy("The search reached its time limit, so older letters were not searched.")


@dataclass(frozen=True, kw_only=True)
class LetterPage(CursorPage[LetterRow]):
    """A page of the letter list.

    Attributes:
        newest: The cursor to pass to `count_newer` when polling for new letters.
        querysets: The matching letters on all pages, for counting.
        skipped: Why letters may be missing. After `Omission.DEADLINE`, the page can have few or no rows, and `next`
            continues the search.
        unindexed: The letters that `Omission.INDEX` is about, counted up to `COUNT_CAP` + 1.
        unsearchable: Likewise for `Omission.HIDDEN`.
    """

    newest: Cursor | None
    querysets: Sequence[QuerySet[DeadLetter]] = ()
    skipped: Sequence[Omission] = ()
    unindexed: int = 0
    unsearchable: int = 0

    @property
    def skipped_messages(self) -> dict[str, str]:
        messages = {reason.value: reason.label % {"limit": f"{self.scan_limit:,}"} for reason in self.skipped}
        if self.unindexed:
            messages[Omission.INDEX.value] = ngettext(
                "%(count)s letter is still being indexed and was not searched.",
                "%(count)s letters are still being indexed and were not searched.",
                self.unindexed,
            ) % {"count": _format_capped(self.unindexed)}
        if self.unsearchable:
            messages[Omission.HIDDEN.value] = ngettext(
                "%(count)s payload is hidden or too large, and was not fully searched.",
                "%(count)s payloads are hidden or too large, and were not fully searched.",
                self.unsearchable,
            ) % {"count": _format_capped(self.unsearchable)}
        return messages


def _format_capped(count: int) -> str:
    return f"{COUNT_CAP:,}+" if count > COUNT_CAP else f"{count:,}"


def get_page(filters: LetterFilter, *, now: datetime) -> LetterPage:
    """Return one page of matching letters, newest first.

    Args:
        filters: The filter, including the cursor and page size.
        now: The reference time for relative dates such as "24h".
    """
    candidates = _apply_indexed_filters(filters, now)
    querysets: Sequence[QuerySet[DeadLetter]]
    stopped_at = None
    if filters.reads_payloads:
        querysets = [_apply_scan_filters(letters, filters) for letters in candidates]
        found_ids, stopped_at, timed_out = _search_payloads(candidates, filters, filters.size + 1)
        letters = fetch([DeadLetter.objects.filter(pk__in=found_ids)], None, filters.size + 1)
        skipped = [Omission.DEADLINE] if timed_out else []
    else:
        querysets, truncated = _scan(candidates, filters)
        letters = fetch(querysets, filters.after, filters.size + 1)
        skipped = [Omission.SCAN] if truncated else []
    rows = with_subjects(letters[: filters.size])
    unindexed = _count_unindexed(filters, now, COUNT_CAP)
    unsearchable = _count_unsearchable(filters, now, COUNT_CAP)
    skipped += _list_omissions(unindexed, unsearchable)

    # Using a future-dated letter as the newest would hide every arrival until that date.
    cursors = (get_cursor(row) for row in rows if row.letter.dead_lettered_at <= now + MAX_CLOCK_SKEW)
    return LetterPage(
        rows=rows,
        next=get_cursor(rows[-1]) if len(letters) > filters.size else stopped_at,
        newest=next(cursors, Cursor(at=now, id=_MAX_UUID)) if rows else None,
        truncated=bool(skipped),
        scan_limit=get_scan_limit(filters),
        querysets=querysets,
        skipped=skipped,
        unindexed=unindexed,
        unsearchable=unsearchable,
    )


def find_omissions(filters: LetterFilter, now: datetime) -> list[Omission]:
    """Return why a search cannot read every letter that the other terms select."""
    return _list_omissions(_count_unindexed(filters, now, 0), _count_unsearchable(filters, now, 0))


def _count_unindexed(filters: LetterFilter, now: datetime, cap: int) -> int:
    querysets = _get_unindexed(filters, now) if filters.reads_payloads or filters.q else ()
    return count_capped(querysets, cap, is_search=True) if querysets else 0


def _count_unsearchable(filters: LetterFilter, now: datetime, cap: int) -> int:
    if not filters.reads_payloads or filters.searchable:
        return 0
    querysets = select_matching(replace(filters, searchable="no"), now=now, include_recovered=True)
    return count_capped(querysets, cap, is_search=True)


def _list_omissions(unindexed: int, unsearchable: int) -> list[Omission]:
    skipped = []
    if unindexed:
        skipped.append(Omission.INDEX)
    if unsearchable:
        skipped.append(Omission.HIDDEN)
    return skipped


def iter_pages(filters: LetterFilter, limit: int, *, size: int, now: datetime) -> Iterator[LetterPage]:
    """Yield pages of `size` rows until they have `limit` rows in all, or a payload search reaches its deadline."""
    while limit > 0:
        page = get_page(replace(filters, size=min(size, limit)), now=now)
        yield page
        if not isinstance(page.next, Cursor) or Omission.DEADLINE in page.skipped:
            return
        filters = replace(filters, after=page.next)
        limit -= len(page.rows)


def get_cursor(row: LetterRow) -> Cursor:
    """Return the cursor that continues the list after this row."""
    return Cursor(at=row.letter.dead_lettered_at, id=row.letter.pk)


def get_querysets(filters: LetterFilter, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return the matching letters within the scan limit, as disjoint querysets."""
    candidates = _apply_indexed_filters(filters, now)
    if filters.reads_payloads:
        return [_apply_scan_filters(letters, filters) for letters in candidates]
    querysets, _truncated = _scan(candidates, filters)
    return querysets


def select_matching(
    filters: LetterFilter, *, now: datetime, include_recovered: bool = False
) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters that are known to match, without a scan limit, as disjoint querysets.

    Recovered letters are included only with `include_recovered`, or if the filter asks for that status.
    """
    candidates = _apply_indexed_filters(filters, now, include_recovered=include_recovered)
    return [_apply_scan_filters(letters, filters) for letters in candidates]


def select_newest(
    filters: LetterFilter, condition: Q, limit: int | None, *, now: datetime
) -> tuple[Sequence[QuerySet[DeadLetter]], bool]:
    """Return disjoint querysets that each read up to `limit` letters, and whether older letters were left out."""
    candidates = [letters.filter(condition) for letters in _apply_indexed_filters(filters, now)]
    end = _find_cursor(candidates, offset=limit) if limit else None
    is_newer = newer_than(end)
    return [_apply_scan_filters(letters.filter(is_newer), filters) for letters in candidates], end is not None


def select_for_action(
    filters: LetterFilter, *, now: datetime, include_recovered: bool = False
) -> Sequence[QuerySet[DeadLetter]]:
    """Like `select_matching`, but return every matching letter or none.

    New letters keep arriving during an incident, so a few that are not indexed yet are masked and checked here.

    Raises:
        ValidationError: The filter searches letters that are not indexed yet, or payloads that are hidden or too large.
    """
    text = _get_search_text(filters)
    if not (filters.reads_payloads or text):
        return select_matching(filters, now=now, include_recovered=include_recovered)
    stale = _get_unindexed(filters, now, include_recovered=include_recovered)
    stale_ids = [pk for letters in stale for pk in letters.values_list("pk", flat=True)[: MAX_UNINDEXED + 1]]
    entries = []
    if len(stale_ids) <= MAX_UNINDEXED:
        entries = list(search.build_entries(stale_ids, time.monotonic() + _get_search_seconds()))
    if DeadLetter.objects.filter(pk__in=set(stale_ids) - {entry.pk for entry in entries}).exists():
        message = _("Some letters are still being indexed, so the search is incomplete. Try again later.")
        raise ValidationError(message, code="not_indexed")

    def select(terms: LetterFilter) -> list[QuerySet[DeadLetter]]:
        indexed = select_matching(terms, now=now, include_recovered=include_recovered)
        querysets = [letters.exclude(pk__in=stale_ids) for letters in indexed]
        if matched_ids := [entry.pk for entry in entries if _match_entry(entry, terms, text)]:
            candidates = select_matching(_without_search(terms, text), now=now, include_recovered=include_recovered)
            querysets += [letters.filter(pk__in=matched_ids) for letters in candidates]
        return querysets

    if filters.reads_payloads and not filters.searchable and _exists(select(replace(filters, searchable="no"))):
        message = _("Some payloads are hidden or too large to search. Add the filter searchable:yes to leave them out.")
        raise ValidationError(message, code="not_searchable")
    return select(filters)


def get_adjacent_querysets(filters: LetterFilter, cursor: Cursor, *, now: datetime) -> Sequence[QuerySet[DeadLetter]]:
    """Return querysets of the matching letters on either side of the cursor, each ordered nearest first."""
    directions = [(newer_than(cursor), SORT_KEY), (older_than(cursor), ORDER)]
    querysets = []
    for letters in _apply_indexed_filters(filters, now):
        for condition, ordering in directions:
            side = letters.filter(condition)
            if requires_scan(filters):
                side = DeadLetter.objects.filter(pk__in=side.order_by(*ordering).values("pk")[:ADJACENT_SCAN_LIMIT])
            querysets.append(_apply_scan_filters(side, filters).order_by(*ordering))
    return querysets


def count(filters: LetterFilter, cap: int, *, now: datetime) -> int:
    """Count the matching letters, stopping at `cap` + 1 or at the deadline of a payload search."""
    if filters.reads_payloads:
        found_ids, _stopped_at, _timed_out = _search_payloads(_apply_indexed_filters(filters, now), filters, cap + 1)
        return len(found_ids)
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
    if not others:
        return first.count()
    return first.union(*others, all=True)[: cap + 1].count()


def get_summaries(dead_letter_ids: Iterable[UUID]) -> Mapping[UUID, DeadLetter]:
    """Return letters by id, with only their list columns loaded. Purged letters are omitted."""
    letters = DeadLetter.objects.only(*LIST_FIELDS, "stream_id").in_bulk(list(dead_letter_ids))
    load_error_lines(letters.values())
    return letters


def requires_scan(filters: LetterFilter) -> bool:
    """Return True if the filter has a condition that no index supports."""
    if filters.reads_payloads:
        return True
    if filters.exact_id is not None:
        return False
    return bool(_get_scan_condition(filters) or (filters.q and not text_search.can_use_index(filters.q)))


def get_scan_limit(filters: LetterFilter) -> int:
    """Return the number of letters that are checked if the filter requires a scan."""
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


def _match_streams(stream_ids: Sequence[UUID]) -> Q:
    """Match the letters of streams. Those of sequential perspectives have no index, so only the newest are examined."""
    if not stream_ids:
        return Q()
    newest = DeadLetter.objects.filter(stream_id=ALL_STREAMS).newest_first()[:SEQUENTIAL_SCAN_LIMIT]
    letter_ids = [pk for pk, stream_id in newest.values_list("pk", OWN_STREAM_ID) if stream_id in stream_ids]
    return Q(stream_id__in=stream_ids) | Q(pk__in=letter_ids)


def _match_logged_warning(run_id: UUID | None) -> Q:
    """Match the letters that logged a warning when a run recovered them, and that have no later receipt."""
    if not run_id:
        return Q()
    items = RecoveryItem.objects.filter(run_id=run_id)
    tokens = RecoveryToken.objects.filter(item_id__in=items.values("pk"), logged_warning__isnull=False)
    later = RecoveryToken.objects.filter(
        dead_letter=OuterRef("dead_letter"), pk__gt=OuterRef("pk"), confirmed_at__isnull=False
    )
    return Q(pk__in=tokens.exclude(Exists(later)).values("dead_letter"))


def _apply_indexed_filters(
    filters: LetterFilter, now: datetime, *, include_recovered: bool = True
) -> Sequence[QuerySet[DeadLetter]]:
    if filters.names_secret:
        return [DeadLetter.objects.filter(pk__isnull=True)]  # `none()` has no SQL for a subquery.
    since, until = filters.times(now)
    lookups = {
        "recovery_status": STATUSES.get(filters.status),
        "recovery_status__exact": RecoveryStatus.HELD if filters.hold else None,
        "source_table": filters.source_table,
        "failure_reason": filters.reason_number,  # Its index also serves a source's reason.
        "source_reason": SOURCE_REASONS.get(filters.reason),
        "error_fingerprint": filters.fingerprint or None,
        "dead_lettered_at__gte": since or EARLIEST_TIME,
        "dead_lettered_at__lt": until,
    }
    letters: QuerySet[DeadLetter] = DeadLetter.objects.filter(
        _match_streams(filters.stream_ids), _match_logged_warning(filters.logged_warning_run_id)
    )
    letters = letters.filter(**{lookup: value for lookup, value in lookups.items() if value is not None})
    if not (filters.status or include_recovered):
        letters = letters.exclude(recovery_status__in=[RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED])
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
    letters = _apply_indexed_search(letters, filters)
    if filters.group_id is None:
        return [letters]
    return _split_by_fingerprint(letters, filters.group_id)


def _split_by_fingerprint(letters: QuerySet[DeadLetter], group_id: UUID) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters of a group as one queryset for each fingerprint, or as one empty queryset."""
    merged_into = GroupAlias.objects.filter(alias=group_id).values("group")
    fingerprints = GroupFingerprint.objects.filter(group=Coalesce(merged_into, Value(group_id, UUIDField())))
    querysets = [
        letters.filter(error_fingerprint=row.fingerprint, error_fingerprint_version=row.version)
        for row in fingerprints.order_by("-version", "fingerprint")[:MAX_FINGERPRINTS]
    ]
    return querysets or [letters.none()]


def _apply_indexed_search(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    """Filter by the search term if it is an ID or can use the text index."""
    if filters.exact_id and not _get_search_text(filters):
        return letters.filter(_match_id(filters.exact_id))
    return text_search.filter_letters(letters, filters.q) if text_search.can_use_index(filters.q) else letters


def _match_id(uuid: UUID) -> Q:
    return Q(pk=uuid) | Q(source_id=uuid) | Q(original_id=uuid) | Q(stream_id=uuid)


def _get_search_text(filters: LetterFilter) -> str:
    """Return the term to look for in the text index, or "" if it is the ID of a letter, message or stream.

    Such an ID selects only its own letters. Recovering a message by its ID must not send the others that quote it.
    """
    uuid = filters.exact_id
    if uuid and DeadLetter.objects.filter(_match_id(uuid)).exists():
        return ""
    return filters.q


def _apply_scan_filters(letters: QuerySet[DeadLetter], filters: LetterFilter) -> QuerySet[DeadLetter]:
    if filters.reads_payloads:
        letters = payload_search.filter_letters(letters, filters)
    if filters.q and not text_search.can_use_index(filters.q):
        letters = text_search.filter_letters(letters, filters.q)
    return letters.filter(_get_scan_condition(filters))


def _without_search(filters: LetterFilter, text: str) -> LetterFilter:
    return replace(filters, payload="", attribute="", searchable="", q="" if text else filters.q)


def _match_entry(entry: LetterSearchEntry, filters: LetterFilter, text: str) -> bool:
    has_text = any(needle in (entry.text or "") for needle in text_search.get_needles(text))
    return has_text and (not filters.reads_payloads or payload_search.match_entry(entry, filters))


def _get_unindexed(
    filters: LetterFilter, now: datetime, *, include_recovered: bool = True
) -> Sequence[QuerySet[DeadLetter]]:
    """Return the letters that the other terms select, but that a search cannot read yet."""
    if not search.has_stale_rows(LetterSearchEntry):
        return []
    text = _get_search_text(filters)
    if not (filters.reads_payloads or text):
        return []
    querysets = select_matching(_without_search(filters, text), now=now, include_recovered=include_recovered)
    return [letters.filter(pk__in=search.get_stale(LetterSearchEntry).values("pk")) for letters in querysets]


def _exists(querysets: Sequence[QuerySet[DeadLetter]]) -> bool:
    return bool(querysets) and count_capped(querysets, 0, is_search=True) > 0


def _get_search_seconds() -> float:
    return conf().page_timeout_seconds / 2


def _search_payloads(
    candidates: Sequence[QuerySet[DeadLetter]], filters: LetterFilter, limit: int
) -> tuple[list[UUID], Cursor | None, bool]:
    """Find up to `limit` matching letters after the filter's cursor, newest first.

    Returns:
        Their IDs; the cursor from which to continue, if the deadline passed after some progress; and whether it passed.
    """
    deadline = time.monotonic() + _get_search_seconds()
    found_ids: list[UUID] = []
    start = filters.after
    size = FIRST_WINDOW
    while time.monotonic() < deadline:
        remaining = [letters.filter(older_than(start)) for letters in candidates]
        try:
            with statement_timeout(deadline - time.monotonic()):
                end = _find_cursor(remaining, offset=size - 1)
            window = [letters.filter(_up_to(end)) for letters in remaining]
            # The array hides the limit from the planner. It would expect an early match, and look up each payload.
            matches = [
                DeadLetter.objects.filter(text_search.is_among(_apply_scan_filters(letters, filters).values("pk")))
                for letters in window
            ]
            with statement_timeout(deadline - time.monotonic()):
                keys = merge_newest((letters.values_list(*SORT_KEY) for letters in matches), limit - len(found_ids))
            found_ids += [pk for _at, pk in keys]
        except DatabaseError as error:
            if not is_timeout(error):
                raise
            break
        if end is None or len(found_ids) == limit:
            return found_ids, None, False
        start = end
        size *= WINDOW_GROWTH
    resume_at = None if start == filters.after else start
    return found_ids, resume_at, True


def _up_to(cursor: Cursor | None) -> Q:
    """Match the letters that `older_than` does not match, or all letters if the cursor is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__gte=cursor.at) & (Q(dead_lettered_at__gt=cursor.at) | Q(pk__gte=cursor.id))


def merge_newest(querysets: Iterable[QuerySet[Any, Any]], limit: int, offset: int = 0) -> list[Any]:
    """Return the newest `limit` rows that follow the first `offset` of any queryset. The rows must have `SORT_KEY`."""
    first, *others = (letters.order_by(*ORDER)[offset : offset + limit] for letters in querysets)
    if not others:
        return list(first)
    return list(first.union(*others, all=True).order_by(*ORDER)[:limit])


def _find_cursor(querysets: Iterable[QuerySet[Any, Any]], offset: int) -> Cursor | None:
    """Return the cursor of the newest letter that follows the first `offset` of any queryset, if there is one."""
    rows = merge_newest((letters.values_list(*SORT_KEY, named=True) for letters in querysets), 1, offset=offset)
    return Cursor(at=rows[0].dead_lettered_at, id=rows[0].dead_letter_id) if rows else None


def _get_scan_condition(filters: LetterFilter) -> Q:
    if filters.names_secret:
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
    """Match the letters or queued events of the perspective that has, or once had, a name."""
    keys = Perspective.objects.filter(names__contains=[name]).values("key")
    return Q(perspective_name=name) | Q(perspective_name__in=keys)


def _scan(
    candidates: Sequence[QuerySet[DeadLetter]], filters: LetterFilter
) -> tuple[Sequence[QuerySet[DeadLetter]], bool]:
    """Apply the unindexed filters to the newest candidates. Return the querysets and whether any was truncated."""
    limit = get_scan_limit(filters)
    querysets = []
    truncated = False
    for letters in candidates:
        matches = _apply_scan_filters(letters, filters)
        if requires_scan(filters):
            # A range condition, unlike a LIMIT subquery, lets the index scan stop as soon as the page is full.
            first_skipped = letters.order_by(*ORDER).values_list("dead_lettered_at", "pk", named=True)[limit:].first()
            if first_skipped:
                matches = matches.filter(newer_than(Cursor(at=first_skipped.dead_lettered_at, id=first_skipped.pk)))
                truncated = True
        querysets.append(matches)
    return querysets, truncated


def fetch(
    querysets: Sequence[QuerySet[DeadLetter]], after: Cursor | None, limit: int, *fields: str
) -> Sequence[DeadLetter]:
    """Return the newest letters after a cursor, with the list's columns and `fields` loaded."""
    return merge_newest((letters.filter(older_than(after)).only(*LIST_FIELDS, *fields) for letters in querysets), limit)
