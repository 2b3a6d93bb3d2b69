"""Turn imported messages into dead letters: `matching` decides, `rows` describes, and this module locks and writes."""

import json
from collections import Counter
from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple
from uuid import UUID

from django.contrib.postgres.aggregates import ArrayAgg
from django.db import transaction
from django.db.models import F, Q
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import BROKER_HAS_TASK_WARNING
from deadletters.common.tokens import parse_token
from deadletters.connectors.base import Connector, ImportedMessage, SourceKind, Success
from deadletters.connectors.importing import deaths
from deadletters.connectors.importing.matching import (
    Arrival,
    Effect,
    Matcher,
    get_source_id,
    identify_broker_task,
)
from deadletters.connectors.importing.rows import RowBuilder
from deadletters.connectors.importing.sightings import Side
from deadletters.connectors.importing.warnings import COPY_WARNING, SUCCESS_WARNING, add_warning, remove_warning
from deadletters.connectors.receipts import find_tokens
from deadletters.core import wakeups
from deadletters.models import ConnectorState, DeadLetter, MessageSuccess, RemoteSource
from deadletters.subjects import erased, holds, scan
from queues import hooks
from queues.db import execute, fetch_all, fetch_value, uuid_array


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

    deaths.link_letters(connector.name, ((messages[index], result.dead_letter_id) for index, result in results.items()))
    remove_warning(_find_dequeued(arrivals, results), BROKER_HAS_TASK_WARNING)
    add_warning((results[index].dead_letter_id for index in _find_succeeded(connector, arrivals)), SUCCESS_WARNING)
    if not connector.kind.is_trusted:
        add_warning((results[index].dead_letter_id for index in _find_broker_copies(arrivals)), COPY_WARNING)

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
    rows, bodies, pairs, other_letters = [], [], [], []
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
        if arrival.token and arrival.token.dead_letter_id != row["dead_letter_id"]:
            other_letters.append({"token_id": arrival.token.id, "dead_letter_id": row["dead_letter_id"]})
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
    if other_letters:
        fetch_all("SELECT deadletters_record_other_letters(%s)", [json.dumps(other_letters, default=str)])
        wakeups.wake_dispatcher()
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


def save_successes(connector: Connector, successes: Sequence[Success | str]) -> list[UUID]:
    """Remember the latest success of each message, for later letters, and return the messages' source IDs.

    The caller has called `lock_imports`, so that a concurrent import of the failure cannot miss the success.
    """
    reports = [Success(each) if isinstance(each, str) else each for each in successes]
    reported = [(get_source_id(identity), time) for identity, time in reports]
    known = MessageSuccess.objects.filter(connector=connector.name, source_id__in=list(dict(reported)))
    times = dict(known.values_list("source_id", "succeeded_at"))
    for source_id, time in reported:
        times[source_id] = max(filter(None, [time, times.get(source_id)]), default=None)
    MessageSuccess.objects.bulk_create(
        [MessageSuccess(source_id=key, connector=connector.name, succeeded_at=time) for key, time in times.items()],
        update_conflicts=True,
        unique_fields=["source_id", "connector"],
        update_fields=["imported_at", "succeeded_at"],
    )
    return list(times)


def warn_of_successes(connector: Connector, source_ids: Sequence[UUID]) -> list[UUID]:
    """Warn on the letters of messages that have succeeded without a token, and return the letters' IDs."""
    if not source_ids:
        return []
    sources = Q(source_table=connector.name)
    if connector.kind is SourceKind.WORKER:
        sources |= Q(origin__side=Side.BROKER)
    letters = DeadLetter.objects.filter(sources, pk__in=_find_imported(source_ids))
    letter_ids = list(letters.values_list("pk", flat=True))
    add_warning(letter_ids, SUCCESS_WARNING)
    return letter_ids


def _find_dequeued(arrivals: Sequence[Arrival], results: dict[int, StoredMessage]) -> list[UUID]:
    """Return the letters whose task the broker has delivered again, and for the last time."""
    latest = {
        result.dead_letter_id: arrivals[index].message
        for index, result in sorted(results.items())
        if result.outcome is ImportOutcome.REOPENED and arrivals[index].side
    }
    # The failure of a recovery's first delivery says nothing about the original message.
    return [
        letter_id
        for letter_id, message in latest.items()
        if BROKER_HAS_TASK_WARNING not in message.warnings
        and (not message.token or message.reason is SourceReason.CRASH_LOOP)
    ]


def _find_succeeded(connector: Connector, arrivals: Sequence[Arrival]) -> list[int]:
    """Return the indexes of the messages that `save_successes` has seen. A remote source speaks only for itself."""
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
    rows = fetch_all("SELECT deadletters_find_imported(%s::uuid[])", [uuid_array(source_ids)])
    return [letter_id for (letter_id,) in rows]
