"""Check the incidents of one alert rule, and return the findings to send.

`check_incidents` adds the new failures to incidents, reads the incidents that are due, and lets `rules` decide their
severities. It then stores the changes, and opens and resolves the pages of emergencies. Reading has time limits, and
any work that is left over waits for the next check. The package's docstring defines the terms.
"""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from itertools import batched, chain, zip_longest
from operator import attrgetter
from uuid import uuid4

from django.db import OperationalError, transaction
from django.db.models import Exists, Max, OuterRef, Q, QuerySet

from deadletters.base.timeouts import is_timeout
from deadletters.contrib.alerts.channels import Pager
from deadletters.contrib.alerts.conditions import MAX_FINDINGS
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.findings import Finding
from deadletters.contrib.alerts.incidents import assignment, rules, texts
from deadletters.contrib.alerts.incidents.changes import Change, Event, find_event
from deadletters.contrib.alerts.incidents.errors import Categorizer
from deadletters.contrib.alerts.incidents.facts import IncidentFacts
from deadletters.contrib.alerts.incidents.lanes import Lane, LaneKey, find_lanes, read_lane_facts
from deadletters.contrib.alerts.incidents.reading import BATCH_SIZE, read_incident
from deadletters.contrib.alerts.incidents.rules import Context, Verdict
from deadletters.contrib.alerts.models import (
    Alert,
    AlertKind,
    AlertRule,
    Incident,
    IncidentCategory,
    IncidentMessage,
    IncidentScope,
    Severity,
)
from deadletters.letters.backlogs import find_newest_work
from deadletters.models import GroupFingerprint
from queues.core.sources import SOURCES
from queues.db import execute
from queues.logs import get_logger
from queues.models import ServiceInstance, StreamBlock
from queues.models.records import IS_OUTDATED

log = get_logger(__name__)

BEAT = "beat"
"""The key of the `Alert` that exists while Celery beat is stopped."""
PAUSE_PREFIX = "pause-"
"""Starts the key of the `Alert` about a long pause. Apart from these two, an incident rule's alerts are pages."""
CHECK_SECONDS = 10
"""The time limit for each of three steps: assigning queued messages, assigning letters, and reading incidents."""
MIN_OLDER_INCIDENTS = 50
OLDER_TURNS = 8
"""Older incidents take turns to be read. A check reads 1/OLDER_TURNS of them, but at least `MIN_OLDER_INCIDENTS`.

An incident is *older* if it has had no new failure within `rules.CLUSTER_WINDOW`.
"""
BACKLOG_INCIDENTS = 50
"""With this many due incidents, a check may run out of time, so the order in which it reads them matters."""
LARGE_INCIDENT = 10_000
READ_INTERVAL = timedelta(seconds=10)
"""Large incidents are read less often: the next read waits this long per `LARGE_INCIDENT` unfinished messages.

For example, an incident with 30,000 unfinished messages is read at most every 30 seconds.
"""
MAX_READ_INTERVAL = timedelta(minutes=4)

# A subquery for `find_newest_work`, which finds the incident of the letter `l`. The `+ 0` keeps the planner from using
# the index on `rule_id`, which would read all rows of the rule.
_INCIDENT_SQL = """
SELECT incident_id FROM deadletters_incident_messages
 WHERE dead_letter_id = l.dead_letter_id AND rule_id + 0 = {rule_id:d} AND incident_id IS NOT NULL ORDER BY id DESC
"""


def check_incidents(rule: AlertRule, now: datetime, *, pager: Pager | None) -> list[Finding]:
    """Update a rule's incidents, and return the findings to send to its channel.

    The caller must lock the rule, and send the findings in the same transaction, so that a crash loses none of them.

    Args:
        pager: The channel's pager, if it is one. A pager is notified only about emergencies.
    """
    context = Context(rule=rule, now=now, quiet_period=timedelta(seconds=alerts_conf().incident_quiet_seconds))
    all_facts = _read_facts(context)
    verdicts = rules.decide(all_facts, context)

    changes = []
    new_emergencies = []
    former_emergencies: dict[int, list[Incident]] = defaultdict(list)
    for facts in all_facts:
        incident = facts.incident
        verdict = verdicts[incident.pk]
        event = find_event(facts, verdict, context)
        if event:
            changes.append(Change(facts, verdict, event))
        if verdict.emergency and not incident.page_id:
            new_emergencies.append(Change(facts, verdict, Event.STARTED))
        elif incident.page_id and not verdict.emergency:
            former_emergencies[incident.page_id].append(incident)
        _save(facts, verdict, event, context)

    sharing_rules = _select_sharing_rules(rule, is_pager=pager is not None)
    triggered_pages = _assign_pages(new_emergencies, sharing_rules, context)
    resolved_pages = _delete_resolved_pages(sharing_rules, context)

    # An ordinary chat rule reports every change. A pager, or a chat rule for emergencies, reports only pages.
    if pager is None and rule.scope != IncidentScope.EMERGENCIES:
        return texts.describe_changes(changes, context)
    findings = [texts.describe_resolution(page, former_emergencies[page.pk], rule) for page in resolved_pages]
    for page, emergencies in triggered_pages.items():
        # With a key, a pager adds a further notification to the open page without alerting anyone again. Other channels
        # cannot do that, so they are notified only if this check has opened the page.
        if (pager and pager.key_option) or page.opened_at == now:
            findings.append(texts.describe_page(page, emergencies, context))
    return findings


def forget_notifications(rule: AlertRule) -> None:
    """Make the next check announce a rule's unfinished incidents again. Call this when the rule's channel changes."""
    rule.incidents.update(severity=Severity.NONE, emergency="", page=None, notified_at=None, announced_size=0)
    rule.alerts.all().delete()


def _read_facts(context: Context) -> list[IncidentFacts]:
    """Delete obsolete incidents, assign new failures, and return the facts of as many due incidents as time allows."""
    rule, now = context.rule, context.now
    categorizer = Categorizer(rule)
    _delete_obsolete_incidents(context)
    lanes, unread_sources = _read_queues(context)
    _assign_queued_messages(lanes, categorizer, context)
    assignment.assign_letters(context, categorizer, deadline=time.monotonic() + CHECK_SECONDS)

    incidents = _list_due_incidents(context)
    lane_facts = read_lane_facts({(incident.source, incident.lane) for incident in incidents}, lanes, now)
    deadline = time.monotonic() + CHECK_SECONDS
    all_facts = []
    visited_ids = []
    for incident in incidents:
        if incident.category == IncidentCategory.NOT_DRAINED and incident.source in unread_sources:
            continue  # Without the state of its queue, the incident would appear to have ended.
        visited_ids.append(incident.pk)
        with _skip_on_timeout("incident_timed_out", rule_id=rule.pk, fingerprint=incident.fingerprint):
            all_facts.append(read_incident(incident, lane_facts[incident.source, incident.lane], categorizer, now))
        if time.monotonic() >= deadline:
            break
    Incident.objects.filter(pk__in=visited_ids).update(due_at=now)  # The next check reads the unvisited ones first.
    return sorted(all_facts, key=lambda facts: facts.incident.started_at)


@contextmanager
def _skip_on_timeout(log_event: str, **log_fields: object) -> Iterator[None]:
    """Roll back the block and log an error if a statement times out, so that the rest of the check can continue."""
    try:
        with transaction.atomic():
            yield
    except OperationalError as error:
        if not is_timeout(error):
            raise
        log.error(log_event, **log_fields)


def _delete_obsolete_incidents(context: Context) -> None:
    """Delete the incidents that a rule no longer needs.

    A finished incident (`due_at` is None) is deleted once its start and its last notification are both a day old.
    However, the latest incident of each error is kept while the error has a group, to show that the error is not new.

    If the rule is limited to a source, the incidents of other sources are deleted too.
    """
    rule = context.rule
    has_group = Exists(GroupFingerprint.objects.filter(fingerprint=OuterRef("fingerprint")))
    later = rule.incidents.filter(fingerprint=OuterRef("fingerprint"), last_failed_at__gt=OuterRef("last_failed_at"))
    yesterday = context.now - rules.DAY
    old = rule.incidents.filter(due_at=None, started_at__lt=yesterday).exclude(notified_at__gte=yesterday)
    old.filter(~has_group | Exists(later)).delete()
    if rule.source:
        outside_ids = list(rule.incidents.exclude(source=rule.source).values_list("pk", flat=True))
        rule.incident_messages.filter(incident__in=outside_ids).delete()
        rule.incidents.filter(pk__in=outside_ids).delete()


def _read_queues(context: Context) -> tuple[dict[LaneKey, Lane], set[str]]:
    """Inspect the built-in queues that the rule covers.

    Returns:
        The lanes that have failing, running or waiting messages, and the names of the queues whose query timed out.
    """
    rule = context.rule
    # This scope reports only new errors. Only a group can tell whether an error is new, and queued messages have no
    # group yet.
    if rule.scope == IncidentScope.NEW:
        return {}, set()
    lanes: dict[LaneKey, Lane] = {}
    unread_sources = {source for source in SOURCES if rule.source in ("", source)}
    for source in sorted(unread_sources):
        with _skip_on_timeout("queue_check_timed_out", rule_id=rule.pk, source=source):
            lanes |= find_lanes(source, context.now)
            unread_sources.remove(source)
    return lanes, unread_sources


def _assign_queued_messages(lanes: Mapping[LaneKey, Lane], categorizer: Categorizer, context: Context) -> None:
    """Add the lanes' failing messages to incidents, and start incidents for overdue lanes. Skip paused lanes."""
    deadline = time.monotonic() + CHECK_SECONDS
    for (source, name), lane_facts in read_lane_facts(lanes.keys(), lanes, context.now).items():
        if lane_facts.is_paused:
            continue
        assignment.assign_queued_messages(context, source, lanes[source, name], lane_facts, categorizer)
        if lane_facts.is_overdue:
            assignment.start_not_drained_incident(context, source, lanes[source, name])
        if time.monotonic() >= deadline:
            break


def _list_due_incidents(context: Context) -> list[Incident]:
    """Return the incidents that this check should read, starting with the one that has been due longest.

    Due incidents with recent failures are read in every check. Older incidents take turns (see `OLDER_TURNS`).
    """
    rule = context.rule
    due = rule.incidents.filter(due_at__lte=context.now).order_by("due_at", "started_at")
    is_recent = Q(last_failed_at__gt=context.now - rules.CLUSTER_WINDOW)
    recent = list(due.filter(is_recent)[:MAX_FINDINGS])
    all_older = due.exclude(is_recent)
    older = list(all_older[:MIN_OLDER_INCIDENTS])
    if len(older) == MIN_OLDER_INCIDENTS:  # There may be more, so they take turns.
        older_limit = max(all_older.count() // OLDER_TURNS + 1, MIN_OLDER_INCIDENTS)
        older += all_older[MIN_OLDER_INCIDENTS:older_limit]
        # The failures of one lane count together towards an emergency. So also read the older incidents of each lane
        # that has a recent incident. Skip incidents that have already paged, or have only earlier letters.
        recent_lanes = {incident.lane for incident in recent}
        in_recent_lanes = all_older.filter(lane__in=recent_lanes, page=None, last_failed_at__isnull=False)
        older += in_recent_lanes.order_by("-last_failed_at")[:MIN_OLDER_INCIDENTS]
    incidents = sorted(dict.fromkeys(recent + older), key=attrgetter("due_at"))
    if len(incidents) < BACKLOG_INCIDENTS:
        return incidents
    # The check may not reach the end of this long list, so a flood in one source could delay the alerts of another.
    # Find the incidents of each source's newest letters, and give them every second place in the list.
    newest_ids = find_newest_work(_INCIDENT_SQL.format(rule_id=rule.pk), MAX_FINDINGS)
    by_id = due.filter(is_recent).in_bulk(newest_ids)
    newest = [by_id[pk] for pk in newest_ids if pk in by_id]
    interleaved = chain.from_iterable(zip_longest(newest, incidents))  # The shorter list is padded with None.
    return list(dict.fromkeys(incident for incident in interleaved if incident))


def _save(facts: IncidentFacts, verdict: Verdict, event: Event | None, context: Context) -> None:
    """Store an incident's verdict and next due time, and delete the `IncidentMessage` rows of its finished messages.

    Only the database is updated. The object `facts.incident` keeps the values from before this check.
    """
    incident = facts.incident
    updates: dict[str, object] = {}
    if verdict.severity != incident.severity:
        # Clear the page. If the incident has become an emergency, `_assign_pages` gives it a page afterwards.
        updates.update(severity=verdict.severity, emergency=verdict.emergency or "", page=None)
    if event:  # An `announced_size` of 0 would mean that the incident has never been announced.
        updates.update(notified_at=context.now, announced_size=max(facts.size, 1))
    if facts.finished_row_ids:
        updates.update(outcomes=facts.outcomes)
    if any(cohort.has_succeeded for cohort in facts.cohorts):
        updates.update(has_successes=True)
    unfinished = sum(cohort.size for cohort in facts.unfinished_cohorts)
    if not unfinished and verdict.severity is Severity.NONE:
        updates.update(due_at=None)  # This marks the incident as finished.
    elif unfinished >= LARGE_INCIDENT:
        interval = min(unfinished // LARGE_INCIDENT * READ_INTERVAL, MAX_READ_INTERVAL)
        updates.update(due_at=context.now + interval)
    if updates:
        Incident.objects.filter(pk=incident.pk).update(**updates)

    for row_ids in batched(facts.finished_row_ids, BATCH_SIZE):
        IncidentMessage.objects.filter(pk__in=row_ids).delete()
    if incident.category == IncidentCategory.TERMINAL and not verdict.emergency:
        _forget_old_terminal_letters(facts, context)


def _forget_old_terminal_letters(facts: IncidentFacts, context: Context) -> None:
    """Remove from an incident the `Terminal` letters that are too old to count towards an emergency.

    A letter that blocks a stream is kept. The letters themselves do not change, so the overview still lists them.
    """
    blocks_stream = Exists(StreamBlock.objects.filter(pk=OuterRef("dead_letter_id")))
    cutoff = min(context.now - rules.CLUSTER_WINDOW, rules.get_failure_streak_start(facts.lane, context.now))
    old = context.rule.incident_messages.filter(~blocks_stream, incident=facts.incident, first_failed_at__lt=cutoff)
    IncidentMessage.objects.filter(pk__in=old.values("pk")[:BATCH_SIZE]).delete()


def _select_sharing_rules(rule: AlertRule, *, is_pager: bool) -> QuerySet[AlertRule]:
    """Return `rule`, and the rules with which it shares its pages because they report pages to the same channel."""
    on_channel = AlertRule.objects.filter(kind=AlertKind.INCIDENT, channel=rule.channel)
    if is_pager:
        return on_channel
    if rule.scope == IncidentScope.EMERGENCIES:
        return on_channel.filter(scope=IncidentScope.EMERGENCIES)
    return on_channel.filter(pk=rule.pk)


def _assign_pages(
    emergencies: Sequence[Change], sharing_rules: QuerySet[AlertRule], context: Context
) -> dict[Alert, list[Change]]:
    """Add each new emergency to a page, and return the emergencies by page.

    An emergency joins an open page if `rules.choose_page` finds one. All other emergencies share one new page.
    """
    if not emergencies:
        return {}
    rule = context.rule
    lock_channel(rule)
    with_page = Incident.objects.filter(rule__in=sharing_rules.filter(is_enabled=True), page__rule__in=sharing_rules)
    paged = list(with_page.select_related("page").order_by("-page__last_seen_at"))
    workers_seen_at = ServiceInstance.objects.exclude(IS_OUTDATED).aggregate(at=Max("last_heartbeat_at"))["at"]
    new_page = None
    by_page = defaultdict(list)
    for change in emergencies:
        page = rules.choose_page(change.facts, change.verdict, paged, context, workers_seen_at=workers_seen_at)
        if page is None:
            new_page = new_page or rule.alerts.create(key=f"page-{uuid4()}", last_seen_at=context.now)
            page = new_page
        by_page[page].append(change)
    for page, changes in by_page.items():
        Incident.objects.filter(pk__in=[change.facts.incident.pk for change in changes]).update(page=page)
    return by_page


def _delete_resolved_pages(sharing_rules: QuerySet[AlertRule], context: Context) -> list[Alert]:
    """Delete and return the pages of `sharing_rules` that have no emergency left in an enabled rule."""
    has_emergency = Exists(Incident.objects.filter(page=OuterRef("pk"), rule__is_enabled=True))
    is_page = ~Q(key=BEAT) & ~Q(key__startswith=PAUSE_PREFIX)
    resolved = Alert.objects.filter(is_page, ~has_emergency, rule__in=sharing_rules)
    if not resolved.exists():
        return []
    lock_channel(context.rule)
    pages = list(resolved)
    Alert.objects.filter(pk__in=[page.pk for page in pages]).delete()
    return pages


def lock_channel(rule: AlertRule) -> None:
    """Keep other rules from opening or resolving a page on this rule's channel until the transaction ends."""
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.alert_channel'), hashtext(%s))", [rule.channel])
