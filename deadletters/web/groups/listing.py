"""The list of failure groups, and the actions on the groups that a user selects in it.

`group_list` renders the list, and the open page polls `refresh_rows` to keep its rows up to date. `bulk_triage` applies
an action to the selected groups. Merging needs a confirmation, so it has its own view, `merge`.

A selection includes the `row_version` that the user saw for each group. If a group has changed since then, the
selection is stale, and the whole action is rejected with 409.
"""

import re
from dataclasses import replace
from http import HTTPStatus
from typing import Any
from urllib.parse import urlencode
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ValidationError
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from django.views.decorators.http import require_http_methods, require_POST, require_safe
from django_htmx.http import push_url

from deadletters.base import permissions
from deadletters.base.display import visits
from deadletters.base.exceptions import StaleChange, error_message
from deadletters.base.fields import parse_iso_time
from deadletters.base.filters import SIZES, GroupFilter
from deadletters.base.filters.groups import GROUP_SORTS, GROUP_STATES, GROUPED_BY, TYPE_SORTS
from deadletters.groups import merging, regrouping, services
from deadletters.groups.queries import group_rows, listing, lookup, message_types
from deadletters.groups.queries.mutes import has_mute
from deadletters.letters.queries.sources import check_source, list_sources
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import FailureGroup
from deadletters.web.common.changes import get_groups_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import error_response
from deadletters.web.common.http import get_referring_page, report_cancellation, wants_fragment
from deadletters.web.common.params import allow_params, check_timestamp
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.common.sources import check_source_param, get_source_filter
from deadletters.web.groups.forms import EFFECTS, BulkTriageForm, MergeForm, SeenGroup

NEW_GROUPS_CAP = 100
"""The limit when counting the groups that have appeared since the list was loaded."""

# One UUID without hyphens. The `ids` query parameter consists of such IDs, with no separator between them.
_HEX_ID = re.compile("[0-9a-f]{32}")


@require_permission(permissions.VIEW)
@require_safe
def group_list(request: HttpRequest) -> HttpResponse:
    """Show a page of groups. Respond with 400 if the filter is invalid.

    The user can choose to group the letters by message type instead of by error. The rows are then message types with
    their letter counts.
    """
    is_fragment = wants_fragment(request)
    template = "deadletters/groups/_results.html" if is_fragment else "deadletters/groups/list.html"
    now = timezone.now()
    context: dict[str, Any] = {"now": now, "states": GROUP_STATES, "groupings": GROUPED_BY, "sorts": GROUP_SORTS}
    context |= {"sources": () if is_fragment else list_sources()}
    try:
        filters = GroupFilter.parse(request.GET)
        check_source(filters.source)
    except ValidationError as error:
        context |= {"filters": GroupFilter(), "values": request.GET.dict(), "source": "", "error": error_message(error)}
        return render(request, template, context, status=HTTPStatus.BAD_REQUEST)

    context |= {"filters": filters, "values": vars(filters), "source": filters.source, "effects": EFFECTS}
    if not filters.is_by_error:
        context["page"] = message_types.get_page(filters)
        context["sorts"] = {name: GROUP_SORTS[name] for name in TYPE_SORTS}
    else:
        if not is_fragment:
            # The list marks a group as unread if, since the previous visit, it has appeared or regressed (failed again
            # after it was resolved).
            visits.record_visit(request.session)
            context["suggestions"] = listing.get_suggestions()
        page = listing.get_page(filters, now=now, previous_visit=visits.get_previous_visit(request.session))
        context["page"] = replace(page, rows=group_rows.add_shares(page.rows, now=now, source=filters.source_table))
    query = filters.query(after=str(filters.after or ""))
    page_url = f"{request.path}?{query}" if query else request.path
    return push_url(render(request, template, context), page_url)


def _check_ids_param(value: str) -> str:
    """Validate the `ids` query parameter. Return an error message, or "" if the value is valid.

    A valid value is the concatenated hexadecimal IDs of at most one page of groups.
    """
    leftover_text, id_count = _HEX_ID.subn("", value)
    if leftover_text or id_count > max(SIZES):
        return _("must be the IDs of the groups on one page")
    return ""


def _get_requested_ids(request: HttpRequest) -> list[UUID]:
    return [UUID(text) for text in _HEX_ID.findall(request.GET.get("ids", ""))]


def _count_new_groups(request: HttpRequest) -> int:
    """Count the groups that have appeared or regressed after the time in the `since` parameter, if it is given."""
    since = parse_iso_time(request.GET.get("since", ""))
    source = get_source_filter(request).source_table
    return lookup.count_new(since, NEW_GROUPS_CAP, source) if since else 0


@require_permission(permissions.VIEW)
@require_safe
@allow_params(ids=_check_ids_param, since=check_timestamp, source=check_source_param)
@skip_unchanged(lambda request: (get_groups_state(_get_requested_ids(request)), _count_new_groups(request)))
def refresh_rows(request: HttpRequest) -> HttpResponse:
    """Answer a poll of the group list with up-to-date rows for the groups in the `ids` parameter, in that order.

    The response also says how many groups have appeared since the time in the `since` parameter. Those get no rows.
    """
    if not wants_fragment(request):
        return redirect("deadletters:group_list")
    now = timezone.now()
    groups = lookup.get_groups_with_notes(_get_requested_ids(request))
    filters = get_source_filter(request)
    previous_visit = visits.get_previous_visit(request.session)
    source = filters.source_table
    rows = group_rows.build_rows(groups, now=now, previous_visit=previous_visit, source=source)
    context = {
        "source": filters.source,
        "rows": group_rows.add_shares(rows, now=now, source=source),
        "new_count": _count_new_groups(request),
        "cap": NEW_GROUPS_CAP,
        "now": now,
    }
    return render(request, "deadletters/groups/_refreshed_rows.html", context)


@require_permission(permissions.TRIAGE)
@require_POST
def bulk_triage(request: HttpRequest) -> HttpResponse:
    """Apply one action to all the selected groups, in one transaction.

    If any group has changed since the user loaded the list, change none of them and respond with 409. The "merge"
    action only redirects to its confirmation page.
    """
    back_url = get_referring_page(request, "deadletters:group_list")
    form = BulkTriageForm(request.POST)
    if not form.is_valid():
        message = " ".join(error for errors in form.errors.values() for error in map(str, errors))
        return _reject(request, message, HTTPStatus.UNPROCESSABLE_ENTITY, back_url=back_url)
    selection = form.cleaned_data["groups"]
    if form.cleaned_data["action"] == "merge":
        query = urlencode({"ids": "".join(seen.id.hex for seen in selection)})
        return redirect(f"{reverse('deadletters:group_merge')}?{query}")

    changes = form.get_changes(request.user)
    changed_count = 0
    stale_ids: list[UUID] = []
    cancellation = Cancellation()  # Collects the queued recoveries that holding the groups cancels.
    with transaction.atomic():
        regrouping.lock_grouping()  # No fingerprint can move to another group until the transaction ends.
        # Change the newest group first. Holding a group can also hold a newer group with nearly the same error (see
        # `groups.shared_holds`), which changes the newer group's `row_version`. If the newer group came later in
        # this loop, it would be rejected as stale.
        groups = FailureGroup.objects.filter(pk__in=[seen.id for seen in selection]).order_by("-first_seen_at")
        positions = {pk: position for position, pk in enumerate(groups.values_list("pk", flat=True))}
        for seen in sorted(selection, key=lambda seen: positions.get(seen.id, 0)):
            try:
                result = services.change_group(
                    group_id=seen.id,
                    user=request.user,
                    changes=changes,
                    row_version=seen.row_version,
                    open_count=seen.open_count,
                )
            except StaleChange, FailureGroup.DoesNotExist:
                stale_ids.append(seen.id)
            else:
                if result:  # False if the action changed nothing.
                    changed_count += 1
                cancellation |= result.cancellation
        transaction.set_rollback(bool(stale_ids))
    if stale_ids:
        return _reject_stale(request, stale_ids, back_url)
    message = ngettext("%(count)s group updated.", "%(count)s groups updated.", changed_count)
    messages.success(request, message % {"count": changed_count})
    report_cancellation(request, cancellation)
    return redirect(back_url)


@require_permission(permissions.TRIAGE)
@require_http_methods(["GET", "HEAD", "POST"])
@allow_params(ids=_check_ids_param)
def merge(request: HttpRequest) -> HttpResponse:
    """Ask which of the groups in the `ids` parameter to keep. On POST, merge the other groups into that one."""
    group_ids = _get_requested_ids(request)
    groups = list(FailureGroup.objects.filter(pk__in=group_ids).order_by("-letters", "pk"))
    services.authorize_groups(request.user, permissions.TRIAGE, [group.pk for group in groups])
    form = MergeForm(request.POST if request.method == "POST" else None, groups=groups)
    is_valid = form.is_valid()
    selection = form.cleaned_data.get("groups", []) if form.is_bound else []
    try:
        if _find_stale_ids(selection):
            raise StaleChange
        if is_valid:
            target = merging.merge_groups(
                target_id=form.cleaned_data["target"],
                merged_ids=[seen.id for seen in selection],
                user=request.user,
                reason=form.cleaned_data["reason"],
                row_versions={seen.id: seen.row_version for seen in selection},
            )
            messages.success(request, _("Groups merged. Use Unmerge to separate them again."))
            return redirect(target)
    except StaleChange, FailureGroup.DoesNotExist:
        return _reject_stale(request, _find_stale_ids(selection), request.get_full_path())
    except ValidationError as error:
        form.add_service_error(error)
    mute_ends = [group.muted_until for group in groups if has_mute(group, timezone.now())]
    context = {
        "form": form,
        "groups": groups,
        "muted_until": max(filter(None, mute_ends), default=None),
        "is_held": any(group.is_held for group in groups),
    }
    return render(request, "deadletters/groups/merge.html", context, status=form.status_code)


def _find_stale_ids(selection: list[SeenGroup]) -> list[UUID]:
    """Return the IDs of the selected groups that have been changed or merged since the user saw them."""
    groups = FailureGroup.objects.filter(pk__in=[seen.id for seen in selection])
    versions = dict(groups.values_list("pk", "row_version"))
    return [seen.id for seen in selection if versions.get(seen.id) != seen.row_version]


def _reject_stale(request: HttpRequest, group_ids: list[UUID], back_url: str) -> HttpResponse:
    """Respond with 409, and show the current state of the groups that have changed."""
    now = timezone.now()
    # For the ID of a merged group, the lookup returns the group that it was merged into.
    current_ids = {group.pk for group in lookup.get_groups_by_id(group_ids).values()}
    rows = group_rows.build_rows(lookup.get_groups_with_notes(sorted(current_ids)), now=now)
    message = _("These groups changed after you loaded the page. Review them and try again.")
    return _reject(request, message, HTTPStatus.CONFLICT, back_url=back_url, rows=rows, now=now, source="")


def _reject(request: HttpRequest, message: str, status: int, **context: Any) -> HttpResponse:
    return error_response(request, "deadletters/groups/rejected.html", message, status=status, **context)
