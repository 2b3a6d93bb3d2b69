"""Record the heartbeats of the workers that capture failures."""

from collections.abc import Callable, Mapping
from datetime import timedelta
from itertools import islice
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import Case, F, When
from django.db.models.functions import Now

from deadletters.client.messaging.routes import MAX_ROUTES
from deadletters.common.text import escape_controls, excerpt
from deadletters.connectors.celery.task_counts import add_counts
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.connectors.importing.records import MAX_WARNINGS
from deadletters.connectors.importing.rows import MAX_BUILD_LENGTH
from deadletters.models import SourceWorker
from deadletters.models.sources import IS_LIVE, WORKER_TIMEOUT
from queues.masking.text import mask_and_truncate, mask_tokens

MAX_WORKERS = 1_000
"""The most rows for one source."""
MAX_DESTINATIONS = 1_000
MAX_BROKERS = 50
MAX_PATTERNS = 200

TRANSIT_SECONDS = 5
"""Added to the age of counts, for the request's journey and for a worker's clock that is slightly behind."""

_MAX_COUNT = 10**15  # The sum over a source's workers still fits a bigint.


def _clean(text: str, limit: int = 1_000) -> str:
    return escape_controls(mask_and_truncate(text, limit))


_CLEANERS: Mapping[str, Callable[[Any], Any]] = {
    **dict.fromkeys(["name", "spool_id"], lambda text: _clean(text, 200)),
    # Builds and destinations are compared with those of letters, so they are stored in the same way.
    "build": lambda build: excerpt(mask_tokens(build), MAX_BUILD_LENGTH),
    "destinations": lambda names: [excerpt(mask_tokens(name), 1_000) for name in names[:MAX_DESTINATIONS]],
    "routes": lambda routes: {
        excerpt(mask_tokens(task), MAX_TYPE_LENGTH): excerpt(mask_tokens(queue), 1_000)
        for task, queue in islice(routes.items(), MAX_ROUTES)
    },
    "brokers": lambda addresses: [_clean(address) for address in addresses[:MAX_BROKERS]],
    "warnings": lambda warnings: [_clean(warning) for warning in warnings[:MAX_WARNINGS]],
    **dict.fromkeys(["spooled", "refused", "dropped"], lambda count: min(max(count, 0), _MAX_COUNT)),
    "fail_on_logged_exception": bool,
    **dict.fromkeys(
        ["fail_on_logged_error", "ignore_logged_errors"],
        lambda patterns: [excerpt(pattern, MAX_TYPE_LENGTH) for pattern in patterns[:MAX_PATTERNS]],
    ),
    "checks": lambda names: [_clean(name, 50) for name in names[:MAX_PATTERNS]],
    "is_stopped": bool,
}


def save_heartbeat(source: str, *, worker_id: UUID, max_gap: timedelta = WORKER_TIMEOUT, **status: Any) -> None:
    """Create or update a worker's row, and add its `task_counts`.

    Args:
        source: The name of the remote source or the connector.
        worker_id: The id of this run of the worker.
        max_gap: After a longer time without a request, `connected_since` starts again.
        status: Fields of `SourceWorker` that the worker has reported. They are truncated, escaped and masked.
    """
    sequence, counts = status.pop("counts_sequence", None), status.pop("task_counts", None)
    age = max(status.pop("counts_age", WORKER_TIMEOUT.seconds), 0) + TRANSIT_SECONDS
    _save_worker(source, worker_id, max_gap, {name: _CLEANERS[name](value) for name, value in status.items()})
    if sequence is not None:
        sequence = min(max(sequence, 0), _MAX_COUNT)
        worker = SourceWorker.objects.filter(source=source, worker_id=worker_id)
        with transaction.atomic():  # A repeated heartbeat waits for the first, and then updates nothing.
            if worker.exclude(counts_sequence__gte=sequence).update(counts_sequence=sequence) and counts:
                add_counts(source, counts, age)


def _save_worker(source: str, worker_id: UUID, max_gap: timedelta, values: Mapping[str, Any]) -> None:
    workers = SourceWorker.objects.filter(source=source)
    connected_since = Case(When(last_seen_at__lt=Now() - max_gap, then=Now()), default=F("connected_since"))
    if workers.filter(worker_id=worker_id).update(**values, last_seen_at=Now(), connected_since=connected_since):
        return
    SourceWorker.objects.bulk_create(
        [SourceWorker(source=source, worker_id=worker_id, **values)], ignore_conflicts=True
    )
    # Live workers are kept first, and then those that have lost records, which must stay visible.
    ranked = workers.order_by(Case(When(IS_LIVE, then=0), When(dropped__gt=0, then=1), default=2), "-last_seen_at")
    if surplus := list(ranked.values_list("pk", flat=True)[MAX_WORKERS:]):
        workers.filter(pk__in=surplus).exclude(worker_id=worker_id).delete()
