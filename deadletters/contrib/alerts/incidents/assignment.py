"""Add failing queued messages and new dead letters to incidents, and start new incidents where needed.

An `IncidentMessage` row links a message to its incident. The rows come about in two ways:

- `assign_queued_messages` creates rows for the queued messages that `lanes` has found failing.
- When a letter arrives, fails again or is held by the system, a database trigger *notes* it, by adding a row without an
  incident (`sql/incidents.sql`). `assign_letters` then chooses the incident.

Each alert rule keeps at most one assigned row for a message. A queued message stays in its incident when it becomes a
letter, so it cannot page an operator twice. It moves only if its error changes category (`rules.leaves_incident`).

Not every noted letter is a new failure. Unless an earlier letter already belongs to an incident, it goes to a separate
incident that has only earlier letters.

The caller must lock the alert rule.
"""

import time
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from django.db.models import F

from deadletters.contrib.alerts.conditions import get_settled_groups, matches_type
from deadletters.contrib.alerts.incidents import rules
from deadletters.contrib.alerts.incidents.errors import (
    Categorizer,
    QueuedError,
    categorize_unreachable,
    get_letter_facts,
    load_queued_errors,
)
from deadletters.contrib.alerts.incidents.facts import LaneFacts, Outcome
from deadletters.contrib.alerts.incidents.lanes import Lane, LaneKey, QueueState, read_lane_facts
from deadletters.contrib.alerts.models import AlertRule, Emergency, Incident, IncidentCategory, IncidentMessage
from deadletters.groups.queries import group_types, sources
from deadletters.groups.queries.message_types import MAX_TYPE_LENGTH
from deadletters.models import FailureGroup, GroupFingerprint, GroupState, ItemState, RunKind
from deadletters.models.letters import RETIRED_VERSIONS
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.db import Row, execute, fetch_all, uuid_array
from queues.masking.text import mask_text
from queues.models import ServiceInstance

BATCH_SIZE = 5_000
CONFIRMED_AFTER = timedelta(seconds=20)
"""How long to wait before confirming that a lane is overdue, if workers are running.

A lane that has just been resumed looks overdue until a worker reaches it. So a new incident about an overdue lane is
first evaluated after this delay.
"""
UNREACHABLE_TITLE = "Destination unreachable"
NOT_DRAINED_TITLE = "Overdue messages"

# Reads a batch of the rows that the triggers have noted (`n`), each with its letter (`l`) and group (`g`). `known` is
# the row that already links the same letter, or its queued message, to an incident.
#
# `n.failed_at` is set for a new failure, and is NULL for an earlier letter. The computed columns are:
#
# - logged_failing_since: when the message began to fail, according to the delivery log. It is NULL for an imported
#   letter, and for a letter that already has a `known` row.
# - regressed_at: when the group was marked as regressed. It is NULL if the letter failed before the regression began.
# - awaits_roll_up: the group is resolved, but has changes in `deadletters_group_deltas` that the roll-up job has not
#   applied yet. That job may mark the group as regressed.
# - failed_again_after_deploy: an automatic retry after a deploy has failed with the same error as before.
# - is_removed_without_block: an operator has dead-lettered the message by hand. The letter blocks no stream, and the
#   system does not hold it.
#
# `rule_id + 0` keeps the planner from reading all rows of the rule. `docs/sql.md` explains `OFFSET 0`.
_NOTED_LETTERS_SQL = f"""
SELECT n.id, n.dead_letter_id, n.failed_at, n.first_failed_at AS noted_at,
       l.source_table, left(l.message_type, {MAX_TYPE_LENGTH}) AS message_type, l.cause, l.failure_reason,
       l.source_reason, l.error_class, l.error_code, l.error_fingerprint AS fingerprint, g.group_id,
       left(coalesce(CASE l.source_table WHEN '{OUTBOX}' THEN l.destination
                                         WHEN '{PERSPECTIVES}' THEN l.perspective_name END,
                     l.message_type), {MAX_TYPE_LENGTH}) AS lane,
       CASE WHEN l.origin IS NULL AND known.id IS NULL
            THEN queues_get_failing_since(l.source_table, l.source_id, l.cycle) END AS logged_failing_since,
       CASE WHEN n.failed_at IS NOT NULL AND g.state = '{GroupState.REGRESSED}'
             AND l.dead_lettered_at >= coalesce(g.regressed_after, g.state_at)
            THEN g.state_at END AS regressed_at,
       -- The roll-up has yet to mark the group as regressed.
       g.state = '{GroupState.RESOLVED}' AND n.failed_at IS NOT NULL AND EXISTS (
           SELECT FROM deadletters_group_deltas d WHERE d.fingerprint = f.fingerprint) AS awaits_roll_up,
       n.failed_at IS NULL AND EXISTS (
           SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
            WHERE i.item_id = l.current_item_id AND i.state = '{ItemState.FAILED_AGAIN}'
              AND r.kind = '{RunKind.BUILD_RETRY}' OFFSET 0) AS failed_again_after_deploy,
       n.failed_at IS NULL AND l.cause = 'operator' AND l.hold_reason IS NULL AND NOT EXISTS (
           SELECT FROM queues_stream_blocks b WHERE b.dead_letter_id = l.dead_letter_id OFFSET 0
       ) AS is_removed_without_block,
       known.id AS known_id, known.incident_id AS known_incident_id
  FROM (SELECT * FROM deadletters_incident_messages
         WHERE rule_id = %(rule_id)s AND incident_id IS NULL AND id > %(after)s ORDER BY id LIMIT %(limit)s) n
  LEFT JOIN LATERAL (SELECT * FROM wh_dead_letters WHERE dead_letter_id = n.dead_letter_id LIMIT 1) l ON true
  LEFT JOIN LATERAL (
       SELECT id, incident_id FROM deadletters_incident_messages
        WHERE dead_letter_id = n.dead_letter_id AND rule_id + 0 = n.rule_id AND incident_id IS NOT NULL
       UNION ALL
       SELECT id, incident_id FROM deadletters_incident_messages queued
        WHERE message_id = l.source_id AND rule_id + 0 = n.rule_id
          AND (SELECT source FROM deadletters_incidents WHERE id = queued.incident_id) = l.source_table
       LIMIT 1) known ON true
  LEFT JOIN deadletters_group_fingerprints f
         ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
  LEFT JOIN deadletters_failure_groups g USING (group_id)
 ORDER BY n.id
"""  # noqa: S608 - built from constants

# Assigns rows to incidents in bulk. A row keeps its `first_failed_at` if the new value is NULL.
_UPDATE_ROWS_SQL = """
UPDATE deadletters_incident_messages n
   SET incident_id = new.incident_id, dead_letter_id = new.dead_letter_id,
       first_failed_at = coalesce(new.first_failed_at, n.first_failed_at)
  FROM unnest(%s::bigint[], %s::uuid[], %s::uuid[], %s::timestamptz[])
       AS new(id, incident_id, dead_letter_id, first_failed_at)
 WHERE n.id = new.id
"""

# A change of the fingerprint rules can split a new group off an old one. For each such new group, this selects when its
# error was last recorded under the old rules. `replaces` lists the old fingerprints, which stay in the old group.
_SPLIT_TIMES_SQL = """
SELECT new.group_id, max(greatest(s.last_seen_at, s.created_at))
  FROM deadletters_group_fingerprints new
  JOIN deadletters_group_fingerprints old ON old.fingerprint = ANY (new.replaces) AND old.group_id <> new.group_id
  JOIN deadletters_fingerprint_sources s ON (s.fingerprint, s.version) = (old.fingerprint, old.version)
 WHERE new.group_id = ANY (%s::uuid[]) AND old.version = ANY (%s)
 GROUP BY 1
"""


class IncidentKey(NamedTuple):
    """Identifies one error in one lane. Successive incidents of that error have the same key.

    Attributes:
        error: The ID of the error's group. An error that has no group yet is identified by its fingerprint.
        has_own_failures: True for incidents of new failures. False for incidents of earlier letters.
    """

    source: str
    lane: str
    category: str
    error: str
    has_own_failures: bool


class Failure(NamedTuple):
    """A failed message that has yet to be assigned to an incident.

    Attributes:
        fingerprint: Empty if the message's destination is unreachable.
        is_new: True for a new failure. False for an earlier letter, which has just been held or has just failed a
            recovery. It becomes the `has_own_failures` of the incident.
    """

    source: str
    lane: str
    category: IncidentCategory
    fingerprint: str
    first_failed_at: datetime
    is_new: bool = True


class LatestIncidents:
    """Assigns a batch of failures to incidents.

    A failure either joins the latest incident with the same error and lane, or starts a new incident. Call `add` for
    each failure, and then `save` once.

    Attributes:
        groups: The failure group of each fingerprint.
        split_times: The result of `_SPLIT_TIMES_SQL`, by group ID.
        latest: The latest incident for each key.
        regression_times: When the rule last noticed a regression, for each `IncidentKey.error`.
        known_errors: The errors that have had an incident of new failures in any lane, and so never count as new.
        changed: The incidents that failures of this batch have joined or started.
        replaced: The finished incidents whose error has returned and started a new incident.
    """

    def __init__(self, context: rules.Context, fingerprints: Collection[str], lanes: Mapping[LaneKey, LaneFacts]):
        self.context = context
        self.rule = context.rule
        self.lanes = lanes
        # A group has several fingerprints after a merge, or after an edit of the failing line.
        group_ids = GroupFingerprint.objects.filter(fingerprint__in=fingerprints).values("group")
        related = GroupFingerprint.objects.filter(group__in=group_ids).select_related("group")
        self.groups = {link.fingerprint: link.group for link in related}
        self.split_times: dict[UUID, datetime] = {}
        if successor_ids := [link.group_id for link in related if link.replaces]:
            self.split_times = dict(fetch_all(_SPLIT_TIMES_SQL, [uuid_array(successor_ids), list(RETIRED_VERSIONS)]))
        incidents = self.rule.incidents.filter(fingerprint__in={*fingerprints, *self.groups})
        self.latest: dict[IncidentKey, Incident] = {}
        self.regression_times: dict[str, datetime] = {}
        # Oldest first, so that the latest incident of each key overwrites the earlier ones.
        for incident in incidents.order_by(F("last_failed_at").asc(nulls_first=True)):
            error = self._get_error_id(incident.fingerprint)
            key = IncidentKey(incident.source, incident.lane, incident.category, error, incident.has_own_failures)
            self.latest[key] = incident
            if incident.regressed_at:
                self.regression_times[error] = max(
                    incident.regressed_at, self.regression_times.get(error, incident.regressed_at)
                )
        self.known_errors = {key.error for key in self.latest if key.has_own_failures}
        self.changed: set[Incident] = set()
        self.replaced: set[Incident] = set()

    def _get_error_id(self, fingerprint: str) -> str:
        """Return the ID of the fingerprint's group, or the fingerprint itself if it has no group."""
        group = self.groups.get(fingerprint)
        return str(group.pk) if group else fingerprint

    def add(self, failure: Failure) -> Incident:
        """Return the incident to which a failure belongs, starting one if necessary. Nothing is stored until `save`."""
        error = self._get_error_id(failure.fingerprint)
        key = IncidentKey(failure.source, failure.lane, failure.category, error, failure.is_new)
        incident = self.latest.get(key)
        if incident is None or not self._continues(incident, failure):
            incident = self.latest[key] = self._start(failure, previous=incident)
        incident.started_at = min(incident.started_at, failure.first_failed_at)
        # `last_failed_at` stays None in an incident of earlier letters.
        if incident.last_failed_at:
            incident.last_failed_at = max(incident.last_failed_at, failure.first_failed_at)
        self.changed.add(incident)
        return incident

    def _continues(self, incident: Incident, failure: Failure) -> bool:
        """Return True if `failure` belongs to `incident`, and False if it should start a new incident."""
        if incident.is_finished:
            return False
        lane = self.lanes[failure.source, failure.lane]
        if incident.category == IncidentCategory.TERMINAL and incident.emergency:
            if incident in self.changed:
                return True  # Another letter of this batch has joined, so the burst is still going on.
            recent_letters = self._count_recent_burst_letters(incident)
            return rules.continues_terminal_emergency(
                incident, failure.first_failed_at, lane, self.context, recent_letters=recent_letters
            )
        return rules.continues(incident, failure.first_failed_at, lane, self.context)

    def _count_recent_burst_letters(self, incident: Incident) -> int:
        """Count the recent letters in all `Terminal` emergencies of the incident's lane, up to `EMERGENCY_SIZE`."""
        bursts = self.rule.incidents.filter(
            source=incident.source, lane=incident.lane, emergency=Emergency.TERMINAL_LETTERS
        )
        recent = self.rule.incident_messages.filter(
            incident__in=bursts, first_failed_at__gt=self.context.now - rules.CLUSTER_WINDOW
        )
        return recent[: rules.EMERGENCY_SIZE].count()

    def _start(self, failure: Failure, *, previous: Incident | None) -> Incident:
        """Return a new, unsaved incident for `failure`. `previous` is the same error's last incident, if any."""
        incident = Incident(
            rule=self.rule,
            source=failure.source,
            lane=failure.lane,
            category=failure.category,
            fingerprint=failure.fingerprint,
            started_at=failure.first_failed_at,
            last_failed_at=failure.first_failed_at if failure.is_new else None,
            regressed_at=self.regression_times.get(self._get_error_id(failure.fingerprint)),
            due_at=self.rule.created_at,  # A time in the past, so that the new incident is read first.
        )
        if previous:
            incident.notified_at = previous.notified_at
            # If the error has returned within the quiet period, continue the count of its announced incidents, which
            # shows whether it is flapping. Otherwise, the count restarts at 0.
            if not rules.is_quiet(previous, failure.first_failed_at, self.context):
                incident.recurrences = previous.recurrences
                if previous.is_announced:
                    incident.recurrences += 1
            if previous.is_finished:
                self.replaced.add(previous)
        elif failure.is_new and (group := self.groups.get(failure.fingerprint)):
            is_known = str(group.pk) in self.known_errors
            incident.is_new_error = not is_known and _is_new_error(self.rule, group, self.split_times.get(group.pk))
        return incident

    def save(self) -> None:
        """Store the new and changed incidents, and delete the finished incidents that new ones have replaced."""
        Incident.objects.bulk_create(
            self.changed,
            update_conflicts=True,
            unique_fields=["id"],
            update_fields=["started_at", "last_failed_at", "error_title"],
        )
        Incident.objects.filter(pk__in=[incident.pk for incident in self.replaced]).delete()


def assign_queued_messages(
    context: rules.Context, source: str, lane: Lane, lane_facts: LaneFacts, categorizer: Categorizer
) -> None:
    """Add a lane's failing queued messages to incidents. Messages that already belong to an incident are skipped."""
    rule = context.rule
    summaries_by_message = {message_id: summary for summary in lane.failing for message_id in summary.failed_ids}
    known = rule.incident_messages.filter(message_id__in=summaries_by_message, incident__source=source)
    known_ids = set(known.values_list("message_id", flat=True))
    errors = load_queued_errors(source, summaries_by_message.keys() - known_ids)
    failures = []
    for error in errors.values():
        summary = summaries_by_message[error.message_id]
        if not _covers(rule, lane, error):
            continue
        # The failure of an unreachable destination is not specific to a message, so it has no fingerprint.
        if summary.state == QueueState.UNREACHABLE:
            category = categorize_unreachable(lane.name)
            failure = Failure(source, lane.name, category, fingerprint="", first_failed_at=summary.since)
            failures.append((failure, error))
        elif error.failing_since:
            category = categorizer.get_category(error.facts, lane.name)
            failure = Failure(source, lane.name, category, error.fingerprint.value, error.failing_since)
            failures.append((failure, error))
    if not failures:
        return

    fingerprints = {failure.fingerprint for failure, _error in failures}
    incidents = LatestIncidents(context, fingerprints, {(source, lane.name): lane_facts})
    rows = []
    for failure, error in sorted(failures, key=lambda pair: pair[0].first_failed_at):
        incident = incidents.add(failure)
        if not incident.error_title:
            incident.error_title = mask_text(error.hide_secrets().title) if failure.fingerprint else UNREACHABLE_TITLE
        row = IncidentMessage(
            rule=rule, incident=incident, message_id=error.message_id, first_failed_at=failure.first_failed_at
        )
        rows.append(row)
    incidents.save()
    IncidentMessage.objects.bulk_create(rows)


def _covers(rule: AlertRule, lane: Lane, error: QueuedError) -> bool:
    """Return True if the rule's `message_type` is empty, or matches the name of the lane or the message's type."""
    return not rule.message_type or matches_type(rule, lane.name) or matches_type(rule, error.facts.message_type)


def start_not_drained_incident(context: rules.Context, source: str, lane: Lane) -> None:
    """Start a `NOT_DRAINED` incident, which says that a lane has due messages that no worker runs.

    Nothing happens if the lane already has an unfinished incident of this category, if the rule does not cover the
    lane's messages, or if the rule is younger than `rules.REPORT_AFTER`.
    """
    rule, now = context.rule, context.now
    key = {"source": source, "lane": lane.name, "category": IncidentCategory.NOT_DRAINED, "fingerprint": ""}
    if rule.created_at > now - rules.REPORT_AFTER or rule.incidents.filter(**key, due_at__isnull=False).exists():
        return
    oldest_messages = load_queued_errors(source, [summary.message_id for summary in lane.messages])
    if any(_covers(rule, lane, error) for error in oldest_messages.values()):
        due_at = now + CONFIRMED_AFTER if ServiceInstance.objects.working().exists() else now
        rule.incidents.create(**key, error_title=NOT_DRAINED_TITLE, started_at=now, last_failed_at=now, due_at=due_at)


def assign_letters(context: rules.Context, categorizer: Categorizer, *, deadline: float) -> None:
    """Add the letters that have recently arrived, failed again or been held to incidents.

    A database trigger has recorded each such letter in an `IncidentMessage` row without an incident. The rows are
    processed in batches, until `time.monotonic()` reaches `deadline`. A letter that has no group yet is left for a
    later check.
    """
    params = {"rule_id": context.rule.pk, "after": 0, "limit": BATCH_SIZE}
    while rows := fetch_all(_NOTED_LETTERS_SQL, params):
        _assign_batch(context, _filter_noted_letters(context.rule, rows), categorizer)
        if len(rows) < BATCH_SIZE or time.monotonic() >= deadline:
            break
        params["after"] = rows[-1].id


def _filter_noted_letters(rule: AlertRule, rows: Sequence[Row]) -> list[Row]:
    """Return the rows whose letters can be assigned to an incident now, with one row for each letter.

    `rows` are unassigned `IncidentMessage` rows, as read by `_NOTED_LETTERS_SQL`. The rows that are not returned are
    of two kinds:

    - A row that needs no incident is deleted. For example, it repeats a letter, or the rule does not cover its type.
    - A row whose group is not ready is left for a later check. For example, the group has no title yet.
    """
    message_types = {row.message_type for row in rows} - {None}  # A deleted letter has none.
    covered_types = {name for name in message_types if matches_type(rule, name)}
    groups = get_settled_groups().filter(pk__in={row.group_id for row in rows} - {None})
    settled_group_ids = set(groups.values_list("pk", flat=True))
    rows_by_letter = {}
    needless_ids = []
    for row in rows:
        # These need no alert: a retry after a deploy that ended in the same error, and a message that an operator has
        # dead-lettered by hand.
        is_expected = row.failed_again_after_deploy or row.is_removed_without_block
        if row.message_type not in covered_types or row.dead_letter_id in rows_by_letter or is_expected:
            needless_ids.append(row.id)
        else:
            rows_by_letter[row.dead_letter_id] = row
    IncidentMessage.objects.filter(pk__in=needless_ids).delete()
    return [row for row in rows_by_letter.values() if row.group_id in settled_group_ids and not row.awaits_roll_up]


def _assign_batch(context: rules.Context, rows: Sequence[Row], categorizer: Categorizer) -> None:
    """Assign a batch of letters to incidents. `rows` are their unassigned `IncidentMessage` rows.

    A letter may already have an older row (`known_id`) that links it to an incident, for example from when its message
    was still queued. In that case, the older row is updated, and the unassigned row is deleted.
    """
    if not rows:
        return
    lanes = read_lane_facts({(row.source_table, row.lane) for row in rows}, {}, context.now)
    incidents = LatestIncidents(context, {row.fingerprint for row in rows}, lanes)
    known_incidents = Incident.objects.in_bulk({row.known_incident_id for row in rows} - {None})
    updates = []
    moved_letters = Counter[Incident]()
    regressed_ids = set()
    for row in rows:
        category = categorizer.get_category(get_letter_facts(row), row.lane)
        current_incident = known_incidents.get(row.known_incident_id)
        if current_incident and not rules.leaves_incident(current_incident, category):
            incident = current_incident
            first_failed_at = None  # The row keeps its time.
        else:
            failure = _build_failure(row, category)
            incident = incidents.add(failure)
            first_failed_at = failure.first_failed_at
            if current_incident:
                moved_letters[current_incident] += 1
        updates.append((row.known_id or row.id, incident.pk, row.dead_letter_id, first_failed_at))
        # Record a regression only once, and only if it happened after the rule was created.
        if row.regressed_at and row.regressed_at > (incident.regressed_at or context.rule.created_at):
            regressed_ids.add(incident.pk)

    incidents.save()
    row_ids, incident_ids, letter_ids, times = map(list, zip(*updates, strict=True))
    execute(_UPDATE_ROWS_SQL, [row_ids, uuid_array(incident_ids), uuid_array(letter_ids), times])
    IncidentMessage.objects.filter(pk__in=[row.id for row in rows if row.known_id]).delete()
    Incident.objects.filter(pk__in=regressed_ids).update(regressed_at=context.now)
    for incident, count in moved_letters.items():
        incident.outcomes[Outcome.MOVED] = incident.outcomes.get(Outcome.MOVED, 0) + count
        incident.save(update_fields=["outcomes"])


def _build_failure(row: Row, category: IncidentCategory) -> Failure:
    """Return the `Failure` for a row of `_NOTED_LETTERS_SQL`."""
    first_failed_at = row.failed_at or row.noted_at  # An earlier letter has no `failed_at`.
    # The message may have been failing long before it became a letter. A `Terminal` failure counts from the letter's
    # arrival, whatever failed before.
    if row.logged_failing_since and category is not IncidentCategory.TERMINAL:
        first_failed_at = min(first_failed_at, row.logged_failing_since)
    # A letter that is moving out of another incident (`known_id`) counts as a new failure too.
    is_new = row.failed_at is not None or row.known_id is not None
    return Failure(row.source_table, row.lane, category, row.fingerprint, first_failed_at, is_new)


def _is_new_error(rule: AlertRule, group: FailureGroup, split_at: datetime | None) -> bool:
    """Return True if a group's error is new to a rule, because it first occurred after the rule was created.

    If the rule is limited to a source or a message type, the error only has to be new for that source or type.

    A group that was split off another is never new as a whole, because its error was known before the fingerprint rules
    changed. The error can still be new for a source or type, if it first occurred there after `split_at`.
    """
    # An imported failure can be much older than its group, so prefer the time at which the group became NEW.
    created_at = group.state_at if group.state == GroupState.NEW else group.first_seen_at
    if created_at >= rule.created_at and not split_at:
        return True
    # The group as a whole is not new. Its error may still be new to the rule's source or message type.
    since = max(rule.created_at, split_at or rule.created_at)
    if rule.source and sources.get_changes(rule.source, since, limit=1, group_ids=[group.pk]).new:
        return True
    if not rule.message_type:
        return False
    types = group_types.list_types([group.pk], prefix=rule.message_type, source=rule.source)[group.pk]
    return all(group_type.first_seen_at > since for group_type in types)
