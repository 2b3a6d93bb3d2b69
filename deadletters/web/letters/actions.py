"""What may be done to one dead letter."""

from functools import partial
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.utils.timezone import get_current_timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST

from deadletters.core import dates, permissions
from deadletters.core.exceptions import StaleChange, error_message
from deadletters.letters import services
from deadletters.letters.queries.detail import get_letter
from deadletters.letters.services.transitions import RecoverResult
from deadletters.models import DeadLetter, Disposition
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.triage import get_reason, submit_triage_form
from deadletters.web.letters.detail import FIELDS, NOTES, WHOLE, back_to, form_seen, fragment, no_such_letter, whole

DECISIONS = {
    "hold": Disposition.HOLD_INDEFINITELY,
    "release": Disposition.NONE,
    "give_up": Disposition.MARK_PERMANENTLY_FAILED,
    "reopen": Disposition.NONE,
}
DONE = {
    "hold": gettext_lazy("Held by you just now."),
    "release": gettext_lazy("Released by you just now."),
    "give_up": gettext_lazy("Given up by you just now."),
    "reopen": gettext_lazy("Opened again by you just now."),
}


@require_permission(permissions.RECOVER)
@require_POST
def recover(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Recover one letter; 409 with its fresh state when somebody was first."""
    try:
        recovery = services.recover(dead_letter_id=dead_letter_id, user=request.user, **what_was_seen(request))
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    said = recovery_words(recovery)
    status = 200 if recovery.is_sent else 409
    if wants_fragment(request):
        return fragment(request, dead_letter_id, "_live.html", status=status, said=said)
    if not recovery.is_sent:
        return whole(request, dead_letter_id, status=status, said=said)
    messages.success(request, said)
    return back_to(request, dead_letter_id)


def what_was_seen(request: HttpRequest) -> dict[str, Any]:
    """Return the death, the payload and the decision that the form was about; None = it does not say."""
    given = {name: request.POST.get(name, "") for name in ("death", "version")}
    is_number = {name: text.isascii() and text.isdigit() and len(text) < 10 for name, text in given.items()}
    numbers = {name: int(text) if is_number[name] else None for name, text in given.items()}
    return {
        "occurrence": numbers["death"],
        "version": numbers["version"],
        "decision_token": request.POST.get("decided"),
    }


def has_changed(request: HttpRequest, letter: DeadLetter) -> bool:
    """Say whether a letter is in another state than a form was about, or somebody has decided about it since."""
    seen = request.POST.get("decided", services.get_decision_token(letter))
    return request.POST.get("status") != str(letter.recovery_status) or seen != services.get_decision_token(letter)


def changed_words(request: HttpRequest, dead_letter_id: UUID) -> str:
    """Say that a letter is another than a form was about: by whom and since when, where somebody was first."""
    said = _("It has changed meanwhile. Nothing was done.")
    first = services.find_conflict(dead_letter_id, request.POST.get("decided"))
    if first is None:
        return said
    return recovery_words(first) if first.result is RecoverResult.DECIDED else f"{said} {recovery_words(first)}"


@require_permission(permissions.TRIAGE)
@require_POST
def add_note(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Write a note; 422 with what was typed when it cannot be kept."""
    text = request.POST.get("text", "")
    try:
        services.add_note(dead_letter_id=dead_letter_id, text=text, user=request.user)
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    except ValidationError as exc:
        wrong = {"note_error": error_message(exc), "note_text": text}
        if wants_fragment(request):
            return fragment(request, dead_letter_id, NOTES, status=422, **wrong)
        return whole(request, dead_letter_id, status=422, **wrong)
    if wants_fragment(request):
        return fragment(request, dead_letter_id, NOTES)
    messages.success(request, _("The note is written."))
    return back_to(request, dead_letter_id)


@require_permission(permissions.TRIAGE)
@require_POST
def triage_letter(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Save the triage form: 422 with what was typed when it cannot be kept, 409 when somebody was first."""
    try:
        letter = get_letter(dead_letter_id)
        answer = submit_triage_form(
            request,
            letter,
            FIELDS,
            change=partial(services.change_letter, dead_letter_id=letter.pk, row_version=letter.row_version),
            reload=partial(get_letter, dead_letter_id),
            is_stale=request.POST.get("seen") != form_seen(letter),
        )
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    if answer.form:
        template = "_triage.html" if wants_fragment(request) else WHOLE
        return fragment(request, letter.dead_letter_id, template, status=answer.status, **answer.error_context)
    if wants_fragment(request):
        return fragment(request, letter.dead_letter_id, "_triaged.html", **answer.success_context)
    answer.add_messages(request)
    return back_to(request, letter.dead_letter_id)


@require_permission(permissions.TRIAGE)
@require_POST
def decide(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Hold, release, give up or reopen one letter; 409 with its fresh state when it is in another one by now."""
    decision = DECISIONS.get(request.POST.get("decision", ""))
    if decision is None:
        return HttpResponse(_("There is no such decision."), status=400, content_type="text/plain")
    try:
        letter = get_letter(dead_letter_id)
        if has_changed(request, letter):
            raise StaleChange
        changes = {"operator_disposition": decision.value}
        services.change_letter(
            dead_letter_id=letter.dead_letter_id,
            user=request.user,
            changes=changes,
            reason=get_reason(request.POST),
            row_version=letter.row_version,
        )
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    except ValidationError as exc:
        return _decided(request, dead_letter_id, 409, error_message(exc))
    except StaleChange:
        return _decided(request, dead_letter_id, 409, changed_words(request, dead_letter_id))
    return _decided(request, letter.dead_letter_id, 200, str(DONE[request.POST["decision"]]))


def _decided(request: HttpRequest, dead_letter_id: UUID, status: int, said: str) -> HttpResponse:
    if wants_fragment(request):
        return fragment(request, dead_letter_id, "_live.html", status=status, said=said)
    if status != 200:
        return whole(request, dead_letter_id, status=status, said=said)
    messages.success(request, said)
    return back_to(request, dead_letter_id)


def recovery_words(recovery: services.RecoverResponse) -> str:
    """Say what became of a request to recover."""
    by = recovery.by or _("somebody")
    at = (
        dates.format_with_utc(recovery.at, get_current_timezone(), "%Y-%m-%d %H:%M:%S")
        if recovery.at
        else _("an unknown time")
    )
    return {
        RecoverResult.SENT: _("Sent back to its queue. It counts as recovered once its handler has handled it."),
        RecoverResult.RECOVERING: _("Already recovering, by %(by)s at %(at)s.") % {"by": by, "at": at},
        RecoverResult.RECOVERED: _("Already recovered by %(by)s at %(at)s.") % {"by": by, "at": at},
        RecoverResult.GIVEN_UP: _("It was given up; it is not recovered again."),
        RecoverResult.CONFLICT: _("A message with the same id waits in the queue already. Nothing was changed."),
        RecoverResult.SUPERSEDED: _("A later dead letter has taken its place. Nothing was changed."),
        RecoverResult.FAILED_AGAIN: _(
            "It has died again since this page was read. Look at the new failure; nothing was changed."
        ),
        RecoverResult.EDITED: _("Its payload was edited since this page was read. Look at it; nothing was changed."),
        RecoverResult.DECIDED: _(
            "Since this page was read, %(by)s has decided about it, at %(at)s. Nothing was changed."
        )
        % {"by": by, "at": at},
        RecoverResult.UNSUPPORTED: _("Letters of this source cannot be recovered here."),
        RecoverResult.REDELIVERED: _("Already redelivered by %(by)s at %(at)s.") % {"by": by, "at": at},
        RecoverResult.NO_DESTINATION: _("This letter cannot be recovered because it has no destination."),
        RecoverResult.BROKEN: _("The database rejected the message. Nothing was changed."),
        RecoverResult.LOCKED: _("Another transaction has locked the message. Try again later."),
    }[recovery.result]
