"""All that happened to one letter's message, to a group, or around a subject, in one list."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.audit.descriptions import describe
from deadletters.core.labels import get_label
from deadletters.core.stored import retold
from deadletters.letters.queries.detail import EVENTS, History
from deadletters.models import Occurrence, OperatorAction, RecoveryOutcome, RecoveryRun
from queues.models import DeliveryLogEntry

MAX_EVENTS = 100
"""Events of each kind that are read, the newest ones."""


@dataclass(frozen=True, kw_only=True)
class Event:
    """One thing that happened. `kind` picks the icon; `text` may be anything that a failure says.

    `letter`: the dead letter that it happened to, where the list is of several; `run`: the recovery run that did it.
    """

    at: datetime
    kind: str
    title: str
    text: str = ""
    by: str = ""
    letter: UUID | None = None
    run: UUID | None = None


@dataclass(frozen=True, kw_only=True)
class Timeline:
    """Events, the newest first; `older_than`: before when those are that were left out, where they can be asked for."""

    events: Sequence[Event]
    is_cut: bool
    older_than: datetime | None = None


def for_letter(history: History, before: datetime | None = None) -> Timeline:
    """Return the events of a letter, the newest first, those before a time; more of one moment are not parted."""
    in_runs = {item.item_id: item.run_id for item in history.items}
    events = [
        *map(_run, history.log),
        *(event for death in history.deaths for event in _death(death, in_runs)),
        *(
            Event(at=note.written_at, kind="note", title=_("Note"), text=note.text, by=note.author)
            for note in history.notes
        ),
        *(event for action in history.actions for event in _action(action)),
    ]
    told = sorted((each for each in events if before is None or each.at < before), key=_moment, reverse=True)
    if len(told) <= EVENTS:
        return Timeline(events=told, is_cut=False)
    oldest = told[EVENTS - 1].at
    return Timeline(events=[event for event in told if event.at >= oldest], is_cut=True, older_than=oldest)


def for_message(message_id: UUID) -> Timeline:
    """Return what is known of a message that may be alive: its runs, and what people did to it, the newest first."""
    log = DeliveryLogEntry.objects.filter(message_id=message_id).defer("failure_detail")
    runs = list(log.order_by("-logged_at", "-id")[: MAX_EVENTS + 1])
    actions = OperatorAction.objects.filter(message_id=message_id).order_by("-at", "-id")[:MAX_EVENTS]
    events = [
        *(_run(entry) for entry in runs[:MAX_EVENTS]),
        *(event for action in actions for event in _action(action)),
    ]
    return Timeline(events=sorted(events, key=_moment, reverse=True), is_cut=len(runs) > MAX_EVENTS)


def for_group(group_id: UUID) -> Timeline:
    """Return what people did to a group, the newest first; its notes stand elsewhere."""
    actions = OperatorAction.objects.filter(group_id=group_id).exclude(action="note").order_by("-at", "-id")
    return from_group_actions(list(actions[: MAX_EVENTS + 1]))


def from_group_actions(newest: Sequence[OperatorAction]) -> Timeline:
    """Return what people did to a group and its runs, of which one more than LIMIT says that there is more."""
    events = [_in_group(event, action) for action in newest[:MAX_EVENTS] for event in _action(action)]
    return Timeline(events=events, is_cut=len(newest) > MAX_EVENTS)


def _in_group(event: Event, action: OperatorAction) -> Event:
    is_of_run = action.action.startswith("run_")
    return replace(event, title=_("Recovery run: %(done)s") % {"done": event.title}) if is_of_run else event


def for_run(run: RecoveryRun) -> Timeline:
    """Return how a recovery run ended, and what people did to it, the newest first."""
    newest = list(OperatorAction.objects.filter(run_id=run.run_id).order_by("-at", "-id")[: MAX_EVENTS + 1])
    events = [event for action in newest[:MAX_EVENTS] for event in _action(action)]
    if run.finished_at is not None:
        events.insert(0, Event(at=run.finished_at, kind="action", title=_("Ended"), text=retold(run.stop_reason)))
    return Timeline(events=events, is_cut=len(newest) > MAX_EVENTS)


def _moment(event: Event) -> tuple[datetime, bool]:
    """Order by time; a run and the death that it caused are written at one moment, the run came first."""
    return event.at, event.kind == "death"


_OUTCOMES = {
    "success": gettext_noop("Handled"),
    "failure": gettext_noop("Failed"),
    "terminal": gettext_noop("Failed for good"),
    "delayed": gettext_noop("Delayed"),
    "worker_lost": gettext_noop("Worker lost"),
    "released": gettext_noop("Given back, not counted"),
}


def _run(entry: DeliveryLogEntry) -> Event:
    outcome = _(_OUTCOMES[entry.outcome]) if entry.outcome in _OUTCOMES else entry.outcome
    if entry.duration_ms is not None:
        outcome = _("%(outcome)s after %(n)s ms") % {"outcome": outcome, "n": f"{entry.duration_ms:,}"}
    attempt = _("attempt %(attempt)s of cycle %(cycle)s") if entry.cycle > 1 else _("attempt %(attempt)s")
    build = [_("build %(build)s") % {"build": entry.generation}] if entry.generation else []
    title = " · ".join([outcome, attempt % {"attempt": entry.attempt, "cycle": entry.cycle}, *build])
    return Event(at=_ended_at(entry), kind=entry.outcome, title=title, text=entry.failure_message or "")


def _ended_at(entry: DeliveryLogEntry) -> datetime:
    """Return when a run ended: its log is written after the death that it caused."""
    if entry.started_at is None or entry.duration_ms is None:
        return entry.logged_at
    return min(entry.logged_at, entry.started_at + timedelta(milliseconds=entry.duration_ms))


def _death(death: Occurrence, in_runs: Mapping[UUID, UUID]) -> Iterable[Event]:
    nth = (
        _("Dead-lettered")
        if death.number == 1
        else _("Dead-lettered again (death %(number)s)") % {"number": death.number}
    )
    title = f"{nth} · " + _("build %(build)s") % {"build": death.generation or "–"}
    yield Event(at=death.dead_lettered_at, kind="death", title=title, text=_line(death))
    if death.recovery_ended_at is not None and death.verdict == "recovered":
        yield Event(at=death.recovery_ended_at, kind="recovered", title=_("Recovered: the handler has handled it"))
    if death.recovery_sent_at is not None:
        ended = f", {get_label(str(death.verdict))}" if death.verdict not in (None, RecoveryOutcome.RECOVERED) else ""
        run = in_runs.get(death.recovery_item_id) if death.recovery_item_id else None
        title, by = _("Recovery sent") + ended, death.recovery_actor or ""
        yield Event(at=death.recovery_sent_at, kind="sent", title=title, by=by, run=run)


def _line(death: Occurrence) -> str:
    return (death.error_text or "").partition("\n")[0]


def _action(action: OperatorAction) -> Iterable[Event]:
    """Yield what a person did; a recovery that was sent is told by the death that it follows."""
    outcome = (action.after or {}).get("outcome", "")
    if action.action == "recover" and outcome == "sent":
        return
    yield Event(at=action.at, kind="action", title=describe(action), text=action.reason, by=action.actor)
