"""Queries for the page of one subject, such as an order or a customer.

The page shows a summary of the subject's errors (`get_summary`) and one page of its letters (`get_letter_page`). For
the letters on that page, it also shows their streams (`get_streams`), their history (`get_history`) and what
happens next (`get_next_step`).
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Any, cast
from uuid import UUID

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import Count, F, Min
from django.db.models.functions import Greatest
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from deadletters.audit.descriptions import describe
from deadletters.base.filters import Cursor, CursorPage
from deadletters.base.labels import source_label
from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.contents.payloads.page_errors import ERROR_START, hide_in_letter_errors
from deadletters.groups.queries.counts import count_by_group, count_similar_letters
from deadletters.groups.queries.lookup import get_by_fingerprint
from deadletters.groups.queries.unfinished import is_letter_overdue
from deadletters.letters.queries.attempts import Attempts, count_failed_attempts
from deadletters.letters.queries.detail import get_stream_names
from deadletters.letters.queries.keyset import get_cursor
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow, load_error_lines, with_subjects
from deadletters.letters.queries.text_search import EqualsAny, is_among
from deadletters.letters.queries.timeline import Event
from deadletters.lifecycle.decisions import LetterDecision, decide
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    DecisionKind,
    FailureGroup,
    GroupFingerprint,
    Note,
    Occurrence,
    OperatorAction,
    RecoveryOutcome,
    RecoveryStatus,
)
from deadletters.models.letters import EARLIEST_TIME
from deadletters.recovery.queries.letter_waits import describe_wait
from deadletters.subjects.queries import as_stored, count_by_subject, get_subject_key
from queues.core.sources import Queue
from queues.masking.text import mask_subject
from queues.models import Source, Stream, StreamBlock
from queues.store.controls import count_stream_messages

PAGE_SIZE = 20
LARGE_SUBJECT = 2_000
"""A subject with more letters than this is slow to sort, so `get_letter_page` tries the `_SCAN_NEWEST` query first."""
SCAN_LIMIT = 20_000
"""How many letters `_SCAN_NEWEST` reads."""
SUMMARY_LETTERS = 1_000
"""The summary covers at most this many of a subject's letters. It takes the highest IDs, which are the newest."""
MAX_ERRORS = 5
MAX_RELATED = 12
MAX_EVENTS = 25
SHOWN_EVENTS = 8
FEW_LETTERS = 10
"""Up to this number of letters, the history shows every letter, and the page needs no table of them."""
MAX_STREAMS = 20
WAITING_CAP = 100
"""The messages queued in a stream are counted exactly up to this number."""

SHOWN_ERROR_LENGTH = 400

WAITING_STATUSES = (RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD)
_KINDS_BY_URGENCY = (DecisionKind.NEEDS_ATTENTION, DecisionKind.SUSPENDED, DecisionKind.AUTOMATIC, DecisionKind.CLOSED)

# The letters that follow the pagination cursor, or all letters if there is no cursor.
_LETTERS = f"""
SELECT {", ".join(LIST_FIELDS)}, stream_id FROM wh_dead_letters
 WHERE (%(after_id)s::uuid IS NULL OR (dead_lettered_at, dead_letter_id) < (%(after_at)s, %(after_id)s))
"""  # noqa: S608 - built from constants
_SUBJECT_LETTER_IDS = """
SELECT s.dead_letter_id AS letter_id FROM deadletters_subjects s
 WHERE s.subject_key = deadletters_subject_key(%(type)s, %(id)s) AND s.type = %(type)s AND s.id = %(id)s
"""
_NEWEST_FIRST = "ORDER BY dead_lettered_at DESC, dead_letter_id DESC"

# Two ways to find a page of a subject's letters. PostgreSQL's planner cannot choose well between them, because
# subjects differ greatly in size.
# - `_SORT_SUBJECT` sorts all the subject's letters, which is slow for a large subject.
# - `_SCAN_NEWEST` reads the newest letters of all subjects and keeps this subject's, so it may not fill the page. Its
#   condition on `EARLIEST_TIME` is always true, but lets PostgreSQL use a partial index.
_SORT_SUBJECT = f"{_LETTERS} AND dead_letter_id = ANY (ARRAY({_SUBJECT_LETTER_IDS})) {_NEWEST_FIRST} LIMIT %(limit)s"
_SCAN_NEWEST = f"""
SELECT l.* FROM ({_LETTERS} AND dead_lettered_at >= '{EARLIEST_TIME}' {_NEWEST_FIRST} LIMIT %(scan_limit)s) l
 CROSS JOIN LATERAL ({_SUBJECT_LETTER_IDS} AND s.dead_letter_id = l.dead_letter_id LIMIT 1) subject
 {_NEWEST_FIRST} LIMIT %(limit)s
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class SubjectStream:
    """A stream that contains some of a subject's letters.

    Attributes:
        name: The name that the sender gave to the stream, if any. It is not masked.
        letters: How many of the letters on the current page are in the stream.
        waiting: The number of messages queued in the stream, up to `WAITING_CAP` + 1.
        held_by: The letter that blocks the stream, if any.
    """

    queue: Queue
    stream_id: UUID
    name: str | None
    letters: int
    waiting: int
    held_by: UUID | None

    @property
    def is_capped(self) -> bool:
        return self.waiting > WAITING_CAP


@dataclass(frozen=True, kw_only=True)
class SubjectError:
    """One error on a subject's page: a summary of the subject's letters that belong to the same failure group.

    Attributes:
        group_id: None if the periodic job that groups letters has not created the group yet.
        latest: The letter that failed last.
        message: The masked first line of that letter's error.
        sources: The sources of the letters.
        open, total: The number of open letters, and of all letters.
    """

    group_id: UUID | None
    latest: DeadLetter
    message: str
    sources: Sequence[str]
    open: int
    total: int


@dataclass(frozen=True, kw_only=True)
class SubjectSummary:
    """A summary of one subject's letters: their most frequent errors, their sources and their other subjects.

    Attributes:
        by_source: Letter counts by source and then by recovery status.
        more_errors: The number of distinct errors that are not listed.
        related: The other subjects of the same letters. Each is a dictionary with `subject_type`, the unmasked
            `subject_id`, and `letters`, the number of letters that the two subjects have in common.
        sample_size: The number of letters summarized, at most `SUMMARY_LETTERS`.
    """

    errors: Sequence[SubjectError]
    by_source: Mapping[str, Mapping[int, int]]
    more_errors: int
    related: Sequence[Mapping[str, Any]]
    sample_size: int


@dataclass(frozen=True, kw_only=True)
class HistoryEvent(Event):
    """One entry in a subject's history: either a note, or an event of one letter.

    Attributes:
        label: The unmasked name of the letter, from `_get_letter_labels`.
        attempt_count: For a failure, the number of attempts that led to it.
        status: For a letter's latest failure, the current status of the letter.
    """

    label: str = ""
    attempt_count: Attempts | None = None
    status: int | None = None
    note: Note | None = None


@dataclass(frozen=True, kw_only=True)
class History:
    """The events of a subject, newest first. `truncated` is true if there are older events that were not loaded."""

    shown: Sequence[HistoryEvent]
    folded: Sequence[HistoryEvent]
    truncated: bool


@dataclass(frozen=True, kw_only=True)
class NextStep:
    """The next step of one letter. `sentence` is the masked explanation of `wait`."""

    letter: DeadLetter
    wait: LetterDecision
    sentence: str
    is_overdue: bool


@dataclass(frozen=True, kw_only=True)
class LastRecovery:
    """A subject's most recently recovered letter, its group if it has one yet, and that group's open letters."""

    letter: DeadLetter
    group: FailureGroup | None
    open_count: int


def get_summary(subject_type: str, subject_id: str) -> SubjectSummary:
    """Summarize a subject's letters by error, by source and by their other subjects."""
    key = get_subject_key(subject_type, subject_id)
    links = DeadLetterSubject.objects.filter(subject_key=key).order_by("-dead_letter_id")
    # A subquery is much faster than a list of IDs, which Django and psycopg would convert one by one.
    letter_ids = links.values("dead_letter_id")[:SUMMARY_LETTERS]
    sample = (
        DeadLetter.objects.filter(is_among(letter_ids))
        .order_by()
        .values_list(
            "dead_lettered_at",
            "pk",
            "error_fingerprint",
            "error_fingerprint_version",
            "recovery_status",
            "source_table",
            named=True,
        )
    )
    letters = sorted(sample, reverse=True)  # Newest first

    by_source: defaultdict[str, Counter[int]] = defaultdict(Counter)
    for letter in letters:
        by_source[letter.source_table][letter.recovery_status] += 1
    by_error = _group_by_error(letters)
    related = (
        DeadLetterSubject.objects.filter(EqualsAny(F("dead_letter_id"), ArraySubquery(letter_ids)))
        .exclude(subject_key=key)
        .values("subject_key")
        .annotate(subject_type=Min("type"), subject_id=Min("id"), letters=Count("dead_letter_id", distinct=True))
        .annotate(first_position=Min("position"))
        .order_by("-letters", "first_position", "subject_type", "subject_key")
    )
    return SubjectSummary(
        errors=_describe_top_errors(by_error),
        by_source={source: dict(by_source[source]) for source in sorted(by_source)},
        more_errors=max(len(by_error) - MAX_ERRORS, 0),
        related=list(related[:MAX_RELATED]),
        sample_size=len(letters),
    )


def _group_by_error(letters: Sequence[Any]) -> dict[object, list[Any]]:
    """Group letters by the id of their failure group, or by (fingerprint, version) if they have no group yet.

    One failure group can have several fingerprints.
    """
    fingerprints = GroupFingerprint.objects.filter(fingerprint__in={letter.error_fingerprint for letter in letters})
    group_ids: dict[object, UUID] = {(row.fingerprint, row.version): row.group_id for row in fingerprints}
    by_error: dict[object, list[Any]] = defaultdict(list)
    for letter in letters:
        fingerprint = (letter.error_fingerprint, letter.error_fingerprint_version)
        by_error[group_ids.get(fingerprint, fingerprint)].append(letter)
    return by_error


def _describe_top_errors(by_error: Mapping[object, Sequence[Any]]) -> list[SubjectError]:
    """Describe the `MAX_ERRORS` errors with the most open letters. Ties go to the error with more letters in total.

    `by_error` maps each error to its letters, newest first (see `_group_by_error`).
    """
    open_counts = {}
    for error, letters in by_error.items():
        open_counts[error] = sum(letter.recovery_status == RecoveryStatus.PENDING for letter in letters)
    ranked = sorted(by_error, key=lambda error: (-open_counts[error], -len(by_error[error])))
    latest_ids = {error: by_error[error][0].pk for error in ranked[:MAX_ERRORS]}
    fields = ("message_type", "dead_lettered_at", "error_fingerprint", "error_fingerprint_version")
    latest_letters: Any = DeadLetter.objects.only(*fields).in_bulk(list(latest_ids.values()))
    load_error_lines(latest_letters.values())

    errors = []
    for error, latest_id in latest_ids.items():
        latest = latest_letters.get(latest_id)
        if latest is None:  # The letter has been deleted in the meantime.
            continue
        errors.append(
            SubjectError(
                group_id=error if isinstance(error, UUID) else None,
                latest=latest,
                message=latest.error_line or "",
                sources=sorted({letter.source_table for letter in by_error[error]}),
                open=open_counts[error],
                total=len(by_error[error]),
            )
        )
    return errors


def count_by_status(subject_type: str, subject_id: str) -> Mapping[int, int]:
    """Return a subject's exact, non-zero letter counts by recovery status."""
    key = get_subject_key(subject_type, subject_id)
    return count_by_subject([key]).get(key, {})


def get_letter_page(
    subject_type: str, subject_id: str, after: Cursor | None, *, total: int = 0
) -> CursorPage[LetterRow]:
    """Return the page of a subject's letters that follows the cursor `after`, newest first.

    `total` is the subject's number of letters. It is a hint for choosing the faster query, and never changes the page.
    """
    params = {
        "type": subject_type,
        "id": as_stored(subject_id),
        "after_at": after.at if after else None,
        "after_id": after.id if after else None,
        "scan_limit": SCAN_LIMIT,
        "limit": PAGE_SIZE + 1,
    }
    letters = []
    if total > LARGE_SUBJECT:
        letters = list(DeadLetter.objects.raw(_SCAN_NEWEST, params))
    if len(letters) <= PAGE_SIZE:  # The scan was skipped, or may have missed older letters.
        letters = list(DeadLetter.objects.raw(_SORT_SUBJECT, params))
    rows = with_subjects(letters[:PAGE_SIZE])
    has_next_page = len(letters) > PAGE_SIZE
    return CursorPage(rows=rows, next=get_cursor(rows[-1]) if has_next_page else None)


def get_streams(subject_key: UUID, rows: Sequence[LetterRow]) -> Sequence[SubjectStream]:
    """Return the streams of `rows`, those with the most letters first, and then the others that the subject blocks.

    Each of the two parts has up to `MAX_STREAMS` streams.
    """
    letter_counts: Counter[tuple[Queue, UUID]] = Counter()
    for row in rows:
        letter = row.letter
        if letter.stream_id:
            # Each perspective has its own queue. For other letters, the source alone identifies the queue.
            perspective = letter.perspective_name if letter.source_table == Source.PERSPECTIVE else None
            letter_counts[Queue(source=letter.source_table, perspective=perspective), letter.stream_id] += 1
    top = dict(letter_counts.most_common(MAX_STREAMS))
    # A letter that blocks a stream is often among the subject's oldest, and so not in `rows`.
    letter_ids = DeadLetterSubject.objects.filter(subject_key=subject_key).values("dead_letter_id")
    blocks = list(
        StreamBlock.objects.filter(dead_letter_id__in=letter_ids).order_by("queue", "stream_id")[:MAX_STREAMS]
    )
    for block in blocks:
        top.setdefault((Queue.named(block.queue), block.stream_id), 0)
    waiting = count_stream_messages([(queue.name, stream_id) for queue, stream_id in top], WAITING_CAP + 1)
    streams = Stream.objects.filter(
        queue__in={queue.name for queue, _stream_id in top}, stream_id__in={stream_id for _queue, stream_id in top}
    )
    blockers = {(stream.queue, stream.stream_id): stream.held_by for stream in streams}
    letter_id_by_stream = {row.letter.stream_id: row.letter.pk for row in rows if row.letter.stream_id}
    names = get_stream_names([*letter_id_by_stream.values(), *(block.dead_letter_id for block in blocks)])
    return [
        SubjectStream(
            queue=queue,
            stream_id=stream_id,
            name=names.get(stream_id),
            letters=count,
            waiting=waiting.get((queue.name, stream_id), 0),
            held_by=blockers.get((queue.name, stream_id)),
        )
        for (queue, stream_id), count in top.items()
    ]


def get_history(rows: Sequence[LetterRow], notes: Sequence[Note]) -> History:
    """Return the failures, recoveries and operator actions of a subject's letters, merged with `notes`.

    The history has every note, and the latest `MAX_EVENTS` of the other events.
    """
    letters = {row.letter.pk: row.letter for row in rows}
    labels = _get_letter_labels(rows)
    events = []

    def add(letter_id: Any, at: datetime, kind: str, title: str, **fields: Any) -> None:
        events.append(HistoryEvent(at=at, kind=kind, title=title, letter=letter_id, label=labels[letter_id], **fields))

    occurrences = (
        Occurrence.objects.filter(dead_letter__in=labels)
        .defer("error_text", "last_reported_error", "failure_detail")
        .annotate(error_prefix=ERROR_START)
        .order_by(Greatest("dead_lettered_at", "recovery_sent_at", "recovery_ended_at").desc(), "-id")
    )[: MAX_EVENTS + 1]
    # `rows` already have each letter's latest error, so only the errors of earlier occurrences are loaded. The `number`
    # of a letter's latest occurrence equals its `occurrence_count`.
    earlier = [row for row in occurrences if row.number != letters[row.dead_letter_id].occurrence_count]
    earlier_errors = _get_error_lines(earlier)
    for occurrence in occurrences:
        letter = letters[occurrence.dead_letter_id]
        add(
            letter.pk,
            occurrence.dead_lettered_at,
            "dead-lettered",
            _("Failed again") if occurrence.number > 1 else _("Failed"),
            text=earlier_errors.get(occurrence.pk, letter.error_line) or "",
            attempt_count=count_failed_attempts(letter, occurrence),
            status=None if occurrence.pk in earlier_errors else letter.recovery_status,
        )
        sender = occurrence.recovery_actor or ""
        if occurrence.recovery_ended_at and occurrence.outcome == RecoveryOutcome.RECOVERED:
            add(letter.pk, occurrence.recovery_ended_at, "recovered", _("Recovered"), by=sender)
        elif occurrence.recovery_sent_at:
            add(letter.pk, occurrence.recovery_sent_at, "sent", _("Recovery sent"), by=sender)

    # Skip the audit entries for notes and recoveries, because those have their own events.
    actions = OperatorAction.objects.filter(dead_letter_id__in=labels)
    actions = actions.exclude(action__in=["note", "note_hold", "recover"])
    for action in actions.order_by("-at", "-id")[: MAX_EVENTS + 1]:
        add(action.dead_letter_id, action.at, "action", capfirst(describe(action)), text=action.reason, by=action.actor)

    events.sort(key=attrgetter("at"), reverse=True)
    note_events = [HistoryEvent(at=note.written_at, kind="note", title=_("Note"), note=note) for note in notes]
    merged = sorted([*events[:MAX_EVENTS], *note_events], key=attrgetter("at"), reverse=True)
    shown, folded = _fold(merged, keeps_letters=len(rows) <= FEW_LETTERS)
    return History(shown=shown, folded=folded, truncated=len(events) > MAX_EVENTS)


def _fold(events: Sequence[HistoryEvent], *, keeps_letters: bool) -> tuple[list[HistoryEvent], list[HistoryEvent]]:
    """Split events, which are newest first, into those that the page shows and those that it folds away.

    The page shows the first `SHOWN_EVENTS`. It also shows the newest note of each group, subject and letter, which may
    warn against a recovery. With `keeps_letters`, it also shows the latest failure of each letter.
    """
    shown, folded = [], []
    noted_targets = set()
    for index, event in enumerate(events):
        is_kept = keeps_letters and event.status is not None
        if event.note:
            target = (event.note.group_id, event.note.subject_key, event.note.dead_letter_id)
            is_kept = target not in noted_targets
            noted_targets.add(target)
        if is_kept or index < SHOWN_EVENTS:
            shown.append(event)
        else:
            folded.append(event)
    return shown, folded


def get_next_step(rows: Sequence[LetterRow], waiting_count: int, *, now: datetime) -> NextStep | None:
    """Return what happens next to the most urgent of a subject's letters.

    Only the first `FEW_LETTERS` waiting letters in `rows` are checked. `waiting_count` is the number of all the
    subject's letters in `WAITING_STATUSES`. The result is None if no letter waits, or if a letter that was not checked
    could be more urgent.
    """
    waiting = [row.letter for row in rows if row.letter.recovery_status in WAITING_STATUSES][:FEW_LETTERS]
    decisions = decide([letter.pk for letter in waiting], now=now)
    waiting = [letter for letter in waiting if letter.pk in decisions]  # A letter may have just been recovered.
    if not waiting:
        return None
    letter = min(waiting, key=lambda letter: _KINDS_BY_URGENCY.index(decisions[letter.pk].kind))
    wait = decisions[letter.pk]
    if len(waiting) < waiting_count and not wait.needs_attention:
        return None
    is_overdue = wait.is_automatic and is_letter_overdue(letter.pk, now=now)
    return NextStep(letter=letter, wait=wait, sentence=describe_wait(letter, wait), is_overdue=is_overdue)


def get_last_recovery(rows: Sequence[LetterRow]) -> LastRecovery | None:
    """Return the most recently recovered of the letters in `rows`, unless another of them has failed since."""
    recovered_ids = [row.letter.pk for row in rows if row.letter.recovery_status == RecoveryStatus.RECOVERED]
    letters = DeadLetter.objects.filter(pk__in=recovered_ids, recovered_at__isnull=False).order_by("-recovered_at")
    letter = letters.only("message_type", "recovered_at", "error_fingerprint", "error_fingerprint_version").first()
    if letter is None or any(row.letter.dead_lettered_at > cast(datetime, letter.recovered_at) for row in rows):
        return None
    group = get_by_fingerprint(letter.error_fingerprint or "", letter.error_fingerprint_version)
    by_status = count_by_group([group.pk])[group.pk].by_status if group else {}
    return LastRecovery(letter=letter, group=group, open_count=by_status.get(RecoveryStatus.PENDING, 0))


def count_same_error(summary: SubjectSummary) -> int:
    """Count the letters outside a subject that have its error. Return 0 unless it has few letters and one error."""
    if len(summary.errors) != 1 or summary.sample_size > FEW_LETTERS:
        return 0
    error = summary.errors[0]
    return max(count_similar_letters(error.latest) + 1 - error.total, 0)


def _get_error_lines(occurrences: Sequence[Any]) -> dict[Any, str]:
    """Return the masked error line of each occurrence, by occurrence ID.

    The occurrences must be annotated with `error_prefix`, the start of their error text.
    """
    raw_errors = {row.pk: (row.dead_letter_id, row.error_prefix or "") for row in occurrences}
    # An error can quote a secret from its letter's payload. This maps each (letter ID, error) to the error without it.
    safe_errors = hide_in_letter_errors(set(raw_errors.values()))
    return {pk: mask_error_line(safe_errors[raw])[:SHOWN_ERROR_LENGTH] for pk, raw in raw_errors.items()}


def _get_letter_labels(rows: Sequence[LetterRow]) -> dict[UUID, str]:
    """Return a label for each letter in the timeline, by letter ID.

    The label is the message type, plus any details that help to tell the letters apart. It includes the source if the
    letters come from several sources. It includes the letter's first subject if that varies between the letters.
    """
    labels = {row.letter.pk: row.letter.message_type for row in rows}
    if len({row.letter.source_table for row in rows}) > 1:
        for row in rows:
            labels[row.letter.pk] += f" ({source_label(row.letter.source_table)})"
    subjects = [row.subject for row in rows if row.subject]
    if len({subject.subject_key for subject in subjects}) > 1:
        for subject in subjects:
            labels[subject.dead_letter_id] += f" · {subject.type} {mask_subject(subject.type, subject.id)[:60]}"
    return labels
