"""Find out which policies apply to a group's tasks, and whether any task has no automatic policy.

A *task* here is the message type of a letter.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from deadletters.groups.queries.message_types import MAX_TYPE_LENGTH
from queues.db import fetch_all, uuid_array

# `deadletters_get_facts` returns the columns that determine a letter's policy. The letters are grouped by these facts,
# so that the policies are evaluated once for each combination. `policy_id` is NULL if no policy applies.
_POLICIES_SQL = """
SELECT k.source_table AS source, left(k.message_type, %(max_length)s) AS task,
       p.id AS policy_id, p.name AS policy_name, p.source AS policy_source, e.is_automatic
  FROM (SELECT l.source_table, l.message_type, l.facts, max(l.dead_lettered_at) AS last_failed_at
          FROM unnest(%(letter_ids)s::uuid[]) AS requested(id)
         CROSS JOIN LATERAL (SELECT *, deadletters_get_facts(l) AS facts FROM wh_dead_letters l
                              WHERE dead_letter_id = requested.id LIMIT 1) l
         GROUP BY 1, 2, 3) k
 CROSS JOIN LATERAL deadletters_evaluate_policy(k.facts) e
  LEFT JOIN deadletters_recovery_policies p ON p.id = e.policy_id
 ORDER BY e.is_automatic DESC, k.last_failed_at DESC
"""


class CoveringPolicy(NamedTuple):
    """A policy, with the names of the `tasks` whose letters it matches.

    If the policy is limited to one source, `sources` is a list with that source. Otherwise `sources` is None.
    """

    id: int
    name: str
    sources: list[str] | None
    tasks: Sequence[str]
    is_automatic: bool


class UncoveredTask(NamedTuple):
    """A task that no automatic policy recovers."""

    source: str
    name: str


class Coverage(NamedTuple):
    """The policies that apply to a set of letters. The names in it are not masked.

    Attributes:
        policies: The policies that match at least one of the letters, the automatic ones first.
        uncovered: The most recently failed task that no automatic policy matches, or None if there is no such task.
    """

    policies: Sequence[CoveringPolicy]
    uncovered: UncoveredTask | None


def get_coverage(letter_ids: Iterable[UUID]) -> Coverage:
    """Return which policies match these letters, whatever their status. Makes one query."""
    rows = fetch_all(_POLICIES_SQL, {"letter_ids": uuid_array(letter_ids), "max_length": MAX_TYPE_LENGTH})
    tasks = defaultdict(list)
    for row in rows:
        if row.policy_id:
            tasks[row.policy_id, row.policy_name, row.policy_source, row.is_automatic].append(row.task)
    policies = []
    for (policy_id, name, source, is_automatic), task_names in tasks.items():
        sources = [source] if source else None
        distinct_names = list(dict.fromkeys(task_names))
        policies.append(CoveringPolicy(policy_id, name, sources, distinct_names, is_automatic))
    uncovered_tasks = (UncoveredTask(row.source, row.task) for row in rows if not row.is_automatic)
    return Coverage(policies=policies, uncovered=next(uncovered_tasks, None))
