"""Find the message types in groups. A shared helper, a custom key or a merge puts several into one group."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery
from django.db.models.functions import Collate, Left

from deadletters.models import DeadLetter, GroupFingerprint
from deadletters.models.letters import TYPE_PREFIX
from deadletters.triage.groups.queries.message_types import MAX_TYPE_LENGTH
from queues.db import as_dict, fetch_all

MAX_TYPES = 200
"""The pairs of a type and a source that are read for each fingerprint."""

# A loose scan of the index wh_dead_letters_group_types: two lookups for each type and source.
_KEY = f'left(l.message_type, {TYPE_PREFIX}) COLLATE "C"'
_LETTERS = "wh_dead_letters l WHERE l.error_fingerprint = f.fingerprint AND l.error_fingerprint_version = f.version"
_NEXT = f"SELECT {_KEY} AS key, l.source_table, l.dead_lettered_at, l.first_dead_lettered_at FROM {_LETTERS}"  # noqa: S608
_LIST_TYPES = f"""
SELECT f.group_id, newest.name, t.source_table AS source, t.first_dead_lettered_at AS first_seen_at,
       newest.dead_lettered_at AS last_seen_at
  FROM deadletters_group_fingerprints f
 CROSS JOIN LATERAL (
       WITH RECURSIVE scan AS (
           ({_NEXT} AND {_KEY} >= %(prefix)s ORDER BY 1, 2, 3 LIMIT 1)
           UNION ALL
           SELECT n.* FROM scan s CROSS JOIN LATERAL (
                  ({_NEXT} AND {_KEY} = s.key AND l.source_table > s.source_table ORDER BY 2, 3 LIMIT 1)
                  UNION ALL
                  ({_NEXT} AND {_KEY} > s.key ORDER BY 1, 2, 3 LIMIT 1)
                  LIMIT 1) n
            WHERE starts_with(s.key, %(prefix)s))
       SELECT * FROM scan LIMIT %(limit)s) t
 CROSS JOIN LATERAL (
       -- With an equality for the source, the planner could read all of the group's letters in order of time.
       SELECT left(l.message_type, {MAX_TYPE_LENGTH}) AS name, l.dead_lettered_at
         FROM {_LETTERS} AND {_KEY} = t.key AND l.source_table <= t.source_table
        ORDER BY l.source_table DESC, l.dead_lettered_at DESC LIMIT 1) newest
 WHERE f.group_id = ANY (%(group_ids)s) AND starts_with(t.key, %(prefix)s) AND %(source)s IN ('', t.source_table)
 ORDER BY newest.dead_lettered_at DESC
"""  # noqa: S608 - built from constants


class GroupType(NamedTuple):
    """The letters of one type and source that have one fingerprint. `name` is not masked."""

    name: str
    source: str
    first_seen_at: datetime
    last_seen_at: datetime


def list_types(group_ids: Sequence[UUID], *, prefix: str = "", source: str = "") -> Mapping[UUID, list[GroupType]]:
    """Return each group's types that start with `prefix`, most recently seen first. A name can repeat."""
    types = defaultdict(list)
    params = {"group_ids": list(group_ids), "prefix": prefix, "source": source, "limit": MAX_TYPES}
    for row in fetch_all(_LIST_TYPES, params):
        types[row.group_id].append(GroupType(**as_dict(row, without="group_id")))
    return types


def select_letters(source: str | None = None) -> QuerySet[Any]:
    """Return the letters of a source, or of all. Compare their `type_key` to use the index of each group's types."""
    letters = DeadLetter.objects.alias(type_key=Collate(Left("message_type", TYPE_PREFIX), "C"))
    return letters.filter(source_table=source) if source else letters


def has_any(letters: QuerySet[Any]) -> Q:
    """Return the condition that a group has one of these letters, from `select_letters` and filtered by `type_key`."""
    fingerprint = OuterRef("fingerprint")
    # Only the index of the groups' types fits this ordering.
    letters = letters.filter(error_fingerprint=fingerprint, error_fingerprint_version=OuterRef("version"))
    first = Subquery(letters.order_by("type_key", "source_table").values("source_table")[:1])
    return Q(Exists(GroupFingerprint.objects.alias(first=first).filter(group=OuterRef("pk"), first__isnull=False)))


def has_type(name: str, source: str | None) -> Q:
    """Return the condition that a group has a letter of a type. A group without letters keeps its sample's type."""
    key = name[:TYPE_PREFIX]
    # A range, because the planner drops a column from the ordering if it is compared for equality.
    letters = select_letters(source).filter(type_key__range=(key, key), message_type=name)
    return has_any(letters) | Q(letters=0, message_type=name)
