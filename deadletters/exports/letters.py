"""Export a list of letters, a single letter or the bytes of a payload.

The first half of the file declares the JSON objects as `Shape`s, which work like serializers (see
`deadletters.exports.shapes`). `LETTER_ROW` is a letter in a list, and `LETTER` is a letter with all its details.
Some fields read values that the model does not have, such as `masked_error` or `first_subjects`. Those come from
`serialize_row`, `serialize_detail` or the queries that load the letters.

`export_payload` returns unmasked data and requires the reveal permission. The other functions mask their output, and
those that take a `user` require the view permission. A missing permission raises `PermissionDenied`, and an unknown
letter ID raises `DeadLetter.DoesNotExist`. Each `export_*` function writes an audit entry before it returns data.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.utils import timezone, translation
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.filters import DISPOSITIONS, SOURCES, STATUSES, LetterFilter, reason_name
from deadletters.common.failures.warnings import WarningCode
from deadletters.common.json_text import dump_json
from deadletters.contents.payloads.letters import mask_field, mask_letter
from deadletters.contents.payloads.secrets import get_masked_warnings, hide_in_warnings
from deadletters.exports import queries
from deadletters.exports.formats import ExportFormat, IncompleteExport, check_complete, stream_csv, stream_json_lines
from deadletters.exports.shapes import (
    Boolean,
    Choice,
    Id,
    Integer,
    JSONText,
    List,
    Masked,
    MaskedExcerpt,
    Nested,
    Shape,
    Text,
    Time,
)
from deadletters.letters.calls import describe_task
from deadletters.letters.queries import detail, pages
from deadletters.letters.queries.omissions import Omission
from deadletters.letters.services.changes import require_reason
from deadletters.lifecycle.rules import HELD, WarningClass
from deadletters.models import DeadLetter, Decision, HoldReason
from deadletters.models.recovery import DeployRetry
from deadletters.recovery.queries.letter_waits import LetterWait, get_eta, get_wait
from queues.masking.text import Budget, mask_subject, mask_text

MAX_LETTERS = 100_000

_SOURCE_NAMES: dict[str, str] = {table: name for name, table in SOURCES.items()}

NOTE = Shape("Note", at=Time("written_at"), by=Text("author"), text=Masked())
LETTER_SUBJECT = Shape("LetterSubject", type=Masked(), id=Text(lambda subject: mask_subject(subject.type, subject.id)))
OCCURRENCE = Shape(
    "Occurrence",
    number=Integer(),
    at=Time("dead_lettered_at"),
    build=MaskedExcerpt("generation"),
    cause=MaskedExcerpt(),
    reason=Text(lambda occurrence: reason_name(occurrence.failure_reason)),
    error=Text("masked_error", null=True),
    last_reported_error=Text("masked_last_error", null=True),
    attempts=Integer(),
    delays=Integer(),
    recovery_sent_at=Time(null=True),
    recovery_by=MaskedExcerpt("recovery_actor", null=True),
    recovery_outcome=Text("outcome", null=True),
    skip_reason=MaskedExcerpt(null=True),
    recovery_ended_at=Time(null=True),
)
_PAYLOAD = Shape(
    "Payload",
    payload=JSONText("masked_payload.text", null=True),
    payload_hidden=Text(null=True, help_text="Why all or part of the payload could not be processed."),
    payload_is_decoded=Boolean("masked_payload.is_decoded", help_text="It is a view of bytes that are not JSON."),
)
_BASE_LETTER = Shape(
    "BaseLetter",
    dead_letter_id=Id("pk"),
    message_id=Id("source_id"),
    source=MaskedExcerpt(lambda letter: _SOURCE_NAMES.get(letter.source_table, letter.source_table)),
    type=MaskedExcerpt("message_type"),
    stream_id=Id("own_stream_id", null=True),
    destination=MaskedExcerpt(null=True),
    perspective=MaskedExcerpt("perspective_name", null=True),
    status=Choice(STATUSES, "recovery_status"),
    disposition=Choice(DISPOSITIONS, "operator_disposition"),
    owner=MaskedExcerpt(null=True),
    reason=Text(lambda letter: reason_name(letter.failure_reason)),
    cause=MaskedExcerpt(null=True),
    attempts=Integer("attempts_when_dlq"),
    delays=Integer("delays_when_dlq", null=True),
    times_dead_lettered=Integer("occurrence_count"),
    recoveries=Integer("recoveries_total"),
    dead_lettered_at=Time(),
    first_dead_lettered_at=Time(),
    recovered_at=Time(null=True),
    duplicate_of=Id(null=True, help_text="If it was given up as a duplicate, the letter whose call was recovered."),
    build=MaskedExcerpt("generation"),
    fingerprint=Text("error_fingerprint", null=True),
    payload_bytes=Integer("envelope_bytes", null=True),
)
LETTER_ROW = Shape(
    "LetterRow",
    **_BASE_LETTER.fields,
    error=Text("error_line", null=True, help_text="Only the first line."),
    subjects=List(
        Text(),
        lambda letter: (":".join(LETTER_SUBJECT.serialize(subject).values()) for subject in letter.first_subjects),
        help_text="The first subjects, as type:id.",
    ),
    more_subjects=Integer(lambda letter: letter.subject_count - len(letter.first_subjects)),
    has_exact_bytes=Boolean(),
    source_reason=Text(null=True, help_text="The reason in the terms of Celery, RabbitMQ or SQS."),
    hold_reason=Choice(
        HoldReason,
        lambda letter: letter.hold_reason if letter.recovery_status == HELD else None,
        null=True,
        help_text="Why the letter is held, apart from a hold by an operator or its group.",
    ),
)


def _get_untranslated_wait(letter: DeadLetter) -> LetterWait | None:
    """Return the reason why a letter is waiting to be recovered, in English whatever the active language."""
    with translation.override(None):
        return get_wait(letter, now=timezone.now())


def _get_warning_details(letter: DeadLetter) -> list[Any]:
    """Return the letter's warnings. If a warning quotes a secret from the payload, that secret is masked."""
    rows = letter.get_warning_details()
    texts = hide_in_warnings(letter, [row.text for row in rows])
    return [row._replace(text=text) for row, text in zip(rows, texts, strict=True)]


LETTER_WAIT = Shape(
    "LetterWait",
    code=Choice(list(Decision), "decision"),
    reason=Text("sentence", help_text="Why the letter waits and, if it needs attention, what to do."),
    way_out=Text("sentence", help_text="The same sentence as `reason`."),
    until=Time(null=True, help_text="When the wait ends by itself, if that is known."),
    run_id=Id(null=True, help_text="The run that will send the letter, if there is one yet."),
    max_recoveries=Integer(null=True, help_text="Its policy's limit. Null unless the policy is automatic."),
    sends_left=Integer(null=True, help_text="How often its policy may still send the letter."),
    deploy_retry=Choice(list(DeployRetry), help_text="Whether each other build sends it once, outside the limit."),
    earlier_letter_id=Id(null=True, help_text="The letter of its stream that has to go first."),
    error=Masked(help_text="The error after which a recovery is retrying, or an empty string."),
)
LETTER_WARNING = Shape(
    "LetterWarning",
    code=Choice(list(WarningCode)),
    warning_class=Choice(list(WarningClass), help_text="A `notice` needs no acknowledgement."),
    text=Masked(),
    waits_until=Time(null=True, help_text="When a warning of the class `wait` gets another class."),
)
LOG_LINE = Shape("LogLine", time=Time(), level=Text(), logger=Text(), message=Text())
FRAME = Shape(
    "Frame",
    file=Text(),
    line=Integer(),
    function=Text(),
    variables=JSONText(lambda frame: dump_json(frame.variables), help_text="The values that were stored, by name."),
    types=JSONText(lambda frame: dump_json(frame.types), help_text="The type of each variable, by name."),
)
LETTER = Shape(
    "Letter",
    **_BASE_LETTER.fields,
    source_reason=LETTER_ROW.fields["source_reason"],
    hold_reason=LETTER_ROW.fields["hold_reason"],
    wait=Nested(LETTER_WAIT, _get_untranslated_wait, null=True),
    eta=Time(get_eta, null=True, help_text="The future time for which the sender has scheduled the task."),
    fingerprint_version=Integer("error_fingerprint_version", null=True),
    original_message_id=Id("original_id", null=True),
    sent_at=Time(null=True, help_text="When an inbox message or an event was stored."),
    event_id=Id(null=True),
    event_version=Integer(null=True),
    error=Text("contents.error", null=True),
    frames=List(Nested(FRAME), "contents.diagnostics.frames", help_text="The variables, innermost frame first."),
    log=List(Nested(LOG_LINE), "contents.diagnostics.log", help_text="The log of the last attempt, oldest first."),
    warnings=List(Masked(), get_masked_warnings, help_text="Read these before recovering the letter."),
    warning_details=List(Nested(LETTER_WARNING), _get_warning_details),
    refusal=Masked(help_text="Why the last recovery could not be sent or run, or an empty string."),
    logged_warning=Masked(help_text="The first warning of the last recovery that returned, or an empty string."),
    is_expected=Boolean(lambda letter: bool(letter.is_expected), help_text="The task lists the error in `throws`."),
    detail=JSONText("masked_detail", null=True),
    subjects=List(Nested(LETTER_SUBJECT), detail.get_subjects),
    occurrences=List(Nested(OCCURRENCE)),
    notes=List(Nested(NOTE), lambda letter: detail.get_notes(dead_letter=letter)),
    call=Text(null=True, help_text="A task as a call with named arguments. Long values are shortened."),
    metadata=JSONText("contents.metadata.text", null=True),
    payload_version=Integer(lambda letter: letter.edited_version or 1),  # An unedited payload is version 1.
    **_PAYLOAD.fields,
)


def export_letters(
    *, filters: LetterFilter, file_format: ExportFormat, user: Any, now: datetime, allow_incomplete: bool = False
) -> Iterator[str]:
    """Return a lazy export of up to `MAX_LETTERS` matching letters that failed before `now`, newest first.

    Only the JSON Lines format includes payloads. A letter that fails again during the export may be missing, because
    its failure time moves past `now`.

    Raises:
        ValidationError: The filter has a pagination cursor (`after`).
        IncompleteExport: See `check_complete`. The iterator raises it too, if it finds a new reason.
    """
    actor = log.authorize(user, permissions.VIEW)
    if filters.after is not None:
        raise ValidationError(_("An export starts with the newest letter. Remove “after”."), code="unexpected_cursor")
    with translation.override(None):
        description = mask_text(filters.describe())
    filters = filters.frozen_at(now)
    total, is_counted = pages.count(filters, MAX_LETTERS, now=now)
    # Some omissions apply to every page. If counting has timed out, the search for any page may do so too.
    omissions = pages.get_page(replace(filters, size=1), now=now).skipped_messages
    if not is_counted:
        omissions[Omission.DEADLINE.value] = str(Omission.DEADLINE.label)
    caveats = check_complete(
        total=total, limit=MAX_LETTERS, caveats=omissions.values(), allow_incomplete=allow_incomplete
    )
    log.record(
        actor=actor, action="export", after={"format": str(file_format), "filter": description, "letters": total}
    )
    with_payload = file_format is ExportFormat.JSON_LINES

    def iter_records() -> Iterator[list[dict[str, Any]]]:
        for page in pages.iter_pages(filters, MAX_LETTERS, size=queries.PAGE_SIZE, now=now):
            if page.skipped_messages.keys() - omissions.keys():
                raise IncompleteExport(page.skipped_messages.values())
            for chunk in queries.iter_chunks(page.rows, with_payload=with_payload):
                yield [serialize_row(letter, with_payload=with_payload) for letter in chunk]
        if page.next and not caveats:
            raise IncompleteExport(["More letters match than were counted."])

    if file_format is ExportFormat.CSV:
        return stream_csv(iter_records(), LETTER_ROW.fields)
    return stream_json_lines(
        iter_records(), noun="letters", description=description, started_at=now, total=total, caveats=caveats
    )


def list_letters(
    *, filters: LetterFilter, user: Any, limit: int, now: datetime
) -> Iterator[tuple[pages.LetterPage, list[dict[str, Any]]]]:
    """Yield up to `limit` of the newest matching letters, one page at a time.

    Each item is a pair: the `LetterPage`, which has the cursor for the next page, and the page's letters as masked
    dictionaries. Payloads are left out, and no audit entry is written.
    """
    log.authorize(user, permissions.VIEW)
    for page in pages.iter_pages(filters, limit, size=queries.PAGE_SIZE, now=now):
        chunks = queries.iter_chunks(page.rows, with_payload=False)
        yield page, [serialize_row(letter, with_payload=False) for chunk in chunks for letter in chunk]


def show_letter(*, dead_letter_id: UUID, user: Any) -> Mapping[str, Any]:
    """Return a masked letter with its history, notes and payload. Unlike `export_letter`, this is not audited."""
    log.authorize(user, permissions.VIEW)
    return serialize_detail(detail.get_letter(dead_letter_id))


def export_letter(*, dead_letter_id: UUID, user: Any) -> str:
    """Return a masked letter with its history, notes and payload as JSON, and audit the export."""
    actor = log.authorize(user, permissions.VIEW)
    letter = detail.get_letter(dead_letter_id)
    log.record(actor=actor, action="export", dead_letter_id=letter.pk, after={"format": "json"})
    return dump_json(serialize_detail(letter)) + "\n"


@transaction.atomic
def export_payload(*, dead_letter_id: UUID, user: Any, reason: str) -> queries.StoredPayload:
    """Return a letter's unmasked payload for download, and record the user's `reason` in the audit log.

    Raises:
        ValidationError: `reason` is blank.
    """
    actor = log.authorize_letter(user, permissions.REVEAL, dead_letter_id)
    reason = require_reason(reason)
    payload = queries.get_stored_payload(dead_letter_id)
    log.record(
        actor=actor,
        action="download_payload",
        dead_letter_id=dead_letter_id,
        after={"bytes": payload.size},
        reason=reason,
    )
    return payload


def serialize_row(letter: Any, *, with_payload: bool) -> dict[str, Any]:
    """Serialize a letter from `queries.iter_chunks` as a row of a list. A payload that is too large is omitted."""
    row = LETTER_ROW.serialize(letter)
    if not with_payload:
        return row
    payload = queries.mask_listed_payload(letter)
    if payload is None:
        return row | {"payload": None, "payload_omitted": "The payload is too large. Export this letter separately."}
    return row | _PAYLOAD.serialize(masked_payload=payload, payload_hidden=payload.hidden_reason or None)


def serialize_detail(letter: DeadLetter) -> dict[str, Any]:
    """Serialize a letter loaded by `detail.get_letter`."""
    contents = mask_letter(letter)
    budget = Budget()  # Limits the masking work for the errors of all occurrences together.
    sent_at, event_id, event_version = detail.get_delivery(letter)
    task = describe_task(letter.message_type, contents)
    occurrences = [
        OCCURRENCE.serialize(
            occurrence,
            masked_error=mask_field(occurrence.error_text, budget),
            masked_last_error=mask_field(occurrence.last_reported_error, budget),
        )
        for occurrence in detail.get_occurrences(letter)
    ]
    return LETTER.serialize(
        letter,
        contents=contents,
        sent_at=sent_at,
        event_id=event_id,
        event_version=event_version,
        occurrences=occurrences,
        call=task and task.call,
        masked_detail=None if contents.detail.value is None else contents.detail.text,
        masked_payload=contents.payload,
        payload_hidden=contents.payload.hidden_reason or None,
    )
