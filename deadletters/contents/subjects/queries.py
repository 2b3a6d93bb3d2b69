"""Look up a subject's key, letters and counts."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from uuid import UUID

from django.db.models import QuerySet

from deadletters.models import DeadLetter
from queues.db import fetch_all, fetch_value


def get_subject_key(subject_type: str, subject_id: str) -> UUID:
    """Return the hash under which a subject is indexed and counted."""
    return UUID(str(fetch_value("SELECT deadletters_subject_key(%s, %s)", [subject_type, subject_id])))


def select_subject_letters(key: UUID) -> QuerySet[DeadLetter]:
    """Return the letters of a subject. A user who may triage any of them may add a note to the subject."""
    return DeadLetter.objects.filter(subjects__subject_key=key)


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
