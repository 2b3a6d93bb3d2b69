"""Store the heartbeats of the workers that capture failures, as one `SourceWorker` row for each worker.

Start with `save_heartbeat`. A heartbeat has three parts:

- The *state*, such as the number of unsent records, which every heartbeat updates.
- The *description*, such as the worker's build, queues and routes. It is large and rarely changes, so it is written
  only when its hash changes, and a worker can send that hash (`description_id`) in its place.
- Optional task counts. They have a sequence number, so that a repeated heartbeat is not counted twice.

Heartbeats come from other services, so their values and the number of workers are limited.
"""

import json
from collections.abc import Callable, Mapping
from datetime import timedelta
from hashlib import sha256
from itertools import islice
from typing import Any, NamedTuple
from uuid import UUID

from django.db import transaction
from django.db.models import Case, Exists, OuterRef, Q, When, Window
from django.db.models.functions import RowNumber

from deadletters.client import logged_errors
from deadletters.client.messaging.routes import MAX_ROUTES
from deadletters.common.heartbeats import DEFAULT_VISIBILITY_TIMEOUTS, DESCRIPTION_FIELDS
from deadletters.common.text import escape_controls, excerpt
from deadletters.connectors.celery.queue_probes import IS_PROBE_DUE_SQL
from deadletters.connectors.celery.task_counts import add_counts
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.connectors.importing.records import MAX_WARNINGS
from deadletters.connectors.importing.rows import MAX_BUILD_LENGTH
from deadletters.lifecycle.rules import MAX_RETRY_DELAY
from deadletters.models import Poller, SourceWorker, TaskDelivery
from deadletters.models.reception import HEARD_UNTIL
from deadletters.models.sources import WORKER_TIMEOUT
from queues.conf import conf
from queues.db import execute, fetch_all, fetch_value
from queues.masking.text import mask_and_truncate, mask_tokens

MAX_GONE_WORKERS = 1_000
"""How many gone workers are kept for each source. A worker is gone if it has stopped or is silent for `GONE_AFTER`."""
GONE_AFTER = timedelta(minutes=10)
PRUNE_EVERY = 100
"""Old workers are pruned once for this many new workers, so that a large deployment does not prune for each one."""
MAX_PRUNED = 1_000
MAX_DESTINATIONS = 1_000
MAX_BROKERS = 50
MAX_PATTERNS = 200
MAX_WORKERS = 20_000
"""How many workers a source can have, besides those that have gone."""
MAX_QUEUE_BYTES = 8 * 1024 * 1024
"""The maximum total size of the queue names of a source's workers. Each name counts as its length plus 32 bytes."""

TRANSIT_SECONDS = 5
"""Added to the reported age of task counts, to allow for the request's latency and for a slightly slow clock."""

_MAX_COUNT = 10**12  # The sum over a source's workers still fits a bigint.
_MAX_SEQUENCE = 10**15


class TooManyWorkers(Exception):
    """A new or changed worker would take its source beyond `MAX_WORKERS` or `MAX_QUEUE_BYTES`."""


class SavedHeartbeat(NamedTuple):
    """The result of `save_heartbeat`.

    Attributes:
        description_id: The value that the worker can send next time. None if the heartbeat has neither a description
            nor a matching `description_id`. A heartbeat whose `description_id` does not match is not saved.
        is_probe_due: The worker could measure its broker's queues, and no worker has done so recently.
    """

    description_id: str | None
    is_probe_due: bool = False


def _clean(text: str, limit: int = 1_000) -> str:
    return escape_controls(mask_and_truncate(text, limit))


# For each field of a heartbeat, the function that makes its value safe to store.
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
    "visibility_timeout": lambda seconds: min(max(seconds, 0), int(MAX_RETRY_DELAY.total_seconds())),
    "warnings": lambda warnings: [_clean(warning) for warning in warnings[:MAX_WARNINGS]],
    **dict.fromkeys(["spooled", "refused", "dropped"], lambda count: min(max(count, 0), _MAX_COUNT)),
    "logged_errors": lambda option: [
        [excerpt(pattern, MAX_TYPE_LENGTH), value]
        for pattern, value in islice(option.items(), MAX_PATTERNS)
        if isinstance(value, str) and value in logged_errors.REASONS
    ],
    "checks": lambda names: [_clean(name, 50) for name in names[:MAX_PATTERNS]],
    "is_stopped": bool,
}

# The first three count the worker's records: those that wait in its spool, were refused, or were lost to a full spool.
_STATE_FIELDS = ("spooled", "refused", "dropped", "warnings", "is_stopped")

# These statements are raw SQL because heartbeats are frequent, and the ORM would take longer to build them than
# PostgreSQL takes to run them.
#
# `_UPDATE_SQL` stores the state, and keeps the old value of each field that the heartbeat omits.
# - It resets `connected_since` after a silence longer than `max_gap`. `heartbeat_delay` does not count as silence,
#   because the dashboard has asked the worker to wait that much longer.
# - "IS NOT FALSE" also matches a NULL `digest`, from a heartbeat with neither a description nor a `description_id`.
# - It returns the last stored `counts_sequence`, or -1 if there is none. It returns no row if the worker is new or its
#   description has changed.
# - It also tests whether a probe is due, which saves most heartbeats a further statement.
_UPDATE_SQL = f"""
UPDATE deadletters_source_workers
   SET spooled = coalesce(%(spooled)s, spooled), refused = coalesce(%(refused)s, refused),
       dropped = coalesce(%(dropped)s, dropped), warnings = coalesce(%(warnings)s::text[], warnings),
       is_stopped = coalesce(%(is_stopped)s, is_stopped), last_seen_at = statement_timestamp(),
       connected_since = CASE WHEN last_seen_at + heartbeat_delay < statement_timestamp() - %(max_gap)s
                              THEN statement_timestamp() ELSE connected_since END
 WHERE source = %(source)s AND worker_id = %(worker_id)s AND (description_digest = %(digest)s) IS NOT FALSE
RETURNING coalesce(counts_sequence, -1) AS last_sequence, {IS_PROBE_DUE_SQL} AS is_probe_due
"""  # noqa: S608 - built from constants
# Tests whether a source exceeds `MAX_WORKERS` or `MAX_QUEUE_BYTES`. Workers that are gone do not count.
_IS_FULL_SQL = """
SELECT count(*) > %s OR sum(octet_length(array_to_string(destinations, '')) + 32 * cardinality(destinations)) > %s
  FROM deadletters_source_workers WHERE source = %s AND NOT is_stopped AND last_seen_at > statement_timestamp() - %s
"""
_SEQUENCE_SQL = "UPDATE deadletters_source_workers SET counts_sequence = %s WHERE source = %s AND worker_id = %s"


def clean_status(status: Mapping[str, Any]) -> dict[str, Any]:
    """Truncate, escape and mask the values that a worker has reported, and return them by `SourceWorker` field."""
    return {name: _CLEANERS[name](value) for name, value in status.items()}


@transaction.atomic(savepoint=False)
def save_heartbeat(
    source: str, *, worker_id: UUID, max_gap: timedelta = WORKER_TIMEOUT, **status: Any
) -> SavedHeartbeat:
    """Store a heartbeat: create or update the worker's row, and add the heartbeat's task counts to the totals.

    Args:
        source: The name of the remote source or the connector.
        worker_id: The id of this run of the worker.
        max_gap: The longest silence that still counts as being connected. After a longer one, the worker's
            `connected_since` is reset to now.
        status: The other fields of the heartbeat. The fields that rarely change (`DESCRIPTION_FIELDS`) are the
            worker's *description*. A worker can send the description's hash, `description_id`, instead.

    Raises:
        TooManyWorkers: The source has reached its limit of workers or queue names, so the heartbeat was not saved.
    """
    description = {name: status[name] for name in DESCRIPTION_FIELDS if name in status}
    description_id = _hash(description) if description else status.get("description_id")
    # The description is stored masked, so it must be stored again if the masking settings change.
    masking = [conf().mask_keys, conf().mask_exempt_keys, conf().mask_patterns]
    digest = _hash([description_id, masking]) if description_id else None
    params = dict.fromkeys(_STATE_FIELDS) | {"source": source, "worker_id": worker_id, "max_gap": max_gap}
    params |= clean_status({name: status[name] for name in _STATE_FIELDS if name in status}) | {"digest": digest}

    # This locks the row. If a heartbeat arrives twice, the second copy waits here, and so cannot add its counts again.
    rows = fetch_all(_UPDATE_SQL, params)
    if not rows:  # The worker is new, or its description has changed.
        if description_id and not description:  # The hash is unknown, so the worker must send its description.
            return SavedHeartbeat(None)
        values = _get_defaults(description) | clean_status(description) | {"description_digest": digest or ""}
        worker, is_new = SourceWorker.objects.defer("routes").update_or_create(
            values, source=source, worker_id=worker_id
        )
        rows = fetch_all(_UPDATE_SQL, params)
        _check_size(source)
        if is_new and worker.pk % PRUNE_EVERY == 0:
            _prune_workers()

    (row,) = rows
    saved = SavedHeartbeat(description_id, row.is_probe_due and status.get("has_broker", True))
    if "counts_sequence" not in status:
        return saved
    sequence = min(max(status["counts_sequence"], 0), _MAX_SEQUENCE)
    if sequence > row.last_sequence:
        execute(_SEQUENCE_SQL, [sequence, source, worker_id])
        if counts := status.get("task_counts"):
            # `counts_age` is the age of the counts in seconds. If the worker does not report it, assume
            # `WORKER_TIMEOUT`.
            age = max(status.get("counts_age", WORKER_TIMEOUT.seconds), 0) + TRANSIT_SECONDS
            add_counts(source, counts, age)
    return saved


def _check_size(source: str) -> None:
    if fetch_value(_IS_FULL_SQL, [MAX_WORKERS, MAX_QUEUE_BYTES, source, GONE_AFTER]):
        raise TooManyWorkers


def _get_defaults(description: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"visibility_timeout": seconds}` with the longest default timeout among a worker's brokers.

    Returns {} if the worker's description names no broker.
    """
    timeouts = [DEFAULT_VISIBILITY_TIMEOUTS.get(url.partition(":")[0], 0) for url in description.get("brokers", [])]
    return {"visibility_timeout": max(timeouts)} if timeouts else {}


def _hash(value: object) -> str:
    return sha256(json.dumps(value).encode()).hexdigest()


def _prune_workers() -> None:
    """Delete the rows of gone workers, keeping `MAX_GONE_WORKERS` for each source. Skips locked rows.

    Also delete the `Poller` rows of workers that are no longer live. Such a row lets a worker poll for recoveries.
    """
    # Keep the workers that have running tasks. `running.py` needs their rows to decide whether they have crashed.
    running = TaskDelivery.objects.running().exclude(worker_id=None).values("worker_id")
    # `HEARD_UNTIL` is the current time, except that it stands still during an outage of the dashboard.
    gone = SourceWorker.objects.filter(Q(is_stopped=True) | Q(last_seen_at__lt=HEARD_UNTIL - GONE_AFTER))
    # Prefer to keep the workers that have dropped records, because operators must still see that loss.
    order: list[Case | str] = [Case(When(dropped__gt=0, then=0), default=1), "-last_seen_at"]
    ranked = gone.exclude(worker_id__in=running).annotate(
        number=Window(RowNumber(), partition_by="source", order_by=order)
    )
    surplus = list(ranked.filter(number__gt=MAX_GONE_WORKERS).values_list("pk", flat=True)[:MAX_PRUNED])
    SourceWorker.objects.filter(pk__in=gone.filter(pk__in=surplus).select_for_update(skip_locked=True)).delete()

    orphaned_pollers = Poller.objects.filter(~Exists(SourceWorker.objects.live().filter(pk=OuterRef("worker_id"))))
    Poller.objects.filter(pk__in=orphaned_pollers.select_for_update(skip_locked=True)).delete()
