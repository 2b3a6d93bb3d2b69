"""The Django admin, which edits policies, rules and triage fields, and audits each change. Start with `base`."""

from django.apps import apps
from django.contrib import admin

import queues.admin  # noqa: F401 - registers the queue models, even without admin autodiscovery
from deadletters.admin import alerts, groups, letters, policies, rights, subjects

__all__ = ["alerts", "groups", "letters", "policies", "register_models", "rights", "subjects"]


def register_models(site: admin.AdminSite) -> None:
    """Add the admin pages of `deadletters` and `queues` to a project's own admin site.

    Raises:
        AlreadyRegistered: The site already has one of the models.
    """
    for label in ("deadletters", "queues"):
        for model in apps.get_app_config(label).get_models():
            if admin.site.is_registered(model):
                site.register(model, type(admin.site.get_model_admin(model)))
