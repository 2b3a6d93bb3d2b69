"""Template tags that keep a page from looking healthy while periodic work is overdue."""

from typing import Any

from django import template
from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.base import permissions
from deadletters.base.display.sections import Section, load_section
from deadletters.reports.health import Activity, Health
from deadletters.triage.groups.refingerprint import has_ungrouped_letters

register = template.Library()


@register.simple_tag(takes_context=True)
def get_health(context: Any) -> Section[Health] | None:
    """Return the state of the periodic work, or None if the user may not view the dashboard."""
    request = context.get("request")  # The page for a server error has none, and must not use the database.
    user = getattr(request, "user", None)
    if getattr(request, "needs_second_factor", False):  # Set by the stand-alone product.
        return None
    return _load_health(request) if user and user.has_perm(permissions.VIEW) else None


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
    return ""


def _load_health(request: HttpRequest) -> Section[Health]:
    def load() -> Health:
        health = Health()
        health.problems, health.behind_sources  # noqa: B018 - their queries need the section's timeout too
        return health

    if not hasattr(request, "deadletters_health"):
        request.deadletters_health = load_section("health", load)  # type: ignore[attr-defined]
    return request.deadletters_health  # type: ignore[attr-defined,no-any-return]
