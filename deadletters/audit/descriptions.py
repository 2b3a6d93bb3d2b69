"""Summarize an audit entry in one line.

An entry (`OperatorAction`) stores an action code, such as "run_start", and the old and new values as the JSON objects
`before` and `after`. `describe()` turns these into a one-line summary, starting from the text in `ACTIONS`.

For example, the action "user_added" with `after={"name": "ann"}` has the label "Add user" and the summary
"Added the user “ann”". A summary starts with a verb, so that the audit log can put the user before it.

In this module, an argument named `action` is a whole entry, and `code` is its action code.

Other programs can write to the audit table, so nothing here assumes a known action or a particular JSON shape.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from django.utils.text import Truncator
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from deadletters.audit import changes
from deadletters.audit.action_texts import ACTIONS, get_action_label
from deadletters.base.labels import get_label, source_label
from deadletters.models import Disposition, GroupState, OperatorAction, PolicyMode, RecoveryStatus

MAX_SUMMARY_CHANGES = 3
MAX_SUMMARY_VALUE_LENGTH = 60

_CANCELLATION_KEYS = ("withdrawn", "too_late", "has_more")
"""The keys of `after` that an action records if it has also tried to cancel recoveries, as a hold does.

`withdrawn` counts the recoveries that were cancelled in time, and `too_late` those that may still run. `has_more` is
true if further recoveries remained.
"""
_ACTIONS_WITH_COUNTS = ("run_start", "run_end_wait", "run_stop", "download_payload", "retire_subscription")
"""The actions whose summary ends with the recorded counts, such as "3 letters"."""
_CLOSED = (RecoveryStatus.PERMANENTLY_FAILED, RecoveryStatus.RECOVERED, RecoveryStatus.REDELIVERED)
_CLOSED_GROUP_STATES = (GroupState.FIXED, GroupState.RESOLVED)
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
_LIST_KEYS = ("groups", "permissions", "user_permissions")  # Their values are names, separated by commas.


def describe(action: OperatorAction, target: str = "") -> str:
    """Summarize an entry in a phrase whose subject is its user, such as "Assigned the group to vera".

    `target` replaces the words for the affected object, such as "the group". The caller must mask the result.
    """
    code = action.action
    before, after = changes.as_mapping(action.before), changes.as_mapping(action.after)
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
    before, after = changes.as_mapping(action.before), changes.as_mapping(action.after)
    names = [name for name in changes.list_changed_keys(before, after) if name in before and name in after]
    names = [name for name in names if name not in ("is_active", "lifted_at", "lifted_by", "position")]
    phrases = [_describe_change(name, before[name], after[name]) for name in names[:MAX_SUMMARY_CHANGES]]
    if len(names) > MAX_SUMMARY_CHANGES:
        phrases.append(_("and %(count)s more") % {"count": len(names) - MAX_SUMMARY_CHANGES})
    return f"{summary} ({'; '.join(phrases)})" if phrases else summary


def _describe_change(name: str, old: object, new: object) -> str:
    def shorten(value: object) -> str:
        return Truncator(changes.format_value(name, value)).chars(MAX_SUMMARY_VALUE_LENGTH)

    text = _("%(field)s from %(old)s to %(new)s")
    if name in _LIST_KEYS:
        old_names, new_names = set(str(old).split(", ")), set(str(new).split(", "))
        old, new = (", ".join(sorted(names - {""})) for names in (old_names - new_names, new_names - old_names))
    if old in (None, ""):
        text = _("added %(new)s") if name in _LIST_KEYS else _("%(field)s set to %(new)s")
    elif new in (None, ""):
        text = _("removed %(old)s") if name in _LIST_KEYS else _("%(field)s cleared")
    return text % {"field": changes.get_field_label(name), "old": shorten(old), "new": shorten(new)}


def _name_target(action: OperatorAction) -> str:
    """Return the words for the most specific object that an entry affected."""
    if action.dead_letter_id:
        return _("the letter")
    if action.run_id:
        return _("the run")
    if action.group_id:
        return _("the group")
    if action.action.startswith("legal_hold_"):  # A hold on a subject. An erasure replaces the recorded ID.
        hold = changes.mask_subject_id(changes.as_mapping(action.after or action.before))
        parts = [changes.format_value(key, hold[key]) for key in ("subject_type", "subject_id") if hold.get(key)]
        return " ".join(Truncator(part).chars(MAX_SUMMARY_VALUE_LENGTH) for part in parts) or _("a subject")
    return _("the message")


def _describe_triage(action: OperatorAction, target: str) -> str:
    """Summarize a "triage" entry, such as "Held the letter, and assigned it to vera"."""
    before, after = changes.as_mapping(action.before), changes.as_mapping(action.after)
    formats = [_get_decision_format(before, after)]
    for name, (if_set, if_cleared) in _TRIAGE_FORMATS.items():
        if name == "owner" and action.actor and after.get(name) == action.actor:
            formats.append(_("Took %(target)s"))
        elif name in after and (after[name] or before.get(name)):
            formats.append(str(if_set if after[name] else if_cleared))
    first, *others = [text for text in formats if text] or [""]
    if not first:
        labels = ", ".join(change.label for change in changes.get_changes(action, _CANCELLATION_KEYS))
        text = _("Changed the %(fields)s of %(target)s") if labels else _("Repeated a request for %(target)s")
        return text % {"fields": labels, "target": target}

    values = defaultdict(str, {name: changes.format_value(name, value) for name, value in after.items()})
    summary = first % (values | {"target": target})
    for text in others:
        phrase = lower_first(text % (values | {"target": _("it")}))
        summary = _("%(summary)s, and %(phrase)s") % {"summary": summary, "phrase": phrase}
    return summary


def _get_decision_format(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the format string for a triage entry's change of status, such as a hold. Return "" if it has none."""
    was_closed = before.get("recovery_status") in _CLOSED or before.get("state") in _CLOSED_GROUP_STATES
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
    recorded = {**changes.as_mapping(after.get("plan")), **after}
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
