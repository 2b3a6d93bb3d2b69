"""The names of the permissions, and the default auth groups that have them.

`docs/how-to/access.md` says what each permission allows. `source_permissions` can limit a permission to some sources.
"""

VIEW = "deadletters.view_deadletter"
ADD_NOTE = "deadletters.add_note"
TRIAGE = "deadletters.triage"
RECOVER = "deadletters.recover"
EDIT_PAYLOAD = "deadletters.edit_payload"
REVEAL = "deadletters.reveal"
PURGE = "deadletters.purge"
REPORT = "deadletters.report"
AUDIT_ACCOUNTS = "deadletters.audit_accounts"
ADD_SUBJECT_RULE = "deadletters.add_subjectrule"
ADD_LEGAL_HOLD = "deadletters.add_legalhold"
ADD_POLICY = "deadletters.add_recoverypolicy"
CHANGE_POLICY = "deadletters.change_recoverypolicy"
DELETE_POLICY = "deadletters.delete_recoverypolicy"
CHANGE_SCHEDULE = "django_celery_beat.change_periodictask"
ADD_SOURCE = "deadletters.add_remotesource"
CHANGE_SOURCE = "deadletters.change_remotesource"
REMOVE_SOURCE = "deadletters.delete_remotesource"
MANAGE_SOURCES = (ADD_SOURCE, CHANGE_SOURCE, REMOVE_SOURCE)

IMPLIED_BY = {ADD_NOTE: (TRIAGE,)}
"""The other permissions that include a permission. Check such a permission with `source_permissions.has_permission`."""

VIEW_QUEUES = (
    "queues.view_deliverylogentry",
    "queues.view_inboxmessage",
    "queues.view_outboxmessage",
    "queues.view_perspectiveevent",
    "queues.view_storedevent",
)
"""Read access to the message tables and the delivery log in the admin."""

# The permissions to add, change and delete each configuration model. Those of a missing app are skipped.
_CONFIGURE = tuple(
    f"{app}.{action}_{model}"
    for app, model in (
        ("deadletters_alerts", "alertrule"),
        ("deadletters", "recoverypolicy"),
        ("deadletters", "legalhold"),
        ("deadletters", "subjectrule"),
        ("queues", "sourcepause"),
    )
    for action in ("add", "change", "delete")
)

LEADS = "Deadletters Leads"
GROUPS = {
    "Deadletters Viewers": (VIEW, *VIEW_QUEUES),
    "Deadletters Support": (VIEW, *VIEW_QUEUES, ADD_NOTE),
    "Deadletters Operators": (VIEW, *VIEW_QUEUES, TRIAGE, RECOVER),
    LEADS: (
        VIEW,
        *VIEW_QUEUES,
        TRIAGE,
        RECOVER,
        EDIT_PAYLOAD,
        REVEAL,
        PURGE,
        AUDIT_ACCOUNTS,
        *_CONFIGURE,
        *MANAGE_SOURCES,
    ),
    "Deadletters Reporters": (REPORT,),
}
"""The permissions of each default auth group. `deadletters.bootstrap` creates missing groups after `migrate`."""
