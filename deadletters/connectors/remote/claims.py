"""Lease recoveries to the workers of a remote source, and record whether the workers have published them.

The dashboard cannot reach a remote service's broker, so the service's workers publish its recoveries:

1. A recovery waits as an outbox row, which the local drainers skip. Timeouts, pauses and the delivery log apply to it
   as to any other row.
2. A worker calls `claim`, which leases some rows to it. `lease_token` is then the claim's ID, and `instance_id` the
   worker's ID.
3. The worker publishes the tasks, and reports each outcome to `acknowledge`.

A published task can run and report its result before step 3. The recovery is then *overtaken*, and its row is simply
deleted.

If a lease expires, the recovery is never handed to another claim, because the worker may have published it.

Rows are updated with the drainer's own code: a `Delivery` wraps a leased row, a `Result` describes its outcome, and
`record.write` saves the results. All functions run in the caller's transaction, and lock letters before outbox rows.
The SQL functions are in `lifecycle/sql/connectors/remote.sql`.
"""

import json
from base64 import b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, NamedTuple, Self
from uuid import UUID, uuid4

from django.db.models import Count, Exists, Min, OuterRef, Q, QuerySet, TextField, Value
from django.db.models.fields.json import KT
from django.db.models.functions import Coalesce, Now, Substr

from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure
from deadletters.common.text import excerpt, is_storable_text
from deadletters.common.tokens import format_token
from deadletters.connectors.celery.heartbeats import clean_status, save_heartbeat
from deadletters.connectors.importing.records import read_fields, read_uuid
from deadletters.connectors.receipts import find_tokens
from deadletters.connectors.remote import pace
from deadletters.connectors.transport import find_token_secrets, load_letters
from deadletters.models import DeadLetter, RecoveryStatus, RemoteSource, SourceWorker
from deadletters.models.reception import HEARD_UNTIL
from queues import schema
from queues.conf import conf
from queues.core.attempts import Event
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.outcomes import Cause, FailureReason, OutcomeKind
from queues.core.sources import OUTBOX, Queue
from queues.db import fetch_all
from queues.drainer import record
from queues.drainer.delivery import Delivery, Result
from queues.masking.text import mask_tokens
from queues.models import OutboxMessage
from queues.store.claims import Lease
from queues.store.controls import database_now

MAX_CLAIM_SIZE = 500
MAX_CLAIM_BYTES = 8 * 1024 * 1024
RELEASE_DELAY = timedelta(seconds=3)
REMOVED_MESSAGE = "The source was removed before a worker claimed the recovery."
EXPIRED_MESSAGE = "The worker did not acknowledge the recovery. It may have been published, so it was not sent again."
OUTCOMES = ("published", "unconfirmed", "released", "refused")


class Acknowledgement(NamedTuple):
    """A worker's report of whether it has published a recovery that it claimed.

    Attributes:
        claim_id: The ID of the claim with which the worker leased the recovery.
        recovery_id: The ID of the recovery's outbox row.
        outcome: "published", "unconfirmed" (it may have been sent), "released" (not sent, so try again) or "refused"
            (not sent, and another attempt would not help).
        error: The worker's masked error message, or "".
    """

    claim_id: UUID
    recovery_id: UUID
    outcome: str
    error: str

    @classmethod
    def parse(cls, values: Mapping[str, Any]) -> Self:
        """Build an acknowledgement from a record of an upload. Raises ValueError if the record is invalid."""
        fields = read_fields(values, {"record_id": str, "outcome": str, "error": str}, ("record_id", "outcome"))
        if fields["outcome"] not in OUTCOMES:
            raise ValueError(f'"outcome" must be one of {", ".join(OUTCOMES)}')
        error = excerpt(mask_tokens(fields.get("error", "")), DEFAULT_LIMITS.message)
        return cls(read_uuid(values, "claim_id"), read_uuid(values, "recovery_id"), fields["outcome"], error)


def claim(
    source: str, *, worker_id: UUID, claim_id: UUID, destinations: Sequence[str], brokers: Sequence[str], limit: int
) -> list[dict[str, Any]]:
    """Lease waiting recoveries to a worker for `LEASE_SECONDS`. Call this in a transaction.

    Repeating a claim is safe: a `claim_id` that already has recoveries gets the same ones again, with a new lease.

    Some of the selected recoveries are ended instead of returned: those that are overtaken, and those that may have
    been published already.

    Args:
        source: The name of the remote source.
        worker_id: The ID of the worker that is claiming.
        claim_id: The ID that the worker has chosen for this request.
        destinations: The queues for which the worker wants recoveries.
        brokers: Identifies the brokers to which the worker can publish.
        limit: The maximum number of recoveries. It is capped at `MAX_CLAIM_SIZE`.

    Returns:
        A dictionary for each recovery, in the format of `docs/reference/protocol.md`.
    """
    # Maps each locked outbox row to whether an earlier claim's lease on it has expired.
    expired_by_id: dict[UUID, bool] = {}
    is_repeated = _begin_claim(source, worker_id, claim_id, destinations, brokers)
    if is_repeated:
        leased_rows = _get_rows(source).filter(lease_token=claim_id, instance_id=worker_id)
        expired_by_id = dict.fromkeys(_lock(leased_rows), False)
    if not expired_by_id:
        expired_by_id = _lock_claimable(source, worker_id, destinations, brokers, limit)
    if not expired_by_id:
        return []

    deliveries = _lease(expired_by_id, claim_id, worker_id)
    # Find the secret of each recovery's token. `cycle` tells the recoveries of one letter apart. `load_letters` omits a
    # letter whose recovery already has a result.
    secrets = find_token_secrets([(delivery.row.dead_letter_id, delivery.row.cycle) for delivery in deliveries])
    letters = load_letters(list(secrets.values()))
    recoveries, results = [], []
    for delivery in deliveries:
        secret = secrets.get((delivery.row.dead_letter_id, delivery.row.cycle))
        if secret is None or secret not in letters:  # The task's receipt or new failure has already arrived.
            results.append(_discard_overtaken(delivery))
            continue
        letter = letters[secret]
        if letter.was_sent:  # An earlier attempt has sent this recovery, but it was not confirmed.
            message = "The broker did not confirm the message. It may have arrived, so it was not sent again."
            results.append(_end(delivery, message))
            continue
        if expired_by_id[delivery.row.message_id]:  # An earlier claim got this recovery, and never acknowledged it.
            results.append(_end(delivery, EXPIRED_MESSAGE, cause=Cause.WORKER_LOST))
            continue
        metadata = json.loads(letter.metadata)
        recoveries.append(
            {
                "recovery_id": str(delivery.row.message_id),
                "token": format_token(secret),
                "type": letter.type,
                # The identity is stored with JSON escapes.
                "id": json.loads(f'"{letter.identity}"') if letter.identity else None,
                "destination": letter.destination,
                "body_base64": b64encode(letter.body).decode(),
                "headers": letter.add_headers(metadata["headers"]),
                "properties": metadata["properties"],
                "is_edited": letter.is_edited,
                "parameters": letter.parameters or "",
            }
        )
    if results:
        record.write(results)
    return recoveries


def _begin_claim(
    source: str, worker_id: UUID, claim_id: UUID, destinations: Sequence[str], brokers: Sequence[str]
) -> bool:
    """Take a lock that serialises a worker's claims, and return True if the worker has sent this claim before.

    A repeated claim is recognised by the recoveries that are already leased to `claim_id`. A claim also counts as a
    heartbeat, so this updates the worker's row if that row is missing or out of date.
    """
    status: dict[str, Any] = {"destinations": destinations}
    if brokers:
        status["brokers"] = brokers
    cleaned = clean_status(status)
    (state,) = fetch_all(
        "SELECT * FROM deadletters_begin_claim(%s, %s, %s, %s::text[], %s::text[], %s)",
        [source, worker_id, claim_id, cleaned["destinations"], cleaned.get("brokers"), pace.HEARTBEAT_INTERVAL],
    )
    if not state.is_described:  # The worker has no row, or its row lists other destinations or brokers.
        save_heartbeat(source, worker_id=worker_id, max_gap=pace.get_max_gap(), **status)
    elif not state.is_recent:  # The row was last written more than `HEARTBEAT_INTERVAL` ago.
        save_heartbeat(source, worker_id=worker_id, max_gap=pace.get_max_gap())
    return bool(state.is_repeated)


def acknowledge(source: str, acknowledgements: Sequence[Acknowledgement]) -> None:
    """Record whether the workers of a source have published the recoveries that they claimed.

    Each acknowledgement names a recovery, and the claim with which the worker leased it.

    - The outcome "published" is accepted from any claim, so that a published task is not handed out again.
    - Any other outcome is accepted only from the claim that currently holds the lease.

    Acknowledgements of recoveries that have already ended, or that belong to another source, are ignored.
    """
    rows = _get_rows(source).filter(pk__in=[acknowledgement.recovery_id for acknowledgement in acknowledgements])
    if not acknowledgements or not _lock(rows):
        return
    rows_by_id = {row.pk: row for row in rows.values_list("pk", "lease_token", "created_at", named=True)}

    # A "released" recovery normally goes back in the queue. An overtaken one must not, because its task has already
    # reported a result. If it stayed in the queue, it would later be treated as possibly sent.
    released_ids = [
        acknowledgement.recovery_id for acknowledgement in acknowledgements if acknowledgement.outcome == "released"
    ]
    overtaken_ids = set(rows.filter(~_is_awaited(), pk__in=released_ids).values_list("pk", flat=True))

    # Accept one acknowledgement for each recovery. If there are several, "published" wins.
    accepted: dict[UUID, Acknowledgement] = {}
    published_first = sorted(acknowledgements, key=lambda acknowledgement: acknowledgement.outcome != "published")
    for acknowledgement in published_first:
        row = rows_by_id.get(acknowledgement.recovery_id)
        if row and (acknowledgement.outcome == "published" or acknowledgement.claim_id == row.lease_token):
            accepted.setdefault(acknowledgement.recovery_id, acknowledgement)
    if not accepted:
        return

    # A recovery that was created before the cutoff has waited too long to be queued again.
    cutoff = database_now() - timedelta(seconds=conf().transport_max_wait_seconds)
    results = []
    for delivery in _lease(accepted, uuid4(), uuid4()):  # `record.write` needs a lease, but any IDs will do.
        message_id = delivery.row.message_id
        can_requeue = message_id not in overtaken_ids and rows_by_id[message_id].created_at >= cutoff
        results.append(_build_result(delivery, accepted[message_id], can_requeue=can_requeue))
    record.write(results)


def _build_result(delivery: Delivery, acknowledgement: Acknowledgement, *, can_requeue: bool) -> Result:
    """Convert a worker's acknowledgement to the `Result` that updates the recovery's outbox row.

    A "released" recovery goes back in the queue if `can_requeue` is True, and otherwise ends with an error.
    """
    outcome, error = acknowledgement.outcome, acknowledgement.error
    if outcome == "published":
        return delivery.succeeded()
    failure = Failure(message=error or f'The worker reported "{outcome}" without an error.')
    if outcome == "unconfirmed":
        # The row stays for now, in case the task's receipt arrives. Without a receipt, the next claim ends the
        # recovery, and the letter is held for an operator.
        return Result(delivery, OutcomeKind.UNCONFIRMED, delivery.account(Event.FAILED).counters, failure=failure)
    if outcome == "refused":
        return _end(delivery, failure.message)
    if not can_requeue:
        return _end(delivery, f"The message could not be published in time: {error}", cause=Cause.ATTEMPTS_EXHAUSTED)
    return replace(delivery.released(RELEASE_DELAY), failure=failure)


def _discard_overtaken(delivery: Delivery) -> Result:
    """Return a `Result` that deletes a recovery's outbox row without counting an attempt.

    It is for an overtaken recovery, whose task has already reported a success or a new failure.
    """
    return Result(delivery, OutcomeKind.SUCCESS, delivery.account(Event.NOT_CALLED).counters)


def end_overtaken(source: str, tokens: Iterable[object]) -> None:
    """Delete the outbox rows of recoveries whose tasks have reported a result before the worker's acknowledgement.

    `tokens` are the recovery tokens in the records that were just stored. Unknown tokens are ignored.
    """
    if letter_ids := [token.dead_letter_id for token in find_tokens(tokens).values()]:
        _end_rows(_get_rows(source).filter(~_is_awaited(), dead_letter_id__in=letter_ids))


def end_abandoned(limit: int) -> int:
    """End up to `limit` recoveries that no worker will complete, and return their number.

    A recovery is abandoned if its source was removed, its task has already reported a result, or its lease expired
    without an acknowledgement.
    """
    is_removed = ~Q(source__in=RemoteSource.objects.values("name"))
    # An overtaken row is left alone while a worker still holds its lease.
    is_overtaken = ~_is_awaited() & (Q(lease_expiry=None) | Q(lease_expiry__lte=Now()))
    # After its lease has expired, a worker gets more time to acknowledge:
    # - Every worker gets one more lease period.
    # - A worker that still has records to upload (`spooled`) gets up to `PATIENCE`.
    # `HEARD_UNTIL` is a clock that stops while the source cannot reach the dashboard, so an outage expires no lease.
    holder = SourceWorker.objects.live().filter(source=OuterRef("source"), worker_id=OuterRef("instance_id"))
    may_still_acknowledge = Q(Exists(holder.filter(spooled__gt=0)), lease_expiry__gt=HEARD_UNTIL - pace.PATIENCE)
    is_expired = Q(lease_expiry__lte=HEARD_UNTIL - conf().lease) & ~may_still_acknowledge
    return _end_rows(_get_rows().filter(is_removed | is_overtaken | is_expired), limit)


def count_waiting(source: str | None = None) -> QuerySet[OutboxMessage, dict[str, Any]]:
    """Count the recoveries that are waiting for a worker to claim them, for one source or for all (None).

    Returns:
        A queryset of dictionaries with `source`, `queue`, `count` and `oldest_at`, one for each source and queue.
    """
    rows = _get_rows(source).filter(Q(lease_expiry=None) | Q(lease_expiry__lte=Now()))
    rows = rows.filter(created_at__lte=Now())  # A later time means that the task is waiting for its ETA.
    groups = rows.values("source", queue=KT("event_data__destination")).order_by("source", "queue")
    counts: QuerySet[OutboxMessage, dict[str, Any]] = groups.annotate(count=Count("*"), oldest_at=Min("created_at"))
    return counts


def _get_rows(source: str | None = None) -> QuerySet[Any]:
    """Return the unprocessed outbox rows of a remote source's recoveries, annotated with the name of their `source`.

    If `source` is None, return the rows of all remote sources.
    """
    # A remote recovery has no stream, and its destination is `REMOTE_PREFIX` plus the source's name. The alias `lane`
    # repeats the expression by which destinations are indexed, so that PostgreSQL can use that index.
    rows = OutboxMessage.objects.alias(lane=Coalesce("destination", Value(""))).filter(
        stream_id=None, processed_at=None
    )
    rows = rows.filter(lane=REMOTE_PREFIX + source) if source else rows.filter(lane__startswith=REMOTE_PREFIX)
    name = Substr("destination", len(REMOTE_PREFIX) + 1, output_field=TextField())
    return rows.filter(dead_letter_id__isnull=False).annotate(source=name)


def _is_awaited() -> Q:
    """Return a filter for the outbox rows of recoveries whose result has not arrived yet."""
    # `cycle` numbers the deliveries of a message. A recovery's row starts with a higher `cycle` than its letter. The
    # letter catches up when the recovery's outcome is recorded.
    letters = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"), cycle__lt=OuterRef("cycle"))
    return Q(Exists(letters.filter(recovery_status=RecoveryStatus.RECOVERING)))


def _lock_claimable(
    source: str, worker_id: UUID, destinations: Sequence[str], brokers: Sequence[str], limit: int
) -> dict[UUID, bool]:
    """Lock the outbox rows that a worker may claim. Map each to whether an earlier claim's lease on it has expired."""
    queue_names = list(filter(is_storable_text, destinations))
    broker_names = list(filter(is_storable_text, brokers))
    # The SQL function uses these durations to decide whether an earlier claim has expired, because its worker has been
    # silent for too long (`get_max_silence`) or because the claim is too old (`PATIENCE`).
    waits = [conf().lease, pace.get_max_silence(), pace.PATIENCE]
    rows = fetch_all(
        "SELECT * FROM deadletters_lock_claimable(%s, %s, %s::text[], %s::text[], %s, %s, %s, %s, %s)",
        [source, worker_id, queue_names, broker_names, min(limit, MAX_CLAIM_SIZE), MAX_CLAIM_BYTES, *waits],
    )
    return dict(rows) if rows and schema.may_work() else {}  # `migrate` stops new claims.


def _lock(rows: QuerySet[Any], limit: int | None = None) -> list[UUID]:
    """Lock up to `limit` of the outbox `rows`, after locking their letters. Return the IDs of the locked rows.

    A row is omitted if another transaction has changed it meanwhile, so that it no longer matches the queryset.
    """
    letter_ids = dict(rows.values_list("pk", "dead_letter_id")[:limit])
    if not letter_ids:
        return []
    list(DeadLetter.objects.filter(pk__in=letter_ids.values()).locked().values_list("pk"))
    return list(rows.filter(pk__in=letter_ids).order_by("pk").select_for_update().values_list("pk", flat=True))


def _lease(message_ids: Collection[UUID], token: UUID, worker_id: UUID) -> list[Delivery]:
    """Lease outbox rows that are already locked, and return a `Delivery` for each.

    An outcome can be saved only for a leased row, so a row must be leased even to end it. In that case, `token` and
    `worker_id` can be random.
    """
    rows = OutboxMessage.objects.filter(pk__in=list(message_ids))
    rows.update(lease_token=token, instance_id=worker_id, lease_expiry=Now() + conf().lease)
    lease = Lease(Queue(OUTBOX), token)
    return [
        Delivery(lease, row, None, conf().get_retry_limits(OUTBOX, None, row.max_attempts))
        for row in lease.get_messages(message_ids)
    ]


def _end_rows(rows: QuerySet[Any], limit: int | None = None) -> int:
    """End up to `limit` of the abandoned or overtaken recoveries in `rows`, and return their number.

    - A recovery whose task has already reported a result is deleted.
    - A recovery that a worker has claimed ends with the error that it was not acknowledged.
    - An unclaimed recovery ends with the error that its source was removed.
    """
    if not (message_ids := _lock(rows, limit)):
        return 0
    awaited = OutboxMessage.objects.filter(_is_awaited(), pk__in=message_ids)
    # Maps each row that is not overtaken to the ID of its claim, or to None if it is unclaimed.
    claim_ids = dict(awaited.values_list("pk", "lease_token"))
    results = []
    for delivery in _lease(message_ids, uuid4(), uuid4()):
        if delivery.row.message_id not in claim_ids:
            results.append(_discard_overtaken(delivery))
        elif claim_ids[delivery.row.message_id]:
            results.append(_end(delivery, EXPIRED_MESSAGE, cause=Cause.WORKER_LOST))
        else:
            results.append(_end(delivery, REMOVED_MESSAGE))
    record.write(results)
    return len(message_ids)


def _end(delivery: Delivery, message: str, *, cause: Cause = Cause.TERMINAL) -> Result:
    """Return a `Result` that ends a recovery with the error `message`, without another attempt.

    The outcome is UNCONFIRMED if a worker may have published the task, and TERMINAL if it was certainly not published.
    """
    row = delivery.row
    # `used` counts earlier attempts. `is_suspect` means that an earlier attempt may have been interrupted by a crash.
    may_be_sent = cause is Cause.WORKER_LOST or row.counters.used > 0 or row.counters.is_suspect
    return Result(
        delivery,
        OutcomeKind.UNCONFIRMED if may_be_sent else OutcomeKind.TERMINAL,
        delivery.account(Event.FAILED_PERMANENTLY).counters,
        cause=cause,
        reason=FailureReason.TRANSPORT_EXCEPTION,
        failure=Failure(message=message),
    )
