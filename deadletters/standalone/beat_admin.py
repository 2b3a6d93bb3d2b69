"""django-celery-beat's admin with auditing. A disabled task would silently stop retries, alerts or retention."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.db import transaction
from django.db.models import Model, QuerySet
from django.http import HttpRequest
from django_celery_beat import admin as beat_admin
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask, SolarSchedule

from deadletters.audit import log
from queues.core.redaction import mask
from queues.core.text import truncate

if TYPE_CHECKING:
    _Admin = admin.ModelAdmin[Any]
else:
    _Admin = admin.ModelAdmin  # Not subscriptable at runtime.

MAX_VALUE_LENGTH = 300
AUTOMATIC_FIELDS = {"id", "date_changed", "last_run_at", "total_run_count"}


class AuditMixin(_Admin):
    """Audits every change to a task or a schedule in the same transaction."""

    @transaction.atomic
    def save_model(self, request: HttpRequest, obj: Model, form: Any, change: bool) -> None:
        with _audit_changes(request, self.model.objects.filter(pk=obj.pk)):
            super().save_model(request, obj, form, change)
        if not change:
            _record(request, "added", obj, after=_get_values(obj))

    @transaction.atomic
    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        tasks = [] if isinstance(obj, PeriodicTask) else obj.periodictask_set.all()  # Deleted with their schedule.
        for row in (*tasks, obj):
            _record(request, "deleted", row, before=_get_values(row))
        super().delete_model(request, obj)

    @transaction.atomic
    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        for obj in queryset:
            self.delete_model(request, obj)


class PeriodicTaskAdmin(AuditMixin, beat_admin.PeriodicTaskAdmin):  # type: ignore[misc]  # beat is untyped
    """The bulk actions need the change permission. django-celery-beat offers them to anyone who can view tasks."""

    @admin.action(description="Enable selected tasks", permissions=["change"])
    def enable_tasks(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        with _audit_changes(request, queryset):
            super().enable_tasks(request, queryset)

    @admin.action(description="Disable selected tasks", permissions=["change"])
    def disable_tasks(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        with _audit_changes(request, queryset):
            super().disable_tasks(request, queryset)

    @admin.action(description="Toggle selected tasks", permissions=["change"])
    def toggle_tasks(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        with _audit_changes(request, queryset):
            super().toggle_tasks(request, queryset)

    @admin.action(description="Run selected tasks", permissions=["change"])
    def run_tasks(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        for task in queryset:  # Recorded first, because a task that has been sent cannot be rolled back.
            _record(request, "run", task, after={"task": task.task})
        super().run_tasks(request, queryset)


def register() -> None:
    """Replace django-celery-beat's model admins on the default site."""
    admin.site.unregister(PeriodicTask)
    admin.site.register(PeriodicTask, PeriodicTaskAdmin)
    for model in (ClockedSchedule, CrontabSchedule, IntervalSchedule, SolarSchedule):
        original = type(admin.site.get_model_admin(model))
        admin.site.unregister(model)
        admin.site.register(model, type(original.__name__, (AuditMixin, original), {}))


@contextmanager
def _audit_changes(request: HttpRequest, queryset: QuerySet[Any]) -> Iterator[None]:
    """Lock the rows, run the block, and record the fields that it changed."""
    with transaction.atomic():
        rows = list(queryset.select_for_update(of=["self"]))
        yield
        for row in rows:
            before = _get_values(row)
            row.refresh_from_db()
            if after := {name: value for name, value in _get_values(row).items() if value != before[name]}:
                _record(request, "changed", row, before={name: before[name] for name in after}, after=after)


def _get_values(obj: Model) -> dict[str, str]:
    """Return the editable fields as text. A task's schedule appears as its description, such as "every minute"."""
    values = {field.name: getattr(obj, field.name) for field in obj._meta.concrete_fields}
    return {name: "" if value is None else str(value) for name, value in values.items() if name not in AUTOMATIC_FIELDS}


def _record(request: HttpRequest, event: str, obj: Model, **sides: dict[str, str]) -> None:
    is_task = isinstance(obj, PeriodicTask)
    label = {"name": getattr(obj, "name", None) or str(obj)}
    values: dict[str, Any] = {
        side: {name: truncate(text, MAX_VALUE_LENGTH) for name, text in mask(label | fields).items()}
        for side, fields in sides.items()
    }
    actor = log.Actor(name=request.user.get_username(), id=str(request.user.pk))
    log.record(actor=actor, action=f"{'beat_task' if is_task else 'beat_schedule'}_{event}", **values)
