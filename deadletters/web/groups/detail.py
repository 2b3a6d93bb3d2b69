"""The page of one failure group, and the actions on it.

`group_detail` shows the page, and `triage` and `add_note` handle its forms. `_render_page` assembles the page from the
`_get_*_context` functions. Throughout, `group` is the model instance, and `row` is a `GroupRow`: the group together
with its letter counts.

A group can have letters from several sources, which matters in two ways:

- The `source` query parameter narrows the page's letters and statistics to one source. `row.all_sources` still
  counts the letters of the whole group.
- A user's permissions can be limited to some sources. A hold or mute by such a user covers only those sources, which
  the group stores in `held_sources` or `muted_sources`. None in those fields means every source.
"""

from datetime import datetime
from http import HTTPStatus
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.http import Http404, HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import reverse
from django.utils import timezone
from django.utils.translation import gettext as _
from django.views.decorators.http import require_POST, require_safe

from deadletters.base import permissions
from deadletters.base.display.sections import load_section
from deadletters.base.exceptions import StaleChange, error_message
from deadletters.base.filters import AuditFilter, LetterFilter
from deadletters.base.source_permissions import explain_selection_refusal, get_allowed_sources, has_permission
from deadletters.base.urls import build_public_url
from deadletters.groups import links
from deadletters.groups.queries import counts, coverage, group_rows, lookup, rates, recent, trends
from deadletters.groups.queries.mutes import has_mute
from deadletters.groups.queries.next_steps import list_next_steps
from deadletters.groups.queries.unfinished import is_overdue
from deadletters.groups.services import ends_own_decision, list_released_sources
from deadletters.letters.descriptions import described
from deadletters.letters.queries import timeline
from deadletters.letters.queries.detail import get_notes
from deadletters.letters.queries.rows import with_subjects
from deadletters.models import FailureGroup, RecoveryStatus
from deadletters.notes import services as note_services
from deadletters.notes.services import select_group_letters
from deadletters.recovery.queries.runs import list_group_runs, list_waiting_runs
from deadletters.recovery.queries.untried import find_untried
from deadletters.web.common.changes import get_groups_state
from deadletters.web.common.decorators import require_permission
from deadletters.web.common.errors import invalid_request
from deadletters.web.common.http import report_cancellation, wants_fragment
from deadletters.web.common.notes import confirm_note_saved
from deadletters.web.common.params import allow_params, one_of
from deadletters.web.common.polling import skip_unchanged
from deadletters.web.common.sources import add_source, check_source_param, get_source_filter
from deadletters.web.common.users import get_owner_warning
from deadletters.web.groups.forms import ACTION_FORMS, EFFECTS, GroupActionForm

MAX_LETTERS = 5
MAX_RUNS = 5


@require_permission(permissions.VIEW)
@require_safe
@allow_params(trend=one_of(span.name for span in trends.SPANS), source=check_source_param)
@skip_unchanged(lambda _request, group_id: get_groups_state([group_id]))
def group_detail(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Show a group. If the group has been merged into another, redirect to that one."""
    group = _get_group_or_404(group_id)
    if group.pk != group_id:
        return _redirect_to_group(request, group)
    if request.headers.get("HX-Trigger") == "trend":
        return _render_chart(request, group)
    return _render_page(request, group)


def _render_chart(request: HttpRequest, group: FailureGroup) -> HttpResponse:
    """Render only the chart, which the page requests once it has loaded."""
    source_filter = get_source_filter(request)
    now, source = timezone.now(), source_filter.source_table
    context = {
        "group": group,
        "trend": trends.get_group_trend(group, "", now=now, source=source),
        "filters": LetterFilter(group=str(group.pk), source=source_filter.source),
        "source": source_filter.source,
    }
    return render(request, "deadletters/groups/_trend.html", context)


@require_permission(permissions.VIEW)
@require_safe
@allow_params()
def by_fingerprint(_request: HttpRequest, fingerprint: str) -> HttpResponse:
    """Redirect to the group of the errors that have this fingerprint."""
    if "\x00" in fingerprint:  # PostgreSQL rejects text that contains a NUL character.
        raise Http404
    group = lookup.get_by_fingerprint(fingerprint.lower())
    if group is None:
        raise Http404
    return redirect(group)


@require_permission(permissions.TRIAGE)
@require_POST
@allow_params(source=check_source_param)
def triage(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Apply an action, such as Hold or Resolve, to a group. The POST field `action` names one of `ACTION_FORMS`.

    If the input is invalid (422) or the group has changed (409), show the group's page again with the form open.
    """
    group = _get_group_or_404(group_id)
    form_class = ACTION_FORMS.get(request.POST.get("action", ""))
    if form_class is None:
        return invalid_request(request, _("Unknown action. Reload the page and try again."))
    form = form_class(request.POST, group=group, user=request.user)
    is_valid = form.is_valid()
    # There is a conflict if the group has been merged into another (so the IDs differ), or if its `row_version` has
    # changed. A submission without a `row_version` is only invalid.
    if group.pk != group_id or form.cleaned_data.get("row_version") not in (None, group.row_version):
        form.reject_as_stale(group)
    elif is_valid:
        try:
            is_changed = form.save()
        except StaleChange, ObjectDoesNotExist:
            group = _get_group_or_404(group_id)
            form.reject_as_stale(group)
        except ValidationError as error:
            form.add_service_error(error)
        else:
            _report_result(request, form, is_changed=is_changed)
            return _redirect_to_group(request, group)
    return _render_page(request, group, form, status=form.status_code)


def _report_result(request: HttpRequest, form: GroupActionForm, *, is_changed: bool) -> None:
    if is_changed:
        messages.success(request, form.success_message)
        report_cancellation(request, form.cancellation)
        if warning := get_owner_warning(form.cleaned_data.get("owner")):
            messages.warning(request, warning)
    else:
        messages.info(request, _("Nothing was changed."))


@require_permission(permissions.ADD_NOTE)
@require_POST
@allow_params(source=check_source_param)
def add_note(request: HttpRequest, group_id: UUID) -> HttpResponse:
    """Add a note to a group. If the note is rejected, respond with 422 and show its text with the error."""
    group = _get_group_or_404(group_id)
    text = request.POST.get("text", "")
    errors: dict[str, Any] = {}
    try:
        note_services.add_note(group_id=group.pk, text=text, user=request.user)
    except FailureGroup.DoesNotExist:
        errors = {"note_error": _("The group has just been merged. Submit the note again."), "note_text": text}
    except ValidationError as error:
        errors = {"note_error": error_message(error), "note_text": text}
    status = HTTPStatus.UNPROCESSABLE_ENTITY if errors else HTTPStatus.OK
    if wants_fragment(request):
        context = _get_notes_context(request, group) | errors
        response = render(request, "deadletters/components/notes.html", context, status=status)
        return response if errors else confirm_note_saved(response)
    if errors:
        return _render_page(request, group, status=status, **errors)
    messages.success(request, _("Note added."))
    return _redirect_to_group(request, group)


def _redirect_to_group(request: HttpRequest, group: FailureGroup) -> HttpResponse:
    """Redirect to the group's page, keeping the request's `source` parameter."""
    return redirect(add_source(group.get_absolute_url(), get_source_filter(request)))


def _get_group_or_404(group_id: UUID) -> FailureGroup:
    """Return the group with this ID, or the group that it has been merged into."""
    try:
        return lookup.get_group(group_id)
    except FailureGroup.DoesNotExist as error:
        raise Http404 from error


def _get_header_context(
    request: HttpRequest, group: FailureGroup, rejected_form: GroupActionForm | None = None
) -> dict[str, Any]:
    """Return the template context for the group's state, its recent activity and its action forms.

    `rejected_form` is a submitted form to show again with its errors.
    """
    now = timezone.now()
    source_filter = get_source_filter(request)
    (row,) = group_rows.build_rows([group], now=now, source=source_filter.source_table)
    is_muted = has_mute(group, now)  # True even if the mute covers only some sources.
    forms = _build_action_forms(request, group, row, rejected_form, is_muted=is_muted)
    if "release" in forms and not _may_release(request, group):
        del forms["release"]
    # If the hold or mute covers only some sources, the page names those sources. Each entry is (label, sources).
    limited_decisions: list[tuple[str, list[str]]] = []
    if group.is_held and group.held_sources:
        limited_decisions.append((_("Held only for"), group.held_sources))
    if is_muted and group.muted_sources:
        limited_decisions.append((_("Muted only for"), group.muted_sources))
    filters = LetterFilter(group=str(group.pk), source=source_filter.source)
    return {
        **_get_activity_context(request, row, filters, now),
        "group": described(group),  # With an up-to-date title and sample message.
        "row": row,
        # The other groups whose holds also apply to this group.
        "holders": lookup.get_groups_by_id(group.held_with).values(),
        "is_muted": is_muted,
        "forms": forms,
        "filters": filters,
        "source": source_filter.source,
        "action": add_source(reverse("deadletters:group_triage", args=[group.pk]), source_filter),
        "now": now,
        "effects": EFFECTS,
        # The sources whose recovery policies the user may change, and those for which the user may add a policy.
        "changeable_sources": get_allowed_sources(request.user, permissions.CHANGE_POLICY, permissions.RECOVER),
        "addable_sources": get_allowed_sources(request.user, permissions.ADD_POLICY, permissions.RECOVER),
        "limited_decisions": limited_decisions,
    }


def _may_release(request: HttpRequest, group: FailureGroup) -> bool:
    """Return True if the user may release the group's hold.

    After a release, the recovery policies may send the letters that were held. The user therefore needs the recover
    permission for the sources of all those letters.
    """
    allowed = get_allowed_sources(request.user, permissions.RECOVER)
    return allowed.is_all or (bool(allowed) and allowed.covers(list_released_sources(group)))


def _build_action_forms(
    request: HttpRequest,
    group: FailureGroup,
    row: group_rows.GroupRow,
    rejected_form: GroupActionForm | None,
    *,
    is_muted: bool,
) -> dict[str, GroupActionForm]:
    """Return the action forms to offer to the user, by action name.

    Most actions need the triage permission for all the group's sources. A user who has it for only some sources can
    still unmute or release the group, if the mute or hold is limited to those sources.
    """
    allowed = get_allowed_sources(request.user, permissions.TRIAGE)
    if not allowed.covers(row.all_sources.sources):
        if not allowed:
            return {}
        # `ends_own_decision` is True if there is a mute or hold to end, and the user may triage all of its sources.
        undo_forms = (ACTION_FORMS[name](group=group, user=request.user) for name in ("unmute", "release"))
        return {form.name: form for form in undo_forms if ends_own_decision(request.user, group, form.get_changes())}

    names = _list_actions(group, row, is_muted=is_muted)
    forms = {name: ACTION_FORMS[name](group=group, user=request.user) for name in names}
    if "resolve" in forms:  # `ResolveForm` submits this count to detect letters that arrive after the page has loaded.
        forms["resolve"].initial["open_count"] = row.open_in_all_sources
    if rejected_form:
        forms[rejected_form.name] = rejected_form
    return forms


def _list_actions(group: FailureGroup, row: group_rows.GroupRow, *, is_muted: bool) -> list[str]:
    """Return the names of the actions that apply to a group in its current state."""
    names = ["assign", "links", "unmerge", "reopen" if group.is_closed else "resolve"]
    for is_active, covered_sources, action, undo_action in (
        (is_muted, group.muted_sources, "mute", "unmute"),
        (group.is_held, group.held_sources, "hold", "release"),
    ):
        if not is_active:
            names.append(action)
            continue
        names.append(undo_action)
        # `covered_sources` is None if the mute or hold applies to every source.
        has_uncovered_sources = covered_sources is not None and bool(row.all_sources.by_source.keys() - covered_sources)
        if has_uncovered_sources:
            names.append(action)  # Repeating the action extends the mute or hold to the other sources.
    return names


def _get_activity_context(
    request: HttpRequest, row: group_rows.GroupRow, filters: LetterFilter, now: datetime
) -> dict[str, Any]:
    """Return the template context for the group's chart, rates and newest letters, and for the letters' next steps."""
    # The first response leaves the chart to `_render_chart`, unless the URL selects its span.
    trend = None
    if wants_fragment(request) or request.GET.get("trend"):
        trend = trends.get_group_trend(row.group, request.GET.get("trend", ""), now=now, source=row.source)
    span = trend.span if trend else trends.get_group_span(row.group, now=now, source=row.source)
    # The rates cover the chart's time span, but at least the last day. Workers count their calls by the hour, which is
    # too coarse for a shorter span.
    rates_start = min(span.axis(now).start, trends.LAST_DAY.axis(now).start)
    newest = recent.get_recent_letters(filters)
    # The page says what happens next to the group's unfinished letters. Letters that wait for the same reason, such as
    # a hold, form one *step*. A step is divided into *waits*, one for each combination of source and message type.
    steps = load_section("next_steps", lambda: list_next_steps(row.group.pk, source=row.source, now=now))
    waits = [wait for step in steps.value or () for wait in step.waits]
    # `coverage` says which policies recover the group's message types, judging by a sample of letters. The newest
    # letters may not include every type, so the sample also has one letter from each wait.
    letter_ids = [*(letter.pk for letter in newest.letters), *(wait.letter_id for wait in waits)]
    has_automatic_step = any(wait.is_automatic for wait in waits)
    return {
        "newest": newest,
        "rates": rates.get_rates(row, newest.letters, rates_start, now),
        "trend": trend,
        "span": span,
        "steps": steps,
        "has_automatic_step": has_automatic_step,
        "needs_attention": any(wait.needs_attention for wait in waits),
        # Warn if automatic recovery is taking so long that the group needs attention, unless the group is muted.
        "is_overdue": has_automatic_step and not row.is_muted and is_overdue(row.group.pk, source=row.source, now=now),
        "coverage": coverage.get_coverage(letter_ids),
        "untried": find_untried(row.group.pk, row.source) if waits else None,
        "waiting_runs": list_waiting_runs(row.group.pk, row.source, now),
    }


def _get_notes_context(request: HttpRequest, group: FailureGroup) -> dict[str, Any]:
    purgeable = get_allowed_sources(request.user, permissions.PURGE)
    can_purge_notes = purgeable.is_all
    if purgeable.names:  # The counts give the group's sources without reading its letters.
        can_purge_notes = purgeable.covers(counts.count_by_group([group.pk])[group.pk].sources or None)
    return {
        "notes": get_notes(group=group),
        "note_url": add_source(reverse("deadletters:group_add_note", args=[group.pk]), get_source_filter(request)),
        "note_key": group.pk,  # The key under which the browser saves a draft of the note.
        # Show the note form unless the user's source limits exclude every letter of the group.
        "can_add_note": has_permission(request.user, permissions.ADD_NOTE)
        and not explain_selection_refusal(request.user, permissions.ADD_NOTE, select_group_letters(group.pk)),
        "can_purge_notes": can_purge_notes,
        "now": timezone.now(),
    }


def _render_page(
    request: HttpRequest,
    group: FailureGroup,
    rejected_form: GroupActionForm | None = None,
    *,
    status: int = HTTPStatus.OK,
    **extra_context: Any,
) -> HttpResponse:
    """Render the group's page. `rejected_form` is a submitted form to show again with its errors."""
    header = _get_header_context(request, group, rejected_form)
    source = header["filters"].source_table
    newest = header["newest"]
    sample_id = group.sample_letter_id
    if source:  # The group's own sample letter may come from another source.
        sample_id = next((letter.pk for letter in newest.letters), None)
    sample = lookup.get_sample_letter(sample_id)
    group_url = build_public_url(group.get_absolute_url(), request)
    all_ids = lookup.list_ids(group)  # Includes the IDs of the groups that were merged into this one.
    context = {
        **header,
        **_get_notes_context(request, group),
        "poll_url": f"{group.get_absolute_url()}?{request.GET.urlencode()}",
        "sample_letter": sample,
        "issue_url": sample and links.get_issue_url(group, sample, group_url),
        # Links to the code changes that may have introduced the error.
        "comparisons": links.list_comparisons(header["row"]),
        "fingerprints": lookup.get_fingerprints(group),
        "letter_rows": with_subjects(newest.letters[:MAX_LETTERS]),
        "open_status": RecoveryStatus.PENDING,
        "runs": list_group_runs(group.pk, all_ids)[:MAX_RUNS],
        "timeline": timeline.for_group(all_ids),
        "audit_query": AuditFilter(group=str(group.pk)).query(),
        **extra_context,
    }
    return render(request, "deadletters/groups/detail.html", context, status=status)
