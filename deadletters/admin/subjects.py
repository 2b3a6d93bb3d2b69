"""The admin for subject rules. A rule extracts a subject, such as an order or a customer, from each matching letter."""

from collections.abc import Mapping
from typing import Any

from django import forms
from django.contrib import admin
from django.http import HttpRequest

from deadletters.admin import lazy
from deadletters.admin.base import AuditedAdmin
from deadletters.admin.columns import source_name
from deadletters.admin.forms import OptimisticLockForm
from deadletters.models import SubjectRule

PREVIEW_BUTTON = "_preview"
"""Name of the "Preview" submit button."""
NEEDED_BY_HOLD = (
    "A legal hold on a subject of this type needs this rule, because the subjects of some letters are masked or not"
    " known yet. Lift the hold first, or add another rule instead."
)


class SubjectRuleForm(OptimisticLockForm):
    """The form for a subject rule, which can also preview the rule on recent letters.

    If the user pressed "Preview", `is_valid()` sets `preview` and returns False. The admin then shows the form again
    instead of saving it.
    """

    source = forms.ChoiceField(required=False, help_text="Only the letters of this source.")

    preview: Mapping[str, Any] | None = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        if isinstance(field := self.fields.get("source"), forms.ChoiceField):  # A read-only page has no fields.
            field.choices = lazy.sources.get_source_choices(self.instance.source)

    def clean(self) -> None:
        super().clean()
        # The instance still has its stored values.
        is_changed = bool(self.instance.pk and set(self.changed_data) - {"row_digest"})
        if is_changed and lazy.subject_holds.relies_on_rules(self.instance.subject_type):
            self.add_error(None, forms.ValidationError(NEEDED_BY_HOLD, code="legal_hold"))

    def is_valid(self) -> bool:
        is_valid = super().is_valid()
        if is_valid and PREVIEW_BUTTON in self.data:
            self.preview = lazy.subject_fields.preview_rule(self.instance)
        return is_valid and PREVIEW_BUTTON not in self.data


@admin.register(SubjectRule)
class SubjectRuleAdmin(AuditedAdmin):
    audit_name = "subject_rule"
    has_sources = True
    form = SubjectRuleForm
    ordering = ("subject_type", "id")
    list_display = ("subject_type", "expression", source_name, "message_type")

    def get_sources(self, obj: SubjectRule) -> list[str] | None:
        return obj.sources

    def get_deleted_objects(self, objs: Any, request: HttpRequest) -> Any:
        """List the rules that a legal hold needs as protected, so that the admin refuses to delete them."""
        deleted, counts, missing_permissions, protected = super().get_deleted_objects(objs, request)
        needed = [f"{rule}. {NEEDED_BY_HOLD}" for rule in objs if lazy.subject_holds.relies_on_rules(rule.subject_type)]
        return deleted, counts, missing_permissions, [*protected, *needed]
