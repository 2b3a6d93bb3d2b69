"""Pages and actions for the queues as a whole: message counts, pauses, blocked streams, destinations and workers.

Each page keeps itself up to date by polling its own URL with htmx. For a poll, `_render` returns only the part of the
page that changes.
"""

from http import HTTPStatus
from typing import Any

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.exceptions import AlreadyPaused
from deadletters.base.filters import StreamFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.letters.queries.detail import get_stream_names
from deadletters.letters.queries.released import StreamKey, find_released_messages
from deadletters.live_queues import pauses, services, subscriptions
from deadletters.live_queues.queries import lanes, streams, workers
from deadletters.recovery.queries import build_retries
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.lists import bind_filter_form
from deadletters.web.common.params import allow_params
from deadletters.web.live_queues.celery_queues import build_celery_tables
from deadletters.web.live_queues.forms import PAUSE_SCOPES, PauseForm, RetryDestinationForm, UnblockForm
from deadletters.web.live_queues.summary import count_messages, load_summary
from queues.core.sources import SOURCES
from queues.models import Destination, SourcePause
from queues.store.controls import database_now


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def overview(request: HttpRequest) -> HttpResponse:
    """Show the message types, destinations, perspectives and Celery queues, each with its counts and its faults."""
    return _render_overview(request)


@require_permission(permissions.TRIAGE)
@require_POST
def pause(request: HttpRequest) -> HttpResponse:
    """Pause a whole queue, or one message type, destination or perspective.

    Respond with 409 if this user has already paused it.
    """
    form = PauseForm(request.POST)
    if form.is_valid():
        data = form.cleaned_data
        source, kind, _label = PAUSE_SCOPES[data["scope"]]
        try:
            pauses.pause(
                source=source,
                kind=kind,
                value=data["value"],
                user=request.user,
                reason=data["reason"],
                until=data["until"],
                allow_unknown=data["allow_unknown"],
            )
        except ValidationError as error:
            form.add_service_error(error)
        except AlreadyPaused:
            form.add_conflict(message=_("This is already paused. The existing pause was not changed."))
        else:
            messages.success(request, _("Paused. Messages that are being handled will finish."))
            return redirect("deadletters:queue_overview")
    return _render_overview(request, form=form, status=form.status_code)


@require_permission(permissions.TRIAGE)
@require_POST
def resume(request: HttpRequest, pause_id: int) -> HttpResponse:
    """Resume a paused queue, message type, destination or perspective.

    Several users can pause the same thing. `pause_id` is the newest such pause that the page showed. This view ends
    that pause and the older ones. Later pauses remain, because the user has not seen them.

    Respond with 409 if the pause had already ended.
    """
    try:
        message = pauses.resume_shown(newest_id=pause_id, user=request.user, reason=request.POST.get("reason", ""))
    except SourcePause.DoesNotExist:
        conflict = _("That pause had already ended. Nothing was changed.")
        return _render_overview(request, conflict=conflict, status=HTTPStatus.CONFLICT)
    except ValidationError as error:
        return _render_overview(request, conflict=" ".join(error.messages), status=HTTPStatus.UNPROCESSABLE_ENTITY)
    messages.success(request, message)
    return redirect("deadletters:queue_overview")


def _render_overview(
    request: HttpRequest, *, form: PauseForm | None = None, conflict: str = "", status: HTTPStatus = HTTPStatus.OK
) -> HttpResponse:
    """Render the summary of the queues. `form` is a rejected pause form, and `conflict` is an error to show."""
    facts, tables = load_summary()
    form = form or PauseForm()
    allowed = get_allowed_sources(request.user, permissions.TRIAGE)
    form.limit_scopes(allowed)
    # Subscriptions that are stored in the database, but that the running code no longer has.
    missing = facts.perspectives.value.missing if facts.perspectives.value else ()
    celery_tables = build_celery_tables(facts.celery_sources.value or ())
    context = {
        "facts": facts,
        "celery_tables": celery_tables,
        "task_count": sum(table.distinct_task_count for table in celery_tables),
        "unmeasured_count": sum(table.unmeasured_count for table in celery_tables),
        "tables": tables,
        "counts": count_messages(tables),
        "missing": missing,
        "can_retire": any(allowed.covers(subscriptions.get_affected_sources(row.key)) for row in missing),
        "form": form,
        "conflict": conflict,
    }
    return _render(request, "overview.html", context, status)


@require_permission(permissions.VIEW)
@require_safe
def blocked_stream_list(request: HttpRequest) -> HttpResponse:
    """List the streams whose messages cannot run, because an earlier message has become a dead letter."""
    return _render_streams(request)


@require_permission(permissions.TRIAGE)
@require_POST
def unblock_stream(request: HttpRequest) -> HttpResponse:
    """Let a stream continue without the dead letter that blocks it.

    If queued messages would then run, first show a confirmation page that lists them. Respond with 409 if the submitted
    letter no longer blocks the stream.
    """
    form = UnblockForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("The stream or letter ID is invalid. Nothing was changed."))
    data = form.cleaned_data
    if not data["confirmed"]:
        released = find_released_messages(stream=StreamKey(data["queue"], data["stream"]))
        if released:
            stream = {"stream_id": data["stream"], "name": get_stream_names([data["letter"]]).get(data["stream"])}
            context = {"form": form, "released": released, "stream": stream}
            return render(request, "deadletters/live_queues/unblock.html", context)
    is_unblocked = services.unblock_stream(
        queue=data["queue"], stream_id=data["stream"], held_by=data["letter"], user=request.user, reason=data["reason"]
    )
    if not is_unblocked:
        return _render_streams(request, conflict=_("That letter no longer blocks the stream. Nothing was changed."))
    messages.success(request, _("Unblocked the stream."))
    return redirect("deadletters:blocked_stream_list")


def _render_streams(request: HttpRequest, conflict: str = "") -> HttpResponse:
    context = bind_filter_form(request, StreamFilter)
    if "filter_error" in context:
        if wants_fragment(request):
            return invalid_request(request, context["filter_error"])
        return _render(request, "streams.html", context, HTTPStatus.BAD_REQUEST)
    page = streams.get_blocked_streams(context["filters"])
    context |= {"page": page, "count_cap": streams.COUNT_CAP, "conflict": conflict}
    return _render(request, "streams.html", context, HTTPStatus.CONFLICT if conflict else HTTPStatus.OK)


@require_permission(permissions.RECOVER)
@require_POST
def retry_destination(request: HttpRequest) -> HttpResponse:
    """Retry an unreachable destination now. Respond with 409 if it is no longer unreachable."""
    form = RetryDestinationForm(request.POST)
    if not form.is_valid():
        return invalid_request(request, _("The destination name is invalid. Nothing was changed."))
    try:
        is_scheduled = pauses.retry_destination(name=form.cleaned_data["name"], user=request.user)
    except Destination.DoesNotExist:
        is_scheduled = False
    if is_scheduled:
        messages.success(request, _("The next message for this destination will be tried now."))
        return redirect("deadletters:queue_overview")
    conflict = _("That destination is no longer unreachable. Nothing was changed.")
    return _render_overview(request, conflict=conflict, status=HTTPStatus.CONFLICT)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def worker_list(request: HttpRequest) -> HttpResponse:
    """List the worker processes, the due messages that none of them handles, and the recent builds."""
    all_workers = workers.get_workers_with_activity()
    now = database_now()
    unserved: dict[str, str] = {}
    for source in SOURCES:
        unserved |= lanes.find_unserved_lanes(source, all_workers, now=now)
    context = {
        "workers": all_workers,
        "unhandled": [lane for lane, celery_queue in unserved.items() if not celery_queue],
        "unconsumed": sorted(set(filter(None, unserved.values()))),
        "builds": None if wants_fragment(request) else build_retries.summarize_recent_builds(),
    }
    return _render(request, "workers.html", context)


def _render(
    request: HttpRequest, template: str, context: dict[str, Any], status: HTTPStatus = HTTPStatus.OK
) -> HttpResponse:
    """Render a whole page. For an htmx poll, render only the part of the page that changes.

    The template of that part has a leading underscore: "_workers.html" belongs to "workers.html".
    """
    prefix = "_" if wants_fragment(request) else ""
    context |= {"can_triage": request.user.has_perm(permissions.TRIAGE), "now": database_now()}
    return render(request, f"deadletters/live_queues/{prefix}{template}", context, status=status)
