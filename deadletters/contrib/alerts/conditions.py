"""The conditions of alert rules: spikes, old letters, stopped runs, and silent workers or sources.

`CONDITIONS` maps each kind of rule to a `find_*` function. That function yields a `Finding` for everything that matches
now, and `services` drops the findings that have already been reported. The *Incident* condition is in the package
`incidents` instead.

A rule with a `source` considers only the letters, runs and workers of that source. A rule with a `message_type`
considers only the letters whose type starts with that text, even if their group or run has other types too.

`GroupCount` stores the number of letters (`n`) by fingerprint, source and status, and `SourceCount` by source. The
`Reception` row `DATABASE` covers all workers and connectors that write to the database directly.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from django.db.migrations.recorder import MigrationRecorder
from django.db.models import (
    Case,
    Count,
    DateTimeField,
    Exists,
    F,
    Max,
    OuterRef,
    Q,
    QuerySet,
    Subquery,
    Sum,
    Value,
    When,
)
from django.db.models.functions import Coalesce, Least

from deadletters.conf import conf
from deadletters.connectors.celery.reception import get_heard_until
from deadletters.connectors.celery.workers import WorkerSummary, has_workers, summarize_workers
from deadletters.connectors.registry import load_all_connectors
from deadletters.contents.errors.fingerprints import VERSION
from deadletters.contrib.alerts.findings import Finding, build_path, format_letters, mask_name
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.groups.queries import group_types, sources
from deadletters.groups.queries.group_types import GroupType
from deadletters.groups.queries.mutes import IsFullyMuted
from deadletters.groups.queries.waits import count_waits
from deadletters.letters.descriptions import refresh
from deadletters.lifecycle.rules import HOLD_DECISIONS
from deadletters.models import (
    ConnectorState,
    DeadLetter,
    FailureGroup,
    GroupCount,
    GroupFingerprint,
    ItemState,
    Reception,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RemoteSource,
    RunKind,
    RunState,
    SourceCount,
    SourceToken,
)
from deadletters.models.letters import ALERT_MESSAGE_TYPE, EARLIEST_TIME, RETIRED_VERSIONS
from deadletters.models.reception import DATABASE
from deadletters.models.recovery import HAS_FAILED, IS_UNTRIED
from deadletters.models.run_reasons import StopReason
from queues.core.outcomes import Cause
from queues.core.sources import BROKER, OUTBOX, SOURCES
from queues.masking.text import mask_text
from queues.models import ServiceInstance
from queues.models.records import IS_OUTDATED
from queues.routers import list_app_labels

MAX_FINDINGS = 1_000
"""The limit on the groups, runs or services that one query of a condition returns."""
MAX_PER_SOURCE = 100
"""How many groups of each source are still reported once a rule has reached `MAX_FINDINGS`. See `_take_groups`."""
MAX_NAMES = 3
"""The maximum number of names, such as tasks, in one list in a notification."""
EVENT_WINDOW = timedelta(hours=24)
"""How far back a rule looks for stopped runs. No checks run during a worker outage, so a later check must catch up."""
SETUP_TIME = timedelta(hours=1)
"""A new source is not reported for having no worker until it is at least this old."""
_WAS_RETRIED_AFTER_DEPLOY = Q(retried_on_generations__len__gt=0)
_IS_NOTIFICATION = Q(source_table=OUTBOX, message_type=ALERT_MESSAGE_TYPE)


def find_spikes(rule: AlertRule, now: datetime) -> Iterator[Finding]:
    """Yield a finding for each group in which at least `rule.threshold` letters have failed within `rule.minutes`."""
    since = now - timedelta(minutes=rule.minutes)
    groups = _get_groups(rule, now).filter(last_seen_at__gte=since, letters__gte=rule.threshold)
    # Automatic recovery must not cause a second alert about the same failure. A letter's failure is a repeat if its
    # run item belongs to a policy's run, or if a retry after a deploy has ended in the same error.
    is_repeat = Q(run__has_gate=True) | Q(run__kind=RunKind.BUILD_RETRY, state=ItemState.FAILED_AGAIN)
    was_repeated = Exists(RecoveryItem.objects.filter(is_repeat, pk=OuterRef("current_item_id")))
    recent_letters = _get_letters(rule).filter(
        # Count a letter if it first failed within the window, or has no run item, or its failure is not a repeat.
        Q(first_dead_lettered_at__gte=since) | Q(current_item_id=None) | ~was_repeated,
        ~Q(cause=Cause.OPERATOR),  # Skip the messages that an operator has dead-lettered by hand.
        error_fingerprint=OuterRef("fingerprint"),
        error_fingerprint_version=OuterRef("version"),
        dead_lettered_at__gte=since,
    )
    count = Subquery(recent_letters.values("error_fingerprint").annotate(count=Count("*")).values("count"))
    # `count` is per fingerprint, and a group can have several fingerprints.
    totals = GroupFingerprint.objects.filter(group__in=groups).values("group").alias(total=Sum(count))
    spiking = groups.filter(pk__in=totals.filter(total__gte=rule.threshold))
    for group, types in _list_types(rule, spiking):
        if failing := [group_type for group_type in types if group_type.last_seen_at >= since]:
            yield _describe_types(rule, group, failing, f"At least {rule.threshold:,} failures in {rule.minutes:,} min")


def find_old_letters(rule: AlertRule, now: datetime) -> Iterator[Finding]:
    """Yield a finding for each group that has an open letter older than `rule.minutes`.

    A letter of that age is also reported if the system has put it on hold for an operator to review.
    """
    cutoff = now - timedelta(minutes=rule.minutes)
    yield from _find_old_holds(rule, now, cutoff)
    # The rest of this function builds one query from the inside out, in three steps.
    fingerprint = OuterRef("fingerprint")
    # Step 1: the message types of one fingerprint's open letters.
    # The range from `fingerprint` to itself is an equality test. Together with the ordering, it forces the use of the
    # index on the fingerprint. With `=` or `Exists`, the planner may read the letters of all groups for each group.
    open_types = (
        _get_letters(rule)
        .filter(error_fingerprint__range=(fingerprint, fingerprint), error_fingerprint_version=OuterRef("version"))
        .filter(recovery_status=RecoveryStatus.PENDING)
        .order_by("error_fingerprint")
        .values("message_type")
    )
    # Step 2: find one old letter among them. Normally, its `dead_lettered_at` is before `cutoff`.
    # A failed automatic recovery resets that time, so `retried` tests `first_dead_lettered_at` instead. That column has
    # no index, so `retried` is searched only if the group has a current or recent automatic run (`has_run`).
    is_active_policy_run = Q(has_gate=True, finished_at=None)
    is_recent_retry = Q(kind=RunKind.BUILD_RETRY) & (Q(finished_at=None) | Q(finished_at__gte=cutoff))
    has_run = Exists(RecoveryRun.objects.filter(is_active_policy_run | is_recent_retry, group_id=OuterRef("group")))
    # `recovery_attempts` counts how often policies have sent the letter.
    retried = open_types.filter(
        Q(recovery_attempts__gt=0) | _WAS_RETRIED_AFTER_DEPLOY, first_dead_lettered_at__lt=cutoff
    )
    # The message type of one old letter with this fingerprint, or NULL if there is no such letter.
    old_type = Coalesce(
        Subquery(open_types.filter(dead_lettered_at__lt=cutoff)[:1]), Case(When(has_run, then=Subquery(retried[:1])))
    )
    # Step 3: the groups in which some fingerprint has an old letter.
    fingerprints = GroupFingerprint.objects.filter(group=OuterRef("pk")).annotate(old_type=old_type)
    groups = _get_groups(rule, now).filter(open_letters__gt=0, first_seen_at__lt=cutoff)
    if rule.source:
        # Without this, the scan would read every old letter of a group that has none from the source.
        open_counts = GroupCount.objects.filter(
            source_table=rule.source, recovery_status=RecoveryStatus.PENDING, n__gt=0
        )
        fingerprints = fingerprints.filter(fingerprint__in=open_counts.values("fingerprint"))
    groups = groups.annotate(old_type=Subquery(fingerprints.filter(old_type__isnull=False).values("old_type")[:1]))
    for group, types in _list_types(rule, groups.filter(Q(old_type__isnull=False))):
        # Name the type of the old letter. If `types` does not list that type, name all of them instead.
        old_types = [group_type for group_type in types if group_type.name == group.old_type]
        yield _describe_types(rule, group, old_types or types, f"Open for more than {rule.minutes:,} min")


def _find_old_holds(rule: AlertRule, now: datetime, cutoff: datetime) -> Iterator[Finding]:
    """Yield a finding for each group that has an old letter which the system has put on hold for an operator.

    A letter is old if its latest failure was before `cutoff`. If it has been retried after a deploy, its first failure
    counts instead. Only a hold by the system has a `hold_reason`, such as that the letter's recoveries are used up.
    """
    old_letters = (
        _get_letters(rule)
        .filter(error_fingerprint=OuterRef("fingerprint"), error_fingerprint_version=OuterRef("version"))
        .filter(recovery_status=RecoveryStatus.HELD, hold_reason__isnull=False)
        .filter(Q(dead_lettered_at__lt=cutoff) | Q(_WAS_RETRIED_AFTER_DEPLOY, first_dead_lettered_at__lt=cutoff))
        # Skip a letter that was inserted as held, such as by plain SQL. It has had no status change (`last_event`).
        .filter(last_event__isnull=False)
        .order_by("hold_reason")  # Forces the use of the index on the letters that the system has held.
    )
    # Start from the per-fingerprint counts, so that only fingerprints with held letters are searched.
    counts = GroupCount.objects.filter(recovery_status=RecoveryStatus.HELD, n__gt=0)
    old_counts = counts.alias(reason=Subquery(old_letters.values("hold_reason")[:1])).filter(reason__isnull=False)
    group_ids = GroupFingerprint.objects.filter(fingerprint__in=old_counts.values("fingerprint")).values("group")
    groups = _take_groups(rule, _get_groups(rule, now).filter(pk__in=group_ids))
    # Each `wait` stands for the letters of one source and type that wait for the same reason (`wait.decision`). For
    # each group, report the first wait that is caused by a system hold.
    waits = count_waits([group.pk for group in groups], source=rule.source, prefix=rule.message_type, now=now)
    label = f"Held, and older than {rule.minutes:,} min"
    for group in groups:
        for wait in waits[group.pk]:
            is_held_for_operator = wait.needs_attention and wait.decision in HOLD_DECISIONS.values()
            if is_held_for_operator and _is_covered(rule, wait.source, wait.message_type):
                finding = _describe_group(rule, group, label, names=[wait.message_type], source_tables=[wait.source])
                yield replace(finding, waits={mask_name(wait.message_type): wait.sentence})
                break


def find_stopped_runs(rule: AlertRule, now: datetime) -> Iterator[Finding]:
    """Yield findings for the recovery runs that have stopped or paused by themselves.

    A paused run is reported because it sends nothing more until an operator resumes it. A stopped run is reported if it
    stopped within the last `EVENT_WINDOW`.
    """
    has_stopped = Q(state=RunState.STOPPED, finished_at__gte=_get_window_start(rule, now))
    has_paused_itself = Q(state=RunState.PAUSED) & ~Q(pause_reason="")  # A pause by a user has no reason.
    alert_letters = DeadLetter.objects.filter(_IS_NOTIFICATION, pk=OuterRef("dead_letter_id"))
    items = RecoveryItem.objects.filter(run=OuterRef("pk"))
    runs = (
        sources.get_runs(rule.source or None)
        .filter(has_stopped | has_paused_itself)
        .exclude(stop_reason=StopReason.BY_USER)
        # Skip a run whose letters are all failed notifications. A notification about that run could fail too, and so
        # cause a loop.
        .filter(~Exists(items) | Exists(items.exclude(Exists(alert_letters))))
    )
    # Skip a policy's run (`SCHEDULE`) that failures have stopped. The policy retries its letters later, or an incident
    # reports them.
    runs = runs.exclude(HAS_FAILED, kind=RunKind.SCHEDULE)
    # Most deploys are not meant to fix a known error. So a failed retry after a deploy is reported only if a letter has
    # timed out or failed with a different error, or if it has left a new letter untried. A letter is new if it arrived
    # after the group's previous such retry, which has already been reported.
    has_new_problem = Exists(items.filter(state__in=[ItemState.FAILED_DIFFERENTLY, ItemState.TIMED_OUT]))
    runs = runs.alias(previous_start=_select_previous_start(rule))
    previous_start = OuterRef(OuterRef("previous_start"))
    # The condition on `dead_lettered_at` is redundant, but only that column has an index.
    new_letters = _get_letters(rule).filter(
        first_dead_lettered_at__gt=previous_start, dead_lettered_at__gt=previous_start
    )
    has_new_untried = Exists(items.filter(IS_UNTRIED, dead_letter_id__in=new_letters.values("pk")))
    # If the deploy has fixed some letters, it may have fixed the untried ones too, however old they are.
    may_have_fixed = Exists(items.filter(IS_UNTRIED)) & Exists(items.filter(state=ItemState.RECOVERED))
    runs = runs.exclude(HAS_FAILED, ~has_new_problem, ~has_new_untried, ~may_have_fixed, kind=RunKind.BUILD_RETRY)
    reported = list(runs.order_by("-finished_at")[:MAX_FINDINGS])
    groups = FailureGroup.objects.filter(pk__in=[run.group_id for run in reported if run.group_id])
    errors = {
        group.pk: name_error(group, [group_type.name for group_type in types])
        for group, types in _list_types(rule, groups)
    }
    for run in reported:
        letters = _get_letters(rule).filter(pk__in=run.items.values("dead_letter_id"))
        # A rule with a message type needs a matching letter in the run. `_get_letters` compares only the stored type,
        # so check the masked type too (see `matches_type`).
        names = letters.values_list("message_type", flat=True)[:1]
        if rule.message_type and not any(matches_type(rule, name) for name in names):
            continue
        yield _describe_run(run, errors.get(run.group_id))


def _describe_run(run: RecoveryRun, error: str | None) -> Finding:
    """Return the finding for a stopped or paused run. `error` names its group, if it is limited to one."""
    detail = run.pause_message or run.stop_message
    if run.kind == RunKind.BUILD_RETRY and (untried := run.items.filter(IS_UNTRIED).count()):
        detail = f"The retry after a deploy left {format_letters(untried)} untried. It {detail}."
    summary = "A run has paused" if run.pause_reason else "A run has stopped"
    return Finding(
        key=f"{run.pk}:paused" if run.pause_reason else str(run.pk),
        summary=f"{summary}: {error}" if error else summary,
        detail=detail,
        path=build_path("run_detail", run.pk),
        sources=run.sources or (),
    )


def _select_previous_start(rule: AlertRule) -> Coalesce:
    """Return, for a run, the start of its group's previous retry after a deploy that left letters untried."""
    earlier_retries = RecoveryRun.objects.filter(
        HAS_FAILED,
        Exists(RecoveryItem.objects.filter(IS_UNTRIED, run=OuterRef("pk"))),
        kind=RunKind.BUILD_RETRY,
        group_id=OuterRef("group_id"),
        generation_source=OuterRef("generation_source"),
        created_at__lt=OuterRef("created_at"),
        finished_at__gte=rule.created_at,
    )
    started_at = Subquery(earlier_retries.order_by("-created_at").values("created_at")[:1])
    return Coalesce(started_at, Value(EARLIEST_TIME), output_field=DateTimeField())


def find_silent_workers(rule: AlertRule, now: datetime) -> Iterator[Finding]:
    """Yield a finding for each service whose workers have sent no heartbeat, or been outdated, for `rule.minutes`.

    This covers the workers of the built-in queues (`ServiceInstance`). If the rule is limited to a connector's source,
    `find_silent_connectors` supplies the findings instead.
    """
    if rule.source and not is_queue(rule.source):
        yield from find_silent_connectors(rule, now)
        return
    # An outdated worker still sends heartbeats, but has done no work since the latest migration.
    migrations = MigrationRecorder.Migration.objects.filter(app__in=list_app_labels())
    migrated_at = Subquery(migrations.order_by("-applied").values("applied")[:1])
    seen_at = Case(When(IS_OUTDATED, then=Least("last_heartbeat_at", migrated_at)), default="last_heartbeat_at")
    services = ServiceInstance.objects.values("service_name").annotate(
        last_seen_at=Max(seen_at), outdated_count=Count("pk", filter=Q(pk__in=ServiceInstance.objects.outdated()))
    )
    # `heard_until` is the last time at which the dashboard could receive heartbeats. Silence is measured up to that
    # time, so that an outage of the dashboard does not count.
    heard_until = get_heard_until(DATABASE, Reception.objects.in_bulk([DATABASE]), now)
    for service in services.filter(last_seen_at__lt=heard_until - timedelta(minutes=rule.minutes))[:MAX_FINDINGS]:
        name = service["service_name"]
        summary = f"No worker of {name} has reported for {rule.minutes:,} min"
        if service["outdated_count"]:
            summary = f"No worker of {name} has been replaced in the {rule.minutes:,} min since the upgrade"
        yield Finding(key=name, summary=summary, path=build_path("worker_list"))


def find_silent_connectors(rule: AlertRule, now: datetime) -> Iterator[Finding]:
    """Yield findings for the sources whose failures may not be reaching the dashboard.

    A source is reported if one of these has been true for `rule.minutes`:

    - Its connector has not imported.
    - None of its workers has reported.
    - A worker is using a token that is no longer valid.
    - A worker has gone offline, and has left unsent records in its spool.
    - The dashboard cannot serve its workers' requests.

    A source is reported at once if one of its workers has lost records. An outage of the dashboard itself does not
    count as silence of a source.
    """
    silence = timedelta(minutes=rule.minutes)
    path = build_path("source_list")
    receptions = Reception.objects.in_bulk()
    errors = _get_import_errors(cutoff=get_heard_until(DATABASE, receptions, now) - silence)
    added_at = dict(RemoteSource.objects.values_list("name", "created_at"))
    summaries = summarize_workers()
    sources_with_invalid_token = set(
        SourceToken.objects.refused().filter(expires_at__lt=now - silence).values_list("source", flat=True)
    )
    for name, connector in load_all_connectors().items():
        if rule.source not in ("", name):
            continue
        workers = summaries[name] if has_workers(connector) else None
        heard_until = get_heard_until(name, receptions, now)
        # Has the source existed long enough for a worker to connect? A source that was added on the dashboard
        # (`RemoteSource`) has a creation time. A connector in the settings has none, so use the rule's instead.
        is_overdue = added_at.get(name, rule.created_at) < heard_until - max(silence, SETUP_TIME)
        absence = _describe_absence(rule, name, workers, cutoff=heard_until - silence, is_overdue=is_overdue)
        # `errors` has every connector that has not imported lately, with "" if there is no error. A source with workers
        # has nothing to import while no task fails, so report such a source only if it has an error.
        if name in errors and (errors[name] or not workers):
            yield Finding(key=name, summary=f"The connector {name} is not importing", detail=errors[name], path=path)
        elif absence:
            yield Finding(key=name, summary=absence, path=path)
        elif name in sources_with_invalid_token:
            yield Finding(key=name, summary=f"A worker of {name} is using an expired or revoked token", path=path)
        elif workers and workers.abandoned_at and workers.abandoned_at < heard_until - silence:
            # A spool is abandoned if it has records but no live worker. `abandoned_at` is its last heartbeat.
            summary = f"A worker of {name} went offline with {workers.abandoned:,} records in its spool"
            yield Finding(key=f"{name}:abandoned", summary=summary, path=path)
        yield from _find_lost_records(name, workers, path)
    yield from _find_delayed_sources(rule)


def _get_import_errors(*, cutoff: datetime) -> dict[str, str]:
    """Return the configured connectors that have not imported since `cutoff`.

    The result maps each connector's name to its current error, or to "" if it has none.
    """
    states = ConnectorState.objects.filter(name__in=list(conf().connectors))
    # A connector that has never imported counts as silent once it has had an error.
    is_silent = Q(last_import_at__lt=cutoff) | Q(last_import_at=None, last_error_at__isnull=False)
    return {state.name: state.last_error if state.is_failing else "" for state in states.filter(is_silent)}


def _describe_absence(
    rule: AlertRule, name: str, workers: WorkerSummary | None, *, cutoff: datetime, is_overdue: bool
) -> str:
    """Return a sentence such as "No worker of NAME has connected", or "" if the source's workers are not missing.

    Args:
        workers: None if this kind of source has no workers.
        cutoff: The workers are missing if none of them has reported since this time.
        is_overdue: The source is old enough that its first worker should have connected.
    """
    if not workers:
        return ""
    if not workers.last_seen_at:
        return f"No worker of {name} has connected" if is_overdue else ""
    if not workers.live and workers.last_seen_at < cutoff:
        return f"No worker of {name} has reported for {rule.minutes:,} min"
    return ""


def _find_lost_records(name: str, workers: WorkerSummary | None, path: str) -> Iterator[Finding]:
    """Yield a finding if a source's workers have dropped records because their spool was full.

    The key includes the ID of the newest worker that has dropped records, so a loss by a new worker is reported again.
    """
    if workers and workers.dropped:
        summary = f"Workers of {name} have lost {workers.dropped:,} records"
        yield Finding(key=f"{name}:dropped:{workers.last_dropper_id}", summary=summary, path=path)


def _find_delayed_sources(rule: AlertRule) -> Iterator[Finding]:
    """Yield a finding for each source whose workers' requests the dashboard has failed to serve for `rule.minutes`."""
    # `failing_since` and `failed_at` are the start and the end of a series of failed requests.
    failing = Reception.objects.filter(failed_at__gte=F("failing_since") + timedelta(minutes=rule.minutes))
    if rule.source:
        failing = failing.filter(source=rule.source)
    for reception in failing:
        yield Finding(
            key=f"{reception.source}:behind",
            summary=f"The dashboard has had a backlog of reports from {reception.source} for {rule.minutes:,} min",
            detail="A web server is overloaded or does not answer. Failures wait in the workers' spools.",
            path=build_path("source_list"),
        )


CONDITIONS: Mapping[str, Callable[[AlertRule, datetime], Iterator[Finding]]] = {
    AlertKind.SPIKE: find_spikes,
    AlertKind.OLD_LETTER: find_old_letters,
    AlertKind.RUN_STOPPED: find_stopped_runs,
    AlertKind.WORKER_SILENT: find_silent_workers,
    AlertKind.CONNECTOR_SILENT: find_silent_connectors,
}


def is_queue(source: str) -> bool:
    """Return True if `source` is a built-in queue or the broker that feeds the inbox. Return False for a connector."""
    return source in (*SOURCES, BROKER)


def _get_letters(rule: AlertRule) -> QuerySet[DeadLetter]:
    """Return the letters of a rule's source and message type. `type_key` is the indexed start of a letter's type."""
    letters = group_types.select_letters(rule.source)
    return letters.filter(type_key__startswith=rule.message_type) if rule.message_type else letters


def _get_window_start(rule: AlertRule, now: datetime) -> datetime:
    return max(rule.created_at, now - EVENT_WINDOW)


def get_settled_groups() -> QuerySet[FailureGroup]:
    """Return the failure groups that are ready to be reported in alerts.

    A group is ready once it has a title.

    After a change of the fingerprint rules, a new group may turn out to continue an older one, and inherit its triage
    state, such as a hold. So the new group is ready only when a periodic job has checked its fingerprints for such a
    match.
    """
    groups = FailureGroup.objects.exclude(title="")
    if GroupFingerprint.objects.filter(version__in=RETIRED_VERSIONS).exists():
        unchecked = GroupFingerprint.objects.filter(version=VERSION, site=None)  # The check sets `site`.
        groups = groups.exclude(pk__in=unchecked.values("group"))
    return groups


def _get_groups(rule: AlertRule, now: datetime) -> QuerySet[FailureGroup]:
    """Return the groups that a rule may report, with the most recent failure first. Muted groups are left out."""
    groups = get_settled_groups().filter(~IsFullyMuted(now, rule.source)).order_by("-last_seen_at")
    return groups.filter(group_types.has_any(_get_letters(rule))) if rule.message_type else groups


def matches_type(rule: AlertRule, name: str) -> bool:
    """Return True if the message type `name` starts with the rule's `message_type`.

    The masked name is compared. Otherwise, a user could guess a secret in a name by trying rules with longer prefixes.
    """
    return mask_text(name).startswith(rule.message_type)


def _is_covered(rule: AlertRule, source: str, name: str) -> bool:
    """Return True if a rule reports letters of the message type `name` from `source`.

    A failed notification is never reported, because the report could fail too, and so cause a loop. Any sender could
    use the notifications' message type, so their source (the outbox) is compared as well.
    """
    return (source, name) != (OUTBOX, ALERT_MESSAGE_TYPE) and matches_type(rule, name)


def _take_groups(rule: AlertRule, matching: QuerySet[FailureGroup]) -> list[Any]:
    """Return the groups of `matching` that one check reports, which are normally the first `MAX_FINDINGS`.

    If that limit is reached, the first `MAX_PER_SOURCE` groups of each source are added. A flood of errors in one
    source then cannot hide the errors of another.
    """
    groups = list(matching[:MAX_FINDINGS])
    if len(groups) < MAX_FINDINGS:
        return groups
    counts = SourceCount.objects.filter(n__gt=0)
    source_tables = [rule.source] if rule.source else counts.values_list("source_table", flat=True).distinct()
    for source in source_tables:
        in_source = GroupCount.objects.filter(source_table=source, n__gt=0).values("fingerprint")
        group_ids = GroupFingerprint.objects.filter(fingerprint__in=in_source).values("group")
        groups += matching.filter(pk__in=group_ids)[:MAX_PER_SOURCE]
    return list(dict.fromkeys(groups))


def _list_types(rule: AlertRule, matching: QuerySet[FailureGroup]) -> Iterator[tuple[Any, list[GroupType]]]:
    """Yield `(group, message types)` for each group of `matching` that has letters which the rule covers."""
    groups = _take_groups(rule, matching)
    types = group_types.list_types([group.pk for group in groups], prefix=rule.message_type, source=rule.source)
    for group in groups:
        matching_types = [
            group_type for group_type in types[group.pk] if _is_covered(rule, group_type.source, group_type.name)
        ]
        if matching_types:
            yield group, matching_types


def _describe_types(rule: AlertRule, group: FailureGroup, types: Sequence[GroupType], label: str) -> Finding:
    names = [group_type.name for group_type in types]
    source_tables = [group_type.source for group_type in types]
    return _describe_group(rule, group, label, names=names, source_tables=source_tables)


def _describe_group(
    rule: AlertRule, group: FailureGroup, label: str, *, names: Sequence[str], source_tables: Sequence[str]
) -> Finding:
    return Finding(
        key=str(group.pk),
        summary=f"{label}: {name_error(group, names)}",
        sample=group.sample_message,
        path=build_path("group_detail", group.pk, rule=rule),
        sources=sorted(set(source_tables)),
    )


def name_error(group: FailureGroup, tasks: Sequence[str]) -> str:
    """Return a group's title and its tasks as masked text, such as "KeyError in shop.PlaceOrder".

    The caller must put this text after ": ". A title can contain personal data, and `erasure.copies` finds the title in
    stored notifications by searching for ": TITLE in ".
    """
    # Apply the current masking rules now. Unlike a web page, a notification cannot be corrected later.
    refresh(group)
    return f"{(group.title or 'An error').removesuffix('.')} in {name_tasks(tasks)}"


def name_tasks(tasks: Sequence[str]) -> str:
    """Return the first `MAX_NAMES` distinct task names, masked and separated by commas."""
    tasks = list(dict.fromkeys(tasks))
    suffix = " and other tasks" if len(tasks) > MAX_NAMES else ""
    return ", ".join(map(mask_name, tasks[:MAX_NAMES])) + suffix
