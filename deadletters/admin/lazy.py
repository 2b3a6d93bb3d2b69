"""The modules with the services, forms and queries that the admin uses, each imported on first use.

Every process imports the admin when Django starts, and these modules would bring most of the dashboard with them.
"""

lazy from deadletters.groups import services as group_services
lazy from deadletters.groups.queries import listing as group_listing
lazy from deadletters.letters import descriptions
lazy from deadletters.letters import services as letter_services
lazy from deadletters.letters.queries import rows as letter_rows
lazy from deadletters.letters.queries import sources, text_search
lazy from deadletters.live_queues import pauses as pause_services
lazy from deadletters.notes import services as note_services
lazy from deadletters.recovery.policies import forms as policy_forms
lazy from deadletters.recovery.policies import preview as policy_preview
lazy from deadletters.recovery.policies import services as policy_services
lazy from deadletters.subjects import fields as subject_fields
lazy from deadletters.subjects import holds as subject_holds
lazy from deadletters.subjects import listing as subject_listing

__all__ = [
    "descriptions",
    "group_listing",
    "group_services",
    "letter_rows",
    "letter_services",
    "note_services",
    "pause_services",
    "policy_forms",
    "policy_preview",
    "policy_services",
    "sources",
    "subject_fields",
    "subject_holds",
    "subject_listing",
    "text_search",
]
