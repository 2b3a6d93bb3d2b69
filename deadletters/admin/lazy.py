"""The modules with the services, forms and queries that the admin uses, each imported on first use.

Every process imports the admin when Django starts, and these modules would bring most of the dashboard with them.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from deadletters.groups import services as group_services
    from deadletters.groups.queries import listing as group_listing
    from deadletters.letters import descriptions, search_index
    from deadletters.letters import services as letter_services
    from deadletters.letters.queries import rows as letter_rows
    from deadletters.letters.queries import sources, text_search
    from deadletters.live_queues import pauses as pause_services
    from deadletters.notes import services as note_services
    from deadletters.recovery.policies import forms as policy_forms
    from deadletters.recovery.policies import preview as policy_preview
    from deadletters.recovery.policies import services as policy_services
    from deadletters.subjects import fields as subject_fields
    from deadletters.subjects import holds as subject_holds
    from deadletters.subjects import listing as subject_listing

_MODULE_BY_NAME = {
    "descriptions": "deadletters.letters.descriptions",
    "group_listing": "deadletters.groups.queries.listing",
    "group_services": "deadletters.groups.services",
    "letter_rows": "deadletters.letters.queries.rows",
    "letter_services": "deadletters.letters.services",
    "note_services": "deadletters.notes.services",
    "pause_services": "deadletters.live_queues.pauses",
    "policy_forms": "deadletters.recovery.policies.forms",
    "policy_preview": "deadletters.recovery.policies.preview",
    "policy_services": "deadletters.recovery.policies.services",
    "search_index": "deadletters.letters.search_index",
    "sources": "deadletters.letters.queries.sources",
    "subject_fields": "deadletters.subjects.fields",
    "subject_holds": "deadletters.subjects.holds",
    "subject_listing": "deadletters.subjects.listing",
    "text_search": "deadletters.letters.queries.text_search",
}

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
    "search_index",
    "sources",
    "subject_fields",
    "subject_holds",
    "subject_listing",
    "text_search",
]

if not TYPE_CHECKING:  # Otherwise a type checker would accept any name.

    def __getattr__(name: str) -> Any:
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(_MODULE_BY_NAME[name])
