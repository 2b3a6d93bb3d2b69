"""What people do to dead letters, their groups, live messages and queues: one door for pages, admin and commands.

Each call checks the permission, changes the row and writes one operator action, in one transaction.
"""

from deadletters.groups.services import change_group
from deadletters.letters.services.bulk import Done, Order, triage_many
from deadletters.letters.services.changes import Changed
from deadletters.letters.services.edit import edit, restore
from deadletters.letters.services.notes import MAX_NOTE, add_note
from deadletters.letters.services.purge import Purge, purge
from deadletters.letters.services.reveal import Revealed, reveal, revealed
from deadletters.letters.services.triage import Recovery, change_letter, decision_of, recover, who_was_first
from deadletters.operations.pauses import change_pause, check_pause, pause, resume, try_destination
from deadletters.operations.services import Moved, dead_letter, let_stream_go, run_now, stop

__all__ = [
    "MAX_NOTE",
    "Changed",
    "Done",
    "Moved",
    "Order",
    "Purge",
    "Recovery",
    "Revealed",
    "add_note",
    "change_group",
    "change_letter",
    "change_pause",
    "check_pause",
    "dead_letter",
    "decision_of",
    "edit",
    "let_stream_go",
    "pause",
    "purge",
    "recover",
    "restore",
    "resume",
    "reveal",
    "revealed",
    "run_now",
    "stop",
    "triage_many",
    "try_destination",
    "who_was_first",
]
