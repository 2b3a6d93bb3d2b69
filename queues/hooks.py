"""Reactions to deaths: who is told of them, and what they are told."""

from uuid import UUID

from queues import wakeups
from queues.conf import conf, dead_letter_store
from queues.core import hooks as words
from queues.core.exceptions import DeadLetterPurged
from queues.core.hooks import DeadLetter, StoredBody
from queues.core.messages import Message
from queues.core.registry import registry
from queues.core.sources import INBOX
from queues.store import hooks


def parse_dead_letter(message: Message) -> DeadLetter:
    """Return what the handler of a reaction gets; raises PayloadUnreadable when the message tells of no letter."""
    return words.parse_hook_message(message, read=_read, limits=conf().payload_limits())


def _read(dead_letter_id: UUID) -> StoredBody:
    store = dead_letter_store()
    content = store.read(dead_letter_id) if store else None
    if content is None:
        raise DeadLetterPurged
    return content


def wake() -> None:
    """Wake the inbox after a move when this process knows of anybody who reacts; else the next tick does."""
    if registry.hooked_types():
        wakeups.wake(INBOX)


def subscribe() -> None:
    """Write the subscriptions of the registered reactions that are missing; none is removed."""
    hooks.subscribe(registry.hooked_types())
