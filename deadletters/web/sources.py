"""The Sources page."""

from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.utils import timezone
from django.views.decorators.http import require_safe

from deadletters.core import permissions
from deadletters.core.wakeups import DISPATCHER
from deadletters.reports.sources import get_sources
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.params import allow_params


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def source_list(request: HttpRequest) -> HttpResponse:
    """Show each connector's state, last import and last error."""
    now = timezone.now()
    context = {"sources": get_sources(now), "now": now, "celery_queue": DISPATCHER.queue}
    return render(request, "deadletters/sources/list.html", context)
