"""The page of one dead letter.

`detail` shows the page, and `poll` keeps it up to date. The public helpers load a letter and render its page for the
views that act on it. `_get_context` assembles the template context.

If the user came from a list, the URL has that list's filter in `LIST_PARAM`, so that the page can link to the previous
and the next letter.

Names in this module:

- `contents` is the letter's payload, headers and error, with secrets masked.
- `wait` says why the letter is waiting for recovery, and until when.
"""

from collections.abc import Sequence
from datetime import datetime
from itertools import islice
from typing import Any
from urllib.parse import parse_qsl, urlencode
from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.digests import get_digest
from deadletters.base.exceptions import error_message
from deadletters.base.fields import parse_iso_time
from deadletters.base.filters import LetterFilter
from deadletters.base.labels import display_name
from deadletters.common.calls import read_arguments
from deadletters.common.diagnostics.stored import Level
from deadletters.common.failures.tracebacks import HEADER
from deadletters.connectors import destinations
from deadletters.connectors.importing.sightings import Side
from deadletters.contents.errors.error_lines import mask_error_line
from deadletters.contents.payloads.letters import MaskedLetter, mask_letter
from deadletters.groups.queries import counts, filter_objects
from deadletters.letters.actions import ACTIONS, Action, get_buttons
from deadletters.letters.calls import describe_task
from deadletters.letters.queries import detail as queries
from deadletters.letters.queries import related, streams, timeline
from deadletters.letters.queries.attempts import count_attempts
from deadletters.letters.services.edit import get_edit_restriction
from deadletters.letters.services.inspection import is_held_by_note
from deadletters.models import DeadLetter, Decision, Note, Occurrence, RecoveryStatus
from deadletters.notes.queries import get_related_notes
from deadletters.recovery.queries.letter_waits import LetterWait, get_eta, get_wait
from deadletters.subjects.holds import list_holds
from deadletters.web.common.changes import get_actions_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params, check_timestamp
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.letters.action_forms import DownloadForm, RecoverForm, RevealForm, TriageActionForm
from deadletters.web.letters.replay import get_replay_hint
from queues.conf import conf as queues_conf
from queues.core.sources import INBOX, PERSPECTIVES
from queues.masking.documents import MaskedJSON
from queues.masking.text import MASK, mask_text

LIST_PARAM = "in"
"""The query parameter that holds the query string of the list from which the letter was opened."""
MAX_FILTER_PARAMS = 50
"""The maximum number of parameters in the query string that `LIST_PARAM` holds."""
MAX_REVEAL_CHOICES = 100
"""The maximum number of masked values that the reveal menu offers from one JSON document."""


def _check_list_param(query: str) -> str:
    """Return the problem with a value of `LIST_PARAM`, or "" if it is valid."""
    try:
        _parse_list_param(query)
    except ValidationError as exc:
        return _("contains an invalid filter: %(error)s") % {"error": error_message(exc).rstrip(".")}
    return ""


@require_permission(permissions.VIEW)
@require_safe
@allow_params(before=check_timestamp, **{LIST_PARAM: _check_list_param})
def detail(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Show a letter. `before` selects an older page of its timeline, which htmx can request on its own."""
    letter = get_letter_or_404(dead_letter_id)
    before = parse_iso_time(request.GET.get("before", ""))
    context = _get_context(request, letter, before)
    if wants_fragment(request) and "before" in request.GET:
        return render(request, "deadletters/letters/_timeline.html", context)
    return render(request, "deadletters/letters/detail.html", context)


def _get_poll_state(_request: HttpRequest, dead_letter_id: UUID) -> object:
    """Return values that change whenever the letter's page does, so that a poll can be skipped while they are equal.

    The result is None if the poll must not be skipped. That is the case for a missing letter. It is also the case for a
    recovering letter, because the page shows recovery attempts, which do not change the letter's row.
    """
    letters = DeadLetter.objects.filter(pk=dead_letter_id).exclude(recovery_status=RecoveryStatus.RECOVERING)
    row = letters.values_list("row_version", "next_recovery_at").first()
    if row is None:
        return None
    return row, get_actions_state()  # The second value changes with each audited action and each note, on any letter.


@require_permission(permissions.VIEW)
@require_safe
@allow_params("seen", **{LIST_PARAM: _check_list_param})
@skip_unchanged(_get_poll_state)
def poll(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Refresh a letter's page for htmx, or return 204 if nothing has changed.

    The `seen` query parameter is the page's `_get_poll_token`, a hash of the data that the page currently shows.
    """
    if not wants_fragment(request):
        return redirect("deadletters:letter_detail", dead_letter_id)
    # `skip_unchanged` lets a poll through after an action on any letter, so check whether this page has changed.
    letter = get_letter_or_404(dead_letter_id, with_payload=False)
    history = timeline.for_letter(letter, with_errors=False)
    wait = get_wait(letter, now=timezone.now(), with_error=False)
    if request.GET.get("seen") == _get_poll_token(letter, history, wait, get_related_notes([letter.pk])):
        return HttpResponse(status=204)
    return render_letter(request, get_letter_or_404(dead_letter_id))


def get_permitted_letter(
    request: HttpRequest, dead_letter_id: UUID, action: Action, *, with_payload: bool = True
) -> DeadLetter:
    """Return a letter, or raise `PermissionDenied` if the user may not perform `action` on it.

    In a POST request, the letter's row is locked until the request ends.
    """
    letter = get_letter_or_404(dead_letter_id, lock=request.method == "POST", with_payload=with_payload)
    authorize(request.user, action.permission, sources=[letter.source_table])
    return letter


def get_letter_or_404(dead_letter_id: UUID, *, lock: bool = False, with_payload: bool = True) -> DeadLetter:
    """Return a letter, or raise `Http404`. With `lock`, the letter cannot change until the request ends.

    An imported letter's stored destination is updated first, in case its connector's routing rules have changed.
    """
    try:
        destinations.refresh(DeadLetter.objects.filter(pk=dead_letter_id))
        if with_payload:
            return queries.get_letter(dead_letter_id, lock=lock)
        return queries.get_letter_without_payload(dead_letter_id, lock=lock)
    except DeadLetter.DoesNotExist as exc:
        raise Http404 from exc


def render_letter(
    request: HttpRequest,
    letter: DeadLetter,
    *,
    status: int = 200,
    triage_form: TriageActionForm | None = None,
    **extra: Any,
) -> HttpResponse:
    """Render the letter's page.

    An htmx request gets the page without the note form, so that a note that the user is typing is not lost.

    Args:
        request: The current request.
        letter: The letter, loaded with its payload.
        status: The HTTP status of the response.
        triage_form: A submitted form with errors, to show in place of the blank form for the same action. If the page
            has no blank form for that action, the template gets `triage_form` as `rejected_form`.
        extra: Additional template context.
    """
    context = _get_context(request, letter) | extra
    if triage_form:
        action = triage_form.action
        if action.name in context["triage_forms"] and action.has_form:
            context["triage_forms"][action.name] = triage_form
            context["opens_menu"] = action.is_in_menu  # Open the More menu if the form is inside it.
        else:
            context["rejected_form"] = triage_form
    if wants_fragment(request):
        return render(request, "deadletters/letters/_refresh.html", context, status=status)
    return render(request, "deadletters/letters/detail.html", context, status=status)


def render_subpage(
    request: HttpRequest, template: str, letter: DeadLetter, context: dict[str, Any], *, status: int
) -> HttpResponse:
    """Render a template that extends `letters/_subpage.html`. `letter` must come from `get_letter_or_404`."""
    summary = {
        "letter": letter,
        "headline": mask_error_line(letter.error_text or ""),
        "subjects": queries.get_subjects(letter),
        "now": timezone.now(),
    }
    return render(request, template, summary | context, status=status)


def redirect_to_letter(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Redirect to a letter, keeping its position in the list from which it was opened."""
    return redirect(reverse("deadletters:letter_detail", args=[dead_letter_id]) + get_list_query(request))


def get_list_query(request: HttpRequest) -> str:
    """Return "?in=…" for the list from which the letter was opened, or "" if there is none."""
    filters = _get_list_filter(request)
    if filters is None:
        return ""
    return "?" + urlencode({LIST_PARAM: filters.query()})


def is_recoverable(letter: DeadLetter) -> bool:
    return ACTIONS["recover"].applies_to(letter) and not letter.unrecoverable_reason


def needs_own_page(letter: DeadLetter) -> bool:
    """Return True if a letter is held, or `letters/_header.html` has a warning to read before its recovery.

    The hold of a note does not count, because a subject's page shows the note too.
    """
    if (letter.recovery_status == RecoveryStatus.HELD and not is_held_by_note(letter)) or letter.get_warnings():
        return True
    if letter.unrecoverable_reason or letter.refusal or queries.has_reported_warning(letter):
        return True
    if any(queries.get_notices(letter).values()) or queries.list_other_letters(letter):
        return True
    stream = streams.get_stream_context(letter)
    return bool(stream and stream.applied_later)


def get_notes_context(request: HttpRequest, letter: DeadLetter, related_notes: Sequence[Note]) -> dict[str, Any]:
    """Return the context of `components/notes.html`.

    `related_notes` is the result of `get_related_notes`. If the response sets the `latest_note` field of the Recover
    forms, pass the notes from which that value was computed, so that the field covers no note that the page omits.
    """
    return {
        "related_notes": related_notes,
        "notes": queries.get_notes(dead_letter=letter),
        "note_url": reverse("deadletters:letter_add_note", args=[letter.pk]) + get_list_query(request),
        "note_key": letter.pk,
        "offers_hold": letter.recovery_status in ACTIONS["hold"].statuses,
        "can_add_note": ACTIONS["note"].is_permitted(request.user, letter),
        "can_purge_notes": ACTIONS["purge"].is_permitted(request.user, letter),
        "now": timezone.now(),
    }


def get_reveal_choices(contents: MaskedLetter, occurrences: Sequence[Occurrence]) -> list[tuple[str, str]]:
    """Return the (value, label) choices of the menu from which a user picks a secret to reveal.

    Each choice names a part of the letter. For example, "error" is its error text, and "payload:/password" is the
    `password` key of its payload. `occurrences` are the letter's failures, latest first.
    """
    choices = []

    arguments = read_arguments(contents.payload.value, contents.parameters) or ()
    argument_names = {argument.pointer: argument.name for argument in arguments}
    # A pointer is a JSON pointer, such as "/0/1". Label it with the name of the task's argument, if it has one.
    for pointer in _list_secret_pointers(contents.payload):
        name = argument_names.get(pointer) or pointer or "/"
        choices.append((f"payload:{pointer}", display_name(name)))

    for pointer in _list_secret_pointers(MaskedJSON(contents.headers)):
        label = _("Header %(name)s") % {"name": display_name(pointer[1:])}
        choices.append((f"header:{pointer}", label))

    if MASK in (contents.error or ""):
        choices.append(("error", _("The error")))

    if MASK in repr(contents.diagnostics):
        choices.append(("diagnostics", _("The log and the variables")))

    for pointer in _list_secret_pointers(contents.detail):
        label = _("Failure %(name)s") % {"name": display_name(pointer)}
        choices.append((f"detail:{pointer}", label))

    for index, occurrence in enumerate(occurrences):
        # The choice "error" already covers the latest failure. That failure needs its own choice only if one of its
        # earlier attempts reported a different error, which is stored in `last_reported_error`.
        is_latest = index == 0
        if is_latest and not occurrence.last_reported_error:
            continue
        label = _("The errors of failure %(number)s") % {"number": occurrence.number}
        choices.append((f"occurrence:{occurrence.number}", label))

    choices.append(("bytes", _("The first 4,096 bytes of the raw payload")))
    return choices


def _list_secret_pointers(document: MaskedJSON) -> list[str]:
    """Return the JSON pointers of a document's masked values, up to `MAX_REVEAL_CHOICES`."""
    secrets = islice(document.iter_secrets(), MAX_REVEAL_CHOICES)
    return [pointer for pointer, _value in secrets]


def _get_context(request: HttpRequest, letter: DeadLetter, before: datetime | None = None) -> dict[str, Any]:
    """Return the context of `letters/detail.html`. `before` selects an older page of the timeline."""
    now = timezone.now()
    records = queries.get_records(letter)
    contents = mask_letter(letter)
    wait = get_wait(letter, now=now)
    recover_form = RecoverForm(letter)

    history = timeline.for_letter(letter, before)
    newest_history = history
    if before:  # The poll token depends on the newest event, which an older page lacks.
        newest_history = timeline.for_letter(letter, with_errors=False)

    return {
        "letter": letter,
        "records": records,
        "legal_holds": list_holds(request.user, [letter.pk]),
        "contents": contents,
        "wait": wait,
        "timeline": history,
        "is_older_page": before is not None,
        "poll_token": _get_poll_token(letter, newest_history, wait, recover_form.notes),
        "recover_form": recover_form,
        "reveal_form": RevealForm(choices=get_reveal_choices(contents, records.occurrences)),
        **get_notes_context(request, letter, recover_form.notes),
        **_get_failure_context(letter, contents, records.occurrences),
        **_get_actions_context(request, letter, contents, wait),
        # Related letters
        "stream": streams.get_stream_context(letter),
        "stream_name": queries.get_stream_name(letter),
        "other_letters": queries.list_other_letters(letter),
        "group_others": counts.count_similar_letters(letter),
        "similar": related.get_similar(letter, next(iter(records.subjects), None)),
        **queries.get_notices(letter),
        **_get_list_context(request, letter, now),
    }


def _get_failure_context(
    letter: DeadLetter, contents: MaskedLetter, occurrences: Sequence[Occurrence]
) -> dict[str, Any]:
    """Return the context about the letter's task, error, attempts and builds. `occurrences` are latest first."""
    error_text = letter.error_text or ""
    task = describe_task(letter.message_type, contents)

    occurrence_builds = [occurrence.generation for occurrence in occurrences]
    builds = []
    for build in [letter.generation, *occurrence_builds, *letter.retried_on_generations]:
        if build and build not in builds:
            builds.append(build)

    return {
        "latest": next(iter(occurrences), None),
        "headline": mask_error_line(error_text),
        "is_one_line_error": "\n" not in error_text.strip(),
        "could_have_variables": _could_have_variables(letter) and not contents.diagnostics.frames,
        "task": task,
        "builds": builds,
        "attempts": count_attempts(letter, occurrences, retries=task.retries if task else 0),
    }


def _could_have_variables(letter: DeadLetter) -> bool:
    """Return True if the level "full" may be all that the letter's traceback needs to have variables."""
    if HEADER not in (letter.error_text or ""):
        return False
    if letter.source_table in (INBOX, PERSPECTIVES):
        return queues_conf().diagnostics != Level.FULL
    return letter.origin is not None and letter.origin.get("side") == Side.WORKER


def _get_actions_context(
    request: HttpRequest, letter: DeadLetter, contents: MaskedLetter, wait: LetterWait | None
) -> dict[str, Any]:
    """Return the template context for the actions and shell commands that the page offers."""
    # An imported letter may have a payload that is not JSON. If a decoder has converted that payload for display, it
    # cannot be edited.
    is_decoded = letter.origin is not None and contents.payload.is_decoded
    # A group's hold applies before it has been copied to the letter's status.
    is_held = letter.recovery_status == RecoveryStatus.HELD or (wait is not None and wait.decision is Decision.HELD)
    return {
        "actions": ACTIONS,
        "is_held": is_held,
        "is_recoverable": is_recoverable(letter),
        "eta": get_eta(letter) if is_recoverable(letter) else None,
        # `is_routable` is True for an imported letter that can be sent once it has a destination.
        "shows_destination": letter.is_routable and ACTIONS["recover"].applies_to(letter),
        # Previews of the ways to pass the arguments, for a task that a worker refused because its signature changed.
        "call_choices": queries.get_call_choices(letter),
        # Shown if the names of some of the task's arguments were not recorded.
        "unnamed_notice": _(destinations.UNNAMED_NOTICE),
        "is_editable": not get_edit_restriction(letter) and not letter.unrecoverable_reason and not is_decoded,
        "triage_forms": _get_triage_forms(request, letter, wait),
        "download_form": DownloadForm(),
        "replay": get_replay_hint(letter, contents),
    }


def _get_list_context(request: HttpRequest, letter: DeadLetter, now: datetime) -> dict[str, Any]:
    """Return the context about the list from which the letter was opened, if any, and its neighbours in that list."""
    context: dict[str, Any] = {"list_query": get_list_query(request)}
    filters = _get_list_filter(request)
    if filters is not None:
        context["list_filter"] = filters
        context["filter_objects"] = filter_objects.get_filter_objects(filters)
        context["adjacent"] = related.get_adjacent(letter, filters, now=now)
    return context


def _get_triage_forms(request: HttpRequest, letter: DeadLetter, wait: LetterWait | None) -> dict[str, TriageActionForm]:
    """Return a form for each triage action that the user is offered, by the action's name."""
    actions = get_buttons(letter)
    waits_for_recovery = wait is not None and wait.decision in (Decision.IN_RUN, Decision.RECOVERY_PAUSED)
    if letter.recovery_status == RecoveryStatus.HELD and waits_for_recovery:
        # A recovery run is going to send this held letter, when its turn comes or when a pause of all recovery ends.
        # Offer Hold anyway, because holding the letter again makes the run skip it.
        actions.insert(0, ACTIONS["hold"])
    # An owner that contains a secret is not suggested, because submitting the form would store its mask.
    owner = letter.owner if letter.owner and mask_text(letter.owner) == letter.owner else None
    forms = {}
    for action in actions:
        if action.is_permitted(request.user, letter):
            form = TriageActionForm(letter, action)
            form.initial["owner"] = owner or request.user.get_username()
            forms[action.name] = form
    return forms


def _get_poll_token(
    letter: DeadLetter, history: timeline.Timeline, wait: LetterWait | None, notes: Sequence[Note]
) -> str:
    """Return a hash of the page's changing data, so that `poll` can detect that a loaded page is out of date.

    `history` must be the newest page of the letter's timeline.
    """
    newest_event_at = history.events[0].at.timestamp() if history.events else 0
    decision = (wait.decision, wait.kind, wait.is_overdue, wait.sentence) if wait else None
    due_at = wait.until.timestamp() if wait and wait.until else 0
    note_ids = [note.pk for note in notes]
    return get_digest(letter.row_version, newest_event_at, decision, due_at, note_ids)


def _get_list_filter(request: HttpRequest) -> LetterFilter | None:
    """Return the filter of the list from which the letter was opened, or None if it is missing or invalid."""
    if LIST_PARAM not in request.GET:
        return None
    # An invalid filter must not prevent an action, so ignore it here. The GET views reject it in `_check_list_param`.
    try:
        return _parse_list_param(request.GET[LIST_PARAM])
    except ValidationError:
        return None


def _parse_list_param(query: str) -> LetterFilter:
    try:
        pairs = parse_qsl(query, strict_parsing=True, max_num_fields=MAX_FILTER_PARAMS) if query else []
    except ValueError as exc:
        raise ValidationError(_("It is not a query string."), code="invalid") from exc
    return LetterFilter.parse(dict(pairs))
