"""The list of subjects, and the page of one subject.

A subject's type and id are query parameters, because a path cannot hold arbitrary text such as "..".
"""

from collections.abc import Mapping
from dataclasses import replace
from http import HTTPStatus
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.db.models import Count, Q
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.display.sections import Section, load_section
from deadletters.base.exceptions import error_message
from deadletters.base.fields import ReasonField
from deadletters.base.filters import AffectedFilter, Cursor, LetterFilter, SubjectFilter
from deadletters.base.labels import display_name
from deadletters.base.rights import get_allowed_sources
from deadletters.contents.subjects import fields as subject_fields
from deadletters.contents.subjects import listing as subjects
from deadletters.contents.subjects import scan
from deadletters.contents.subjects.queries import (
    get_subject_key,
    list_subject_queues,
    names_subject,
    select_subject_letters,
)
from deadletters.contents.subjects.rules import load_rules
from deadletters.erasure import services as erasure
from deadletters.models import RecoveryStatus
from deadletters.reports import affected, subject_detail
from deadletters.reports.changes import get_letters_state
from deadletters.triage.groups.queries.filter_objects import get_filter_objects
from deadletters.triage.letters import services
from deadletters.triage.letters.queries import counts
from deadletters.triage.letters.queries.detail import get_notes
from deadletters.triage.letters.queries.notes import get_related_notes
from deadletters.triage.letters.queries.sources import check_source
from deadletters.triage.letters.services.notes import explain_subject_refusal
from deadletters.triage.queues.queries.messages import MessagePage, get_first_messages
from deadletters.web.common import cli_hints
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.lists import bind_filter_form, render_list
from deadletters.web.common.params import allow_params
from deadletters.web.common.polling import skip_unchanged
from queues.masking.text import mask_subject

MAX_NAME_LENGTH = 1_000
MAX_QUEUED = 10
MAX_UNSEEN = 10_000
"""The letters that wait for the subject rules are counted up to this number."""


class SubjectParams(forms.Form):
    """The query parameters that identify a subject."""

    type = forms.CharField(max_length=MAX_NAME_LENGTH, strip=False)
    id = forms.CharField(max_length=MAX_NAME_LENGTH, strip=False, required=False)


class EraseForm(ActionForm):
    """Confirms an erasure. `count` is the number of letters that the preview showed."""

    count = forms.IntegerField(widget=forms.HiddenInput, min_value=0)
    unblock_streams = forms.BooleanField(
        label=gettext_lazy("Also erase the letters that block a stream, and unblock it"), required=False
    )
    reason = ReasonField(required=True, help_text=gettext_lazy("Recorded in the audit log, without the subject's ID."))


def _count_unseen() -> int:
    return len(scan.list_unseen(load_rules().version, MAX_UNSEEN))


def _get_state(request: HttpRequest) -> object:
    """Return None while the subject has queued messages, whose attempts change no letter."""
    return None if list_subject_queues(*_get_subject_or_404(request)) else get_letters_state()


@require_permission(permissions.VIEW)
@require_safe
@skip_unchanged(lambda _request: (get_letters_state(), _count_unseen()))
def subject_list(request: HttpRequest) -> HttpResponse:
    """List the subjects. If there are none at all, suggest fields that could become subjects."""
    context = bind_filter_form(request, SubjectFilter)
    fields, types = context["filter_form"].fields, subjects.list_filter_types()
    names = sorted({*types, request.GET.get("type", "")} - {""})
    fields["type"].widget = forms.Select(choices=[("", _("Any")), *((name, display_name(name)) for name in names)])
    for name in ("status", "sort"):  # They have a default instead of "Any".
        fields[name].widget = forms.Select(choices=fields[name].choices)
    if filters := context.get("filters"):
        page = subjects.get_page(filters)
        unseen = _count_unseen()
        context |= {
            "page": replace(page, rows=affected.add_latest_letters(page.rows)),
            "unseen": unseen,
            "has_more_unseen": unseen == MAX_UNSEEN,
            "has_subjects": bool(types or page.rows),
            "now": timezone.now(),
        }
        if not context["has_subjects"] and not unseen:
            context["suggestions"] = subject_fields.suggest_fields()
    template = "_results.html" if wants_fragment(request) else "list.html"
    return render_list(request, f"deadletters/subjects/{template}", context)


@require_permission(permissions.VIEW)
@require_safe
def affected_list(request: HttpRequest) -> HttpResponse:
    """List the subjects of a group, a run or any letter filter. For htmx, only count them by type."""
    try:
        filters = AffectedFilter.parse(request.GET)
        check_source(filters.source)
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    now = timezone.now()
    context: dict[str, Any] = {"filters": filters, "now": now}
    if wants_fragment(request):
        context["counts"] = load_section(
            "affected", lambda: affected.count_by_type(filters, now=now, is_page_section=True)
        )
        if request.headers.get("HX-Target") == "affected-figure":
            return render(request, "deadletters/subjects/_affected_figure.html", context)
        return render(request, "deadletters/subjects/_affected_counts.html", context)
    if not (filters.subject_type or filters.after):
        context["counts"] = Section(name="affected", value=affected.count_by_type(filters, now=now))
    context["page"], context["caveats"] = affected.get_page(filters, now=now)
    return render(request, "deadletters/subjects/affected.html", {**context, "objects": get_filter_objects(filters)})


@require_permission(permissions.VIEW)
@require_safe
@allow_params("type", "id", "after")
@skip_unchanged(_get_state)
def subject(request: HttpRequest) -> HttpResponse:
    """Show a subject's history, queued messages, letters and notes."""
    subject_type, subject_id = _get_subject_or_404(request)
    try:
        after = Cursor.parse(request.GET["after"]) if request.GET.get("after") else None
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    return render(request, "deadletters/subjects/detail.html", _get_context(request, subject_type, subject_id, after))


@require_permission(permissions.TRIAGE)
@require_POST
def add_note(request: HttpRequest) -> HttpResponse:
    """Add a note to a subject. Returns 422 with the text if it is invalid."""
    subject_type, subject_id = _get_subject_or_404(request)
    text = request.POST.get("text", "")
    status, errors = HTTPStatus.OK, {}
    try:
        services.add_subject_note(subject_type=subject_type, subject_id=subject_id, text=text, user=request.user)
    except ValidationError as exc:
        status, errors = HTTPStatus.UNPROCESSABLE_ENTITY, {"note_error": error_message(exc), "note_text": text}
    if wants_fragment(request):
        context = _get_notes_context(request, subject_type, subject_id) | errors
        return render(request, "deadletters/components/notes.html", context, status=status)
    if errors:
        context = _get_context(request, subject_type, subject_id) | errors
        return render(request, "deadletters/subjects/detail.html", context, status=status)
    messages.success(request, _("Note added."))
    return redirect(_build_url("subject_detail", subject_type, subject_id))


@require_permission(permissions.PURGE)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params("type", "id")
def erase(request: HttpRequest) -> HttpResponse:
    """Preview the erasure of a subject, or start or continue it. Returns 409 if the preview is outdated."""
    subject_type, subject_id = _get_subject_or_404(request)
    subject: dict[str, Any] = {"subject_type": subject_type, "subject_id": subject_id}
    form = EraseForm(request.POST if request.method == "POST" else None)
    context = {
        **subject,
        "form": form,
        "subject_url": _build_url("subject_detail", **subject),
        "erase_url": _build_url("subject_erase", **subject),
    }
    template = f"deadletters/subjects/{'_erasure.html' if wants_fragment(request) else 'erase.html'}"
    conflict = ""
    if form.is_valid():
        try:
            report = erasure.erase_subject(user=request.user, **subject, **form.cleaned_data)
        except ValidationError as exc:
            conflict = error_message(exc)
        else:
            return render(request, template, {**context, "report": report})
    try:
        report = erasure.preview_erasure(user=request.user, **subject)
    except ValidationError as exc:
        status = HTTPStatus.CONFLICT if form.is_bound else HTTPStatus.OK
        return render(request, template, {**context, "obstacle": error_message(exc)}, status=status)

    blocking = sum(kept.count or 0 for kept in report.kept if kept.code == "blocks_stream")
    if not blocking:
        del form.fields["unblock_streams"]
    form.initial["count"] = report.letters + blocking
    if conflict:
        form.add_conflict(message=conflict, count=form.initial["count"])
    return render(request, template, {**context, "report": report}, status=form.status_code)


def _get_subject_or_404(request: HttpRequest) -> tuple[str, str]:
    params = SubjectParams(request.GET)
    if not params.is_valid():
        raise Http404
    subject_type, subject_id = params.cleaned_data["type"], params.cleaned_data["id"]
    # A page for a secret id would display the id and confirm a correct guess.
    if mask_subject(subject_type, subject_id) != subject_id:
        raise Http404
    return subject_type, subject_id


def _get_context(
    request: HttpRequest, subject_type: str, subject_id: str, after: Cursor | None = None
) -> dict[str, Any]:
    by_status = subject_detail.count_by_status(subject_type, subject_id)
    total = sum(by_status.values())
    page = subject_detail.get_letter_page(subject_type, subject_id, after, total=total)
    filters = _get_letter_filter(subject_type, subject_id)
    notes = _get_notes_context(request, subject_type, subject_id)
    key = notes["note_key"]
    can_erase = get_allowed_sources(request.user, permissions.PURGE).is_all
    permitted = _count_permitted(request, permissions.TRIAGE, key, by_status)
    url = _build_url("subject_detail", subject_type, subject_id)
    return {
        **notes,
        "subject_type": subject_type,
        "subject_id": subject_id,
        "subject_url": url,
        "poll_url": f"{url}&after={after}" if after else url,
        "erase_url": _build_url("subject_erase", subject_type, subject_id) if can_erase else "",
        "by_status": by_status,
        "total": total,
        "open_total": by_status.get(RecoveryStatus.PENDING, 0),
        "open_count": permitted.get(RecoveryStatus.PENDING, 0),
        "cancel_count": permitted.get(RecoveryStatus.PENDING, 0) + permitted.get(RecoveryStatus.RECOVERING, 0),
        "recoverable": counts.sum_statuses(_count_permitted(request, permissions.RECOVER, key, by_status)).recoverable,
        "summary": subject_detail.get_summary(subject_type, subject_id),
        "page": page,
        "queued": load_section("queued messages", lambda: _list_queued(subject_type, subject_id)),
        "related_notes": get_related_notes([row.letter.pk for row in page.rows], ~Q(subject_key=key)),
        "timeline": subject_detail.get_timeline(page.rows, notes["notes"]),
        "streams": subject_detail.get_streams(page.rows),
        "filters": filters,
        "commands": cli_hints.for_list(request, filters) if filters else (),
    }


def _list_queued(subject_type: str, subject_id: str) -> list[MessagePage]:
    condition = names_subject(subject_type, subject_id)
    pages = [
        get_first_messages(source, condition, MAX_QUEUED) for source in list_subject_queues(subject_type, subject_id)
    ]
    return [page for page in pages if page.rows]


def _count_permitted(
    request: HttpRequest, permission: str, key: UUID, by_status: Mapping[int, int]
) -> Mapping[int, int]:
    """Reduce a subject's counts by status to the letters for which the user has a permission."""
    allowed = get_allowed_sources(request.user, permission)
    if allowed.is_all:
        return by_status
    letters = select_subject_letters(key).filter(allowed.as_filter())
    return dict(letters.order_by().values_list("recovery_status").annotate(Count("pk", distinct=True)))


def _get_notes_context(request: HttpRequest, subject_type: str, subject_id: str) -> dict[str, Any]:
    key = get_subject_key(subject_type, subject_id)
    refusal = explain_subject_refusal(request.user, subject_type, subject_id)
    return {
        "refusal": refusal,
        "notes": get_notes(subject_key=key),
        "note_url": _build_url("subject_add_note", subject_type, subject_id),
        "note_key": key,
        "max_note": services.MAX_NOTE,
        "can_triage": request.user.has_perm(permissions.TRIAGE) and not refusal,
        "now": timezone.now(),
    }


def _get_letter_filter(subject_type: str, subject_id: str) -> LetterFilter | None:
    """Return the filter for a subject's letters, or None if the filter syntax cannot express this subject."""
    try:
        filters = LetterFilter.parse({"subject": f"{subject_type}:{subject_id}"})
    except ValidationError:
        return None
    return filters if filters.subject_pair == (subject_type, subject_id) else None


def _build_url(name: str, subject_type: str, subject_id: str) -> str:
    return f"{reverse(f'deadletters:{name}')}?{urlencode({'type': subject_type, 'id': subject_id})}"
