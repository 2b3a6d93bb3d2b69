"""The page of one subject, such as order 42, with its letters, queued messages, history and notes."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db.models import Count, Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.display.sections import load_section
from deadletters.base.exceptions import error_message
from deadletters.base.filters import Cursor, LetterFilter
from deadletters.base.source_permissions import get_allowed_sources, has_permission
from deadletters.letters.queries import counts
from deadletters.letters.queries.detail import get_notes
from deadletters.live_queues.queries.messages import MessagePage, get_first_messages
from deadletters.models import RecoveryStatus
from deadletters.notes.deletion import may_purge_subject_notes
from deadletters.notes.queries import get_related_notes
from deadletters.notes.services import explain_subject_refusal
from deadletters.subjects.holds import list_holds
from deadletters.subjects.queries import get_subject_key, list_subject_queues, names_subject, select_subject_letters
from deadletters.web.common.changes import get_letters_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.params import allow_params
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.letters.action_forms import RecoverForm
from deadletters.web.letters.detail import get_letter_or_404, is_recoverable, needs_own_page
from deadletters.web.subjects import detail_queries
from deadletters.web.subjects.params import build_subject_url, get_subject_or_404

MAX_QUEUED = 10
"""The page shows up to this number of the subject's messages from each queue."""
POLLED_PARTS = "#subject-header,#subject-status,#timeline,#messages,#summary"


def _get_poll_state(request: HttpRequest) -> object:
    """Return values that change whenever the page does, or None if every poll must render the page."""
    subject_type, subject_id = get_subject_or_404(request)
    if list_subject_queues(subject_type, subject_id):
        return None  # The page shows the attempts of queued messages, and an attempt changes no letter.
    return get_letters_state()


@require_permission(permissions.VIEW)
@require_safe
@allow_params("type", "id", "after", "letter")
@skip_unchanged(_get_poll_state)
def subject(request: HttpRequest) -> HttpResponse:
    """Show a subject's history, queued messages, letters and notes.

    `after` selects a later page of its letters. For `letter`, see `_get_recovery_context`.
    """
    subject_type, subject_id = get_subject_or_404(request)
    after = None
    if request.GET.get("after"):
        try:
            after = Cursor.parse(request.GET["after"])
        except ValidationError as error:
            return invalid_request(request, error_message(error))
    context = get_page_context(request, subject_type, subject_id, after)
    return render(request, "deadletters/subjects/detail.html", context)


def get_page_context(
    request: HttpRequest, subject_type: str, subject_id: str, after: Cursor | None = None
) -> dict[str, Any]:
    """Return the context of `subjects/detail.html`."""
    by_status = detail_queries.count_by_status(subject_type, subject_id)
    total = sum(by_status.values())
    page = detail_queries.get_letter_page(subject_type, subject_id, after, total=total)
    letter_ids = [row.letter.pk for row in page.rows]
    filters = _get_letter_filter(subject_type, subject_id)
    subject_key = get_subject_key(subject_type, subject_id)
    refusal = explain_subject_refusal(request.user, subject_type, subject_id)
    now = timezone.now()

    related_notes = get_related_notes(letter_ids, ~Q(subject_key=subject_key))
    notes = [*get_notes(subject_key=subject_key), *related_notes]
    history = detail_queries.get_history(page.rows, notes)
    summary = detail_queries.get_summary(subject_type, subject_id)
    streams = detail_queries.get_streams(subject_key, page.rows)
    waiting_count = sum(by_status.get(status, 0) for status in detail_queries.WAITING_STATUSES)

    subject_url = build_subject_url("subject_detail", subject_type, subject_id)
    erase_url = ""
    if get_allowed_sources(request.user, permissions.PURGE).is_all:
        erase_url = build_subject_url("subject_erase", subject_type, subject_id)

    # Each button counts only the letters to which the user may apply its action.
    triage_counts = _count_permitted(request, permissions.TRIAGE, subject_key, by_status)
    recover_counts = _count_permitted(request, permissions.RECOVER, subject_key, by_status)
    open_count = triage_counts.get(RecoveryStatus.PENDING, 0)
    recovering_count = triage_counts.get(RecoveryStatus.RECOVERING, 0)
    recover_count = counts.sum_statuses(recover_counts)
    next_step = detail_queries.get_next_step(page.rows, waiting_count, now=now)
    recovery = _get_recovery_context(request, subject_key, next_step, recover_count.recoverable)
    query = urlencode({"letter": recovery["chosen_letter"]} | ({"after": after} if after else {}))

    return {
        "now": now,
        "subject_type": subject_type,
        "subject_id": subject_id,
        "subject_url": subject_url,
        "poll_url": f"{subject_url}&{query}",
        "recover_url": f"{build_subject_url('subject_recover', subject_type, subject_id)}&{query}",
        "polled_parts": POLLED_PARTS,
        "erase_url": erase_url,
        "legal_holds": list_holds(request.user, letter_ids, (subject_type, subject_id)),
        "by_status": by_status,
        "total": total,
        "open_total": by_status.get(RecoveryStatus.PENDING, 0),  # All open letters.
        "recovered_total": by_status.get(RecoveryStatus.RECOVERED, 0),
        "given_up_total": by_status.get(RecoveryStatus.PERMANENTLY_FAILED, 0),
        "unconfirmed_total": by_status.get(RecoveryStatus.REDELIVERED, 0),
        "open_count": open_count,  # Only the open letters that the user may triage.
        "cancel_count": open_count + recovering_count,  # For actions that also cancel recoveries, such as Hold.
        "recover_count": recover_count,
        **recovery,
        "notes": notes,
        "latest_note": max((note.pk for note in notes), default=0),
        "waiting_count": waiting_count,
        "next_step": next_step,
        "last_recovery": None if waiting_count else detail_queries.get_last_recovery(page.rows),
        "summary": summary,
        "same_error_count": detail_queries.count_same_error(summary),
        "page": page,
        "shows_table": total > detail_queries.FEW_LETTERS or total > len(page.rows) or history.truncated,
        "queued": load_section("queued messages", lambda: _list_queued(subject_type, subject_id)),
        "history": history,
        "omitted_note_count": getattr(related_notes[0], "total", 0) - len(related_notes) if related_notes else 0,
        "streams": streams,
        "blocked_streams": [stream for stream in streams if stream.held_by],
        "filters": filters,
        # The form that adds a note. `refusal` is the reason why the user may not add one, or "" if they may.
        "refusal": refusal,
        "note_url": build_subject_url("subject_add_note", subject_type, subject_id),
        "note_key": subject_key,
        "offers_hold": True,  # A letter can arrive after the page has loaded, and a poll does not replace the form.
        "can_add_note": has_permission(request.user, permissions.ADD_NOTE) and not refusal,
        "can_purge_notes": may_purge_subject_notes(request.user, subject_type, subject_id),
    }


def _get_recovery_context(
    request: HttpRequest, subject_key: UUID, next_step: detail_queries.NextStep | None, recoverable_count: int
) -> dict[str, Any]:
    """Return the context of the Recover button, given the number of letters that the user may recover.

    A page chooses its letter when it loads, and its polls and actions repeat that choice in the query parameter
    `letter`, which is empty if there was none. Any other letter is only linked to, so an update never changes which
    letter the button sends.

    Returns:
        `only_letter_id` if exactly one letter can be recovered, `recover_form` if this page may send that letter, and
        `chosen_letter`, the value for `letter`.
    """
    letter_id = None
    if recoverable_count == 1:
        letters = select_subject_letters(subject_key).filter(recovery_status__in=counts.RECOVERABLE_STATUSES)
        letters = letters.filter(get_allowed_sources(request.user, permissions.RECOVER).as_filter())
        letter_id = next(iter(letters.order_by().values_list("pk", flat=True)[:1]), None)
    chosen = request.GET.get("letter", str(letter_id or ""))
    form = None
    # The status must be about this letter. The history then also shows the letter's notes.
    if letter_id and chosen == str(letter_id) and next_step and next_step.letter.pk == letter_id:
        letter = get_letter_or_404(letter_id, with_payload=False)
        if is_recoverable(letter) and not needs_own_page(letter):
            form = RecoverForm(letter)
    return {"only_letter_id": letter_id, "recover_form": form, "chosen_letter": chosen}


def _list_queued(subject_type: str, subject_id: str) -> list[MessagePage]:
    """Return the subject's first messages from each queue that has any."""
    condition = names_subject(subject_type, subject_id)
    pages = []
    for source in list_subject_queues(subject_type, subject_id):
        page = get_first_messages(source, condition, MAX_QUEUED)
        if page.rows:
            pages.append(page)
    return pages


def _count_permitted(
    request: HttpRequest, permission: str, subject_key: UUID, by_status: Mapping[int, int]
) -> Mapping[int, int]:
    """Return the number of the subject's letters in each status, within the sources that the user may act on.

    `by_status` has the counts for all sources. It is returned unchanged if the user has `permission` for every source.
    """
    allowed_sources = get_allowed_sources(request.user, permission)
    if allowed_sources.is_all:
        return by_status
    letters = select_subject_letters(subject_key).filter(allowed_sources.as_filter())
    status_counts = letters.order_by().values_list("recovery_status").annotate(Count("pk", distinct=True))
    return dict(status_counts)


def _get_letter_filter(subject_type: str, subject_id: str) -> LetterFilter | None:
    """Return the filter for a subject's letters, or None if the filter syntax cannot express this subject."""
    try:
        filters = LetterFilter.parse({"subject": f"{subject_type}:{subject_id}"})
    except ValidationError:
        return None
    if filters.subject_pair != (subject_type, subject_id):  # For example, the type contains a colon.
        return None
    return filters
