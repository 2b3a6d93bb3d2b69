"""Prometheus metrics. They are read from the database, so every web process reports the same values.

Label values come from fixed sets and the names of sources, handlers, perspectives, schedules and Celery queues, never
from messages, so the number of series is bounded.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from datetime import datetime

from django.db.models import Count
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from deadletters.base.filters import SOURCES, STATUSES
from deadletters.connectors import Connector
from deadletters.connectors.celery.task_counts import get_task_name, read_latest
from deadletters.connectors.celery.workers import has_workers, summarize_workers
from deadletters.connectors.registry import load_all_connectors
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.letters.queries.counts import count_by_source
from deadletters.live_queues.queries import perspectives
from deadletters.live_queues.queries.depth import get_depth
from deadletters.live_queues.queries.handlers import find_waiting
from deadletters.live_queues.queries.streams import count_blocked_messages
from deadletters.live_queues.queries.workers import list_handlers
from deadletters.models import ConnectorState, DeadLetter, Disposition, Reception, RecoveryRun, RecoveryStatus, RunState
from deadletters.monitoring.celery_queues import QueueState, list_sources
from deadletters.monitoring.health import Activity, Health
from deadletters.monitoring.schedules import status as schedules
from queues.core.sources import INBOX, SHORT_NAMES
from queues.masking.text import mask_text
from queues.models import Destination, ServiceInstance
from queues.perspectives.status import State
from queues.store.controls import database_now
from queues.store.counters import get_counters

_ACTIVE_RUN_STATES = [state for state in RunState if state not in (RunState.STOPPED, RunState.FINISHED)]


class DatabaseCollector(Collector):
    """Collects every metric in `docs/how-to/metrics.md`, without scanning the letters."""

    def collect(self) -> Iterator[Metric]:
        now = database_now()
        connectors = load_all_connectors()
        yield from _collect_letters(now, connectors)
        yield from _collect_queues(now)
        yield from _collect_celery_queues(now)
        yield from _collect_handlers(now)
        yield from _collect_schedules(now)
        yield from _collect_perspectives(now)
        yield from _collect_health()
        yield from _collect_connectors(connectors)
        yield from _collect_source_workers(connectors)


def _collect_letters(now: datetime, connectors: Mapping[str, Connector]) -> Iterator[Metric]:
    # Maps the stored name of each source to its label. Sources that are not configured are counted as "other".
    source_names = {table: name for name, table in SOURCES.items()} | {name: name for name in connectors}
    counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
    for source, by_status in count_by_source().items():
        counts[source_names.get(source, "other")].update(by_status)
    letters = GaugeMetricFamily("deadletters_letters", "Dead letters.", labels=["source", "status"])
    for source in [*source_names.values(), "other"]:
        for status_name, status in STATUSES.items():
            letters.add_metric([source, status_name], counts[source][status])
    yield letters

    # A hold by the system, such as after a note, still needs attention. A hold by an operator is a decision.
    system_holds = DeadLetter.objects.filter(recovery_status=RecoveryStatus.HELD, hold_reason__isnull=False).exclude(
        operator_disposition=Disposition.HOLD_INDEFINITELY
    )
    failure_times = [
        waiting.order_by("dead_lettered_at").values_list("dead_lettered_at", flat=True).first()
        for waiting in (DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING), system_holds)
    ]
    yield GaugeMetricFamily(
        "deadletters_oldest_open_letter_age_seconds",
        "Age of the oldest letter that is open, or that the system holds for an operator.",
        max(_get_age(failed_at, now) for failed_at in failure_times),
    )

    active_runs = RecoveryRun.objects.filter(state__in=_ACTIVE_RUN_STATES)
    run_counts = dict(active_runs.values_list("state").annotate(count=Count("*")))
    runs = GaugeMetricFamily("deadletters_recovery_runs", "Recovery runs that have not ended.", labels=["state"])
    for state in _ACTIVE_RUN_STATES:
        runs.add_metric([state.value], run_counts.get(state, 0))
    yield runs


def _collect_queues(now: datetime) -> Iterator[Metric]:
    depth = GaugeMetricFamily("deadletters_queue_depth", "Messages in a queue.", labels=["source"])
    wait = GaugeMetricFamily(
        "deadletters_queue_wait_seconds", "How long the oldest due message has waited for a worker.", labels=["source"]
    )
    messages = CounterMetricFamily(
        "deadletters_queue_messages", "Messages that entered or left a queue.", labels=["source", "event"]
    )
    blocked = GaugeMetricFamily(
        "deadletters_queue_blocked_messages", "Messages that wait behind a dead letter, at least.", labels=["source"]
    )
    for source, counters in get_counters().items():
        name = SHORT_NAMES[source]
        depth.add_metric([name], counters.depth)
        oldest = get_depth(source, now=now, due_only=True).oldest_due_at if counters.depth else None
        wait.add_metric([name], _get_age(oldest, now))
        blocked.add_metric([name], count_blocked_messages(source).messages if counters.depth else 0)
        messages.add_metric([name, "sent"], counters.sent)
        messages.add_metric([name, "succeeded"], counters.succeeded)
        messages.add_metric([name, "dead_lettered"], counters.dead_lettered)
    yield from (depth, wait, blocked, messages)

    workers = ServiceInstance.objects.workers().working().count()
    yield GaugeMetricFamily("deadletters_workers", "Live workers, whatever their number of processes.", workers)
    # `state` belongs to the destination's circuit breaker, which is closed while the destination works.
    unreachable = Destination.objects.exclude(state="closed").count()
    yield GaugeMetricFamily("deadletters_open_circuits", "Outbox destinations that are unreachable.", unreachable)


def _collect_celery_queues(now: datetime) -> Iterator[Metric]:
    """Yield a series for each measured queue. Queues with the same labels, such as on two brokers, are added up."""
    lengths: defaultdict[tuple[str, str, str], int] = defaultdict(int)
    for source in list_sources(now=now):
        for queue in source.queues:
            if queue.length is not None:
                fault = queue.state.value if queue.state in (QueueState.NO_WORKER, QueueState.FALLING_BEHIND) else ""
                lengths[queue.source, mask_text(queue.name), fault] += queue.length
    gauge = GaugeMetricFamily(
        "deadletters_celery_queue_length", "Tasks that wait in a Celery queue.", labels=["source", "queue", "fault"]
    )
    for labels, length in lengths.items():
        gauge.add_metric(labels, length)
    yield gauge


def _collect_handlers(now: datetime) -> Iterator[Metric]:
    wait = GaugeMetricFamily(
        "deadletters_handler_wait_seconds", "How long a type's oldest due message has waited.", labels=["type"]
    )
    last_success = GaugeMetricFamily(
        "deadletters_handler_last_success_timestamp_seconds", "When a type last succeeded, or 0.", labels=["type"]
    )
    types = list_handlers()
    due_times = find_waiting(types, now)
    latest = read_latest({(INBOX, get_task_name(name)) for name in types})
    for label, name in {mask_text(name): name for name in types}.items():  # Prometheus refuses a repeated label.
        success_at = latest[INBOX, get_task_name(name)].success_at
        wait.add_metric([label], _get_age(due_times.get(name), now))
        last_success.add_metric([label], success_at.timestamp() if success_at else 0)
    yield from (wait, last_success)


def _collect_schedules(now: datetime) -> Iterator[Metric]:
    """Yield a series for each entry that is enabled and watched. For the others, 0 would claim too much."""
    missed = GaugeMetricFamily("deadletters_schedule_missed", "1 if a beat entry is missed.", labels=["schedule"])
    by_label: defaultdict[str, bool] = defaultdict(bool)  # Masking can give two entries the same label.
    for status in schedules.list_statuses(now):
        if status.state not in (schedules.State.DISABLED, schedules.State.NOT_WATCHED):
            is_missed = status.state is schedules.State.MISSED or status.is_failure_overdue
            by_label[mask_text(status.entry.schedule.name)] |= is_missed
    for label, is_missed in by_label.items():
        missed.add_metric([label], is_missed)
    yield missed


def _collect_perspectives(now: datetime) -> Iterator[Metric]:
    def create_gauge(name: str, description: str, *labels: str) -> GaugeMetricFamily:
        return GaugeMetricFamily(f"deadletters_perspective_{name}", description, labels=["perspective", *labels])

    states = create_gauge("state", "1 for each state that applies to a perspective.", "state")
    lag = create_gauge("lag_events", "Events that are queued for a perspective.")
    age = create_gauge("lag_seconds", "How long the oldest of those events has been queued, at least.")
    blocked = create_gauge("blocked_streams", "Streams that wait for a dead letter.")
    remaining = create_gauge("progress_remaining", "What remains of a catch-up or rebuild.", "unit")
    done = create_gauge("progress_done", "What a catch-up or rebuild has finished.", "unit")
    summary = perspectives.summarize(now)
    # A perspective has empty `names` if another perspective has taken them over. Skip it, because both would have the
    # same label, which Prometheus does not allow. It still counts in `deadletters_missing_subscriptions`.
    by_name = {mask_text(status.perspective.name): status for status in summary.statuses if status.perspective.names}
    for name, status in by_name.items():
        for state in State:
            states.add_metric([name, state.value], state in status.states)
        lag.add_metric([name], status.lag)
        age.add_metric([name], _get_age(status.oldest_queued_at, now))
        blocked.add_metric([name], status.blocked_streams)
        if progress := status.progress:
            remaining.add_metric([name, "events"], progress.remaining)
            if progress.done is not None:
                done.add_metric([name, "events"], progress.done)
    yield from (states, lag, age, blocked, remaining, done)
    yield GaugeMetricFamily(
        "deadletters_missing_subscriptions", "Subscriptions that no running code has.", len(summary.missing)
    )


def _collect_health() -> Iterator[Metric]:
    health = Health()
    overdue = GaugeMetricFamily(
        "deadletters_overdue_seconds", "How long a periodic job has been overdue, or 0.", labels=["activity"]
    )
    for activity in Activity:
        overdue.add_metric([activity.value], health.get_delay(activity).total_seconds())
    yield overdue
    yield GaugeMetricFamily(
        "deadletters_automatic_recovery_enabled", "0 if the recovery schedule is disabled.", health.is_recovery_enabled
    )


def _collect_connectors(connectors: Mapping[str, Connector]) -> Iterator[Metric]:
    imported = CounterMetricFamily("deadletters_connector_imports", "Failures imported.", labels=["connector"])
    failing = GaugeMetricFamily("deadletters_connector_failing", "1 if the last import failed.", labels=["connector"])
    last_import = GaugeMetricFamily(
        "deadletters_connector_last_import_timestamp_seconds",
        "Time of the last import.",
        labels=["connector"],
    )
    for state in ConnectorState.objects.filter(name__in=list(connectors)):
        imported.add_metric([state.name], state.imported_count)
        # Never report a remote source as failing. `is_failing` lasts until the next successful import, and such a
        # source has no imports.
        is_remote = isinstance(connectors[state.name], RemoteConnector)
        failing.add_metric([state.name], state.is_failing and not is_remote)
        if connectors[state.name].polls:  # The periodic import fetches this connector's failures.
            last_import.add_metric([state.name], state.last_import_at.timestamp() if state.last_import_at else 0)
    yield from (imported, failing, last_import)


def _collect_source_workers(connectors: Mapping[str, Connector]) -> Iterator[Metric]:
    """Yield the metrics of each source's own Celery workers, which report their failures to the dashboard."""
    live = GaugeMetricFamily("deadletters_source_workers", "Live workers that capture failures.", labels=["source"])
    last_seen = GaugeMetricFamily(
        "deadletters_source_last_heartbeat_timestamp_seconds", "Time of the last heartbeat.", labels=["source"]
    )
    records = GaugeMetricFamily(
        "deadletters_source_records", "Records that workers have not delivered.", labels=["source", "state"]
    )
    behind = GaugeMetricFamily(
        "deadletters_source_behind", "1 if the dashboard is delaying the workers' reports.", labels=["source"]
    )
    behind_sources = set(Reception.objects.behind().values_list("source", flat=True))
    summaries = summarize_workers()
    for name, connector in connectors.items():
        if not has_workers(connector):
            continue
        workers = summaries[name]
        behind.add_metric([name], name in behind_sources)
        live.add_metric([name], workers.live)
        last_seen.add_metric([name], workers.last_seen_at.timestamp() if workers.last_seen_at else 0)
        # The states of the records in the workers' spools are:
        # - spooled: The record is waiting in the spool.
        # - refused: The dashboard has refused the record.
        # - abandoned: All the workers that used the spool have gone.
        # - dropped: The spool was full.
        for state in ("spooled", "refused", "abandoned", "dropped"):
            records.add_metric([name, state], getattr(workers, state))
    yield from (live, last_seen, records, behind)


def _get_age(timestamp: datetime | None, now: datetime) -> float:
    """Return the seconds since `timestamp`, or 0 if it is None or in the future."""
    return max((now - timestamp).total_seconds(), 0) if timestamp else 0
