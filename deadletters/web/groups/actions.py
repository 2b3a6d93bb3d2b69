"""What is done to a group from its row of the list, and from the head of its page, in one step."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse, QueryDict
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_POST, require_safe

from deadletters.core import permissions, visits
from deadletters.core.exceptions import StaleChange, error_message, field_error
from deadletters.core.labels import group_title
from deadletters.groups import services as group_services
from deadletters.groups.queries import group_rows, lookup
from deadletters.letters import services
from deadletters.models import Disposition, FailureGroup, GroupState, RecoveryStatus
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import get_referring_page, wants_fragment
from deadletters.web.common.params import allow_params
from deadletters.web.common.triage import parse_triage_value
from deadletters.web.groups.context import status_context

QUIET = timedelta(hours=1)

Changes = Mapping[str, object]


@dataclass(frozen=True, kw_only=True)
class Verb:
    """A change of a group in one step: its columns, of who asks and what is typed, and what is said once it is made."""

    changes: Callable[[str, str], Changes]
    said: Any


VERBS: Mapping[str, Verb] = {
    "assign_me": Verb(changes=lambda who, _typed: {"owner": who}, said=gettext_lazy("It is yours now.")),
    "unassign": Verb(changes=lambda _who, _typed: {"owner": ""}, said=gettext_lazy("Nobody owns it now.")),
    "hold": Verb(
        changes=lambda _who, _typed: {"operator_disposition": Disposition.HOLD_INDEFINITELY},
        said=gettext_lazy("Held: its letters follow within seconds, new ones too."),
    ),
    "release": Verb(
        changes=lambda _who, _typed: {"operator_disposition": Disposition.NONE},
        said=gettext_lazy("Released: its letters follow within seconds."),
    ),
    "quiet_hour": Verb(
        changes=lambda _who, _typed: {"muted_until": timezone.now().replace(microsecond=0) + QUIET},
        said=gettext_lazy("Quiet for an hour."),
    ),
    "quiet_build": Verb(
        changes=lambda _who, typed: {"muted_until_generation": _given("muted_until_generation", typed)},
        said=gettext_lazy("Quiet until that build."),
    ),
    "quiet_count": Verb(
        changes=lambda _who, typed: {
            "muted_until_count": parse_triage_value("muted_until_count", _given("muted_until_count", typed))
        },
        said=gettext_lazy("Quiet until it has so many letters."),
    ),
    "loud": Verb(
        changes=lambda _who, _typed: {"muted_until": None, "muted_until_generation": "", "muted_until_count": None},
        said=gettext_lazy("Quiet no longer."),
    ),
    "resolve": Verb(
        changes=lambda _who, _typed: {"state": GroupState.RESOLVED.value},
        said=gettext_lazy("Resolved: the next death brings it back as regressed."),
    ),
}


def _given(name: str, typed: str) -> str:
    if not typed.strip():
        raise field_error(name, _("must be given"))
    return typed.strip()


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def menu(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Return what can be done to a group in one step, for its row; without htmx as a page of its own."""
    in_row = wants_fragment(request)
    try:
        group = lookup.get_group(group_id)
    except FailureGroup.DoesNotExist:
        return error_response(request, "deadletters/groups/missing.html", _("There is no such group."))
    numbers = _numbers(group)
    context = {
        "numbers": numbers,
        "group": group,
        "group_id": group_id,
        **status_context(numbers),
        "now": timezone.now(),
        "in_row": in_row,
    }
    return render(request, f"deadletters/groups/{'_verbs' if in_row else 'menu'}.html", context)


def _numbers(found: FailureGroup | None) -> Mapping[int, int]:
    return lookup.count_by_status(found) if found else {}


@require_permission(permissions.TRIAGE)
@require_POST
def group_action(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Do one thing to a group; 400 unknown verb, 404 no group, 409 somebody was first, 422 what cannot be kept.

    By htmx the row is answered as it is then, with what was done in it.
    """
    name = request.POST.get("action", "")
    if name not in VERBS and name != "note":
        return HttpResponse(_("There is no such action."), status=400, content_type="text/plain")
    try:
        found = lookup.get_group(group_id)
        if name == "resolve" and _has_more_open(found, request.POST):
            said, status = _("More of its letters are open by now. Nothing was changed: this is how it is now."), 409
        else:
            said, status = _do(request, found, name), 200
    except FailureGroup.DoesNotExist:
        return error_response(request, "deadletters/groups/missing.html", _("There is no such group."))
    except ValidationError as exc:
        said, status = error_message(exc), 422
    except StaleChange:
        said, status = _("Somebody changed it meanwhile. Nothing was changed: this is how it is now."), 409
    if wants_fragment(request):
        return _row(request, found.group_id, said, status)
    (messages.success if status == 200 else messages.error)(request, _linked(found, said))
    return redirect(get_referring_page(request, "deadletters:group_list"))


def _do(request: HttpRequest, found: FailureGroup, name: str) -> str:
    typed = request.POST.get("typed", "")
    if name == "note":
        services.add_note(group_id=found.group_id, text=typed, user=request.user)
        return _("The note is written.")
    verb = VERBS[name]
    changed = group_services.change_group(
        group_id=found.group_id,
        user=request.user,
        changes=verb.changes(request.user.get_username(), typed),
        row_version=version_of(request.POST),
    )
    return str(verb.said) if changed else _("It was so already; nothing was changed.")


def version_of(typed: QueryDict) -> int:
    """Return the version that the person saw; one that nobody can have seen when it is not given."""
    return _number(typed.get("row_version", ""))


def _has_more_open(found: FailureGroup, typed: QueryDict) -> bool:
    """Say whether more letters are open than the person saw: a death makes no new version of its group."""
    return "opens" in typed and lookup.count_by_status(found).get(RecoveryStatus.PENDING, 0) > _number(
        typed.get("opens", "")
    )


def _number(given: str) -> int:
    return int(given) if given.isascii() and given.isdigit() and len(given) < 10 else -1


def _name(found: FailureGroup) -> str:

    return group_title(found)[:80]


def _linked(found: FailureGroup, said: str) -> SafeString:
    """Say what was done to a group with a link to it: the list may not show it any more."""
    return format_html(
        '<a href="{}">{}</a>: {}', reverse("deadletters:group_detail", args=[found.pk]), _name(found), said
    )


def _row(request: HttpRequest, group_id: UUID, said: str, status: int) -> HttpResponse:
    now = timezone.now()
    (row,) = group_rows.build_rows(
        lookup.get_groups_with_notes([group_id]), now=now, seen=visits.get_previous_visit(request.user)
    )
    context = {"row": row, "now": now, "said": said, "went_wrong": status != 200}
    return render(request, "deadletters/groups/_one_row.html", context, status=status)
