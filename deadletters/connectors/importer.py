"""Run a connector's import: fetch a batch, commit it, then acknowledge it."""

import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any

import structlog
from django.db import Error, transaction
from django.db.models.functions import Now

from deadletters.connectors.base import Batch, Connector, ConnectorError
from deadletters.connectors.receipts import confirm_recovery
from deadletters.connectors.storage import ImportOutcome, record_successes, store_messages
from deadletters.models import ConnectorState
from queues.core.redaction import mask_and_truncate
from queues.core.text import escape_controls
from queues.store.controls import database_now

log = structlog.get_logger(__name__)

IMPORT_INTERVAL_SECONDS = 10
MAX_ERROR_LENGTH = 1_000


@dataclass
class ImportResult:
    """The number of messages by outcome, and whether the time ran out before the source was empty."""

    counts: Counter[ImportOutcome] = field(default_factory=Counter)
    has_more: bool = False


def run_import(
    connector: Connector, *, seconds: float | None = None, on_progress: Callable[[int], object] | None = None
) -> ImportResult:
    """Import a connector's messages, and record the time or the error in its `ConnectorState`.

    Args:
        connector: The connector to fetch from.
        seconds: Stop after the batch during which this time has passed. By default, continue until there are no more.
        on_progress: Called with the number of messages after each batch.

    Raises:
        ConnectorError: The import failed. Batches that were already committed are kept.
    """
    deadline = None if seconds is None else time.monotonic() + seconds
    result = ImportResult()
    try:
        # This write fails before anything is fetched if the database is read-only. Some brokers discard a message
        # that has been fetched too often without being acknowledged.
        started_at = database_now()
        _update_state(connector, started_at=started_at)
        with closing(connector.fetch(get_cursor(connector))) as batches:
            for batch in batches:
                result.counts += store_batch(connector, batch)
                if batch.acknowledge:
                    batch.acknowledge()
                if on_progress:
                    on_progress(len(batch.messages))
                if deadline is not None and time.monotonic() >= deadline:
                    result.has_more = True
                    break
        _update_state(connector, last_import_at=Now(), **({} if result.has_more else {"caught_up_at": started_at}))
    except Exception as error:
        is_expected = isinstance(error, ConnectorError)
        text = str(error) if is_expected else f"{type(error).__name__}: {error}"
        text = escape_controls(mask_and_truncate(text, MAX_ERROR_LENGTH))
        log.warning("import_failed", connector=connector.name, error=text, exc_info=not is_expected)
        with suppress(Error):  # The database may be the cause.
            _update_state(connector, last_error=text, last_error_at=Now())
        raise ConnectorError(text) from error
    return result


def store_batch(connector: Connector, batch: Batch) -> Counter[ImportOutcome]:
    """Commit a batch without acknowledging it, and count its messages by outcome.

    Raises:
        RuntimeError: A transaction is already open, so the batch would not be committed on return.
    """
    with transaction.atomic(durable=True):
        stored = store_messages(connector, batch.messages)
        for token in sorted(batch.receipts):
            confirm_recovery(token)
        record_successes(connector, batch.successes)
        if batch.cursor is not None:
            _update_state(connector, cursor=batch.cursor)
    return Counter(message.outcome for message in stored)


def get_cursor(connector: Connector) -> Any:
    """Return the cursor of the connector's last committed batch, or None."""
    return ConnectorState.objects.filter(name=connector.name).values_list("cursor", flat=True).first()


def _update_state(connector: Connector, **values: Any) -> None:
    ConnectorState.objects.bulk_create(
        [ConnectorState(name=connector.name, **values)],
        update_conflicts=True,
        unique_fields=["name"],
        update_fields=list(values),
    )
