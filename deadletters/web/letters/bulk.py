"""Apply a triage action, such as hold or give up, or add a note, to many letters at once.

This takes two requests. `confirm` shows the selected letters, and `apply` performs the action. Both use `SelectionForm`
to find the letters. `ConfirmationForm` has the user's input, and rejects the action if the letters changed between the
two requests.
"""

from collections import Counter
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any
from uuid import UUID

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.template.loader import render_to_string
from django.urls import reverse
from django.utils import timezone, translation
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_http_methods, require_POST

from deadletters.audit.changes import FieldChange
from deadletters.audit.log import authorize_selection
from deadletters.base.digests import get_digest
from deadletters.base.exceptions import error_message
from deadletters.base.fields import LocalDateTimeField, ReasonField, clean_note
from deadletters.base.filters import AuditFilter
from deadletters.base.filters.selection import Matching
from deadletters.base.labels import letter_count
from deadletters.base.source_permissions import explain_refusal, get_allowed_sources
from deadletters.groups.queries.filter_objects import get_filter_objects
from deadletters.letters import services
from deadletters.letters.actions import BULK_ACTIONS, BULK_PERMISSIONS, TRIAGE_COLUMNS, Action
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.released import find_released_messages
from deadletters.letters.queries.rows import get_newest_rows
from deadletters.letters.services import bulk
from deadletters.letters.services.note_holds import has_operator_hold
from deadletters.lifecycle.rules import RECOVERING
from deadletters.models import DeadLetter
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import ERROR_TEMPLATE, error_response
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import get_list_url
from deadletters.web.common.params import allow_params
from deadletters.web.common.selection import SELECTED, measure_growth, parse_list_filter, parse_selection
from deadletters.web.common.users import get_owner_warning
from deadletters.web.letters.action_forms import STATE_COLUMNS, get_action_digest
from queues.store.controls import database_now

SAMPLE_SIZE = 5
"""The number of letters that the confirmation page lists as examples."""
MAX_UNDO_LETTERS = 50
"""An undo link is offered for at most this many letters, because their IDs have to fit in its URL."""


class SelectionForm(forms.Form):
    """A bulk action and the letters to apply it to. The confirmation page resubmits these values in hidden fields.

    The user selects letters either by ID or with a filter. A filter ignores letters that failed after `requested_at`,
    the time when the confirmation page was first shown. This leaves out letters that arrive while the user is reading.

    Validation sets the following attributes.

    Attributes:
        submitted_scope: The selected IDs (`Letters`) or the filter (`Matching`), for display and for the audit log.
        is_by_filter: True if that is a filter.
        ids: The IDs of the selected letters.
        list_filter: The filter and cursor of the list page to which the user returns.
        with_recovering: True if a filter for open letters was widened to include recovering letters. That is done for
            an action that cancels recoveries, such as hold, because a letter may have started recovering since the user
            saw the list.
    """

    action = forms.TypedChoiceField(
        choices=[(name, name) for name in BULK_ACTIONS], coerce=BULK_ACTIONS.get, widget=forms.HiddenInput
    )
    scope = forms.CharField(required=False, widget=forms.HiddenInput)
    filter = forms.CharField(required=False, widget=forms.HiddenInput)
    letter = forms.Field(required=False, widget=forms.MultipleHiddenInput)
    requested_at = LocalDateTimeField(widget=forms.HiddenInput)

    def __init__(self, data: QueryDict) -> None:
        super().__init__(data, auto_id=False)
        self.params = data

    def clean(self) -> None:
        if self.errors:
            raise ValidationError(_("The request is incomplete. Reload the list and try again."), code="invalid")
        self.list_filter = parse_list_filter(self.params)
        scope = parse_selection(self.params)
        self.submitted_scope = scope
        self.is_by_filter = isinstance(scope, Matching)
        now = database_now()
        if isinstance(scope, Matching):
            # Make two copies of the filter: `submitted_scope` to describe the selection, and `scope` to find its
            # letters. Both turn relative times such as "24h" into timestamps. Only `scope` also excludes the letters
            # that failed after `requested_at`.
            requested_at = min(self.cleaned_data["requested_at"], now)
            self.submitted_scope = Matching(filters=scope.filters.with_absolute_times(requested_at))
            scope = Matching(filters=scope.filters.frozen_at(requested_at))
        self.with_recovering = bulk.adds_recovering(scope, self.cleaned_data["action"])
        self.ids = bulk.resolve_selection(scope, now=now, with_recovering=self.with_recovering)

    def authorize(self, user: Any) -> None:
        """Split the selected letters by whether the user may perform the action on them.

        This sets three attributes:

        - `permitted_ids`: the IDs of the letters on which the user may act.
        - `left_out`: the number of the other letters.
        - `refusal`: a message that explains why those letters are left out.

        Raises:
            PermissionDenied: The user's permission covers none of the selected letters.
        """
        permission = self.cleaned_data["action"].permission
        letters = DeadLetter.objects.filter(pk__in=self.ids)
        authorize_selection(user, permission, letters)
        allowed = get_allowed_sources(user, permission)
        refused: dict[UUID, str] = {}  # The source of each letter that the permission does not cover.
        if not allowed.is_all:
            refused = dict(letters.exclude(allowed.as_filter()).values_list("pk", "source_table"))
        self.permitted_ids = [pk for pk in self.ids if pk not in refused]
        self.left_out = len(refused)
        self.refusal = explain_refusal(user, permission, refused.values())


class ConfirmationForm(ActionForm):
    """The user's input for a bulk action, such as a reason. For a large selection, the user must also type its size.

    If the letters have changed since the confirmation page was shown, validation adds a conflict (status 409).

    Attributes:
        applicable: The number of letters to which the action applies now.
        noted: The letters on which the action would end the hold of a note. A selection by filter skips them.
        count: A hidden field with the value of `applicable` when the page was shown.
        digest: A hidden field with a hash of the letters' state when the page was shown.
    """

    digest = forms.CharField(widget=forms.HiddenInput)
    count = forms.IntegerField(widget=forms.HiddenInput)
    text = forms.CharField(label=_("Note"), widget=forms.Textarea(attrs={"rows": 3}))
    reason = ReasonField()
    typed_count = forms.CharField(widget=forms.TextInput(attrs={"inputmode": "numeric", "autocomplete": "off"}))

    def __init__(
        self, data: QueryDict | None = None, *, action: Action, letters: Sequence[DeadLetter], is_by_filter: bool
    ) -> None:
        applicable = [letter for letter in letters if action.applies_to(letter)]
        noted_ids = bulk.find_noted([letter.pk for letter in applicable], action)
        self.noted = [letter for letter in applicable if letter.pk in noted_ids]
        self.applicable = len(applicable) - len(noted_ids) if is_by_filter else len(applicable)
        super().__init__(data, initial={"digest": get_action_digest(action, letters), "count": self.applicable})
        # `released` describes the queued messages that will run once the action unblocks their streams. Their types go
        # into the digest, so a change in them is a conflict.
        self.released = None
        if action.unblocks_stream:
            ids = [letter.pk for letter in applicable]
            self.released = find_released_messages(DeadLetter.objects.filter(pk__in=ids))
        if self.released:
            self.initial["digest"] = get_digest([self.initial["digest"], self.released.type_names])
        self.fields = {name: LetterTriageForm.copy_field(name) for name in action.fields} | self.fields
        self.fields["reason"].required = action.needs_reason
        if action.name == "note":
            del self.fields["reason"]
        else:
            del self.fields["text"]
        if self.applicable > bulk.CONFIRM_ABOVE:
            self.fields["typed_count"].label = _("Type %(count)s to confirm") % {"count": self.applicable}
        else:
            del self.fields["typed_count"]

    def clean_text(self) -> str:
        return clean_note(self.cleaned_data["text"])

    def clean_typed_count(self) -> None:
        if self.cleaned_data["typed_count"].replace(",", "") != str(self.applicable):
            raise ValidationError(_("Enter the number of letters."), code="invalid")

    def clean(self) -> None:
        if self.cleaned_data.get("digest") != self.initial["digest"]:
            shown_count = self.cleaned_data.get("count")
            changes = []
            if shown_count != self.applicable:
                changes.append(FieldChange(str(_("Letters affected")), shown_count, self.applicable))
            self.add_conflict(
                changes,
                message=str(_("Some letters changed or failed again. Nothing was saved. Review them and try again.")),
                **self.initial,
            )


@require_permission(*BULK_PERMISSIONS)
@allow_params("action", "filter", "letters")
@require_http_methods(["GET", "HEAD", "POST"])
def confirm(request: HttpRequest) -> HttpResponse:
    """Show the confirmation page of a bulk action.

    A list submits its selection by POST. A link, such as an undo link, passes the letter IDs in the query parameter
    `letters`, separated by dots.
    """
    if request.method == "POST":
        data = request.POST.copy()
    elif "letters" in request.GET:
        data = request.GET.copy()
        data["scope"] = SELECTED
        data.setlist("letter", request.GET["letters"].split("."))
    else:
        return redirect("deadletters:letter_list")
    data["requested_at"] = database_now().isoformat()
    selection = SelectionForm(data)
    if not selection.is_valid():
        return _invalid_selection(request, selection)
    action = selection.cleaned_data["action"]
    selection.authorize(request.user)
    letters = _get_letters(selection)
    form = ConfirmationForm(action=action, letters=letters, is_by_filter=selection.is_by_filter)
    return _render_confirmation(request, selection, form, letters)


@require_permission(*BULK_PERMISSIONS)
@require_POST
def apply(request: HttpRequest) -> HttpResponse:
    """Apply a confirmed action and return to the list. The status is 409 if the letters changed, 422 for bad input."""
    selection = SelectionForm(request.POST)
    if not selection.is_valid():
        return _invalid_selection(request, selection)
    action = selection.cleaned_data["action"]
    selection.authorize(request.user)
    # The locks keep the letters unchanged between the comparison and the update.
    letters = _get_letters(selection, lock=True)
    form = ConfirmationForm(request.POST, action=action, letters=letters, is_by_filter=selection.is_by_filter)
    if not form.is_valid():
        return _render_confirmation(request, selection, form, letters)

    with translation.override(None):  # The audit log stores this description, so leave it untranslated.
        description = selection.submitted_scope.describe()
    try:
        result = services.bulk_triage(
            user=request.user,
            ids=selection.ids,
            action=action.name,
            changes=form.cleaned_data,
            reason=form.cleaned_data.get("reason", ""),
            description=description,
            hold_noted=not request.POST.get("note_only"),
            is_by_filter=selection.is_by_filter,
        )
    except ValidationError as exc:
        form.add_service_error(exc)
        return _render_confirmation(request, selection, form, letters)

    _add_result_message(request, selection, result)
    if warning := get_owner_warning(form.cleaned_data.get("owner")):
        messages.warning(request, warning)
    return redirect(_get_return_url(selection))


def _get_letters(selection: SelectionForm, *, lock: bool = False) -> Sequence[DeadLetter]:
    """Load the selected letters that the user may act on, with only the columns that the confirmation needs."""
    letters = DeadLetter.objects.filter(pk__in=selection.permitted_ids).order_by("pk")
    columns = (*STATE_COLUMNS, *TRIAGE_COLUMNS, *selection.cleaned_data["action"].obstacle_columns)
    if lock:
        letters = letters.locked()
    return list(letters.only(*columns))


def _get_return_url(selection: SelectionForm) -> str:
    return get_list_url(selection.list_filter, after=str(selection.list_filter.after or ""))


def _render_confirmation(
    request: HttpRequest, selection: SelectionForm, form: ConfirmationForm, letters: Sequence[DeadLetter]
) -> HttpResponse:
    action = selection.cleaned_data["action"]
    filters = selection.submitted_scope.filters if isinstance(selection.submitted_scope, Matching) else None
    label = _("Add a note to") if action.name == "note" else action.label
    # The page counts two kinds of letter that the action leaves out. "skipped" letters have the wrong status.
    # "restrictions" counts the letters with a suitable status but some other obstacle, such as "without a destination".
    obstacles = [action.get_obstacle(letter) for letter in letters if not action.get_blocking_status(letter)]
    obstacle_counts = Counter(obstacle for obstacle in obstacles if obstacle)
    statuses = Counter(letter.recovery_status for letter in letters)
    context = {
        "selection": selection,
        "form": form,
        "action": action,
        "title": f"{label} {letter_count(form.applicable)}",
        "matching": filters,
        "growth": measure_growth(request, selection.submitted_scope),
        "filter_objects": get_filter_objects(filters) if filters else None,
        "total": len(letters),
        "skipped": sum(not action.applies_to(letter) for letter in letters) - obstacle_counts.total(),
        "has_effect": form.applicable or any(map(has_operator_hold, form.noted)),
        "restrictions": obstacle_counts.most_common(),
        "statuses": dict(statuses),
        # The number of recoveries that the action will try to cancel.
        "cancelled": statuses[RECOVERING] if action.cancels_recovery else 0,
        "rows": get_newest_rows(selection.permitted_ids, SAMPLE_SIZE),
        "now": timezone.now(),
        "cancel_url": _get_return_url(selection),
    }
    return render(request, "deadletters/letters/bulk_confirm.html", context, status=form.status_code)


def _add_result_message(request: HttpRequest, selection: SelectionForm, result: services.BulkResult) -> None:
    """Report the result of a bulk action with Django's messages framework.

    The message links to the action's audit entries. If the action can be reversed, it also has an undo link.
    """
    action = selection.cleaned_data["action"]
    context = {"action": action, "result": result, "skipped": Counter(result.skipped).most_common()}
    if result.count and result.started_at:
        audit_filter = AuditFilter(
            actor=request.user.get_username(),
            action="note" if action.name == "note" else "triage",
            since=result.started_at.isoformat(),
        )
        context["audit_url"] = f"{reverse('deadletters:audit_list')}?{audit_filter.query()}"
    # The undo link covers the changed letters, except those that the reverse action cannot restore.
    undo_ids = set(result.ids) if action.undo else set()
    if action.undo and RECOVERING not in BULK_ACTIONS[action.undo].statuses:
        # The reverse action does not apply to recovering letters. A letter is still recovering if it was too late to
        # cancel its recovery.
        undo_ids -= result.cancellation.too_late
    if action.undo == "release":
        # A letter with a `hold_reason` was already held automatically. Releasing it would end that hold as well as the
        # user's.
        held_by_system = DeadLetter.objects.filter(pk__in=undo_ids, hold_reason__isnull=False)
        undo_ids -= set(held_by_system.values_list("pk", flat=True))
    if 0 < len(undo_ids) <= MAX_UNDO_LETTERS and request.user.has_perm(BULK_ACTIONS[action.undo].permission):
        query = {
            "action": action.undo,
            "filter": selection.cleaned_data["filter"],
            "letters": ".".join(letter_id.hex for letter_id in sorted(undo_ids)),
        }
        context["undo_url"] = reverse("deadletters:bulk_confirm", query=query)
        context["undo_count"] = len(undo_ids)
        context["undo_label"] = BULK_ACTIONS[action.undo].label
    html = render_to_string("deadletters/letters/_bulk_message.html", context)
    is_complete = result.count and not result.cancellation.too_late and result.note_hold.is_complete
    level = messages.SUCCESS if is_complete and not result.noted_ids else messages.WARNING
    messages.add_message(request, level, html)


def _invalid_selection(request: HttpRequest, selection: SelectionForm) -> HttpResponse:
    message = error_message(ValidationError(selection.non_field_errors().as_data()))
    return error_response(
        request, ERROR_TEMPLATE, message, status=HTTPStatus.UNPROCESSABLE_ENTITY, title=_("Nothing was changed")
    )
