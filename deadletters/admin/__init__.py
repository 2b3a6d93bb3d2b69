"""The Django admin, which edits policies, rules and triage fields, and audits each change. Start with `base`."""

from typing import Any

from django.apps import apps
from django.contrib import admin

import queues.admin  # noqa: F401 - registers the queue models, even without admin autodiscovery
from deadletters.admin import alerts, groups, letters, policies, source_limits, subjects

__all__ = ["alerts", "groups", "letters", "policies", "register_models", "source_limits", "subjects"]


def register_models(site: admin.AdminSite, *, base: "type[admin.ModelAdmin[Any]] | None" = None) -> None:
    """Add the admin pages of `deadletters` and `queues` to an admin site.

    Args:
        site: A project's own site, or the default site.
        base: The `ModelAdmin` class of a theme, from which each page then inherits too. These pages replace any that
            the site already has for our models. Without `base`, the site's existing pages are kept.
    """
    models = [*apps.get_app_config("deadletters").get_models(), *apps.get_app_config("queues").get_models()]
    for model in models:
        if not admin.site.is_registered(model):
            continue
        model_admin = type(admin.site.get_model_admin(model))
        if base and not issubclass(model_admin, base):
            model_admin = type(model_admin.__name__, (model_admin, base), {"__module__": model_admin.__module__})
        if base and site.is_registered(model):
            site.unregister(model)
        if not site.is_registered(model):
            site.register(model, model_admin)
