"""Lease recoveries to the workers of a remote source, and record what became of them. See `remote.sql`.

A recovery is an outbox row, so timeouts, pauses and the delivery log apply to it as to any other. A worker takes the
place of the drainer. The functions run in the caller's transaction, and lock letters before messages.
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
    """A worker's report of what it has done with a recovery. `outcome` is one of `OUTCOMES`."""

    claim_id: UUID
    recovery_id: UUID
    outcome: str
    error: str

    @classmethod
    def parse(cls, values: Mapping[str, Any]) -> Self:
        """Read a record. Raises ValueError if it is invalid."""
        fields = read_fields(values, {"record_id": str, "outcome": str, "error": str}, ("record_id", "outcome"))
        if fields["outcome"] not in OUTCOMES:
            raise ValueError(f'"outcome" must be one of {", ".join(OUTCOMES)}')
        error = excerpt(mask_tokens(fields.get("error", "")), DEFAULT_LIMITS.message)
        return cls(read_uuid(values, "claim_id"), read_uuid(values, "recovery_id"), fields["outcome"], error)


def claim(
    source: str, *, worker_id: UUID, claim_id: UUID, destinations: Sequence[str], brokers: Sequence[str], limit: int
) -> list[dict[str, Any]]:
    """Lease recoveries for LEASE_SECONDS, and return them as the protocol describes them.

    A claim that already has recoveries gets the same ones again, with a new lease. Call this in a transaction.
    """
    expired_by_id: dict[UUID, bool] = {}
    if _begin_claim(source, worker_id, claim_id, destinations, brokers):
        leased_rows = _get_rows(source).filter(lease_token=claim_id, instance_id=worker_id)
        expired_by_id = dict.fromkeys(_lock(leased_rows), False)
    if not expired_by_id:
        destinations_and_brokers = [list(filter(is_storable_text, values)) for values in (destinations, brokers)]
        waits = [conf().lease, pace.get_max_silence(), pace.PATIENCE]
        expired_by_id = dict(
            fetch_all(
                "SELECT * FROM deadletters_lock_claimable(%s, %s, %s::text[], %s::text[], %s, %s, %s, %s, %s)",
                [source, worker_id, *destinations_and_brokers, min(limit, MAX_CLAIM_SIZE), MAX_CLAIM_BYTES, *waits],
            )
        )
    if not expired_by_id:
        return []

    deliveries = _lease(expired_by_id, claim_id, worker_id)
    secrets = find_token_secrets([(delivery.row.dead_letter_id, delivery.row.cycle) for delivery in deliveries])
    letters = load_letters(list(secrets.values()))
    recoveries, results = [], []
    for delivery in deliveries:
        secret = secrets.get((delivery.row.dead_letter_id, delivery.row.cycle))
        if secret is None or secret not in letters:  # A receipt or a new failure has overtaken the acknowledgement.
            results.append(_discard_overtaken(delivery))
            continue
        letter = letters[secret]
        if letter.was_sent:
            message = "The broker did not confirm the message. It may have arrived, so it was not sent again."
            results.append(_end(delivery, message))
            continue
        if expired_by_id[delivery.row.message_id]:
            results.append(_end(delivery, EXPIRED_MESSAGE, cause=Cause.WORKER_LOST))
            continue
        metadata = json.loads(letter.metadata)
        recoveries.append(
            {
                "recovery_id": str(delivery.row.message_id),
                "token": format_token(secret),
                "type": letter.type,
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
    """Wait for the worker's other claims, and record what no heartbeat has. Return True if the claim has recoveries."""
    status: dict[str, Any] = {"destinations": destinations}
    if brokers:
        status["brokers"] = brokers
    cleaned = clean_status(status)
    (state,) = fetch_all(
        "SELECT * FROM deadletters_begin_claim(%s, %s, %s, %s::text[], %s::text[], %s)",
        [source, worker_id, claim_id, cleaned["destinations"], cleaned.get("brokers"), pace.HEARTBEAT_INTERVAL],
    )
    if not state.is_described:
        save_heartbeat(source, worker_id=worker_id, max_gap=pace.get_max_gap(), **status)
    elif not state.is_recent:
        save_heartbeat(source, worker_id=worker_id, max_gap=pace.get_max_gap())
    return bool(state.is_repeated)


def acknowledge(source: str, acknowledgements: Sequence[Acknowledgement]) -> None:
    """Record the outcomes of a source's recoveries. One that is repeated, or is not about such a recovery, is ignored.

    "published" counts even if its claim has lost the recovery, which is then not handed out again.
    """
    rows = _get_rows(source).filter(pk__in=[acknowledgement.recovery_id for acknowledgement in acknowledgements])
    if not acknowledgements or not _lock(rows):
        return
    states = {row.pk: row for row in rows.values_list("pk", "lease_token", "created_at", named=True)}
    released = [
        acknowledgement.recovery_id for acknowledgement in acknowledgements if acknowledgement.outcome == "released"
    ]
    overtaken = set(rows.filter(~_is_awaited(), pk__in=released).values_list("pk", flat=True))
    accepted: dict[UUID, Acknowledgement] = {}
    published_first = sorted(acknowledgements, key=lambda acknowledgement: acknowledgement.outcome != "published")
    for acknowledgement in published_first:
        state = states.get(acknowledgement.recovery_id)
        if state and (acknowledgement.outcome == "published" or acknowledgement.claim_id == state.lease_token):
            accepted.setdefault(acknowledgement.recovery_id, acknowledgement)
    if not accepted:
        return

    cutoff = database_now() - timedelta(seconds=conf().transport_max_wait_seconds)
    results = []
    for delivery in _lease(accepted, uuid4(), uuid4()):
        message_id = delivery.row.message_id
        # An overtaken row that stayed in the queue would later count as possibly sent.
        can_wait = message_id not in overtaken and states[message_id].created_at >= cutoff
        results.append(_build_result(delivery, accepted[message_id], can_wait=can_wait))
    record.write(results)


def _build_result(delivery: Delivery, acknowledgement: Acknowledgement, *, can_wait: bool) -> Result:
    """Return the result of an acknowledged recovery. One that was released returns to the queue if it `can_wait`."""
    outcome, error = acknowledgement.outcome, acknowledgement.error
    if outcome == "published":
        return delivery.succeeded()
    failure = Failure(message=error or f'The worker reported "{outcome}" without an error.')
    if outcome == "unconfirmed":  # The next claim holds the letter, unless a receipt arrives first.
        return Result(delivery, OutcomeKind.UNCONFIRMED, delivery.account(Event.FAILED).counters, failure=failure)
    if outcome == "refused":
        return _end(delivery, failure.message)
    if not can_wait:
        return _end(delivery, f"The message could not be published in time: {error}", cause=Cause.ATTEMPTS_EXHAUSTED)
    return replace(delivery.released(RELEASE_DELAY), failure=failure)


def _discard_overtaken(delivery: Delivery) -> Result:
    """Return the result that deletes a recovery whose outcome is already known, without counting an attempt."""
    return Result(delivery, OutcomeKind.SUCCESS, delivery.account(Event.NOT_CALLED).counters)


def end_overtaken(source: str, tokens: Iterable[object]) -> None:
    """Remove the recoveries whose receipt or new failure, with one of these tokens, came before the acknowledgement."""
    if letter_ids := [token.dead_letter_id for token in find_tokens(tokens).values()]:
        _end_rows(_get_rows(source).filter(~_is_awaited(), dead_letter_id__in=letter_ids))


def end_abandoned(limit: int) -> int:
    """End up to `limit` recoveries that are overtaken or expired, or have lost their source. Return their number."""
    is_removed = ~Q(source__in=RemoteSource.objects.values("name"))
    is_overtaken = ~_is_awaited() & (Q(lease_expiry=None) | Q(lease_expiry__lte=Now()))
    # The acknowledgement may be waiting for the dashboard, or behind the holder's other records.
    holder = SourceWorker.objects.live().filter(source=OuterRef("source"), worker_id=OuterRef("instance_id"))
    is_sending = Q(Exists(holder.filter(spooled__gt=0)), lease_expiry__gt=HEARD_UNTIL - pace.PATIENCE)
    is_expired = Q(lease_expiry__lte=HEARD_UNTIL - conf().lease) & ~is_sending
    return _end_rows(_get_rows().filter(is_removed | is_overtaken | is_expired), limit)


def count_waiting(source: str | None = None) -> QuerySet[OutboxMessage, dict[str, Any]]:
    """Return the recoveries that no worker holds, as rows of `source`, `queue`, `count` and `oldest_at`."""
    rows = _get_rows(source).filter(Q(lease_expiry=None) | Q(lease_expiry__lte=Now()))
    rows = rows.filter(created_at__lte=Now())  # The others wait for their ETA, not for a worker.
    groups = rows.values("source", queue=KT("event_data__destination")).order_by("source", "queue")
    counts: QuerySet[OutboxMessage, dict[str, Any]] = groups.annotate(count=Count("*"), oldest_at=Min("created_at"))
    return counts


def _get_rows(source: str | None = None) -> QuerySet[Any]:
    """Return the outbox rows of a source, or of all remote sources, in a way that uses the index of lanes."""
    rows = OutboxMessage.objects.alias(lane=Coalesce("destination", Value(""))).filter(
        stream_id=None, processed_at=None
    )
    rows = rows.filter(lane=REMOTE_PREFIX + source) if source else rows.filter(lane__startswith=REMOTE_PREFIX)
    name = Substr("destination", len(REMOTE_PREFIX) + 1, output_field=TextField())
    return rows.filter(dead_letter_id__isnull=False).annotate(source=name)


def _is_awaited() -> Q:
    """Match the rows whose letter has no outcome for their delivery cycle."""
    letters = DeadLetter.objects.filter(pk=OuterRef("dead_letter_id"), cycle__lt=OuterRef("cycle"))
    return Q(Exists(letters.filter(recovery_status=RecoveryStatus.RECOVERING)))


def _lock(rows: QuerySet[Any], limit: int | None = None) -> list[UUID]:
    """Lock the letters of outbox rows and then the rows, and return the ids of those that still match."""
    letter_ids = dict(rows.values_list("pk", "dead_letter_id")[:limit])
    if not letter_ids:
        return []
    list(DeadLetter.objects.filter(pk__in=letter_ids.values()).locked().values_list("pk"))
    return list(rows.filter(pk__in=letter_ids).order_by("pk").select_for_update().values_list("pk", flat=True))


def _lease(message_ids: Collection[UUID], token: UUID, worker_id: UUID) -> list[Delivery]:
    """Put locked rows under a lease, which recording a result requires."""
    rows = OutboxMessage.objects.filter(pk__in=list(message_ids))
    rows.update(lease_token=token, instance_id=worker_id, lease_expiry=Now() + conf().lease)
    lease = Lease(Queue(OUTBOX), token)
    return [
        Delivery(lease, row, None, conf().get_retry_limits(OUTBOX, None, row.max_attempts))
        for row in lease.get_messages(message_ids)
    ]


def _end_rows(rows: QuerySet[Any], limit: int | None = None) -> int:
    """Delete the rows that have been overtaken, and hold the letters of the others."""
    if not (message_ids := _lock(rows, limit)):
        return 0
    awaited = OutboxMessage.objects.filter(_is_awaited(), pk__in=message_ids)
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
    """Return the result that ends a recovery. Its outcome is unknown if any claim may have published the message."""
    row = delivery.row
    may_be_sent = cause is Cause.WORKER_LOST or row.counters.used > 0 or row.counters.is_suspect
    return Result(
        delivery,
        OutcomeKind.UNCONFIRMED if may_be_sent else OutcomeKind.TERMINAL,
        delivery.account(Event.FAILED_PERMANENTLY).counters,
        cause=cause,
        reason=FailureReason.TRANSPORT_EXCEPTION,
        failure=Failure(message=message),
    )
