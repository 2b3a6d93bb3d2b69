"""Pages and actions for the messages that are still in a queue.

An operator can run a message now, stop it, or turn it into a dead letter. All three actions go through `_apply`.

The `source` argument of each view is the short name of a queue, such as "inbox". `SOURCES` maps it to the table name
that the services expect.
"""

from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST, require_safe

from deadletters.audit.changes import FieldChange
from deadletters.base import permissions
from deadletters.base.digests import get_digest
from deadletters.base.filters import SOURCES, InboxFilter, MessageFilter, OutboxFilter, PerspectiveFilter
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.contents.payloads.secrets import remember_secrets
from deadletters.letters.queries import timeline
from deadletters.live_queues import bulk, services
from deadletters.live_queues.pauses import get_affected_sources
from deadletters.live_queues.queries.detail import find_letter_id, get_message
from deadletters.live_queues.queries.effects import get_effects, select_facts
from deadletters.live_queues.queries.messages import get_page, get_queued
from deadletters.live_queues.queries.obstacles import describe_obstacle
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.lists import bind_filter_form, render_list
from deadletters.web.common.params import allow_params
from deadletters.web.live_queues.forms import DeadLetterForm, MessageActionForm
from queues.core.outcomes import OutcomeKind
from queues.store.controls import RunNowResult, StopResult

FILTERS: Mapping[str, type[MessageFilter]] = {
    "inbox": InboxFilter,
    "outbox": OutboxFilter,
    "perspectives": PerspectiveFilter,
}
MAIN_FILTERS = ("state", "type", "perspective")
FORMS = {"run_now": MessageActionForm, "stop": MessageActionForm, "dead_letter": DeadLetterForm}

# The text to show for each result of `services.run_now` and `services.stop`.
SUCCESS_MESSAGES: Mapping[object, Any] = {
    RunNowResult.DUE: gettext_lazy("Asked the workers to run the message now."),
    RunNowResult.WAITING: gettext_lazy("The message was already due. The workers have been notified."),
    StopResult.STOPPED: gettext_lazy("Stopped the message. It waits until you choose Run now."),
    StopResult.REVOKED: gettext_lazy(
        "Stopped the message. An attempt that has already started keeps running, and “Run now” then repeats it."
    ),
}
CONFLICT_MESSAGES: Mapping[object, Any] = {
    RunNowResult.IN_FLIGHT: gettext_lazy("A worker is already handling the message. Nothing was changed."),
    StopResult.ALREADY: gettext_lazy("The message was already stopped. Nothing was changed."),
}


@require_permission(permissions.VIEW)
@require_safe
def message_list(request: HttpRequest, source: str) -> HttpResponse:
    """List the messages of one queue, ordered by the time at which they are due."""
    context = bind_filter_form(request, FILTERS[source])
    context |= {"source": source, "table": SOURCES[source]}
    context["filter_form"].order_fields(MAIN_FILTERS)
    context["more_filters"] = context["filter_form"].fields.keys() - MAIN_FILTERS
    if filters := context.get("filters"):
        page = get_page(SOURCES[source], filters)
        actions = [name for name, permission in bulk.PERMISSIONS.items() if _may_act(request, permission, source)]
        context |= {"page": page, "now": page.now, "actions": actions}
    template = "_message_list.html" if wants_fragment(request) else "message_list.html"
    return render_list(request, f"deadletters/live_queues/{template}", context)


def _may_act(request: HttpRequest, permission: str, source: str) -> bool:
    """Return True if the user has `permission` for at least some of the messages in the queue `source`.

    A permission can be limited to the letters of some sources. The outbox also carries the recoveries of external
    sources, such as brokers, so a permission for any one source is enough there.
    """
    allowed = get_allowed_sources(request.user, permission)
    return bool(allowed) if source == "outbox" else SOURCES[source] in allowed


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def detail(request: HttpRequest, source: str, message_id: UUID) -> HttpResponse:
    """Show a queued message.

    The page polls this view, and sends the version that it shows in the `X-Version` header. If that version is still
    current, the response is 204 (No Content).
    """
    return _render_message(request, source, message_id)


@require_permission(permissions.RECOVER)
@require_POST
def run_now(request: HttpRequest, source: str, message_id: UUID) -> HttpResponse:
    """Make a delayed or stopped message due now, so that a worker runs it."""
    return _apply(request, source, message_id, "run_now", services.run_now)


@require_permission(permissions.TRIAGE)
@require_POST
def stop(request: HttpRequest, source: str, message_id: UUID) -> HttpResponse:
    """Stop a message, so that it stays in its queue and is not run until an operator chooses Run now."""
    return _apply(request, source, message_id, "stop", services.stop)


@require_permission(permissions.TRIAGE)
@require_POST
def dead_letter(request: HttpRequest, source: str, message_id: UUID) -> HttpResponse:
    """Turn a queued message into a dead letter, and redirect to that letter."""
    return _apply(request, source, message_id, "dead_letter", services.dead_letter)


def _apply(
    request: HttpRequest, source: str, message_id: UUID, action: str, service: Callable[..., object]
) -> HttpResponse:
    """Validate the form of `action`, call `service` for the message, and respond with the result.

    Respond with 409 if the message has left the queue, or has been stopped, restarted or recovered since the page was
    loaded. The form's `digest` field, a hash of the message's state, detects the last three cases.
    """
    form = FORMS[action](request.POST, auto_id=f"{action}_%s")
    try:
        message = get_message(SOURCES[source], message_id).message
        if form.is_valid() and form.cleaned_data["digest"] != message.digest:
            # The digest has changed, so a message that is not stopped now has been restarted or recovered.
            state = _("Stopped") if message.is_stopped else _("Queued again")
            form.add_conflict([FieldChange(_("Status"), None, state)], digest=message.digest)
        if form.is_valid():  # Checked again, because a conflict makes the form invalid.
            reason = form.cleaned_data["reason"]
            result = service(source=SOURCES[source], message_id=message_id, user=request.user, reason=reason)
            if isinstance(result, UUID):  # `services.dead_letter` returns the ID of the letter.
                messages.success(request, _("Dead-lettered the message."))
                return redirect("deadletters:letter_detail", result)
            if result not in CONFLICT_MESSAGES:
                _report_result(request, source, message_id, result)
                return redirect("deadletters:message_detail", source, message_id)
            form.add_conflict(message=CONFLICT_MESSAGES[result])
    except ObjectDoesNotExist:
        return _render_message(request, source, message_id, status=HTTPStatus.CONFLICT)
    except ValidationError as error:
        form.add_service_error(error)
    return _render_message(request, source, message_id, {action: form}, status=form.status_code)


def _report_result(request: HttpRequest, source: str, message_id: UUID, result: object) -> None:
    obstacle = describe_obstacle(SOURCES[source], Q(pk=message_id)) if isinstance(result, RunNowResult) else ""
    if obstacle:
        messages.warning(request, _("Due now, but not running. %(obstacle)s") % {"obstacle": obstacle})
    else:
        messages.success(request, SUCCESS_MESSAGES[result])


@remember_secrets()
def _render_message(
    request: HttpRequest,
    source: str,
    message_id: UUID,
    bound_forms: Mapping[str, MessageActionForm] | None = None,
    *,
    status: HTTPStatus = HTTPStatus.OK,
) -> HttpResponse:
    """Render the page of a message. If the message has left the queue, show its history and its letter, if any.

    `bound_forms` has the rejected form, by action name, to show with its errors.
    """
    is_poll = wants_fragment(request) and "X-Version" in request.headers
    history = timeline.for_message(message_id)
    context: dict[str, Any] = {
        "source": source,
        "table": SOURCES[source],
        "message_id": message_id,
        "timeline": history,
        "audit_query": f"message={message_id}",
    }
    try:
        details = get_message(SOURCES[source], message_id)
    except ObjectDoesNotExist:
        # A message keeps its ID when the outbox publishes it to the inbox, so the log can have entries of both queues.
        attempts = (entry for event in history.events for entry in event.attempts if entry.source == SOURCES[source])
        last_attempt = next(attempts, None)
        context |= {
            "letter_id": find_letter_id(SOURCES[source], message_id),
            "was_handled": last_attempt is not None and last_attempt.outcome == OutcomeKind.SUCCESS,
            "is_conflict": request.method == "POST",
            "now": timezone.now(),
        }
        if request.method == "POST":
            status = HTTPStatus.CONFLICT
        elif not is_poll and not history.events:  # A poll updates the open page to say that the message has left.
            status = HTTPStatus.NOT_FOUND
    else:
        message = details.message
        # Collect the values that the page shows, and hash them into `version`, so that a poll can skip an unchanged
        # page. The lease expiry is left out, because a worker keeps renewing its lease while nothing else changes.
        progress = (message.state, message.due_at, message.attempt, message.delays, details.error, len(history.events))
        # Why the message cannot start: a worker has claimed it, a letter blocks its stream, an earlier message of its
        # stream is still queued, its destination is unreachable, or a pause covers it.
        obstacles = (message.worker_id, message.held_by, message.is_behind, message.is_unreachable, message.pause)
        # `effects` says what dead-lettering this message would do: which dead-letter hooks would be called, and which
        # messages of its stream would be blocked or released.
        facts = list(select_facts(SOURCES[source], get_queued(SOURCES[source]).filter(pk=message_id)))
        effects = get_effects(SOURCES[source], facts, makes_letters=True)
        version = get_digest(progress, obstacles, message.behind_until, message.unserved, message.event, effects)
        if is_poll and request.headers["X-Version"] == version:
            return HttpResponse(status=HTTPStatus.NO_CONTENT)
        initial = {"digest": message.digest}
        forms = {action: form_class(initial=initial, auto_id=f"{action}_%s") for action, form_class in FORMS.items()}
        # The sources that the user's permission must cover. This is usually just the queue, but an outbox message that
        # recovers a connector's letter needs the permission for that connector's source.
        sources = get_affected_sources(SOURCES[source], message.destination or None)
        context |= {
            "affected_sources": sources,
            "detail": details,
            "message": message,
            "effects": effects,
            "version": version,
            "forms": {**forms, **(bound_forms or {})},
            "can_recover": get_allowed_sources(request.user, permissions.RECOVER).covers(sources),
            "can_triage": get_allowed_sources(request.user, permissions.TRIAGE).covers(sources),
            "now": details.now,
        }
    if is_poll:
        context["base_template"] = "deadletters/fragment.html"
    template = "message.html" if "message" in context else "message_gone.html"
    return render(request, f"deadletters/live_queues/{template}", context, status=status)
