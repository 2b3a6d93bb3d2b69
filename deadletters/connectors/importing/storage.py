"""Turn imported messages into dead letters: `matching` decides, `rows` describes, and this module locks and writes."""

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple
from uuid import UUID

from django.contrib.postgres.aggregates import ArrayAgg
from django.db import transaction
from django.db.models import F, Q
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.common.tokens import parse_token
from deadletters.connectors.base import Connector, ImportedMessage, SourceKind
from deadletters.connectors.importing.matching import (
    Arrival,
    Effect,
    Matcher,
    get_source_id,
    identify_broker_task,
)
from deadletters.connectors.importing.rows import RowBuilder
from deadletters.connectors.importing.sightings import Side
from deadletters.connectors.receipts import find_tokens
from deadletters.core import wakeups
from deadletters.models import ConnectorState, DeadLetter, MessageSuccess, RemoteSource
from deadletters.subjects import erased, holds, scan
from queues import hooks
from queues.db import execute, fetch_all, fetch_value, uuid_array

SUCCESS_WARNING = "Another delivery of this message has succeeded. Recovering it would repeat the work."
COPY_WARNING = "This task also has a letter from its broker's dead-letter queue. Recover only one of the two."


class ImportOutcome(StrEnum):
    CREATED = "created"
    REOPENED = "reopened"
    DUPLICATE = "duplicate"


class StoredMessage(NamedTuple):
    """The letter that holds an imported message, and the effect that the import had on it."""

    dead_letter_id: UUID
    outcome: ImportOutcome


@transaction.atomic
def store_messages(connector: Connector, messages: Sequence[ImportedMessage]) -> list[StoredMessage]:
    """Create or reopen the letters of imported messages, and return one result for each message, in order.

    Any content can be stored: an unreadable body is kept as bytes, and overlong error text is truncated.
    Locks: those of `lock_imports`, then letters in id order, then the connector's state.
    """
    if not messages:
        return []
    lock_imports(connector, messages)
    tokens = find_tokens((message.token for message in messages), connector)
    arrivals = [Arrival.build(message, tokens.get(parse_token(message.token)), connector.kind) for message in messages]
    results: dict[int, StoredMessage] = {}
    pending = dict(enumerate(arrivals))
    while pending:  # Each pass stores at least the first message.
        results |= _store_one_per_letter(connector, pending)
        pending = {index: arrival for index, arrival in pending.items() if index not in results}

    _add_warning((results[index].dead_letter_id for index in _find_succeeded(connector, arrivals)), SUCCESS_WARNING)
    if not connector.kind.is_trusted:
        _add_warning((results[index].dead_letter_id for index in _find_broker_copies(arrivals)), COPY_WARNING)

    letter_ids = list(dict.fromkeys(result.dead_letter_id for result in results.values()))
    scan.apply_on_arrival(letter_ids)
    holds.purge_erased(letter_ids)

    counts = Counter(result.outcome for result in results.values())
    if stored := len(messages) - counts[ImportOutcome.DUPLICATE]:
        ConnectorState.objects.bulk_create([ConnectorState(name=connector.name)], ignore_conflicts=True)
        ConnectorState.objects.filter(name=connector.name).update(
            imported_count=F("imported_count") + stored, last_message_at=Now()
        )
        hooks.wake()
    if counts[ImportOutcome.REOPENED]:
        wakeups.wake_dispatcher()
    return [results[index] for index in range(len(messages))]


def _store_one_per_letter(connector: Connector, arrivals: dict[int, Arrival]) -> dict[int, StoredMessage]:
    """Return the results by index. A second message for a letter has none, because the first can change its match."""
    matcher, builder = Matcher(connector, arrivals.values()), RowBuilder(connector)
    results = {}
    rows, bodies, pairs = [], [], []
    changed: set[UUID] = set()
    for index, arrival in arrivals.items():
        match = matcher.match(arrival)
        key = match.letter.id if match.letter else match.source_id
        if match.effect is Effect.IGNORE:
            results[index] = StoredMessage(key, ImportOutcome.DUPLICATE)
            continue
        if key in changed:
            continue
        changed.add(key)
        row = builder.build(arrival, match)
        if match.effect is Effect.PAIR:
            pairs.append(row)
            outcome = ImportOutcome.DUPLICATE
        else:
            rows.append(row)
            bodies.append(arrival.message.body)
            outcome = ImportOutcome.CREATED if match.effect is Effect.CREATE else ImportOutcome.REOPENED
        results[index] = StoredMessage(row["dead_letter_id"], outcome)
    if rows:
        arguments = [connector.name, json.dumps(rows, default=str), bodies]
        fetch_all("SELECT deadletters_import(%s, %s, %s::bytea[])", arguments)
    if pairs:
        fetch_all("SELECT deadletters_pair_sightings(%s)", [json.dumps(pairs, default=str)])
    return results


def lock_imports(connector: Connector, messages: Sequence[ImportedMessage]) -> None:
    """Keep other transactions from storing the same messages. Call it before locking any letter."""
    erased.lock_erasures(is_shared=True)
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))", [connector.name])
    # A broker can have the same task as any worker, but the workers of two sources have nothing in common.
    if connector.kind.is_worker:
        execute("SELECT pg_advisory_xact_lock_shared(hashtext('deadletters_import_tasks'))")
    elif any(identify_broker_task(message, connector.kind) for message in messages):
        execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import_tasks'))")


def try_lock_source(connector: Connector) -> bool:
    """Take the first lock of `lock_imports`, or return False if another transaction has it."""
    sql = "SELECT pg_try_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))"
    return bool(fetch_value(sql, [connector.name]))


def record_successes(connector: Connector, identities: Sequence[str]) -> None:
    """Warn on the letters of messages that have succeeded without a token, and remember the messages for later letters.

    The caller has called `lock_imports`, so that a concurrent import of the failure cannot miss the success.
    """
    if not identities:
        return
    source_ids = list({get_source_id(identity) for identity in identities})
    MessageSuccess.objects.bulk_create(
        [MessageSuccess(source_id=source_id, connector=connector.name) for source_id in source_ids],
        update_conflicts=True,
        unique_fields=["source_id", "connector"],
        update_fields=["imported_at"],
    )
    sources = Q(source_table=connector.name)
    if connector.kind is SourceKind.WORKER:
        sources |= Q(origin__side=Side.BROKER)
    letters = DeadLetter.objects.filter(sources, pk__in=_find_imported(source_ids))
    _add_warning(letters.values_list("pk", flat=True), SUCCESS_WARNING)


def _find_succeeded(connector: Connector, arrivals: Sequence[Arrival]) -> list[int]:
    """Return the indexes of the messages that `record_successes` has seen. A remote source speaks only for itself."""
    successes = MessageSuccess.objects.filter(source_id__in=[arrival.source_id for arrival in arrivals])
    successes = successes.filter(Q(connector=connector.name) | ~Q(connector__in=RemoteSource.objects.values("name")))
    sources = dict(successes.values_list("source_id").annotate(names=ArrayAgg("connector")))
    return [
        index
        for index, arrival in enumerate(arrivals)
        if (names := sources.get(arrival.source_id)) and (connector.name in names or arrival.side is Side.BROKER)
    ]


def _find_broker_copies(arrivals: Sequence[Arrival]) -> list[int]:
    """Return the indexes of the rejected tasks that have a broker's letter, which a remote source may not change."""
    rejected = {index: arrival for index, arrival in enumerate(arrivals) if arrival.message.is_rejected}
    if not rejected:
        return []
    ids = _find_imported([key for arrival in rejected.values() for key in arrival.ids])
    letters = DeadLetter.objects.filter(pk__in=ids, origin__side=Side.BROKER).unrecovered()
    copies = set(letters.values_list("source_id", KT("origin__digest")))
    return [index for index, arrival in rejected.items() if any((key, arrival.digest) in copies for key in arrival.ids)]


def _find_imported(source_ids: Sequence[UUID]) -> list[UUID]:
    return [row[0] for row in fetch_all("SELECT deadletters_find_imported(%s::uuid[])", [uuid_array(source_ids)])]


def _add_warning(letter_ids: Iterable[UUID], warning: str) -> None:
    letters = DeadLetter.objects.filter(pk__in=list(letter_ids), origin__isnull=False).unrecovered()
    for letter_id, stored_origin in letters.locked().values_list("pk", "origin"):
        origin = stored_origin or {}
        if warning not in (warnings := origin.get("warnings", [])):
            DeadLetter.objects.filter(pk=letter_id).update(
                origin={**origin, "warnings": [warning, *warnings]},
                next_recovery_at=None,
                row_version=F("row_version") + 1,
            )
