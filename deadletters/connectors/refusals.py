"""Hold the letters whose recoveries a worker has refused, and release them when the cause may be gone.

A worker refuses a recovered task when it discards the task without running it, for example because the task's
parameters have changed. If new code can solve the problem, the letter's `hold_reason` is "needs_build".
`release_deployed` ends such holds after a deploy, and `release_rerouted` ends holds after a change of destination.

A build is *named* unless the worker reports `UNVERSIONED`.

A release does not send the letter. The letter keeps its warnings and its other holds, and follows its policy.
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
"""How often one build can release the same letter. All builds without a name count as one build.

Without a limit, a letter could be released and refused again for ever. That can happen if the refusal does not name its
build, or if the workers restart with unchanged code.
"""

# Finds the letters for `release_deployed`, whose docstring gives the rules. The aliases are:
# - `q`: one row for each source and queue with live workers. `started_at` is when the oldest of those workers started.
#   `build` is the named build that they all run, or '' if there is no such build.
# - `t`: the token of the refused recovery.
# - `e`: each of the letter's tokens. They record which builds have refused or released the letter before.
#
# The join uses the source of the worker that refused (`refusal_source`), or else the letter's own source.
# The last condition checks `MAX_RELEASES_PER_BUILD`, and then its CASE applies one of the two rules:
# - If `q.build` is '', the oldest live worker must have started after the refusal.
# - Otherwise, `q.build` must never have refused the letter.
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

# Finds the held letters whose recovery may succeed in another queue:
# - Letters that need a new build.
# - Letters whose recovery could not be sent. They are held as 'refused' but have no `refused_at`, which only a
#   consumer's refusal sets. This excludes the code 'operator', which means that an operator removed the message.
# Other refusals, such as that of a revoked task, would apply in any queue.
# "+ 0" keeps the planner from using an index on the status.
_REROUTED_SQL = f"""
SELECT l.dead_letter_id FROM wh_dead_letters l
 WHERE l.dead_letter_id = ANY (%s::uuid[]) AND l.recovery_status + 0 = {HELD}
   AND (l.hold_reason = 'needs_build' OR l.hold_reason = 'refused' AND EXISTS (
        SELECT FROM deadletters_get_refusal(l.dead_letter_id) t
         WHERE t.refused_at IS NULL AND t.refusal_code <> 'operator'))
"""  # noqa: S608 - built from constants


def store_refusals(connector: Connector, refusals: Sequence[Refusal]) -> None:
    """Hold the letters whose recoveries a consumer has refused. Each letter keeps its original error.

    Refusals with an invalid token are ignored.
    """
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
        # The task's parameters have changed. Store the worker's new parameter names, so that an operator can choose
        # whether to pass the arguments by name or by position.
        if refusal.code == SIGNATURE_CHANGED and refusal.parameters is not None:
            row["parameters"] = get_parameters({"parameters": mask_tokens(refusal.parameters)})
            row["fits_by_name"] = refusal.fits_by_name
            ids_with_new_names.append(token.dead_letter_id)
        rows.append(row)
    if rows:
        fetch_value("SELECT deadletters_refuse(%s, true)", [json.dumps(rows)])  # "true": a consumer has refused.
        wakeups.wake_dispatcher()
    if ids_with_new_names:
        # Arguments are masked by name, so the new parameter names may reveal more secrets in a group's sample letter.
        # `PENDING` marks the group to be masked again. Set it only after the commit, because locking a group after its
        # letters could deadlock.
        groups = FailureGroup.objects.filter(sample_letter_id__in=ids_with_new_names)
        transaction.on_commit(lambda: groups.update(rules_version=PENDING), robust=True)


@transaction.atomic
def release_deployed(*, except_sources: Collection[str]) -> int:
    """Release a batch of the letters that are held until a new build is deployed. Return how many were released.

    A worker has refused each of these letters. The live workers of the letter's queue decide whether it is released:

    - If they all run the same named build, that build must never have refused the letter. It must also count as
      deployed, which means that all live workers of the source have reported it or a later build.
    - Otherwise, they must all have started after the refusal.

    Locked letters are skipped. The workers of `except_sources`, whose current build is uncertain, are ignored.
    """
    if not SourceWorker.objects.live().exclude(source__in=except_sources).exists():
        return 0
    with statement_timeout(QUERY_TIMEOUT_SECONDS):
        rows = fetch_all(_DEPLOYED_SQL, {"except": list(except_sources), "limit": BATCH_SIZE})
    # The query took no locks, so lock the letters now, and leave out those that have changed since.
    letters = DeadLetter.objects.filter(pk__in=[row.dead_letter_id for row in rows])
    versions = dict(letters.select_for_update(skip_locked=True).values_list("pk", "row_version"))
    unchanged = [row for row in rows if versions.get(row.dead_letter_id) == row.row_version]
    for build in {row.build for row in unchanged}:
        batch = [row for row in unchanged if row.build == build]
        RecoveryToken.objects.filter(pk__in=[row.token_id for row in batch]).update(released_for_build=build)
        _release([row.dead_letter_id for row in batch], log.Actor(name=f"build {build or UNVERSIONED}"))
    return len(unchanged)


def release_rerouted(letter_ids: Sequence[UUID], actor: log.Actor) -> None:
    """Release the letters whose refused recovery may succeed in their new destination.

    `letter_ids` are letters whose destination has just changed. The caller has locked them.
    """
    if letter_ids and (rows := fetch_all(_REROUTED_SQL, [uuid_array(letter_ids)])):
        _release([row.dead_letter_id for row in rows], actor)


def _release(letter_ids: Sequence[UUID], actor: log.Actor) -> None:
    entries = [{"dead_letter_id": letter_id} for letter_id in apply_event(letter_ids, Event.RELEASE)]
    log.record_many(entries, actor=actor, action="release_refused")
