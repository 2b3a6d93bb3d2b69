"""Template tags for the Django admin.

Django imports every tag library, even in a project without the admin, so this one must load no admin class or model.
"""

from __future__ import annotations  # Django 6.0.0 evaluates the annotations of a tag.

from collections.abc import Iterable
from typing import TYPE_CHECKING

from django import template
from django.contrib import admin

if TYPE_CHECKING:
    from django.contrib.admin.models import LogEntry

register = template.Library()


@register.simple_tag(takes_context=True)
def name_log_entries(context: template.RequestContext, entries: Iterable[LogEntry]) -> list[tuple[LogEntry, str, str]]:
    """Return each entry with the name and URL of its row. A row that is gone keeps the entry's text, without a URL."""
    from queues.admin.base import ReadOnlyAdmin

    entries = list(entries)
    names: dict[tuple[int | None, str | None], str] = {}
    for content_type in {entry.content_type for entry in entries if entry.content_type}:
        model = content_type.model_class()
        if model is None or not admin.site.is_registered(model):
            continue
        model_admin = admin.site.get_model_admin(model)
        if model_admin.has_view_permission(context.request):
            keys = [entry.object_id for entry in entries if entry.content_type == content_type]
            rows = list(model_admin.get_queryset(context.request).filter(pk__in=keys))
            if isinstance(model_admin, ReadOnlyAdmin):
                model_admin.prepare_rows(rows)
            names |= {(content_type.pk, str(row.pk)): str(row) for row in rows}
    named_entries = []
    for entry in entries:
        name = names.get((entry.content_type_id, entry.object_id))
        named_entries.append((entry, name, entry.get_admin_url() or "") if name else (entry, entry.object_repr, ""))
    return named_entries
