"""Build activity timelines for letters, queued messages, groups and recovery runs.

Each `for_*` function reads the relevant rows, converts them to `Event` objects and returns them newest first.
Attempts come from the delivery log, and operator actions from the audit log. A letter's failures and recoveries come
from its occurrences: an `Occurrence` records one failure, and the latest recovery that followed it.

In these rows, `generation` is the build of the code that ran the message. `cycle` is 1 for the original delivery, and
each recovery increments it.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import groupby
from uuid import UUID

from django.db.models import DateTimeField, ExpressionWrapper, F, OuterRef, Q
from django.db.models.functions import Coalesce
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from deadletters.audit.descriptions import describe
from deadletters.base.labels import get_label, get_reason_title, short_build
from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.letters.queries.attempts import count_failed_attempts
from deadletters.letters.queries.detail import get_secrets
from deadletters.models import (
    DeadLetter,
    Occurrence,
    OperatorAction,
    RecoveryItem,
    RecoveryOutcome,
    RecoveryRun,
)
from queues.core.outcomes import OutcomeKind
from queues.masking.quoted import UNKNOWN_SECRETS, Secrets
from queues.models import DeliveryLogEntry

PAGE_SIZE = 50
"""Events per page of a letter's timeline, before repeated attempts are collapsed."""
MAX_EVENTS = 100
"""The maximum number of rows that a timeline reads from each table. Only a letter's timeline has further pages."""
MAX_LOG_DELAY = timedelta(minutes=1)
"""The longest expected gap between the end of an attempt and its delivery log entry."""

OUTCOME_LABELS = {
    "success": gettext_lazy("Succeeded"),
    "failure": gettext_lazy("Failed"),
    "terminal": gettext_lazy("Failed permanently"),
    "delayed": gettext_lazy("Delayed"),
    "worker_lost": gettext_lazy("Worker lost"),
    "unconfirmed": gettext_lazy("Unconfirmed"),
    "late": gettext_lazy("Finished after its lease was lost"),
    "superseded": gettext_lazy("Superseded by an equal message"),
    "released": gettext_lazy("Put back without using an attempt"),
}


@dataclass(frozen=True, kw_only=True)
class Event:
    """One entry in a timeline.

    Attributes:
        at: When it happened.
        kind: The type of event, such as "note", "sent" or the outcome of an attempt. It selects the icon.
        title: A translated summary.
        text: The error, note or comment. Mask it before display.
        by: The name of the acting user, if any.
        letter: The letter id, in timelines that cover several letters.
        run: The id of the recovery run responsible, if any.
        attempts: The delivery log entries behind the event, newest first.
    """

    at: datetime
    kind: str
    title: str
    text: str = ""
    by: str = ""
    letter: UUID | None = None
    run: UUID | None = None
    attempts: Sequence[DeliveryLogEntry] = ()


@dataclass(frozen=True, kw_only=True)
class Timeline:
    """One page of a timeline.

    Attributes:
        events: The events, newest first.
        truncated: There are older events that are not included.
        older_than: The `before` argument with which `for_letter` returns the next page, or None.
    """

    events: Sequence[Event] = ()
    truncated: bool = False
    older_than: datetime | None = None


def for_letter(letter: DeadLetter, before: datetime | None = None, *, with_errors: bool = True) -> Timeline:
    """Return one page of a letter's timeline: its attempts, failures, recoveries, notes and operator actions.

    Args:
        letter: The letter to describe.
        before: Return only events before this time. Pass `Timeline.older_than` to get the next page.
        with_errors: If False, error texts are replaced by a placeholder. This is faster, because showing an error means
            loading the payload to learn which secrets to hide.
    """
    # An edited payload is sent under a new message ID, so a letter can have several.
    message_ids = {letter.source_id}
    if letter.edited_version is not None:
        message_ids.update(letter.payloads.values_list("message_id", flat=True))

    attempts = DeliveryLogEntry.objects.filter(message_id__in=message_ids).defer("failure_detail")
    occurrences = letter.occurrences.defer("failure_detail").annotate(
        run_id=RecoveryItem.objects.filter(pk=OuterRef("recovery_item_id")).values("run_id")
    )
    notes = letter.notes.all()
    actions = OperatorAction.objects.filter(Q(dead_letter_id=letter.pk) | Q(message_id__in=message_ids))
    if before is not None:
        # An attempt's event is dated by the end of the attempt, which can be up to `MAX_LOG_DELAY` before `logged_at`.
        # So also read the attempts that ended before `before`, but were logged after it.
        ended_at = ExpressionWrapper(F("started_at") + F("duration_ms") * timedelta(milliseconds=1), DateTimeField())
        attempts = attempts.alias(ended_at=ended_at).filter(
            Q(logged_at__lt=before) | Q(ended_at__lt=before), logged_at__lt=before + MAX_LOG_DELAY
        )
        occurrences = occurrences.filter(dead_lettered_at__lt=before)
        notes = notes.filter(written_at__lt=before)
        actions = actions.filter(at__lt=before)

    secrets = get_secrets(letter) if with_errors else UNKNOWN_SECRETS
    # Read more than a page from each table, because events that share a timestamp must stay on the same page.
    events = [_build_attempt_event(entry, secrets) for entry in attempts.order_by("-logged_at", "-id")[:MAX_EVENTS]]
    for occurrence in occurrences.order_by("-number")[: PAGE_SIZE + 1]:
        occurrence.error_text = secrets.hide(occurrence.error_text or "")
        events += _build_occurrence_events(letter, occurrence, occurrence.run_id)
    if letter.reopened_at:
        # The letter was closed and then reopened. An occurrence keeps only its latest recovery, so the recoveries from
        # before the reopening may be missing. Add them, replacing any event that has the same kind and time.
        earlier = {(event.kind, event.at): event for event in _build_earlier_recoveries(letter, secrets)}
        events = [event for event in events if (event.kind, event.at) not in earlier]
        events += earlier.values()
    for note in notes.order_by("-written_at", "-id")[:MAX_EVENTS]:
        events.append(Event(at=note.written_at, kind="note", title=_("Note"), text=note.text, by=note.author))
    # The audit entries of notes are left out, because the notes themselves were just added.
    events += _build_action_events(actions.exclude(action="note").order_by("-at", "-id")[:MAX_EVENTS])

    events = _sort_events(event for event in events if before is None or event.at < before)
    # The page ends at the time of its last event, and includes every other event that has that time.
    older_than = events[PAGE_SIZE - 1].at if len(events) > PAGE_SIZE else None
    page = _collapse_attempts(event for event in events if older_than is None or event.at >= older_than)
    page = list(_hide_repeated_errors(_merge_last_attempts(page), letter.error_text or ""))
    return Timeline(events=page, truncated=older_than is not None, older_than=older_than)


def _merge_last_attempts(events: Iterable[Event]) -> list[Event]:
    """Merge each failure of a letter with the attempts directly before it, if those had the same error.

    "Failed after 2 attempts" and "Failed 2 times" then become one event.
    """
    merged: list[Event] = []
    for event in events:
        failure = merged[-1] if merged else None
        is_bare_failure = failure is not None and failure.kind == "dead-lettered" and not failure.attempts
        is_failed_attempt = event.kind in ("failure", "terminal")
        if failure and is_bare_failure and is_failed_attempt and mask_error_line(event.text) == failure.text:
            merged[-1] = replace(failure, attempts=event.attempts)
        else:
            merged.append(event)
    return merged


def _hide_repeated_errors(events: Iterable[Event], current_error: str) -> Iterator[Event]:
    """Yield the events. An error that repeats the previous error in the list is cleared from its event.

    The first error is compared with `current_error`, the letter's error that the page already shows at the top.
    """
    previous_error = mask_error_line(current_error)
    for event in events:
        if event.text and (event.attempts or event.kind == "dead-lettered"):
            error = mask_error_line(event.text)
            yield replace(event, text="") if error == previous_error else event
            previous_error = error
        else:
            yield event


def for_message(message_id: UUID) -> Timeline:
    """Return the attempts and operator actions of a message that may still be queued."""
    log = DeliveryLogEntry.objects.filter(message_id=message_id).defer("failure_detail")
    attempts = list(log.order_by("-logged_at", "-id")[: MAX_EVENTS + 1])
    actions = OperatorAction.objects.filter(message_id=message_id).order_by("-at", "-id")[:MAX_EVENTS]
    sources = {entry.source for entry in attempts}
    secrets = {source: load_message_secrets(source, [message_id])[message_id] for source in sources}
    events = [_build_attempt_event(entry, secrets[entry.source]) for entry in attempts[:MAX_EVENTS]]
    events += _build_action_events(actions)
    return Timeline(events=_collapse_attempts(_sort_events(events)), truncated=len(attempts) > MAX_EVENTS)


def for_group(group_ids: Sequence[UUID]) -> Timeline:
    """Return the timeline of operator actions on a group. `group_ids` also includes the groups merged into it.

    Notes are left out, because the group's page lists them separately.
    """
    queryset = OperatorAction.objects.filter(group_id__in=group_ids).exclude(action="note").order_by("-at", "-id")
    actions = list(queryset[: MAX_EVENTS + 1])
    events = []
    for action in actions[:MAX_EVENTS]:
        title = describe(action, _("a run") if action.action.startswith("run_") else "")
        events.append(Event(at=action.at, kind="action", title=title, text=action.reason, by=action.actor))
    return Timeline(events=events, truncated=len(actions) > MAX_EVENTS)


def for_run(run: RecoveryRun, stop_message: str) -> Timeline:
    """Return the timeline of a recovery run: the operators' actions on it and, if it has finished, its end."""
    actions = list(OperatorAction.objects.filter(run_id=run.pk).order_by("-at", "-id")[: MAX_EVENTS + 1])
    events = list(_build_action_events(actions[:MAX_EVENTS]))
    if run.finished_at is not None:
        events.insert(0, Event(at=run.finished_at, kind="action", title=_("Ended"), text=capfirst(stop_message)))
    return Timeline(events=events, truncated=len(actions) > MAX_EVENTS)


def _sort_events(events: Iterable[Event]) -> list[Event]:
    # An attempt and the dead letter that it caused can have the same timestamp. The letter then counts as newer.
    return sorted(events, key=lambda event: (event.at, event.kind == "dead-lettered"), reverse=True)


def _collapse_attempts(events: Iterable[Event]) -> list[Event]:
    """Merge consecutive similar attempts into one event, such as "Failed 3 times".

    Attempts are similar if they have the same outcome, error and build, and no recovery lies between them.
    """

    def get_key(event: Event) -> object:
        if not event.attempts:
            return object()  # A unique key, so that other events are never merged.
        return event.kind, event.text, event.attempts[0].cycle, event.attempts[0].generation

    collapsed = []
    for _key, similar_events in groupby(events, get_key):
        newest, *repeats = similar_events
        if repeats:
            attempts = [event.attempts[0] for event in (newest, *repeats)]
            values = {"outcome": OUTCOME_LABELS.get(newest.kind, newest.kind), "count": len(attempts)}
            numbers = [entry.attempt for entry in attempts]
            parts = [
                _("%(outcome)s %(count)s times") % values,
                _("attempts %(first)s–%(last)s") % {"first": min(numbers), "last": max(numbers)},
            ]
            if build := attempts[0].generation:
                parts.append(_("build %(build)s") % {"build": short_build(build)})
            newest = replace(newest, title=" · ".join(parts), attempts=attempts)
        collapsed.append(newest)
    return collapsed


def _build_attempt_event(entry: DeliveryLogEntry, secrets: Secrets) -> Event:
    outcome = str(OUTCOME_LABELS.get(entry.outcome, entry.outcome))
    ended_at = entry.logged_at
    if entry.outcome == OutcomeKind.SUPERSEDED:  # The message made no attempt.
        return Event(at=ended_at, kind=entry.outcome, title=outcome)
    if entry.duration_ms is not None and entry.outcome != OutcomeKind.WORKER_LOST:  # 0.9.0 stored 0 for these.
        outcome = _("%(outcome)s after %(duration)s ms") % {"outcome": outcome, "duration": f"{entry.duration_ms:,}"}
        if entry.started_at is not None:
            ended_at = min(ended_at, entry.started_at + timedelta(milliseconds=entry.duration_ms))
    attempt = _("attempt %(attempt)s after recovery %(recovery)s") if entry.cycle > 1 else _("attempt %(attempt)s")
    parts = [outcome, attempt % {"attempt": entry.attempt, "recovery": entry.cycle - 1}]
    if entry.generation:
        parts.append(_("build %(build)s") % {"build": short_build(entry.generation)})
    error = secrets.hide(entry.failure_message or "")
    return Event(at=ended_at, kind=entry.outcome, title=" · ".join(parts), text=error, attempts=[entry])


def _build_occurrence_events(letter: DeadLetter, occurrence: Occurrence, run_id: UUID | None) -> Iterator[Event]:
    """Yield the event for one failure of a letter, and the events of the recovery that followed it, if any."""
    title = _("Failed again") if occurrence.number > 1 else _("Failed")
    attempts = count_failed_attempts(letter, occurrence)
    if attempts.total:
        count = ngettext("%(count)s attempt", "%(count)s attempts", attempts.total) % {"count": f"{attempts.total:,}"}
        text = _("%(title)s after at least %(count)s") if attempts.is_lower_bound else _("%(title)s after %(count)s")
        title = text % {"title": title, "count": count}
    error_line = mask_error_line(occurrence.error_text or "")
    if occurrence.source_reason and occurrence.source_reason != letter.source_reason:  # The page shows the latest.
        title += " · " + get_reason_title(occurrence.source_reason)
    if occurrence.generation:
        title += " · " + _("build %(build)s") % {"build": short_build(occurrence.generation)}
    yield Event(at=occurrence.dead_lettered_at, kind="dead-lettered", title=title, text=error_line)

    outcome = occurrence.outcome
    if outcome == RecoveryOutcome.RECOVERED and occurrence.recovery_ended_at:
        yield Event(at=occurrence.recovery_ended_at, kind="recovered", title=_get_recovered_title(letter))
    # `REDELIVERED` means unconfirmed: another system has accepted the message, but has reported no result.
    if outcome == RecoveryOutcome.REDELIVERED and occurrence.recovery_ended_at:
        yield Event(at=occurrence.recovery_ended_at, kind="sent", title=str(RecoveryOutcome.REDELIVERED.label))
    if occurrence.recovery_sent_at:
        yield _build_sent_event(occurrence, occurrence.recovery_sent_at, run_id)


def _build_sent_event(occurrence: Occurrence, sent_at: datetime, run_id: UUID | None) -> Event:
    title, outcome = _("Recovery sent"), occurrence.outcome
    if outcome and outcome not in (RecoveryOutcome.RECOVERED, RecoveryOutcome.REDELIVERED):
        # Only those two outcomes get an event of their own, so name any other outcome in the title.
        title += f", {get_label(outcome)}"
    skip_reason = occurrence.skip_reason if outcome == RecoveryOutcome.SKIPPED else None
    by = occurrence.recovery_actor or ""
    return Event(at=sent_at, kind="sent", title=title, text=skip_reason or "", by=by, run=run_id)


def _build_earlier_recoveries(letter: DeadLetter, secrets: Secrets) -> Iterator[Event]:
    """Yield timeline events for the successful recoveries that a letter had before it was reopened.

    Each recovery gives a "sent" and a "recovered" event. They are read from the letter's `RecoveryToken` rows, because
    an occurrence keeps only its latest recovery.
    """
    # A token does not name the user. Take the user from the run that sent it or, without a run, from the audit log.
    items = RecoveryItem.objects.filter(pk=OuterRef("item_id"))
    requests = OperatorAction.objects.filter(
        dead_letter_id=letter.pk, action="recover", at__range=(OuterRef("issued_at"), OuterRef("confirmed_at"))
    )
    tokens = letter.tokens.filter(issued_at__lt=letter.reopened_at).annotate(
        run_id=items.values("run_id"),
        actor=Coalesce(items.values("run__actor"), requests.order_by("at").values("actor")[:1]),
    )
    for token in tokens.order_by("-issued_at")[:MAX_EVENTS]:
        if token.confirmed_at:
            text = secrets.hide(token.logged_warning or "")
            yield Event(at=token.confirmed_at, kind="recovered", title=_get_recovered_title(letter), text=text)
            yield Event(
                at=token.issued_at, kind="sent", title=_("Recovery sent"), by=token.actor or "", run=token.run_id
            )


def _get_recovered_title(letter: DeadLetter) -> str:
    if letter.origin and not letter.is_celery_task:
        return _("Recovered: the consumer confirmed the message")
    return _("Recovered: the task returned without an error")


def _build_action_events(actions: Iterable[OperatorAction]) -> Iterator[Event]:
    for action in actions:
        if action.action == "recover" and (action.after or {}).get("outcome") == "sent":
            continue  # The occurrence already provides a "Recovery sent" event.
        yield Event(at=action.at, kind="action", title=describe(action), text=action.reason, by=action.actor)
