"""The search box in the header, which searches subjects, notes, letters, groups and queued messages at once.

If the search has an obvious destination, such as the only matching letter, it redirects there. Otherwise it shows a
results page with up to `MAX_ROWS` results of each kind.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.base import permissions
from deadletters.base.display.sections import load_section
from deadletters.base.exceptions import error_message
from deadletters.base.fields import parse_iso_time
from deadletters.base.filters import CursorPage, LetterFilter, SubjectFilter
from deadletters.base.filters.fields import MAX_TEXT
from deadletters.base.filters.search import MAX_SEARCH, parse_search, starts_with_filter
from deadletters.connectors.importing.matching import get_source_id
from deadletters.contents.payloads.secrets import PAGE_SECONDS, load_letter_secrets
from deadletters.groups.queries import group_rows
from deadletters.groups.queries import listing as group_listing
from deadletters.groups.queries.group_rows import GroupRow
from deadletters.letters.queries import pages, text_search
from deadletters.letters.queries.rows import LetterRow
from deadletters.live_queues.queries.lookup import find_messages
from deadletters.live_queues.queries.messages import MessagePage, QueuedMessage
from deadletters.models import DeadLetterSubject, FailureGroup
from deadletters.notes.queries import search_notes
from deadletters.subjects import listing as subject_listing
from deadletters.subjects.listing import SubjectRow
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import get_list_url
from deadletters.web.common.params import allow_params, check_timestamp
from deadletters.web.subjects import affected_queries
from queues.core.sources import SHORT_NAMES
from queues.masking.text import mask_text

MAX_ROWS = 10
NOTES_PER_PAGE = 30
_QUOTED = re.compile(r'["“„]([^"“”„]*)["”“]')


@require_permission(permissions.VIEW)
@require_safe
@allow_params("q", before=check_timestamp)
def search(request: HttpRequest) -> HttpResponse:
    """Search subjects, notes, letters and queued messages for the query parameter `q`.

    The view shows a results page, except in these cases:

    - The text is a subject's type and ID, such as "order 42". That subject opens, even if there are other results.
    - The text starts with a filter, such as "status:held", or has one and finds nothing else. The letter list opens.
    - The text identifies one subject, letter or message, and nothing else matches. That result opens.
    - The text occurs in letters, and nothing else matches. The letter list opens, filtered by the text.
    - There is no text, or `before` selects a later page of the notes. The page then has only notes.
    """
    text = request.GET.get("q", "").strip()
    try:
        # The beginning of a pasted error is enough to find it.
        filters = LetterFilter.parse({"q": _unquote(text)[:MAX_TEXT]})
    except ValidationError as exc:
        return invalid_request(request, error_message(exc))
    if not text or request.GET.get("before"):
        return _render_notes(request, text[:MAX_TEXT])

    subjects = subject_listing.get_page(SubjectFilter(q=filters.q, size=MAX_ROWS))
    if subject := _find_subject_by_type_and_id(_unquote(text), subjects.rows):
        return redirect(_get_subject_url(subject))
    if starts_with_filter(text):
        return _redirect_to_list(text)
    return _search_everything_else(request, text, filters, subjects)


def _unquote(text: str) -> str:
    """Remove the quotation marks around a whole text. Those inside it may belong to a pasted error."""
    match = _QUOTED.fullmatch(text)
    return match[1].strip() if match and match[1].strip() else text


def _redirect_to_list(search: str) -> HttpResponse:
    return redirect(reverse("deadletters:letter_list", query={"search": search[: MAX_SEARCH + 1]}))


def _has_filter(text: str) -> bool:
    try:
        return bool(parse_search(text).terms.keys() - {"q"})
    except ValidationError:
        return False


def _render_notes(request: HttpRequest, text: str) -> HttpResponse:
    before = parse_iso_time(request.GET.get("before", ""))
    page = search_notes(text, limit=NOTES_PER_PAGE, before=before)
    return render(request, "deadletters/search/notes.html", {"site_query": text, "notes": page, "now": timezone.now()})


def _search_everything_else(
    request: HttpRequest, text: str, filters: LetterFilter, subjects: CursorPage[SubjectRow]
) -> HttpResponse:
    """Search the notes, letters and queued messages, and then show all results or redirect to the only one.

    `filters` is the parsed form of `text`, and `subjects` has the results of the subject search.
    """
    now = timezone.now()
    notes = search_notes(text[:MAX_TEXT], limit=MAX_ROWS)
    queued = load_section("queued messages", partial(find_messages, filters.q, MAX_ROWS))
    letters = pages.get_page(LetterFilter(q=filters.q, size=MAX_ROWS), now=now)

    id_matches = _find_letters_by_id(_unquote(text), filters, letters.rows)
    in_stream = _find_letters_of_stream(filters, now)
    is_unknown_id = bool(filters.exact_id and not id_matches)
    if is_unknown_id:
        # No letter has this UUID as its ID, but an error text may contain it. `LetterFilter` treats a whole UUID as an
        # ID, so drop the first character to get a text search.
        filters = LetterFilter(q=filters.q[1:])
        letters = pages.get_page(LetterFilter(q=filters.q, size=MAX_ROWS), now=now)
    rows_by_letter = {row.letter.pk: row for row in (*id_matches, *letters.rows, *in_stream)}  # Removes duplicates.
    rows = _exclude_letters_of(subjects.rows, list(rows_by_letter.values()), keep=id_matches)
    groups = [] if rows_by_letter else _find_groups(filters.q, now)
    if not any([rows, subjects.rows, notes.notes, groups]) and _has_filter(text):
        return _redirect_to_list(text)

    # `letters_url` is the redirect target if only letters match. A text leads to the letter list, and the ID of one
    # letter leads to that letter. It is None, which shows the results page, for an unknown ID or one with several rows.
    letters_url = None if is_unknown_id else get_list_url(filters)
    if any([id_matches, len(rows_by_letter) > len(letters.rows)]):  # The list would lack some of the matches.
        letters_url = rows[0].letter.get_absolute_url() if len(rows) == 1 else None

    # An incomplete search may have missed results, so redirect only after a complete one.
    lookup = queued.value
    may_have_more = letters.next and not rows  # Every letter of the first page was left out.
    needs_page = any([notes.is_indexing, notes.notes, groups, may_have_more])
    if lookup and not any([lookup.is_timed_out, lookup.unexamined, needs_page]):
        messages = _exclude_recoveries(lookup.pages, list(rows_by_letter.values()))
        if url := _get_redirect_url(subjects.rows, messages, has_letters=bool(rows), letters_url=letters_url):
            return redirect(url)

    context = {
        "site_query": text[:MAX_TEXT],
        "filters": filters,
        # A search that was cut short must not claim that nothing matches.
        "may_have_results": not lookup or any([lookup.is_timed_out, lookup.pages, letters.next]),
        "subjects": replace(subjects, rows=affected_queries.add_latest_letters(subjects.rows)),
        "notes": notes,
        "page": letters,
        "rows": rows,
        "groups": groups,
        "now": now,
        "all_letters_url": get_list_url(filters),
        "has_long_stream": len(in_stream) == MAX_ROWS,
        "queued": queued,
        "value": _get_payload_search_term(_unquote(text)[:MAX_TEXT]),
    }
    return render(request, "deadletters/search/results.html", context)


def _find_letters_by_id(text: str, filters: LetterFilter, rows: Sequence[LetterRow]) -> list[LetterRow]:
    """Return the letters that `text` identifies by ID. `rows` are the letters that match `filters`."""
    id_matches = list(rows) if filters.exact_id else []  # `exact_id` is set if the text is a UUID.
    # An imported message whose ID is not a UUID is stored under a hash of that ID (`stored_id`), so search for the hash
    # too. Skip this if the text looks like a secret, because a match would tell the user that they have guessed it.
    stored_id = get_source_id(text)
    if stored_id != filters.exact_id and mask_text(text) == text:
        id_matches += pages.get_page(LetterFilter(q=str(stored_id), size=MAX_ROWS), now=timezone.now()).rows
    return id_matches


def _find_letters_of_stream(filters: LetterFilter, now: datetime) -> list[LetterRow]:
    """Return the newest letters of the stream that `filters.q` names, except those that mask a part of the name."""
    if filters.exact_id:  # `_find_letters_by_id` covers a stream's ID.
        return []
    name = filters.q
    rows = pages.get_page(LetterFilter(stream=name, size=MAX_ROWS), now=now).rows
    secrets = load_letter_secrets([row.letter.pk for row in rows], PAGE_SECONDS)
    return [row for row in rows if not secrets[row.letter.pk].are_in(name)]


def _find_groups(text: str, now: datetime) -> Sequence[GroupRow]:
    """Return the groups that have every word of `text`. A title such as "HTTPError [HTTP 503]" is in no letter."""
    words = text_search.get_words(text)
    if not any(map(text_search.can_use_index, words)):
        return []
    groups = FailureGroup.objects.filter(group_listing.match_words(words)).order_by("-last_seen_at", "-pk")
    newest = list(groups[:MAX_ROWS])
    return group_rows.build_rows(newest, now=now) if newest else []


def _find_subject_by_type_and_id(text: str, subjects: Sequence[SubjectRow]) -> SubjectRow | None:
    """Return the subject that `text` names by both type and ID, such as "order 42".

    The result is None if no subject or several subjects match. It is also None for a bare ID such as "42" or "#42",
    because the user may be looking for something other than a subject.
    """
    exact_matches = [subject for subject in subjects if subject.is_exact]
    if len(exact_matches) != 1:
        return None
    subject = exact_matches[0]
    is_bare_id = subject.id in (text, text.removeprefix("#"))
    return None if is_bare_id else subject


def _exclude_letters_of(
    subjects: Sequence[SubjectRow], rows: list[LetterRow], *, keep: Sequence[LetterRow]
) -> list[LetterRow]:
    """Leave out the letters of a subject whose whole ID was typed, because that subject's row stands for them."""
    keys = [subject.key for subject in subjects if subject.is_exact]
    letter_ids = {row.letter.pk for row in rows} - {row.letter.pk for row in keep}
    links = DeadLetterSubject.objects.filter(subject_key__in=keys, dead_letter__in=letter_ids)
    excluded = set(links.values_list("dead_letter_id", flat=True))
    return [row for row in rows if row.letter.pk not in excluded]


def _exclude_recoveries(pages: Sequence[MessagePage], rows: Sequence[LetterRow]) -> list[QueuedMessage]:
    """Return the queued messages in `pages`, except those that are recoveries of the letters in `rows`.

    A letter and the message that recovers it count as one search result.
    """
    letter_ids = {row.letter.pk for row in rows}
    return [message for page in pages for message in page.rows if message.dead_letter_id not in letter_ids]


def _get_payload_search_term(text: str) -> str:
    """Return the text to search payloads for: "1042" for "order 1042" or "#1042", otherwise the whole text."""
    # An optional subject type ("order " or "order:"), an optional "#", and an ID that contains a digit.
    match = re.fullmatch(r"(?:[^\W\d]+[ :] ?)?#?([^\s:]*\d[^\s:]*)", text)
    return match[1] if match else text


def _get_redirect_url(
    subjects: Sequence[SubjectRow],
    messages: Sequence[QueuedMessage],
    *,
    has_letters: bool,
    letters_url: str | None,
) -> str | None:
    """Return the URL to which the search should redirect, or None if it should show the results page.

    There is a redirect in three cases:

    - Only letters match. The target is `letters_url`, which may itself be None.
    - The only match is one queued message.
    - The only match is one subject, which was found by its whole ID.
    """
    if has_letters:
        return None if subjects or messages else letters_url
    if len(subjects) + len(messages) != 1:
        return None
    if messages:
        return reverse("deadletters:message_detail", args=[SHORT_NAMES[messages[0].source], messages[0].id])
    return _get_subject_url(subjects[0]) if subjects[0].is_exact else None


def _get_subject_url(subject: SubjectRow) -> str:
    return reverse("deadletters:subject_detail", query={"type": subject.type, "id": subject.id})
