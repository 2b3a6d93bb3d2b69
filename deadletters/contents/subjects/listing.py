"""List subjects: the entities, such as orders or customers, to which failures are attributed.

Lists are sorted by the rolled-up number of open letters. The counts in each row are exact.
"""

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from uuid import UUID

from django.db.models import Max, Min, TextField, UUIDField, Value
from django.db.models.functions import MD5, Cast, Concat, Left

from deadletters.base.digests import get_sort_salt
from deadletters.base.filters import CountCursor, CursorPage, SubjectFilter
from deadletters.contents.payloads.letters import get_view_version
from deadletters.contents.subjects.queries import count_by_subject, list_queued_types
from deadletters.models import DeadLetter, Note, RecoveryStatus, SubjectCount, SubjectDelta
from queues.db import Row, fetch_all, fetch_distinct
from queues.masking.text import mask_subject, mask_text

SCAN_LIMIT = 20_000
"""The number of subjects searched for an ID prefix, starting with those that have the most open letters."""
TYPE_PREFIX = 100
"""Characters of a subject type that are indexed."""
MAX_TYPES = 50
SUBJECTS_PER_TYPE = 5

_TYPE_AND_ID = re.compile(r"(?P<type>[^\s:#]+)(?:[\s:#]+(?P<id>.*))?", re.DOTALL)


_TOP_BY_TYPE = f"""
SELECT top.subject_key, top.type, top.id
  FROM unnest(%(types)s::text[]) t (type)
 CROSS JOIN LATERAL (
       SELECT c.subject_key, c.type, c.id FROM deadletters_subject_counts c
        WHERE left(c.type, %(prefix)s) = t.type AND c.recovery_status = {RecoveryStatus.PENDING} AND c.n > 0
        ORDER BY c.n DESC LIMIT %(limit)s) top
"""  # noqa: S608 - built from constants


# Compares the masked ID, so that a secret cannot be guessed one character at a time.
_PREFIX_MATCHES = f"""
SELECT subject_key, type, id, n, sort_key
  FROM (SELECT * FROM deadletters_subject_counts
         WHERE recovery_status = {RecoveryStatus.PENDING} AND n > 0
           AND (%(type)s = '' OR left(type, %(prefix)s) = left(%(type)s, %(prefix)s) AND type = %(type)s)
         ORDER BY n DESC LIMIT %(scan_limit)s) scanned,
       CAST(md5(%(salt)s || subject_key) AS uuid) AS sort_key
 WHERE rules_version = %(version)s AND starts_with(masked_id, %(term)s) AND masked_id <> %(term)s
   AND (%(after_key)s::uuid IS NULL OR n < %(after_count)s OR n = %(after_count)s AND sort_key > %(after_key)s)
 ORDER BY n DESC, sort_key LIMIT %(limit)s
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class SubjectRow:
    """A subject and its non-zero letter counts by recovery status. `latest` is the letter that failed last.

    `is_queued` says that a queued message names it. It is set only for a subject that was searched by its whole ID.
    """

    key: UUID
    type: str
    id: str
    by_status: Mapping[int, int]
    latest: DeadLetter | None = None
    is_queued: bool = False

    @property
    def open(self) -> int:
        return self.by_status.get(RecoveryStatus.PENDING, 0)

    @property
    def recovered(self) -> int:
        return self.by_status.get(RecoveryStatus.RECOVERED, 0)

    @property
    def total(self) -> int:
        return sum(self.by_status.values())


def get_top_subjects_by_type() -> Sequence[tuple[str, list[SubjectRow]]]:
    """Return the top subjects of up to `MAX_TYPES` types, starting with the type of the most affected subject."""
    params = {"prefix": TYPE_PREFIX, "types": _list_types(), "limit": SUBJECTS_PER_TYPE}
    by_type = defaultdict(list)
    for row in _build_rows(fetch_all(_TOP_BY_TYPE, params)):
        by_type[row.type].append(row)
    return sorted(by_type.items(), key=lambda item: (-max(row.open for row in item[1]), item[0]))


def get_page(filters: SubjectFilter) -> CursorPage[SubjectRow]:
    """Return the subjects that match a type and an ID prefix, most open letters first.

    A subject whose whole ID matches comes first, even if it has only notes or queued messages. Without a type filter,
    the search term may start with a type, as in "order 1042" or "order:1042".
    """
    if filters.names_secret:
        return CursorPage(rows=[])
    exact = find_exact(filters)
    filters = _split_search(filters)
    subjects = SubjectCount.objects.filter(recovery_status=RecoveryStatus.PENDING, n__gt=0)
    if filters.type:
        subjects = subjects.alias(type_prefix=Left("type", TYPE_PREFIX))
        subjects = subjects.filter(type_prefix=filters.type[:TYPE_PREFIX], type=filters.type)
    after = filters.after
    if filters.q:
        params = {
            "type": filters.type,
            "term": filters.q,
            "after_count": after.count if after else None,
            "after_key": after.id if after else None,
            "salt": get_sort_salt(),
            "version": get_view_version(),
            "prefix": TYPE_PREFIX,
            "scan_limit": SCAN_LIMIT,
            "limit": filters.size + 1,
        }
        matches = fetch_all(_PREFIX_MATCHES, params)
    else:
        salted = Concat(Value(get_sort_salt()), "subject_key", output_field=TextField())
        ranked = subjects.annotate(sort_key=Cast(MD5(salted), UUIDField()))
        if after:
            ranked = ranked.filter(n__lte=after.count).exclude(n=after.count, sort_key__lte=after.id)
        ordered = ranked.order_by("-n", "sort_key").values_list(
            "subject_key", "type", "id", "n", "sort_key", named=True
        )
        matches = list(ordered[: filters.size + 1])

    cursor = None
    if len(matches) > filters.size:
        last = matches[filters.size - 1]
        cursor = CountCursor(count=last.n, id=last.sort_key)
    exact_keys = {row.key for row in exact}
    others = _build_rows([subject for subject in matches[: filters.size] if subject.subject_key not in exact_keys])
    return CursorPage(
        rows=[*exact, *(row for row in others if row.total)],
        next=cursor,
        truncated=bool(filters.q) and subjects[SCAN_LIMIT:].exists(),
        scan_limit=SCAN_LIMIT,
        is_indexing=bool(filters.q) and _has_unmasked_ids(),
    )


def _list_types() -> list[str]:
    return fetch_distinct("deadletters_subject_counts", f"left(type, {TYPE_PREFIX})", where="n > 0", limit=MAX_TYPES)


def _has_unmasked_ids() -> bool:
    versions = SubjectCount.objects.aggregate(Min("rules_version"), Max("rules_version"))
    return any(version not in (None, get_view_version()) for version in versions.values())


def _split_search(filters: SubjectFilter) -> SubjectFilter:
    """Move the search term's first word to the type filter if it names a known type, ignoring case."""
    match = _TYPE_AND_ID.fullmatch(filters.q)
    if filters.type or not match:
        return filters
    types = [name for name in _list_types() if len(name) < TYPE_PREFIX and mask_text(name) == name]
    types = [name for name in (match["type"], *types) if name in types and name.lower() == match["type"].lower()]
    return replace(filters, type=types[0], q=match["id"] or "") if types else filters


def find_exact(filters: SubjectFilter) -> list[SubjectRow]:
    """Return the subjects whose whole ID is the search term, or its part after a type. Secret IDs never match."""
    if not filters.q or filters.after:
        return []
    known_types = {filters.type} if filters.type else {name for name in _list_types() if len(name) < TYPE_PREFIX}
    readings = _list_readings(filters)
    # The first letters of a new type are not rolled up yet.
    deltas = SubjectDelta.objects.filter(subject_id__in=[subject_id for _word, subject_id in readings])
    known_types.update(deltas.values_list("subject_type", flat=True).distinct()[:MAX_TYPES])
    candidates: dict[tuple[str, str], bool] = {}
    for word, subject_id in readings:
        queued_types = list_queued_types(subject_id)
        for name in sorted(known_types.union(queued_types, [word]) - {""}):
            has_word = not word or (name.lower() == word.lower() and mask_text(name) == name)
            if has_word and filters.type in ("", name) and mask_subject(name, subject_id) == subject_id:
                candidates[name, subject_id] = name in queued_types
    sql = """
        SELECT deadletters_subject_key(type, id) AS subject_key, type, id
          FROM unnest(%s::text[], %s::text[]) AS c(type, id)
    """
    rows = _build_rows(fetch_all(sql, [[name for name, _id in candidates], [pk for _name, pk in candidates]]))
    noted = set(Note.objects.filter(subject_key__in=[row.key for row in rows]).values_list("subject_key", flat=True))
    rows = [replace(row, is_queued=candidates[row.type, row.id]) for row in rows]
    return [row for row in rows if row.total or row.is_queued or row.key in noted]


def _list_readings(filters: SubjectFilter) -> list[tuple[str, str]]:
    """Return the types and IDs that a search term can mean. An empty type stands for any."""
    readings = [("", filters.q)]
    if filters.q.startswith("#"):
        readings.append(("", filters.q[1:]))
    if not filters.type and (match := _TYPE_AND_ID.fullmatch(filters.q)) and match["id"]:
        readings.append((match["type"], match["id"]))
    return readings


def _build_rows(subjects: Sequence[Row]) -> Sequence[SubjectRow]:
    """Add exact counts to rows that have `subject_key`, `type` and `id`."""
    by_key = count_by_subject(row.subject_key for row in subjects)
    return [
        SubjectRow(key=row.subject_key, type=row.type, id=row.id, by_status=by_key.get(row.subject_key, {}))
        for row in subjects
    ]
