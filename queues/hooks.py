"""Database support for `@on_dead_letter` hooks.

When a message of a subscribed type is dead-lettered, the same transaction adds a hook message to the inbox.
A drainer then calls the hook like any other handler.
"""

from dataclasses import replace
from uuid import UUID

from queues.conf import conf, dead_letter_store
from queues.core.exceptions import DeadLetterPurged
from queues.core.hooks import DeadLetter, StoredBody, parse_hook_message
from queues.core.messages import Message
from queues.core.registry import registry
from queues.core.sources import INBOX
from queues.models import DeadLetterSubscription
from queues.workers import wakeups


def parse_dead_letter(message: Message) -> DeadLetter:
    """Convert a hook message to the argument of its hook.

    Raises:
        PayloadUnreadable: The message does not describe a dead letter.
    """

    def get_body(_dead_letter_id: UUID) -> StoredBody:
        if body is None:
            raise DeadLetterPurged
        return body

    letter = parse_hook_message(message, read=get_body, limits=conf().payload_limits())
    # The body is loaded in advance, because an async hook cannot query the database from a property.
    store = dead_letter_store()
    body = store.read(letter.id) if store else None
    if store:
        letter = replace(letter, is_recovery_scheduled=store.is_recovery_scheduled(letter.id))
    if body and letter.failure:
        subjects = tuple(dict.fromkeys(letter.failure.subjects + body.subjects))
        error = body.hide_secrets(letter.failure.message)
        trace = body.hide_secrets(letter.failure.trace)
        return replace(letter, failure=replace(letter.failure, message=error, trace=trace, subjects=subjects))
    return letter


def wake() -> None:
    """Request an inbox drain after dead-lettering. Hooks registered only in other processes wait for the next poll."""
    if registry.hooked_types():
        wakeups.wake(INBOX)


def subscribe() -> None:
    """Create the missing subscriptions of the registered hooks. Existing subscriptions are never deleted."""
    message_types = set(registry.hooked_types())
    existing = DeadLetterSubscription.objects.filter(message_type__in=message_types)
    missing = message_types - set(existing.values_list("message_type", flat=True))
    DeadLetterSubscription.objects.bulk_create(
        [DeadLetterSubscription(message_type=message_type) for message_type in sorted(missing)], ignore_conflicts=True
    )
