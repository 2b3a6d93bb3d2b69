"""The admins for three kinds of configuration.

- A recovery policy decides which letters are recovered automatically.
- A pause makes the messages of a built-in queue wait. It covers the whole queue, or one message type, perspective or
  destination.
- A legal hold keeps letters from being deleted.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from uuid import UUID

from django import forms
from django.contrib import admin, messages
from django.contrib.admin.utils import unquote
from django.contrib.admin.widgets import AdminTextInputWidget
from django.core.exceptions import ValidationError
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils import timezone

from deadletters.admin import lazy
from deadletters.admin.base import AuditedAdmin
from deadletters.admin.columns import MAX_RELATED_ROWS, comment, name_letters, name_subject, source_name
from deadletters.admin.forms import OptimisticLockForm
from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, add_service_error
from deadletters.base.fields import clean_reason
from deadletters.base.labels import display_name, get_label, letter_count, source_label
from deadletters.common.text import truncate
from deadletters.groups.queries.counts import count_by_group
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import DeadLetter, FailureGroup, GroupAlias, LegalHold, RecoveryPolicy
from deadletters.models.recovery import DeployRetry
from deadletters.recovery.queries.build_retries import get_deploy_retries
from deadletters.subjects.queries import select_links
from queues.admin.base import MAX_LINE
from queues.admin.columns import format_error, format_name
from queues.core.error_lines import without_module
from queues.masking.text import mask_subject
from queues.models import Source, SourcePause

DEPLOY_LABELS = {DeployRetry.OFF: "Not tried", DeployRetry.ON: "Tried once", DeployRetry.NO_BUILD: "No build is named"}


@admin.register(RecoveryPolicy)
class RecoveryPolicyAdmin(AuditedAdmin):
    """The admin for recovery policies, which uses the same form and services as the dashboard's Policies page.

    The services write the audit entries, so this class replaces the save and delete methods of `AuditedAdmin`.
    """

    required_permissions = (permissions.RECOVER,)  # Changing a policy can start the recovery of existing letters.
    has_sources = True
    ordering = ("is_default", "position", "id")
    sortable_by = ()  # The first matching policy applies, so the list must keep this order.
    list_display = (
        *("policy_name", source_name, "message_type", "failures"),
        *("mode_label", "max_recoveries", "first_delay_seconds", "after_deploy"),
    )
    labels = {"name": "Name"}
    help_texts = {
        "name": "Optional. A letter's page names the policy that applies to it.",
        "source": "Only the letters of this source.",
        "message_type": "A name, a pattern such as “mail.*”, or empty for all.",
        "error_class": "The exact class with its module, or empty for all.",
        "error_code": "The error's exact code, or empty for all.",
        "failure_reason": "Only letters with this category of error.",
        "mode": (
            "To be recovered automatically, a task must be safe to repeat: it may have done some or all of its work."
            " The last mode needs one source and one task. It also covers logged errors, and two copies may run at"
            " once."
        ),
        "max_recoveries": "After this many recoveries, a letter is held.",
        "first_delay_seconds": "Later delays double, up to two hours.",
        "retries_after_deploy": "Applies to rollbacks too, regardless of the mode and the limit.",
    }

    @property
    def form(self) -> Any:  # type: ignore[override]
        return lazy.policy_forms.PolicyForm

    def prepare_rows(self, rows: Sequence[Any]) -> None:
        for policy, retry in zip(rows, get_deploy_retries(rows), strict=True):
            policy.deploy_retry = retry

    @admin.display(description="name")
    def policy_name(self, policy: RecoveryPolicy) -> str:
        name = display_name(policy.name)
        return f"{name} (default)" if policy.is_default else name

    @admin.display(description="failures")
    def failures(self, policy: RecoveryPolicy) -> str:
        """Return the selectors that describe the error."""
        parts = [lazy.policy_preview.format_error(without_module(policy.error_class), policy.error_code)]
        parts.append(get_label(policy.cause))
        if policy.failure_reason is not None:
            parts.append(lazy.policy_forms.describe_reason(policy.source, policy.failure_reason))
        return truncate(", ".join(display_name(part) for part in parts if part), MAX_LINE) or "Any"

    @admin.display(description="mode")
    def mode_label(self, policy: RecoveryPolicy) -> str:
        return str(lazy.policy_forms.MODE_LABELS[policy.mode])

    @admin.display(description="after a deploy")
    def after_deploy(self, policy: Any) -> str:
        return DEPLOY_LABELS[policy.deploy_retry]

    def get_sources(self, obj: RecoveryPolicy) -> list[str] | None:
        return [obj.source] if obj.source else None

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        if obj and self.has_change_permission(request, obj):
            # With the hidden field `version`, the service detects a concurrent change.
            return [*lazy.policy_forms.FIELDS, "version"]
        return list(lazy.policy_forms.FIELDS)

    def get_changeform_initial_data(self, request: HttpRequest) -> dict[str, Any]:
        return {}  # Ignore initial values in the URL, so that a link cannot preselect automatic recovery.

    def changeform_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        try:
            return super().changeform_view(request, *args, **kwargs)
        except StaleChange:
            self.message_user(request, lazy.policy_forms.STALE_MESSAGE, messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        """Render the form with a preview of the policy's effect on existing letters.

        Raises:
            PermissionDenied: The user submitted values that they may not save, and so may not preview either.
        """
        form = context["adminform"].form
        if form.is_bound and not form.errors:
            before = RecoveryPolicy.objects.filter(pk=form.instance.pk).first()
            lazy.policy_services.authorize_save(request.user, before, form.instance)
        # Compute the preview from the real values now. The superclass replaces `form.instance` with a masked copy.
        context["preview"] = form.preview
        return super().render_change_form(request, context, *args, **kwargs)

    def delete_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Add the effects of deleting the policy to the confirmation page."""
        policy = self.get_object(request, unquote(object_id)) if request.method == "GET" else None
        effects = (
            lazy.policy_preview.describe_deletion(policy)
            if policy and self.has_delete_permission(request, policy)
            else []
        )
        return super().delete_view(request, object_id, {**(extra_context or {}), "effects": effects})

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: Any) -> None:
        cancellation = lazy.policy_services.save_policy(obj, user=request.user, version=form.cleaned_data["version"])
        self._report_cancellation(request, cancellation)

    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        self._report_cancellation(request, lazy.policy_services.delete_policy(obj.pk, user=request.user))

    def delete_queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        cancellation = Cancellation()
        # Unlike the superclass, do not lock the rows. `delete_policy()` takes one lock that covers all policies, and
        # that lock must come before any row lock.
        for policy in queryset:
            cancellation |= lazy.policy_services.delete_policy(policy.pk, user=request.user)
        self._report_cancellation(request, cancellation)

    def _report_cancellation(self, request: HttpRequest, cancellation: Cancellation) -> None:
        """Tell the user how many recoveries a policy change has cancelled, and how many it was too late to cancel."""
        if cancellation:
            # Warn if some recoveries may still run. `has_more` means that there were too many to examine them all.
            level = messages.WARNING if cancellation.too_late or cancellation.has_more else messages.INFO
            self.message_user(request, cancellation.describe(), level)


class PauseForm(OptimisticLockForm):
    """Adds or changes the pause of a queue, with the same validation as the pause services."""

    username = ""  # `SourcePauseAdmin.get_form()` sets this for each request.
    allow_unknown = forms.BooleanField(
        label="Allow an unknown name",
        help_text="For example, before the deploy that adds it.",
        required=False,
    )

    class Meta:
        widgets = {"reason": AdminTextInputWidget}

    def clean(self) -> None:
        super().clean()
        cleaned = self.cleaned_data
        # These fields say what is paused. On an existing pause they are read-only, so their values come from the row.
        target = {name: cleaned.get(name, getattr(self.instance, name)) for name in ("source", "kind", "value")}
        # Check the end time only if the user changed it.
        until = cleaned.get("until") if "until" in self.changed_data else None
        # A type or destination that the queue does not know is probably a typo. Check this only for a new pause.
        allow_unknown = bool(self.instance.pk or cleaned.get("allow_unknown"))
        try:
            lazy.pause_services.check_pause(**target, until=until, allow_unknown=allow_unknown)
        except ValidationError as exc:
            add_service_error(self, exc)
            return
        is_new = self.instance.pk is None
        if is_new and lazy.pause_services.has_paused(
            self.username, source=target["source"], value=target["value"] or ""
        ):
            raise ValidationError("You have already paused this.", code="unique")


@admin.register(SourcePause)
class SourcePauseAdmin(AuditedAdmin):
    """The admin for pauses of the built-in queues. It saves through the pause services, which audit each change."""

    required_permissions = (permissions.TRIAGE,)
    has_sources = True
    form = PauseForm
    immutable_fields = ("source", "kind", "value")
    automatic_fields = ("paused_by", "paused_at")
    ordering = ("-paused_at", "-id")
    list_display = ("target", comment, "paused_by", "paused_at", "until")
    labels = {"source": "Queue", "kind": "Applies to", "value": "Type, perspective or destination", "reason": "Comment"}
    help_texts = {
        "source": "Running messages finish. The others wait without using their attempts.",
        "kind": "The outbox is paused by destination, and the other queues by type or perspective.",
        "value": "Leave empty to pause the whole queue.",
        "reason": "Tell your colleagues why the messages must wait.",
        "until": "Leave empty to pause until this record is deleted.",
    }

    def get_queryset(self, request: HttpRequest) -> QuerySet[SourcePause]:
        # The table also holds pauses of recovery, which are managed on the dashboard instead.
        return super().get_queryset(request).filter(source__in=Source.values)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        fields = super().get_fields(request, obj)
        return fields if obj else [*fields, "allow_unknown"]

    def get_form(self, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        form: Any = super().get_form(request, *args, **kwargs)  # Django creates a new class for each call.
        form.username = request.user.get_username()
        return form

    def get_name(self, row: SourcePause) -> str:
        queue = source_label(row.source)
        return f"{format_name(row.value)} ({queue})" if row.value else queue

    @admin.display(description="paused")
    def target(self, pause: SourcePause) -> str:
        return str(pause)

    def get_sources(self, obj: SourcePause) -> list[str] | None:
        return lazy.pause_services.get_affected_sources(obj.source, obj.value.strip())

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: Any) -> None:
        if change:
            lazy.pause_services.change_pause(pause_id=obj.pk, user=request.user, reason=obj.reason, until=obj.until)
            return
        values = {name: getattr(obj, name) for name in (*self.immutable_fields, "reason", "until")}
        pause = lazy.pause_services.pause(**values, user=request.user, allow_unknown=form.cleaned_data["allow_unknown"])
        obj.pk = pause.pk
        obj.refresh_from_db()

    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        with suppress(SourcePause.DoesNotExist):  # Another user has already resumed it.
            lazy.pause_services.resume(pause_id=obj.pk, user=request.user)


class LegalHoldForm(OptimisticLockForm):
    """Places or lifts a legal hold."""

    lift = forms.BooleanField(required=False, help_text="End the legal hold, so that its letters can be deleted.")
    # Hidden until a subject has matched nothing.
    confirm = forms.BooleanField(label="Add the hold anyway", required=False, widget=forms.HiddenInput)

    class Meta:
        widgets = dict.fromkeys(("subject_type", "subject_id", "reason"), AdminTextInputWidget)

    def clean_reason(self) -> Any:
        reason = super().clean_reason()
        if reason == self.instance.reason:
            return reason
        try:
            return clean_reason(reason)
        except ValidationError as error:
            raise ValidationError(error.error_dict["reason"]) from error

    def clean(self) -> None:
        super().clean()
        cleaned = self.cleaned_data
        if "dead_letter_id" not in self.fields:  # The target of an existing hold is read-only.
            return
        # The table's check constraint requires NULL rather than an empty string.
        subject_type = cleaned["subject_type"] = cleaned.get("subject_type") or None
        subject_id = cleaned["subject_id"] = cleaned.get("subject_id") or None
        targets = [cleaned.get("dead_letter_id"), cleaned.get("group_id"), subject_type]
        entered_targets = [target for target in targets if target]
        is_subject_incomplete = bool(subject_type) != bool(subject_id)
        if len(entered_targets) != 1 or is_subject_incomplete:
            # Attach the error to a field. Django then skips the check constraint, which would report it a second time.
            message = "Enter exactly one target: a letter ID, a group ID, or a subject type and ID."
            self.add_error("dead_letter_id", ValidationError(message, code="invalid_target"))
        elif not subject_type or not subject_id:
            self._check_exists(cleaned.get("dead_letter_id"), cleaned.get("group_id"))
        elif not cleaned.get("confirm") and (problem := lazy.subject_holds.explain_unmatched(subject_type, subject_id)):
            # The subject may fail later, so the hold can still be right.
            self.fields["confirm"].widget = forms.CheckboxInput()
            self.add_error("confirm", ValidationError(problem, code="unmatched"))

    def _check_exists(self, letter_id: UUID | None, group_id: UUID | None) -> None:
        if letter_id and not DeadLetter.objects.filter(pk=letter_id).exists():
            self.add_error("dead_letter_id", ValidationError("There is no letter with this ID.", code="not_found"))
        if group_id and not any(model.objects.filter(pk=group_id).exists() for model in (FailureGroup, GroupAlias)):
            self.add_error("group_id", ValidationError("There is no group with this ID.", code="not_found"))


def _find_groups(group_ids: Sequence[UUID]) -> dict[UUID, FailureGroup]:
    """Return groups by ID. The ID of a merged group leads to the group that has replaced it."""
    aliases = GroupAlias.objects.filter(pk__in=group_ids).select_related("group")
    return {alias.pk: alias.group for alias in aliases} | FailureGroup.objects.in_bulk(group_ids)


@admin.register(LegalHold)
class LegalHoldAdmin(AuditedAdmin):
    audit_name = "legal_hold"
    has_sources = True
    form = LegalHoldForm
    search_help_text = "Search by a subject, a letter's or group's ID, or other words of the list."
    immutable_fields = ("dead_letter_id", "group_id", "subject_type", "subject_id")
    automatic_fields = ("placed_by", "placed_at", "lifted_by", "lifted_at")
    ordering = ("-id",)
    list_display = ("target", "status", comment, "placed_by", "placed_at")
    labels = {
        "dead_letter_id": "Letter ID",
        "group_id": "Group ID",
        "subject_id": "Subject ID",
        "reason": "Comment",
    }
    help_texts = {
        "dead_letter_id": "A legal hold names one letter, one group or one subject.",
        "group_id": "Keeps the group's current and future letters.",
        "subject_type": "Such as “order”. Keeps the subject's current and future letters.",
        "subject_id": "Such as “1042”.",
        "reason": "Why the letters must be retained.",
        "subject": "The hold keeps its current and future letters.",
        "letters": "Not counted: letters whose subject is masked, or that have since moved to another group.",
    }

    def prepare_rows(self, rows: Sequence[LegalHold]) -> None:
        letter_names = name_letters(hold.dead_letter_id for hold in rows)
        groups = _find_groups([hold.group_id for hold in rows if hold.group_id])
        for hold in rows:
            if hold.dead_letter_id:
                hold.shown_name = f"Letter {letter_names.get(hold.dead_letter_id, '(deleted)')}"
            elif hold.group_id:
                group = groups.get(hold.group_id)
                title = format_error(lazy.descriptions.group_title(group)) if group else "(deleted)"
                hold.shown_name = f"Group {title}"
            else:
                hold.shown_name = name_subject(hold.subject_type or "", hold.subject_id or "")

    def get_search_filter(self, term: str) -> Q:
        """Match the ID of a letter or group, or a subject that is not masked, as in "1042" or "order 1042"."""
        subject_type, subject_id = [*re.split("[ :]", term, maxsplit=1), ""][:2]
        holds = LegalHold.objects.filter(Q(subject_id=term) | Q(subject_type=subject_type, subject_id=subject_id))
        shown_ids = [hold.pk for hold in holds[:MAX_RELATED_ROWS] if not lazy.subject_holds.has_masked_subject(hold)]
        return Q(pk__in=shown_ids) | self.match_exactly(term, ("dead_letter_id", "group_id"))

    @admin.display(description="hold on")
    def target(self, hold: LegalHold) -> str:
        return str(hold)

    def subject(self, hold: LegalHold) -> str:
        """Return the whole masked subject, which the title shortens."""
        return display_name(f"{hold.subject_type} {mask_subject(hold.subject_type or '', hold.subject_id or '')}")

    def status(self, hold: LegalHold) -> str:
        return "Lifted" if hold.lifted_at else "In force"

    def letters(self, hold: LegalHold) -> str:
        """Count the target's letters, with indexes and counters. The count confirms no guess at a masked ID."""
        if hold.dead_letter_id:
            return letter_count(DeadLetter.objects.filter(pk=hold.dead_letter_id).count())
        if hold.group_id:
            group_ids = [group.pk for group in _find_groups([hold.group_id]).values()]
            return letter_count(sum(counts.total for counts in count_by_group(group_ids).values()))
        if lazy.subject_holds.has_masked_subject(hold):
            return "an unknown number of letters"
        links = select_links(hold.subject_type or "", hold.subject_id or "")
        return letter_count(links.values("dead_letter").distinct().count())

    def get_sources(self, obj: LegalHold) -> list[str] | None:
        """Return the sources that a legal hold affects, or None for every source.

        A hold on an existing letter affects only that letter's source. A hold on a group or subject affects every
        source, because it also covers future letters from any source.
        """
        letters = DeadLetter.objects.filter(pk__in=[obj.dead_letter_id])  # type: ignore[misc]
        return list(letters.values_list("source_table", flat=True)) or None

    def add_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        # The form tells whether any source has such letters, so authorize before it is validated.
        if request.POST.get("subject_id") or request.POST.get("group_id"):
            for permission in self.get_permissions("add"):
                log.authorize(request.user, permission, sources=None)
        return super().add_view(request, *args, **kwargs)

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        if obj is None:
            return [*super().get_fields(request, obj), "confirm"]
        lift = ("lift",) if self.has_change_permission(request, obj) else ()
        fields = [name for name in super().get_fields(request, obj) if not name.startswith("subject_")]
        fields = [name for name in fields if getattr(obj, name, "") is not None]
        return [*(["subject"] if obj.subject_id else []), "letters", *fields, *lift]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        return ["subject", "letters", *super().get_readonly_fields(request, obj)] if obj else []

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return super().has_change_permission(request, obj) and (obj is None or obj.lifted_at is None)

    def save_model(self, request: HttpRequest, obj: LegalHold, form: Any, change: Any) -> None:
        if not change:
            obj.placed_by = request.user.get_username()
        elif form.cleaned_data.get("lift"):
            obj.lifted_by = request.user.get_username()
            obj.lifted_at = timezone.now()
        super().save_model(request, obj, form, change)
        if not change:
            self.message_user(request, f"The hold covers {self.letters(obj)} now.", messages.INFO)

    def get_audit_targets(self, obj: LegalHold) -> Mapping[str, Any]:
        return {"dead_letter_id": obj.dead_letter_id, "group_id": obj.group_id}
