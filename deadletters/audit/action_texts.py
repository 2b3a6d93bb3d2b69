"""The label and the summary of each action code of the audit log."""

from django.utils.translation import gettext_lazy

from deadletters.base.labels import get_title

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


def get_action_label(code: str) -> str:
    """Return the short name of an action code, such as "Start run" for "run_start"."""
    if code not in ACTIONS:
        return get_title(code)
    label, _summary = ACTIONS[code]
    return str(label)
