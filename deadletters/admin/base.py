"""The base classes of the model admins, which apply the dashboard's permissions and audit every change.

- `ReadOnlyAdmin` shows rows, and has the permission checks that the other two classes use.
- `TriageAdmin` edits letters and groups. It saves through the dashboard's services, which write the audit entries.
- `AuditedAdmin` edits configuration, such as alert rules. It saves the row and writes the audit entry itself.

A user's permissions can be limited to some sources (see `deadletters.base.source_permissions`). Such a user can change
a row only with permission for every source that the row affects.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from copy import deepcopy
from functools import wraps
from typing import Any

from django.contrib import messages
from django.contrib.admin import AdminSite
from django.contrib.admin.models import ADDITION, CHANGE, DELETION, LogEntry
from django.contrib.auth import get_permission_codename
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import PermissionDenied, ValidationError
from django.db import transaction
from django.db.models import Model, Q, QuerySet
from django.forms import ModelForm
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import NoReverseMatch, URLPattern
from django.utils.text import capfirst
from django.views.decorators.csrf import csrf_exempt, csrf_protect

from deadletters.admin import lazy
from deadletters.admin.forms import OptimisticLockForm, serialize_row
from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, UnreadableBody
from deadletters.base.fields import remove_maxlength
from deadletters.base.requests import FORM_TYPES, check_body
from deadletters.base.source_permissions import explain_refusal, get_allowed_sources, has_permission, preload_limits
from queues.admin import base as queues_admin
from queues.admin.changelist import COUNT_CAP
from queues.masking.text import mask_text


def _guard(view: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap an admin view so that it rejects unreadable POST bodies, and audits denied requests.

    The wrapper takes over two jobs from Django:

    - It starts the transaction of a POST, so that it can audit a denial after the rollback. With ATOMIC_REQUESTS, that
      audit entry would be rolled back too.
    - It checks the CSRF token, because CsrfViewMiddleware would consume a multipart body before `check_body()` ran.
    """
    protected_view = csrf_protect(view)

    @csrf_exempt
    @transaction.non_atomic_requests
    @wraps(view)
    def wrapper(request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        try:
            if request.method == "POST":
                check_body(request, FORM_TYPES)
            atomic_if_post = transaction.atomic() if request.method == "POST" else nullcontext()
            with log.attribute_to(request), atomic_if_post:
                return protected_view(request, *args, **kwargs)
        except UnreadableBody as error:
            return HttpResponse(str(error), status=error.status, content_type="text/plain; charset=utf-8")
        except PermissionDenied:
            log.record_denied(request)
            raise

    return wrapper


def _can_read_limits(request: HttpRequest) -> bool:
    """Return False if an upgrade has changed the table of source limits.

    The host project's own admin pages list our models with their permissions, and must not fail because of that.
    """
    if not hasattr(request, "deadletters_can_read_limits"):
        request.deadletters_can_read_limits = preload_limits(request.user)  # type: ignore[attr-defined]
    return request.deadletters_can_read_limits  # type: ignore[attr-defined,no-any-return]


MAX_OWNERS = 5_000
"""How many different owners a search compares with its term in another case."""


def match_names(names: Iterable[str | None], term: str) -> list[str]:
    """Return the names that equal a search term in any case, except those that pages mask."""
    return [name for name in names if name and name.casefold() == term.casefold() and mask_text(name) == name]


class ReadOnlyAdmin(queues_admin.ReadOnlyAdmin):
    """A read-only admin. Viewing needs the dashboard's view permission, instead of Django's permission for the model.

    Attributes:
        has_sources: True if `get_sources()` can tell which sources a row affects. If False, every row counts as
            affecting all sources. In an editable subclass, a change then needs permission for all sources.
    """

    labels: Mapping[str, Any] = {"message_type": "Task"}
    help_texts: Mapping[str, Any] = {}
    has_sources = False

    def get_urls(self) -> list[URLPattern]:
        return [URLPattern(url.pattern, _guard(url.callback), url.default_args, url.name) for url in super().get_urls()]

    def has_view_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return request.user.has_perm(permissions.VIEW)

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        """Return the form class, with this admin's `labels` and `help_texts` applied to all its fields.

        Django's own `labels` and `help_texts` options would skip the fields that the form class declares itself.
        """
        form_class = super().get_form(request, obj, change, **kwargs)
        form_class.base_fields = deepcopy(form_class.base_fields)  # Declared fields are shared between requests.
        labels, help_texts = self.get_labels(), self.get_help_texts()
        for name, field in form_class.base_fields.items():
            field.label = labels.get(name, field.label)
            field.help_text = help_texts.get(name, field.help_text)
        return form_class

    def get_sources(self, obj: Any) -> Sequence[str] | None:
        """Return the sources that a change to a row affects, or None for every source."""
        return None

    def get_permissions(self, action: str) -> Sequence[str]:
        """Return the permissions that are needed to "add", "change" or "delete" a row."""
        return ()

    def is_allowed(self, request: HttpRequest, needed: Sequence[str], obj: Any) -> bool:
        """Return True if the user has the `needed` permissions for every source that the row `obj` affects.

        If `obj` is None, having the permissions for at least one source is enough. The view permission is always
        required too, because a change form shows the row's data.
        """
        if not all(has_permission(request.user, name) for name in needed) or not _can_read_limits(request):
            return False
        allowed = get_allowed_sources(request.user, permissions.VIEW, *needed)
        if allowed.is_all:
            return True
        if not allowed or not self.has_sources:
            return False
        return obj is None or allowed.covers(self.get_sources(obj))

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        """Render a row's page, with a warning if it is read-only because the user is limited to other sources."""
        for field in context["adminform"].form:
            remove_maxlength(field)
        obj = kwargs.get("obj")
        if obj and not self.has_change_permission(request, obj):
            granted = [name for name in self.get_permissions("change") if request.user.has_perm(name)]
            for permission in granted:
                if refusal := explain_refusal(request.user, permission, self.get_sources(obj)):
                    self.message_user(request, refusal, messages.WARNING)
                    break
        return super().render_change_form(request, context, *args, **kwargs)

    def log_addition(self, request: HttpRequest, obj: Any, message: Any) -> Any:
        return self._log_history(request, obj, ADDITION, message)

    def log_change(self, request: HttpRequest, obj: Any, message: Any) -> Any:
        return self._log_history(request, obj, CHANGE, message)

    def log_deletions(self, request: HttpRequest, queryset: Any) -> Any:
        return [self._log_history(request, obj, DELETION, []) for obj in queryset]

    def _log_history(self, request: HttpRequest, obj: Model, flag: int, message: Any) -> LogEntry:
        """Add an entry to the admin's own history (`LogEntry`), without the row's name.

        Django would store `str(obj)`, which can contain personal data such as a customer's ID.
        """
        number = f" {obj.pk}" if isinstance(obj.pk, int) else ""
        return LogEntry.objects.create(
            user_id=str(request.user.pk),
            content_type=ContentType.objects.get_for_model(obj, for_concrete_model=False),
            object_id=str(obj.pk),
            object_repr=f"{capfirst(self.opts.verbose_name)}{number}",
            action_flag=flag,
            change_message=json.dumps(message) if isinstance(message, list) else message,
        )

    def get_view_on_site_url(self, obj: Any = None) -> str | None:
        """Return the URL of the row's page on the dashboard, or None if there is no such page.

        Django's default URL leads to a redirect view, which would load the whole row, including its payload.
        """
        try:
            return obj.get_absolute_url() if hasattr(obj, "get_absolute_url") else None
        except NoReverseMatch:  # The host project does not include the dashboard's URLs.
            return None


class TriageAdmin(ReadOnlyAdmin):
    """An admin that edits the triage fields of a letter or group, such as its owner.

    It saves through the same service as the dashboard. That service validates and audits the change.

    Attributes:
        triage_fields: The editable columns. Each must be declared on `form`, a subclass of `TriageAdminForm`.
        readonly_fieldsets: The other sections of the page, as `{heading: fields}`.
        collapsed_fieldsets: The headings of the sections that are rarely read.
    """

    has_sources = True
    searched_rows = 0  # The dashboard's search index has the shown text.
    save_on_top = True  # The editable fields come first, and several screens of read-only fields follow them.
    triage_fields: Sequence[str] = ()
    readonly_fieldsets: Mapping[str, Sequence[Any]] = {}
    collapsed_fieldsets: Sequence[str] = ()

    def __init__(self, model: type[Model], admin_site: AdminSite) -> None:
        super().__init__(model, admin_site)
        self.readonly_fieldsets = {
            heading: self.build_columns(fields) for heading, fields in self.readonly_fieldsets.items()
        }

    def call_service(self, obj: Any, **kwargs: Any) -> lazy.letter_services.ChangeSet:
        """Call the model's triage service. `kwargs` are `user`, `changes`, `reason` and `row_version`."""
        raise NotImplementedError

    def get_permissions(self, action: str) -> Sequence[str]:
        return (permissions.TRIAGE,)

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return self.is_allowed(request, self.get_permissions("change"), obj)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        triage_fields = list(self.triage_fields)
        if self.has_change_permission(request, obj):
            triage_fields += ["reason", "row_version"]
        sections = {"Triage": triage_fields, **self.readonly_fieldsets}
        return [
            (heading, {"fields": fields, "classes": ["collapse"] if heading in self.collapsed_fieldsets else []})
            for heading, fields in sections.items()
        ]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [field for fields in self.readonly_fieldsets.values() for field in fields]

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        # Leave the triage fields out of Meta.fields, so that the service validates them instead of the model. The
        # service's errors are clearer. The fields stay on the form, because the form class declares them.
        kwargs["fields"] = ["row_version"]
        form_class: Any = super().get_form(request, obj, change, **kwargs)  # A new class on every call.
        form_class.service_error = getattr(request, "triage_error", None)  # Set by `changeform_view()`.
        return form_class

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: Any) -> None:
        comment = form.cleaned_data["reason"]
        changes = self.call_service(
            obj,
            user=request.user,
            changes={name: form.cleaned_data[name] for name in form.changed_data if name in self.triage_fields},
            reason=comment,
            row_version=form.cleaned_data["row_version"],
        )
        if comment and not changes:  # No audit entry has the comment.
            lazy.note_services.add_note(text=comment, user=request.user, **{self.opts.pk.name: obj.pk})
            self.message_user(request, "Note added.", messages.INFO)
        if cancellation := changes.cancellation:  # The change cancelled recoveries in progress, or tried to.
            level = messages.WARNING if cancellation.too_late else messages.INFO
            self.message_user(request, cancellation.describe(), level)
        if changes.released:  # Queued messages that the letter was blocking will now run.
            self.message_user(request, changes.released.describe(), messages.WARNING)

    def changeform_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        try:
            return super().changeform_view(request, *args, **kwargs)
        except ValidationError as error:
            # The service rejected the change in save_model(), and the admin rolled back its transaction. The admin has
            # no hook for showing such an error, so process the request again. This time the form reports the error
            # (see `get_form()`), and is shown with the user's input.
            request.triage_error = error  # type: ignore[attr-defined]
            return super().changeform_view(request, *args, **kwargs)
        except StaleChange, self.model.DoesNotExist:
            message = "This record has changed since you opened it. Nothing was saved. Review the current values."
            self.message_user(request, message, messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())


class AuditedAdmin(ReadOnlyAdmin):
    """An admin that requires the usual model permissions, and audits each change in the same transaction.

    Attributes:
        audit_name: Prefix of the audit action, such as "policy" in "policy_changed".
        required_permissions: Needed for any change, in addition to the model permission.
        automatic_fields: Columns that users never enter, such as the author and creation time.
        immutable_fields: Columns that users can enter only when adding a row.
    """

    form: type[ModelForm[Any]] = OptimisticLockForm
    search_fields = ("id",)  # Django shows no search box without a field.
    searched_rows = COUNT_CAP
    audit_name = ""
    required_permissions: Sequence[str] = ()
    automatic_fields: Sequence[str] = ()
    immutable_fields: Sequence[str] = ()

    def get_search_filter(self, term: str) -> Q:
        return Q(pk__in=[])  # The lists show no IDs.

    def response_add(self, request: HttpRequest, obj: Any, post_url_continue: str | None = None) -> HttpResponse:
        self.prepare_rows([obj])
        return super().response_add(request, obj, post_url_continue)

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        self.prepare_rows(list(objs))  # A queryset keeps the instances that it has loaded.
        return super().get_deleted_objects(objs, request)

    def get_audit_targets(self, obj: Any) -> Mapping[str, Any]:
        """Return the IDs to link the audit entry to, as keyword arguments for `audit.log.record()`."""
        return {}

    def apply_side_effects(self, before: Any, after: Any) -> Mapping[str, Any]:
        """Do any extra work that a change needs, and return extra values for its audit entry.

        Subclasses override this hook, which runs in the transaction of the change. `before` and `after` are the old and
        new versions of the row. `before` is None for a new row, and `after` is None for a deleted row.
        """
        return {}

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        fields = [field.name for field in self.opts.concrete_fields if field.editable and not field.primary_key]
        if obj is None:
            return [name for name in fields if name not in self.automatic_fields]
        # `row_digest` is the hidden field with which `OptimisticLockForm` detects a concurrent change.
        return [*fields, "row_digest"] if self.has_change_permission(request, obj) else fields

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return [] if obj is None else [*self.automatic_fields, *self.immutable_fields]

    def get_permissions(self, action: str) -> Sequence[str]:
        return [*self.required_permissions, f"{self.opts.app_label}.{get_permission_codename(action, self.opts)}"]

    def has_add_permission(self, request: HttpRequest) -> bool:
        return self.is_allowed(request, self.get_permissions("add"), None)

    def has_change_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return self.is_allowed(request, self.get_permissions("change"), obj)

    def has_delete_permission(self, request: HttpRequest, obj: Model | None = None) -> bool:
        return self.is_allowed(request, self.get_permissions("delete"), obj)

    def save_form(self, request: HttpRequest, form: Any, change: bool) -> Any:
        """Return the unsaved row, after checking that the user has permission for the sources that it now affects.

        Django's own permission check saw only the old values, and the form may have moved the row to another source.
        """
        obj = super().save_form(request, form, change)
        for permission in self.get_permissions("change" if change else "add"):
            log.authorize(request.user, permission, sources=self.get_sources(obj))
        return obj

    @transaction.atomic
    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: Any) -> None:
        previous = self.model.objects.select_for_update().get(pk=obj.pk) if change else None
        obj.save()
        obj.refresh_from_db()  # Load database defaults.
        before = serialize_row(previous) if previous else None
        after = serialize_row(obj)
        if before != after:
            after |= self.apply_side_effects(previous, obj)
            self._record(request, "changed" if change else "added", obj, before=before, after=after)

    @transaction.atomic
    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        side_effects = self.apply_side_effects(obj, None)
        self._record(request, "deleted", obj, before=serialize_row(obj), after=side_effects or None)
        obj.delete()

    @transaction.atomic
    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        for obj in queryset.select_for_update(of=["self"]):
            self.delete_model(request, obj)

    def _record(self, request: HttpRequest, event: str, obj: Any, **values: Any) -> None:
        actor = log.Actor(name=request.user.get_username(), id=str(request.user.pk))
        log.record(actor=actor, action=f"{self.audit_name}_{event}", **values, **self.get_audit_targets(obj))
