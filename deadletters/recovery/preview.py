"""Preview a prepared run: the letters that it would send, and the risks of sending them now.

An operator reads the preview before starting the run. Start at `build_preview`. Each section has its own query and
timeout (see `_load`), so a slow query costs only that section.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.base.display.sections import load_section
from deadletters.connectors.destinations import DEFAULT_EXCHANGE_NOTICE, UNNAMED_NOTICE
from deadletters.letters.calls import CallChoice
from deadletters.letters.queries.detail import get_call_choices, get_letter
from deadletters.live_queues.queries.workers import get_handled_lanes, get_workers
from deadletters.models import RecoveryRun, RunState
from deadletters.recovery.queries import preview as queries
from deadletters.recovery.queries import risks
from deadletters.recovery.queries.notes import RunNotes, get_run_notes
from deadletters.recovery.queries.preview import AgeSummary, ErrorCount, IdenticalCalls, Order, TypeCount, Unsendable
from deadletters.recovery.queries.risks import Affected
from queues.core.sources import PERSPECTIVES
from queues.store.controls import database_now

MAX_BREAKDOWN_ROWS = 8
SECTION_TIMEOUT_SECONDS = 3

# The title and the description of each risk, by its key.
_RISK_LABELS = {
    "erased": (
        gettext_noop("Subject erased"),
        gettext_noop(
            "An erasure kept and held these letters for another subject. Recovering them unedited may recreate the "
            "erased data."
        ),
    ),
    "handled_before": (
        gettext_noop("Already processed"),
        gettext_noop("These messages were processed or published before. Sending them again may repeat their effect."),
    ),
    "overtaken": (
        gettext_noop("Out of order"),
        gettext_noop("Later messages in their streams have already been applied."),
    ),
    "failing_now": (
        gettext_noop("This error occurred in the last 5 minutes"),
        gettext_noop("These letters will fail again unless it has cleared since."),
    ),
    "scheduled": (
        gettext_noop("Scheduled for later"),
        gettext_noop("Unless you send scheduled tasks now, each is sent at its own time, whatever the rate limit."),
    ),
    "expected": (
        gettext_noop("The task expects this error"),
        gettext_noop("It is listed in “throws”, so it may be a normal result. Check that the work is still wanted."),
    ),
    "linked": (
        gettext_noop("Linked tasks"),
        gettext_noop("These letters can also start the following tasks, on the queues in parentheses."),
    ),
    "unchecked": (
        gettext_noop("The dashboard cannot check these messages"),
        gettext_noop("A pickle, for example, can have other arguments and start other tasks than its letter shows."),
    ),
    "unnamed": (gettext_noop("The arguments cannot be checked"), UNNAMED_NOTICE),
    "refused": (
        gettext_noop("A worker may refuse their arguments"),
        gettext_noop(
            "Each has the same source, task and stored parameter names as a letter of this run that a worker has "
            "refused. Recovering by name or by position applies to all of these letters, and to no others. The "
            "refused ones are held, so include held letters to send them."
        ),
    ),
    "warnings": (
        gettext_noop("Letters with warnings"),
        gettext_noop("They are sent too, unless you skip them."),
    ),
    "notices": (
        gettext_noop("Letters with warnings"),
        gettext_noop("They are sent. A letter is held if its consumer does not confirm it."),
    ),
    "no_worker": (
        gettext_noop("No worker is running"),
        gettext_noop("The messages will wait in their queue for a worker."),
    ),
    "unhandled": (
        gettext_noop("No running worker has the task"),
        gettext_noop("They will fail again unless it is deployed."),
    ),
    "unclaimed": (
        gettext_noop("Nobody consumes their queue"),
        gettext_noop("Start a consumer, or choose another destination."),
    ),
    "exchange": (gettext_noop("The exchange changes"), DEFAULT_EXCHANGE_NOTICE),
    "rerouted": (
        gettext_noop("The run sends letters to another queue"),
        gettext_noop("These letters would otherwise go to:"),
    ),
    "moved": (
        gettext_noop("Their task is now routed elsewhere"),
        gettext_noop("Recovery does not follow a new route, unless you choose its queue as the destination:"),
    ),
    "paused": (gettext_noop("Paused"), gettext_noop("The messages will wait for their queue to be resumed.")),
    "unreachable": (
        gettext_noop("Destination unreachable"),
        gettext_noop("The messages will wait for the destination to become reachable."),
    ),
    "stream_blocked": (
        gettext_noop("Stream blocked by another letter"),
        gettext_noop("They will be skipped unless that letter is recovered or the stream is unblocked."),
    ),
}


@dataclass(frozen=True, kw_only=True)
class Breakdown:
    """The run's letters, counted by one attribute, such as their source.

    Attributes:
        rows: The most common values, each with its number of letters.
        other_letters: The number of letters with any other value.
        other_values: The number of those other values.
    """

    title: str
    rows: Sequence[tuple[str, int]]
    other_letters: int
    other_values: int


@dataclass(frozen=True, kw_only=True)
class Risk:
    """A reason why an operator might not want to start the run now.

    Attributes:
        key: A key of `_RISK_LABELS`, which also provides the `title` and `description`.
        count: The number of letters affected, or None if the check for this risk failed.
        names: Details to list with the description, such as the names of the affected tasks or queues.
    """

    key: str
    title: str
    description: str
    count: int | None
    names: Sequence[str]


@dataclass(frozen=True, kw_only=True)
class Preview:
    """The summary of a prepared run's letters and risks. A section is None if its query failed or timed out.

    Attributes:
        unsendable: Counts the letters that the run would probably skip, because they are changed, held or in flight.
        call_choices: A worker can refuse a letter's arguments if the task's parameters have changed. These are the
            operator's choices for passing such arguments, such as by name.
        scan_limit: For a run that is too large to examine fully, the number of letters examined. Otherwise None.
    """

    breakdowns: Sequence[Breakdown] | None
    errors: Sequence[ErrorCount] | None
    ages: AgeSummary | None
    order: Order | None
    identical_calls: IdenticalCalls | None
    unsendable: Unsendable | None
    risks: Sequence[Risk]
    call_choices: Sequence[CallChoice] = ()
    scan_limit: int | None
    now: datetime

    @property
    def has_scheduled_tasks(self) -> bool:
        return any(risk.key == "scheduled" for risk in self.risks)

    @property
    def is_incomplete(self) -> bool:
        sections = (self.breakdowns, self.errors, self.ages, self.order, self.identical_calls, self.unsendable)
        return None in sections

    @property
    def may_have_refusals(self) -> bool:
        """True if a worker has refused the arguments of a letter, or if the run is too large to rule that out."""
        return bool(self.scan_limit) or any(risk.key == "refused" for risk in self.risks)


def build_preview(run_id: UUID) -> Preview:
    """Summarise a run's waiting letters. Changes nothing, and each section has its own timeout."""
    now = database_now()
    type_counts = _load(queries.count_by_type, run_id)
    errors, ages = _load(queries.summarize_failures, run_id, now) or (None, None)
    run_risks = list(_find_risks(run_id, type_counts or (), errors, now))
    has_refusals = any(risk.key == "refused" for risk in run_risks)
    breakdowns = None
    if type_counts is not None:
        breakdowns = list(_build_breakdowns(type_counts))
    call_choices: Sequence[CallChoice] = ()
    if has_refusals:
        call_choices = _load(_find_call_choices, run_id) or ()
    return Preview(
        breakdowns=breakdowns,
        errors=errors,
        ages=ages,
        order=_load(queries.summarize_order, run_id),
        identical_calls=_load(queries.count_identical_calls, run_id),
        unsendable=_load(queries.count_unsendable, run_id),
        risks=run_risks,
        call_choices=call_choices,
        scan_limit=queries.MAX_ITEMS if _load(queries.is_truncated, run_id) else None,
        now=now,
    )


def load_notes(run: RecoveryRun, page: int = 1) -> RunNotes | None:
    """Return the notes that concern a run's waiting letters, or None if a query has failed."""
    return _load(get_run_notes, run, page)


def count_expected(run: RecoveryRun) -> int | None:
    """Count the run's letters whose error is expected, because the Celery task lists it in `throws`.

    Return None if the run is not in the state `READY`, or if the query fails.
    """
    if run.state != RunState.READY:
        return None
    affected = _load(risks.find_expected, run.pk)
    return affected.count if affected else None


def count_identical_calls(run: RecoveryRun) -> IdenticalCalls | None:
    """Count the run's letters that would call the same task with the same arguments.

    Return None if the run is not in the state `READY`, or if the query fails.
    """
    if run.state != RunState.READY:
        return None
    return _load(queries.count_identical_calls, run.pk)


def _load[T](query: Callable[..., T], *args: Any) -> T | None:
    """Return `query(*args)`, or None if the query fails or times out."""
    return load_section(f"preview: {query.__name__}", lambda: query(*args), seconds=SECTION_TIMEOUT_SECONDS).value


def _find_call_choices(run_id: UUID) -> list[CallChoice]:
    """Return the ways in which the operator can pass refused arguments, such as by name or by position.

    A worker can refuse a letter's arguments if the task's parameters have changed. Letters with the same signature have
    the same choices, so one letter is read for each signature.
    """
    choices: list[CallChoice] = []
    for row in queries.find_refused_signatures(run_id):
        choices.extend(get_call_choices(get_letter(row.letter_id)))
    return choices


def _build_breakdowns(type_counts: Sequence[TypeCount]) -> Iterator[Breakdown]:
    """Yield the numbers of the run's letters by source, by task, and by destination or perspective."""
    has_perspectives = any(row.source == PERSPECTIVES for row in type_counts)
    target_title = _("Perspective or destination") if has_perspectives else _("Destination")
    for title, attribute in ((_("Source"), "source"), (_("Task"), "type"), (target_title, "target")):
        counts: Counter[str] = Counter()
        for row in type_counts:
            if value := getattr(row, attribute):
                counts[value] += row.count
        if rows := counts.most_common(MAX_BREAKDOWN_ROWS):
            other_letters = counts.total() - sum(count for _value, count in rows)
            yield Breakdown(title=title, rows=rows, other_letters=other_letters, other_values=len(counts) - len(rows))


def _find_risks(
    run_id: UUID, type_counts: Sequence[TypeCount], errors: Sequence[ErrorCount] | None, now: datetime
) -> Iterator[Risk]:
    """Yield each risk that affects at least one letter, and each risk whose check has failed."""
    task_risks = _load(risks.find_task_risks, run_id)  # One query checks the four risks on the next line.
    failed_task_risks = dict.fromkeys(["linked", "unchecked", "unnamed", "refused"])
    results = {  # `_RISK_LABELS` explains each key. A value of None means that the check has failed.
        "erased": _load(risks.find_erased, run_id),
        "handled_before": _load(risks.find_handled_before, run_id),
        "scheduled": _load(risks.find_scheduled, run_id, now),
        "expected": _load(risks.find_expected, run_id),
        **(task_risks or failed_task_risks),
        "overtaken": _load(risks.find_overtaken, run_id),
        "failing_now": None if errors is None else risks.find_failing_now(errors, now),
        "stream_blocked": _load(risks.find_blocked, run_id),
        **risks.find_warnings(run_id),  # No `_load`: the operator must see the warnings to acknowledge them.
        "exchange": _load(risks.find_exchange_changes, run_id),
        "paused": _load(risks.find_paused, type_counts, now),
        "rerouted": _load(risks.find_rerouted, run_id),
        "moved": _load(risks.find_moved, run_id, type_counts),
        "unreachable": _load(risks.find_unreachable, type_counts),
        "unclaimed": _load(risks.find_unclaimed, type_counts),
    }
    workers = _load(get_workers)
    if workers is None:
        results["unhandled"] = None
    elif any(worker.is_alive for worker in workers):
        # `get_handled_lanes` returns the message types and perspectives that the live workers handle.
        results["unhandled"] = risks.find_unhandled(type_counts, get_handled_lanes(workers))
    else:
        yield _build_risk("no_worker", Affected(count=sum(row.count for row in type_counts)))
    for key, affected in results.items():
        if affected is None or affected.count:
            yield _build_risk(key, affected)


def _build_risk(key: str, affected: Affected | None) -> Risk:
    title, description = _RISK_LABELS[key]
    if affected is None:
        return Risk(key=key, title=_(title), description=_(description), count=None, names=())
    return Risk(key=key, title=_(title), description=_(description), count=affected.count, names=affected.names)
