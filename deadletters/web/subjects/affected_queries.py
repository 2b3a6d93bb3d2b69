"""Count, list and export the subjects (such as orders or customers) of the letters that match a filter.

A subject's counts cover only the matching letters. If reading all those letters takes too long, only the newest are
read. Results therefore come with caveats, which tell the user why subjects may be missing.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from itertools import batched
from typing import Any
from uuid import UUID

from django.core.exceptions import EmptyResultSet, ValidationError
from django.db import DatabaseError
from django.db.models import BooleanField, Exists, Expression, ExpressionWrapper, OuterRef, Q, QuerySet, Value
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.digests import get_sort_salt
from deadletters.base.filters import STATUSES, AffectedFilter, CountCursor, CursorPage
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.conf import conf
from deadletters.exports.formats import check_complete, format_time, stream_csv
from deadletters.exports.queries import PAGE_SIZE
from deadletters.letters.queries import listing
from deadletters.letters.queries.omissions import find_omissions
from deadletters.letters.queries.rows import get_summaries
from deadletters.models import DeadLetter, DeadLetterSubject, ItemState, LetterSearchEntry, RecoveryItem, RecoveryStatus
from deadletters.subjects import scan
from deadletters.subjects.listing import MAX_TYPES, SubjectRow
from deadletters.subjects.rules import load_rules
from deadletters.subjects.versions import Outcome, SubjectsVersion
from queues.db import Row, fetch_all
from queues.masking.text import mask_subject, mask_text

MAX_EXPORTED = 100_000
EXPORT_COLUMNS = ("type", "id", *STATUSES, "latest_error", "latest_error_at", "latest_letter")
SAMPLE_SIZE = listing.COUNT_CAP
"""How many of the newest letters are read if reading all matching letters takes too long."""
MAX_COMPARED_LETTERS = 5_000
"""`add_latest_letters` compares all letters of a page's smallest subjects, up to this total."""
RECENT_LETTERS = 10
"""Of each larger subject, `add_latest_letters` compares this many letters, those with the highest IDs."""

# The prefix of `_COUNT_BY_TYPE` and `_LIST`. It defines `letters` as the letters that match the filter. The column
# `affects_subjects` says whether the letter's subjects should be listed (see `_affects_subjects`).
_WITH_LETTERS = "WITH letters (id, status, failed_at, affects_subjects) AS ({})"
_COUNT_BY_TYPE = """
SELECT type, count(*)
  FROM (SELECT DISTINCT s.subject_key, s.type
          FROM letters l JOIN deadletters_subjects s ON s.dead_letter_id = l.id WHERE l.affects_subjects) subjects
 GROUP BY type ORDER BY count(*) DESC, type LIMIT %s
"""
# One row for each subject, with the most open letters first. The columns are:
# - n: The number of open letters.
# - sort_key: A hash that breaks ties. It appears in cursors, so it is salted. Otherwise a user could find a secret
#   subject ID by hashing guesses and comparing them with the cursor.
# - statuses: The status of each matching letter.
# - latest_id: The letter that failed last. Letters with `affects_subjects` take precedence.
# - total: The number of subjects on all pages.
# The inner WHERE clause applies the optional filter by subject type. The outer one skips the rows up to the cursor,
# which is a pair of `n` and `sort_key`. It negates `n`, because `n` is sorted descending and `sort_key` ascending.
_LIST = f"""
SELECT * FROM (
       SELECT count(*) FILTER (WHERE l.status = {RecoveryStatus.PENDING}) AS n,
              md5(%s || s.subject_key)::uuid AS sort_key, s.subject_key, array_agg(l.status) AS statuses,
              (array_agg(l.id ORDER BY l.affects_subjects DESC, l.failed_at DESC, l.id DESC))[1] AS latest_id,
              count(*) OVER () AS total
         FROM letters l JOIN deadletters_subjects s ON s.dead_letter_id = l.id
        WHERE %s = '' OR s.type = %s GROUP BY s.subject_key HAVING bool_or(l.affects_subjects)) subjects
 WHERE %s::uuid IS NULL OR (-n, sort_key) > (-%s::bigint, %s::uuid)
 ORDER BY n DESC, sort_key LIMIT %s
"""  # noqa: S608 - built from constants
# For each subject key, the letter that failed last. Sorting all letters of a large subject would be slow, so there are
# two kinds of candidate:
# - Up to `size` letters with the highest IDs.
# - A letter that failed at the subject's `last_seen_at`. Its ID can be low, because a message keeps its letter when it
#   fails again. The index on the time finds that letter, unless it has been deleted.
_LATEST_LETTERS = """
WITH seen AS MATERIALIZED (
    SELECT subject_key, max(at) AS at
      FROM (SELECT subject_key, last_seen_at AS at FROM deadletters_subject_counts
            UNION ALL
            SELECT subject_key, seen_at FROM deadletters_subject_deltas) times
     WHERE subject_key = ANY (%(large_keys)s::uuid[]) GROUP BY 1
)
SELECT DISTINCT ON (key) key, dead_letter_id
  FROM (SELECT k.key, l.dead_letter_id, l.dead_lettered_at
          FROM unnest(%(keys)s::uuid[], %(sizes)s::integer[]) AS k(key, size)
         CROSS JOIN LATERAL (
               SELECT * FROM deadletters_subjects WHERE subject_key = k.key ORDER BY dead_letter_id DESC LIMIT k.size) s
         CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters WHERE dead_letter_id = s.dead_letter_id LIMIT 1) l
        UNION ALL
        SELECT seen.subject_key, l.dead_letter_id, seen.at
          FROM seen CROSS JOIN LATERAL (
               SELECT d.dead_letter_id
                 FROM (SELECT dead_letter_id FROM wh_dead_letters WHERE dead_lettered_at = seen.at
                        ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT 1000) d
                CROSS JOIN LATERAL (
                      SELECT FROM deadletters_subjects s
                       WHERE s.subject_key = seen.subject_key AND s.dead_letter_id = d.dead_letter_id LIMIT 1) s
                LIMIT 1) l) candidates
 ORDER BY key, dead_lettered_at DESC, dead_letter_id DESC
"""


def count_by_type(
    filters: AffectedFilter, *, now: datetime, is_page_section: bool = False
) -> tuple[list[tuple[str, int]], list[str]]:
    """Count the subjects of the matching letters by subject type.

    Args:
        filters: Selects the letters.
        now: The time to which relative times in the filter refer.
        is_page_section: True if the counts are only one section of a page, and so must be quick. A filter for a group,
            a fingerprint or a run then gets a shorter timeout. Any other filter reads only the newest `SAMPLE_SIZE`
            letters.

    Returns:
        The counts and the caveats. The counts are up to `MAX_TYPES` pairs of (unmasked type, number of subjects),
        largest first. The caveats are sentences that say why subjects may be missing.
    """
    if not is_page_section:
        seconds = conf().page_timeout_seconds / 2  # Leaves time to repeat the query with a sample.
    elif filters.group or filters.fingerprint or filters.run:
        seconds = conf().section_timeout_seconds
    else:
        seconds = 0  # Read only the sample.
    counts, caveats = _query_letters(filters, _COUNT_BY_TYPE, [MAX_TYPES + 1], now=now, seconds=seconds)
    if len(counts) > MAX_TYPES:
        caveats.append(_("Only %(limit)s types of subject are shown.") % {"limit": MAX_TYPES})
    return counts[:MAX_TYPES], caveats


def get_page(filters: AffectedFilter, *, now: datetime) -> tuple[CursorPage[SubjectRow], list[str]]:
    """Return a page of subjects, most open letters first, and sentences that say why subjects may be missing."""
    matches, caveats = _list_subjects(filters, filters.size + 1, now)
    cursor = None
    if len(matches) > filters.size:
        last = matches[filters.size - 1]
        cursor = CountCursor(count=last.n, id=last.sort_key)
    total = matches[0].total if matches else 0
    return CursorPage(rows=_build_rows(matches[: filters.size]), next=cursor, total=total), caveats


def export_subjects(*, filters: AffectedFilter, user: Any, now: datetime, allow_incomplete: bool) -> Iterator[str]:
    """Export up to `MAX_EXPORTED` subjects of the matching letters as masked CSV, and write an audit entry.

    Raises:
        PermissionDenied: The user lacks the view permission.
        ValidationError: The filter has a pagination cursor (`after`).
        IncompleteExport: See `check_complete`.
    """
    actor = log.authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export starts with the first subject. Remove “after”."), code="unexpected_cursor")
    with translation.override(None):
        description = mask_text(filters.describe())
    matches, caveats = _list_subjects(filters, MAX_EXPORTED, now)
    total = matches[0].total if matches else 0
    check_complete(total=total, limit=MAX_EXPORTED, caveats=caveats, allow_incomplete=allow_incomplete)
    log.record(actor=actor, action="export", after={"format": "csv", "filter": description, "subjects": len(matches)})
    return stream_csv(map(_serialize, batched(matches, PAGE_SIZE)), EXPORT_COLUMNS)


def add_latest_letters(rows: Sequence[SubjectRow]) -> list[SubjectRow]:
    """Return copies of the subject rows in which `latest` is the subject's most recently failed letter.

    This ignores letter filters. It is meant for the unfiltered list of all subjects (`subjects.listing`).
    """
    sizes, large_keys = {}, []
    compared = 0
    for row in sorted(rows, key=lambda row: row.total):
        compared += row.total
        if compared <= MAX_COMPARED_LETTERS:
            sizes[row.key] = max(row.total, RECENT_LETTERS)
        else:
            sizes[row.key] = RECENT_LETTERS
            large_keys.append(row.key)
    params = {"keys": list(sizes), "sizes": list(sizes.values()), "large_keys": large_keys}
    letter_ids = dict(fetch_all(_LATEST_LETTERS, params))
    letters = get_summaries(letter_ids.values())
    return [replace(row, latest=letters.get(letter_ids[row.key])) if row.key in letter_ids else row for row in rows]


def _list_subjects(filters: AffectedFilter, limit: int, now: datetime) -> tuple[list[Row], list[str]]:
    """Return up to `limit` subjects after the filter's cursor, as rows of the `_LIST` query, and the caveats."""
    after_count = filters.after.count if filters.after else None
    after_key = filters.after.id if filters.after else None
    params = [get_sort_salt(), filters.subject_type, filters.subject_type, after_key, after_count, after_key, limit]
    # Half the page's timeout leaves time to repeat the query with a sample.
    return _query_letters(filters, _LIST, params, now=now, seconds=conf().page_timeout_seconds / 2)


def _query_letters(
    filters: AffectedFilter, sql: str, params: Sequence[Any], *, now: datetime, seconds: float
) -> tuple[list[Row], list[str]]:
    """Run `sql` over the letters that match the filter. Return its rows, and the caveats for the user.

    `sql` reads the letters from a table named `letters` (see `_WITH_LETTERS`). If the query takes more than `seconds`,
    it is repeated with only the newest `SAMPLE_SIZE` letters. If `seconds` is 0, only that sample is read.
    """
    in_run = Q(pk__in=_select_run_items(filters).values("dead_letter_id")) if filters.run else Q()
    # A text search can miss letters that are not indexed yet, or whose payload is hidden.
    caveats = [str(omission.label) for omission in find_omissions(filters, now)]
    version = load_rules().version
    if scan.list_unseen(version, 1):
        caveats.append(_("The subject rules have not been applied to every letter yet."))

    def fetch(limit: int | None) -> tuple[list[Row], list[str]]:
        querysets, is_truncated = listing.select_newest(filters, in_run, limit, now=now)
        columns = ("pk", "recovery_status", "dead_lettered_at", _affects_subjects(filters))
        first, *others = (letters.order_by().values_list(*columns) for letters in querysets)
        try:
            selection, selection_params = first.union(*others, all=True).query.sql_with_params()
        except EmptyResultSet:  # The group does not exist.
            return [], []
        rows = fetch_all(_WITH_LETTERS.format(selection) + sql, [*selection_params, *params])
        if is_truncated:
            return rows, [_("Only the newest %(limit)s letters were checked.") % {"limit": f"{limit:,}"}, *caveats]
        return rows, [*_find_gaps(filters, querysets, version), *caveats]

    if seconds:
        try:
            with statement_timeout(seconds):
                return fetch(None)
        except DatabaseError as error:
            if not is_timeout(error):
                raise
    return fetch(SAMPLE_SIZE)


def _select_run_items(filters: AffectedFilter) -> QuerySet[RecoveryItem]:
    return RecoveryItem.objects.filter(run=UUID(filters.run)) if filters.run else RecoveryItem.objects.none()


def _affects_subjects(filters: AffectedFilter) -> Expression:
    """Return an SQL expression that is true for the letters whose subjects should be listed.

    By default, it is true for every letter. If the filter has the option `unrecovered`, it is true only for the letters
    that have not been recovered.
    """
    # A letter that was given up as a duplicate counts as recovered, because an identical letter did its work.
    is_unrecovered = ~Q(recovery_status=RecoveryStatus.RECOVERED) & Q(duplicate_of=None)
    return ExpressionWrapper(is_unrecovered if filters.unrecovered else Value(True), BooleanField())


def _find_gaps(filters: AffectedFilter, querysets: Sequence[QuerySet[DeadLetter]], rules_version: str) -> list[str]:
    """Return sentences that say why subjects may be missing, even though every matching letter was read."""
    gaps = []
    failed_version = SubjectsVersion(rules_version).encode(Outcome.FAILED)
    failed = LetterSearchEntry.objects.filter(subjects_version=failed_version).values("pk")
    affects_subjects = _affects_subjects(filters)
    if failed.exists() and any(letters.filter(affects_subjects, pk__in=failed).exists() for letters in querysets):
        gaps.append(_("A subject rule has failed on some letters."))
    # If the filter names a run, look for items whose letter has been deleted, along with its subjects.
    deleted = _select_run_items(filters).filter(~Exists(DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"))))
    if filters.unrecovered:
        deleted = deleted.exclude(state=ItemState.RECOVERED)
    if deleted.exists():
        gaps.append(_("Some letters of this run have been deleted."))
    return gaps


def _build_rows(matches: Sequence[Row]) -> list[SubjectRow]:
    """Convert rows of the `_LIST` query to `SubjectRow`s, loading each subject's type, ID and latest letter.

    A subject that has been erased since that query is left out.
    """
    letters = get_summaries(match.latest_id for match in matches)
    keys = [match.subject_key for match in matches]
    links = DeadLetterSubject.objects.filter(dead_letter__in=letters, subject_key__in=keys)
    subjects = {subject.subject_key: subject for subject in links}
    return [
        SubjectRow(
            key=match.subject_key,
            type=subject.type,
            id=subject.id,
            by_status=Counter(match.statuses),
            latest=letters.get(match.latest_id),
        )
        for match in matches
        if (subject := subjects.get(match.subject_key))
    ]


def _serialize(matches: Sequence[Row]) -> list[dict[str, Any]]:
    """Convert rows of the `_LIST` query to masked, untranslated records for the CSV export."""
    with translation.override(None):
        return [
            {
                "type": mask_text(row.type),
                "id": mask_subject(row.type, row.id),
                **{name: row.by_status.get(status, 0) for name, status in STATUSES.items()},
                "latest_error": row.latest and row.latest.error_line,
                "latest_error_at": row.latest and format_time(row.latest.dead_lettered_at),
                "latest_letter": row.latest and row.latest.pk,
            }
            for row in _build_rows(matches)
        ]
