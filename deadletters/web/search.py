"""The search box in the header, which combines the searches of the subject list and the letter list."""

from dataclasses import replace

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.base.filters import LetterFilter, SubjectFilter
from deadletters.base.filters.fields import MAX_TEXT
from deadletters.connectors.importing.matching import get_source_id
from deadletters.contents.subjects import listing as subject_listing
from deadletters.reports import affected
from deadletters.triage.letters.queries import listing
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_list_url
from deadletters.web.common.params import allow_params
from queues.masking.text import mask_text

MAX_ROWS = 10


@require_permission(permissions.VIEW)
@require_safe
@allow_params("q")
def search(request: HttpRequest) -> HttpResponse:
    """Find subjects and letters, whatever their status. A single match, or error text alone, leads to its own page."""
    text, now = request.GET.get("q", "").strip(), timezone.now()
    try:
        filters = LetterFilter.parse({"q": text[:MAX_TEXT]})  # The beginning of a pasted error is enough to find it.
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    if not text:
        return redirect("deadletters:letter_list")

    subjects = subject_listing.get_page(SubjectFilter(q=filters.q, size=MAX_ROWS))
    letters = listing.get_page(LetterFilter(q=filters.q, size=MAX_ROWS), now=now)
    by_id = letters.rows if filters.exact_id else []
    # An imported message's ID is stored as a hash unless it is a UUID with hyphens. A masked ID must not be confirmed.
    if (source_id := get_source_id(text)) != filters.exact_id and mask_text(text) == text:
        by_id = [*by_id, *listing.get_page(LetterFilter(q=str(source_id), size=MAX_ROWS), now=now).rows]
    if is_unknown_id := bool(filters.exact_id and not by_id):
        filters = LetterFilter(q=filters.q[1:])  # The list reads a whole UUID as an ID, and a part of it as text.
        letters = listing.get_page(LetterFilter(q=filters.q, size=MAX_ROWS), now=now)
    rows = list({row.letter.pk: row for row in (*by_id, *letters.rows)}.values())

    if not subjects.rows and by_id and len(rows) == 1:
        return redirect(rows[0].letter)
    if not (subjects.rows or by_id or is_unknown_id) and rows:
        return redirect(get_list_url(filters))
    if not rows and len(subjects.rows) == 1 and (subject := subjects.rows[0]).id in (text, text.removeprefix("#")):
        return redirect(reverse("deadletters:subject_detail", query={"type": subject.type, "id": subject.id}))
    subjects = replace(subjects, rows=affected.add_latest_letters(subjects.rows))
    context = {"site_query": text[:MAX_TEXT], "subjects": subjects, "page": letters, "rows": rows, "now": now}
    return render(request, "deadletters/search.html", context | {"all_letters_url": get_list_url(filters)})
