"""Turn imported messages into dead letters. See `sql/connectors.sql`."""

import json
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import cache
from hashlib import sha256
from typing import Any, NamedTuple
from uuid import UUID, uuid5

from django.contrib.postgres.aggregates import ArrayAgg
from django.db import connection, transaction
from django.db.models import F, Q
from django.db.models.functions import Now
from uuid_utils.compat import uuid7

from deadletters.client.messages import RECOVERED_TASK_HEADER
from deadletters.common import typed_json
from deadletters.common.calls import get_parameters
from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, Subject
from deadletters.common.failures.json_safe import SizeLimit, to_json_safe
from deadletters.common.json_view import ViewLimits, build_view
from deadletters.common.text import excerpt, excerpt_ends
from deadletters.common.tokens import TOKEN_HEADER, parse_token
from deadletters.connectors.base import Connector, ImportedMessage
from deadletters.connectors.broker_tasks import decompress, identify_task
from deadletters.connectors.importing.sightings import BROKER, WORKER, Sightings
from deadletters.connectors.receipts import IssuedToken, find_tokens
from deadletters.core import wakeups
from deadletters.core.db import fetch_all
from deadletters.errors.error_lines import MAX_LINE_LENGTH, mask_error_line
from deadletters.errors.fingerprints import CUSTOM_KEY, Fingerprint, compute_fingerprint
from deadletters.models import ConnectorState, DeadLetter, MessageSuccess, RecoveryStatus, RemoteSource
from deadletters.subjects.expressions import add_subjects
from queues import hooks
from queues.conf import conf
from queues.core.exceptions import InvalidMessage
from queues.core.messages import MAX_NAME_LENGTH, as_uuid
from queues.core.outcomes import Cause
from queues.core.payloads import build_placeholder, encode_bytes
from queues.masking.text import mask_tokens
from queues.store.arrays import uuid_array

MAX_BUILD_LENGTH = 150

_NAMESPACE = UUID("6c1d3b0e-52f4-4f0a-9b57-0d8a4c7e21f3")
_MAX_INTEGER = 2**31 - 1
_MIN_TIME = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_TIME = datetime(9000, 1, 1, tzinfo=UTC)
_MAX_CLOCK_SKEW = timedelta(minutes=1)
_MAX_NOTICE_LENGTH = 1_000
_MAX_TYPE_LENGTH = MAX_NAME_LENGTH - 100
_REPORTED_LIMITS = ViewLimits(values=15_000, characters=200_000, depth=30, items=5_000)  # Above those of the client.
_AWAITING_RECOVERY = (RecoveryStatus.PENDING, RecoveryStatus.HELD)

SUCCESS_WARNING = "Another delivery of this message has succeeded. Recovering it would repeat the work."
COPY_WARNING = "This task also has a letter from its broker's dead-letter queue. Recover only one of the two."

_FIND_LETTERS_SQL = """
SELECT l.dead_letter_id, l.source_table, l.source_id, l.message_type, l.destination,
       l.origin ->> 'identity', l.origin ->> 'digest',
       encode(sha256(coalesce(l.envelope_raw, convert_to((l.envelope -> 'event_data')::text, 'UTF8'))), 'hex'),
       ARRAY(SELECT o.import_key FROM deadletters_occurrences o WHERE o.dead_letter_id = l.dead_letter_id),
       l.original_id, coalesce(l.origin ->> 'side', CASE l.origin ->> 'label' WHEN 'Celery' THEN 'worker' END),
       (l.origin -> 'sightings')::text, l.occurrence_count,
       l.last_recovery_at, l.current_item_id, l.recovery_status, l.origin ? 'is_rejected'
  FROM wh_dead_letters l
 WHERE l.dead_letter_id = ANY (%s::uuid[] || ARRAY(SELECT deadletters_find_imported(%s::uuid[])))
   AND l.source_table = coalesce(%s, l.source_table)
 ORDER BY l.dead_letter_id
   FOR UPDATE OF l
"""


class ImportOutcome(StrEnum):
    CREATED = "created"
    REOPENED = "reopened"
    DUPLICATE = "duplicate"


class StoredMessage(NamedTuple):
    """The letter that holds an imported message, and the effect that the import had on it."""

    dead_letter_id: UUID
    outcome: ImportOutcome


class _Letter(NamedTuple):
    """An existing letter. `digest` is that of its imported `_Entry`, and `body_digest` includes any edit."""

    id: UUID
    source: str
    source_id: UUID
    message_type: str
    destination: str | None
    identity: str | None
    digest: str | None
    body_digest: str
    import_keys: list[UUID | None]
    original_id: UUID | None
    side: str | None
    sightings_json: str | None
    occurrence_count: int
    last_recovery_at: datetime | None
    current_item_id: UUID | None
    status: int
    is_rejected: bool | None

    @property
    def sightings(self) -> Sightings:
        return Sightings.load(json.loads(self.sightings_json or "null"), self.side)


@dataclass(frozen=True)
class _Entry:
    """A message with the keys that can match it to a letter.

    Attributes:
        digest: The hash of the type, destination, body and variant. Messages that differ in it share no letter by ID.
        source_ids: The `source_id` for its letter, and a fallback in case a letter with another digest has that ID.
        token: The message's token, if it was issued and the connector may use it.
        import_key: Identifies this failure of the message, so that importing it twice has no effect.
        side: Where a Celery task was seen. None for any other message.
    """

    index: int
    message: ImportedMessage
    identity: str | None
    digest: str
    source_ids: tuple[UUID, UUID]
    token: IssuedToken | None
    import_key: UUID
    side: str | None

    @classmethod
    def build(cls, index: int, message: ImportedMessage, token: IssuedToken | None, connector: Connector) -> "_Entry":
        identity = key = _escape(message.identity) if message.identity else None
        side, queue, body = WORKER if connector.runs_in_consumers else None, message.destination, message.body
        if task := _identify_broker_task(connector, message):
            # It gets the keys that the worker's report of the same task has.
            message, key = replace(message, type=task[0]), _escape(task[1])
            side = None if connector.is_confined else BROKER  # A broker's letter takes the reports of other sources.
            queue, body = message.consumer_queue or queue, decompress(message.headers, body)
        names = [message.type, queue or None, *([message.variant] if message.variant else [])]
        digest = sha256(json.dumps(names).encode() + body).hexdigest()
        source_id = _get_source_id(key) if key else uuid7()
        alternative_id = UUID(int=source_id.int ^ int(digest[:32], 16))
        import_key = uuid5(_NAMESPACE, json.dumps([message.identity, message.token, message.failure_id], default=str))
        return cls(index, message, identity, digest, (source_id, alternative_id), token, import_key, side)

    def is_repeated_in(self, letter: _Letter) -> bool:
        """Return True if this report has been imported before."""
        if self.message.failure_id is None and letter.status not in _AWAITING_RECOVERY:
            return False  # It may be a new failure, which this letter would hide.
        is_known = self.import_key in letter.import_keys or str(self.import_key) in letter.sightings.paired
        return is_known and not self.message.is_first_fetch

    def pair_with(self, letter: _Letter) -> tuple[Sightings, int] | None:
        """Return the result of `Sightings.pair` if the other side has already reported this failure."""
        failed_at, recovered_at = self.message.failed_at, letter.last_recovery_at
        # A failure after a recovery, but without its token, belongs to a task that was sent again with the same ID.
        # The exception is a rejection, which a busy worker can send to the broker long after it has reported it.
        is_later = not self.message.token and failed_at and recovered_at and failed_at > recovered_at
        if not self.side or (is_later and not (self.side == BROKER and letter.is_rejected)):
            return None
        return letter.sightings.pair(self.side, self.message.token, self.import_key)

    def describe_recovery(self, letter: _Letter, token: IssuedToken | None, connector: Connector) -> dict[str, Any]:
        """Return the keys that tell `deadletters_import` which recovery of the letter has failed, if any."""
        if token:
            return {
                "token_id": token.id,
                "token_cycle": token.cycle,
                "ends_recovery": True,
                "item_id": token.item_id,
                "recovered_number": token.occurrence_number,
            }
        failed_at, recovered_at = self.message.failed_at, letter.last_recovery_at
        delay = failed_at - recovered_at if failed_at and recovered_at else timedelta(0)
        if delay < -_MAX_CLOCK_SKEW:
            return {}  # Another copy of the message, which failed before the recovery.
        # A run must count the failure, but the recovered copy may have succeeded, so the letter keeps that warning.
        is_proof = letter.source == connector.name and not connector.carries_tokens and delay >= timedelta(0)
        return {
            "ends_recovery": is_proof,
            "item_id": letter.current_item_id,
            "recovered_number": letter.occurrence_count,
        }

    def is_redelivery_of(self, letter: _Letter, connector: Connector) -> bool:
        """Return True if this is the letter's own message.

        A matching recovery token is not enough: some frameworks copy headers to the messages that a consumer sends.
        """
        if connector.runs_in_consumers and self.identity and self.identity == letter.identity:
            return True  # A task keeps its ID if it retries in another queue, or replaces itself with another task.
        # A task's connector has checked that the token belongs to the task that this header names.
        is_same_task = self.message.headers.get(RECOVERED_TASK_HEADER) or self.digest == letter.digest
        if is_same_task and self.side and letter.side and BROKER in (self.side, letter.side):
            return True
        is_outbox_letter = letter.digest is None  # Its destination is a route, not the consumer's queue.
        has_same_destination = is_outbox_letter or self.message.destination in (None, letter.destination)
        has_same_type = letter.message_type == (excerpt(self.message.type, _MAX_TYPE_LENGTH) or "unknown")
        has_same_identity = bool(self.identity) and self.identity == letter.identity
        has_same_body = sha256(self.message.body).hexdigest() == letter.body_digest
        if has_same_type:
            return has_same_destination and (has_same_identity or has_same_body)
        # A message without a type is named after a queue, and a framework may record a type with only one failure.
        is_untyped = (
            self.message.type in (self.message.destination, self.message.imported_from),
            letter.message_type == letter.destination,
        )
        return has_same_destination and has_same_body and (any(is_untyped) if has_same_identity else all(is_untyped))


@transaction.atomic
def store_messages(connector: Connector, messages: Sequence[ImportedMessage]) -> list[StoredMessage]:
    """Create or reopen the letters of imported messages, and return one result for each message, in order.

    Any content can be stored: an unreadable body is kept as bytes, and overlong error text is truncated.
    Locks: those of `lock_imports`, then letters in id order, then the connector's state.
    """
    if not messages:
        return []
    results: dict[int, StoredMessage] = {}
    lock_imports(connector, messages)
    tokens = find_tokens((message.token for message in messages), connector)
    pending = entries = [
        _Entry.build(index, message, tokens.get(parse_token(message.token)), connector)
        for index, message in enumerate(messages)
    ]
    while pending:  # Each pass stores at least the first entry.
        pending = _store_distinct(connector, pending, results)

    successes = MessageSuccess.objects.filter(source_id__in=[entry.source_ids[0] for entry in entries])
    successes = successes.filter(Q(connector=connector.name) | ~Q(connector__in=RemoteSource.objects.values("name")))
    sources = dict(successes.values_list("source_id").annotate(names=ArrayAgg("connector")))
    succeeded = [
        entry
        for entry in entries
        if (names := sources.get(entry.source_ids[0])) and (connector.name in names or entry.side == BROKER)
    ]
    _add_warning((results[entry.index].dead_letter_id for entry in succeeded), SUCCESS_WARNING)
    if not connector.polls:
        _add_warning((results[entry.index].dead_letter_id for entry in _find_broker_copies(entries)), COPY_WARNING)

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


def lock_imports(connector: Connector, messages: Sequence[ImportedMessage]) -> None:
    """Keep other transactions from storing the same messages. Call it before locking any letter."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))", [connector.name])
        # A broker can have the same task as any worker, but the workers of two sources have nothing in common.
        if connector.runs_in_consumers:
            cursor.execute("SELECT pg_advisory_xact_lock_shared(hashtext('deadletters_import_tasks'))")
        elif any(_identify_broker_task(connector, message) for message in messages):
            cursor.execute("SELECT pg_advisory_xact_lock(hashtext('deadletters_import_tasks'))")


def try_lock_source(connector: Connector) -> bool:
    """Take the first lock of `lock_imports`, or return False if another transaction has it."""
    sql = "SELECT pg_try_advisory_xact_lock(hashtext('deadletters_import'), hashtext(%s))"
    return bool(fetch_all(sql, [connector.name])[0][0])


def _find_broker_copies(entries: Sequence[_Entry]) -> list[_Entry]:
    """Return the rejected tasks that already have a broker's letter, which a remote source may not change."""
    rejected = [entry for entry in entries if entry.message.is_rejected]
    if not rejected:
        return []
    ids = _find_imported([source_id for entry in rejected for source_id in entry.source_ids])
    letters = DeadLetter.objects.filter(pk__in=ids, origin__side=BROKER).unrecovered()
    keys = {(letter.source_id, (letter.origin or {})["digest"]) for letter in letters.only("source_id", "origin")}
    return [entry for entry in rejected if any((source_id, entry.digest) in keys for source_id in entry.source_ids)]


def _find_imported(source_ids: Sequence[UUID]) -> list[UUID]:
    return [row[0] for row in fetch_all("SELECT deadletters_find_imported(%s::uuid[])", [uuid_array(source_ids)])]


def _identify_broker_task(connector: Connector, message: ImportedMessage) -> tuple[str, str] | None:
    if connector.runs_in_consumers or not connector.polls:
        return None
    return identify_task(message.headers, message.body, message.properties.get("content_type"))


def record_successes(connector: Connector, identities: Sequence[str]) -> None:
    """Warn on the letters of messages that have succeeded without a token, and remember the messages for later letters.

    The caller has called `lock_imports`, so that a concurrent import of the failure cannot miss the success.
    """
    if not identities:
        return
    source_ids = list({_get_source_id(_escape(identity)) for identity in identities})
    MessageSuccess.objects.bulk_create(
        [MessageSuccess(source_id=source_id, connector=connector.name) for source_id in source_ids],
        update_conflicts=True,
        unique_fields=["source_id", "connector"],
        update_fields=["imported_at"],
    )
    sources = Q(source_table=connector.name)
    if connector.runs_in_consumers and connector.polls:
        sources |= Q(origin__side=BROKER)
    letters = DeadLetter.objects.filter(sources, pk__in=_find_imported(source_ids))
    _add_warning(letters.values_list("pk", flat=True), SUCCESS_WARNING)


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


def _escape(identity: str) -> str:
    """Escape the characters that neither uuid5() nor PostgreSQL accepts."""
    return json.dumps(identity)[1:-1]


def _get_source_id(identity: str) -> UUID:
    return as_uuid(identity) or uuid5(_NAMESPACE, identity)


class _Letters:
    """The existing letters that some entries may belong to. Creating it locks them."""

    def __init__(self, connector: Connector, entries: Sequence[_Entry]) -> None:
        token_ids = [entry.token.dead_letter_id for entry in entries if entry.token]
        source_ids = [source_id for entry in entries if entry.identity or entry.side for source_id in entry.source_ids]
        # A report says whatever its author likes, so it never reaches the letters of another source.
        only_source = connector.name if connector.is_confined or not connector.polls else None
        rows = fetch_all(_FIND_LETTERS_SQL, [uuid_array(token_ids), uuid_array(source_ids), only_source])
        letters = [_Letter(*row) for row in rows]
        self.connector = connector
        self.by_id = {letter.id: letter for letter in letters}
        self.own = {letter.source_id: letter for letter in letters if letter.source == connector.name}
        self.by_content: defaultdict[tuple[UUID, str | None], list[_Letter]] = defaultdict(list)
        for letter in letters:
            self.by_content[letter.original_id or letter.source_id, letter.digest].append(letter)

    def match(self, entry: _Entry) -> tuple[_Letter | None, IssuedToken | None, UUID]:
        """Return the entry's letter, its token if that belongs to the letter, and the `source_id` for a new letter."""
        source_id = entry.source_ids[0]
        letter = self.by_id.get(entry.token.dead_letter_id) if entry.token else None
        if letter and entry.is_redelivery_of(letter, self.connector):
            return letter, entry.token, source_id
        # A producer can reuse an id. Reopening its letter would then discard one of the two messages.
        if source_id in self.own and self.own[source_id].digest != entry.digest:
            source_id = entry.source_ids[1]
        if source_id in self.own:
            return self.own[source_id], None, source_id
        for letter in (letter for key in entry.source_ids for letter in self.by_content[key, entry.digest]):
            is_related = letter.source == self.connector.name or {entry.side, letter.side} == {WORKER, BROKER}
            # A letter that was recovered with an edit can no longer send this body, so it takes no new failure.
            if is_related and (not letter.original_id or entry.is_repeated_in(letter) or entry.pair_with(letter)):
                return letter, None, source_id
        return None, None, source_id


def _store_distinct(connector: Connector, entries: list[_Entry], results: dict[int, StoredMessage]) -> list[_Entry]:
    """Store one entry per letter and add it to `results`. Return the other entries, for the next pass."""
    letters, serializer = _Letters(connector, entries), _Serializer(connector)
    rows, bodies, pairs, deferred = [], [], [], []
    changed: set[UUID] = set()
    for entry in entries:
        letter, token, source_id = letters.match(entry)
        if letter and (entry.is_repeated_in(letter) or (token and token.has_succeeded_after(entry.message.failed_at))):
            results[entry.index] = StoredMessage(letter.id, ImportOutcome.DUPLICATE)
            continue
        if (key := letter.id if letter else source_id) in changed:
            deferred.append(entry)
            continue
        changed.add(key)

        row = {"dead_letter_id": letter.id if letter else uuid7(), **serializer.serialize(entry)}
        if letter and entry.digest != letter.digest and sha256(entry.message.body).hexdigest() != letter.body_digest:
            row["decoded"] = None  # The letter keeps its body, which this does not describe.
        is_foreign = bool(letter and letter.source != connector.name)
        if is_foreign and entry.side == BROKER and letter and letter.side:
            row["origin"].pop("warnings", None)  # They are about a redelivery by this connector.
        if letter and (pair := entry.pair_with(letter)):
            row["origin"]["sightings"] = pair[0]._asdict()
            pairs.append({**row, "event_data": None, "number": pair[1], "is_from_worker": entry.side == WORKER})
            results[entry.index] = StoredMessage(letter.id, ImportOutcome.DUPLICATE)
            continue
        if letter and entry.side:
            sightings = letter.sightings.add(entry.side, entry.message.token, letter.occurrence_count + 1)
            row["origin"]["sightings"] = sightings._asdict()
        elif entry.side and entry.message.token:  # The token's own letter has been purged.
            row["origin"]["sightings"] = Sightings([], []).add(entry.side, entry.message.token, 1)._asdict()
        row |= {
            "source_id": source_id,
            "import_key": entry.import_key,
            "is_new": not letter,
            "keeps_message": bool(token) or is_foreign,
            **(entry.describe_recovery(letter, token, connector) if letter else {}),
        }
        rows.append(row)
        bodies.append(entry.message.body)
        outcome = ImportOutcome.REOPENED if letter else ImportOutcome.CREATED
        results[entry.index] = StoredMessage(row["dead_letter_id"], outcome)
    if rows:
        arguments = [connector.name, json.dumps(rows, default=str), bodies]
        fetch_all("SELECT deadletters_import(%s, %s, %s::bytea[])", arguments)
    if pairs:
        fetch_all("SELECT deadletters_pair_sightings(%s)", [json.dumps(pairs, default=str)])
    return deferred


class _Serializer:
    """Builds the rows for `deadletters_import`. Most messages of a batch share their error and their names."""

    def __init__(self, connector: Connector) -> None:
        self.connector = connector
        self.limits = conf().payload_limits()
        self.excerpt = cache(excerpt)
        self.mask_error_line = cache(mask_error_line)
        self.errors: dict[tuple[object, ...], tuple[Failure, Fingerprint]] = {}

    def serialize(self, entry: _Entry) -> dict[str, Any]:
        message, name = entry.message, self.connector.name
        worker_view = None
        try:
            event_data = encode_bytes(message.body, limits=self.limits).json
        except InvalidMessage:
            event_data = build_placeholder(len(message.body))
            if isinstance(message.decoded, dict | list):
                worker_view = json.dumps(build_view(message.decoded, _REPORTED_LIMITS).value, ensure_ascii=False)
        headers = {key: value for key, value in message.headers.items() if key != TOKEN_HEADER}
        metadata = {"headers": typed_json.encode(headers), "properties": typed_json.encode(message.properties)}
        if parameters := get_parameters({"parameters": message.parameters}):
            metadata["parameters"] = parameters
        failure, fingerprint = self.prepare_failure(message)
        failure = add_subjects(
            failure,
            source=name,
            message_type=message.type,
            body=message.body,
            metadata=metadata,
            worker_view=worker_view,
            variables=message.variables,
        )

        destination, unrecoverable_reason = message.destination or None, message.unrecoverable_reason
        if destination and destination != self.excerpt(destination, _MAX_NOTICE_LENGTH):
            destination = None
            unrecoverable_reason = "The name of its destination is too long or has control characters."
        warnings = list(message.warnings)
        if f'{{"{typed_json.APPROXIMATE}":' in json.dumps(metadata):
            warnings.append("A header or property could not be stored exactly. Recovery sends it as text.")
        origin = {
            "label": message.label or self.connector.label,
            "identity": entry.identity,
            "digest": entry.digest,
            "imported_from": self.excerpt(message.imported_from, _MAX_NOTICE_LENGTH),
            "unrecoverable_reason": self.excerpt(unrecoverable_reason, _MAX_NOTICE_LENGTH),
            "warnings": [self.excerpt(warning, _MAX_NOTICE_LENGTH) for warning in warnings],
            "is_read_only": not self.connector.supports_edits,
            "side": entry.side,
            "is_rejected": message.is_rejected,
        }
        failed_at = None
        if message.failed_at and _MIN_TIME < message.failed_at < _MAX_TIME:
            failed_at = message.failed_at.astimezone(UTC)  # Python allows larger offsets than PostgreSQL.
        return {
            # Leaves room for the truncation marker within the limits of the outbox and of builds.
            "message_type": self.excerpt(message.type, _MAX_TYPE_LENGTH) or "unknown",
            "generation": self.excerpt(mask_tokens(message.build), MAX_BUILD_LENGTH),
            "destination": destination,
            "stream_id": uuid5(_NAMESPACE, json.dumps([name, message.stream])) if message.stream else None,
            "event_data": event_data,
            "decoded": worker_view,
            "metadata": metadata,
            "origin": {key: value for key, value in origin.items() if value},
            "failure_reason": int(message.reason),
            "error_text": failure.text if message.failure else None,
            "error_line": self.mask_error_line(failure.text)[:MAX_LINE_LENGTH] if message.failure else None,
            "failure_detail": failure.structure(),
            "failed_at": failed_at and failed_at.isoformat(),
            "attempts": min(max(message.attempts, 0), _MAX_INTEGER),
            "fingerprint": fingerprint.value,
            "fingerprint_version": fingerprint.version,
        }

    def prepare_failure(self, message: ImportedMessage) -> tuple[Failure, Fingerprint]:
        """Escape, truncate and fingerprint a failure, as the drainer does for our own exceptions."""
        original, limits = message.failure or Failure(message=""), DEFAULT_LIMITS
        key = (original.message, original.trace, repr(original.detail), message.reason)
        if key not in self.errors:
            detail_limit = SizeLimit(characters=limits.detail, items=limits.detail_items, depth=limits.detail_depth)
            failure = Failure(
                message=excerpt(mask_tokens(original.message), limits.message),
                trace=excerpt_ends(mask_tokens(original.trace), limits.trace),
                detail=to_json_safe(original.detail, detail_limit),
            )
            custom_key = failure.detail.get(CUSTOM_KEY)
            fingerprint = compute_fingerprint(
                failure.text, cause=Cause.IMPORTED, reason=message.reason, custom_key=custom_key
            )
            self.errors[key] = failure, fingerprint
        failure, fingerprint = self.errors[key]
        subjects = tuple(
            Subject(excerpt(subject.type, limits.subject), excerpt(subject.id, limits.subject))
            for subject in original.subjects[: limits.subjects]
        )
        return replace(failure, subjects=subjects) if subjects else failure, fingerprint
