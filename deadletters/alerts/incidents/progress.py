"""Read what has become of the letters of an incident, whichever groups they are in now."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.db.models import Q

from deadletters.lifecycle.policies.decisions import LetterDecision, decide
from deadletters.lifecycle.rules import UNRESOLVED
from deadletters.models import Decision, DecisionKind, Disposition, Incident, RecoveryItem, RecoveryStatus, RunKind
from deadletters.models.letters import WAIT_KEY_SQL
from deadletters.triage.groups.queries.message_types import MAX_TYPE_LENGTH
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.db import Row, fetch_all

PAGE_SIZE = 5_000
SAMPLE_SIZE = 20
"""The newest letters of each kind, on each page, whose wait is examined. So is the oldest."""

_KINDS_SQL = f"""
SELECT k.*, f.group_id,
       deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[k.source], %(now)s) AS is_muted
  FROM (SELECT l.fingerprint, l.version, l.source, l.task, l.status, l.is_duplicate, l.lane, l.is_held,
               -- A person who releases a letter gives automation its time again.
               min(greatest(n.first_failed_at, l.decided_at)) AS since, array_agg(DISTINCT l.build) AS builds,
               count(*) AS letters, max(n.id) AS last_id,
               array_agg(n.id) FILTER (WHERE l.status IS NULL OR l.status <> ALL (%(unfinished)s)) AS finished_rows,
               (array_agg(n.dead_letter_id ORDER BY n.id DESC))[:{SAMPLE_SIZE}]
               || (array_agg(n.dead_letter_id ORDER BY n.id))[1] AS sample_ids
          FROM (SELECT * FROM deadletters_incident_letters
                 WHERE rule_id = %(rule_id)s AND incident_id = %(incident_id)s AND id > %(after)s
                 ORDER BY id LIMIT %(limit)s) n
          LEFT JOIN LATERAL (
               SELECT error_fingerprint AS fingerprint, error_fingerprint_version AS version, source_table AS source,
                      left(message_type, {MAX_TYPE_LENGTH}) AS task, recovery_status AS status,
                      duplicate_of IS NOT NULL AS is_duplicate, generation AS build, decided_at,
                      operator_disposition = {Disposition.HOLD_INDEFINITELY} AS is_held,
                      CASE source_table WHEN '{OUTBOX}' THEN destination WHEN '{PERSPECTIVES}' THEN perspective_name
                           ELSE left(message_type, {MAX_TYPE_LENGTH}) END AS lane,
                      {WAIT_KEY_SQL} AS kind
                 FROM wh_dead_letters WHERE dead_letter_id = n.dead_letter_id LIMIT 1) l ON true
         GROUP BY 1, 2, 3, 4, 5, 6, 7, 8, l.kind) k
  LEFT JOIN deadletters_group_fingerprints f USING (fingerprint, version)
  LEFT JOIN deadletters_failure_groups g USING (group_id)
 ORDER BY k.letters DESC, k.task
"""  # noqa: S608 - built from constants
_STATUS_NAMES = {
    RecoveryStatus.RECOVERED: "recovered",
    RecoveryStatus.REDELIVERED: "sent again but unconfirmed",
    RecoveryStatus.PERMANENTLY_FAILED: "given up",
    RecoveryStatus.RECOVERING: "recovering",
    RecoveryStatus.PENDING: "open",
    RecoveryStatus.HELD: "held",
    None: "deleted",
}
_DUE_NOW = (Decision.SCHEDULED, Decision.IN_RUN, Decision.QUEUED, Decision.SENT, Decision.RETRYING)
RECOVERED, DUPLICATE = _STATUS_NAMES[RecoveryStatus.RECOVERED], "closed as a duplicate"


class Wait(NamedTuple):
    """The wait of one letter, which is now in `group_id` if it has a group."""

    decision: LetterDecision
    group_id: UUID | None


@dataclass(kw_only=True)
class Progress:
    """The letters of an incident. Tasks are not masked.

    Attributes:
        counts: The number of letters by what has become of them, in the words of a notification.
        other_groups: The number of letters that are in another group now, by that group and their task.
        unfinished_in_group: The number of open, held and recovering letters that are still in the incident's group.
        finished_rows: The IDs of the `IncidentLetter` rows of the letters that are closed or deleted.
        tasks, sources: Those of the letters that are not muted.
        builds: The builds on which those letters last failed.
        lanes: By task, the source and the type, destination or perspective of the unfinished letters.
        person_waits: For each task that needs a person, the wait of one such letter.
        automatic_waits: The same for the letters that automation has.
        other_waits: The same for those that are set aside.
        failing_since: For each task that automation has, when we first saw such a letter fail, unless it is set aside.
        failing_groups: For each of those tasks, the groups that such letters are in now.
        deploy_retries: The tasks that have a letter in a retry after a deploy.
        retry_at: The earliest known time of a retry.
        is_automatic: Automation has not finished with some letter.
    """

    counts: Counter[str] = field(default_factory=Counter)
    other_groups: Counter[tuple[UUID, str]] = field(default_factory=Counter)
    unfinished_in_group: int = 0
    finished_rows: list[int] = field(default_factory=list)
    tasks: list[str] = field(default_factory=list)
    sources: set[str] = field(default_factory=set)
    builds: set[str] = field(default_factory=set)
    lanes: dict[str, set[tuple[str, str]]] = field(default_factory=dict)
    person_waits: dict[str, Wait] = field(default_factory=dict)
    automatic_waits: dict[str, Wait] = field(default_factory=dict)
    other_waits: dict[str, Wait] = field(default_factory=dict)
    failing_since: dict[str, datetime] = field(default_factory=dict)
    failing_groups: dict[str, set[UUID]] = field(default_factory=dict)
    deploy_retries: set[str] = field(default_factory=set)
    retry_at: datetime | None = None
    is_automatic: bool = False

    @property
    def is_muted(self) -> bool:
        """True if every letter that still exists is muted."""
        return not self.tasks and self.counts.total() > self.counts[_STATUS_NAMES[None]]


def read_progress(incident: Incident, now: datetime) -> Progress:
    """Read all letters of an incident, in pages, so that no statement takes long."""
    progress = Progress()
    params = {"rule_id": incident.rule_id, "incident_id": incident.pk, "after": 0, "limit": PAGE_SIZE, "now": now}
    params["unfinished"] = [status.value for status in UNRESOLVED]
    while kinds := fetch_all(_KINDS_SQL, params):
        for kind in kinds:
            _count(progress, kind, incident.group_id)
        _add_waits(progress, [kind for kind in kinds if kind.status in UNRESOLVED], now)
        if sum(kind.letters for kind in kinds) < PAGE_SIZE:
            break
        params["after"] = max(kind.last_id for kind in kinds)
    progress.tasks = list(dict.fromkeys(progress.tasks))
    return progress


def _count(progress: Progress, kind: Row, group_id: UUID) -> None:
    progress.counts[DUPLICATE if kind.is_duplicate else _STATUS_NAMES[kind.status]] += kind.letters
    progress.finished_rows += kind.finished_rows or []
    if kind.group_id and kind.group_id != group_id:
        progress.other_groups[kind.group_id, kind.task] += kind.letters
    elif kind.status in UNRESOLVED:
        progress.unfinished_in_group += kind.letters
    if kind.task is not None and not kind.is_muted:
        progress.tasks.append(kind.task)
        progress.sources.add(kind.source)
        progress.builds.update(kind.builds)
        if kind.status in UNRESOLVED:
            progress.lanes.setdefault(kind.task, set()).add((kind.source, kind.lane or ""))


def _add_waits(progress: Progress, kinds: list[Row], now: datetime) -> None:
    samples = {letter_id: kind for kind in kinds for letter_id in kind.sample_ids}
    decisions = decide(list(samples), now=now)
    for letter_id, kind in samples.items():
        decision = decisions.get(letter_id)
        if decision is None or decision.kind is DecisionKind.CLOSED:
            progress.is_automatic = True  # It has changed since it was counted, so the end waits for the next check.
            continue
        progress.is_automatic |= decision.is_automatic or kind.status == RecoveryStatus.RECOVERING
        wait = Wait(decision, kind.group_id)
        if decision.needs_person:
            progress.person_waits.setdefault(kind.task, wait)
        elif decision.is_automatic:
            _add_automatic_wait(progress, kind, wait, now)
        else:
            progress.other_waits.setdefault(kind.task, wait)
    automatic_ids = [letter_id for letter_id, decision in decisions.items() if decision.is_automatic]
    progress.deploy_retries.update(samples[letter_id].task for letter_id in _find_deploy_retries(automatic_ids, now))


def _find_deploy_retries(letter_ids: list[UUID], now: datetime) -> list[UUID]:
    """Return those of the letters that were in a retry after a deploy at `now`, even if it has just ended."""
    items = RecoveryItem.objects.filter(dead_letter_id__in=letter_ids, run__kind=RunKind.BUILD_RETRY)
    return list(items.filter(Q(ended_at=None) | Q(ended_at__gte=now)).values_list("dead_letter_id", flat=True))


def _add_automatic_wait(progress: Progress, kind: Row, wait: Wait, now: datetime) -> None:
    progress.automatic_waits.setdefault(kind.task, wait)
    if not kind.is_muted and not kind.is_held:
        progress.failing_since[kind.task] = min(kind.since, progress.failing_since.get(kind.task, kind.since))
        if kind.group_id:
            progress.failing_groups.setdefault(kind.task, set()).add(kind.group_id)
    if retry_at := wait.decision.waits_until or (now if wait.decision.decision in _DUE_NOW else None):
        progress.retry_at = max(min(progress.retry_at or retry_at, retry_at), now)
