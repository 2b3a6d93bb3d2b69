"""The Django admin pages for letters, groups, recovery policies, pauses, legal holds, rules and source limits.

Every change is written to the audit log. Start with `base`, which has the base classes of all these pages.

Terms:

- *Triage fields* are the fields of a letter or group that operators edit, such as its owner.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.apps import apps
from django.contrib import admin

import queues.admin  # noqa: F401 - registers the queue models, even without admin autodiscovery
from deadletters.admin import delivery_log, groups, letters, policies, source_limits, subjects
from queues.routers import list_app_labels

__all__ = ["delivery_log", "groups", "letters", "policies", "register_models", "source_limits", "subjects"]


def register_models(site: admin.AdminSite, *, base: type[admin.ModelAdmin[Any]] | None = None) -> None:
    """Add the admin pages of our installed apps to an admin site.

    Args:
        site: A project's own site, or the default site.
        base: The `ModelAdmin` class of an admin theme. If given, it becomes a base class of each model admin, and
            models that the site already has are registered again. By default, those models are left as they are.
    """
    app_configs = [apps.get_app_config(label) for label in list_app_labels()]
    for app_config in app_configs:
        if find_spec(f"{app_config.name}.admin"):
            import_module(f"{app_config.name}.admin")  # With SimpleAdminConfig, Django does not import it.
    models = [model for app_config in app_configs for model in app_config.get_models()]
    for model in models:
        if not admin.site.is_registered(model):  # The admin classes are taken from the default site.
            continue
        model_admin = type(admin.site.get_model_admin(model))
        if base and not issubclass(model_admin, base):
            model_admin = type(model_admin.__name__, (model_admin, base), {"__module__": model_admin.__module__})
        if base and site.is_registered(model):
            site.unregister(model)
        if not site.is_registered(model):
            site.register(model, model_admin)
