"""List and search subjects: the entities, such as orders or customers, that failures affect.

A search has two parts. `find_exact` looks up the whole ID, and `_fetch_page` matches ID prefixes, with keyset
pagination. The order comes from `SubjectCount`, which a periodic job updates, so it can lag slightly. The counts that
are shown in each row are exact.

IDs that differ in case are different subjects, so a search offers an ID in another case, but never as an exact match.
"""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from uuid import UUID

from django.db.models import Max, Min
from django.db.models.functions import Left

from deadletters.base.digests import get_sort_salt
from deadletters.base.filters import STATUSES, CountCursor, Cursor, CursorPage, SubjectFilter
from deadletters.contents.payloads.letters import get_view_version
from deadletters.models import DeadLetter, Note, RecoveryStatus, SubjectCount, SubjectDelta
from deadletters.subjects.queries import count_by_subject, list_queued_types
from queues.db import Row, fetch_all, fetch_distinct
from queues.masking.text import mask_subject, mask_text
from queues.read_cache import read_once

SCAN_LIMIT = 20_000
"""The number of subjects searched for an ID prefix, in the order of the list."""
TYPE_PREFIX = 100
"""How many leading characters of a subject's type are indexed. Queries compare this prefix to use the index."""
MAX_TYPES = 50
MAX_CASES = 5
"""How many stored spellings of one ID a search offers."""
MAX_COUNTED = 1_000
"""The subjects of one type are counted exactly up to this number."""

# Matches "order", "order 1042", "order:1042" and "order #1042".
_TYPE_AND_ID = re.compile(r"(?P<type>[^\s:#]+)(?:[\s:#]+(?P<id>.*))?", re.DOTALL)

# The subjects that have letters in one status. `n` is the number of those letters, and `{column}` is the sort column.
_SUBJECTS = """
SELECT subject_key, type, id, masked_id, rules_version, {column} AS sort_value FROM deadletters_subject_counts
 WHERE recovery_status = %(status)s AND n > 0
   AND (%(type)s = '' OR left(type, %(prefix)s) = left(%(type)s, %(prefix)s) AND type = %(type)s)
"""
# True if `masked_id` starts with the term, in any case. Unlike `lower`, `translate` does not depend on the database's
# locale. `_get_case_params` returns the parameters.
_STARTS_WITH = "translate(left(masked_id, length(%(lower)s)), %(upper)s, %(lower)s) = %(lower)s"
# The IDs that equal the term in any case, among the subjects with the most letters in each status.
_OTHER_CASES_SQL = f"""
SELECT DISTINCT masked_id FROM unnest(%(statuses)s::smallint[]) AS status CROSS JOIN LATERAL (
       SELECT masked_id, rules_version FROM deadletters_subject_counts
        WHERE recovery_status = status AND n > 0 ORDER BY n DESC LIMIT %(scan_limit)s) scanned
 WHERE rules_version = %(version)s AND length(masked_id) = length(%(lower)s) AND {_STARTS_WITH}
 LIMIT {MAX_CASES}
"""  # noqa: S608 - built from constants
# The subjects whose ID starts with the search term. `find_exact` handles an ID that equals the term.
#
# The term is compared with the masked ID, so that a secret cannot be guessed one character at a time. An ID is skipped
# if it was masked with outdated masking rules (`rules_version`).
_PREFIX_MATCHES = f"""
SELECT * FROM ({_SUBJECTS} ORDER BY sort_value DESC LIMIT %(scan_limit)s) scanned
 WHERE rules_version = %(version)s AND (starts_with(masked_id, %(term)s) OR {_STARTS_WITH}) AND masked_id <> %(term)s
"""  # noqa: S608 - built from constants
# One page of `{subjects}`, which is one of the two queries above. The cursor (`after`, `after_key`) has the
# `sort_value` and `sort_key` of the previous page's last row, and is NULL for the first page.
#
# `sort_key` breaks ties. It is a salted hash of the subject key, because the user can see the cursor and could use an
# unsalted key to confirm a guess at a masked ID. FETCH FIRST avoids hashing the rows of later pages.
_PAGE_SQL = """
SELECT *, md5(%(salt)s || subject_key)::uuid AS sort_key
  FROM (SELECT subject_key, type, id, sort_value FROM ({subjects}) subjects
         WHERE %(after_key)s::uuid IS NULL
            OR sort_value <= %(after)s
               AND (sort_value < %(after)s OR md5(%(salt)s || subject_key)::uuid > %(after_key)s)
         ORDER BY sort_value DESC FETCH FIRST (%(limit)s) ROWS WITH TIES) page
 ORDER BY sort_value DESC, sort_key LIMIT %(limit)s
"""


@dataclass(frozen=True, kw_only=True)
class SubjectRow:
    """One subject in a list, with its letter counts.

    Attributes:
        by_status: The non-zero letter counts, by recovery status.
        latest: The subject's letter that failed last, if the caller has loaded it.
        is_exact: The search term was the subject's whole ID.
        is_queued: A queued message is about the subject. This is checked only for a match of the whole ID.
    """

    key: UUID
    type: str
    id: str
    by_status: Mapping[int, int]
    latest: DeadLetter | None = None
    is_exact: bool = False
    is_queued: bool = False

    @property
    def total(self) -> int:
        return sum(self.by_status.values())


def get_page(filters: SubjectFilter) -> CursorPage[SubjectRow]:
    """Return the subjects that match a status, a type and an ID prefix.

    A subject whose whole ID matches comes first, even if it has only notes or queued messages. Without a type filter,
    the search term may start with a type, as in "order 1042" or "order:1042".
    """
    # If the filter contains a value that pages would mask, return nothing. A match would confirm a guess at a secret.
    if filters.names_secret:
        return CursorPage(rows=[])
    exact = find_exact(filters)
    filters = _split_search(filters)
    # `subjects` only serves to check whether there are more subjects than a prefix search reads.
    subjects = SubjectCount.objects.filter(recovery_status=STATUSES[filters.status], n__gt=0)
    if filters.type:
        subjects = subjects.alias(type_prefix=Left("type", TYPE_PREFIX))
        subjects = subjects.filter(type_prefix=filters.type[:TYPE_PREFIX], type=filters.type)
    matches, cursor = _fetch_page(filters)
    exact_keys = {row.key for row in exact}
    others = _build_rows([subject for subject in matches if subject.subject_key not in exact_keys])
    return CursorPage(
        # `SubjectCount` lags, so it can still list a subject whose exact total is now 0.
        rows=[*exact, *(row for row in others if row.total)],
        next=cursor,
        truncated=bool(filters.q) and subjects[SCAN_LIMIT:].exists(),
        scan_limit=SCAN_LIMIT,
        is_indexing=bool(filters.q) and _has_outdated_masked_ids(),
    )


def _fetch_page(filters: SubjectFilter) -> tuple[Sequence[Row], CountCursor | Cursor | None]:
    """Return one page of the matching subjects, and the cursor of the next page. The last page has the cursor None."""
    is_by_time = filters.sort == "last_seen"
    params: dict[str, object] = {
        "status": STATUSES[filters.status],
        "type": filters.type,
        "term": filters.q,
        **_get_case_params(filters.q),
        "after": None,
        "after_key": None,
        "salt": get_sort_salt(),
        "version": get_view_version(),
        "prefix": TYPE_PREFIX,
        "scan_limit": SCAN_LIMIT,
        # The extra row shows whether there is a next page.
        "limit": filters.size + 1,
    }
    if after := filters.after:
        params["after"] = after.at if isinstance(after, Cursor) else after.count
        params["after_key"] = after.id
    template = _PREFIX_MATCHES if filters.q else _SUBJECTS
    sort_column = "last_seen_at" if is_by_time else "n"
    subjects = template.format(column=sort_column)
    rows = fetch_all(_PAGE_SQL.format(subjects=subjects), params)
    if len(rows) <= filters.size:
        return rows, None
    last = rows[filters.size - 1]
    if is_by_time:
        return rows[: filters.size], Cursor(at=last.sort_value, id=last.sort_key)
    return rows[: filters.size], CountCursor(count=last.sort_value, id=last.sort_key)


def list_filter_types() -> list[str]:
    """Return up to `MAX_TYPES` subject types to filter by. Types that would be truncated or masked are left out."""
    return [name for name in _list_types() if 0 < len(name) < TYPE_PREFIX and mask_text(name) == name]


def count_by_type(types: Sequence[str], status: str) -> dict[str, int]:
    """Count the subjects of each type that have letters in `status`, such as "open", up to `MAX_COUNTED` + 1.

    `types` come from `list_filter_types`, so each is shorter than the indexed prefix.
    """
    # The ordering makes PostgreSQL use the index. The subquery hides the limit from the planner, which underestimates
    # the subjects of a type, and would read all of them.
    sql = f"""
        SELECT name, (SELECT count(*) FROM (
               SELECT FROM deadletters_subject_counts
                WHERE left(type, {TYPE_PREFIX}) = name AND recovery_status = %s AND n > 0
                ORDER BY n DESC LIMIT (SELECT %s::integer)) subjects) AS total
          FROM unnest(%s::text[]) name
    """  # noqa: S608 - built from constants
    return {row.name: row.total for row in fetch_all(sql, [STATUSES[status], MAX_COUNTED + 1, list(types)])}


@read_once
def _list_types() -> list[str]:
    return fetch_distinct("deadletters_subject_counts", f"left(type, {TYPE_PREFIX})", where="n > 0", limit=MAX_TYPES)


def _has_outdated_masked_ids() -> bool:
    """Return True if some subject's ID was masked with outdated masking rules. A prefix search skips such subjects."""
    versions = SubjectCount.objects.aggregate(Min("rules_version"), Max("rules_version"))
    return any(version not in (None, get_view_version()) for version in versions.values())


def _split_search(filters: SubjectFilter) -> SubjectFilter:
    """Move the search term's first word to the type filter if it names a known type, ignoring case."""
    match = _TYPE_AND_ID.fullmatch(filters.q)
    if filters.type or not match:
        return filters
    types = list_filter_types()
    word = match["type"]
    for name in (word, *types):  # A type in exactly the same case is preferred.
        if name in types and name.lower() == word.lower():
            return replace(filters, type=name, q=match["id"] or "")
    return filters


def find_exact(filters: SubjectFilter) -> list[SubjectRow]:
    """Return the subjects whose whole ID is the search term, as in "1042", "#1042" or "order 1042".

    If there is none, return those whose ID differs only in case, without `is_exact`.

    A subject is returned only if it has letters, notes or queued messages. An ID that pages would mask never matches.
    The result is empty for every page after the first.
    """
    if not filters.q or filters.after:
        return []
    known_types = {filters.type} if filters.type else {name for name in _list_types() if len(name) < TYPE_PREFIX}
    # A new subject type appears only in `SubjectDelta`, until the periodic job has updated `SubjectCount`.
    # Selecting those by the ID would do more work for a correct guess at a masked one.
    known_types.update(SubjectDelta.objects.values_list("subject_type", flat=True).distinct()[:MAX_TYPES])
    interpretations = _list_interpretations(filters)
    if rows := _look_up(filters, interpretations, known_types):
        return [replace(row, is_exact=True) for row in rows]
    type_names = {name.lower() for name in known_types}
    if filters.q.lower() in type_names:
        return []
    if any(word.lower() in type_names for word, _id in interpretations):
        interpretations = [(word, subject_id) for word, subject_id in interpretations if word]
    others = [(word, other) for word, subject_id in interpretations for other in _list_other_cases(subject_id)]
    return _look_up(filters, others, known_types) if others else []


def _list_other_cases(subject_id: str) -> list[str]:
    """Return the usual spellings of an ID, which an index finds among any number of subjects, and some stored ones."""
    text = unicodedata.normalize("NFC", subject_id)
    if text.lower() == text.upper():
        return []
    params = {"statuses": RecoveryStatus.values, "scan_limit": SCAN_LIMIT // 4, "version": get_view_version()}
    stored = [row.masked_id for row in fetch_all(_OTHER_CASES_SQL, params | _get_case_params(text))]
    usual = [text.lower(), text.upper(), text.title()]
    return usual + sorted({*stored} - {*usual})


def _get_case_params(term: str) -> dict[str, str]:
    """Return a term in both cases and with the same length. A character such as "ß", which would grow, stays."""
    term = unicodedata.normalize("NFC", term)
    return {
        name: "".join(convert(character) if len(convert(character)) == 1 else character for character in term)
        for name, convert in (("lower", str.lower), ("upper", str.upper))
    }


def _look_up(
    filters: SubjectFilter, interpretations: Sequence[tuple[str, str]], known_types: set[str]
) -> list[SubjectRow]:
    """Return the existing subjects among `interpretations`, which are like those of `_list_interpretations`."""
    # A subject can be looked up only by type and ID together, so pair each ID with every type that it could have.
    candidates: dict[tuple[str, str], bool] = {}  # {(type, ID): whether a queued message is about that subject}
    for word, subject_id in interpretations:
        queued_types = list_queued_types(subject_id)
        # `word` is the type in the search term, or "" for any type. `name` is a type to try.
        for name in sorted(known_types.union(queued_types, [word]) - {""}):
            # If the term has a type, `name` must equal it, ignoring case, and must not contain a secret.
            matches_word = not word or (name.lower() == word.lower() and mask_text(name) == name)
            # `name` must also pass the type filter, and pages must show this ID unmasked.
            if matches_word and filters.type in ("", name) and mask_subject(name, subject_id) == subject_id:
                candidates[name, subject_id] = name in queued_types
    sql = """
        SELECT deadletters_subject_key(type, id) AS subject_key, type, id
          FROM unnest(%s::text[], %s::text[]) AS c(type, id)
    """
    types = [name for name, _id in candidates]
    ids = [subject_id for _name, subject_id in candidates]
    rows = _build_rows(fetch_all(sql, [types, ids]))
    noted = set(Note.objects.filter(subject_key__in=[row.key for row in rows]).values_list("subject_key", flat=True))
    rows = [replace(row, is_queued=candidates[row.type, row.id]) for row in rows]
    return [row for row in rows if row.total or row.is_queued or row.key in noted]


def _list_interpretations(filters: SubjectFilter) -> list[tuple[str, str]]:
    """Return each `(type, ID)` that the search term could mean. The type "" stands for any type."""
    interpretations = [("", filters.q)]
    if filters.q.startswith("#"):
        interpretations.append(("", filters.q[1:]))
    if not filters.type and (match := _TYPE_AND_ID.fullmatch(filters.q)) and match["id"]:
        interpretations.append((match["type"], match["id"]))
    return interpretations


def _build_rows(subjects: Sequence[Row]) -> Sequence[SubjectRow]:
    """Add exact counts to rows that have `subject_key`, `type` and `id`."""
    by_key = count_by_subject(row.subject_key for row in subjects)
    return [
        SubjectRow(key=row.subject_key, type=row.type, id=row.id, by_status=by_key.get(row.subject_key, {}))
        for row in subjects
    ]
