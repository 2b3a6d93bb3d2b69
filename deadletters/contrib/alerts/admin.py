"""The admin for alert rules.

A rule has a condition (its `kind`), such as a spike in failures, and a channel that is notified when the condition is
met. One form serves every condition, so the condition determines which fields are required.
"""

from typing import Any

from django import forms
from django.apps import apps
from django.contrib import admin, messages
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import reverse

from deadletters.admin.base import AuditedAdmin
from deadletters.admin.columns import source_name
from deadletters.admin.forms import OptimisticLockForm
from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.contrib.alerts.channels import AlertNotSent, is_pager
from deadletters.contrib.alerts.conditions import is_queue
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.incidents.check import forget_notifications
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.contrib.alerts.services import send_test
from deadletters.groups.queries.examples import find_example
from deadletters.letters.queries.sources import get_source_choices
from deadletters.models.letters import TYPE_PREFIX

TEST_BUTTON = "_test"
"""Name of the "Save and send a test" submit button."""
KINDS_BY_FIELD = {
    "scope": (),  # This field and the next two have defaults, so they are never required.
    "emergency_threshold": (),
    "outage_minutes": (),
    "minutes": (AlertKind.SPIKE, AlertKind.OLD_LETTER, AlertKind.WORKER_SILENT, AlertKind.CONNECTOR_SILENT),
    "threshold": (AlertKind.SPIKE,),
}
"""The fields that only some conditions use, as `{field: the conditions that require it}`."""


def explain_channels() -> str:
    """Return the instructions for defining a channel, in the stand-alone product or in a host project."""
    if apps.is_installed("deadletters.standalone.accounts"):
        return (
            "To define a channel, set the environment variable DEADLETTERS_ALERT_URL to an Apprise URL, such as"
            " slack://A/B/C, and restart. DEADLETTERS_ALERT_CHANNELS takes further channels, as name=URL."
        )
    return (
        'To define a channel, add a name and an Apprise URL to the setting DEADLETTERS["ALERT_CHANNELS"], such as'
        ' {"default": "slack://A/B/C"}, and restart.'
    )


class AlertRuleForm(OptimisticLockForm):
    channel = forms.ChoiceField()
    source = forms.ChoiceField(required=False, help_text="Only the letters, runs and workers of this source.")

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for name in KINDS_BY_FIELD.keys() & self.fields.keys():  # A read-only page has no fields.
            self.fields[name].required = False
            self.fields[name].help_text = f"{self.fields[name].help_text} Other conditions ignore it."
        if isinstance(field := self.fields.get("source"), forms.ChoiceField):
            field.choices = get_source_choices(self.instance.source)
        if isinstance(field := self.fields.get("channel"), forms.ChoiceField):
            labels = {name: name for name in alerts_conf().alert_channels}
            if stored := self.instance.channel:  # A rule can still be disabled after its channel has been removed.
                labels.setdefault(stored, f"{stored} (not defined)")
            field.choices = list(labels.items()) or [("", "No channel is defined")]

    def clean(self) -> None:
        """Require the fields that the chosen condition needs.

        The other fields in `KINDS_BY_FIELD` may be left empty. Such a field keeps its stored value, or gets its default
        in a new rule.
        """
        super().clean()
        kind = self.cleaned_data.get("kind")
        if kind == AlertKind.CONNECTOR_SILENT and is_queue(self.cleaned_data.get("source", "")):
            message = "This source is a queue and has no connector. Use the condition “Workers silent”."
            self.add_error("source", forms.ValidationError(message, code="no_connector"))
        if kind == AlertKind.NO_WORKER and is_queue(self.cleaned_data.get("source", "")):
            message = "This source is a built-in queue. The condition “Incident” reports its missing workers."
            self.add_error("source", forms.ValidationError(message, code="no_celery_source"))
        if kind == AlertKind.SUMMARY and is_pager(self.cleaned_data.get("channel", "")):
            message = "A summary would wake the on-call operator every day. Choose a channel that is not a pager."
            self.add_error("channel", forms.ValidationError(message, code="summary_to_pager"))
        for name, kinds in KINDS_BY_FIELD.items():
            if name in self.cleaned_data and not self.cleaned_data[name]:
                if kind in kinds:
                    self.add_error(name, forms.ValidationError("This condition needs a value.", code="required"))
                else:
                    self.cleaned_data[name] = getattr(self.instance, name)


@admin.register(AlertRule)
class AlertRuleAdmin(AuditedAdmin):
    audit_name = "alert_rule"
    has_sources = True
    form = AlertRuleForm
    ordering = ("name", "id")
    list_display = ("name", "condition", "channel", source_name, "message_type", "is_enabled")
    help_texts = {
        "name": "A name that identifies this rule, such as “Payments on call”.",
        "kind": "What to notify about. “Incident” suits most teams.",
        "is_enabled": "Clear this to keep the rule without checking it.",
    }

    @admin.display(ordering="kind")
    def condition(self, rule: AlertRule) -> str:
        """Return the label of a rule's condition. An Incident rule shows its `scope`: which incidents it reports."""
        return rule.get_scope_display() if rule.kind == AlertKind.INCIDENT else rule.get_kind_display()

    def get_help_texts(self) -> dict[str, Any]:
        return super().get_help_texts() | {"channel": explain_channels()}

    def get_sources(self, obj: AlertRule) -> list[str] | None:
        return [obj.source] if obj.source else None

    def get_changeform_initial_data(self, request: HttpRequest) -> dict[str, Any]:
        """Prefill a new rule from a letter of a failure group, if the URL has a `group` parameter."""
        if "group" not in request.GET:
            return dict(super().get_changeform_initial_data(request))
        letter = find_example(request.GET, get_allowed_sources(request.user, *self.get_permissions("add")))
        if letter is None:
            message = "The form was not prefilled: the group has no letter with usable values."
            self.message_user(request, message, messages.WARNING)
            return {}
        return {
            # The name and the message type are cut to the `max_length` of their fields.
            "name": f"Incidents of {letter.message_type}"[:100],
            "kind": AlertKind.INCIDENT,
            "source": letter.source_table,
            "message_type": letter.message_type[:TYPE_PREFIX],
        }

    def save_model(self, request: HttpRequest, obj: AlertRule, form: Any, change: bool) -> None:
        super().save_model(request, obj, form, change)
        if change and "channel" in form.changed_data and obj.kind == AlertKind.INCIDENT:
            forget_notifications(obj)  # Unfinished incidents are then announced again, on the new channel.

    def response_add(self, request: HttpRequest, obj: Any, post_url_continue: str | None = None) -> HttpResponse:
        if TEST_BUTTON in request.POST:
            return self._send_test(request, obj)
        return super().response_add(request, obj, post_url_continue)

    def response_change(self, request: HttpRequest, obj: Any) -> HttpResponse:
        if TEST_BUTTON in request.POST:
            return self._send_test(request, obj)
        return super().response_change(request, obj)

    def _send_test(self, request: HttpRequest, rule: AlertRule) -> HttpResponse:
        """Send a test notification for a rule that has just been saved, and show the result on the rule's page."""
        actor = log.authorize(request.user, permissions.VIEW)
        log.record(actor=actor, action="alert_test", after={"name": rule.name, "channel": rule.channel})
        try:
            send_test(rule)
        except AlertNotSent as error:
            self.message_user(request, f"The rule was saved, but the test failed. {error}", messages.ERROR)
        else:
            self.message_user(request, f"The rule was saved, and {rule.channel} accepted the test.", messages.SUCCESS)
        url = reverse("admin:deadletters_alerts_alertrule_change", args=[rule.pk], current_app=self.admin_site.name)
        return HttpResponseRedirect(url)
