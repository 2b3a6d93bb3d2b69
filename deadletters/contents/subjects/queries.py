"""Look up a subject's key, letters, queued messages and counts."""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from uuid import UUID

from django.db.models import Q, QuerySet

from deadletters.models import DeadLetter
from queues.core.sources import SOURCES
from queues.db import fetch_all, fetch_value

MAX_NAMING_MESSAGES = 1_000
"""Of the messages in a queue that name an ID, this many are read to learn the subject's type."""

_QUEUED_SUBJECTS_SQL = " UNION ".join(
    f"""
    SELECT '{source}' AS source, s.type, s.id
      FROM (SELECT failure_detail FROM {source}
             WHERE failure_detail -> 'subjects' @> %(subjects)s::jsonb
               AND failure_detail IS NOT NULL AND processed_at IS NULL
             LIMIT %(limit)s) w, deadletters_named_subjects(w.failure_detail) s
     WHERE s.id = %(id)s
    """  # noqa: S608 - built from constants
    for source in SOURCES
)


def get_subject_key(subject_type: str, subject_id: str) -> UUID:
    """Return the hash under which a subject is indexed and counted."""
    return UUID(str(fetch_value("SELECT deadletters_subject_key(%s, %s)", [subject_type, subject_id])))


def select_subject_letters(key: UUID) -> QuerySet[DeadLetter]:
    """Return the letters of a subject."""
    return DeadLetter.objects.filter(subjects__subject_key=key)


def names_subject(subject_type: str, subject_id: str) -> Q:
    """Match the queued messages whose attempts have named a subject."""
    return Q(
        failure_detail__subjects__contains=[{"type": subject_type, "id": subject_id}], failure_detail__isnull=False
    )


def list_subject_queues(subject_type: str, subject_id: str) -> list[str]:
    """Return the sources that have a queued message of a subject."""
    params = {"subjects": json.dumps([{"type": subject_type, "id": subject_id}]), "id": subject_id, "limit": 1}
    return sorted({row.source for row in fetch_all(_QUEUED_SUBJECTS_SQL, params)})


def list_queued_types(subject_id: str) -> list[str]:
    """Return the types under which queued messages name an ID."""
    params = {"subjects": json.dumps([{"id": subject_id}]), "id": subject_id, "limit": MAX_NAMING_MESSAGES}
    return sorted({row.type for row in fetch_all(_QUEUED_SUBJECTS_SQL, params)})


def count_by_subject(keys: Iterable[UUID]) -> Mapping[UUID, Mapping[int, int]]:
    """Return letter counts by subject key and then by recovery status."""
    rows = fetch_all(
        """
        SELECT subject_key, recovery_status, sum(n)::bigint
          FROM (SELECT subject_key, recovery_status, n FROM deadletters_subject_counts
                UNION ALL
                SELECT subject_key, recovery_status, n FROM deadletters_subject_deltas) c
         WHERE subject_key = ANY (%s)
         GROUP BY 1, 2 HAVING sum(n) <> 0
        """,
        [list(keys)],
    )
    counts: defaultdict[UUID, dict[int, int]] = defaultdict(dict)
    for key, status, count in rows:
        counts[key][status] = count
    return dict(counts)
