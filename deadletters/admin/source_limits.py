"""The admin for source limits.

A `SourceLimit` restricts the permissions of an auth group to some sources, so that a team can act only on the letters
of its own services. `deadletters.base.source_permissions` applies the limits.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from django import forms
from django.contrib import admin
from django.contrib.auth.models import Group
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse

from deadletters.admin.base import AuditedAdmin
from deadletters.admin.forms import OptimisticLockForm
from deadletters.base.labels import display_name, source_label
from deadletters.base.permissions import AUDIT_ACCOUNTS
from deadletters.common.text import truncate
from deadletters.connectors.registry import load_all_connectors
from deadletters.models import SourceCount, SourceLimit
from queues.admin.base import MAX_LINE
from queues.core.sources import BROKER, SOURCES

MAX_OTHER_SOURCES = 200
"""The maximum number of source names that the form reads from `SourceCount`, the table of letter counts.

Besides the configured sources, the form offers those that only have letters, such as a connector that was removed.
"""


class SourceLimitForm(OptimisticLockForm):
    auth_group_id = forms.TypedChoiceField(
        label="Auth group",
        coerce=int,
        choices=lambda: [("", "---------"), *Group.objects.order_by("name").values_list("pk", "name")],
        help_text="Members keep the permissions that they have directly or through other groups.",
    )
    sources = forms.MultipleChoiceField(
        required=False,
        widget=forms.CheckboxSelectMultiple(attrs={"autocomplete": "off"}),
        help_text="The group's permissions apply only to these sources, or to none. Viewing is never limited.",
    )

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        with_letters = SourceCount.objects.order_by("source_table").values_list("source_table", flat=True).distinct()
        # `BROKER` is the source of messages that were rejected on their way from a broker to the inbox. It is not a
        # choice, because a limit that includes the inbox covers `BROKER` too.
        names = {*SOURCES, *load_all_connectors(), *with_letters[:MAX_OTHER_SOURCES], *self.instance.sources} - {BROKER}
        field: Any = self.fields.get("sources")  # A read-only page has no fields.
        if field:
            field.choices = sorted(
                ((name, display_name(source_label(name))) for name in names), key=lambda choice: choice[1].lower()
            )


@admin.register(SourceLimit)
class SourceLimitAdmin(AuditedAdmin):
    """The admin for source limits.

    It is not an inline of the admin for auth groups, because a host project may have replaced that admin.
    """

    audit_name = "source_limit"
    form = SourceLimitForm
    # Deleting a limit widens the group's permissions. The delete page of a single limit warns about that, but the page
    # for bulk deletion does not, so bulk actions are disabled.
    actions = None
    ordering = ("id",)
    list_display = ("auth_group", "source_names")
    help_texts = {"auth_group": "The group of users whose permissions are limited."}

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        fields = super().get_fields(request, obj)
        if not obj:
            return fields
        # Show the group's name, read-only. Moving a limit to another group would leave the first group unlimited.
        _auth_group_id, *other_fields = fields
        return ["auth_group", *other_fields]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return ["auth_group", "auth_group_id"] if obj else []

    def history_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """Show a limit's change history, but only to users who may see the audit entries about accounts."""
        if not request.user.has_perm(AUDIT_ACCOUNTS):
            raise PermissionDenied
        return super().history_view(request, *args, **kwargs)

    def get_permissions(self, action: str) -> list[str]:
        return ["auth.change_group"]

    def apply_side_effects(self, before: SourceLimit | None, after: SourceLimit | None) -> Mapping[str, Any]:
        """Return the auth group's name, to add to the audit entry."""
        limit = after or before
        self.prepare_rows([limit])
        return {"name": str(limit)}

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        names = dict(Group.objects.filter(pk__in=[row.auth_group_id for row in rows]).values_list("pk", "name"))
        for row in rows:
            row.shown_name = display_name(names.get(row.auth_group_id, f"deleted group {row.auth_group_id}"))

    @admin.display(description="auth group")
    def auth_group(self, limit: SourceLimit) -> str:
        return str(limit)

    @admin.display(description="sources")
    def source_names(self, limit: SourceLimit) -> str:
        return truncate(", ".join(display_name(source_label(name)) for name in limit.sources), MAX_LINE) or "No sources"
