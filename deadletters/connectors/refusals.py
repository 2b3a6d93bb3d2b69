"""Record the recoveries that workers refuse, and end those holds when their cause may be gone.

A release sends nothing. The letter keeps its warnings and its other holds, and follows its policy.
"""

import json
from collections.abc import Collection, Sequence
from uuid import UUID

from django.db import transaction

from deadletters.audit import log
from deadletters.base import wakeups
from deadletters.base.timeouts import statement_timeout
from deadletters.client.messaging.messages import SIGNATURE_CHANGED
from deadletters.common.calls import get_parameters
from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.common.text import excerpt
from deadletters.common.tokens import parse_token
from deadletters.connectors.base import Connector, Refusal
from deadletters.connectors.importing.rows import MAX_BUILD_LENGTH
from deadletters.connectors.receipts import find_tokens
from deadletters.lifecycle.rules import HELD, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, FailureGroup, RecoveryToken, SourceWorker
from deadletters.models.search import PENDING
from deadletters.models.sources import IS_LIVE_SQL
from queues.conf import UNVERSIONED
from queues.db import fetch_all, fetch_value, uuid_array
from queues.masking.text import mask_tokens

BATCH_SIZE = 1_000
QUERY_TIMEOUT_SECONDS = 10
MAX_RELEASES_PER_BUILD = 3
"""A refusal may not name its build, and a restart may not have changed the code. All unnamed builds count as one."""

# The build of a queue is '' unless its workers agree on a name.
_DEPLOYED_SQL = f"""
WITH queues AS MATERIALIZED (
    SELECT w.source, destination, min(w.first_seen_at) AS started_at,
           CASE WHEN min(w.build) = max(w.build) AND min(w.build) <> '{UNVERSIONED}' THEN min(w.build)
                ELSE '' END AS build
      FROM (SELECT source, build, destinations, min(first_seen_at) AS first_seen_at FROM deadletters_source_workers
             WHERE source <> ALL (%(except)s::text[]) AND {IS_LIVE_SQL} GROUP BY 1, 2, 3) w,
           unnest(w.destinations) AS destination
     WHERE destination IN (SELECT h.destination FROM wh_dead_letters h
                            WHERE h.recovery_status = {HELD} AND h.hold_reason = 'needs_build')
     GROUP BY 1, 2
)
SELECT l.dead_letter_id, l.row_version, t.id AS token_id, q.build
  FROM wh_dead_letters l
 CROSS JOIN LATERAL deadletters_get_token(l.dead_letter_id, l.cycle) t
  JOIN queues q ON q.source = coalesce(t.refusal_source, l.source_table) AND q.destination = l.destination
 WHERE l.recovery_status = {HELD} AND l.hold_reason = 'needs_build'
   AND (q.build = '' OR deadletters_has_deployed(q.source, q.build))
   AND (SELECT count(*) FILTER (WHERE e.released_for_build = q.build) < {MAX_RELEASES_PER_BUILD}
               AND CASE WHEN q.build = '' THEN q.started_at > coalesce(t.refused_at, t.issued_at)
                        ELSE count(*) FILTER (WHERE e.refusal_build = q.build) = 0 END
          FROM deadletters_recovery_tokens e WHERE e.dead_letter_id = l.dead_letter_id)
 LIMIT %(limit)s
"""  # noqa: S608 - built from constants

# Another queue does not undo a revocation or an operator's removal, and does not choose between two calls.
_REROUTED_SQL = f"""
SELECT l.dead_letter_id FROM wh_dead_letters l
 WHERE l.dead_letter_id = ANY (%s::uuid[]) AND l.recovery_status + 0 = {HELD}
   AND (l.hold_reason = 'needs_build' OR l.hold_reason = 'refused' AND EXISTS (
        SELECT FROM deadletters_get_refusal(l.dead_letter_id) t
         WHERE t.refused_at IS NULL AND t.refusal_code <> 'operator'))
"""  # noqa: S608 - built from constants


def store_refusals(connector: Connector, refusals: Sequence[Refusal]) -> None:
    """Hold the letters whose recoveries were refused, with their errors unchanged. Invalid tokens are ignored."""
    tokens = find_tokens((refusal.token for refusal in refusals), connector)
    rows: list[dict[str, object]] = []
    ids_with_new_names: list[UUID] = []
    for refusal in refusals:
        if not (token := tokens.get(parse_token(refusal.token))):
            continue
        row: dict[str, object] = {
            "token_id": token.id,
            "code": excerpt(mask_tokens(refusal.code), 50),
            "text": excerpt(mask_tokens(refusal.text), DEFAULT_LIMITS.message),
            "source": connector.name,
            "build": refusal.build and excerpt(mask_tokens(refusal.build), MAX_BUILD_LENGTH),
        }
        if refusal.code == SIGNATURE_CHANGED and refusal.parameters is not None:
            row["parameters"] = get_parameters({"parameters": mask_tokens(refusal.parameters)})
            row["fits_by_name"] = refusal.fits_by_name
            ids_with_new_names.append(token.dead_letter_id)
        rows.append(row)
    if rows:
        fetch_value("SELECT deadletters_refuse(%s, true)", [json.dumps(rows)])
        wakeups.wake_dispatcher()
    if ids_with_new_names:
        # The new names can mask more of a group's sample. Locking a group after its letters could deadlock.
        groups = FailureGroup.objects.filter(sample_letter_id__in=ids_with_new_names)
        transaction.on_commit(lambda: groups.update(rules_version=PENDING), robust=True)


@transaction.atomic
def release_deployed(*, except_sources: Collection[str]) -> int:
    """Release a batch of the letters that need a build and have got one. Return their number.

    All live workers of a letter's queue must run one deployed build that has not refused the letter before.
    If they have no common name for their build, they must all have started after the refusal. Skips locked letters.
    """
    if not SourceWorker.objects.live().exclude(source__in=except_sources).exists():
        return 0
    with statement_timeout(QUERY_TIMEOUT_SECONDS):
        rows = fetch_all(_DEPLOYED_SQL, {"except": list(except_sources), "limit": BATCH_SIZE})
    letters = DeadLetter.objects.filter(pk__in=[row.dead_letter_id for row in rows])
    versions = dict(letters.select_for_update(skip_locked=True).values_list("pk", "row_version"))
    unchanged = [row for row in rows if versions.get(row.dead_letter_id) == row.row_version]
    for build in {row.build for row in unchanged}:
        batch = [row for row in unchanged if row.build == build]
        RecoveryToken.objects.filter(pk__in=[row.token_id for row in batch]).update(released_for_build=build)
        _release([row.dead_letter_id for row in batch], log.Actor(name=f"build {build or UNVERSIONED}"))
    return len(unchanged)


def release_rerouted(letter_ids: Sequence[UUID], actor: log.Actor) -> None:
    """Release those of the locked letters, which have a new destination, whose refusal may be due to the old one."""
    if letter_ids and (rows := fetch_all(_REROUTED_SQL, [uuid_array(letter_ids)])):
        _release([row.dead_letter_id for row in rows], actor)


def _release(letter_ids: Sequence[UUID], actor: log.Actor) -> None:
    entries = [{"dead_letter_id": letter_id} for letter_id in apply_event(letter_ids, Event.RELEASE)]
    log.record_many(entries, actor=actor, action="release_refused")
