"""Turn imported messages into dead letters. Start with `store_messages`.

`matching.py` decides which letter each message belongs to, and `rows.py` builds the values to store. This module takes
the locks, writes the rows, and then runs the follow-up steps, such as updating warnings and finding subjects.

A message is looked up by its *source ID*, which is its ID in the source, converted to a UUID. If a different message
already has that ID, the letter is stored under a *fallback ID*, which also depends on the message's digest.

`connector.kind` decides which letters a connector may change. A trusted worker (see `SourceKind`) may also change a
broker's letter for the same Celery task, and vice versa. Sources that report over HTTP or through files are untrusted,
and change only their own letters.
"""

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Any, NamedTuple
from uuid import UUID

from django.db import transaction
from django.db.models import Q
from django.db.models.fields.json import KT

from deadletters.base import wakeups
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.tokens import parse_token
from deadletters.connectors.base import Connector, ImportedMessage, SourceKind, Success
from deadletters.connectors.importing import crashes, evidence
from deadletters.connectors.importing.matching import (
    Arrival,
    Effect,
    Match,
    Matcher,
    get_fallback_id,
    get_source_id,
    identify_broker_task,
)
from deadletters.connectors.importing.rows import RowBuilder
from deadletters.connectors.importing.sightings import Side
from deadletters.connectors.receipts import find_tokens
from deadletters.lifecycle.erasure_holds import hold_shared_letters
from deadletters.lifecycle.rules import HELD, OPEN
from deadletters.models import DeadLetter, MessageSuccess
from deadletters.subjects import erased, holds, scan, secret_ids
from queues import hooks
from queues.db import execute, fetch_all, fetch_value, uuid_array

COPY_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This task also has a letter from its broker's dead-letter queue. Recover only one of the two.",
)

_COUNT_IMPORTS_SQL = """
INSERT INTO deadletters_connector_states AS state (name, imported_count, last_message_at)
VALUES (%s, %s, statement_timestamp())
    ON CONFLICT (name) DO UPDATE
   SET imported_count = state.imported_count + excluded.imported_count, last_message_at = excluded.last_message_at
"""


class ImportOutcome(StrEnum):
    CREATED = "created"
    REOPENED = "reopened"
    CLOSED = "closed"  # The failure was recorded, but its letter is closed, as when an operator has given it up.
    DUPLICATE = "duplicate"


_OUTCOMES = {
    Effect.CREATE: ImportOutcome.CREATED,
    Effect.REOPEN: ImportOutcome.REOPENED,
    # The other side has already reported this failure, so it does not count again.
    Effect.PAIR: ImportOutcome.DUPLICATE,
}


class StoredMessage(NamedTuple):
    """The letter that holds an imported message, and the effect that the import had on it."""

    dead_letter_id: UUID
    outcome: ImportOutcome


@transaction.atomic
def store_messages(connector: Connector, messages: Sequence[ImportedMessage]) -> list[StoredMessage]:
    """Create or reopen the letters of imported messages, and return one result for each message, in order.

    Any content can be stored: an unreadable body is kept as bytes, and overlong error text is truncated.
    A result has the `dead_letter_id`, and the `outcome` "created", "reopened", "closed" or "duplicate".

    Locks: those of `lock_imports`, then letters in id order, then the connector's state.
    """
    if not messages:
        return []
    builder = RowBuilder(connector)
    # An `Arrival` is a message together with the IDs and the digest by which its letter is found.
    arrivals = [Arrival.build(message, connector.kind) for message in messages]
    # Fill the builder's cache of errors before locking. This is the slow part, and other sources may need the locks.
    for arrival in arrivals:
        builder.prepare_failure(arrival.message)
    lock_imports(connector, messages)
    tokens = find_tokens((message.token for message in messages), connector)
    arrivals = [arrival._replace(token=tokens.get(parse_token(arrival.message.token))) for arrival in arrivals]
    # An untrusted source may not change a broker's letter for the same task, so warn that there will be two.
    copy_indexes = [] if connector.kind.is_trusted else _find_broker_copies(arrivals)
    for index in copy_indexes:
        message = arrivals[index].message
        arrivals[index] = arrivals[index]._replace(message=replace(message, warnings=[COPY_WARNING, *message.warnings]))
    results: dict[int, StoredMessage] = {}
    pending = dict(enumerate(arrivals))
    while pending:  # Each pass stores at least the first message.
        results |= _store_one_per_letter(builder, pending)
        pending = {index: arrival for index, arrival in pending.items() if index not in results}

    crashes.link_letters(
        connector.name, ((messages[index], result.dead_letter_id) for index, result in results.items())
    )
    successes = MessageSuccess.objects.filter(source_id__in=[arrival.source_id for arrival in arrivals])
    succeeded = set(successes.values_list("source_id", flat=True))
    # Update warnings and statuses from what is already known about the letters' deliveries. For a new letter, something
    # can be known only if its message is a crash, or if a success with its ID has been reported.
    evidence.settle(
        {
            result.dead_letter_id
            for index, result in results.items()
            if result.outcome is not ImportOutcome.CREATED
            or messages[index].is_crash
            or arrivals[index].source_id in succeeded
        }
    )

    letter_ids = list(dict.fromkeys(result.dead_letter_id for result in results.values()))
    # Find each letter's subjects, such as its customer. A letter is purged if a subject's data has been erased.
    scan.apply_on_arrival(letter_ids)
    failures = {result.dead_letter_id: messages[index].failure for index, result in results.items()}
    secret_ids.update_secret_ids([pk for pk, failure in failures.items() if failure and failure.subjects])
    # A new letter is also purged if its message was sent before the erasure, because its stored failure time may be
    # later than the real one.
    sent_at = {
        result.dead_letter_id: time
        for index, result in results.items()
        if result.outcome is ImportOutcome.CREATED and (time := messages[index].sent_at)
    }
    if shared_ids := holds.purge_erased(letter_ids, sent_at):
        hold_shared_letters(shared_ids, erased.ACTOR)
        scan.apply_on_arrival(shared_ids)  # Rules give an erased subject only to a letter that has this hold.

    counts = Counter(result.outcome for result in results.values())
    if stored := len(messages) - counts[ImportOutcome.DUPLICATE]:
        execute(_COUNT_IMPORTS_SQL, [connector.name, stored])
        hooks.wake()  # Run the application's dead-letter hooks.
    if counts[ImportOutcome.REOPENED]:
        wakeups.wake_dispatcher()  # A recovery run may be waiting for the results of these letters.
    return _mark_closed([results[index] for index in range(len(messages))])


def _mark_closed(results: list[StoredMessage]) -> list[StoredMessage]:
    """Replace the outcome `REOPENED` for the letters that an earlier give-up or a later success has closed again."""
    reopened = {result for result in results if result.outcome is ImportOutcome.REOPENED}
    letters = DeadLetter.objects.filter(pk__in=[result.dead_letter_id for result in reopened])
    closed_ids = set(letters.exclude(recovery_status__in=(OPEN, HELD)).values_list("pk", flat=True))
    return [
        result._replace(outcome=ImportOutcome.CLOSED)
        if result in reopened and result.dead_letter_id in closed_ids
        else result
        for result in results
    ]


def _store_one_per_letter(builder: RowBuilder, arrivals: dict[int, Arrival]) -> dict[int, StoredMessage]:
    """Run one pass of the import, which stores at most one message for each letter.

    Storing a message can change how the next message for the same letter is matched, so that next message waits for a
    later pass. `arrivals` and the result are both keyed by the message's index in the batch. A message that has to wait
    is missing from the result.
    """
    connector = builder.connector
    matcher = Matcher(connector, arrivals.values())
    results = {}
    rows, bodies, pairs, stray_tokens = [], [], [], []
    changed_ids: set[UUID] = set()
    for index, arrival in arrivals.items():
        match = matcher.match(arrival)
        # A letter that does not exist yet has no id, so its source ID stands in.
        key = match.letter.id if match.letter else match.source_id
        # The failure is already stored, or a later event has made it obsolete.
        if match.effect is Effect.IGNORE:
            results[index] = StoredMessage(key, ImportOutcome.DUPLICATE)
            continue
        if _must_end_pass(connector, match, changed_ids):
            break
        if key in changed_ids:
            continue
        changed_ids.add(key)
        row = builder.build(arrival, match)
        if arrival.token and arrival.token.dead_letter_id != row["dead_letter_id"]:
            stray_tokens.append({"token_id": arrival.token.id, "dead_letter_id": row["dead_letter_id"]})
        if match.effect is Effect.PAIR:
            pairs.append(row)
        else:
            rows.append(row)
            bodies.append(arrival.message.body)
        results[index] = StoredMessage(row["dead_letter_id"], _OUTCOMES[match.effect])
    _write_rows(connector.name, rows, bodies, pairs, stray_tokens)
    return results


def _must_end_pass(connector: Connector, match: Match, changed_ids: set[UUID]) -> bool:
    """Return True if this message and all later ones must wait for the next pass over the batch.

    This keeps new letters in the order of their messages. Suppose that A and B have the same ID, and C follows them.
    This pass creates a letter for A, so B waits for the next pass, where it may get a letter of its own. C must wait
    too, or its letter would be created before B's. Workers' reports are exempt, because their order does not matter.
    """
    # `changed_ids` includes the source ID of each letter that this pass is about to create.
    return match.letter is None and match.source_id in changed_ids and not connector.kind.is_worker


def _write_rows(
    source: str,
    rows: list[dict[str, Any]],
    bodies: list[bytes],
    pairs: list[dict[str, Any]],
    stray_tokens: list[dict[str, Any]],
) -> None:
    """Write the results of one pass to the database.

    Args:
        source: The connector's name.
        rows: The letters to create or reopen.
        bodies: The message body for each of `rows`.
        pairs: Second reports of failures that are already stored. See `sightings.py`.
        stray_tokens: The cases in which a message carried one letter's token, but was stored as another letter.
    """
    if rows:
        arguments = [source, json.dumps(rows, default=str), bodies]
        fetch_all("SELECT deadletters_import(%s, %s, %s::bytea[])", arguments)
    if pairs:
        fetch_all("SELECT deadletters_pair_sightings(%s)", [json.dumps(pairs, default=str)])
    if stray_tokens:
        fetch_all("SELECT deadletters_record_other_letters(%s)", [json.dumps(stray_tokens, default=str)])
        wakeups.wake_dispatcher()  # The recovery of each token now counts as failed in its run.


def lock_imports(connector: Connector, messages: Sequence[ImportedMessage]) -> None:
    """Take the advisory locks that keep other transactions from storing the same messages.

    Call this before locking any letter. It also blocks erasures of personal data until the transaction ends.
    """
    erased.lock_erasures(is_shared=True)
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))", [connector.name])
    # The first import lock covers one source. The second covers Celery tasks, which a worker and a broker can both
    # report. Workers take it in shared mode, because the workers of two sources never report the same task. A broker
    # takes it exclusively, but only if its batch has a Celery task.
    if connector.kind.is_worker:
        execute("SELECT pg_advisory_xact_lock_shared(hashtext('deadletters_import_tasks'))")
    elif any(identify_broker_task(message, connector.kind) for message in messages):
        execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import_tasks'))")


def try_lock_source(connector: Connector) -> bool:
    """Try to take the connector's own import lock without waiting. Return False if another transaction has it."""
    sql = "SELECT pg_try_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))"
    return bool(fetch_value(sql, [connector.name]))


def find_succeeded_letters(connector: Connector, successes: Sequence[Success]) -> list[UUID]:
    """Return the ids of the letters whose messages have succeeded, according to `successes`.

    Only the letters that `connector` may change are included.
    """
    if not successes:
        return []
    source_ids = [get_source_id(success.identity) for success in successes]
    source_ids += [
        get_fallback_id(get_source_id(success.identity), success.digest) for success in successes if success.digest
    ]
    sources = Q(source_table=connector.name)
    if connector.kind is SourceKind.WORKER:  # A trusted worker's success also applies to a broker's letter.
        sources |= Q(origin__side=Side.BROKER)
    letters = DeadLetter.objects.filter(sources, pk__in=_find_imported(source_ids))
    return list(letters.values_list("pk", flat=True))


def _may_be_dead_lettered(message: ImportedMessage) -> bool:
    """Return True if a worker has rejected the message or left it in its queue, so the broker may dead-letter it."""
    codes = (warning.code for warning in message.warnings if isinstance(warning, LetterWarning))
    return message.is_rejected or WarningCode.IN_FLIGHT in codes


def _find_broker_copies(arrivals: Sequence[Arrival]) -> list[int]:
    """Return the indexes of the arrivals whose task also has an unrecovered letter from a broker's connector."""
    rejected = {index: arrival for index, arrival in enumerate(arrivals) if _may_be_dead_lettered(arrival.message)}
    if not rejected:
        return []
    ids = _find_imported([key for arrival in rejected.values() for key in arrival.ids])
    letters = DeadLetter.objects.filter(pk__in=ids, origin__side=Side.BROKER).unrecovered()
    copies = set(letters.values_list("source_id", KT("origin__digest")))
    return [index for index, arrival in rejected.items() if any((key, arrival.digest) in copies for key in arrival.ids)]


def _find_imported(source_ids: Sequence[UUID]) -> list[UUID]:
    """Return the ids of the imported letters that have one of these source IDs, or had it before an edit."""
    rows = fetch_all("SELECT deadletters_find_imported(%s::uuid[])", [uuid_array(source_ids)])
    return [letter_id for (letter_id,) in rows]
