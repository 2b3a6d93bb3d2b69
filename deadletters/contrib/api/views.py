"""The API's endpoints for letters, groups, subjects, recovery runs, the audit log and sources.

Each method calls a query or a service, and serializes the result. Its `Operation` decorator (see `base`) checks the
permissions, and passes the parsed query string as `filters` or the validated body as `data`. The docstrings of the
methods appear in the OpenAPI schema, so they address the API's users.

Unless an operation sets `needs_view=False`, the user needs the view permission in addition to its `permissions`.
"""

from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db.models import Q
from django.http import HttpResponse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from rest_framework.request import Request

from deadletters.audit import queries as audit_queries
from deadletters.base.filters import (
    AuditFilter,
    CursorPage,
    GroupFilter,
    ItemFilter,
    LetterFilter,
    ListFilter,
    NumberedCursor,
    RunFilter,
    SubjectFilter,
)
from deadletters.base.filters.base import term
from deadletters.base.filters.fields import MAX_NAME, TextField
from deadletters.base.permissions import PURGE, RECOVER, REPORT, TRIAGE
from deadletters.connectors.importing import jsonlines
from deadletters.contrib.api import bodies, reporting, shapes
from deadletters.contrib.api.base import Endpoint, Operation
from deadletters.contrib.api.responses import error_response
from deadletters.erasure import services as erasure
from deadletters.erasure.reports import ERASURE
from deadletters.exports import queries
from deadletters.exports.letters import NOTE, serialize_detail
from deadletters.exports.records import GROUP, RUN, RUN_STATUS, serialize_group
from deadletters.groups.queries import listing as group_listing
from deadletters.groups.queries import lookup
from deadletters.groups.queries.group_rows import build_rows
from deadletters.groups.services import change_group
from deadletters.letters import services
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import detail, pages
from deadletters.models import DeadLetter, Note
from deadletters.monitoring.sources import get_sources
from deadletters.notes import services as note_services
from deadletters.recovery import services as run_services
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import build_preview
from deadletters.recovery.queries import runs
from deadletters.recovery.waits import get_wait
from deadletters.subjects import listing as subjects
from deadletters.subjects.queries import get_subject_key
from queues.core.exceptions import PayloadUnreadable
from queues.masking.text import mask_subject

JSON = dict[str, Any]
CAN_TRIAGE = (TRIAGE,)
CAN_RECOVER = (RECOVER,)
CAN_NOTE = (ACTIONS["note"].permission,)
CREATED = HTTPStatus.CREATED


@dataclass(frozen=True, kw_only=True)
class ErrorGroupFilter(GroupFilter):
    """The filters of the group list, without the query parameter `by`.

    On the dashboard, `by` can switch the list to counts by message type. Those rows are not groups, so the API always
    groups by error.
    """

    by: str = field(default="error")


@dataclass(frozen=True, kw_only=True)
class NoteFilter(ListFilter):
    """The pagination parameters of a list of notes."""

    after: NumberedCursor | None = None

    cursor_class = NumberedCursor


@dataclass(frozen=True, kw_only=True)
class SubjectNoteFilter(NoteFilter):
    """The query parameters for a subject's notes: pagination, and the subject's required `type` and `id`."""

    type: str = term(TextField(label=gettext_lazy("Type"), max_length=MAX_NAME, strip=False))
    id: str = term(TextField(label=gettext_lazy("ID"), max_length=MAX_NAME, strip=False))

    def __post_init__(self) -> None:
        super().__post_init__()
        if not (self.type and self.id):
            raise ValidationError(_("Name the subject with “type” and “id”."), code="required")


class LetterList(Endpoint):
    @Operation(id="list_letters", filters=LetterFilter, response=shapes.LETTER_PAGE)
    def get(self, _request: Request, filters: LetterFilter) -> JSON:
        """List dead letters, newest first."""
        page = pages.get_page(filters, now=timezone.now())
        return shapes.LETTER_PAGE.serialize(page, rows=queries.load_chunk(page.rows, with_payload=False))


class LetterDetail(Endpoint):
    @Operation(id="get_letter", response=shapes.LETTER)
    def get(self, _request: Request, dead_letter_id: UUID) -> JSON:
        """Read a letter with its history and masked payload."""
        letter = detail.get_letter(dead_letter_id)
        group = lookup.get_by_fingerprint(letter.error_fingerprint or "", letter.error_fingerprint_version)
        triage = shapes.get_triage_shape().serialize(letter, group_id=group.pk if group else None)
        # `get_notices()` supplies the fields `notices` and `new_route`. In `serialize()`, a keyword argument takes the
        # place of an attribute of the instance.
        return serialize_detail(letter) | triage | shapes.LETTER_RISKS.serialize(letter, **detail.get_notices(letter))

    @Operation(id="triage_letter", body=bodies.LetterChanges, response=shapes.TRIAGE_OUTCOME)
    def patch(self, request: Request, dead_letter_id: UUID, data: JSON) -> JSON:
        """Apply an action to a letter, or change its fields. The disposition `none` releases or reopens the letter.

        The actions `retry_now` and `reopen_recovered` need the permission `deadletters.recover`. All other changes need
        `deadletters.triage`. A recovered letter can be reopened only with `reopen_recovered`, which needs a `comment`.
        """
        reason = data.pop("reason", "")
        version = data.pop("row_version", None)
        action = data.pop("action", "")
        changes = services.change_letter(
            dead_letter_id=dead_letter_id,
            user=request.user,
            action=action,
            changes=data,
            reason=reason,
            row_version=version,
        )
        outcome = "changed" if changes else "unchanged"
        return shapes.TRIAGE_OUTCOME.serialize(
            changes.cancellation, dead_letter_id=dead_letter_id, outcome=outcome, released=changes.released
        )


class LetterRecover(Endpoint):
    @Operation(
        id="recover_letter",
        permissions=(ACTIONS["recover"].permission,),
        body=bodies.LetterRecovery,
        response=shapes.OUTCOME,
        status=HTTPStatus.ACCEPTED,
    )
    def post(self, request: Request, dead_letter_id: UUID, data: JSON) -> JSON | HttpResponse:
        """Send a letter back to its queue.

        The recovery runs later, so read the letter again to see its outcome. If the letter cannot be sent, the status
        is 409, and `code` gives the reason.
        """
        recovery = services.recover(dead_letter_id=dead_letter_id, user=request.user, **data)
        if not recovery.is_sent:  # Return the error, because raising it would roll back the attempt's audit entry.
            message = " ".join([_("The letter was not sent."), *recovery.warnings])
            return error_response(HTTPStatus.CONFLICT, recovery.result.value, message)
        return shapes.OUTCOME.serialize(dead_letter_id=dead_letter_id, outcome=recovery.result.value)


class LetterNotes(Endpoint):
    @Operation(id="list_letter_notes", filters=NoteFilter, response=shapes.NOTE_PAGE)
    def get(self, _request: Request, dead_letter_id: UUID, filters: NoteFilter) -> JSON:
        """List a letter's notes, newest first."""
        return _list_notes(filters, dead_letter=DeadLetter.objects.only("pk").get(pk=dead_letter_id))

    @Operation(id="add_letter_note", permissions=CAN_NOTE, body=bodies.NewNote, response=NOTE, status=CREATED)
    def post(self, request: Request, dead_letter_id: UUID, data: JSON) -> JSON:
        """Add a note to a letter."""
        note = note_services.add_note(dead_letter_id=dead_letter_id, text=data["text"], user=request.user)
        return NOTE.serialize(note)


class GroupList(Endpoint):
    @Operation(id="list_groups", filters=ErrorGroupFilter, response=shapes.GROUP_PAGE)
    def get(self, _request: Request, filters: GroupFilter) -> JSON:
        """List groups of letters that failed with the same error."""
        page = group_listing.get_page(filters, now=timezone.now())
        return shapes.GROUP_PAGE.serialize(page, rows=map(serialize_group, page.rows))


class GroupDetail(Endpoint):
    @Operation(id="get_group", response=GROUP)
    def get(self, _request: Request, group_id: UUID) -> JSON:
        """Read a group, or the group that it was merged into."""
        return _serialize_group(group_id)

    @Operation(id="triage_group", permissions=CAN_TRIAGE, body=bodies.GroupChanges, response=shapes.TRIAGED_GROUP)
    def patch(self, request: Request, group_id: UUID, data: JSON) -> JSON:
        """Assign, mute, hold or resolve a group. Of these, only a hold affects recovery."""
        reason = data.pop("reason", "")
        version = data.pop("row_version", None)
        changes = change_group(group_id=group_id, user=request.user, changes=data, reason=reason, row_version=version)
        return _serialize_group(group_id) | shapes.CANCELLATION.serialize(changes.cancellation)


class GroupNotes(Endpoint):
    @Operation(id="list_group_notes", filters=NoteFilter, response=shapes.NOTE_PAGE)
    def get(self, _request: Request, group_id: UUID, filters: NoteFilter) -> JSON:
        """List a group's notes, newest first."""
        return _list_notes(filters, group=lookup.get_group(group_id))

    @Operation(id="add_group_note", permissions=CAN_NOTE, body=bodies.NewNote, response=NOTE, status=CREATED)
    def post(self, request: Request, group_id: UUID, data: JSON) -> JSON:
        """Add a note to a group."""
        note = note_services.add_note(group_id=lookup.get_group(group_id).pk, text=data["text"], user=request.user)
        return NOTE.serialize(note)


class SubjectList(Endpoint):
    @Operation(id="list_subjects", filters=SubjectFilter, response=shapes.SUBJECT_PAGE)
    def get(self, _request: Request, filters: SubjectFilter) -> JSON:
        """List the subjects that have open letters, or letters with the given `status`.

        `q` searches for an ID or the start of an ID. An exact match is listed first.
        """
        page = subjects.get_page(filters)
        return shapes.SUBJECT_PAGE.serialize(page)


class SubjectNotes(Endpoint):
    @Operation(id="list_subject_notes", filters=SubjectNoteFilter, response=shapes.NOTE_PAGE)
    def get(self, _request: Request, filters: SubjectNoteFilter) -> JSON:
        """List the notes of the subject with the given `type` and `id`, newest first."""
        return _list_notes(filters, subject_key=_find_subject(filters.type, filters.id))

    @Operation(id="add_subject_note", permissions=CAN_NOTE, body=bodies.NewSubjectNote, response=NOTE, status=CREATED)
    def post(self, request: Request, data: JSON) -> JSON:
        """Add a note to a subject. The subject does not need to have any letters."""
        _find_subject(data["type"], data["id"])  # Raises if the masking rules hide this ID.
        note = note_services.add_subject_note(
            subject_type=data["type"], subject_id=data["id"], text=data["text"], user=request.user
        )
        return NOTE.serialize(note)


class SubjectErasure(Endpoint):
    @Operation(id="erase_subject", permissions=[PURGE], body=bodies.ErasureRequest, response=ERASURE)
    def post(self, request: Request, data: JSON) -> JSON:
        """Preview or perform the erasure of a subject's data.

        First send the request without `count`. This erases nothing, and returns a preview whose `letters` field is the
        number of letters to erase. Then send that number as `count`. Repeat the second request until the response's
        `state` is `finished`.
        """
        reason = data.pop("reason", "")
        if "count" not in data:
            return erasure.preview_erasure(user=request.user, **data).as_json()
        return erasure.erase_subject(user=request.user, reason=reason, **data).as_json()


class RunList(Endpoint):
    @Operation(id="list_runs", filters=RunFilter, response=shapes.RUN_PAGE)
    def get(self, _request: Request, filters: RunFilter) -> JSON:
        """List recovery runs, newest first."""
        page = runs.list_runs(filters)
        return shapes.RUN_PAGE.serialize(page, rows=(RUN.serialize(row.run, totals=row.totals) for row in page.rows))

    @Operation(id="prepare_run", permissions=CAN_RECOVER, body=bodies.NewRun, response=RUN_STATUS, status=CREATED)
    def post(self, request: Request, data: JSON) -> JSON:
        """Select letters for a run. Nothing is sent until the run is `ready` and you start it."""
        return _serialize_run(run_services.prepare(user=request.user, **data))


class RunDetail(Endpoint):
    @Operation(id="get_run", response=RUN_STATUS)
    def get(self, _request: Request, run_id: UUID) -> JSON:
        """Read a run's state and totals, and what it is waiting for."""
        return _serialize_run(run_id)


class RunPreview(Endpoint):
    @Operation(id="preview_run", response=shapes.RUN_PREVIEW)
    def get(self, _request: Request, run_id: UUID) -> JSON:
        """Read the risks of sending a run's waiting letters now. The dashboard shows them on the run's page."""
        return shapes.RUN_PREVIEW.serialize(build_preview(runs.get_run(run_id).pk))


class RunItems(Endpoint):
    @Operation(id="list_run_items", filters=ItemFilter, response=shapes.RUN_ITEM_PAGE)
    def get(self, _request: Request, run_id: UUID, filters: ItemFilter) -> JSON:
        """List the outcome of each letter in a run, in queue order."""
        page = runs.list_items(runs.get_run(run_id).pk, filters)
        return shapes.RUN_ITEM_PAGE.serialize(page)


class RunStart(Endpoint):
    @Operation(id="start_run", permissions=CAN_RECOVER, body=bodies.RunStart, response=RUN_STATUS)
    def post(self, request: Request, run_id: UUID, data: JSON) -> JSON:
        """Start a run that is `ready`."""
        plan = Plan(**data.pop("plan", {}))
        run_services.start(user=request.user, run_id=run_id, plan=plan, **data)
        return _serialize_run(run_id)


class RunPause(Endpoint):
    @Operation(id="pause_run", permissions=CAN_RECOVER, body=bodies.CommentBody, response=RUN_STATUS)
    def post(self, request: Request, run_id: UUID, data: JSON) -> JSON:
        """Pause a run.

        Recoveries that are still queued are cancelled, and are sent again when the run is resumed. Recoveries that have
        already left the queue still complete.
        """
        run_services.pause(user=request.user, run_id=run_id, **data)
        return _serialize_run(run_id)


class RunResume(Endpoint):
    @Operation(id="resume_run", permissions=CAN_RECOVER, body=bodies.CommentBody, response=RUN_STATUS)
    def post(self, request: Request, run_id: UUID, data: JSON) -> JSON:
        """Resume a paused run."""
        run_services.resume(user=request.user, run_id=run_id, **data)
        return _serialize_run(run_id)


class RunEndWait(Endpoint):
    @Operation(id="end_run_wait", permissions=CAN_RECOVER, body=bodies.CommentBody, response=RUN_STATUS)
    def post(self, request: Request, run_id: UUID, data: JSON) -> JSON:
        """Make a run continue now, instead of waiting for the event in its `waiting_for` field.

        If the run is waiting for the outcomes of letters, those letters time out. An outcome that arrives later is
        still recorded.
        """
        run_services.end_wait(user=request.user, run_id=run_id, **data)
        return _serialize_run(run_id)


class RunStop(Endpoint):
    @Operation(id="stop_run", permissions=CAN_RECOVER, body=bodies.CommentBody, response=shapes.STOPPED_RUN)
    def post(self, request: Request, run_id: UUID, data: JSON) -> JSON:
        """Stop a run, and cancel its queued recoveries. A run that has not started is discarded.

        You can also call this after a run has ended, to cancel the recoveries that are still queued.
        """
        cancellation = run_services.stop(user=request.user, run_id=run_id, **data)
        return _serialize_run(run_id) | shapes.CANCELLATION.serialize(cancellation)


class AuditList(Endpoint):
    @Operation(id="list_audit_entries", filters=AuditFilter, response=shapes.AUDIT_PAGE)
    def get(self, request: Request, filters: AuditFilter) -> JSON:
        """List audit entries, newest first.

        You need the permission `deadletters.audit_accounts` to see entries about accounts, and to see the addresses and
        tokens of other users.
        """
        page = audit_queries.get_page(filters, user=request.user, now=timezone.now())
        return shapes.AUDIT_PAGE.serialize(page)


class SourceList(Endpoint):
    @Operation(id="list_sources", response=shapes.SOURCE_LIST)
    def get(self, _request: Request) -> JSON:
        """List the sources and their health.

        A task that logs an error but returns normally does not become a letter. Each source's `logged_errors` field
        lists the tasks that did so in the last 7 days.
        """
        return shapes.SOURCE_LIST.serialize(results=get_sources(timezone.now()))


class SourceLetters(Endpoint):
    @Operation(
        id="report_letter",
        permissions=[REPORT],
        needs_view=False,
        body=bodies.Report,
        is_body_raw=True,  # The method parses the body itself, so `body` only describes it in the schema.
        response=shapes.REPORT_OUTCOME,
    )
    def post(self, request: Request, source: str) -> JSON:
        """Report a failed message to a webhook connector. Repeating a report has no effect."""
        try:
            message = jsonlines.parse_line(request.body)  # This keeps the exact text of `payload`.
        except (ValueError, PayloadUnreadable) as error:
            raise ValidationError(str(error)) from error
        stored = reporting.report_letter(user=request.user, source=source, message=message)
        return shapes.REPORT_OUTCOME.serialize(stored)


class Receipts(Endpoint):
    @Operation(
        id="confirm_recovery", permissions=[REPORT], needs_view=False, body=bodies.Receipt, response=shapes.OUTCOME
    )
    def post(self, request: Request, data: JSON) -> JSON | HttpResponse:
        """Confirm that a redelivered message was processed, which makes its letter Recovered."""
        try:
            dead_letter_id = reporting.report_receipt(
                user=request.user, token=data["token"], consumer_group=data.get("consumer_group", "")
            )
        except reporting.WrongConsumerGroup:
            message = _("The receipt must name the consumer group for which the message was sent.")
            return error_response(HTTPStatus.CONFLICT, "wrong_consumer_group", message)
        if dead_letter_id is None:
            message = _("The receipt was recorded, but the letter has since failed again or been edited.")
            return error_response(HTTPStatus.CONFLICT, "superseded", message)
        return shapes.OUTCOME.serialize(dead_letter_id=dead_letter_id, outcome="recovered")


def _serialize_group(group_id: UUID) -> JSON:
    (row,) = build_rows([lookup.get_group(group_id)], now=timezone.now())
    return serialize_group(row)


def _serialize_run(run_id: UUID) -> JSON:
    run = runs.get_run(run_id)
    return RUN_STATUS.serialize(run, totals=runs.count_items(run_id), waiting_for=get_wait(run))


def _list_notes(filters: NoteFilter, **target: Any) -> JSON:
    """Return one page of notes, newest first. `target` filters them by letter, group or subject."""
    queryset = Note.objects.filter(**target).order_by("-written_at", "-id")
    if after := filters.after:
        queryset = queryset.filter(Q(written_at__lt=after.at) | Q(written_at=after.at, id__lt=after.position))
    fetched = list(queryset[: filters.size + 1])
    notes = fetched[: filters.size]
    has_next_page = len(fetched) > len(notes)
    cursor = NumberedCursor(at=notes[-1].written_at, position=notes[-1].pk) if has_next_page else None
    return shapes.NOTE_PAGE.serialize(CursorPage(rows=notes, next=cursor))


def _find_subject(subject_type: str, subject_id: str) -> UUID:
    """Return the key under which a subject's notes are stored.

    Raises:
        ObjectDoesNotExist: The masking rules hide this subject's ID. If such subjects could be looked up, a user could
            discover a hidden ID by guessing it and seeing whether notes are returned.
    """
    if mask_subject(subject_type, subject_id) != subject_id:
        raise ObjectDoesNotExist
    return get_subject_key(subject_type, subject_id)
