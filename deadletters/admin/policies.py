"""Admins for settings: recovery policies, pauses and legal holds."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.contrib.admin.utils import unquote
from django.contrib.admin.widgets import AdminTextInputWidget
from django.core.exceptions import ValidationError
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.urls import reverse
from django.utils import timezone

from deadletters.admin.base import AuditedAdmin
from deadletters.admin.columns import comment
from deadletters.admin.forms import OptimisticLockForm, get_source_choices
from deadletters.admin.policy_checks import find_doubt, format_error
from deadletters.admin.policy_terms import (
    REPEAT_LIMIT,
    describe_policy,
    describe_reason,
    find_unexpected_effect,
    get_reason_labels,
)
from deadletters.admin.prefill import PrefilledAdmin
from deadletters.base import permissions
from deadletters.base.digests import get_digest
from deadletters.base.exceptions import add_service_error
from deadletters.base.rights import describe_sources
from deadletters.contents.payloads.page_errors import hide_in_letter_error
from deadletters.lifecycle.policies.simulate import PolicyChange, Simulation, apply_change, simulate
from deadletters.models import DeadLetter, ExhaustedAction, LegalHold, RecoveryPolicy
from deadletters.recovery import probes
from deadletters.triage.groups.refingerprint import parse_errors
from deadletters.triage.queues import pauses as pause_services
from queues.admin.base import MAX_LINE
from queues.core.outcomes import Cause, FailureReason
from queues.core.sources import BROKER, INBOX, SOURCES
from queues.masking.text import mask_and_truncate, mask_text
from queues.models import SourcePause

SIMULATE = "_simulate"
"""Name of the "Simulate" submit button."""
CONFIRM = "_confirm"
"""Name of the checkbox that saves a policy despite the form's `doubts`."""
NIGHT_OF_COOLDOWNS = {"max_recoveries": 8, "cooldown_seconds": 300}
"""For a source that cannot be probed. These recoveries span 10 to 21 hours."""

_CONFIRMED_FIELDS = (*RecoveryPolicy.SELECTORS, "is_automatic", "is_safe_to_repeat")
_CLASS_NAME = re.compile(r"[\w$+`<>]+(?:(?:\.|::)[\w$+`<>]+)*")


class PolicyForm(OptimisticLockForm):
    """On "Simulate", computes the effect on existing letters and reports itself invalid, so nothing is saved.

    It is also invalid, without errors, until the user confirms any `doubts` about the policy's effect.
    """

    source = forms.ChoiceField(
        required=False,
        help_text="A queue, a connector or a remote source. After changing it, choose “Simulate” to see its reasons.",
        error_messages={"invalid_choice": "There is no source named “%(value)s”. Add the source before its policy."},
    )

    simulation: Simulation | None = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.doubts: list[str] = []
        if isinstance(field := self.fields.get("source"), forms.ChoiceField):  # A read-only page has no fields.
            # The inbox's policies cover the messages that were rejected on receipt.
            field.choices = [choice for choice in get_source_choices(self.instance.source) if choice[0] != BROKER]
            if source := self["source"].value():
                self._limit_choices(source)

    def _limit_choices(self, source: str) -> None:
        """Offer only the causes and reasons that a source's letters can have, and the values that the form has."""
        cause, reason = self["cause"], self["failure_reason"]
        cause.field.widget.choices = [
            (value, label)
            for value, label in cause.field.widget.choices
            if value in ("", cause.value()) or (source in SOURCES) != (value == Cause.IMPORTED)
        ]
        if source not in SOURCES and cause.value() == Cause.IMPORTED:
            cause.field.widget = forms.HiddenInput()  # The source's letters have no other cause.
        labels = {"": "Any reason"} | {str(int(value)): label for value, label in get_reason_labels(source).items()}
        current = [choice for choice in reason.field.widget.choices if str(choice[0]) == str(reason.value())]
        reason.field.widget.choices = [*labels.items(), *(choice for choice in current if str(choice[0]) not in labels)]

    def clean_message_type(self) -> str:
        """Store equivalent patterns in one form, so that the unique constraint finds duplicates."""
        pattern = re.sub(r"\*+", "*", self.cleaned_data["message_type"])
        return "" if pattern == "*" else pattern

    def clean_error_class(self) -> str:
        name: str = self.cleaned_data["error_class"].removeprefix("builtins.")
        if name and not _CLASS_NAME.fullmatch(name):
            message = "No letter would match. Enter one class, without a pattern, a code or a message."
            raise ValidationError(message, code="no_match")
        return name

    def clean(self) -> None:
        super().clean()
        if self.cleaned_data.get("is_safe_to_repeat") and (refusal := self._refuse_declaration()):
            self.add_error("is_safe_to_repeat", refusal)
        if self.errors.keys() & {"source", "message_type", "cause"} or "cause" not in self.cleaned_data:
            return
        self._check_scope()
        if not self.cleaned_data["is_automatic"]:
            return
        if self.cleaned_data.get("error_class", "").endswith("ExceptionGroup"):
            message = "An exception group can contain any error. To recover every error, leave this field empty."
            self.add_error("error_class", ValidationError(message, code="exception_group"))
        if self.cleaned_data["waits_for_canary"]:
            self._check_probes(self.cleaned_data["source"])

    def _refuse_declaration(self) -> ValidationError | None:
        cleaned = self.cleaned_data
        scope = RecoveryPolicy(source=cleaned.get("source", ""), message_type=cleaned.get("message_type", ""))
        if scope.source in SOURCES:
            message = "This applies only to connectors and remote sources. Uncheck it for a built-in queue."
            return ValidationError(message, code="built_in_queue")
        if not scope.names_one_task:
            message = "Only one task can be declared. Choose its source, and enter its exact name without “*”."
            return ValidationError(message, code="not_one_task")
        if not cleaned["is_automatic"] or cleaned.get("max_recoveries") == 0:
            message = "Only an automatic policy that allows a recovery can repeat a task. Uncheck this, or allow one."
            return ValidationError(message, code="not_automatic")
        is_moved = self.instance.is_safe_to_repeat and {"source", "message_type"}.intersection(self.changed_data)
        if is_moved or "_saveasnew" in self.data:
            message = "A declaration does not pass to another task, source or policy. Save without it, then declare."
            return ValidationError(message, code="carried_over")
        return None

    def _check_scope(self) -> None:
        source, cause = self.cleaned_data["source"], self.cleaned_data["cause"]
        if source and source not in SOURCES:
            self._check_reason(source)
            if not cause and self.cleaned_data["is_automatic"]:
                cause = self.cleaned_data["cause"] = Cause.IMPORTED
        if not cause and self.cleaned_data["is_automatic"]:
            message = (
                "An automatic policy needs a cause, because some failures are not safe to repeat. Choose “imported”"
                " for a connector or a remote source, and usually “attempts exhausted” for a queue."
            )
            self.add_error("cause", ValidationError(message, code="required"))
        elif not any(self.cleaned_data.get(name) for name in RecoveryPolicy.SELECTORS if name != "failure_reason"):
            message = "Enter a source, a message type, an error or a cause."
            self.add_error("cause", ValidationError(message, code="required"))
        elif source and cause and (source in SOURCES) == (cause == Cause.IMPORTED):
            message = (
                "No letter would match. The letters of connectors and remote sources have the cause “imported”, and"
                " those of queues have the other causes."
            )
            self.add_error("cause", ValidationError(message, code="no_match"))

    def _check_reason(self, source: str) -> None:
        reason = self.cleaned_data.get("failure_reason")
        is_changed = "source" in self.changed_data or "failure_reason" in self.changed_data
        if reason is None or reason in get_reason_labels(source) or not is_changed:
            return
        # A worker that is not Celery's can report any reason.
        if not DeadLetter.objects.filter(source_table=source, failure_reason=reason).exists():
            message = "No letter of this source has this reason. Choose another."
            self.add_error("failure_reason", ValidationError(message, code="no_match"))

    def _check_probes(self, source: str | None) -> None:
        """Check that the policy can send probes while it waits for an error to clear."""
        if not source:
            self.add_error("source", "Choose a source, because only some sources report the outcome of a probe.")
        elif refusal := probes.explain_refusal([source]):
            self.add_error("waits_for_canary", refusal)
        if self.cleaned_data.get("max_recoveries") == 0:
            self.add_error("max_recoveries", "Allow at least one recovery, for when the error has cleared.")

    @property
    def scope_digest(self) -> str:
        """The value of the confirmation, which therefore does not cover a later edit."""
        return get_digest({name: getattr(self.instance, name) for name in _CONFIRMED_FIELDS})

    def is_valid(self) -> bool:
        if not super().is_valid():
            return False
        changed = set(_CONFIRMED_FIELDS).intersection(self.changed_data)
        if not self.instance.is_safe_to_repeat:  # Withdrawing a declaration must take effect at once.
            changed.discard("is_safe_to_repeat")
        if not self.instance.pk or changed:
            doubt = find_doubt(self.instance)
            self.doubts = [f"This policy may match no letter. {doubt}"] if doubt else []
            if effect := find_unexpected_effect(self.instance):
                self.doubts.append(effect)
        if SIMULATE in self.data:
            before = RecoveryPolicy.objects.filter(pk=self.instance.pk).first()
            self.simulation = simulate(PolicyChange(before=before, after=self.instance))
            return False
        return not self.doubts or self.data.get(CONFIRM) == self.scope_digest

    class Meta:
        labels = {
            "is_automatic": "Recover automatically",
            "waits_for_canary": "Wait for the error to clear",
            "is_safe_to_repeat": "Safe to repeat",
            "max_recoveries": "Maximum automatic recoveries",
            "cooldown_seconds": "Cooldown (seconds)",
            "exhausted_action": "After the last recovery fails",
        }
        help_texts = {
            "message_type": (
                "A type or a task name, or a pattern such as “mail.*”. Case matters. Leave empty for all"
                " types. The most specific policy applies: by message type, then source, error, cause and reason."
            ),
            "cause": "Why the message was dead-lettered. A manual policy can leave it empty to match any cause.",
            "error_class": (
                "With its module, as in the traceback: “smtplib.SMTPServerDisconnected”. Subclasses and causes do not"
                " match, and a letter whose error changes leaves this policy. Leave empty to cover all errors."
            ),
            "error_code": "The text in brackets in a group's title, such as “HTTP 503”. Leave empty for all codes.",
            "is_automatic": (
                "The task must be idempotent, whichever error you select: a connection can fail after the bank has"
                " accepted a payment. If unchecked, matching letters stay open until they are recovered manually."
            ),
            "is_safe_to_repeat": (
                "Check this only if the task is idempotent even when two copies run at once. The task is then also"
                " recovered after a logged error, a redelivery or a killed worker. This needs one"
                f" connector or remote source, and an exact task name. {REPEAT_LIMIT}"
            ),
            "waits_for_canary": (
                "Instead of a cooldown, try one letter of each group at a time, and recover the others when one"
                " succeeds. These probes do not count as recoveries. One is sent every"
                f" {probes.MIN_INTERVAL.seconds} seconds at first, slowing to every {probes.MAX_INTERVAL.seconds // 60}"
                " minutes."
            ),
            "max_recoveries": "Number of automatic recoveries before a letter is held or given up.",
            "cooldown_seconds": "Delay before the first automatic recovery. It doubles after each one.",
        }


@admin.register(RecoveryPolicy)
class RecoveryPolicyAdmin(PrefilledAdmin):
    """Previews the effect of a change on existing letters, applies it on save and audits the counts."""

    audit_name = "policy"
    required_permissions = (permissions.RECOVER,)  # A change can make existing letters due.
    has_sources = True
    form = PolicyForm
    ordering = ("-message_type", "-source", "cause", "id")
    list_display = (
        "name",
        "source_name",
        "message_type",
        "error",
        "cause",
        "reason",
        "is_automatic",
        "is_safe_to_repeat",
        "waits_for_canary",
        "max_recoveries",
        "cooldown_seconds",
        "exhausted_action",
    )

    @admin.display(description="source", ordering="source")
    def source_name(self, policy: RecoveryPolicy) -> str | None:
        return describe_sources([policy.source]) if policy.source else None

    @admin.display(description="error")
    def error(self, policy: RecoveryPolicy) -> str | None:
        return mask_and_truncate(format_error(policy), MAX_LINE) or None

    @admin.display(description="failure reason", ordering="failure_reason")
    def reason(self, policy: RecoveryPolicy) -> str | None:
        return describe_reason(policy)

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        selectors = RecoveryPolicy.SELECTORS
        switches = ("is_automatic", "is_safe_to_repeat")
        others = [name for name in self.get_fields(request, obj) if name not in ("name", *selectors, *switches)]
        sections = {None: ["name"], "Letters": selectors, "Recovery": [*switches, *others]}
        return [(heading, {"fields": fields}) for heading, fields in sections.items()]

    def get_sources(self, obj: RecoveryPolicy) -> list[str] | None:
        return [obj.source] if obj.source else None

    def get_changeform_initial_data(self, request: HttpRequest) -> dict[str, Any]:
        # A manual policy ignores these fields, so they should not have to be filled in.
        initial = {"max_recoveries": 3, "cooldown_seconds": 3600, "exhausted_action": ExhaustedAction.HOLD}
        # Django takes initial values from the URL, but a link must not declare anything.
        return {**initial, **super().get_changeform_initial_data(request), "is_safe_to_repeat": False}

    def get_group_letters(self, request: HttpRequest) -> Sequence[DeadLetter]:
        """Also require that the newest letter's error can be named. Without it, the policy would cover all errors."""
        if not (letters := super().get_group_letters(request)):
            return []
        parse_errors([letter.pk for letter in letters])
        newest = letters[0]
        newest.refresh_from_db(fields=["error_class", "error_code"])
        names = (newest.error_class, newest.error_code)
        is_usable = all(name is not None and mask_text(hide_in_letter_error(newest.pk, name)) == name for name in names)
        return letters if is_usable else []

    def get_initial_for_letter(self, letter: DeadLetter) -> dict[str, Any]:
        is_lost = letter.failure_reason == FailureReason.LEASE_EXPIRED
        # The same error has another reason when a recovery logs it, so the reason only stands in for a missing class.
        needs_reason = not letter.error_class and letter.failure_reason in set(FailureReason)
        can_probe = not probes.find_unconfirmed_sources([letter.source_table])
        return {
            "name": f"Recover {letter.message_type}"[:100],
            "source": INBOX if letter.source_table == BROKER else letter.source_table,
            "message_type": letter.message_type,
            "error_class": letter.error_class,
            "error_code": letter.error_code,
            # As in `deadletters_evaluate_policy`, for a letter that was moved by SQL.
            "cause": letter.cause or (Cause.WORKER_LOST if is_lost else Cause.ATTEMPTS_EXHAUSTED),
            "failure_reason": letter.failure_reason if needs_reason else None,
            "is_automatic": True,
            **({"waits_for_canary": True} if can_probe else NIGHT_OF_COOLDOWNS),
        }

    def add_view(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        """Open the existing policy if one for the group's letters would be a duplicate."""
        if request.method == "GET" and (letters := self.get_group_letters(request)):
            initial = self.get_initial_for_letter(letters[0])
            scope = {name: initial[name] for name in RecoveryPolicy.SELECTORS}
            if policy := RecoveryPolicy.objects.filter(**scope).first():
                self.message_user(request, "These letters already have this policy.", messages.WARNING)
                name, site = "admin:deadletters_recoverypolicy_change", self.admin_site.name
                return redirect(reverse(name, args=[policy.pk], query=request.GET, current_app=site))
        return super().add_view(request, *args, **kwargs)

    def render_change_form(self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any) -> Any:
        form, letters = context["adminform"].form, self.get_group_letters(request)
        policy = kwargs.get("obj")
        if form.is_bound:
            policy = None if form.errors else form.instance
        elif letters and not policy:
            policy = RecoveryPolicy(**form.initial)
        context["summary"] = list(describe_policy(policy, letters)) if policy else []
        return super().render_change_form(request, context, *args, **kwargs)

    def apply_side_effects(self, before: RecoveryPolicy | None, after: RecoveryPolicy | None) -> Mapping[str, Any]:
        change = PolicyChange(before=before, after=after)
        simulation = simulate(change)
        apply_change(change)
        return {"letters": simulation.as_json()}

    def delete_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        policy = self.get_object(request, unquote(object_id)) if request.method == "GET" else None
        simulation = (
            simulate(PolicyChange(before=policy, after=None))
            if policy and self.has_delete_permission(request)
            else None
        )
        return super().delete_view(request, object_id, {**(extra_context or {}), "simulation": simulation})


class PauseForm(OptimisticLockForm):
    class Meta:
        labels = {"kind": "Applies to", "value": "Type, perspective or destination", "reason": "Comment"}
        help_texts = {
            "value": "Leave empty to pause a whole source.",
            "until": "Leave empty to pause until this record is deleted.",
        }
        widgets = {"reason": AdminTextInputWidget}

    def clean(self) -> None:
        super().clean()
        cleaned = self.cleaned_data
        target = {name: cleaned.get(name, getattr(self.instance, name)) for name in ("source", "kind", "value")}
        try:
            pause_services.check_pause(**target, until=cleaned.get("until") if "until" in self.changed_data else None)
        except ValidationError as exc:
            add_service_error(self, exc)


@admin.register(SourcePause)
class SourcePauseAdmin(AuditedAdmin):
    """Saves through the pause services, which write their own audit entries."""

    required_permissions = (permissions.TRIAGE,)
    has_sources = True
    form = PauseForm
    immutable_fields = ("source", "kind", "value")
    automatic_fields = ("paused_by", "paused_at")
    ordering = ("-paused_at", "-id")
    list_display = ("source", "kind", "value", "paused_by", "paused_at", "until", comment)

    def get_sources(self, obj: SourcePause) -> list[str] | None:
        return pause_services.get_affected_sources(obj.source, obj.value.strip())

    def save_model(self, request: HttpRequest, obj: Any, form: Any, change: Any) -> None:
        if change:
            pause_services.change_pause(pause_id=obj.pk, user=request.user, reason=obj.reason, until=obj.until)
            return
        values = {name: getattr(obj, name) for name in (*self.immutable_fields, "reason", "until")}
        obj.pk = pause_services.pause(**values, user=request.user).pk
        obj.refresh_from_db()

    def delete_model(self, request: HttpRequest, obj: Any) -> None:
        with suppress(SourcePause.DoesNotExist):  # Another user has already resumed it.
            pause_services.resume(pause_id=obj.pk, user=request.user)


class LegalHoldForm(OptimisticLockForm):
    """Places or lifts a legal hold."""

    lift = forms.BooleanField(required=False, help_text="End the legal hold, so that its letters can be purged.")

    class Meta:
        labels = {"reason": "Comment"}
        help_texts = {
            "dead_letter_id": "Enter a letter ID, a group ID, or a subject type and ID.",
            "reason": "Why the letters must be retained.",
        }
        widgets = dict.fromkeys(("subject_type", "subject_id", "reason"), AdminTextInputWidget)

    def clean(self) -> None:
        super().clean()
        cleaned = self.cleaned_data
        if "dead_letter_id" not in self.fields:  # The target of an existing hold is read-only.
            return
        # The constraint requires NULL rather than an empty string.
        subject_type = cleaned["subject_type"] = cleaned.get("subject_type") or None
        subject_id = cleaned["subject_id"] = cleaned.get("subject_id") or None
        targets = [cleaned.get("dead_letter_id"), cleaned.get("group_id"), subject_type]
        if sum(map(bool, targets)) != 1 or bool(subject_type) != bool(subject_id):
            # A field error, unlike a non-field error, stops Django from also reporting the database constraint.
            message = "Enter exactly one target: a letter ID, a group ID, or a subject type and ID."
            self.add_error("dead_letter_id", ValidationError(message, code="invalid_target"))


@admin.register(LegalHold)
class LegalHoldAdmin(AuditedAdmin):
    audit_name = "legal_hold"
    has_sources = True
    form = LegalHoldForm
    search_fields = ("id",)
    immutable_fields = ("dead_letter_id", "group_id", "subject_type", "subject_id")
    automatic_fields = ("placed_by", "placed_at", "lifted_by", "lifted_at")
    ordering = ("-id",)
    list_display = ("id", *immutable_fields, comment, "placed_by", "placed_at", "lifted_at")

    def get_sources(self, obj: LegalHold) -> list[str] | None:
        """A hold on a group or subject also covers the letters that any source adds to it later."""
        letters = DeadLetter.objects.filter(pk__in=[obj.dead_letter_id])
        return list(letters.values_list("source_table", flat=True)) or None

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        lift = ("lift",) if obj is not None and self.has_change_permission(request, obj) else ()
        return [*super().get_fields(request, obj), *lift]

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return super().has_change_permission(request, obj) and (obj is None or obj.lifted_at is None)

    def save_model(self, request: HttpRequest, obj: LegalHold, form: Any, change: Any) -> None:
        if not change:
            obj.placed_by = request.user.get_username()
        elif form.cleaned_data.get("lift"):
            obj.lifted_by, obj.lifted_at = request.user.get_username(), timezone.now()
        super().save_model(request, obj, form, change)

    def get_audit_targets(self, obj: LegalHold) -> Mapping[str, Any]:
        return {"dead_letter_id": obj.dead_letter_id, "group_id": obj.group_id}
