"""Operator actions on dead letters, shared by the dashboard, the admin and the CLI.

Each service checks the permission, makes the change and writes the audit entry in one transaction.
"""

from deadletters.letters.services.bulk import BulkResult, bulk_triage
from deadletters.letters.services.changes import ChangeSet
from deadletters.letters.services.edit import edit_payload, restore_payload
from deadletters.letters.services.notes import MAX_NOTE, add_note, add_subject_note
from deadletters.letters.services.purge import purge_letters
from deadletters.letters.services.reveal import reveal_value
from deadletters.letters.services.triage import RecoverResponse, change_letter, choose_destination, recover

__all__ = [
    "MAX_NOTE",
    "BulkResult",
    "ChangeSet",
    "RecoverResponse",
    "add_note",
    "add_subject_note",
    "bulk_triage",
    "change_letter",
    "choose_destination",
    "edit_payload",
    "purge_letters",
    "recover",
    "restore_payload",
    "reveal_value",
]
