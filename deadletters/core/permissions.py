"""Permission names and the default auth groups."""

VIEW = "deadletters.view_deadletter"
TRIAGE = "deadletters.triage"
RECOVER = "deadletters.recover"
EDIT_PAYLOAD = "deadletters.edit_payload"
REVEAL = "deadletters.reveal"
PURGE = "deadletters.purge"
REPORT = "deadletters.report"

VIEW_QUEUES = (
    "queues.view_deliverylogentry",
    "queues.view_inboxmessage",
    "queues.view_outboxmessage",
    "queues.view_perspectiveevent",
    "queues.view_storedevent",
)
"""Read access to the message tables and the delivery log in the admin."""

_CONFIGURE = tuple(
    f"{app}.{action}_{model}"
    for app, model in (
        ("deadletters", "alertrule"),
        ("deadletters", "recoverypolicy"),
        ("deadletters", "legalhold"),
        ("queues", "sourcepause"),
    )
    for action in ("add", "change", "delete")
)

GROUPS = {
    "Deadletters Viewers": (VIEW, *VIEW_QUEUES),
    "Deadletters Operators": (VIEW, *VIEW_QUEUES, TRIAGE, RECOVER),
    "Deadletters Leads": (VIEW, *VIEW_QUEUES, TRIAGE, RECOVER, EDIT_PAYLOAD, REVEAL, PURGE, *_CONFIGURE),
    "Deadletters Reporters": (REPORT,),
}
"""Auth groups created after `migrate` if they are missing. Existing groups are never modified."""
