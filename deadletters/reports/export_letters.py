"""Export a list of letters, a single letter or the bytes of a payload.

`export_payload` needs the reveal permission. The other functions need the view permission and mask their output.
All raise `PermissionDenied`, and those that take an ID raise `DeadLetter.DoesNotExist`. Each `export_*` function
writes an audit entry before it returns any data.
"""

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.utils import translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.core import permissions
from deadletters.core.source_reasons import get_source_reason
from deadletters.filters import DISPOSITIONS, SOURCES, STATUSES, LetterFilter, reason_name
from deadletters.letters.queries import detail, listing
from deadletters.letters.services.changes import clean_reason
from deadletters.letters.tasks import describe_task
from deadletters.models import DeadLetter, Note, Occurrence
from deadletters.payloads.letters import mask_field, mask_letter
from deadletters.reports import export_queries
from deadletters.reports.export_formats import ExportFormat, format_time, stream_export
from queues.core.json_text import RawJSON, dump_json
from queues.masking.documents import MaskedJSON
from queues.masking.text import Budget, mask_subject, mask_text

MAX_LETTERS = 100_000

_STATUS_NAMES: dict[int, str] = {value: name for name, value in STATUSES.items()}
DISPOSITION_NAMES: dict[int, str] = {value: name for name, value in DISPOSITIONS.items()}
_SOURCE_NAMES: dict[str, str] = {table: name for name, table in SOURCES.items()}


def export_letters(*, filters: LetterFilter, file_format: ExportFormat, user: Any, now: datetime) -> Iterator[str]:
    """Return a lazy export of up to `MAX_LETTERS` matching letters that failed before `now`, newest first.

    Only JSON Lines includes payloads. A letter that fails again during the export may be missing.

    Raises:
        ValidationError: The filter has a cursor.
    """
    actor = log.authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export starts with the newest letter. Remove “after”."), code="unexpected_cursor")
    with translation.override(None):
        description = mask_text(filters.describe())
    filters = filters.frozen_at(now)
    total = listing.count(filters, MAX_LETTERS, now=now)
    log.record(
        actor=actor, action="export", after={"format": str(file_format), "filter": description, "letters": total}
    )
    with_payload = file_format is ExportFormat.JSON_LINES
    skipped: dict[str, str] = {}

    def iter_records() -> Iterator[list[dict[str, Any]]]:
        for page in listing.iter_pages(filters, MAX_LETTERS, size=export_queries.PAGE_SIZE, now=now):
            with translation.override(None):
                skipped.update(page.skipped_messages)
            for chunk in export_queries.iter_chunks(page.rows, with_payload=with_payload):
                yield [serialize_row(letter, with_payload=with_payload) for letter in chunk]

    return stream_export(
        iter_records(),
        file_format,
        noun="letters",
        description=description,
        started_at=now,
        total=total,
        limit=MAX_LETTERS,
        skipped=skipped,
    )


def list_letters(
    *, filters: LetterFilter, user: Any, limit: int, now: datetime
) -> Iterator[tuple[listing.LetterPage, list[dict[str, Any]]]]:
    """Yield pages of the newest matching letters, each with its export rows. Like a page view, this is not audited."""
    log.authorize(user, permissions.VIEW)
    for page in listing.iter_pages(filters, limit, size=export_queries.PAGE_SIZE, now=now):
        chunks = export_queries.iter_chunks(page.rows, with_payload=False)
        yield page, [serialize_row(letter, with_payload=False) for chunk in chunks for letter in chunk]


def show_letter(*, dead_letter_id: UUID, user: Any) -> Mapping[str, Any]:
    """Return the data of `export_letter`. Like a page view, this is not audited."""
    log.authorize(user, permissions.VIEW)
    return serialize_detail(detail.get_letter(dead_letter_id))


def export_letter(*, dead_letter_id: UUID, user: Any) -> str:
    """Return a letter with its history, notes and payload as JSON."""
    actor = log.authorize(user, permissions.VIEW)
    letter = detail.get_letter(dead_letter_id)
    log.record(actor=actor, action="export", dead_letter_id=letter.pk, after={"format": "json"})
    return dump_json(serialize_detail(letter)) + "\n"


@transaction.atomic
def export_payload(*, dead_letter_id: UUID, user: Any, reason: str) -> export_queries.StoredPayload:
    """Return the unmasked payload for download. Raises `ValidationError` if the reason is blank or too long."""
    actor = log.authorize_letter(user, permissions.REVEAL, dead_letter_id)
    reason = clean_reason(reason)
    payload = export_queries.get_stored_payload(dead_letter_id)
    log.record(
        actor=actor,
        action="download_payload",
        dead_letter_id=dead_letter_id,
        after={"bytes": payload.size},
        reason=reason,
    )
    return payload


def _serialize_common(letter: DeadLetter) -> dict[str, Any]:
    return {
        "dead_letter_id": str(letter.pk),
        "message_id": str(letter.source_id),
        "source": mask_field(_SOURCE_NAMES.get(letter.source_table, letter.source_table)),
        "type": mask_field(letter.message_type),
        "stream_id": letter.stream_id and str(letter.stream_id),
        "destination": mask_field(letter.destination),
        "perspective": mask_field(letter.perspective_name),
        "status": _STATUS_NAMES[letter.recovery_status],
        "disposition": DISPOSITION_NAMES[letter.operator_disposition],
        "owner": mask_field(letter.owner),
        "reason": reason_name(letter.failure_reason),
        "cause": mask_field(letter.cause),
        "attempts": letter.attempts_when_dlq,
        "delays": letter.delays_when_dlq,
        "times_dead_lettered": letter.occurrence_count,
        "recoveries": letter.recoveries_total,
        "dead_lettered_at": format_time(letter.dead_lettered_at),
        "first_dead_lettered_at": format_time(letter.first_dead_lettered_at),
        "recovered_at": format_time(letter.recovered_at),
        "build": mask_field(letter.generation),
        "fingerprint": letter.error_fingerprint,
        "payload_bytes": letter.envelope_bytes,
    }


def serialize_row(letter: Any, *, with_payload: bool) -> dict[str, Any]:
    """Serialize a letter annotated by `export_queries.iter_chunks`."""
    row = {
        **_serialize_common(letter),
        "error": letter.error_line,
        "subjects": [
            f"{mask_text(subject.type)}:{mask_subject(subject.type, subject.id)}" for subject in letter.first_subjects
        ],
        "more_subjects": letter.subject_count - len(letter.first_subjects),
        "has_exact_bytes": letter.has_exact_bytes,
        "source_reason": get_source_reason(letter),
    }
    if not with_payload:
        return row
    if (payload := export_queries.mask_listed_payload(letter)) is None:
        return row | {"payload": None, "payload_omitted": "The payload is too large. Export this letter separately."}
    return row | _serialize_payload(payload)


def serialize_detail(letter: DeadLetter) -> dict[str, Any]:
    """Serialize a letter loaded by `detail.get_letter`."""
    contents, budget = mask_letter(letter), Budget()
    sent_at, event_id, event_version = detail.get_delivery(letter)
    task = describe_task(letter.message_type, contents)
    return {
        **_serialize_common(letter),
        "source_reason": get_source_reason(letter),
        "fingerprint_version": letter.error_fingerprint_version,
        "original_message_id": letter.original_id and str(letter.original_id),
        "sent_at": format_time(sent_at),
        "event_id": event_id and str(event_id),
        "event_version": event_version,
        "error": contents.error,
        "warnings": [mask_text(warning) for warning in letter.get_warnings()],
        "detail": None if contents.detail.value is None else RawJSON(contents.detail.text),
        "subjects": [
            {"type": mask_text(subject.type), "id": mask_subject(subject.type, subject.id)}
            for subject in detail.get_subjects(letter)
        ],
        "occurrences": [_serialize_occurrence(occurrence, budget) for occurrence in detail.get_occurrences(letter)],
        "notes": [serialize_note(note) for note in detail.get_notes(letter)],
        "call": task and task.call,
        "metadata": RawJSON(contents.metadata.text),
        "payload_version": letter.edited_version or 1,
        **_serialize_payload(contents.payload),
    }


def _serialize_payload(payload: MaskedJSON) -> dict[str, Any]:
    return {
        "payload": RawJSON(payload.text),
        "payload_hidden": payload.hidden_reason or None,
        "payload_is_decoded": payload.is_decoded,
    }


def serialize_note(note: Note) -> dict[str, Any]:
    """Serialize a note, with its text masked."""
    return {"at": format_time(note.written_at), "by": note.author, "text": mask_text(note.text)}


def _serialize_occurrence(occurrence: Occurrence, budget: Budget) -> dict[str, Any]:
    return {
        "number": occurrence.number,
        "at": format_time(occurrence.dead_lettered_at),
        "build": mask_field(occurrence.generation),
        "cause": mask_field(occurrence.cause),
        "reason": reason_name(occurrence.failure_reason),
        "error": mask_field(occurrence.error_text, budget),
        "last_reported_error": mask_field(occurrence.last_reported_error, budget),
        "attempts": occurrence.attempts,
        "delays": occurrence.delays,
        "recovery_sent_at": format_time(occurrence.recovery_sent_at),
        "recovery_by": mask_field(occurrence.recovery_actor),
        "recovery_outcome": occurrence.outcome,
        "skip_reason": mask_field(occurrence.skip_reason),
        "recovery_ended_at": format_time(occurrence.recovery_ended_at),
    }
