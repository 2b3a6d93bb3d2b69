"""The table of dead letters, with its indexes and the expressions that a query must repeat to use them."""

from dataclasses import dataclass
from typing import Any, NamedTuple, Self
from uuid import UUID

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex, OpClass
from django.db import models
from django.db.models import F, Q
from django.db.models.fields.json import KT
from django.db.models.functions import Collate, Left, Now
from django.db.models.lookups import IsNull
from django.urls import reverse
from django.utils.functional import cached_property
from django.utils.translation import gettext

from deadletters.client.messaging.messages import CELERY_FORMAT
from deadletters.common.text import make_storable
from deadletters.models.connectors import TaskDelivery
from deadletters.models.origin import Origin
from deadletters.models.sources import RemoteSource
from deadletters.models.statuses import Disposition, RecoveryStatus
from queues.core.sources import ALL_STREAMS
from queues.db import fetch_all, fetch_value
from queues.masking.text import mask_text
from queues.models import Source
from queues.models.fields import TIMESTAMP_RANGE, JSONTextField, timestamps_in_range
from queues.models.names import NamedRow

# The number of leading characters that are indexed, because index entries have a size limit. Queries must compare
# both the prefix, to use the index, and the full value.
TYPE_PREFIX = 200
OWNER_PREFIX = 200

ALERT_MESSAGE_TYPE = "deadletters.Alert"
"""The type of the outbox messages that carry notifications. Alert rules ignore the outbox's letters of this type."""

EARLIEST_TIME = TIMESTAMP_RANGE[0]
"""The earliest time that a letter can have.

A filter on this time excludes no letter, but lets PostgreSQL use the partial index `wh_dead_letters_newest`.
"""

RETIRED_VERSIONS = (3, 4)
"""The earlier values of `fingerprints.VERSION`. Letters with a fingerprint of these versions are regrouped."""

_HAS_BLANK_ERROR = Q(error_text=None) | Q(error_text__regex=r"^\s*$")
HAS_OUTDATED_FINGERPRINT = (
    Q(error_fingerprint_version=1, fingerprint_checked_at=None)
    | Q(_HAS_BLANK_ERROR, error_fingerprint_version=2)
    | Q(error_fingerprint_version__in=RETIRED_VERSIONS)
)
"""Matches the letters whose fingerprint `groups.refingerprint` has yet to recompute.

A fingerprint of the `RETIRED_VERSIONS` is always outdated. SQL also assigns two provisional kinds of fingerprint:

- Version 1 is a hash of the error text. It is outdated until the job sets the letter's `fingerprint_checked_at`.
- Version 2 is a hash of the cause and the failure reason. It is outdated if the letter's error text is blank.

The condition must match `deadletters_is_outdated` in `fingerprints.sql`.
"""

IS_ROUTABLE = Q(origin__isnull=False) & (Q(destination__isnull=False) | ~Q(origin__has_key="unrecoverable_reason"))
"""Matches the imported letters that have a destination, or for which a user may choose one.

The condition must match `DeadLetter.is_routable`.
"""

OWN_STREAM_ID = models.Func("pk", "stream_id", function="deadletters_get_own_stream", output_field=models.UUIDField())
"""Annotate a queryset with `own_stream_id=OWN_STREAM_ID`, so that `DeadLetter.own_stream_id` needs no query."""

HAS_UNPARSED_ERROR = Q(error_class=None, recovery_status__in=[RecoveryStatus.PENDING, RecoveryStatus.HELD])
"""Matches the letters whose error `groups.refingerprint.parse_errors` has yet to parse."""


class LetterFacts(NamedTuple):
    """The columns that determine a letter's recovery policy. `policies.sql` receives them as one jsonb value."""

    source_table: str
    message_type: str
    cause: str | None
    failure_reason: int | None
    source_reason: str | None = None
    error_class: str | None = ""
    error_code: str | None = ""


# The columns and SQL expressions that determine why a letter waits.
_DECISION_FACTS = (
    *LetterFacts._fields,
    "recovery_status",
    "operator_disposition",
    "hold_reason",
    "recovery_attempts",
    "next_recovery_at IS NULL",
    "destination IS NULL",
    "origin -> 'route'",
    "origin -> 'linked_tasks'",
    "jsonb_path_query_array(warnings, '$[*].code')",
)
_JOINED_FACTS = " || ' ' || ".join(f"coalesce(({fact})::text, '')" for fact in _DECISION_FACTS)
WAIT_KEY_SQL = f"(left(message_type, {TYPE_PREFIX}) || ' ' || md5({_JOINED_FACTS})) COLLATE \"C\""
"""The SQL for a letter's *wait key*: its message type, followed by a hash of the `_DECISION_FACTS`.

Letters with the same fingerprint and wait key form a *bucket*. The letters of a bucket normally wait for the same
reason (`Decision`), although their times and recovery runs can make the reasons differ.

The key starts with the message type, so that the index `wh_dead_letters_waits` can be searched by a prefix of the type.
"""

PERIODIC_SQL = """(l.origin @> '{"is_periodic": true}' OR l.metadata ? 'is_periodic')"""
"""The SQL condition that Celery beat has sent the task or the message of the letter `l`."""

SCHEDULED_RUNS_SQL = "coalesce(origin -> 'schedules', metadata -> 'schedules')"
"""The SQL for the runs of beat entries to which a letter belongs: a JSON array of `scheduled_runs.Run`, or NULL."""
SCHEDULED_RUNS = models.Func(template=SCHEDULED_RUNS_SQL, output_field=models.JSONField())

QUEUE_POSITION_SQL = "coalesce(source_row -> 'position', '0')"
"""The SQL for the position that a letter's message had in its queue, which orders the letters of a stream.

The value stays jsonb, because a cast to a number could fail for a row that another system has written.
"""


@dataclass(kw_only=True)
class RefusedToken:
    """The columns of a `RecoveryToken` that say why its recovery could not be sent or run."""

    refusal_code: str
    refusal_text: str | None
    refusal_parameters: str | None
    fits_by_name: bool


class DeadLetterQuerySet(models.QuerySet["DeadLetter"]):
    def unrecovered(self) -> Self:
        return self.exclude(recovery_status=RecoveryStatus.RECOVERED)

    def newest_first(self) -> Self:
        return self.filter(dead_lettered_at__gte=EARLIEST_TIME).order_by("-dead_lettered_at", "-dead_letter_id")

    def locked(self) -> Self:
        """Lock the letters in id order, the order that every writer uses to avoid deadlocks."""
        return self.order_by("dead_letter_id").select_for_update()

    def record_operator(self, actor: str, note: str = "") -> None:
        """Save `actor` as the operator who last acted on these letters, together with the masked `note`.

        A blank `note` keeps the previous note.
        """
        note = make_storable(note).strip()
        if note:
            self.update(operator_actor=actor, operator_notes=mask_text(note))
        else:
            self.update(operator_actor=actor)


class DeadLetter(NamedRow):
    """A message that was removed from its queue after failing, with the details of its latest failure.

    Workers create the letters of queued messages with the SQL function `deadletters_move_batch`. Other SQL clients call
    `move_to_dead_letters`, which does the same for one message. If a recovered message fails again, its letter is
    reopened and gains another `Occurrence`. The first block of fields follows the documented dead-letter schema of
    Whizbang, a .NET library.

    Attributes:
        source_table: The letter's source: the table of a built-in queue, or the name of a connector or remote source.
        source_id: The message's id in that source.
        stream_id: The message's stream.
        envelope: A JSON object with the payload under `event_data`. If the payload is not JSON, the key `decoded` may
            hold the payload as a worker has decoded it.
        recovery_attempts: How many times policies have sent the letter since it was last released from a hold.
        recoveries_total: How many times the letter has been sent in all, by an operator, a policy or a deploy.
        next_recovery_at: When the scheduler checks the letter next, or None for never. This is usually when the letter
            is due for automatic recovery. `decide.sql` describes the other cases.
        generation: The build that was running when the message failed.
        retried_on_generations: The builds on which the letter was retried automatically after their deploy.
        operator_actor: The operator who last acted on the letter. `DeadLetterQuerySet.record_operator` writes this
            field and `operator_notes`.
        error_line: The start of `error_text`. The stored value is never shown, because truncated text cannot be masked
            reliably. For display, `letters.queries.rows.load_error_lines` replaces the value in memory.
        cycle: The message's delivery cycle. It starts at 1, and each recovery increments it.
        envelope_raw: The exact payload bytes, if jsonb cannot represent them.
        source_row: The message's remaining columns as JSON, from which recovery rebuilds the message.
        row_version: A counter for optimistic locking.
        current_item_id: The `RecoveryItem` that is recovering this letter.
        original_id: The message's first id, if its payload was edited or another message's letter had that id.
        edited_version: The current `DeadLetterPayload.version`, or None if the payload was never edited.
        due_since: When the scheduler first found the letter due. If the letter is still waiting
            `lifecycle.rules.MAX_WAIT` later, the scheduler holds it.
        held_by_group: The group from which the letter inherited its hold.
        decided_at: When an operator last released or reopened this letter.
        origin: Facts about the source of an imported letter (see `Origin`). None if the letter was not imported.
        redelivered_at: When another system accepted the message of the latest recovery.
        cause: Why the message became a letter, such as "attempts_exhausted" or "terminal". See `Cause`.
        failure_reason: The general category of the latest failure, as a `FailureReason` code.
        source_reason: A more specific reason than `failure_reason`, in the source's own terms (a `SourceReason`), if
            the source gave one. It is `lifecycle.rules.RUNS_ONCE` if the message's handler may run only once.
        duplicate_of: If the letter was given up as a duplicate, the letter whose identical call succeeded.
        last_event: The `lifecycle.rules.Event` of the latest transition, or None if there has been none.
        hold_reason: The `HoldReason` for which the system holds the letter. A hold by an operator or a group is stored
            in `operator_disposition` instead. The value stays during a recovery, so that the hold returns if the
            recovery is cancelled. Some reasons also stay when the letter is given up, in case it is reopened.
        last_failed_at: The latest time at which an imported message failed, by its consumer's clock.
        dequeued_at: When the original message left its queue for good, by failing for the last time or by appearing in
            a dead-letter queue. For the message of a recovery, see `RecoveryToken.dequeued_at`.
        warnings: The stored reasons why a recovery could do harm, or None. Read them with `get_warnings`, which adds
            the warnings that are computed from the letter's current state.
        reopened_at: When an operator last reopened the letter although its work seemed to be done.
        error_class, error_code: The masked name of the exception and its code, by which policies match the letter. Each
            is "" if the error has none, and None until the error has been parsed.
        diagnostics: The unmasked log and variables of the latest failure (see `Diagnostics`), or None.
    """

    dead_letter_id = models.UUIDField(primary_key=True)
    source_table = models.TextField(choices=Source)
    source_id = models.UUIDField()
    stream_id = models.UUIDField(null=True)
    message_type = models.TextField()
    destination = models.TextField(null=True)
    perspective_name = models.TextField(null=True)
    envelope = JSONTextField()
    metadata = JSONTextField(db_default=models.Value({}, models.JSONField()))
    failure_reason = models.IntegerField()
    error_text = models.TextField(null=True)
    attempts_when_dlq = models.IntegerField()
    dead_lettered_at = models.DateTimeField(db_default=Now())
    dead_lettered_by = models.UUIDField(null=True)
    recovery_status = models.IntegerField(choices=RecoveryStatus, db_default=RecoveryStatus.PENDING)
    recovery_attempts = models.IntegerField(db_default=0)
    last_recovery_at = models.DateTimeField(null=True)
    next_recovery_at = models.DateTimeField(null=True)
    recovered_at = models.DateTimeField(null=True)
    generation = models.TextField()
    retried_on_generations = ArrayField(models.TextField(), db_default=models.Value([], ArrayField(models.TextField())))
    operator_disposition = models.IntegerField(choices=Disposition, db_default=Disposition.NONE)
    operator_notes = models.TextField(null=True)
    operator_actor = models.TextField(null=True)
    error_fingerprint = models.CharField(max_length=16, null=True)
    error_fingerprint_version = models.SmallIntegerField(null=True)

    failure_detail = models.JSONField(null=True)
    cause = models.TextField(null=True)
    error_line = models.TextField(null=True)
    delays_when_dlq = models.IntegerField(null=True)
    cycle = models.IntegerField(db_default=1)
    occurrence_count = models.IntegerField(db_default=1)
    first_dead_lettered_at = models.DateTimeField(db_default=Now())
    owner = models.TextField(null=True)
    fingerprint_checked_at = models.DateTimeField(null=True)
    envelope_raw = models.BinaryField(null=True)
    envelope_bytes = models.IntegerField(null=True)
    source_row = JSONTextField(null=True)
    row_version = models.IntegerField(db_default=1)
    current_item_id = models.UUIDField(null=True)
    original_id = models.UUIDField(null=True)
    edited_version = models.IntegerField(null=True)
    recoveries_total = models.IntegerField(db_default=0)
    due_since = models.DateTimeField(null=True, editable=False)
    held_by_group = models.UUIDField(null=True)
    decided_at = models.DateTimeField(null=True)
    given_up_at = models.DateTimeField(null=True, editable=False)  # Set by a trigger when the status changes.
    origin: models.JSONField[Origin | None, Origin | None] = models.JSONField(null=True, editable=False)
    redelivered_at = models.DateTimeField(null=True, editable=False)
    source_reason = models.TextField(null=True, editable=False)
    duplicate_of = models.UUIDField(null=True, editable=False)
    last_event = models.TextField(null=True, editable=False)
    hold_reason = models.TextField(null=True, editable=False)
    last_failed_at = models.DateTimeField(null=True, editable=False)
    dequeued_at = models.DateTimeField(null=True, editable=False)
    warnings = models.JSONField(null=True, editable=False)
    reopened_at = models.DateTimeField(null=True, editable=False)
    error_class = models.TextField(null=True, editable=False)
    error_code = models.TextField(null=True, editable=False)
    diagnostics = models.JSONField(null=True, editable=False)

    objects = DeadLetterQuerySet.as_manager()

    class Meta:
        db_table = "wh_dead_letters"
        required_db_vendor = "postgresql"
        default_permissions = ("view",)
        required_db_features = ["supports_covering_indexes"]
        verbose_name = "dead letter"
        permissions = [
            ("triage", "Can write notes and triage dead letters"),
            ("recover", "Can recover dead letters"),
            ("edit_payload", "Can edit a payload before recovery"),
            ("reveal", "Can reveal masked values"),
            ("purge", "Can purge dead letters"),
            ("report", "Can report dead letters and confirm recoveries through the API"),
        ]
        constraints = [
            # A message has at most one letter. Also used to look up a letter by message id.
            models.UniqueConstraint(name="wh_dead_letters_one_per_message", fields=["source_id", "source_table"]),
            models.CheckConstraint(
                name="wh_dead_letters_recovered_has_time",
                condition=~Q(recovery_status=RecoveryStatus.RECOVERED) | Q(recovered_at__isnull=False),
            ),
            models.CheckConstraint(name="wh_dead_letters_status_valid", condition=Q(recovery_status__range=(0, 5))),
            models.CheckConstraint(
                name="wh_dead_letters_disposition_valid", condition=Q(operator_disposition__range=(0, 3))
            ),
            models.CheckConstraint(
                name="wh_dead_letters_occurrence_count_positive", condition=Q(occurrence_count__gte=1)
            ),
            models.CheckConstraint(
                name="wh_dead_letters_timestamps_in_range",
                condition=timestamps_in_range(
                    "dead_lettered_at",
                    "first_dead_lettered_at",
                    "last_recovery_at",
                    "next_recovery_at",
                    "recovered_at",
                    "decided_at",
                ),
            ),
        ]
        indexes = [
            # For finding the letters of a perspective by status. Only a prefix of the name is indexed, because other
            # systems can write names that are too long for an index entry.
            models.Index(
                Left("perspective_name", 200),
                "recovery_status",
                name="wh_dead_letters_perspective",
                condition=Q(perspective_name__isnull=False),
            ),
            # For the letter list and its filters. The id breaks ties for keyset pagination.
            #
            # Every index that ends with the id has a condition, even if all rows meet that condition. This works around
            # a planner problem: while the statistics say that the table is empty, the planner may read such an index in
            # full to look up one id. With the condition, the index is available only to queries that filter on the
            # condition's column. Any comparison with a value will do, because it implies IS NOT NULL.
            models.Index(
                name="wh_dead_letters_newest",
                fields=["-dead_lettered_at", "-dead_letter_id"],
                condition=Q(dead_lettered_at__isnull=False),
            ),
            models.Index(
                name="wh_dead_letters_by_status",
                fields=["recovery_status", "-dead_lettered_at", "-dead_letter_id"],
                condition=Q(recovery_status__isnull=False),
            ),
            models.Index(
                name="wh_dead_letters_by_reason",
                fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                condition=Q(failure_reason__isnull=False),
            ),
            # The last two columns let a scan skip other statuses and groups without reading their rows.
            models.Index(
                name="wh_dead_letters_by_source",
                fields=["source_table", "-dead_lettered_at", "-dead_letter_id", "recovery_status", "error_fingerprint"],
                condition=Q(dead_lettered_at__isnull=False),
            ),
            # For open letters with a given failure reason.
            models.Index(
                name="wh_dead_letters_open_by_reason",
                fields=["failure_reason", "-dead_lettered_at", "-dead_letter_id"],
                condition=Q(recovery_status=RecoveryStatus.PENDING),
            ),
            # For open letters that failed again after a recovery, by source.
            models.Index(
                name="wh_dead_letters_failed_again",
                fields=["source_table", "-dead_lettered_at", "-dead_letter_id"],
                condition=Q(recovery_status=RecoveryStatus.PENDING, occurrence_count__gt=1),
            ),
            models.Index(
                Left("message_type", TYPE_PREFIX),
                F("dead_lettered_at").desc(),
                F("dead_letter_id").desc(),
                name="wh_dead_letters_by_type",
                condition=Q(message_type__isnull=False),
            ),
            models.Index(
                Left("owner", OWNER_PREFIX),
                F("dead_lettered_at").desc(),
                F("dead_letter_id").desc(),
                name="wh_dead_letters_by_owner",
                condition=Q(owner__isnull=False),
            ),
            models.Index(
                name="wh_dead_letters_again_newest",
                fields=["-dead_lettered_at", "-dead_letter_id"],
                condition=Q(occurrence_count__gt=1),
            ),
            models.Index(
                name="wh_dead_letters_by_stream",
                fields=["stream_id", "-dead_lettered_at"],
                condition=Q(stream_id__isnull=False),
            ),
            # For the letters of a group. Including the status allows index-only scans for open letters.
            models.Index(
                name="wh_dead_letters_by_group",
                fields=["error_fingerprint", "error_fingerprint_version", "-dead_lettered_at", "-dead_letter_id"],
                include=["recovery_status"],
                condition=Q(error_fingerprint__isnull=False),
            ),
            # For the message types in a group. The collation allows a search by prefix.
            models.Index(
                F("error_fingerprint"),
                F("error_fingerprint_version"),
                Collate(Left("message_type", TYPE_PREFIX), "C"),
                F("source_table"),
                F("dead_lettered_at"),
                name="wh_dead_letters_group_types",
                condition=Q(message_type__isnull=False),
            ),
            # For counting a group's open letters that failed again after a recovery.
            models.Index(
                name="wh_dead_letters_again_in_group",
                fields=["error_fingerprint", "error_fingerprint_version", "-dead_lettered_at", "-dead_letter_id"],
                condition=Q(occurrence_count__gt=1, recovery_status=RecoveryStatus.PENDING),
            ),
            # For recovering letters when their handler appears.
            models.Index(
                Left("message_type", TYPE_PREFIX),
                name="wh_dead_letters_no_handler",
                condition=Q(cause="no_handler", recovery_status=RecoveryStatus.PENDING),
            ),
            # For the scheduler. Held, closed and unscheduled letters do not slow down its scan.
            models.Index(
                name="wh_dead_letters_due",
                fields=["next_recovery_at", "dead_letter_id"],
                condition=Q(recovery_status=RecoveryStatus.PENDING, next_recovery_at__isnull=False),
            ),
            # For ending the retry delays of a group's letters when one of those letters is recovered.
            models.Index(
                name="wh_dead_letters_backoff",
                fields=["error_fingerprint", "error_fingerprint_version"],
                condition=Q(
                    recovery_attempts__gt=0, recovery_status=RecoveryStatus.PENDING, next_recovery_at__isnull=False
                ),
            ),
            # These two are for recognising a recovery whose message has failed again and come back as a new letter.
            # They index hashes of the message, which `Origin` describes.
            models.Index(
                KT("origin__digest"),
                F("source_table"),
                F("first_dead_lettered_at"),
                name="wh_dead_letters_sent_digests",
                condition=Q(recovery_attempts__gt=0, origin__isnull=False),
            ),
            models.Index(
                KT("origin__likeness"),
                F("last_recovery_at"),
                name="wh_dead_letters_sent_likeness",
                condition=Q(last_recovery_at__isnull=False, origin__has_key="likeness"),
            ),
            # For finding a stream's first open or held letter. The condition leaves out the messages that an operator
            # has removed from their queue (the cause "operator"). See deadletters_get_earlier_letter.
            models.Index(
                F("stream_id"),
                models.Func(template=QUEUE_POSITION_SQL, output_field=models.JSONField()),
                F("first_dead_lettered_at"),
                F("dead_letter_id"),
                name="wh_dead_letters_stream_order",
                condition=Q(stream_id__isnull=False, recovery_status__in=[RecoveryStatus.PENDING, RecoveryStatus.HELD])
                & ~Q(cause="operator"),
            ),
            # For the overview's count of letters that were given up recently.
            models.Index(
                name="wh_dead_letters_given_up",
                fields=["-given_up_at"],
                include=["source_table", "dead_lettered_at"],
                condition=Q(recovery_status=RecoveryStatus.PERMANENTLY_FAILED, given_up_at__isnull=False),
            ),
            # For finding an edited letter by its original message id.
            models.Index(
                name="wh_dead_letters_by_original_id",
                fields=["original_id"],
                condition=Q(original_id__isnull=False),
            ),
            # For the letters that the system holds. Holds by operators and groups are left out to keep scans fast.
            models.Index(
                name="wh_dead_letters_system_holds",
                fields=["error_fingerprint", "error_fingerprint_version", "hold_reason"],
                condition=Q(hold_reason__isnull=False),
            ),
            # For the reasons why a group's letters wait. `message_type >= ''` is always true. It keeps the planner
            # from choosing this index for other queries, which do not repeat that condition.
            models.Index(
                F("error_fingerprint"),
                F("error_fingerprint_version"),
                models.Func(template=WAIT_KEY_SQL, output_field=models.TextField()),
                F("dead_lettered_at"),
                name="wh_dead_letters_waits",
                condition=Q(
                    message_type__gte="",
                    recovery_status__in=[RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD],
                ),
            ),
            # For releasing letters when a group's hold is lifted.
            models.Index(
                name="wh_dead_letters_held_by_group",
                fields=["held_by_group", "dead_letter_id"],
                condition=Q(held_by_group__isnull=False),
            ),
            # For the periodic job that recomputes outdated fingerprints.
            models.Index(
                name="wh_dead_letters_refingerprint",
                fields=["error_fingerprint_version", "error_fingerprint"],
                condition=HAS_OUTDATED_FINGERPRINT,
            ),
            models.Index(name="wh_dead_letters_unparsed", fields=["-dead_lettered_at"], condition=HAS_UNPARSED_ERROR),
            # For the letters of a beat entry. Other letters are not indexed.
            GinIndex(
                OpClass(SCHEDULED_RUNS, "jsonb_path_ops"),
                name="wh_dead_letters_by_schedule",
                condition=Q(IsNull(SCHEDULED_RUNS, False)),
                fastupdate=False,
            ),
        ]

    def get_absolute_url(self) -> str:
        return reverse("deadletters:letter_detail", args=[self.pk])

    def refresh_from_db(self, *args: Any, **kwargs: Any) -> None:
        super().refresh_from_db(*args, **kwargs)
        if not kwargs.get("fields"):  # Django passes `fields` when it loads a deferred field.
            vars(self).pop("refused_token", None)  # Clear the cached property.

    @property
    def is_recovering(self) -> bool:
        return self.recovery_status == RecoveryStatus.RECOVERING

    @property
    def is_recovered(self) -> bool:
        return self.recovery_status == RecoveryStatus.RECOVERED

    @property
    def has_hold_disposition(self) -> bool:
        return self.operator_disposition == Disposition.HOLD_INDEFINITELY

    @property
    def has_give_up_disposition(self) -> bool:
        return self.operator_disposition == Disposition.MARK_PERMANENTLY_FAILED

    @cached_property
    def own_stream_id(self) -> UUID | None:
        """The ID of the stream to which the message was originally sent, or None.

        This usually equals `stream_id`. The exception is a sequential perspective, which processes the events of all
        streams in one order. Its letters all have the `stream_id` `ALL_STREAMS`, so a query finds the original stream.
        """
        if self.stream_id != ALL_STREAMS:
            return self.stream_id
        stream_id: UUID | None = DeadLetter.objects.filter(pk=self.pk).values_list(OWN_STREAM_ID, flat=True).first()
        return stream_id

    @property
    def unrecoverable_reason(self) -> str:
        """Why an imported letter cannot be recovered, or an empty string if it can. Not masked."""
        if self.origin is None or self.destination is not None:
            return ""
        if self.is_routable:
            return gettext("Its original queue is unknown. A user who may edit payloads can choose a destination.")
        return self.origin["unrecoverable_reason"]

    @property
    def is_routable(self) -> bool:
        """True for an imported letter that has a destination, or for which a user may choose one."""
        if self.origin is None:
            return False
        return self.destination is not None or "unrecoverable_reason" not in self.origin

    @cached_property
    def refused_token(self) -> RefusedToken | None:
        """The token of the last recovery, if that recovery could not be sent or run. Otherwise None."""
        if self.origin is None or not self.recoveries_total:
            return None
        sql = "SELECT refusal_code, refusal_text, refusal_parameters, fits_by_name FROM deadletters_get_refusal(%s)"
        rows = fetch_all(sql, [self.pk])
        return RefusedToken(**rows[0]._asdict()) if rows else None

    @property
    def refusal(self) -> str:
        """Why the last recovery could not be sent or run, or an empty string. Not masked."""
        if self.refused_token is None:
            return ""
        return self.refused_token.refusal_text or ""

    @property
    def fits_by_name(self) -> bool:
        """True if passing the task's arguments by name would fix a recovery that a worker has refused.

        A worker refuses a recovery when a deploy has changed the task's parameters, so that the stored arguments no
        longer fit. See `RecoveryToken` for an example.
        """
        return self.refused_token is not None and self.refused_token.fits_by_name

    @property
    def refusal_code(self) -> str:
        """The code that says why the last recovery could not be sent or run, or an empty string.

        If sending failed, the code is a `Cause`. If the consumer refused the message, the consumer chose the code.
        """
        if self.refused_token is None:
            return ""
        return self.refused_token.refusal_code

    @property
    def worker_name(self) -> str:
        """The Celery worker that reported the latest failure, or an empty string if none did. Not masked."""
        origin = self.origin or {}
        if "worker" in origin:
            return origin["worker"]
        # "side" says whether a worker or a broker reported the failure. The report that creates a letter names its
        # worker only in "imported_from".
        if origin.get("side") == "worker":
            return origin.get("imported_from", "")
        return ""

    @property
    def is_celery_task(self) -> bool:
        return isinstance(self.origin, dict) and self.origin.get("message_format") == CELERY_FORMAT

    def count_crashes(self) -> int:
        """Count the executions of this task whose worker crashed, and for which no result has arrived since."""
        return TaskDelivery.objects.filter(dead_letter_id=self.pk, state="").count()

    def has_remote_source(self) -> bool:
        """Query whether the letter belongs to a `RemoteSource`, whose workers claim recoveries over HTTP."""
        return self.origin is not None and RemoteSource.objects.filter(name=self.source_table).exists()

    def get_warnings(self) -> list[str]:
        """Query the texts of the warnings that an operator should read before recovering the letter. Not masked."""
        return list(dict.fromkeys(warning.text for warning in self.get_warning_details()))

    def get_warning_details(self) -> list[Any]:
        """Query the warnings, as rows with `code`, `warning_class`, `text` and `waits_until`. Not masked."""
        sql = "SELECT code, warning_class, text, waits_until FROM deadletters_get_warnings(%s)"
        return list(dict.fromkeys(fetch_all(sql, [self.pk])))

    def needs_acknowledgement(self) -> bool:
        """Query whether an operator must acknowledge a warning before recovering the letter.

        This applies to every warning except those of the class `WarningClass.NOTICE`.
        """
        return fetch_value("SELECT deadletters_get_warning_restriction(%s)", [self.pk]) is not None
