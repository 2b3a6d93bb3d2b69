"""Pauses and circuit breakers, which stop messages from being claimed."""

from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from queues.models.fields import timestamps_in_range
from queues.models.messages import Source
from queues.models.names import NamedRow

RECOVERY = "recovery"
"""The `source` and `kind` of a `SourcePause` row that pauses the recovery of dead letters, instead of a queue.

No queue has this name, so these rows do not affect claims.
"""


class PauseKind(models.TextChoices):
    """The part of a queue table that a pause applies to. `TYPE` is used for both message types and perspectives."""

    SOURCE = "source", "A whole source"
    TYPE = "type", "A message type or a perspective"
    DESTINATION = "destination", "A destination"


class QueuePauseManager(models.Manager["SourcePause"]):
    """A manager for the pauses of queues. It excludes the rows that pause the recovery of dead letters."""

    def get_queryset(self) -> models.QuerySet[SourcePause]:
        return super().get_queryset().exclude(source=RECOVERY)


class SourcePause(NamedRow):
    """An operator's request that workers stop claiming certain messages.

    The target of a pause is a whole source, a message type, a perspective or a destination. Each user who pauses a
    target gets their own row, and the target is paused while any of those rows is active. Resuming a queue deletes the
    row. An expired row has no effect, and is replaced if the same target is paused again.

    The dashboard also uses this table to pause the recovery of dead letters. `objects` leaves those rows out, and
    `with_recovery` includes them.

    Attributes:
        value: The message type, perspective or destination. Empty for a whole source.
        until: When the pause expires, or None if it lasts until resumed.
    """

    id = models.BigAutoField(primary_key=True)
    source = models.TextField(choices=Source)
    kind = models.TextField(choices=PauseKind)
    value = models.CharField(max_length=500, blank=True, db_default="")
    paused_by = models.TextField()
    paused_at = models.DateTimeField(db_default=Now())
    reason = models.TextField(blank=True, db_default="")
    until = models.DateTimeField(null=True, blank=True)

    with_recovery = models.Manager["SourcePause"]()  # The default manager, so that fixtures have every row.
    objects = QueuePauseManager()

    class Meta:
        db_table = "queues_pauses"
        required_db_vendor = "postgresql"
        default_permissions = ("add", "change", "delete")
        verbose_name = "pause"
        constraints = [
            # Also used to look up a source's pauses when claiming.
            models.UniqueConstraint(name="queues_pauses_unique", fields=["source", "kind", "value", "paused_by"]),
            models.CheckConstraint(
                name="queues_pauses_timestamps_in_range", condition=timestamps_in_range("paused_at", "until")
            ),
            # A pause of a whole source has no value, and any other pause of a queue has one. Recovery is exempt.
            models.CheckConstraint(
                name="queues_pauses_value_fits_kind",
                condition=Q(kind=PauseKind.SOURCE, value="")
                | (~Q(kind=PauseKind.SOURCE) & ~Q(value=""))
                | Q(kind=RECOVERY),
            ),
            models.CheckConstraint(
                name="queues_pauses_source_has_kind",
                condition=Q(kind=PauseKind.SOURCE, source__in=(Source.INBOX, Source.OUTBOX, Source.PERSPECTIVE))
                | Q(kind=PauseKind.TYPE, source__in=(Source.INBOX, Source.PERSPECTIVE))
                | Q(kind=PauseKind.DESTINATION, source=Source.OUTBOX)
                | Q(kind=RECOVERY, source=RECOVERY),
            ),
        ]


class CircuitState(models.TextChoices):
    """The state of a destination's circuit breaker."""

    CLOSED = "closed", "Closed: messages flow"
    OPEN = "open", "Open: messages wait"
    HALF_OPEN = "half_open", "Half open: one message tries"


class Destination(models.Model):
    """The circuit breaker of an outbox destination.

    The circuit opens after consecutive failures to reach the destination. While it is open, the destination's messages
    wait without using attempts. `sql/circuits.sql` changes the state.

    Attributes:
        failures: The number of consecutive failures to reach the destination.
        retry_at: When an open circuit lets one message through, to test whether the destination is back.
    """

    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=500)
    state = models.TextField(choices=CircuitState, db_default=CircuitState.CLOSED)
    failures = models.IntegerField(db_default=0)
    opened_at = models.DateTimeField(null=True)
    retry_at = models.DateTimeField(null=True)
    last_error = models.TextField(null=True)
    changed_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "queues_circuits"
        required_db_vendor = "postgresql"
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(name="queues_circuits_unique", fields=["name"]),
            models.CheckConstraint(name="queues_circuits_state_valid", condition=Q(state__in=CircuitState.values)),
            models.CheckConstraint(
                name="queues_circuits_timestamps_in_range",
                condition=timestamps_in_range("opened_at", "retry_at", "changed_at"),
            ),
            models.CheckConstraint(
                name="queues_circuits_open_has_times",
                condition=Q(state=CircuitState.CLOSED) | Q(opened_at__isnull=False, retry_at__isnull=False),
            ),
        ]
