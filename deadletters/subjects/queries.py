"""Look up a subject's letters, queued messages and letter counts.

A letter is linked to a subject by the subject's key, a hash of its type and ID. A queued message that has failed lists
its subjects in `failure_detail["subjects"]`.

An exact letter count is the sum of two tables: the totals in `deadletters_subject_counts`, and the changes in
`deadletters_subject_deltas` that a periodic job has not added to the totals yet.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from uuid import UUID

from django.db.models import Q, QuerySet

from deadletters.common.failures.failure import DEFAULT_LIMITS, shorten_id
from deadletters.common.text import escape_controls
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.models import UNRESOLVED, DeadLetter, DeadLetterSubject, RecoveryStatus
from queues.core.sources import SOURCES
from queues.db import Row, fetch_all, fetch_value
from queues.models.messages import MODELS
from queues.read_cache import read_once

MAX_NAMING_MESSAGES = 1_000
"""How many messages with a given subject ID are read from each queue to find the types of that subject."""
MAX_SEARCHED_MESSAGES = 10_000
MAX_SAMPLED_MESSAGES = 20
"""How many retrying messages of each queue are searched for a subject of which only the key is known."""

# The distinct (source, type) of the subjects with one ID, from at most `limit` unprocessed messages per queue.
# `message_id` is one of the messages that name the subject.
_QUEUED_SUBJECTS_SQL = " UNION ".join(
    f"""
    SELECT '{source}' AS source, s.type, (array_agg(w.message_id))[1] AS message_id
      FROM (SELECT {MODELS[source]._meta.pk.column} AS message_id, failure_detail FROM {source}
             WHERE failure_detail -> 'subjects' @> %(subjects)s::jsonb
               AND failure_detail IS NOT NULL AND processed_at IS NULL
             LIMIT %(limit)s) w, deadletters_named_subjects(w.failure_detail) s
     WHERE s.id = %(id)s GROUP BY s.type
    """  # noqa: S608 - built from constants
    for source in SOURCES
)

# For each of the subjects in `keys`, one retrying message that names it. A key is a hash, so the messages have to be
# searched. `cycle > 0` is always true, and lets PostgreSQL use the index of the retrying messages.
_RETRYING_SUBJECTS_SQL = " UNION ALL ".join(
    f"""
    (SELECT DISTINCT ON (key) '{source}' AS source, w.message_id, s.type, s.id, key
       FROM (SELECT {MODELS[source]._meta.pk.column} AS message_id, failure_detail FROM {source}
              WHERE processed_at IS NULL AND cycle > 0 AND failing_since IS NOT NULL
              LIMIT (SELECT %(limit)s::integer)) w,
            deadletters_named_subjects(w.failure_detail) s, deadletters_subject_key(s.type, s.id) AS key
      WHERE key = ANY (%(keys)s::uuid[]))
    """  # noqa: S608 - built from constants
    for source in SOURCES
)

# One row for each retrying message of the subject `s`, which `_UNFINISHED_SQL` defines. A message is retrying while its
# `failing_since` is set.
_RETRYING_SQL = " UNION ALL ".join(
    f"""
    SELECT FROM {source}
     WHERE failure_detail -> 'subjects' @> jsonb_build_array(jsonb_build_object('type', %(type)s::text, 'id', s.id))
       AND failure_detail IS NOT NULL AND processed_at IS NULL AND failing_since IS NOT NULL
    """
    for source in SOURCES
)
# For each subject, one row per recovery status with its letters, and a row with a NULL status for its retrying
# messages.
_UNFINISHED_SQL = f"""
WITH s AS (SELECT DISTINCT id, deadletters_subject_key(%(type)s, id) AS subject_key FROM unnest(%(ids)s::text[]) AS id)
SELECT s.id, c.recovery_status AS status, sum(c.n)::bigint AS n
  FROM s JOIN (SELECT subject_key, recovery_status, n FROM deadletters_subject_counts
               UNION ALL
               SELECT subject_key, recovery_status, n FROM deadletters_subject_deltas) c USING (subject_key)
 WHERE c.recovery_status = ANY (%(statuses)s)
 GROUP BY 1, 2
UNION ALL
SELECT s.id, NULL, (SELECT count(*) FROM ({_RETRYING_SQL}) m) FROM s
 ORDER BY status
"""  # noqa: S608 - built from constants


@dataclass
class Unfinished:
    """Counts of a subject's unfinished work: unresolved letters by recovery status, and retrying messages."""

    letters: dict[RecoveryStatus, int] = field(default_factory=dict)
    retrying: int = 0


def as_stored(subject_id: str) -> str:
    """Return the ID to look up. A short one is not escaped, because an SQL client can store control characters."""
    return subject_id if len(subject_id) <= DEFAULT_LIMITS.subject else shorten_id(subject_id)


@read_once
def get_subject_key(subject_type: str, subject_id: str) -> UUID:
    """Return the hash under which a subject is indexed and counted."""
    return UUID(str(fetch_value("SELECT deadletters_subject_key(%s, %s)", [subject_type, as_stored(subject_id)])))


def list_stored_ids(subject_id: str) -> list[str]:
    """Return the forms in which a subject's ID can be stored. Only a long ID has several."""
    subject_id = escape_controls(subject_id)
    if len(subject_id) <= DEFAULT_LIMITS.subject:
        return [subject_id]
    return list(fetch_value("SELECT deadletters_list_stored_ids(%s)", [subject_id]))


def select_links(subject_type: str, subject_id: str, *, with_secret: bool = False) -> QuerySet[DeadLetterSubject]:
    """Return the rows that link a subject to its letters, under any stored form of its ID.

    `with_secret` includes the letters in which the ID is masked. It needs the reveal permission, because a match would
    confirm a guess.
    """
    stored_ids = list({subject_id, *list_stored_ids(subject_id)})
    # The key selects the index entry. Type and ID rule out hash collisions.
    sql = "SELECT array_agg(deadletters_subject_key(%s, id)) FROM unnest(%s::text[]) AS id"
    condition = Q(subject_key__in=fetch_value(sql, [subject_type, stored_ids]), id__in=stored_ids)
    if with_secret:
        condition |= Q(secret_id__in=stored_ids)
    return DeadLetterSubject.objects.filter(condition, type=subject_type)


def select_subject_letters(key: UUID) -> QuerySet[DeadLetter]:
    """Return the letters of a subject."""
    return DeadLetter.objects.filter(subjects__subject_key=key)


def names_subject(subject_type: str, subject_id: str) -> Q:
    """Return a condition for the queued messages that list this subject in their `failure_detail`."""
    subjects = [{"type": subject_type, "id": as_stored(subject_id)}]
    return Q(failure_detail__subjects__contains=subjects, failure_detail__isnull=False)


def list_subject_queues(subject_type: str, subject_id: str) -> list[str]:
    """Return the names of the queue tables that contain an unprocessed message about this subject."""
    return sorted({row.source for row in _find_queued({"type": subject_type, "id": subject_id}, limit=1)})


def list_queued_types(subject_id: str) -> list[str]:
    """Return the subject types under which queued messages use this ID, such as ["customer", "order"] for "42"."""
    return sorted({row.type for row in _find_queued({"id": subject_id}, limit=MAX_NAMING_MESSAGES)})


def find_retrying_subjects(keys: Collection[UUID]) -> dict[UUID, tuple[str, str]]:
    """Return the type and ID of these subjects, if a retrying message names them and does not mask the ID."""
    rows = fetch_all(_RETRYING_SUBJECTS_SQL, {"keys": list(keys), "limit": MAX_SEARCHED_MESSAGES}) if keys else []
    subjects: dict[UUID, tuple[str, str]] = {}
    for source in {row.source for row in rows}:
        in_source = [row for row in rows if row.source == source]
        secrets = load_message_secrets(source, [row.message_id for row in in_source])
        subjects |= {row.key: (row.type, row.id) for row in in_source if not secrets[row.message_id].are_in(row.id)}
    return subjects


def has_masked_ids(subject_type: str) -> bool:
    """Return True if a letter, or one of a sample of queued messages, masks the ID of a subject of this type.

    This takes no ID, because an answer about one ID would confirm a guess at it.
    """
    if DeadLetterSubject.objects.filter(type=subject_type, secret_id__isnull=False).exists():
        return True
    subjects = [{"type": subject_type}]
    for source in SOURCES:
        messages = MODELS[source].objects.filter(
            failure_detail__subjects__contains=subjects, failure_detail__isnull=False, processed_at=None
        )
        named = dict(messages.values_list("pk", "failure_detail__subjects")[:MAX_SAMPLED_MESSAGES])
        for message_id, secrets in load_message_secrets(source, list(named)).items() if named else ():
            ids = [str(s.get("id")) for s in named[message_id] if isinstance(s, dict) and s.get("type") == subject_type]
            if any(map(secrets.are_in, ids)):
                return True
    return False


def _find_queued(subject: Mapping[str, str], *, limit: int) -> list[Row]:
    """Return the rows of `_QUEUED_SUBJECTS_SQL` whose message shows the ID in its payload."""
    subject_id = as_stored(subject["id"])
    params = {"subjects": json.dumps([{**subject, "id": subject_id}]), "id": subject_id, "limit": limit}
    return [
        row
        for row in fetch_all(_QUEUED_SUBJECTS_SQL, params)
        if not load_message_secrets(row.source, [row.message_id])[row.message_id].are_in(subject_id)
    ]


def count_unfinished(subject_type: str, subject_ids: Iterable[str]) -> Mapping[str, Unfinished]:
    """Count the unresolved letters and retrying messages of each subject, in one query. The keys are subject IDs."""
    counts = {subject_id: Unfinished() for subject_id in subject_ids}
    params = {"type": subject_type, "ids": list(counts), "statuses": [status.value for status in UNRESOLVED]}
    for row in fetch_all(_UNFINISHED_SQL, params):
        if row.status is None:
            counts[row.id].retrying = row.n
        elif row.n:
            counts[row.id].letters[RecoveryStatus(row.status)] = row.n
    return counts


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
