"""Template tags that warn the user when background work is overdue, messages are retrying or work is paused.

Without these warnings, an empty list could suggest that nothing has failed, while failures are still waiting to be
imported or grouped.

The data comes from `monitoring.health.Health`, which is loaded once per request. Each query runs through
`load_section`, which applies a timeout and returns a `Section` whose `value` is None if the query failed.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from typing import Any

from django import template
from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.base import permissions
from deadletters.base.display.sections import Section, load_section
from deadletters.base.labels import source_label
from deadletters.base.source_permissions import describe_sources, get_allowed_sources
from deadletters.groups.refingerprint import has_ungrouped_letters
from deadletters.lifecycle.pauses import ALL_SOURCES
from deadletters.live_queues.queries.lanes import is_any_retrying
from deadletters.live_queues.queries.streams import get_unreachable_destinations
from deadletters.monitoring.health import Activity, Health
from deadletters.recovery import joint_pauses
from deadletters.web.recovery.forms import JointPauseForm
from queues.models import SourcePause
from queues.models.controls import RECOVERY

register = template.Library()


@register.simple_tag(takes_context=True)
def get_health(context: Any) -> Section[Health] | None:
    """Return the health of the periodic background jobs, or None if the user may not view the dashboard."""
    # The page for a server error has no request in its context, and must not use the database.
    request = context.get("request")
    user = getattr(request, "user", None)
    # The stand-alone product sets this for a user who still has to set up two-factor authentication.
    if getattr(request, "needs_second_factor", False):
        return None
    if user and user.has_perm(permissions.VIEW):
        return _load_health(request)
    return None


@register.simple_tag(takes_context=True)
def explain_empty(context: Any, *, needs_grouping: bool = False) -> str:
    """Return a warning that explains why an empty list may be missing failures. Return "" if nothing is wrong.

    Pass `needs_grouping=True` for a list that shows letters only after a background job has assigned them to groups.
    """
    health = _load_health(context["request"]).value
    # `is not False` also gives the warning if the query failed, in which case `value` is None.
    if needs_grouping and load_section("ungrouped letters", has_ungrouped_letters).value is not False:
        return _("Some dead letters have not been grouped yet.")
    if health is None:
        return _("This list may be out of date.")
    if needs_grouping and health.get_delay(Activity.GROUPING):
        return _("Grouping is overdue, so new errors do not appear here.")
    if health.get_delay(Activity.IMPORTS):
        return _("Imports are overdue, so failures may be missing.")
    # Other services' failure reports are delayed, because the dashboard is overloaded or was down.
    if health.behind_sources:
        return _("The dashboard is behind, so failures may be missing.")
    if load_section("retrying messages", is_any_retrying).value is not False:
        return _("Messages are retrying, and may become letters.")
    if load_section("unreachable destinations", get_unreachable_destinations).value:
        return _("A destination is unreachable, and its messages wait.")
    return ""


@register.inclusion_tag("deadletters/components/pause_notice.html", takes_context=True)
def pause_notice(context: Any, rows: Sequence[SourcePause]) -> dict[str, Any]:
    """Render the notice about one joint pause, with a Resume button if the user may end any of its `rows`."""
    labels = [source_label(row.source) for row in rows if row.source != RECOVERY]
    if recovery_sources := [row.value for row in rows if row.source == RECOVERY]:
        labels.insert(0, _get_recovery_label(recovery_sources))
    return {
        "pause": rows[0],
        "labels": labels,
        "may_resume": any(joint_pauses.may_resume(context["request"].user, row) for row in rows),
        "csrf_token": context.get("csrf_token"),
    }


@register.inclusion_tag("deadletters/components/pause_button.html", takes_context=True)
def pause_button(context: Any, queues: Sequence[str]) -> dict[str, Any]:
    """Render the header's form, which offers recovery and those of the `queues` that the user may pause.

    A target is left out if this user has already paused it without an end. If another user has paused it, this user
    can still add a pause, because the other can end at any moment.
    """
    user = context["request"].user
    choices = {}
    allowed = get_allowed_sources(user, permissions.RECOVER)
    if allowed and not is_recovery_paused(context, allowed.names, by=user.get_username()):
        choices[RECOVERY] = _get_recovery_label(allowed.names or [ALL_SOURCES])
    for queue in queues:
        is_paused = any(row.until is None for row in _list_pauses(context, queue, by=user.get_username()))
        if joint_pauses.may_pause_queue(user, queue) and not is_paused:
            choices[queue] = source_label(queue)
    if not choices:
        return {}
    return {"form": JointPauseForm.offering(choices), "csrf_token": context.get("csrf_token")}


@register.simple_tag(takes_context=True)
def is_recovery_paused(context: Any, sources: Iterable[str] | None, by: str | None = None) -> bool:
    """Return True if recovery is paused for all of `sources`. None stands for every source.

    If `by` is a username, only the pauses that this user has made count.
    """
    paused = {row.value for row in _list_pauses(context, RECOVERY, by=by)}
    return ALL_SOURCES in paused or (sources is not None and paused.issuperset(sources))


def _list_pauses(context: Any, target: str, *, by: str | None) -> list[SourcePause]:
    """Return the active pauses of recovery or of one whole queue. If `by` is a username, return only that user's."""
    health = _load_health(context["request"]).value
    rows = chain.from_iterable(health.pauses if health else ())
    return [row for row in rows if row.source == target and by in (None, row.paused_by)]


def _get_recovery_label(sources: Collection[str]) -> str:
    if ALL_SOURCES in sources:
        return _("Recovery")
    return _("Recovery (%(sources)s)") % {"sources": describe_sources(sources)}


def _load_health(request: HttpRequest) -> Section[Health]:
    """Load the `Health` report, and cache it on the request."""

    def load() -> Health:
        health = Health()
        # Evaluate these cached properties now, so that their queries run under the timeout of `load_section`.
        health.problems, health.behind_sources, health.pauses, health.outdated_worker_count  # noqa: B018
        return health

    if not hasattr(request, "deadletters_health"):
        request.deadletters_health = load_section("health", load)  # type: ignore[attr-defined]
    return request.deadletters_health  # type: ignore[attr-defined,no-any-return]
