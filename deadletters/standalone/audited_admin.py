"""Write audit entries for changes made on the admin pages of Django, allauth and django-celery-beat.

Users, groups and their sign-in methods are audited because they grant access. Periodic tasks and their schedules are
audited because they start automatic recovery. `register` replaces those apps' model admins with audited subclasses.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from allauth.mfa.models import Authenticator
from allauth.socialaccount.models import SocialAccount
from django import forms
from django.contrib import admin
from django.contrib.admin.utils import unquote
from django.contrib.auth import admin as auth_admin
from django.contrib.auth.forms import AdminUserCreationForm, UserChangeForm
from django.contrib.auth.models import Group, Permission, User
from django.db import transaction
from django.db.models import Case, Model, Q, QuerySet, When
from django.http import HttpRequest, HttpResponse
from django.urls import reverse
from django.utils.html import format_html
from django.utils.translation import gettext_lazy
from django_celery_beat import admin as beat_admin
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, PeriodicTask, SolarSchedule

from deadletters.audit import log
from deadletters.base.fields import remove_maxlength
from deadletters.base.permissions import LEADS
from deadletters.base.source_permissions import describe_sources
from deadletters.common.text import truncate
from deadletters.models import SourceLimit
from queues.admin.changelist import COUNT_CAP
from queues.admin.columns import format_time
from queues.admin.search import find_shown
from queues.maintenance import periodic
from queues.masking.documents import mask

if TYPE_CHECKING:
    _Admin = admin.ModelAdmin[Any]
else:
    _Admin = admin.ModelAdmin  # Not subscriptable at runtime.

MAX_VALUE_LENGTH = 300
"""The most characters of a field's value that an audit entry keeps."""
MAX_LIST_LENGTH = 20_000
"""The limit for a many-to-many field, in characters. It fits the list of every permission."""
AUTOMATIC_FIELDS = {"id", "date_changed", "date_joined", "last_login", "last_run_at", "total_run_count"}
"""Fields that are set automatically, and are therefore left out of audit entries."""
SECRET_FIELDS = {"password", "data", "extra_data"}
"""Fields that are never audited: a password hash, an authenticator's secret and an OpenID Connect account's claims."""
SCHEDULES = (CrontabSchedule, IntervalSchedule)
AUDIT_NAMES: dict[type[Model], str] = {
    User: "user",
    Group: "auth_group",
    SocialAccount: "social_account",
    Authenticator: "authenticator",
    PeriodicTask: "beat_task",
    **dict.fromkeys(SCHEDULES, "beat_schedule"),
}
"""The audited models, and the prefixes of their audit actions."""
ROLE_DESCRIPTIONS = {
    "Deadletters Viewers": gettext_lazy("view, search and export letters, with secrets masked"),
    "Deadletters Support": gettext_lazy("like Viewers, and write notes"),
    "Deadletters Operators": gettext_lazy("like Support, and assign, hold, recover, give up and pause"),
    LEADS: gettext_lazy("like Operators, and edit payloads, reveal secrets, delete and configure"),
    "Deadletters Reporters": gettext_lazy("only report failures by webhook, for a program"),
}
"""The default auth groups, in the order in which the page that adds a user offers them."""


class AuditMixin(_Admin):
    """Makes a model admin write an audit entry for each addition, change and deletion, in the same transaction."""

    def get_search_fields(self, request: HttpRequest) -> list[str]:
        return list(super().get_search_fields(request)) or ["id"]  # Django shows no search box without a field.

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], search_term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Add the rows whose cells contain the term to the results of Django's search."""
        if not search_term.strip():
            return queryset, False
        condition = Q(pk__in=find_shown(self, request, queryset[:COUNT_CAP], search_term))
        if self.search_fields:
            matches, _may_have_duplicates = super().get_search_results(request, queryset, search_term)
            condition |= Q(pk__in=matches.values("pk"))
        return queryset.filter(condition), False

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        for field in context["adminform"].form:
            remove_maxlength(field)
        return super().render_change_form(request, context, *args, **kwargs)

    def save_model(self, request: HttpRequest, obj: Model, form: Any, change: bool) -> None:
        if change:  # Keep the old values on the form, where `save_related` finds them.
            form.values_before = _get_values(self.model.objects.select_for_update().get(pk=obj.pk))
        super().save_model(request, obj, form, change)

    def save_related(self, request: HttpRequest, form: Any, formsets: Any, change: bool) -> None:
        """Save the many-to-many fields, and then write the audit entry, so that it includes groups and permissions.

        The admin calls `save_model` and this method in one transaction.
        """
        super().save_related(request, form, formsets, change)
        if change:
            _record_change(request, form.instance, form.values_before)
        else:
            _record(request, "added", form.instance, after=_get_values(form.instance))

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        """List only the selected users or groups, because Django names a membership "User_groups object (3)"."""
        deleted, counts, missing_permissions, protected = super().get_deleted_objects(objs, request)
        if self.model in (User, Group):
            deleted = [item for item in deleted if not isinstance(item, list)]
        return deleted, counts, missing_permissions, protected

    @transaction.atomic
    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        tasks = obj.periodictask_set.all() if isinstance(obj, SCHEDULES) else []  # Deleted with their schedule.
        for row in (*tasks, obj):
            _record(request, "deleted", row, before=_get_values(row))
        super().delete_model(request, obj)

    @transaction.atomic
    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        for obj in queryset:
            self.delete_model(request, obj)


class RolesField(forms.ModelMultipleChoiceField):  # type: ignore[type-arg]
    widget = forms.CheckboxSelectMultiple({"class": "roles"})

    def __init__(self, help_text: str) -> None:
        order = Case(*(When(name=name, then=position) for position, name in enumerate(ROLE_DESCRIPTIONS)))
        groups = Group.objects.order_by(order, "name")
        super().__init__(groups, label=gettext_lazy("Roles"), required=False, help_text=help_text)

    def label_from_instance(self, group: Model) -> str:
        name = str(group)
        return f"{name}: {ROLE_DESCRIPTIONS[name]}" if name in ROLE_DESCRIPTIONS else name


class AddUserForm(AdminUserCreationForm):  # type: ignore[type-arg]
    """Adds a user with auth groups. Django shows this form only to users who may also change a user's groups."""

    groups = RolesField("A user without a role can see nothing. A Lead also gets staff status, to use this admin.")


class ChangeUserForm(UserChangeForm):  # type: ignore[type-arg]
    groups = RolesField("A new Lead also gets staff status, and keeps it if you remove the role.")


class UserAdmin(AuditMixin, auth_admin.UserAdmin):  # type: ignore[type-arg]
    """Django's user admin, with auditing. Password changes are audited separately, as they skip `save_model()`."""

    form = ChangeUserForm
    add_form = AddUserForm
    add_fieldsets = (*auth_admin.UserAdmin.add_fieldsets, (None, {"classes": ("wide",), "fields": ("groups",)}))
    fieldsets = (
        (None, {"fields": ("username", "password")}),
        ("Access", {"fields": ("groups", "is_active", "is_staff", "is_superuser")}),
        ("Personal info", {"fields": ("first_name", "last_name", "email")}),
        ("Further permissions", {"classes": ("collapse",), "fields": ("user_permissions",)}),
        ("Dates", {"classes": ("collapse",), "fields": ("last_login", "date_joined")}),
    )
    list_display = ("username", "name", "email", "roles", "status")

    def get_queryset(self, request: HttpRequest) -> QuerySet[User]:
        return super().get_queryset(request).prefetch_related("groups")

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: bool) -> None:
        """Give a new Lead the staff status that legal holds and alert rules need, unless the form has removed it."""
        added_groups = set(form.cleaned_data["groups"]) - set(form.initial.get("groups", ()))
        if "is_staff" not in form.changed_data and any(group.name == LEADS for group in added_groups):
            obj.is_staff = True
        super().save_model(request, obj, form, change)

    def name(self, user: User) -> str:
        return user.get_full_name()

    def roles(self, user: User) -> str:
        names = sorted(group.name.removeprefix("Deadletters ") for group in user.groups.all())
        return ", ".join(["Superuser", *names] if user.is_superuser else names)

    def status(self, user: User) -> str:
        if not user.is_active:
            return "Deactivated"
        return "Active, staff" if user.is_staff else "Active"

    @transaction.atomic
    def user_change_password(self, request: HttpRequest, id: str, form_url: str = "") -> HttpResponse:  # noqa: A002
        user = self.get_object(request, unquote(id))
        response = super().user_change_password(request, id, form_url)
        # `user` was loaded before the view ran, so it still has the old password hash.
        if user and User.objects.filter(pk=user.pk).exclude(password=user.password).exists():
            _record(request, "password_changed", user, after={})
        return response


class GroupAdmin(AuditMixin, auth_admin.GroupAdmin):
    """Django's admin for user groups, with auditing.

    A `SourceLimit` can restrict a group's permissions to certain sources (services, connectors and queues). The
    group's page shows those sources, with a link to change them.
    """

    list_display = ("name", "role")
    readonly_fields = ("sources",)

    @admin.display(description="allows")
    def role(self, group: Group) -> str:
        return str(ROLE_DESCRIPTIONS.get(group.name, ""))

    def sources(self, group: Group) -> str:
        if group.pk is None:
            return "All. You can limit them once the group is saved."
        if limit := SourceLimit.objects.filter(auth_group_id=group.pk).first():
            url = reverse("admin:deadletters_sourcelimit_change", args=[limit.pk])
            text = describe_sources(limit.sources)
        else:
            url = reverse("admin:deadletters_sourcelimit_add", query={"auth_group_id": group.pk})
            text = "All"
        return format_html('{} <a class="changelink" href="{}">Change</a>', text, url)


class PeriodicTaskAdmin(AuditMixin, beat_admin.PeriodicTaskAdmin):  # type: ignore[misc]  # beat is untyped
    """django-celery-beat's admin for periodic tasks, with auditing.

    The bulk actions are redefined to require the change permission. The original offers them to anyone who can view
    tasks.
    """

    list_display = ("name", "status", "schedule", "last_run")
    list_filter = search_fields = ()
    date_hierarchy = None

    @admin.display(ordering="enabled")
    def status(self, task: PeriodicTask) -> str:
        return "Enabled" if task.enabled else "Disabled"

    def schedule(self, task: PeriodicTask) -> str:
        return str(task.scheduler)

    @admin.display(ordering="last_run_at", empty_value="Never")
    def last_run(self, task: PeriodicTask) -> str | None:
        return format_time(task.last_run_at) if task.last_run_at else None

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        """Omit the solar and the clocked schedule, unless the task already has one."""
        unused = [name for name in ("solar", "clocked") if not getattr(obj, name, None)]
        return [
            (heading, options | {"fields": [name for name in options["fields"] if name not in unused]})
            for heading, options in super().get_fieldsets(request, obj)
        ]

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
        for task in queryset:  # Audit before sending, because a task that has been sent cannot be rolled back.
            _record(request, "run", task, after={"task": task.task})
            # The task may belong to one of the periodic jobs in `queues.maintenance`, whose `entry` names its beat
            # task. Such a task skips a job that is not due yet, so make the job due.
            for job in periodic.get_periodic_jobs():
                if job.entry and job.entry.task == task.task:
                    periodic.make_due(job.name)
        super().run_tasks(request, queryset)


def register() -> None:
    """Replace the model admins of the audited models on the default admin site with subclasses that audit changes."""
    admin.site.unregister([ClockedSchedule, SolarSchedule])  # No job of ours runs once, or at sunrise.
    admin.site.unregister([User, Group, PeriodicTask])
    admin.site.register(Group, GroupAdmin)
    admin.site.register(User, UserAdmin)
    admin.site.register(PeriodicTask, PeriodicTaskAdmin)
    for model in (SocialAccount, Authenticator, *SCHEDULES):
        admin_class = type(admin.site.get_model_admin(model))
        admin.site.unregister(model)
        audited_subclass = type(admin_class.__name__, (AuditMixin, admin_class), {})
        admin.site.register(model, audited_subclass)


@contextmanager
def _audit_changes(request: HttpRequest, queryset: QuerySet[Any]) -> Iterator[None]:
    """Lock the rows of `queryset` during the `with` block, and then write an audit entry for each changed row."""
    with transaction.atomic():
        rows = [(row, _get_values(row)) for row in queryset.select_for_update(of=["self"])]
        yield
        for row, before in rows:
            _record_change(request, row, before)


def _record_change(request: HttpRequest, obj: Model, before: dict[str, str]) -> None:
    """Reload `obj`, and write an audit entry with the fields that differ from `before`, if there are any."""
    obj.refresh_from_db()
    after = {name: value for name, value in _get_values(obj).items() if value != before[name]}
    if after:
        _record(request, "changed", obj, before={name: before[name] for name in after}, after=after)


def _get_values(obj: Model) -> dict[str, str]:
    """Return the values of the audited fields of `obj` as text, by field name. Related rows appear as their `str()`."""
    names = [field.name for field in obj._meta.concrete_fields if field.name not in AUTOMATIC_FIELDS | SECRET_FIELDS]
    values = {name: getattr(obj, name) for name in names}
    for field in obj._meta.many_to_many:
        related_rows = getattr(obj, field.name).all()
        if field.related_model is Permission:  # The description of a permission includes its content type.
            related_rows = related_rows.select_related("content_type")
        values[field.name] = ", ".join(sorted(map(str, related_rows)))
    return {name: "" if value is None else str(value) for name, value in values.items()}


def _record(request: HttpRequest, event: str, obj: Model, **snapshots: dict[str, str]) -> None:
    """Write an audit entry about `obj`, with its field values masked and truncated.

    Args:
        request: The request of the user who made the change.
        event: What happened. For example, "deleted" for a `User` gives the audit action "user_deleted".
        obj: The row that was changed. Its name is included in the entry.
        **snapshots: `before=`, `after=` or both, each a dict of field values.
    """
    label = {"name": getattr(obj, "name", None) or str(obj)}
    limits = {field.name: MAX_LIST_LENGTH for field in obj._meta.many_to_many}
    entry: dict[str, Any] = {}
    for key, fields in snapshots.items():
        masked = mask(label | fields)
        entry[key] = {name: truncate(text, limits.get(name, MAX_VALUE_LENGTH)) for name, text in masked.items()}
    actor = log.Actor(name=request.user.get_username(), id=str(request.user.pk))
    log.record(actor=actor, action=f"{AUDIT_NAMES[type(obj)]}_{event}", **entry)
