"""Find the letters to retry after a deploy, and summarise past build retries. See `build_retries.sql`."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.db.models import Count, QuerySet
from django.db.models.expressions import RawSQL

from deadletters.conf import conf
from deadletters.lifecycle.policies.decisions import serialize_policies
from deadletters.models import DeadLetter, Generation, ItemState, RecoveryItem, RecoveryPolicy, RecoveryRun, RunKind
from deadletters.models.recovery import DeployRetry
from deadletters.triage.groups.queries.sources import get_builds
from queues.conf import UNVERSIONED
from queues.conf import conf as queues_conf
from queues.core.sources import SOURCES
from queues.db import fetch_all


def build_retry_letters(group_id: UUID, build: str, source: str = "") -> QuerySet[DeadLetter]:
    """Return the letters of a group that are eligible for a retry on a build of a source or of the project."""
    params = [group_id, build, source, conf().deploy_retry_days]
    eligible = RawSQL("SELECT * FROM deadletters_build_retry_letters(%s, %s, %s, %s, now())", params)
    return DeadLetter.objects.filter(dead_letter_id__in=eligible)


def build_retry_groups(
    build: str, after: UUID | None, limit: int, source: str = ""
) -> tuple[Sequence[UUID], UUID | None]:
    """Scan `limit` groups in id order. Return those that need a build retry, and the next `after` (None at the end)."""
    sql = "SELECT group_id, is_due FROM deadletters_build_retry_groups(%s, %s, %s, %s, %s)"
    rows = fetch_all(sql, [build, source, conf().deploy_retry_days, after or UUID(int=0), limit])
    due_group_ids = [group_id for group_id, is_due in rows if is_due]
    next_after = rows[-1].group_id if len(rows) == limit else None
    return due_group_ids, next_after


def simulate_retries(policies: Sequence[RecoveryPolicy], limit: int) -> dict[UUID, int]:
    """Return the letters that these policies would retry on the running builds, each with the ID of its policy."""
    sql = """
        SELECT c.dead_letter_id, p.policy_id
          FROM (SELECT DISTINCT build, source FROM deadletters_generations
                 WHERE deployed_at IS NOT NULL AND build <> %(unversioned)s
                   AND NOT deadletters_is_replaced(build, source)) b
         CROSS JOIN LATERAL (
               SELECT * FROM deadletters_build_retry_candidates(
                      b.build, b.source, %(max_age_days)s, now(), %(policies)s::jsonb)
                LIMIT %(limit)s) c
         CROSS JOIN LATERAL (SELECT deadletters_get_facts(l) AS facts FROM wh_dead_letters l
                              WHERE l.dead_letter_id = c.dead_letter_id LIMIT 1) letter
         CROSS JOIN LATERAL deadletters_evaluate_policy(letter.facts, %(policies)s::jsonb) p
         LIMIT %(limit)s
    """
    params = {
        "policies": serialize_policies(policies),
        "unversioned": UNVERSIONED,
        "max_age_days": conf().deploy_retry_days,
        "limit": limit,
    }
    rows = fetch_all(sql, params)
    return {row.dead_letter_id: row.policy_id for row in rows}


def get_deploy_retries(policies: Sequence[RecoveryPolicy]) -> list[DeployRetry]:
    """Return whether a deploy sends the letters of each policy, judging by the latest build of its source."""
    latest = Generation.objects.order_by("source", "-last_seen_at").distinct("source")
    builds = {"": queues_conf().generation, **dict(latest.values_list("source", "build"))}

    def get_retry(policy: RecoveryPolicy) -> DeployRetry:
        if not policy.retries_after_deploy:
            return DeployRetry.OFF
        build_source = "" if policy.source in SOURCES else policy.source  # The built-in queues run the project's build.
        build = builds.get(build_source, UNVERSIONED)
        return DeployRetry.NO_BUILD if build == UNVERSIONED else DeployRetry.ON

    return [get_retry(policy) for policy in policies]


@dataclass(frozen=True, kw_only=True)
class BuildRetrySummary:
    """The number of groups retried on a build, and the number of items in each state."""

    generation: Generation
    groups: int
    totals: Mapping[str, int]

    @property
    def letters(self) -> int:
        return sum(self.totals.values())


def summarize_recent_builds(limit: int = 10, source: str | None = None) -> Sequence[BuildRetrySummary]:
    """Summarise the latest builds, or a source's, newest first. The project's services share a build's counts."""
    generations = get_builds(source).order_by("-first_seen_at", "-id")[:limit]
    builds = {generation.build for generation in generations}
    runs = RecoveryRun.objects.filter(kind=RunKind.BUILD_RETRY, generation__in=builds).order_by()
    retried_groups = set(runs.values_list("generation_source", "generation", "group_id"))
    group_counts = Counter((build_source, build) for build_source, build, _group_id in retried_groups)
    items = RecoveryItem.objects.filter(run__in=runs).order_by()
    rows = items.values_list("run__generation_source", "run__generation", "state").annotate(count=Count("*"))
    item_counts = {(build_source, build, state): count for build_source, build, state, count in rows}
    return [
        BuildRetrySummary(
            generation=generation,
            groups=group_counts[generation.source, generation.build],
            totals={state: item_counts.get((generation.source, generation.build, state), 0) for state in ItemState},
        )
        for generation in generations
    ]
