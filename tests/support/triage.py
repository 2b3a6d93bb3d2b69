"""Triage a letter without creating a user."""

from deadletters.letters.services import change_letter
from deadletters.management.subcommands.base import SystemUser


def set_disposition(letter_id, disposition):
    return change_letter(dead_letter_id=letter_id, user=SystemUser(), changes={"operator_disposition": disposition})
