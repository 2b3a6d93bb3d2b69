"""Human-readable text for audit entries.

An entry (`OperatorAction`) stores an action code, such as "run_start", and the old and new values as the JSON objects
`before` and `after`. `describe()` turns these into a one-line summary, starting from the text in `ACTIONS`.
`get_changes()` lists the values field by field.

For example, the action "user_added" with `after={"name": "ann"}` has the label "Add user" and the summary
"Added the user “ann”". A summary starts with a verb, so that the audit log can put the user before it.

In this module, an argument named `action` is a whole entry, and `code` is its action code.

Other programs can write to the audit table, so nothing here assumes a known action or a particular JSON shape.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple

from django.db.models import Choices
from django.utils import timezone
from django.utils.text import Truncator
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from deadletters.audit.queries import MAX_JSON_LENGTH
from deadletters.base.labels import get_label, get_title, source_label
from deadletters.common.json_text import dump_json
from deadletters.common.text import truncate
from deadletters.models import Disposition, GroupState, HoldReason, OperatorAction, PolicyMode, RecoveryStatus
from queues.masking.documents import mask, mask_json
from queues.masking.text import MASK, is_secret, mask_subject

MAX_VALUE_LENGTH = 300
MAX_SUMMARY_CHANGES = 3
MAX_SUMMARY_VALUE_LENGTH = 60

ACTIONS = {
    "recover": (gettext_lazy("Recover"), gettext_lazy("Sent %(target)s back to its queue")),
    "triage": (gettext_lazy("Triage"), gettext_lazy("Changed %(target)s")),
    "bulk_triage": (gettext_lazy("Bulk triage"), gettext_lazy("Applied “%(action)s” to %(amount)s")),
    "bulk_triage_start": (
        gettext_lazy("Start bulk triage"),
        gettext_lazy("Began to apply “%(action)s” to %(selected)s selected letters"),
    ),
    "bulk_start": (
        gettext_lazy("Start bulk action"),
        gettext_lazy("Began to apply “%(action)s” to %(selected)s selected messages"),
    ),
    "cancel_recoveries": (gettext_lazy("Cancel recoveries"), gettext_lazy("Cancelled the recoveries of a selection")),
    "hold_restored": (gettext_lazy("Hold after restore"), gettext_lazy("Held %(target)s after a database restore")),
    "release_restored": (
        gettext_lazy("Release after restore"),
        gettext_lazy("Released %(target)s from the hold of a database restore"),
    ),
    "close_duplicate": (
        gettext_lazy("Close duplicate"),
        gettext_lazy("Closed %(target)s, because the same call returned without an error in another letter"),
    ),
    "hold_older_run": (
        gettext_lazy("Hold an older run"),
        gettext_lazy("Held %(target)s, because a newer run of its schedule was recovered"),
    ),
    "release_refused": (
        gettext_lazy("Release after a refusal"),
        gettext_lazy("Released %(target)s after a refused recovery, because the build or the destination has changed"),
    ),
    "hold_noted": (
        gettext_lazy("Hold after a skip"),
        gettext_lazy("Skipped %(target)s in a run because of a note, and held it"),
    ),
    "merge_groups": (gettext_lazy("Merge groups"), gettext_lazy("Merged other groups into %(target)s")),
    "unmerge_group": (gettext_lazy("Unmerge group"), gettext_lazy("Undid a merge of %(target)s")),
    "note": (gettext_lazy("Note"), gettext_lazy("Added a note")),
    "note_hold": (gettext_lazy("Hold after a note"), gettext_lazy("Held %(target)s for inspection with a note")),
    "end_operator_hold": (
        gettext_lazy("End an operator’s hold"),
        gettext_lazy("Ended an operator’s hold on %(target)s, which a note still holds"),
    ),
    "subject_note": (gettext_lazy("Subject note"), gettext_lazy("Added a note to a subject of type %(subject_type)s")),
    "delete_note": (gettext_lazy("Delete note"), gettext_lazy("Deleted a note by %(author)s")),
    "edit": (gettext_lazy("Edit payload"), gettext_lazy("Edited the payload of %(target)s")),
    "restore": (
        gettext_lazy("Restore payload"),
        gettext_lazy("Restored version %(restored)s of the payload of %(target)s"),
    ),
    "purge": (gettext_lazy("Purge"), gettext_lazy("Purged %(target)s")),
    "erase_hold": (
        gettext_lazy("Hold after an erasure"),
        gettext_lazy("Held %(target)s, which an erased subject shares with another subject"),
    ),
    "erase_start": (gettext_lazy("Start erasure"), gettext_lazy("Began to erase a subject of type %(subject_type)s")),
    "erase_finish": (
        gettext_lazy("Finish erasure"),
        gettext_lazy("Erased %(amount)s of a subject, and kept %(kept_letters)s"),
    ),
    "retention": (gettext_lazy("Retention"), gettext_lazy("Deleted %(amount)s after the retention period")),
    "unarchive": (gettext_lazy("Unarchive"), gettext_lazy("Restored %(target)s from an archive")),
    "import": (gettext_lazy("Import"), gettext_lazy("Started an import from %(source)s")),
    "report": (gettext_lazy("Report"), gettext_lazy("Reported %(target)s to %(source)s")),
    "receipt": (gettext_lazy("Receipt"), gettext_lazy("Confirmed that %(target)s was processed")),
    "task_ended": (
        gettext_lazy("Task ended"),
        gettext_lazy("Closed %(target)s, because the lost task ended by itself with the state %(state)s"),
    ),
    "token_create": (gettext_lazy("Create token"), gettext_lazy("Created an API token for %(user)s")),
    "token_revoke": (gettext_lazy("Revoke token"), gettext_lazy("Revoked an API token of %(user)s")),
    "source_add": (gettext_lazy("Add source"), gettext_lazy("Added the source %(source)s")),
    "source_rotate": (gettext_lazy("Rotate source token"), gettext_lazy("Issued a new token for %(source)s")),
    "source_revoke": (gettext_lazy("Revoke source token"), gettext_lazy("Revoked a token of %(source)s")),
    "source_remove": (gettext_lazy("Remove source"), gettext_lazy("Removed the source %(source)s")),
    "alert_rule_added": (gettext_lazy("Add alert rule"), gettext_lazy("Added the alert rule “%(name)s”")),
    "alert_rule_changed": (gettext_lazy("Change alert rule"), gettext_lazy("Changed the alert rule “%(name)s”")),
    "alert_rule_deleted": (gettext_lazy("Delete alert rule"), gettext_lazy("Deleted the alert rule “%(name)s”")),
    "policy_added": (gettext_lazy("Add policy"), gettext_lazy("Added the policy “%(name)s”")),
    "policy_changed": (gettext_lazy("Change policy"), gettext_lazy("Changed the policy “%(name)s”")),
    "policy_moved": (gettext_lazy("Move policy"), gettext_lazy("Moved the policy “%(name)s” below “%(below)s”")),
    "policy_deleted": (gettext_lazy("Delete policy"), gettext_lazy("Deleted the policy “%(name)s”")),
    "subject_rule_added": (gettext_lazy("Add subject rule"), gettext_lazy("Added a rule for “%(subject_type)s”")),
    "subject_rule_changed": (
        gettext_lazy("Change subject rule"),
        gettext_lazy("Changed a rule for “%(subject_type)s”"),
    ),
    "subject_rule_deleted": (
        gettext_lazy("Delete subject rule"),
        gettext_lazy("Deleted a rule for “%(subject_type)s”"),
    ),
    "source_limit_added": (gettext_lazy("Add source limit"), gettext_lazy("Limited the auth group “%(name)s”")),
    "source_limit_changed": (gettext_lazy("Change source limit"), gettext_lazy("Changed the sources of “%(name)s”")),
    "source_limit_deleted": (gettext_lazy("Delete source limit"), gettext_lazy("Lifted the limit of “%(name)s”")),
    "legal_hold_added": (gettext_lazy("Add legal hold"), gettext_lazy("Placed a legal hold on %(target)s")),
    "legal_hold_changed": (gettext_lazy("Change legal hold"), gettext_lazy("Changed the legal hold on %(target)s")),
    "legal_hold_deleted": (gettext_lazy("Delete legal hold"), gettext_lazy("Deleted the legal hold on %(target)s")),
    "alert_test": (gettext_lazy("Test alert"), gettext_lazy("Requested a test notification for %(channel)s")),
    "alert_delivered": (gettext_lazy("First alert"), gettext_lazy("Delivered the first alert, to %(channel)s")),
    "beat_task_added": (gettext_lazy("Add periodic task"), gettext_lazy("Added the periodic task “%(name)s”")),
    "beat_task_changed": (gettext_lazy("Change periodic task"), gettext_lazy("Changed the periodic task “%(name)s”")),
    "beat_task_deleted": (gettext_lazy("Delete periodic task"), gettext_lazy("Deleted the periodic task “%(name)s”")),
    "beat_task_run": (gettext_lazy("Run periodic task"), gettext_lazy("Requested a run of the task “%(name)s”")),
    "beat_task_run_failed": (
        gettext_lazy("Run periodic task: error"),
        gettext_lazy("Got no confirmation that the task “%(name)s” was sent"),
    ),
    "beat_schedule_added": (gettext_lazy("Add schedule"), gettext_lazy("Added the schedule “%(name)s”")),
    "beat_schedule_changed": (gettext_lazy("Change schedule"), gettext_lazy("Changed a schedule to “%(name)s”")),
    "beat_schedule_deleted": (gettext_lazy("Delete schedule"), gettext_lazy("Deleted the schedule “%(name)s”")),
    "user_added": (gettext_lazy("Add user"), gettext_lazy("Added the user “%(name)s”")),
    "user_changed": (gettext_lazy("Change user"), gettext_lazy("Changed the user “%(name)s”")),
    "user_deleted": (gettext_lazy("Delete user"), gettext_lazy("Deleted the user “%(name)s”")),
    "auth_group_added": (gettext_lazy("Add auth group"), gettext_lazy("Added the auth group “%(name)s”")),
    "auth_group_changed": (gettext_lazy("Change auth group"), gettext_lazy("Changed the auth group “%(name)s”")),
    "auth_group_deleted": (gettext_lazy("Delete auth group"), gettext_lazy("Deleted the auth group “%(name)s”")),
    "social_account_added": (gettext_lazy("Add social account"), gettext_lazy("Added the social account “%(name)s”")),
    "social_account_changed": (
        gettext_lazy("Change social account"),
        gettext_lazy("Changed the social account “%(name)s”"),
    ),
    "social_account_deleted": (
        gettext_lazy("Delete social account"),
        gettext_lazy("Deleted the social account “%(name)s”"),
    ),
    "user_password_changed": (gettext_lazy("Change password"), gettext_lazy("Changed the password of “%(name)s”")),
    "authenticator_deleted": (
        gettext_lazy("Delete authenticator"),
        gettext_lazy("Deleted an authenticator of “%(user)s”"),
    ),
    "account_sign_in": (gettext_lazy("Sign in"), gettext_lazy("Signed in")),
    "account_sign_in_failed": (
        gettext_lazy("Failed sign-in"),
        gettext_lazy("Failed to sign in, because the username or password was wrong"),
    ),
    "account_sign_in_code_failed": (gettext_lazy("Wrong code"), gettext_lazy("Entered a wrong authenticator code")),
    "account_factor_added": (gettext_lazy("Add second factor"), gettext_lazy("Turned on two-factor authentication")),
    "account_factor_removed": (
        gettext_lazy("Remove second factor"),
        gettext_lazy("Turned off two-factor authentication"),
    ),
    "account_codes_replaced": (gettext_lazy("Replace recovery codes"), gettext_lazy("Replaced the recovery codes")),
    "account_audit_export": (gettext_lazy("Export audit log"), gettext_lazy("Exported the audit log as %(format)s")),
    "denied": (gettext_lazy("Access denied"), gettext_lazy("Was denied access to %(method)s %(path)s")),
    "reveal": (gettext_lazy("Reveal"), gettext_lazy("Revealed a masked value of %(target)s")),
    "export": (gettext_lazy("Export"), gettext_lazy("Exported %(target)s as %(format)s")),
    "download_payload": (
        gettext_lazy("Download payload"),
        gettext_lazy("Downloaded the unmasked payload of %(target)s"),
    ),
    "choose_destination": (
        gettext_lazy("Choose destination"),
        gettext_lazy("Chose the destination %(destination)s for %(target)s"),
    ),
    "reset_destination": (
        gettext_lazy("Reset destination"),
        gettext_lazy("Removed the choice of a destination for %(target)s"),
    ),
    "run_prepare": (gettext_lazy("Prepare run"), gettext_lazy("Prepared %(target)s")),
    "run_patch": (gettext_lazy("Set patch"), gettext_lazy("Set a JSON Patch for the letters of %(target)s")),
    "run_remove_patch": (gettext_lazy("Remove patch"), gettext_lazy("Removed the JSON Patch from %(target)s")),
    "run_start": (gettext_lazy("Start run"), gettext_lazy("Started %(target)s")),
    "run_pause": (gettext_lazy("Pause run"), gettext_lazy("Paused %(target)s")),
    "run_pause_canary": (
        gettext_lazy("Pause after first letters"),
        gettext_lazy("Paused %(target)s, because the failure of a letter tried first might not be reported"),
    ),
    "run_resume": (gettext_lazy("Resume run"), gettext_lazy("Resumed %(target)s")),
    "run_end_wait": (gettext_lazy("End wait"), gettext_lazy("Ended the wait of %(target)s")),
    "run_stop": (gettext_lazy("Stop run"), gettext_lazy("Stopped %(target)s")),
    "run_wait": (gettext_lazy("Wait for an error"), gettext_lazy("Made %(target)s wait for the error to clear")),
    "run_wait_again": (
        gettext_lazy("Wait again"),
        gettext_lazy("Made %(target)s wait again, because the error has returned"),
    ),
    "run_continue": (
        gettext_lazy("Error cleared"),
        gettext_lazy("Continued %(target)s, because a letter has succeeded"),
    ),
    "run_wait_failed": (
        gettext_lazy("Stop waiting"),
        gettext_lazy("Stopped waiting for the error of %(target)s to clear"),
    ),
    "run_now": (gettext_lazy("Run now"), gettext_lazy("Requested the immediate delivery of %(target)s")),
    "stop": (gettext_lazy("Stop message"), gettext_lazy("Stopped %(target)s")),
    "dead_letter": (gettext_lazy("Dead-letter"), gettext_lazy("Moved %(target)s out of its queue")),
    "bulk_messages": (gettext_lazy("Bulk action on messages"), gettext_lazy("Applied “%(action)s” to %(amount)s")),
    "unblock_stream": (gettext_lazy("Unblock stream"), gettext_lazy("Unblocked a stream")),
    "pause": (gettext_lazy("Pause queue"), gettext_lazy("Paused %(pause_target)s")),
    "change_pause": (gettext_lazy("Change pause"), gettext_lazy("Changed the pause of %(pause_target)s")),
    "resume": (gettext_lazy("Resume queue"), gettext_lazy("Ended a pause of %(pause_target)s")),
    "pause_recovery": (gettext_lazy("Pause recovery"), gettext_lazy("Paused recovery for %(sources)s")),
    "resume_recovery": (gettext_lazy("Resume recovery"), gettext_lazy("Ended a pause of recovery for %(sources)s")),
    "retry_destination": (gettext_lazy("Retry destination"), gettext_lazy("Retried destination %(destination)s")),
    "retire_subscription": (gettext_lazy("Retire subscription"), gettext_lazy("Retired %(perspective)s")),
    "save_view": (gettext_lazy("Save view"), gettext_lazy("Saved the view “%(view)s”")),
    "change_view": (gettext_lazy("Change view"), gettext_lazy("Changed the view “%(view)s”")),
    "remove_view": (gettext_lazy("Remove view"), gettext_lazy("Removed the view “%(view)s”")),
}
"""`(label, summary)` by action code. A summary's placeholders are filled from the entry's `after` or `before`.

`target` is the affected letter, run, group or message, and `amount` a phrase such as "73 letters".
"""

_CANCELLATION_KEYS = ("withdrawn", "too_late", "has_more")
"""The keys of `after` that an action records if it has also tried to cancel recoveries, as a hold does.

`withdrawn` counts the recoveries that were cancelled in time, and `too_late` those that may still run. `has_more` is
true if further recoveries remained.
"""
_ACTIONS_WITH_COUNTS = (
    "run_start",
    "run_end_wait",
    "run_stop",
    "download_payload",
    "retire_subscription",
)
"""The actions whose summary ends with the recorded counts, such as "3 letters"."""
_CLOSED = (RecoveryStatus.PERMANENTLY_FAILED, RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED)
_TRIAGE_FORMATS = {
    "owner": (gettext_lazy("Assigned %(target)s to %(owner)s"), gettext_lazy("Unassigned %(target)s")),
    "muted_until": (gettext_lazy("Muted %(target)s until %(muted_until)s"), gettext_lazy("Unmuted %(target)s")),
    "ticket": (
        gettext_lazy("Linked %(target)s to the ticket %(ticket)s"),
        gettext_lazy("Removed the ticket from %(target)s"),
    ),
    "runbook": (
        gettext_lazy("Linked %(target)s to the runbook %(runbook)s"),
        gettext_lazy("Removed the runbook from %(target)s"),
    ),
}
"""For each field of a "triage" entry, the summary if the field was set, and the summary if it was cleared."""
# Labels for the keys of `before` and `after`. Any other key gets its label from `get_label()`.
_FIELD_LABELS = {
    "operator_disposition": gettext_lazy("requested"),
    "fixed_in_generation": gettext_lazy("resolved in build"),
    "muted_until_generation": gettext_lazy("muted until build"),  # Only in old entries.
    "perspective": gettext_lazy("perspective"),
    "type": gettext_lazy("type"),
    "author": gettext_lazy("author"),
    "recovery_status": gettext_lazy("status"),
    "hold_reason": gettext_lazy("hold reason"),
    "task": gettext_lazy("task"),
    "mode": gettext_lazy("mode"),
    "state": gettext_lazy("status"),
    "message_type": gettext_lazy("task"),
    "subject_id": gettext_lazy("subject ID"),
    "is_active": gettext_lazy("active"),
    "is_enabled": gettext_lazy("enabled"),
    "is_staff": gettext_lazy("staff status"),
    "is_superuser": gettext_lazy("superuser status"),
    "max_recoveries": gettext_lazy("limit"),
    "retries_after_deploy": gettext_lazy("retry after a deploy"),
    "first_delay_seconds": gettext_lazy("first delay (seconds)"),
    "interval_seconds": gettext_lazy("interval (seconds)"),
    "sources": gettext_lazy("sources"),
    "messages": gettext_lazy("messages"),
    "too_late": gettext_lazy("too late"),
    "need_person": gettext_lazy("to be recovered manually"),
    "above": gettext_lazy("above"),
    "below": gettext_lazy("below"),
    "suffix": gettext_lazy("end of the token"),
    "grace_hours": gettext_lazy("hours until older tokens expire"),
    "muted_until_count": gettext_lazy("muted until letter count"),  # Only in old entries.
}
# IDs that no page shows, or that the entry has as its target.
_HIDDEN_KEYS = ("id", "note_id", "schedule_id", "auth_group_id", "dead_letter_id", "group_id")
_TIME_KEYS = ("until", "_at", "scheduled_for")  # The ends of the keys whose values are ISO times.
_LIST_KEYS = ("groups", "permissions", "user_permissions")  # Their values are names, separated by commas.
_NOTHING = "–"
# The keys whose values are model choices. Such a value is shown as the label of its choice.
_FIELD_CHOICES: dict[str, type[Choices]] = {
    "operator_disposition": Disposition,
    "recovery_status": RecoveryStatus,
    "hold_reason": HoldReason,
    "state": GroupState,
    "mode": PolicyMode,
}


class FieldChange(NamedTuple):
    """The displayed values of one field before and after a change. None means that the value was not recorded."""

    label: str
    before: object
    after: object


def get_action_label(code: str) -> str:
    """Return the short name of an action code, such as "Start run" for "run_start"."""
    if code not in ACTIONS:
        return get_title(code)
    label, _summary = ACTIONS[code]
    return str(label)


def get_changes(action: OperatorAction, exclude: Collection[str] = ()) -> list[FieldChange]:
    """Return the old and new value of each field that an audit entry has changed, with secrets masked."""
    before, after = (mask_subject_id(as_mapping(values)) for values in (action.before, action.after))
    return [
        FieldChange(
            label=get_field_label(name),
            before=format_value(name, before[name]) if name in before else None,
            after=format_value(name, after[name]) if name in after else None,
        )
        for name in list_changed_keys(before, after)
        if name not in exclude
    ]


def list_changed_keys(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the keys whose values differ. A missing value equals an empty one."""
    pairs = {name: (before.get(name), after.get(name)) for name in {**before, **after} if name not in _HIDDEN_KEYS}
    return [name for name, (old, new) in pairs.items() if old != new and not (old in (None, "") and new in (None, ""))]


def mask_values(text: str) -> str:
    """Mask the JSON text of an entry's `before` or `after`, which is cut off if it exceeds `MAX_JSON_LENGTH`."""
    document = mask_json(text, is_complete=len(text) <= MAX_JSON_LENGTH)
    if isinstance(document.value, dict):
        document = replace(document, value=mask_subject_id(document.value))
    return document.text


def mask_subject_id(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return recorded values with their "subject_id" masked according to their "subject_type", as for a legal hold."""
    if not values.get("subject_id"):
        return values
    subject_type = str(values.get("subject_type") or MASK)
    if MASK in subject_type:  # The type was cut off or is masked already, so assume that it makes the ID a secret.
        return {**values, "subject_id": MASK}
    return {**values, "subject_id": mask_subject(subject_type, str(values["subject_id"]))}


def describe(action: OperatorAction, target: str = "") -> str:
    """Summarize an entry in a phrase whose subject is its user, such as "Assigned the group to vera".

    `target` replaces the words for the affected object, such as "the group". The caller must mask the result.
    """
    code = action.action
    before, after = as_mapping(action.before), as_mapping(action.after)
    with_letters = not (target and code == "run_start")  # A run's title already has its number of letters.
    target = target or _name_target(action)
    # Without `after`, the summary of a recovery or an export would lack its outcome or format.
    if code not in ACTIONS or (code in ("recover", "export") and not after):
        return _("Performed “%(action)s”") % {"action": get_action_label(code)}
    if code == "triage" and after:
        return ", ".join([_describe_triage(action, target), *_format_counts(after)])

    values = _get_summary_values(code, before, after)
    values["target"] = target
    summary = _get_summary_format(code, before, after) % values

    # Point out when a recovery policy starts or stops repeating tasks that may already have done their work.
    if _has_repeat_mode(before) != _has_repeat_mode(after):
        summary = _describe_repeat_mode(summary, before, after)
    elif code.endswith("_changed") or code == "change_pause":
        summary = _describe_changes(summary, action)
    if code in ("edit", "restore"):  # Both actions save a new version of a letter's payload.
        return _("%(summary)s, creating version %(version)s") % {"summary": summary, "version": values["version"]}
    if code in _ACTIONS_WITH_COUNTS or "withdrawn" in after:  # An action that cancels recoveries has counts too.
        return ", ".join([summary, *_format_counts(after, with_letters=with_letters)])
    return summary


def _describe_changes(summary: str, action: OperatorAction) -> str:
    """Extend a summary with the first changes that it does not express yet, such as "limit from 3 to 5"."""
    before, after = as_mapping(action.before), as_mapping(action.after)
    names = [name for name in list_changed_keys(before, after) if name in before and name in after]
    names = [name for name in names if name not in ("is_active", "lifted_at", "lifted_by", "position")]
    phrases = [_describe_change(name, before[name], after[name]) for name in names[:MAX_SUMMARY_CHANGES]]
    if len(names) > MAX_SUMMARY_CHANGES:
        phrases.append(_("and %(count)s more") % {"count": len(names) - MAX_SUMMARY_CHANGES})
    return f"{summary} ({'; '.join(phrases)})" if phrases else summary


def _describe_change(name: str, old: object, new: object) -> str:
    def shorten(value: object) -> str:
        return Truncator(format_value(name, value)).chars(MAX_SUMMARY_VALUE_LENGTH)

    text = _("%(field)s from %(old)s to %(new)s")
    if name in _LIST_KEYS:
        old_names, new_names = set(str(old).split(", ")), set(str(new).split(", "))
        old, new = (", ".join(sorted(names - {""})) for names in (old_names - new_names, new_names - old_names))
    if old in (None, ""):
        text = _("added %(new)s") if name in _LIST_KEYS else _("%(field)s set to %(new)s")
    elif new in (None, ""):
        text = _("removed %(old)s") if name in _LIST_KEYS else _("%(field)s cleared")
    return text % {"field": get_field_label(name), "old": shorten(old), "new": shorten(new)}


def get_field_label(name: str) -> str:
    return str(_FIELD_LABELS.get(name) or get_label(name))


def _name_target(action: OperatorAction) -> str:
    """Return the words for the most specific object that an entry affected."""
    if action.dead_letter_id:
        return _("the letter")
    if action.run_id:
        return _("the run")
    if action.group_id:
        return _("the group")
    if action.action.startswith("legal_hold_"):  # A hold on a subject. An erasure replaces the recorded ID.
        hold = mask_subject_id(as_mapping(action.after or action.before))
        parts = [format_value(key, hold[key]) for key in ("subject_type", "subject_id") if hold.get(key)]
        return " ".join(Truncator(part).chars(MAX_SUMMARY_VALUE_LENGTH) for part in parts) or _("a subject")
    return _("the message")


def _describe_triage(action: OperatorAction, target: str) -> str:
    """Summarize a "triage" entry, such as "Held the letter, and assigned it to vera"."""
    before, after = as_mapping(action.before), as_mapping(action.after)
    formats = [_get_decision_format(before, after)]
    for name, (if_set, if_cleared) in _TRIAGE_FORMATS.items():
        if name == "owner" and action.actor and after.get(name) == action.actor:
            formats.append(_("Took %(target)s"))
        elif name in after and (after[name] or before.get(name)):
            formats.append(str(if_set if after[name] else if_cleared))
    first, *others = [text for text in formats if text] or [""]
    if not first:
        labels = ", ".join(change.label for change in get_changes(action, _CANCELLATION_KEYS))
        text = _("Changed the %(fields)s of %(target)s") if labels else _("Repeated a request for %(target)s")
        return text % {"fields": labels, "target": target}

    values = defaultdict(str, {name: format_value(name, value) for name, value in after.items()})
    summary = first % (values | {"target": target})
    for text in others:
        phrase = lower_first(text % (values | {"target": _("it")}))
        summary = _("%(summary)s, and %(phrase)s") % {"summary": summary, "phrase": phrase}
    return summary


def _get_decision_format(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the format string for a triage entry's change of status, such as a hold. Return "" if it has none."""
    was_closed = before.get("recovery_status") in _CLOSED or before.get("state") in (
        GroupState.FIXED,
        GroupState.RESOLVED,
    )
    match after:
        case {"state": GroupState.FIXED, "fixed_in_generation": _build}:
            return _("Resolved %(target)s in build %(fixed_in_generation)s")
        case {"state": GroupState.FIXED | GroupState.RESOLVED}:
            return _("Resolved %(target)s")
        case {"operator_disposition": Disposition.RETRY_NOW}:
            return _("Scheduled the recovery of %(target)s")
        case {"recovery_status": RecoveryStatus.PERMANENTLY_FAILED} | {
            "operator_disposition": Disposition.MARK_PERMANENTLY_FAILED
        }:
            return _("Gave up %(target)s")
        case {"recovery_status": RecoveryStatus.HELD} | {"operator_disposition": Disposition.HOLD_INDEFINITELY}:
            return _("Reopened and held %(target)s") if was_closed else _("Held %(target)s")
        case {"recovery_status": RecoveryStatus.PENDING} | {"operator_disposition": Disposition.NONE}:
            return _("Reopened %(target)s") if was_closed else _("Released %(target)s")
    return _("Reopened %(target)s") if was_closed else ""


def lower_first(phrase: str) -> str:
    """Start a phrase with a small letter, so that it can continue a sentence."""
    return phrase[:1].lower() + phrase[1:]


def _has_repeat_mode(policy: Mapping[str, Any]) -> bool:
    """Return True if a policy, as recorded in an audit entry, has the mode `PolicyMode.REPEAT`.

    A policy in that mode recovers a task even if the task may already have done its work.
    """
    # Old entries have the flag `is_safe_to_repeat`, which `PolicyMode.REPEAT` has replaced.
    return policy.get("mode") == PolicyMode.REPEAT or bool(policy.get("is_safe_to_repeat"))


def _describe_repeat_mode(summary: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Extend the summary of a policy change to say that `PolicyMode.REPEAT` was turned on or off."""
    if _has_repeat_mode(after):
        policy = after
        text = _("%(summary)s, which recovers %(task)s of %(source)s even if it may have done its work")
    else:
        policy = before
        text = _("%(summary)s, which no longer recovers %(task)s of %(source)s if it may have done its work")
    return text % {"summary": summary, "task": policy.get("message_type"), "source": policy.get("source")}


def _get_summary_format(code: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the format string for an entry's summary.

    This is the text in `ACTIONS`, except for a few special cases, such as a recovery that was not sent.
    """
    match code:
        case "recover" if after.get("outcome") != "sent":
            return _("Tried to recover %(target)s, with the result “%(outcome)s”")
        case "stop" if after.get("outcome") == "revoked":
            return _("Stopped %(target)s and revoked its current attempt")
        # A subscription to a message type belongs either to a perspective or to a hook. Without `type`, a whole
        # perspective was retired, which the text in `ACTIONS` covers.
        case "retire_subscription" if after.get("type"):
            if after.get("perspective"):
                return _("Retired %(type)s for %(perspective)s")
            return _("Retired the hook for %(type)s")
        case "export" if after.get("filter"):  # A list was exported, and not a single letter.
            return _("Exported %(amount)s as %(format)s")
        case "bulk_triage" if after.get("action") == "note":
            return _("Added a note to %(amount)s")
    _label, summary = ACTIONS[code]
    return _get_settings_format(code, before, after) or str(summary)


def _get_settings_format(code: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the format string for the special cases of legal holds, users, policies and saved views, or ""."""
    match code:
        case "legal_hold_changed" if after.get("lifted_at") and not before.get("lifted_at"):
            return _("Lifted the legal hold on %(target)s")
        case "user_changed" if before.get("is_active") != after.get("is_active"):
            is_active = after.get("is_active") == "True"
            return _("Reactivated the user “%(name)s”") if is_active else _("Deactivated the user “%(name)s”")
        case "policy_moved" if "above" in after:
            return _("Moved the policy “%(name)s” above “%(above)s”")
        case "save_view" if after.get("shared"):
            return _("Saved and shared the view “%(view)s”")
        case "change_view" if before.get("shared") != after.get("shared"):
            return _("Shared the view “%(view)s”") if after.get("shared") else _("Unshared the view “%(view)s”")
    return ""


def _get_summary_values(code: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
    """Return the values for the placeholders of a summary. A value that was not recorded is empty."""
    recorded = after or before
    if code == "policy_deleted":  # `after` holds the deletion's effect on letters, and only `before` has the policy.
        recorded = before
    values = defaultdict(str, {name: str(value) for name, value in recorded.items() if value is not None})
    for name in ("outcome", "action", "kind"):
        values[name] = get_label(values[name])
    if code.startswith("bulk_"):  # An action on messages, such as "run_now", is itself a key of `ACTIONS`.
        values["action"] = get_action_label(str(recorded.get("action")))
    values["format"] = values["format"].upper()
    values["amount"] = _format_amount(recorded)
    # Build `pause_target`, which only the summaries of pauses use. A pause of a whole queue has only a `source`, and is
    # shown as "Inbox". A narrower pause also has a `kind` and a `value`, and is shown as "type shop.Pay (Inbox)".
    source = values["source"] = source_label(values["source"])
    values["pause_target"] = f"{values['kind']} {values['value']} ({source})" if values["value"] else source
    if values["sources"] == "*":
        values["sources"] = _("all sources")
    return values


def _format_amount(recorded: Mapping[str, Any]) -> str:
    """Return the number of rows that an export or a bulk action covered, such as "73 letters"."""
    match recorded:
        case {"letters": int(count)}:
            text = ngettext("%(count)s letter", "%(count)s letters", count)
        case {"messages": int(count)}:
            text = ngettext("%(count)s message", "%(count)s messages", count)
        case {"subjects": int(count)}:
            text = ngettext("%(count)s subject", "%(count)s subjects", count)
        case {"actions": int(count)}:
            text = ngettext("%(count)s audit entry", "%(count)s audit entries", count)
        case _:
            return _("a selection")
    return text % {"count": f"{count:,}"}


def _format_counts(after: Mapping[str, Any], *, with_letters: bool = True) -> list[str]:
    """Return a phrase such as "3 letters" for each non-zero count in an entry."""
    recorded = {**as_mapping(after.get("plan")), **after}
    counts = defaultdict(int, {name: value for name, value in recorded.items() if isinstance(value, int)})
    # The run's settings (`plan`) can ask for more canaries than there are letters to send, so cap the number.
    counts["canary"] = min(counts["canary"], counts["letters"] - counts["to_skip"])
    if not with_letters:
        counts["letters"] = 0
    formats = {
        "letters": ngettext("%(count)s letter", "%(count)s letters", counts["letters"]),
        "messages": ngettext("%(count)s message", "%(count)s messages", counts["messages"]),
        "to_skip": _("%(count)s to be skipped"),
        "canary": _("%(count)s tried first"),
        "not_sent": _("%(count)s not sent"),
        "withdrawn": ngettext("%(count)s recovery cancelled", "%(count)s recoveries cancelled", counts["withdrawn"]),
        "too_late": _("%(count)s too late to cancel"),
        "bytes": ngettext("%(count)s byte", "%(count)s bytes", counts["bytes"]),
    }
    return [text % {"count": f"{counts[name]:,}"} for name, text in formats.items() if counts[name] > 0]


def format_value(name: str, value: Any) -> str:
    """Return the recorded value of the field `name` as masked, truncated text for display."""
    value = MASK if is_secret(name) else mask(value)
    if value is None or value == "":
        return _NOTHING
    if isinstance(value, bool) or value in ("True", "False"):  # Entries about accounts have only text.
        return _("yes") if str(value) == "True" else _("no")
    if name == "source":
        value = source_label(str(value))
    elif name == "sources" and isinstance(value, list):
        value = ", ".join(source_label(str(source)) for source in value) or _NOTHING
    if name in _FIELD_CHOICES and value in _FIELD_CHOICES[name].values:
        return str(_FIELD_CHOICES[name](value).label).lower()
    if name.endswith(_TIME_KEYS):
        with suppress(ValueError, OverflowError):
            return f"{timezone.localtime(datetime.fromisoformat(str(value))):%Y-%m-%d %H:%M %Z}"
    return truncate(dump_json(value) if isinstance(value, dict | list) else str(value), MAX_VALUE_LENGTH)


def as_mapping(value: Any) -> Mapping[str, Any]:
    return value if isinstance(value, Mapping) else {}
