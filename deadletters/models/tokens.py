"""The tokens that match a failure or a receipt from another system with the recovery that sent the message."""

from django.contrib.postgres.functions import RandomUUID
from django.db import models
from django.db.models import Q

from deadletters.models.letters import DeadLetter


class RecoveryToken(models.Model):
    """The record of one recovery that sends a letter's message to another system, and of that message's outcome.

    The message carries the token, so that a later failure or receipt can be matched with this recovery.

    Several fields deal with a Celery task whose signature has changed since it failed. Suppose that `f(user, news)`
    failed, and has since become `f(user, site, news)`. By position, the second argument would now be `site`. By name,
    it would *move* to the third position. The worker refuses the recovery until an operator chooses between the two.

    Attributes:
        secret: The random part of the token that travels with the message. No page, export or archive includes it.
        cycle: The delivery cycle (`DeadLetter.cycle`) that the recovery starts.
        occurrence_number, edited_version, item_id: The failure, payload version and run item that were recovered.
        by_name: An operator has chosen to pass the arguments by their stored names, even if that moves an argument.
        by_position: An operator has overridden a refusal, and chosen to pass the arguments by position. The message is
            sent without its parameter names.
        sent_at: When the other system accepted the message. It is also set if nobody knows whether a send succeeded.
        failed_at: When the message last failed, by the source's clock if possible.
        dequeued_at: When the message left its queue for good, so that the broker will not deliver it again.
        copy_failed_at: Like `failed_at`, but for a copy of the message that carried no token. Such a failure is
            recorded on the letter's latest token.
        other_letter_id: If a different message has failed while carrying this token, the letter of that message. Only
            the first such letter is stored.
        due_at: At first, the ETA until which the message stays in the outbox. Later, the time of the consumer's next
            attempt.
        retry_error: The error after which the consumer retries, or None if it has reported no retry. Not masked.
        confirmed_at: When a receipt arrived.
        succeeded_at: When the message last succeeded, if its receipt gave that time.
        logged_warning: The first warning that the consumer logged, if the receipt included a warning. Not masked.
        refusal_code, refusal_text: Why the message was not sent or not run. The code is a `Cause`, or the consumer's
            own code.
        refusal_source, refusal_build: The source of the worker that refused, and its build if that is known.
        refusal_parameters: The parameter names of the worker that refused, if they would move an argument. An operator
            then has to choose between `by_name` and `by_position`.
        fits_by_name: The worker that refused would accept a recovery with `by_name`.
        released_for_build: If the refusal put the letter on hold, the build whose deploy has ended that hold. It is ""
            if a restart of the workers ended the hold, which happens when they have no common build name.
        refused_at: When a consumer's refusal arrived.
    """

    id = models.BigAutoField(primary_key=True)
    dead_letter = models.ForeignKey(
        DeadLetter, models.CASCADE, db_index=False, db_constraint=False, related_name="tokens"
    )
    secret = models.UUIDField(unique=True, db_default=RandomUUID())
    cycle = models.IntegerField()
    occurrence_number = models.IntegerField()
    edited_version = models.IntegerField(null=True)
    item_id = models.UUIDField(null=True)
    by_name = models.BooleanField(db_default=False)
    by_position = models.BooleanField(db_default=False)
    issued_at = models.DateTimeField()
    sent_at = models.DateTimeField(null=True)
    failed_at = models.DateTimeField(null=True)
    dequeued_at = models.DateTimeField(null=True)
    copy_failed_at = models.DateTimeField(null=True)
    other_letter_id = models.UUIDField(null=True)
    due_at = models.DateTimeField(null=True)
    retry_error = models.TextField(null=True)
    confirmed_at = models.DateTimeField(null=True)
    succeeded_at = models.DateTimeField(null=True)
    logged_warning = models.TextField(null=True)
    refusal_code = models.TextField(null=True)
    refusal_text = models.TextField(null=True)
    refusal_source = models.TextField(null=True)
    refusal_build = models.TextField(null=True)
    refusal_parameters = models.TextField(null=True)
    fits_by_name = models.BooleanField(db_default=False)
    released_for_build = models.TextField(null=True)
    refused_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deadletters_recovery_tokens"
        required_db_vendor = "postgresql"
        default_permissions = ()
        indexes = [
            models.Index(name="deadletters_tokens_letter", fields=["dead_letter"]),
            models.Index(
                name="deadletters_tokens_logged", fields=["item_id"], condition=Q(logged_warning__isnull=False)
            ),
        ]
