"""What belongs to one letter: its deaths, runs, subjects, notes, versions, and what was done to it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any
from uuid import UUID

from django.db.models import DateTimeField, ExpressionWrapper, F, Q, QuerySet

from deadletters.core.gathering import Part, Written, write
from deadletters.models import (
    DeadLetter,
    DeadLetterPayload,
    DeadLetterSubject,
    FailureGroup,
    Note,
    Occurrence,
    OperatorAction,
    RecoveryItem,
    RecoveryRun,
)
from queues.models import DeliveryLogEntry

DEATHS, NOTES, SUBJECTS, RUNS, VERSIONS = 50, 100, 200, 20, 50
EVENTS = 30
"""Events of a timeline on one page; as many of each kind are read, and one more."""

MILLISECOND = timedelta(milliseconds=1)
LOGGED_LATE = timedelta(minutes=1)
"""How much later than it ended a run may be logged."""


@dataclass(frozen=True, kw_only=True)
class Parts:
    """All of it, the latest first; subjects in their order.

    deaths, notes, items: as many as a page shows; history: what its timeline tells, before the time asked for.
    """

    deaths: Sequence[Occurrence]
    notes: Sequence[Note]
    subjects: Sequence[DeadLetterSubject]
    versions: Sequence[DeadLetterPayload]
    items: Sequence[RecoveryItem]
    group: FailureGroup | None
    history: "History"


@dataclass(frozen=True, kw_only=True)
class History:
    """What happened to a letter, each kind the latest first."""

    log: Sequence[DeliveryLogEntry]
    deaths: Sequence[Occurrence]
    notes: Sequence[Note]
    actions: Sequence[OperatorAction]
    items: Sequence[RecoveryItem]


NOTHING = Parts(
    deaths=(),
    notes=(),
    subjects=(),
    versions=(),
    items=(),
    group=None,
    history=History(log=(), deaths=(), notes=(), actions=(), items=()),
)
"""Stands for what could not be read."""


def of(letter: DeadLetter, before: datetime | None = None) -> Parts:
    """Return what belongs to a letter; its history before a time, in one statement."""
    messages = _message_ids(letter)
    if before is None:
        found = _newest(len(messages)).read(_values(letter, messages))
    else:
        found = _written(letter, messages, before).read()
    return _parts(found, before)


_ANY = DeadLetter(dead_letter_id=UUID(int=0), error_fingerprint="the letter's", error_fingerprint_version=-1)
"""Stands for the letter in a statement that is written once."""


def _values(letter: DeadLetter, messages: Sequence[UUID]) -> Mapping[Any, Any]:
    """Return what the values of _ANY, and the numbers of its messages, stand for."""
    return {
        _ANY.dead_letter_id: letter.dead_letter_id,
        _ANY.error_fingerprint: letter.error_fingerprint or "",
        _ANY.error_fingerprint_version: letter.error_fingerprint_version or 1,
        **{UUID(int=number): message for number, message in enumerate(messages, 1)},
    }


@lru_cache(maxsize=16)
def _newest(messages: int) -> Written:
    """Write the statement for a letter with so many messages: it takes the ORM longer than all else on the page."""
    return _written(_ANY, [UUID(int=number) for number in range(1, messages + 1)], None)


def _written(letter: DeadLetter, messages: Sequence[UUID], before: datetime | None) -> Written:
    died = letter.occurrences.order_by("-number")
    noted = letter.notes.order_by("-written_at", "-id")
    return write(
        deaths=Part(rows=died[:DEATHS], without=["failure_detail"]),
        notes=Part(rows=noted[:NOTES]),
        subjects=Part(rows=letter.subjects.order_by("position")[:SUBJECTS]),
        versions=Part(rows=letter.payloads.order_by("-version")[:VERSIONS], without=["envelope", "envelope_raw"]),
        items=Part(rows=_items(letter)),
        runs=Part(rows=RecoveryRun.objects.filter(pk__in=_items(letter).values("run")), without=["scope"]),
        groups=Part(rows=_group(letter)),
        log=Part(rows=_log(messages, before), without=["failure_detail"]),
        actions=Part(rows=_actions(letter, messages, before)),
        old_deaths=Part(rows=_before(died, "dead_lettered_at", before), without=["failure_detail"]),
        old_notes=Part(rows=_before(noted, "written_at", before)),
    )


def _parts(found: Mapping[str, list[Any]], before: datetime | None) -> Parts:
    items = _with_runs(found["items"], found["runs"])
    return Parts(
        deaths=found["deaths"],
        notes=found["notes"],
        subjects=found["subjects"],
        versions=found["versions"],
        items=items,
        group=found["groups"][0] if found["groups"] else None,
        history=History(
            log=found["log"],
            deaths=found["deaths"] if before is None else found["old_deaths"],
            notes=found["notes"] if before is None else found["old_notes"],
            actions=found["actions"],
            items=items,
        ),
    )


def _before(rows: QuerySet[Any], column: str, before: datetime | None) -> QuerySet[Any]:
    """Return the rows before a time; without one a row at most, since the newest are read anyway."""
    return rows[:1] if before is None else rows.filter(**{f"{column}__lt": before})[: EVENTS + 1]


def _items(letter: DeadLetter) -> QuerySet[RecoveryItem]:
    return RecoveryItem.objects.filter(dead_letter_id=letter.dead_letter_id).order_by("-run__created_at")[:RUNS]


def _with_runs(items: Sequence[RecoveryItem], runs: Sequence[RecoveryRun]) -> Sequence[RecoveryItem]:
    known = {run.run_id: run for run in runs}
    for item in items:
        item.run = known[item.run_id]
    return items


def _group(letter: DeadLetter) -> QuerySet[FailureGroup]:
    """Return the group of a letter; none while it is not folded, and for one without a fingerprint."""
    pair = {
        "fingerprints__fingerprint": letter.error_fingerprint or "",
        "fingerprints__version": letter.error_fingerprint_version or 1,
    }
    return FailureGroup.objects.filter(**pair)


def _log(messages: Sequence[UUID], before: datetime | None) -> QuerySet[DeliveryLogEntry]:
    log = DeliveryLogEntry.objects.filter(message_id__in=messages).order_by("-logged_at", "-id")
    if before is None:
        return log[: EVENTS + 1]
    ended = ExpressionWrapper(F("started_at") + F("duration_ms") * MILLISECOND, DateTimeField())
    is_before = Q(logged_at__lt=before) | Q(ended_at__lt=before)
    return log.alias(ended_at=ended).filter(is_before, logged_at__lt=before + LOGGED_LATE)[: EVENTS + 1]


def _actions(letter: DeadLetter, messages: Sequence[UUID], before: datetime | None) -> QuerySet[OperatorAction]:
    about = Q(dead_letter_id=letter.dead_letter_id) | Q(message_id__in=messages)
    actions = OperatorAction.objects.filter(about).exclude(action="note").order_by("-at", "-id")
    return (actions if before is None else actions.filter(at__lt=before))[: EVENTS + 1]


def _message_ids(letter: DeadLetter) -> Sequence[UUID]:
    """Return the ids that a letter's message has had; several once an edited payload was sent."""
    return list({letter.source_id, *getattr(letter, "message_ids", ())})
