"""Give the letters that the triggers have noted to incidents. Callers lock the rule."""

import time
from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from uuid import UUID

from django.db.models import DateTimeField, Func, OuterRef, Subquery
from django.db.models.functions import Least

from deadletters.alerts.conditions import get_settled_groups, matches_type
from deadletters.conf import conf
from deadletters.models import AlertRule, DeadLetter, FailureGroup, GroupAlias, GroupState, Incident, IncidentLetter
from deadletters.triage.groups.queries import group_types, sources
from deadletters.triage.groups.queries.message_types import MAX_TYPE_LENGTH
from queues.db import Row, fetch_all

BATCH_SIZE = 5_000

_FIRST_FAILED_ATTEMPT = Subquery(
    DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"), origin__isnull=True).values(
        at=Func("source_table", "source_id", "cycle", function="queues_get_failing_since", output_field=DateTimeField())
    )
)

# A resolved group that has failed waits for the roll-up, which marks it as regressed.
_UNASSIGNED_SQL = f"""
SELECT n.id, n.dead_letter_id, n.failed_at, l.message_type, g.group_id,
       g.state = 'resolved' AND n.failed_at IS NOT NULL AND EXISTS (
           SELECT FROM deadletters_group_deltas d WHERE d.fingerprint = f.fingerprint) AS awaits_roll_up,
       ARRAY(SELECT o.incident_id FROM deadletters_incident_letters o
              WHERE o.dead_letter_id = n.dead_letter_id AND o.rule_id + 0 = n.rule_id AND o.incident_id IS NOT NULL
       ) AS incident_ids
  FROM (SELECT * FROM deadletters_incident_letters
         WHERE rule_id = %(rule_id)s AND incident_id IS NULL AND id > %(after)s ORDER BY id LIMIT %(limit)s) n
  LEFT JOIN LATERAL (
       SELECT left(message_type, {MAX_TYPE_LENGTH}) AS message_type, error_fingerprint, error_fingerprint_version
         FROM wh_dead_letters WHERE dead_letter_id = n.dead_letter_id LIMIT 1) l ON true
  LEFT JOIN deadletters_group_fingerprints f
         ON (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version)
  LEFT JOIN deadletters_failure_groups g USING (group_id)
 ORDER BY n.id
"""  # noqa: S608 - built from constants


def is_quiet(incident: Incident, at: datetime) -> bool:
    """Return True if the incident has had no new failure for the quiet hour before `at`."""
    return not incident.last_failed_at or at >= incident.last_failed_at + timedelta(
        seconds=conf().incident_quiet_seconds
    )


def assign_letters(rule: AlertRule, now: datetime, *, deadline: float) -> bool:
    """Assign the rule's noted letters, and return False if some remain at `deadline`, a value of `time.monotonic()`.

    A letter that has no group yet is left to a later check.
    """
    _follow_groups(rule)
    params = {"rule_id": rule.pk, "after": 0, "limit": BATCH_SIZE}
    while rows := fetch_all(_UNASSIGNED_SQL, params):
        _assign_batch(rule, rows, now)
        if len(rows) < BATCH_SIZE:
            break
        if time.monotonic() >= deadline:
            return False
        params["after"] = rows[-1].id
    return True


def _follow_groups(rule: AlertRule) -> None:
    """Move the incidents of merged groups to their target, and forget the finished ones of deleted groups."""
    target = Subquery(GroupAlias.objects.filter(pk=OuterRef("group_id")).values("group"))
    rule.incidents.filter(group_id__in=GroupAlias.objects.values("pk")).update(group_id=target)
    rule.incidents.filter(due_at=None).exclude(group_id__in=FailureGroup.objects.values("pk")).delete()


def _assign_batch(rule: AlertRule, rows: Sequence[Row], now: datetime) -> None:
    names = {row.message_type for row in rows} - {None}  # A deleted letter has none.
    covered = {name for name in names if matches_type(rule, name)}
    groups = get_settled_groups().in_bulk({row.group_id for row in rows} - {None})
    failed_ids = {row.dead_letter_id for row in rows if row.failed_at}
    by_group, needless_ids = defaultdict(list), []
    for row in rows:
        is_watched_already = not row.failed_at and (row.incident_ids or row.dead_letter_id in failed_ids)
        if is_watched_already or row.message_type not in covered:
            needless_ids.append(row.id)
        elif row.group_id in groups and not row.awaits_roll_up:
            by_group[row.group_id].append(row)
    for group_id, group_rows in by_group.items():
        for incident, incident_rows in _divide(rule, groups[group_id], group_rows, now).items():
            needless_ids += _add_letters(incident, incident_rows, now)
    IncidentLetter.objects.filter(pk__in=needless_ids).delete()


def _divide(rule: AlertRule, group: FailureGroup, rows: Sequence[Row], now: datetime) -> dict[Incident, list[Row]]:
    """Return the rows of one group by incident. After a pause in the checks, there can be several."""
    incidents = rule.incidents.filter(group_id=group.pk)
    by_incident = defaultdict(list)
    if watched := [row for row in rows if not row.failed_at]:  # They belong to no outage that could be announced.
        watcher = incidents.filter(last_failed_at=None).first()
        by_incident[watcher or Incident(rule=rule, group_id=group.pk, started_at=now, has_ended=True)] = watched
    incident = incidents.exclude(last_failed_at=None).order_by("last_failed_at").last()
    for row in (row for row in rows if row.failed_at):
        if incident is None or incident.has_ended or is_quiet(incident, row.failed_at):
            incident = _start_incident(rule, group, row.failed_at, previous=incident)
        incident.last_failed_at = max(incident.last_failed_at or row.failed_at, row.failed_at)
        by_incident[incident].append(row)
    return by_incident


def _start_incident(rule: AlertRule, group: FailureGroup, at: datetime, *, previous: Incident | None) -> Incident:
    """Return an unsaved incident. It replaces the finished ones, which were kept to tell that the error is not new."""
    rule.incidents.filter(group_id=group.pk, due_at=None, last_failed_at__isnull=False).delete()
    return Incident(
        rule=rule,
        group_id=group.pk,
        started_at=at,
        last_failed_at=at,
        due_at=rule.created_at,  # Ahead of the open incidents, which take turns if one check cannot read them all.
        is_new_error=previous is None and _is_new_error(rule, group),
        regressed_at=previous.regressed_at if previous else None,
    )


def _is_new_error(rule: AlertRule, group: FailureGroup) -> bool:
    """Return True unless the rule's source and task had failed in the group before the rule was added."""
    created_at = group.state_at if group.state == GroupState.NEW else group.first_seen_at  # An import can be late.
    if created_at >= rule.created_at and not group.upgraded_at:
        return True
    since = max(rule.created_at, group.upgraded_at or rule.created_at)
    if rule.source and sources.get_changes(rule.source, since, limit=1, group_ids=[group.pk]).new:
        return True
    if not rule.message_type:
        return False
    types = group_types.list_types([group.pk], prefix=rule.message_type, source=rule.source)[group.pk]
    return all(each.first_seen_at >= since for each in types)


def _add_letters(incident: Incident, rows: Sequence[Row], now: datetime) -> list[int]:
    """Save an incident with these letters, and return the IDs of the rows that repeat one of its letters."""
    incident.due_at = incident.due_at or now
    incident.save()
    row_ids: dict[UUID, int] = {row.dead_letter_id: row.id for row in rows if incident.pk not in row.incident_ids}
    IncidentLetter.objects.filter(pk__in=row_ids.values()).update(
        incident=incident, first_failed_at=Least("first_failed_at", _FIRST_FAILED_ATTEMPT)
    )
    return list({row.id for row in rows} - set(row_ids.values()))
