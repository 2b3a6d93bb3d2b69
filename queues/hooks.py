"""Database support for hooks, the functions that are registered with `@on_dead_letter`.

`subscribe` stores which message types have a hook. When a message of such a type is dead-lettered, the same transaction
adds a hook message to the inbox, which describes the dead letter. A drainer handles that message like any other:
`parse_dead_letter` converts it to a `DeadLetter`, which is passed to the hook.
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
    """Build the `DeadLetter` that a hook receives, from the inbox message that triggers the hook.

    The dead-letter store adds the letter's current payload, its subjects (such as the affected order) and whether a
    recovery is scheduled. Secrets from the payload are masked in the error text.

    Raises:
        PayloadUnreadable: The message does not describe a dead letter.
    """

    def get_body(_dead_letter_id: UUID) -> StoredBody:
        if body is None:  # `body` is assigned below, before the hook can call this function.
            raise DeadLetterPurged
        return body

    letter = parse_hook_message(message, read=get_body, limits=conf().payload_limits())
    # The body is loaded in advance, because an async hook cannot query the database from a property.
    store = dead_letter_store()
    body = store.read(letter.id) if store else None
    if store:
        letter = replace(letter, is_recovery_scheduled=store.is_recovery_scheduled(letter.id))
    if body:
        letter = replace(letter, subjects=tuple(dict.fromkeys(letter.subjects + body.subjects)))
    if body and letter.failure:
        error = body.hide_secrets(letter.failure.message)
        trace = body.hide_secrets(letter.failure.trace)
        return replace(letter, failure=replace(letter.failure, message=error, trace=trace))
    return letter


def wake() -> None:
    """Wake an inbox drainer after dead-lettering, so that it handles any new hook messages.

    A process that has no hooks sends no wake-up. If another process has a hook, the next periodic poll finds the hook
    message instead.
    """
    if registry.hooked_types():
        wakeups.wake(INBOX)


def subscribe() -> None:
    """Record in the database which message types have a dead-letter hook in this process.

    Each type gets a `DeadLetterSubscription` row. A dead letter triggers a hook only if its type has such a row.
    Existing rows are kept, even if their hook has been removed.
    """
    message_types = set(registry.hooked_types())
    existing = DeadLetterSubscription.objects.filter(message_type__in=message_types)
    missing = message_types - set(existing.values_list("message_type", flat=True))
    DeadLetterSubscription.objects.bulk_create(
        [DeadLetterSubscription(message_type=message_type) for message_type in sorted(missing)], ignore_conflicts=True
    )
