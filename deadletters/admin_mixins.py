"""Link the admin pages of a host project's own models to their failures in the dashboard, and back.

A handler attributes a failure to a subject, such as `Subject("order", 42)`. `FailuresMixin` shows the failures of that
subject on the admin page of order 42. `get_admin_url` provides the opposite link, from the subject to that page.

This module is not part of `deadletters.admin`, because importing that package registers our models on the default site.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from django.contrib import admin
from django.contrib.admin.utils import quote
from django.contrib.admin.views.main import ChangeList
from django.core import checks
from django.core.exceptions import FieldDoesNotExist
from django.db import transaction
from django.db.models import Field, Model
from django.http import HttpRequest, HttpResponse
from django.template.loader import render_to_string
from django.urls import NoReverseMatch, reverse
from django.utils.translation import gettext_lazy as _

from deadletters.base.display.sections import load_section
from deadletters.base.permissions import VIEW
from deadletters.shortcuts import get_subject_url
from deadletters.subjects.queries import Unfinished, count_unfinished
from queues.masking.text import MASK, mask_subject

# The mixin has no base class at runtime, but the type checker needs to know the attributes of `ModelAdmin`.
if TYPE_CHECKING:
    _Admin = admin.ModelAdmin[Any]
else:
    _Admin = object

_model_admins: WeakKeyDictionary[FailuresMixin, None] = WeakKeyDictionary()
"""The instances of `FailuresMixin`, in the order of their registration. The dictionary serves as an ordered set."""


class FailuresMixin(_Admin):
    """A `ModelAdmin` mixin that shows how many unresolved dead letters and retrying messages each object has.

    The counts appear in the last column of the change list, and at the top of the change form. Users who may not view
    the dashboard do not see them. If the query takes longer than SECTION_TIMEOUT_SECONDS, or a later release has
    migrated the database, the page says that the counts are unknown.

    List the mixin before `ModelAdmin` in the base classes. The two attributes below must match the type and ID that
    your handlers pass to `Subject`, as in `Subject("order", order.pk)`.

    Attributes:
        subject_type: The subject type, such as "order". Defaults to the model's name in lower case.
        subject_id_field: The name of the model field that contains the subject's ID. Defaults to the primary key.
    """

    subject_type = ""
    subject_id_field = "pk"

    def __init__(self, model: type[Model], admin_site: admin.AdminSite) -> None:
        super().__init__(model, admin_site)
        self.subject_type = self.subject_type or str(self.opts.model_name)
        _model_admins[self] = None

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        errors = super().check(**kwargs)
        if _get_id_field(self) is None:
            message = f"subject_id_field is {self.subject_id_field!r}, which is not a column of {self.opts.label}."
            errors.append(checks.Error(message, obj=type(self), id="deadletters.E008"))
        if mask_subject(self.subject_type, "") == MASK:
            message = f"The subject type {self.subject_type!r} stands for a secret, so its IDs would be masked."
            hint = "Use another name in subject_type and in your handlers."
            errors.append(checks.Error(message, hint=hint, obj=type(self), id="deadletters.E009"))
        return errors

    # The next two methods add the counts after Django has built the change list or form. Overriding `get_list_display`
    # and `get_fieldsets` would be unreliable, because many admins override those without calling super().

    def get_changelist_instance(self, request: HttpRequest) -> ChangeList:
        changelist = super().get_changelist_instance(request)
        if request.user.has_perm(VIEW):
            column = _build_column(self, lambda: changelist.result_list, is_list=True)
            changelist.list_display = [*changelist.list_display, column]
        return changelist

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> HttpResponse:
        obj = context.get("original")
        form = context["adminform"]
        if obj is not None and request.user.has_perm(VIEW):
            field = _build_column(self, lambda: [obj], is_list=False)
            # Add the field to the first fieldset, because some admin themes would turn a new fieldset into its own tab.
            # If the first fieldset has CSS classes, it may be collapsed, so insert a new fieldset in that case.
            fieldsets = list(form.fieldsets)  # Each fieldset is a pair of (heading, options).
            if not fieldsets or fieldsets[0][1].get("classes"):
                fieldsets.insert(0, (None, {"fields": []}))
            heading, options = fieldsets[0]
            fieldsets[0] = (heading, {**options, "fields": [field, *options["fields"]]})
            form.fieldsets = fieldsets
            form.readonly_fields = [*form.readonly_fields, field]
        return super().render_change_form(request, context, *args, **kwargs)


def get_admin_url(request: HttpRequest, subject_type: str, subject_id: str) -> str:
    """Return the admin URL of the host project's object that a subject refers to, such as order 42.

    If the subject's ID is a unique field other than the primary key, the URL is the change list, filtered by that ID.

    The result is "" unless the model's admin uses `FailuresMixin` and the user may view that admin. The result is also
    "" if the ID looks like a secret.
    """
    if mask_subject(subject_type, subject_id) != subject_id:
        return ""
    for model_admin in list(_model_admins):
        field = _get_id_field(model_admin)
        opts = model_admin.opts
        site = model_admin.admin_site
        if model_admin.subject_type != subject_type or field is None:
            continue
        # The ID must identify an object of this model. For example, if the admin of payments uses the foreign key
        # `order` as its `subject_id_field`, the subject is an order and must not link to a payment.
        is_own_id = model_admin.subject_id_field == "pk" or (field.unique and not field.is_relation)
        if is_own_id and site.has_permission(request) and model_admin.has_view_or_change_permission(request):
            prefix = f"{site.name}:{opts.app_label}_{opts.model_name}"
            with suppress(NoReverseMatch):  # The current URLconf does not include this admin site.
                if field.primary_key:
                    return reverse(f"{prefix}_change", args=[quote(subject_id)])
                return reverse(f"{prefix}_changelist", query={field.name: subject_id})
    return ""


def _get_id_field(model_admin: FailuresMixin) -> Field[Any, Any] | None:
    """Return the model field that `subject_id_field` names, or None if that is not a column of the model's table."""
    name = model_admin.subject_id_field
    with suppress(FieldDoesNotExist):
        field = model_admin.opts.pk if name == "pk" else model_admin.opts.get_field(name)
        if isinstance(field, Field) and field.column and not field.many_to_many:
            return field
    return None


def _build_column(
    model_admin: FailuresMixin, list_objects: Callable[[], Iterable[Model]], *, is_list: bool
) -> Callable[[Model], str]:
    """Return a callable for `list_display` or `readonly_fields` that renders the failure counts of an object.

    To avoid a query per row, the callable loads the counts of all objects in `list_objects()` at once, and caches them.
    Build a new callable for each response. `is_list` is True for the change list, and False for the change form.
    """
    subject_type = model_admin.subject_type

    def get_id(obj: Model) -> str | None:
        value = obj.serializable_value(model_admin.subject_id_field)
        return None if value is None else str(value)

    @cache
    def load_counts() -> Mapping[str, Unfinished]:
        ids = [subject_id for subject_id in map(get_id, list_objects()) if subject_id is not None]
        section = load_section("failures of objects", lambda: _read_counts(subject_type, ids), check_schema=True)
        return section.value or {}

    @admin.display(description=_("Failures"))
    def failures(obj: Model) -> str:
        subject_id = get_id(obj)
        if subject_id is None:
            return model_admin.get_empty_value_display()
        if mask_subject(subject_type, subject_id) != subject_id:  # A count would reveal that letters have this secret.
            return str(_("Hidden, because the ID looks like a secret"))
        url = ""
        with suppress(NoReverseMatch):  # The current URLconf does not include the dashboard.
            url = get_subject_url(subject_type, subject_id)
        context = {"unfinished": load_counts().get(subject_id), "url": url, "is_list": is_list}
        return render_to_string("admin/deadletters/failures.html", context)

    return failures


def _read_counts(subject_type: str, subject_ids: list[str]) -> Mapping[str, Unfinished]:
    counts = count_unfinished(subject_type, subject_ids)
    # `load_section` has set a statement timeout in an atomic block. Rolling that block back restores the previous
    # timeout, which would otherwise take another query.
    transaction.set_rollback(True)
    return counts
