"""One masked value of a letter: asked for with a reason, and shown once."""

from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.http import require_http_methods

from deadletters.core import permissions
from deadletters.core.exceptions import (
    error_message,
)
from deadletters.letters import services
from deadletters.models import DeadLetter
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.http import wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.letters.detail import IN, back_to, inside, no_such_letter


@require_permission(permissions.REVEAL)
@require_http_methods(["GET", "POST"])
@allow_params(IN)
def reveal(request: HttpRequest, dead_letter_id: UUID) -> HttpResponse:
    """Show one masked value in the response to an audited POST. A GET redirects to the letter."""
    if request.method != "POST":
        return back_to(request, dead_letter_id)
    field, reason = request.POST.get("field", ""), request.POST.get("reason", "")
    try:
        revealed = services.reveal_value(dead_letter_id=dead_letter_id, user=request.user, field=field, reason=reason)
        return _render(request, dead_letter_id, revealed=revealed)
    except DeadLetter.DoesNotExist:
        return no_such_letter(request)
    except ValidationError as exc:
        return _render(request, dead_letter_id, status=422, reveal_error=error_message(exc))


def _render(request: HttpRequest, dead_letter_id: UUID, *, status: int = 200, **shown: Any) -> HttpResponse:
    template = "_revealed.html" if wants_fragment(request) else "revealed.html"
    context = {"dead_letter_id": dead_letter_id, "inside": inside(request), **shown}
    return render(request, f"deadletters/letters/{template}", context, status=status)
