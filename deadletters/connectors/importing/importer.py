"""Run a connector's import: fetch a batch, commit it, then acknowledge it to the source.

In this order, a crash can repeat a batch but cannot lose it. `run_import` runs the loop, and keeps the connector's
cursor, warnings and last error in `ConnectorState`. `store_records` stores the contents of one batch.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from django.db import Error, transaction
from django.db.models import F, Q, QuerySet
from django.db.models.functions import Now

from deadletters.client.sending.dashboard import DashboardMigrating
from deadletters.common.text import escape_controls
from deadletters.connectors import destinations
from deadletters.connectors.base import Batch, Connector, ConnectorError, ImportedMessage, Receipt, Success
from deadletters.connectors.importing import crashes, evidence
from deadletters.connectors.importing.salvage import store_or_salvage
from deadletters.connectors.importing.storage import ImportOutcome, find_succeeded_letters, lock_imports
from deadletters.connectors.importing.successes import save_successes
from deadletters.connectors.receipts import find_tokens, store_receipts, store_retries
from deadletters.connectors.refusals import store_refusals
from deadletters.models import ConnectorState, DeadLetter
from queues.logs import get_logger
from queues.masking.text import mask_and_truncate
from queues.store.controls import database_now

log = get_logger(__name__)

IMPORT_INTERVAL_SECONDS = 10
LEASE = timedelta(seconds=60)
"""How long an import that was killed, or is stuck in one batch, blocks other imports of the same connector."""
WARNING_LIFETIME = timedelta(minutes=5)
"""How long a connector's warning is kept after an import last reported it.

A connector with `imports_exclusively` runs only one import at a time, so a complete import sees all its warnings. That
import immediately removes the warnings that it has not seen.
"""
MAX_ERROR_LENGTH = 1_000
MAX_WARNINGS = 20


class ImportRunning(ConnectorError):
    """Another import of the connector is running."""


@dataclass
class ImportResult:
    """The number of messages by outcome, the source's warnings, and whether the import stopped before the end."""

    counts: Counter[ImportOutcome] = field(default_factory=Counter)
    warnings: list[str] = field(default_factory=list)
    has_more: bool = False


def run_import(
    connector: Connector,
    *,
    seconds: float | None = None,
    on_progress: Callable[[int], object] | None = None,
    check_may_write: Callable[[], None] = lambda: None,
) -> ImportResult:
    """Import a connector's messages, and record the time or the error in its `ConnectorState`.

    Args:
        connector: The connector to fetch from.
        seconds: A time limit, which is checked after each batch. By default, the import runs until the source is empty.
        on_progress: Called with the number of messages after each batch.
        check_may_write: Called first in each batch's transaction. It may raise `DashboardMigrating` to end the import.

    Raises:
        ImportRunning: Another import has the connector's lease.
        ConnectorError: The import failed. Batches that were already committed are kept.
    """
    try:
        # Find out whether the previous import failed or was killed. If so, its lease is still set, or it has recorded
        # its start (`started_at`) but not its end (`last_import_at`).
        is_unfinished = Q(lease_id__isnull=False) | Q(last_import_at=None) | Q(last_import_at__lt=F("started_at"))
        was_interrupted = ConnectorState.objects.filter(is_unfinished, name=connector.name).exists()
        with _lease(connector) as state:
            destinations.refresh_source(connector)
            return _import_batches(
                connector, state, seconds, on_progress, check_may_write, was_interrupted=was_interrupted
            )
    except ImportRunning, DashboardMigrating:
        raise
    except Exception as error:
        is_expected = isinstance(error, ConnectorError)
        text = _clean(str(error) if is_expected else f"{type(error).__name__}: {error}")
        log.warning("import_failed", connector=connector.name, error=text, exc_info=not is_expected)
        with suppress(Error):  # The database may be the cause.
            ConnectorState.objects.filter(name=connector.name).update(last_error=text, last_error_at=Now())
        raise ConnectorError(text) from error


@contextmanager
def _lease(connector: Connector) -> Iterator[QuerySet[ConnectorState]]:
    """Take the connector's import lease, and yield a queryset for updating its `ConnectorState`.

    If another import takes the lease over, the queryset matches no row, so further updates do nothing. A connector
    without `imports_exclusively` needs no lease. The lease is stored in the row, because a session lock would not work
    behind PgBouncer.

    Raises:
        ImportRunning: Another import has the lease.
    """
    # If the database is read-only, this write fails before anything is fetched. That matters because some brokers
    # discard a message that has been fetched too often without being acknowledged.
    ConnectorState.objects.bulk_create([ConnectorState(name=connector.name)], ignore_conflicts=True)
    state = ConnectorState.objects.filter(name=connector.name)
    if not connector.imports_exclusively:
        state.update(started_at=Now())
        yield state
        return
    lease_id = uuid4()
    available = state.filter(Q(lease_expires_at=None) | Q(lease_expires_at__lte=Now()))
    if not available.update(lease_id=lease_id, lease_expires_at=Now() + LEASE, started_at=Now()):
        raise ImportRunning(f"Another import is running. If it was killed, try again in {LEASE.seconds} seconds.")
    try:
        yield state.filter(lease_id=lease_id)
    finally:
        with suppress(Error):
            state.filter(lease_id=lease_id).update(lease_id=None, lease_expires_at=None)


def _import_batches(
    connector: Connector,
    state: QuerySet[ConnectorState],
    seconds: float | None,
    on_progress: Callable[[int], object] | None,
    check_may_write: Callable[[], None],
    *,
    was_interrupted: bool,
) -> ImportResult:
    """Store batches until the source is empty or `seconds` have passed, and record the progress in `state`."""
    started_at = database_now()
    start = time.monotonic()
    result = ImportResult()
    is_incomplete = False
    with closing(connector.fetch(get_cursor(connector))) as batches:
        for batch in batches:
            if warnings := _list_new_warnings(batch, result.warnings, was_interrupted=was_interrupted):
                result.warnings += warnings
                _save_warnings(state, warnings, keep_since=started_at - WARNING_LIFETIME)
            # Store the batch even if the lease was lost. Returning it to a broker would count as another delivery.
            result.counts += _store_and_acknowledge(connector, state, batch, check_may_write)
            if on_progress:
                on_progress(len(batch.messages))
            is_incomplete |= batch.is_incomplete  # The source has failures that this import cannot fetch.

            elapsed = time.monotonic() - start
            _keep_alive(connector, state, elapsed)
            if seconds is not None and elapsed >= seconds:
                result.has_more = True
                break

    has_seen_all_warnings = connector.imports_exclusively and not result.has_more
    if state.exclude(warnings={}).exists():
        keep_since = None if has_seen_all_warnings else started_at - WARNING_LIFETIME
        _save_warnings(state, result.warnings, keep_since=keep_since)
    if result.has_more or is_incomplete:
        state.update(last_import_at=Now(), has_backlog=True)
    else:
        state.update(last_import_at=Now(), has_backlog=False, caught_up_at=started_at)
    return result


def _list_new_warnings(batch: Batch, known: list[str], *, was_interrupted: bool) -> list[str]:
    """Return the batch's warnings that are not in `known`.

    Some warnings apply only if the previous import failed or was killed, which `was_interrupted` indicates.
    """
    reported = list(batch.warnings)
    if was_interrupted:
        reported += batch.warnings_if_interrupted
    return [text for text in map(_clean, reported) if text not in known]


def _store_and_acknowledge(
    connector: Connector, state: QuerySet[ConnectorState], batch: Batch, check_may_write: Callable[[], None]
) -> Counter[ImportOutcome]:
    """Commit a batch with its cursor, then acknowledge the batch. Return the number of messages by outcome."""
    with transaction.atomic(durable=True):
        check_may_write()
        counts = store_records(connector, batch)
        if batch.cursor is not None:
            state.update(cursor=batch.cursor)
    if batch.acknowledge:
        batch.acknowledge()
    if batch.acknowledged_cursor is not None:
        state.update(cursor=batch.acknowledged_cursor)
    return counts


def _keep_alive(connector: Connector, state: QuerySet[ConnectorState], elapsed: float) -> None:
    """Renew the lease of an import that has run for `elapsed` seconds, and record its progress.

    Raises:
        ImportRunning: Another import has taken over the lease.
    """
    if connector.imports_exclusively and not state.update(lease_expires_at=Now() + LEASE):
        raise ImportRunning("Another import has taken over, because a batch took too long.")
    # Without this update, a long import would look as if the connector had stopped.
    if elapsed > LEASE.seconds:
        state.update(last_import_at=Now(), has_backlog=True)


@transaction.atomic
def _save_warnings(state: QuerySet[ConnectorState], warnings: Sequence[str], *, keep_since: datetime | None) -> None:
    """Add `warnings` to the connector's state, which maps each text to the Unix time of its latest report.

    Warnings that are already stored are kept if they were reported after `keep_since`. If `keep_since` is None,
    `warnings` replaces them all.
    """
    for name, saved in state.select_for_update().values_list("name", "warnings"):
        for text in set(warnings) - saved.keys():
            log.warning("import_warning", connector=name, warning=text)
        kept = {text: at for text, at in saved.items() if keep_since and at > keep_since.timestamp()}
        current = kept | dict.fromkeys(warnings, database_now().timestamp())
        # The values are times, so `most_common` selects the newest warnings.
        state.update(warnings=dict(Counter(current).most_common(MAX_WARNINGS)))


def _clean(text: str) -> str:
    return escape_controls(mask_and_truncate(text, MAX_ERROR_LENGTH))


def store_batch(connector: Connector, batch: Batch) -> Counter[ImportOutcome]:
    """Commit a batch without acknowledging it or saving its cursor, and count its messages by outcome.

    Raises:
        RuntimeError: A transaction is already open, so the batch would not be committed on return.
    """
    with transaction.atomic(durable=True):
        return store_records(connector, batch)


def store_records(connector: Connector, batch: Batch) -> Counter[ImportOutcome]:
    """Store a batch's failures and other reports in the caller's transaction, and count its messages by outcome.

    `batch.messages` are the failures. `receipts`, `refusals` and `retries` are consumers' reports about recoveries.
    `successes` and `endings` are about other deliveries, and may show that a letter needs no recovery.
    """
    receipts = [item if isinstance(item, Receipt) else Receipt(token=item) for item in batch.receipts]
    has_deliveries = batch.endings or any(message.is_crash for message in batch.messages)
    # `lock_imports` must run before any row is locked or any success is saved. A batch with only failures can skip it
    # here, because `store_or_salvage` takes those locks too.
    has_other_records = receipts or batch.refusals or batch.retries or has_deliveries
    if batch.successes or (batch.messages and has_other_records):
        lock_imports(connector, batch.messages)
    successes = [Success(item) if isinstance(item, str) else item for item in batch.successes]
    save_successes(connector.name, successes)
    # `letter_ids` collects the letters about whose deliveries this batch has new evidence.
    messages, letter_ids = crashes.update_deliveries(connector.name, batch)
    letter_ids += find_succeeded_letters(connector, successes)
    reported_ids = []  # The letters whose recovery tokens occur in this batch.
    # Each of these lists is stored by a separate step that locks letters. The outbox, which sends recoveries, locks the
    # same letters in id order, so locking them step by step could deadlock. With several steps, lock them all up front.
    locking_steps = [records for records in (receipts, batch.messages, letter_ids) if records]
    if batch.refusals or batch.retries or len(locking_steps) > 1:
        tokens = find_tokens(
            [
                *(message.token for message in batch.messages),
                *(receipt.token for receipt in receipts),
                *(refusal.token for refusal in batch.refusals),
                *(retry.token for retry in batch.retries),
            ],
            connector,
        )
        reported_ids = [token.dead_letter_id for token in tokens.values()]
        list(DeadLetter.objects.filter(pk__in=[*reported_ids, *letter_ids]).locked().values("pk"))
    stored = store_or_salvage(connector, messages)
    store_receipts(connector, receipts)
    store_refusals(connector, batch.refusals)
    store_retries(connector, batch.retries)
    evidence.settle(letter_ids)
    evidence.settle_awaited(reported_ids)
    return Counter(message.outcome for message in stored)


def peek(connector: Connector, count: int) -> tuple[list[ImportedMessage], list[str]]:
    """Return the next few messages and the source's masked warnings, without acknowledging or saving anything.

    Raises:
        ConnectorError: The source cannot be read. The message is masked.
    """
    messages: list[ImportedMessage] = []
    warnings: list[str] = []
    try:
        with closing(connector.peek(get_cursor(connector), count)) as batches:
            for batch in batches:
                messages += batch.messages
                warnings += map(_clean, batch.warnings)
                if len(messages) >= count:
                    break
    except ConnectorError as error:
        if not messages:
            raise ConnectorError(_clean(str(error))) from error
        warnings.append(_clean(str(error)))  # Some messages were read, so only a part of the source is broken.
    return messages[:count], list(dict.fromkeys(warnings))


def get_cursor(connector: Connector) -> Any:
    """Return the cursor of the connector's last committed batch, or None."""
    return ConnectorState.objects.filter(name=connector.name).values_list("cursor", flat=True).first()
