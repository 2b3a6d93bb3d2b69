"""The page of one recovery run.

Until the run is started, the page shows its review. Afterwards it shows the run's progress. The modules `review` and
`progress` build the template context.
"""

from http import HTTPStatus
from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, render
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe
from django_htmx.http import HttpResponseClientRedirect

from deadletters.base import permissions
from deadletters.base.exceptions import error_message
from deadletters.base.filters.runs import RunPageFilter
from deadletters.models import RecoveryRun
from deadletters.recovery import patching
from deadletters.recovery.queries.notes import get_run_notes
from deadletters.recovery.queries.runs import count_reasons, get_groups
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.recovery.forms import StartForm
from deadletters.web.recovery.progress import get_run_context, load_status
from deadletters.web.recovery.review import get_forecast_context, get_preview_context, get_review_context


@require_permission(permissions.VIEW)
@require_safe
def detail(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Show a run's review if the run has not been started, and otherwise its progress.

    The view also answers two kinds of htmx request with a fragment: a request for another page of the operators' notes
    in the review, and a poll that updates the progress.
    """
    run = get_object_or_404(RecoveryRun, pk=run_id)
    try:
        filters = RunPageFilter.parse(request.GET)
    except ValidationError as error:
        return invalid_request(request, error_message(error))
    if wants_fragment(request) and request.headers.get("HX-Target") == "noted-letters":
        context = {"run": run, "notes": get_run_notes(run, int(filters.notes_page)), "now": timezone.now()}
        return render(request, "deadletters/recovery/_notes.html", context)
    if wants_fragment(request) and "X-Version" in request.headers:
        return _answer_poll(request, run, filters)
    return render_run(request, run, filters=filters)


def _answer_poll(request: HttpRequest, run: RecoveryRun, filters: RunPageFilter) -> HttpResponse:
    """Answer a poll with the run's progress.

    The browser sends the version that it shows in the `X-Version` header. If that version is still current, the
    response is 204 (No Content).
    """
    # The page of a large run polls while a worker selects its letters. Once that is done, load the review.
    if run.awaits_start:
        return HttpResponseClientRedirect(run.get_absolute_url())
    run_status = load_status(run)
    if request.headers["X-Version"] == run_status["version"]:
        return HttpResponse(status=HTTPStatus.NO_CONTENT)
    context = get_run_context(request, run, run_status, filters)
    context |= {"group": get_groups([run]).get(run.pk), "base_template": "deadletters/fragment.html"}
    return render(request, "deadletters/recovery/detail.html", context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params(*StartForm.COUNTED)
def preview(request: HttpRequest, run_id: UUID) -> HttpResponse:
    """Render the preview of a run's letters, which the review page of a large run loads in a separate htmx request.

    The review also requests the number of letters to send here, whenever an option changes it.
    A request without htmx gets the whole review page, including the preview.
    """
    run = get_object_or_404(RecoveryRun, pk=run_id)
    if wants_fragment(request) and request.headers.get("HX-Target") == "forecast":
        return _render_forecast(request, run)
    if wants_fragment(request):
        context = {"run": run, "progress": load_status(run)["progress"], **get_preview_context(run)}
        return render(request, "deadletters/recovery/_preview.html", context)
    return render_run(request, run, with_preview=True)


def _render_forecast(request: HttpRequest, run: RecoveryRun) -> HttpResponse:
    if not run.awaits_start:
        return HttpResponseClientRedirect(run.get_absolute_url())
    form = StartForm(request.GET, letter_count=0, run=run)
    patching.limit_to_viewer(run, request.user)
    context = {
        "run": run,
        "group": get_groups([run]).get(run.pk),
        **get_forecast_context(run, form),
        "reasons": count_reasons(run.pk),
    }
    return render(request, "deadletters/recovery/_forecast.html", context)


def render_run(
    request: HttpRequest,
    run: RecoveryRun,
    *,
    filters: RunPageFilter | None = None,
    form: StartForm | None = None,
    conflict: str = "",
    with_preview: bool = False,
    status: HTTPStatus = HTTPStatus.OK,
) -> HttpResponse:
    """Render the review if the run awaits its start, and otherwise its progress.

    `form` is a rejected start form, and `conflict` explains why an action had no effect. With `with_preview`, the
    review includes the preview even if the run is large.
    """
    filters = filters or RunPageFilter()
    context = get_run_context(request, run, load_status(run), filters)
    context["group"] = get_groups([run]).get(run.pk)
    context["conflict"] = conflict
    if not run.awaits_start:
        return render(request, "deadletters/recovery/detail.html", context, status=status)
    context |= get_review_context(
        request,
        run,
        letter_count=context["progress"].waiting,
        notes_page=int(filters.notes_page),
        form=form,
        with_preview=with_preview,
    )
    return render(request, "deadletters/recovery/review.html", context, status=status)


def render_state_conflict(request: HttpRequest, run: RecoveryRun) -> HttpResponse:
    """Render the run's current page with status 409, after an action that its state no longer allows."""
    run.refresh_from_db()
    message = _("The state of the run changed after you loaded the page. Your action had no effect.")
    return render_run(request, run, conflict=message, status=HTTPStatus.CONFLICT)
