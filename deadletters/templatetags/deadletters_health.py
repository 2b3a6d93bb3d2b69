"""Template tags that warn the user when background work is overdue, messages are retrying or recovery is paused.

Without these warnings, an empty list could suggest that nothing has failed, while failures are still waiting to be
imported or grouped.

The data comes from `reports.health.Health`, which is loaded once per request. Each query runs through `load_section`,
which applies a timeout and returns a `Section` whose `value` is None if the query failed.
"""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

from django import template
from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.base import permissions
from deadletters.base.display.sections import Section, load_section
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.lifecycle.pauses import ALL_SOURCES
from deadletters.recovery import pausing
from deadletters.reports.health import Activity, Health
from deadletters.triage.groups.refingerprint import has_ungrouped_letters
from deadletters.triage.queues.queries.lanes import is_any_retrying
from deadletters.triage.queues.queries.streams import get_unreachable_destinations
from deadletters.web.recovery.forms import PauseRecoveryForm
from queues.models import SourcePause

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


@register.inclusion_tag("deadletters/components/recovery_pause.html", takes_context=True)
def recovery_pause(context: Any, rows: Sequence[SourcePause]) -> dict[str, Any]:
    """Render the notice that says who has paused recovery and why, with a Resume button if the user may resume it.

    `rows` describes a single pause, with one `SourcePause` for each paused source. The button resumes only the sources
    for which the user has the recover permission.
    """
    allowed = get_allowed_sources(context["request"].user, permissions.RECOVER)
    # In a pause of recovery, `value` is the name of the paused source.
    paused_sources = [row.value for row in rows]
    # A pause of every source is stored with an empty name (`ALL_SOURCES`), but `covers` expects None for that case.
    resumable_sources = [source for source in paused_sources if allowed.covers([source] if source else None)]
    # The rows of all the recovery pauses that the page shows, including this one.
    shown_pauses = chain.from_iterable(context["health"].value.recovery_pauses)
    return {
        "pause": rows[0],
        # The form submits this time, so that it cannot end a pause that began after the page was loaded.
        "seen_at": max(pause.paused_at for pause in shown_pauses),
        "sources": pausing.describe(paused_sources),
        "own_values": resumable_sources,
        "csrf_token": context.get("csrf_token"),
    }


@register.inclusion_tag("deadletters/recovery/_pause_all.html", takes_context=True)
def pause_recovery_button(context: Any) -> dict[str, Any]:
    """Render the button that pauses recovery for all the sources that the user may recover.

    The button is hidden if this user has already paused all those sources. If another user has paused them, this user
    can still add a pause, because the other can end at any moment.
    """
    user = context["request"].user
    allowed = get_allowed_sources(user, permissions.RECOVER)
    # `allowed.names` is None if the user may recover every source.
    if not allowed or is_recovery_paused(context, allowed.names, by=user.get_username()):
        return {}
    sources = {ALL_SOURCES} if allowed.names is None else allowed.names
    is_paused_by_others = is_recovery_paused(context, allowed.names)
    return {
        "form": PauseRecoveryForm(),
        "submit_label": _("Keep recovery paused") if is_paused_by_others else _("Pause all recovery"),
        "sources": pausing.describe(sources),
        "csrf_token": context.get("csrf_token"),
    }


@register.simple_tag(takes_context=True)
def is_recovery_paused(context: Any, sources: Iterable[str] | None, by: str | None = None) -> bool:
    """Return True if recovery is paused for all of `sources`. None stands for every source.

    If `by` is a username, only the pauses that this user has made count.
    """
    health = _load_health(context["request"]).value
    paused: set[str] = set()
    for rows in health.recovery_pauses if health else ():
        paused.update(row.value for row in rows if by in (None, row.paused_by))
    return ALL_SOURCES in paused or (sources is not None and paused.issuperset(sources))


def _load_health(request: HttpRequest) -> Section[Health]:
    """Load the `Health` report, and cache it on the request."""

    def load() -> Health:
        health = Health()
        # Evaluate these cached properties now, so that their queries run under the timeout of `load_section`.
        health.problems, health.behind_sources, health.recovery_pauses  # noqa: B018
        return health

    if not hasattr(request, "deadletters_health"):
        request.deadletters_health = load_section("health", load)  # type: ignore[attr-defined]
    return request.deadletters_health  # type: ignore[attr-defined,no-any-return]
