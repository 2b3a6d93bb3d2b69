"""Template tags that keep a page from looking healthy while work is overdue, retrying or paused."""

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
    """Return the state of the periodic work, or None if the user may not view the dashboard."""
    request = context.get("request")  # The page for a server error has none, and must not use the database.
    user = getattr(request, "user", None)
    if getattr(request, "needs_second_factor", False):  # Set by the stand-alone product.
        return None
    if user and user.has_perm(permissions.VIEW):
        return _load_health(request)
    return None


@register.simple_tag(takes_context=True)
def explain_empty(context: Any, *, needs_grouping: bool = False) -> str:
    """Return why an empty list does not mean that nothing has failed, or "" if it does."""
    health = _load_health(context["request"]).value
    if needs_grouping and load_section("ungrouped letters", has_ungrouped_letters).value is not False:
        return _("Some dead letters have not been grouped yet.")
    if health is None:
        return _("This may be out of date.")
    if needs_grouping and health.get_delay(Activity.GROUPING):
        return _("Grouping is overdue, so new errors do not appear here.")
    if health.get_delay(Activity.IMPORTS):
        return _("Imports are overdue, so failures may be missing.")
    if health.behind_sources:
        return _("The dashboard is behind, so failures may be missing.")
    if load_section("retrying messages", is_any_retrying).value is not False:
        return _("Messages are retrying, and may become letters.")
    if load_section("unreachable destinations", get_unreachable_destinations).value:
        return _("A destination is unreachable, and its messages wait.")
    return ""


@register.inclusion_tag("deadletters/components/recovery_pause.html", takes_context=True)
def recovery_pause(context: Any, rows: Sequence[SourcePause]) -> dict[str, Any]:
    """Say who has paused recovery and why, and offer to resume those of its sources that the user may recover."""
    allowed = get_allowed_sources(context["request"].user, permissions.RECOVER)
    paused_sources = [row.value for row in rows]
    # An empty name (`ALL_SOURCES`) stands for every source, for which `covers` expects None.
    resumable_sources = [source for source in paused_sources if allowed.covers([source] if source else None)]
    shown_pauses = chain.from_iterable(context["health"].value.recovery_pauses)
    return {
        "pause": rows[0],
        "seen_at": max(pause.paused_at for pause in shown_pauses),
        "sources": pausing.describe(paused_sources),
        "own_values": resumable_sources,
        "csrf_token": context.get("csrf_token"),
    }


@register.inclusion_tag("deadletters/recovery/_pause_all.html", takes_context=True)
def pause_recovery_button(context: Any) -> dict[str, Any]:
    """Offer to pause the sources that the user may recover, unless this user has paused them all.

    The offer stands during another user's pause, because a deploy script can end its own at any moment.
    """
    user = context["request"].user
    allowed = get_allowed_sources(user, permissions.RECOVER)
    if not allowed or is_recovery_paused(context, allowed.names, by=user.get_username()):
        return {}
    sources = {ALL_SOURCES} if allowed.names is None else allowed.names
    return {
        "form": PauseRecoveryForm(),
        "label": _("Keep recovery paused") if is_recovery_paused(context, allowed.names) else _("Pause all recovery"),
        "sources": pausing.describe(sources),
        "csrf_token": context.get("csrf_token"),
    }


@register.simple_tag(takes_context=True)
def is_recovery_paused(context: Any, sources: Iterable[str] | None, by: str | None = None) -> bool:
    """Return True if anyone, or the user named `by`, has paused each of the sources. None stands for every source."""
    health = _load_health(context["request"]).value
    paused: set[str] = set()
    for rows in health.recovery_pauses if health else ():
        paused.update(row.value for row in rows if by in (None, row.paused_by))
    return ALL_SOURCES in paused or (sources is not None and paused.issuperset(sources))


def _load_health(request: HttpRequest) -> Section[Health]:
    def load() -> Health:
        health = Health()
        # Their queries need the section's timeout too.
        health.problems, health.behind_sources, health.recovery_pauses  # noqa: B018
        return health

    if not hasattr(request, "deadletters_health"):
        request.deadletters_health = load_section("health", load)  # type: ignore[attr-defined]
    return request.deadletters_health  # type: ignore[attr-defined,no-any-return]
