"""Named filters for the letter list, which the dashboard calls *views*.

Some views are built in, such as "Held". Users can save others under a name, and share them. The `filters` of a saved
view is None if its stored query string is no longer valid.
"""

from typing import Any

from django import forms
from django.contrib import messages
from django.core.exceptions import ValidationError
from django.forms import model_to_dict
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils.translation import gettext_lazy as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.search import MAX_SEARCH, format_search, parse_search
from deadletters.groups.queries.filter_objects import get_filter_objects
from deadletters.letters import saved_views
from deadletters.letters.saved_views import SavedViewRow
from deadletters.models import SavedView
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.forms import ActionForm
from deadletters.web.common.http import get_list_url
from deadletters.web.common.params import allow_params


class SavedViewForm(ActionForm):
    name = forms.CharField(label=_("Name"), max_length=saved_views.MAX_NAME)
    search = forms.CharField(
        label=_("Filter"),
        help_text=_("Written as in the list’s search box, such as status:held owner:ann."),
        max_length=MAX_SEARCH,
        required=False,
    )
    query = forms.CharField(
        label=_("Filter"), help_text=_("The query string of the list, such as status=held&owner=ann."), required=False
    )
    is_shared = forms.BooleanField(label=_("Share with all users"), required=False)

    def __init__(self, request: HttpRequest, *, initial: dict[str, Any] | None = None) -> None:
        """Use the field `search` if it is given. A list submits `query`, which also shows an invalid view."""
        super().__init__(request.POST if request.method == "POST" else None, initial=initial)
        self.filter_field = "search" if "search" in (self.data or self.initial) else "query"
        del self.fields["query" if self.filter_field == "search" else "search"]
        if not request.user.has_perm(permissions.TRIAGE):
            self.fields["is_shared"].widget = forms.HiddenInput()

    def clean(self) -> None:
        if "search" in self.cleaned_data:
            try:
                self.cleaned_data["query"] = parse_search(self.cleaned_data.pop("search")).query()
            except ValidationError as error:
                self.add_error("search", error.messages)

    def add_service_error(self, error: ValidationError) -> None:
        """Show a service's error at the field that it concerns."""
        # "invalid_view" means that the name is invalid or taken, or that the user has too many views.
        field = "name" if getattr(error, "code", "") == "invalid_view" else self.filter_field
        self.add_error(field, error.messages)


def get_views_context(request: HttpRequest, filters: LetterFilter) -> dict[str, Any]:
    """Return the context of `letters/_views.html`, the menu of named filters ("views") on the letter list.

    The key `view_form` holds a form that saves `filters` under a name. It is None if this filter already has a name.
    """
    built_in = [
        (_("Open"), LetterFilter(status="open")),
        (_("Held"), LetterFilter(status="held")),
        (_("Recovering"), LetterFilter(status="recovering")),
        (_("Failed again"), LetterFilter(status="open", again="yes")),
        (_("All letters"), LetterFilter()),
    ]
    saved = saved_views.list_views(request.user)
    current = next((view for view in saved if view.filters and view.filters.terms == filters.terms), None)
    form = None
    is_built_in = any(view_filter.terms == filters.terms for _label, view_filter in built_in)
    if current is None and not is_built_in:
        # `size=""` leaves the page size out of the saved filter.
        form = SavedViewForm(request, initial={"query": filters.query(size="")})
        form.fields["query"].widget = forms.HiddenInput()
    return {"built_in_views": built_in, "saved_views": saved, "current_view": current, "view_form": form}


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def detail(request: HttpRequest, view_id: int) -> HttpResponse:
    """Show a saved view. Its owner can edit it here, even if its filter is no longer valid."""
    view = _get_view(request, view_id)
    initial = model_to_dict(view.saved)
    if view.filters:
        initial["search"] = format_search(view.filters.terms)
    form = SavedViewForm(request, initial=initial)
    return _render_form(request, form, view)


@require_permission(permissions.VIEW)
@require_POST
def create(request: HttpRequest) -> HttpResponse:
    """Save a filter under a name and return to the list."""
    form = SavedViewForm(request)
    if form.is_valid():
        try:
            return _redirect_after_save(request, saved_views.create_view(user=request.user, **form.cleaned_data))
        except ValidationError as exc:
            form.add_service_error(exc)
    return _render_form(request, form, None)


@require_permission(permissions.VIEW)
@require_POST
def update(request: HttpRequest, view_id: int) -> HttpResponse:
    """Update one of the user's views, or delete it if the `delete` button was pressed."""
    view = _get_view(request, view_id)
    form = SavedViewForm(request)
    try:
        if "delete" in request.POST:
            saved_views.delete_view(view_id=view_id, user=request.user)
            messages.success(request, _("Deleted the view “%(name)s”.") % {"name": view.saved.name})
            return redirect(get_list_url(view.filters or LetterFilter()))
        if form.is_valid():
            view = saved_views.update_view(view_id=view_id, user=request.user, **form.cleaned_data)
            return _redirect_after_save(request, view)
    except SavedView.DoesNotExist:
        raise Http404 from None
    except ValidationError as exc:
        form.add_service_error(exc)
    return _render_form(request, form, view)


def _get_view(request: HttpRequest, view_id: int) -> SavedViewRow:
    try:
        return saved_views.get_view(view_id, request.user)
    except SavedView.DoesNotExist:
        raise Http404 from None


def _redirect_after_save(request: HttpRequest, view: SavedViewRow) -> HttpResponse:
    messages.success(request, _("Saved the view “%(name)s”.") % {"name": view.saved.name})
    return redirect(get_list_url(view.filters or LetterFilter()))


def _render_form(request: HttpRequest, form: SavedViewForm, view: SavedViewRow | None) -> HttpResponse:
    if view is None and form.filter_field == "query" and "query" not in form.errors:
        form.fields["query"].widget = forms.HiddenInput()
    objects = get_filter_objects(view.filters) if view and view.filters else None
    context = {"form": form, "view": view, "filter_objects": objects}
    return render(request, "deadletters/letters/saved_view.html", context, status=form.status_code)
