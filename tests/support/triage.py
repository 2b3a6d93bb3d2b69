"""Triage a letter without creating a user."""

from contextlib import contextmanager

from deadletters.management.subcommands.base import SystemUser
from deadletters.triage.letters.services import change_letter
from queues.core.sources import INBOX, Queue
from tests.support.claims import claim_messages


def set_disposition(letter_id, disposition):
    return change_letter(dead_letter_id=letter_id, user=SystemUser(), changes={"operator_disposition": disposition})


@contextmanager
def while_claimed(queue=None):
    """Let a drainer have the due messages, so that a decision is too late, and then return them to the queue."""
    queue = queue or Queue(source=INBOX)
    rows, lease = claim_messages(queue)
    assert rows
    yield
    lease.release_all()
