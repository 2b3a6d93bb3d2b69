"""The modules with the services, forms and queries that the admin uses, each imported on first use.

Every process imports the admin when Django starts, and these modules would bring most of the dashboard with them.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from deadletters.contents.subjects import fields as subject_fields
    from deadletters.contents.subjects import holds as subject_holds
    from deadletters.contents.subjects import listing as subject_listing
    from deadletters.recovery.policies import forms as policy_forms
    from deadletters.recovery.policies import preview as policy_preview
    from deadletters.recovery.policies import services as policy_services
    from deadletters.triage.groups import services as group_services
    from deadletters.triage.letters import descriptions
    from deadletters.triage.letters import services as letter_services
    from deadletters.triage.letters.queries import rows as letter_rows
    from deadletters.triage.letters.queries import sources
    from deadletters.triage.queues import pauses as pause_services

_MODULE_BY_NAME = {
    "descriptions": "deadletters.triage.letters.descriptions",
    "group_services": "deadletters.triage.groups.services",
    "letter_rows": "deadletters.triage.letters.queries.rows",
    "letter_services": "deadletters.triage.letters.services",
    "pause_services": "deadletters.triage.queues.pauses",
    "policy_forms": "deadletters.recovery.policies.forms",
    "policy_preview": "deadletters.recovery.policies.preview",
    "policy_services": "deadletters.recovery.policies.services",
    "sources": "deadletters.triage.letters.queries.sources",
    "subject_fields": "deadletters.contents.subjects.fields",
    "subject_holds": "deadletters.contents.subjects.holds",
    "subject_listing": "deadletters.contents.subjects.listing",
}

__all__ = [
    "descriptions",
    "group_services",
    "letter_rows",
    "letter_services",
    "pause_services",
    "policy_forms",
    "policy_preview",
    "policy_services",
    "sources",
    "subject_fields",
    "subject_holds",
    "subject_listing",
]

if not TYPE_CHECKING:  # Otherwise a type checker would accept any name.

    def __getattr__(name: str) -> Any:
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(_MODULE_BY_NAME[name])
