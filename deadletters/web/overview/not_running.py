"""Write the overview's notice about work that has not failed, and so has no letter, but is not running.

In every function, `source` is the stored name of the only source to report on, or None for all sources.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from itertools import chain
from typing import NamedTuple

from django.urls import reverse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext, ngettext_lazy

from deadletters.base.display.sections import load_section
from deadletters.base.labels import display_name
from deadletters.connectors.celery.workers import has_workers, summarize_workers
from deadletters.connectors.registry import load_all_connectors
from deadletters.live_queues.queries.streams import count_blocked_messages
from deadletters.models import QueueProblem
from deadletters.monitoring import celery_queues
from deadletters.monitoring.celery_queues import QueueState, QueueStatus
from deadletters.monitoring.schedules.status import State, list_statuses
from queues.core.sources import SOURCES

CAUSES = ("sources", "no_worker", "missed", "unsent", "falling_behind", "blocked", "unchecked")
"""The order of the notice's lines, worst first. "unchecked" is a check that failed, which is no proof of health."""

_QUEUE_TEXTS = {
    (QueueState.NO_WORKER, "no_worker"): ngettext_lazy(
        "%(count)s task waits in %(queues)s without a worker.",
        "%(count)s tasks wait in %(queues)s without a worker.",
        "tasks",
    ),
    (QueueState.FALLING_BEHIND, "falling_behind"): ngettext_lazy(
        "%(count)s task waits in %(queues)s, whose workers are falling behind.",
        "%(count)s tasks wait in %(queues)s, whose workers are falling behind.",
        "tasks",
    ),
    (QueueState.NO_WORKER, "unchecked"): ngettext_lazy(
        "Could not measure %(queues)s, where %(count)s task was waiting without a worker.",
        "Could not measure %(queues)s, where %(count)s tasks were waiting without a worker.",
        "tasks",
    ),
    (QueueState.FALLING_BEHIND, "unchecked"): ngettext_lazy(
        "Could not measure %(queues)s, whose workers were falling behind with %(count)s task.",
        "Could not measure %(queues)s, whose workers were falling behind with %(count)s tasks.",
        "tasks",
    ),
}
"""The line for each fault and cause."""


class Line(NamedTuple):
    """One line of the notice. Names in `text` are masked."""

    cause: str
    text: str
    link_text: str
    url: str


def list_lines(*, now: datetime, source: str | None) -> list[Line]:
    """Return the notice's lines, or [] if all work is running. A check that fails does not hide the others."""
    checks = [
        (_check_sources, _("Could not check the sources’ workers."), _("View sources"), "source_list"),
        (_check_queues, _("Could not check Celery’s queues."), _("View queues"), "queue_overview"),
        (_check_schedules, _("Could not check the schedules."), _("View schedules"), "schedule_list"),
        (_check_streams, _("Could not check for blocked streams."), _("View streams"), "blocked_stream_list"),
    ]
    lines = []
    for check, error_text, link_text, url_name in checks:
        section = load_section(f"not running: {url_name}", partial(check, now, source))
        url = reverse(f"deadletters:{url_name}")
        findings = [_Finding("unchecked", error_text)] if section.value is None else section.value
        lines += [Line(finding.cause, finding.text, link_text, url + finding.anchor) for finding in findings]
    return sorted(lines, key=lambda line: CAUSES.index(line.cause))


class _Finding(NamedTuple):
    cause: str
    text: str
    anchor: str = ""


def _check_sources(_now: datetime, source: str | None) -> list[_Finding]:
    connectors = load_all_connectors()
    names = [name for name in connectors if source in (None, name) and has_workers(connectors[name])]
    if not names:
        return []
    summaries = summarize_workers()
    # A source whose first worker has yet to connect is reported only on its own overview.
    names = [name for name in names if not summaries[name].live and (summaries[name].last_seen_at or source)]
    if not names:
        return []
    if len(names) == 1:
        text = _("The source %(name)s has no worker.") % {"name": display_name(names[0])}
    else:
        text = ngettext("%(count)s source has no worker.", "%(count)s sources have no worker.", len(names))
        text %= {"count": f"{len(names):,}"}
    return [_Finding("sources", text)]


def _check_queues(now: datetime, source: str | None) -> list[_Finding]:
    # `_check_sources` reports the sources that have no worker at all.
    sources = [each for each in celery_queues.list_sources([source] if source else None, now=now) if each.has_worker]
    by_fault, by_broker = defaultdict(list), defaultdict(list)
    for queue in chain.from_iterable(each.queues for each in sources):
        by_broker[queue.source, queue.broker].append(queue)
        if queue.fault and not queue.is_duplicate:
            by_fault[queue.fault, "unchecked" if queue.problem else queue.fault.value].append(queue)
    findings = [_describe_queues(fault, cause, queues) for (fault, cause), queues in by_fault.items()]

    abandoned = [key for key, queues in by_broker.items() if queues[0].problem is QueueProblem.NO_LIVE_WORKER]
    if abandoned:
        findings.append(_describe_brokers("no_worker", _("No worker is connected to %(brokers)s."), abandoned))
    if failing := [key for key, queues in by_broker.items() if _are_probes_failing(queues)]:
        findings.append(_describe_brokers("unchecked", _("Could not measure the queues on %(brokers)s."), failing))
    return findings


def _are_probes_failing(queues: Sequence[QueueStatus]) -> bool:
    """Return True if a broker's queues should be measured, but none is, and no line about a fault says so."""
    if any(queue.fault or not queue.problem for queue in queues):
        return False
    return any(
        queue.problem in (QueueProblem.REFUSED, QueueProblem.UNREACHABLE)
        # A new queue is only waiting for its first sample.
        or (queue.problem is QueueProblem.NO_RECENT_SAMPLE and queue.measured_at)
        for queue in queues
    )


def _describe_brokers(cause: str, text: str, brokers: Sequence[tuple[str, str]]) -> _Finding:
    """Name the first of these (source, broker) pairs in `text`, and link to its source."""
    source, broker = brokers[0]
    name = f"{display_name(broker) if broker else _('the broker')} ({display_name(source)})"
    if others := len(brokers) - 1:
        phrase = ngettext("%(name)s and %(count)s other broker", "%(name)s and %(count)s other brokers", others)
        name = phrase % {"name": name, "count": f"{others:,}"}
    return _Finding(cause, text % {"brokers": name}, f"#celery-{source}")


def _describe_queues(fault: QueueState, cause: str, queues: Sequence[QueueStatus]) -> _Finding:
    """Add up the tasks of these queues. Name the longest queue, and link to its source."""
    tasks = sum(queue.last_length or 0 for queue in queues)
    longest = max(queues, key=lambda queue: queue.last_length or 0)
    name = f"{display_name(longest.name)} ({display_name(longest.source)})"
    if others := len(queues) - 1:
        phrase = ngettext("%(name)s and %(count)s other queue", "%(name)s and %(count)s other queues", others)
        name = phrase % {"name": name, "count": f"{others:,}"}
    text = _QUEUE_TEXTS[fault, cause] % {"tasks": tasks, "count": f"{tasks:,}", "queues": name}
    return _Finding(cause, text, f"#celery-{longest.source}")


def _check_schedules(now: datetime, source: str | None) -> list[_Finding]:
    statuses = [status for status in list_statuses(now) if source in (None, status.job.source)]
    findings = []
    if count := sum(status.state is State.MISSED for status in statuses):
        text = ngettext("%(count)s scheduled job was missed.", "%(count)s scheduled jobs were missed.", count)
        findings.append(_Finding("missed", text % {"count": f"{count:,}"}))
    if count := sum(status.is_send_overdue for status in statuses):
        text = ngettext(
            "%(count)s scheduled job could not be sent.", "%(count)s scheduled jobs could not be sent.", count
        )
        findings.append(_Finding("unsent", text % {"count": f"{count:,}"}))
    if count := sum(status.is_failure_overdue and not status.is_send_overdue for status in statuses):
        text = ngettext(
            "%(count)s scheduled job has failed without a letter.",
            "%(count)s scheduled jobs have failed without a letter.",
            count,
        )
        findings.append(_Finding("unsent", text % {"count": f"{count:,}"}))
    return findings


def _check_streams(_now: datetime, source: str | None) -> list[_Finding]:
    if source not in (None, *SOURCES):
        return []
    blocked = count_blocked_messages(source)
    if not blocked.messages:
        return []
    streams = ngettext("%(count)s blocked stream", "%(count)s blocked streams", blocked.streams)
    if blocked.is_capped:
        text = _("At least %(count)s messages wait in blocked streams.")
    else:
        text = ngettext(
            "%(count)s message waits in %(streams)s.", "%(count)s messages wait in %(streams)s.", blocked.messages
        )
    values = {"count": f"{blocked.messages:,}", "streams": streams % {"count": f"{blocked.streams:,}"}}
    return [_Finding("blocked", text % values)]
