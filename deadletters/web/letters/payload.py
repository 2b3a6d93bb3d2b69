"""Pages that edit a payload, compare and restore its versions, and purge a letter."""

from http import HTTPStatus
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.utils.translation import gettext as _
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from deadletters.audit.log import authorize
from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.contents.payloads.letters import mask_version
from deadletters.letters import services
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import versions
from deadletters.letters.queries.released import find_released_messages
from deadletters.letters.services import edit as editing
from deadletters.models import DeadLetter, DeadLetterPayload
from deadletters.subjects.holds import list_holds
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.params import allow_params
from deadletters.web.letters.action_forms import EditForm, PurgeForm, RestoreForm
from deadletters.web.letters.actions import describe_recovery
from deadletters.web.letters.detail import get_letter_or_404, get_permitted_letter, render_subpage

MAX_EDITED_BYTES = 256 * 1024
"""The largest payload that is edited or compared in the browser. The `edit` command accepts larger ones."""


@require_permission(ACTIONS["edit"].permission)
@allow_params()
@require_http_methods(["GET", "HEAD", "POST"])
def edit(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Edit a letter's payload. The first POST shows the diff, and a second POST with the same text saves it.

    If the user pressed the button that also recovers the letter, the new version is then sent.
    """
    is_post = request.method == "POST"
    letter = get_permitted_letter(request, dead_letter_id, ACTIONS["edit"])
    form = EditForm(letter, request.POST if is_post else None)
    is_valid = is_post and form.is_valid_and_current()
    context: dict[str, Any] = {"form": form}

    try:
        if restriction := editing.get_edit_restriction(letter):
            raise ValidationError({"payload": restriction})
        draft = editing.get_draft(dead_letter_id=letter.pk, user=request.user, max_bytes=MAX_EDITED_BYTES)
    except ValidationError as exc:
        return _render_restriction(request, letter, context, exc)

    context["draft"] = draft
    form.initial["payload"] = draft.text
    if form.has_conflict and form.payload_has_changed():
        # The stored payload changed while the user was editing. The editor shows secrets as numbered masks, and the
        # numbers in the submitted text refer to the old payload, so that text cannot be saved. Show it separately, and
        # reset the editor to the current payload.
        context["unsaved_text"] = request.POST.get("payload")
        form.discard_submitted_payload()
    if is_valid:
        text = form.cleaned_data["payload"]
        step = request.POST.get("step")  # The button that the user pressed.
        if step == "recover":
            authorize(request.user, ACTIONS["recover"].permission, sources=[letter.source_table])
        try:
            context["preview"] = editing.preview(
                dead_letter_id=letter.pk,
                text=text,
                user=request.user,
                row_version=letter.row_version,
                max_bytes=MAX_EDITED_BYTES,
            )
            was_previewed = form.mark_previewed()
            wants_save = step in ("save", "recover")
            context["is_unsaved"] = wants_save and not was_previewed
            if wants_save and was_previewed:
                _save_edit(request, letter, text, form.cleaned_data["reason"], should_recover=step == "recover")
                return redirect(letter)
        except ValidationError as exc:
            form.add_service_error(exc)
    return render_subpage(request, "deadletters/letters/edit.html", letter, context, status=form.status_code)


def _render_restriction(
    request: HttpRequest, letter: DeadLetter, context: dict[str, Any], error: ValidationError
) -> HttpResponse:
    """Explain why a payload cannot be edited in the browser. If it is too large, show the commands that edit it."""
    context = {**context, "restriction": error_message(error), "unsaved_text": request.POST.get("payload")}
    if error.error_dict["payload"][0].code == "too_large":
        command = f"python manage.py dead_letters edit {letter.pk}"
        context["replace_command"] = f"{command} --file=payload.json --comment=…"
        # `edit --show` prints the payload, but only up to its own size limit.
        can_show = (letter.envelope_bytes or 0) <= editing.MAX_PAYLOAD_BYTES
        context["command"] = f"{command} --show" if can_show else ""
    status = HTTPStatus.CONFLICT if request.method == "POST" else HTTPStatus.OK
    return render_subpage(request, "deadletters/letters/edit.html", letter, context, status=status)


def _save_edit(request: HttpRequest, letter: DeadLetter, text: str, reason: str, *, should_recover: bool) -> None:
    """Save a new version of the payload, and optionally recover the letter."""
    number = services.edit_payload(
        dead_letter_id=letter.pk, text=text, user=request.user, row_version=letter.row_version, reason=reason
    )
    messages.success(request, _("Saved as version %(number)s.") % {"number": number})
    if should_recover:
        # The edit page has already shown the letter's warnings.
        response = services.recover(dead_letter_id=letter.pk, user=request.user, acknowledge_warnings=True)
        if not response.is_sent:  # Otherwise the letter's live status reports on the recovery.
            messages.error(request, describe_recovery(response))


def _check_version(value: str) -> str:
    return "" if value.isascii() and value.isdigit() and len(value) < 10 else _("must be a version number")


@require_permission(permissions.VIEW)
@require_safe
@allow_params(**{"with": _check_version})
def version(request: HttpRequest, dead_letter_id: UUID, number: int) -> HttpResponse:
    """Show the diff between two versions of a payload.

    One version is `number`, and the query parameter `with` selects the other. The default is an adjacent version.
    """
    letter = get_letter_or_404(dead_letter_id)
    return _render_version(request, letter, number, RestoreForm(letter), int(request.GET.get("with", 0)))


@require_permission(ACTIONS["edit"].permission)
@require_POST
def restore(request: HttpRequest, dead_letter_id: UUID, number: int) -> HttpResponse:
    """Make a copy of an earlier version the current payload."""
    letter = get_permitted_letter(request, dead_letter_id, ACTIONS["edit"])
    form = RestoreForm(letter, request.POST)
    if form.is_valid_and_current():
        try:
            new_number = services.restore_payload(
                user=request.user,
                dead_letter_id=letter.pk,
                version=number,
                reason=form.cleaned_data["reason"],
                row_version=letter.row_version,
            )
        except DeadLetterPayload.DoesNotExist as exc:
            raise Http404 from exc
        except ValidationError as exc:
            form.add_service_error(exc)
        else:
            message = _("Restored version %(old)s as version %(new)s.") % {"old": number, "new": new_number}
            messages.success(request, message)
            return redirect(letter)
    return _render_version(request, letter, number, form)


@require_permission(ACTIONS["purge"].permission)
@allow_params()
@require_http_methods(["GET", "HEAD", "POST"])
def purge(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Ask for confirmation, and then delete a letter permanently. Return 409 if it has changed or must be kept."""
    is_post = request.method == "POST"
    letter = get_permitted_letter(request, dead_letter_id, ACTIONS["purge"], with_payload=False)
    form = PurgeForm(letter, request.POST if is_post else None)
    if is_post and form.is_valid_and_current():
        result = services.purge_letters(
            user=request.user,
            dead_letter_ids=[letter.pk],
            reason=form.cleaned_data["reason"],
            unblock_streams=form.cleaned_data.get("unblock_stream", False),
            row_version=letter.row_version,
        )
        if result.purged:
            messages.success(request, _("Letter deleted. The audit log records who deleted it and why."))
            return redirect("deadletters:letter_list")
        message = _("The letter was not deleted: %(reason)s.") % {"reason": _(result.skipped[letter.pk])}
        form.add_error(None, ValidationError(message, code="conflict"))
    context = {
        "form": form,
        "note_count": letter.notes.count(),
        "legal_holds": list_holds(request.user, [letter.pk]),
        "released": find_released_messages(DeadLetter.objects.filter(pk=letter.pk)),
    }
    return render_subpage(request, "deadletters/letters/purge.html", letter, context, status=form.status_code)


def _render_version(
    request: HttpRequest, letter: DeadLetter, number: int, form: RestoreForm, compare_with: int = 0
) -> HttpResponse:
    """Render the diff between payload versions `number` and `compare_with`, and a form that restores `number`.

    A letter that was never edited has no versions, which gives a 404.
    """
    # Versions are numbered from 1, the original payload. `edited_version` is the number of the current version.
    latest = letter.edited_version or 0
    if not 1 <= number <= latest:
        raise Http404
    if not 1 <= compare_with <= latest:
        # Default to the previous version. The original has none, so compare it with the next version.
        compare_with = number - 1 if number > 1 else 2
    old, new = sorted((number, compare_with))
    can_edit = ACTIONS["edit"].is_permitted(request.user, letter) and not editing.get_edit_restriction(letter)
    context = {
        "number": number,
        "payload": mask_version(letter, number),
        "old": old,
        "new": new,
        "versions": versions.get_versions(letter),
        "form": form,
        "can_restore": can_edit and number != latest,
    }
    try:
        context["lines"] = editing.compare(
            dead_letter_id=letter.pk, version=new, with_version=old, user=request.user, max_bytes=MAX_EDITED_BYTES
        )
    except ValidationError as exc:
        context["diff_error"] = error_message(exc)
    return render_subpage(request, "deadletters/letters/version.html", letter, context, status=form.status_code)
