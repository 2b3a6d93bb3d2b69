"""Receipts, with which a consumer confirms that it has processed a redelivered message."""

from uuid import UUID

from django.db import connection, transaction

from deadletters.core import wakeups
from deadletters.models import DeadLetter, RecoveryStatus
from queues.core.outcomes import Cause
from queues.core.tokens import RecoveryToken


def confirm_recovery(token: str | bytes | None) -> UUID | None:
    """Mark the letter of a redelivered message as Recovered. Repeating the call is safe.

    Call it after the consumer has succeeded, or in the transaction that holds the consumer's changes.

    Args:
        token: The message's `deadletters-token` header. Passing None does nothing and makes no query.

    Returns:
        The letter's id. None if the token is invalid, the letter was purged, or the message has failed again.
    """
    parsed = RecoveryToken.parse(token)
    if parsed is None:
        return None
    with transaction.atomic():
        letters = DeadLetter.objects.locked().only("recovery_status", "cycle")
        letter = letters.filter(pk=parsed.dead_letter_id, recoveries_total__gt=0).first()
        if letter is None or parsed.cycle > letter.cycle + 1:
            return None
        # If one copy of a message failed and another succeeded, the failure stays visible.
        if letter.occurrences.filter(cause=Cause.IMPORTED, cycle__gte=parsed.cycle).exists():
            return None
        if letter.recovery_status != RecoveryStatus.RECOVERED:
            with connection.cursor() as cursor:
                cursor.execute("SELECT deadletters_settle_recovered(%s)", [[letter.pk]])
                if cursor.fetchone()[0]:
                    wakeups.wake_dispatcher()
    return parsed.dead_letter_id
