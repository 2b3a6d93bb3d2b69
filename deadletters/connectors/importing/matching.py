"""Decide which letter an imported message belongs to, and what the import does to that letter.

An `Arrival` is an imported message with its lookup keys, and a `Candidate` is an existing letter. `Matcher.match` looks
for the message's letter in three ways, in this order:

1. By the recovery token in the message.
2. By the message's ID and the digest of its contents.
3. By likeness, for consumers that drop the token: if a letter with the same contents has been sent for recovery and has
   no outcome yet, the message is assumed to be that recovery's failure. Each recovery is matched with only one failure,
   so identical messages still get a letter each.

`Matcher.match` then applies the first row that fits.

| Situation                                                            | Effect                          |
|----------------------------------------------------------------------|---------------------------------|
| No letter was found                                                  | CREATE a letter                 |
| This report has been imported before                                 | IGNORE the report               |
| The token's receipt shows that the message succeeded afterwards      | IGNORE the report               |
| The worker and the broker have now both reported this task's failure | PAIR the two, as one occurrence |
| It reports a crash that preceded the letter's recovery or real error | IGNORE the report               |
| Anything else                                                        | REOPEN, with a new occurrence   |

A connector's `SourceKind` says how far it is trusted. `BROKER` (a dead-letter queue) and `WORKER` (a worker with access
to the database) are trusted, and can match the letters of other sources. The kinds for HTTP reports and files cannot.

`sightings.py` explains pairing. Letters store the keys that `Arrival.build` computes, so the way in which they are
computed must not change.
"""

import json
from collections import defaultdict
from collections.abc import Collection
from dataclasses import replace
from datetime import datetime, timedelta
from enum import Enum, auto
from hashlib import sha256
from typing import NamedTuple, Self
from uuid import UUID, uuid5, uuid7

from deadletters.client.messaging.messages import CELERY_FORMAT, RECOVERED_TASK_HEADER, get_sent_parameters
from deadletters.common.digests import compute_message_digest
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.text import excerpt
from deadletters.common.tokens import format_token
from deadletters.connectors.base import Connector, ImportedMessage, SourceKind
from deadletters.connectors.celery.broker_tasks import decompress, identify_task
from deadletters.connectors.celery.task_messages import TaskMessage, read_task
from deadletters.connectors.importing.sightings import Side, Sighting, Sightings
from deadletters.connectors.receipts import IssuedToken, find_tokens
from deadletters.models import RecoveryStatus
from queues.core.messages import MAX_NAME_LENGTH, as_uuid
from queues.db import fetch_all, uuid_array

NAMESPACE = UUID("6c1d3b0e-52f4-4f0a-9b57-0d8a4c7e21f3")
MAX_TYPE_LENGTH = MAX_NAME_LENGTH - 100  # Leaves room for the truncation marker.
MAX_CLOCK_SKEW = timedelta(minutes=1)

# Finds the unedited letters of a source that have one of the given `Likeness` digests and have been sent for recovery.
# For each digest, only the 100 most recently sent letters are considered. `t` is the token of the latest recovery.
# `is_awaited` means that this recovery has no outcome yet. The two sides of its OR are:
# - The outbox has recorded the send, and no success, failure or refusal has been reported since.
# - The letter is recovering, and `deadletters_find_unsent` does not list it, so its message may have been sent. A
#   message can fail again before the outbox has recorded the send.
_FIND_ALIKE_SQL = f"""
SELECT wanted.digest, l.dead_letter_id AS id, t.secret,
       deadletters_awaits_outcome(t) AND l.recovery_status <> {RecoveryStatus.RECOVERED}
           OR l.recovery_status = {RecoveryStatus.RECOVERING}
              AND deadletters_find_unsent(ARRAY[l.dead_letter_id]) = '{{}}' AS is_awaited
  FROM unnest(%s::text[]) AS wanted(digest)
 CROSS JOIN LATERAL (
       SELECT l.dead_letter_id, l.source_table, l.recovery_status, l.edited_version FROM wh_dead_letters l
        WHERE l.origin ->> 'likeness' = wanted.digest AND l.origin ? 'likeness' AND l.last_recovery_at IS NOT NULL
        ORDER BY l.last_recovery_at DESC LIMIT 100) l
 CROSS JOIN LATERAL deadletters_get_latest_token(l.dead_letter_id) t
 WHERE l.source_table = %s AND l.edited_version IS NULL
"""  # noqa: S608 - built from constants

# Locks and loads each `Candidate`. Parameters: letter ids, source ids, and the only source to search (NULL for all).
_LOCK_CANDIDATES_SQL = """
SELECT l.origin ->> 'side' AS side, l.origin ->> 'sightings' AS sightings,
       l.dead_letter_id AS id, l.source_table AS source, l.source_id, l.original_id, l.message_type, l.destination,
       l.message_type IN (l.destination, l.origin ->> 'imported_from', l.origin #>> '{route, imported}') IS TRUE
           AS is_untyped,
       l.origin ->> 'identity' AS identity, l.origin ->> 'digest' AS digest,
       encode(sha256(coalesce(l.envelope_raw, convert_to((l.envelope -> 'event_data')::text, 'UTF8'))), 'hex')
           AS body_digest,
       ARRAY(SELECT o.import_key FROM deadletters_occurrences o WHERE o.dead_letter_id = l.dead_letter_id)
           AS import_keys,
       l.occurrence_count, l.last_recovery_at, l.current_item_id, l.recovery_status AS status,
       (l.origin ? 'is_rejected') IS TRUE AS is_rejected, l.source_reason, l.dead_lettered_at AS failed_at
  FROM wh_dead_letters l
 WHERE l.dead_letter_id = ANY (%s::uuid[] || ARRAY(SELECT deadletters_find_imported(%s::uuid[])))
   AND l.source_table = coalesce(%s, l.source_table)
 ORDER BY l.dead_letter_id
   FOR UPDATE OF l
"""


class Arrival(NamedTuple):
    """An imported message with the keys that can match it to a letter.

    Attributes:
        identity: The source's own ID for the message, such as a task ID, escaped for storage.
        digest: The hash of the type, destination, body and `variant` (any other distinguishing value, such as a routing
            key). Two messages with the same identity but different digests get separate letters.
        source_id: The identity as a UUID, or a new UUID if the message has no identity.
        fallback_id: Replaces `source_id` if a producer has reused the identity for a message with another digest.
        import_key: Identifies this failure of the message, so that importing it twice has no effect.
        token: The message's token, if it was issued and the connector may use it.
        side: Whether a worker reported the failure, or a broker had a Celery task in its dead-letter queue. None for
            anything else.
        task: The Celery task in the message. Its name replaces the type that was reported.
    """

    message: ImportedMessage
    identity: str | None
    digest: str
    source_id: UUID
    fallback_id: UUID
    import_key: UUID
    token: IssuedToken | None
    side: Side | None
    task: TaskMessage | None

    @classmethod
    def build(cls, message: ImportedMessage, kind: SourceKind) -> Self:
        """Compute a message's keys without any query. `token` is left as None, for the caller to look up."""
        side = Side.WORKER if kind.is_worker else None
        key = message.identity
        queue = message.consumer_queue or message.destination  # The consumer may know the queue by another name.
        body = message.body
        if broker_task := identify_broker_task(message, kind):
            # Compute the same keys as for the worker's report of this task, so that both find the same letter.
            task_name, key = broker_task
            body = decompress(message.headers, body)
            message = replace(message, type=task_name, message_format=CELERY_FORMAT)
            # Other sources can change a letter whose side is `BROKER`, so a letter from an untrusted file has no side.
            side = Side.BROKER if kind.is_trusted else None
        task = None
        if kind is not SourceKind.REPORTER:  # A generic program or file, whose messages are not parsed as tasks.
            # Trust the decoded body only if it comes from a worker that has access to the database.
            view = message.decoded if kind is SourceKind.WORKER else None
            task = read_task(
                message.body, message.headers, message.properties, is_for_celery=kind.is_worker, trusted_view=view
            )
        if task and task.name and task.name != message.type:
            message = replace(message, type=task.name)
        # A recovered task carries the parameter names that its body was written for. Prefer them, because the names in
        # the worker's current code may not fit this body.
        if parameters := get_sent_parameters(message.headers, key):
            message = replace(message, parameters=parameters)
        digest = compute_message_digest(message.type, queue, body, message.variant)
        source_id = get_source_id(key) if key else uuid7()
        return cls(
            message=message,
            identity=_escape(message.identity) if message.identity else None,
            digest=digest,
            source_id=source_id,
            fallback_id=get_fallback_id(source_id, digest),
            import_key=_compute_import_key(message, message.failure_id),
            token=None,
            side=side,
            task=task,
        )

    @property
    def ids(self) -> tuple[UUID, UUID]:
        return self.source_id, self.fallback_id


class Candidate(NamedTuple):
    """An existing letter to which an imported message may belong.

    Attributes:
        side: Whether the letter came from a worker or from a broker's dead-letter queue, as in `Arrival.side`.
        sightings: The letter's reports from those two sides.
        original_id: The `source_id` that the letter had before it was recovered with an edited payload, or None.
        is_untyped: The message had no type, so `message_type` is the name of a queue.
        digest: The `Arrival.digest` of the message that created the letter, or None if the letter was not imported
            but came from the built-in outbox queue.
        body_digest: The SHA-256 hash of the current body, including any edit.
        import_keys: The `Arrival.import_key` of each of the letter's occurrences.
        current_item_id: The `RecoveryItem` that tracks the letter in its recovery run, or None.
        is_rejected: A worker has rejected the message, so the broker may report the same failure.
    """

    side: Side | None
    sightings: Sightings
    id: UUID
    source: str
    source_id: UUID
    original_id: UUID | None
    message_type: str
    destination: str | None
    is_untyped: bool
    identity: str | None
    digest: str | None
    body_digest: str
    import_keys: list[UUID | None]
    occurrence_count: int
    last_recovery_at: datetime | None
    current_item_id: UUID | None
    status: int
    is_rejected: bool
    source_reason: str | None
    failed_at: datetime

    def has_body(self, body: bytes) -> bool:
        return sha256(body).hexdigest() == self.body_digest

    def has_imported(self, arrival: Arrival) -> bool:
        """Return True if this letter already has the failure that `arrival` reports."""
        if arrival.message.is_first_fetch:  # The source knows that it has never returned this failure before.
            return False
        # `failure_id` tells the failures of one message apart. Without it, a new failure looks like a repeated import.
        # Ignoring the report is then safe only while the letter is still open (`PENDING`) or held.
        if arrival.message.failure_id is None and self.status not in (RecoveryStatus.PENDING, RecoveryStatus.HELD):
            return False
        keys = [arrival.import_key]
        if arrival.message.failure_alias:
            keys.append(_compute_import_key(arrival.message, arrival.message.failure_alias))
        return any(key in self.import_keys or key in self.sightings.paired for key in keys)

    def is_outdated_crash(self, message: ImportedMessage) -> bool:
        """Return True if `message` reports a worker crash that later events have made irrelevant.

        - For a recovering or recovered letter: the crashed delivery started before the latest recovery, and did not
          carry a recovery token.
        - For any other letter: the task has since failed with a real error.
        """
        if not message.is_crash or not message.failed_at:
            return False
        if self.status in (RecoveryStatus.RECOVERING, RecoveryStatus.RECOVERED):
            return bool(not message.token and self.last_recovery_at and message.failed_at < self.last_recovery_at)
        return self.source_reason != SourceReason.WORKER_DIED and message.failed_at < self.failed_at

    def may_have_sent(self, message: ImportedMessage) -> bool:
        """Return True if `message`, which has no token, can be the failure of this letter's latest recovery.

        A message is ruled out if it failed before that recovery, or in a queue other than the letter's destination.
        """
        if message.failed_at and self.last_recovery_at and message.failed_at < self.last_recovery_at - MAX_CLOCK_SKEW:
            return False
        # `likeness.origin` is the queue in which the consumer says that the message failed, or "" if it does not say.
        return message.likeness is not None and message.likeness.origin in ("", self.destination)

    def find_counterpart(self, arrival: Arrival) -> Sighting | None:
        """Return the letter's earlier report of the failure that `arrival` reports, or None.

        Both the worker and the broker can report one failure. If `arrival` is from the worker, the result is the
        broker's report, and vice versa.
        """
        message, recovered_at = arrival.message, self.last_recovery_at
        # A failure without a token that comes after a recovery is a new failure: the task was sent again with the same
        # ID.
        is_after_recovery = (
            not message.token and message.failed_at and recovered_at and message.failed_at > recovered_at
        )
        # The exception is the broker's report of a rejected task. A busy worker can report the failure first, and
        # reject the message much later.
        is_late_rejection = arrival.side is Side.BROKER and self.is_rejected
        if arrival.side is None or (is_after_recovery and not is_late_rejection):
            return None
        return self.sightings.find_counterpart(arrival.side, message.token)

    def has_sent(self, arrival: Arrival) -> bool:
        """Return True if `arrival`, which carries this letter's token, really is the message that the letter sent.

        The token is not enough proof, because some frameworks copy headers to the other messages that a consumer sends.
        """
        message = arrival.message
        has_same_identity = arrival.identity is not None and arrival.identity == self.identity
        if arrival.side is Side.WORKER and has_same_identity:
            return True  # A task keeps its ID if it retries in another queue, or replaces itself with another task.
        # `RECOVERED_TASK_HEADER` names the task that the token was issued for. Its presence is enough, because the
        # reporting connector has already checked it against this message.
        is_same_task = message.headers.get(RECOVERED_TASK_HEADER) or arrival.digest == self.digest
        # For a Celery task, nothing else has to match if the report or the letter came from a broker.
        if is_same_task and arrival.side and self.side and Side.BROKER in (arrival.side, self.side):
            return True
        # In all other cases, compare the queue, then the type, and then the identity or the body.
        is_outbox_letter = self.digest is None  # Its destination is an outbox route, so no queue can be compared.
        queue = message.destination
        # With a `route`, `message.destination` may be a configured or guessed queue. Use the queue where it failed.
        if message.route:
            queue = message.route.failed_in or None
        if not is_outbox_letter and queue not in (None, self.destination):
            return False
        if self.message_type == (excerpt(message.type, MAX_TYPE_LENGTH) or "unknown"):
            return has_same_identity or self.has_body(message.body)
        # The types differ, but a type may be just a queue's name, which an *untyped* message gets as a stand-in. A
        # framework may record the real type for only some failures, so the message can still be the same:
        # - With equal identities, the message or the letter must be untyped.
        # - With different identities, both must be untyped.
        untyped = [message.type in (message.destination, message.imported_from), self.is_untyped]
        may_have_same_type = any(untyped) if has_same_identity else all(untyped)
        return self.has_body(message.body) and may_have_same_type


class Effect(Enum):
    CREATE = auto()
    IGNORE = auto()
    PAIR = auto()
    REOPEN = auto()


class Match(NamedTuple):
    """The decision about what to do with an imported message.

    Attributes:
        effect: What the import does to the letter.
        source_id: The `source_id` of the message's letter, whether that letter is new or exists.
        letter: The existing letter, or None if a letter is to be created.
        token: The token of the recovery that has failed, if the letter was found by token or by likeness.
        counterpart: For `Effect.PAIR`, the earlier report of the same failure.
    """

    effect: Effect
    source_id: UUID
    letter: Candidate | None = None
    token: IssuedToken | None = None
    counterpart: Sighting | None = None


class Matcher:
    """Matches messages to letters. The constructor locks every letter that they may belong to, in one query."""

    def __init__(self, connector: Connector, arrivals: Collection[Arrival]) -> None:
        letter_ids = [arrival.token.dead_letter_id for arrival in arrivals if arrival.token]
        digests = {
            arrival.message.likeness.digest for arrival in arrivals if arrival.message.likeness and not arrival.token
        }
        alike = fetch_all(_FIND_ALIKE_SQL, [list(digests), connector.name]) if digests else []
        letter_ids += [row.id for row in alike]
        # A Celery task from a broker (which has a `side`) is found by its task ID, even if it has no `identity`.
        source_ids = [key for arrival in arrivals if arrival.identity or arrival.side for key in arrival.ids]
        only_source = None if connector.kind.is_trusted else connector.name
        rows = fetch_all(_LOCK_CANDIDATES_SQL, [uuid_array(letter_ids), uuid_array(source_ids), only_source])

        self.source = connector.name
        self.letters: dict[UUID, Candidate] = {}
        # This connector's letters, by their current `source_id`.
        self.own_by_source_id: dict[UUID, Candidate] = {}
        # The letters of all sources, by the `source_id` that they had before any edit.
        self.by_original_id: defaultdict[UUID, list[Candidate]] = defaultdict(list)
        for row in rows:
            side = Side(row.side) if row.side else None
            parsed = row._replace(side=side, sightings=Sightings.load(row.sightings, side))
            letter = Candidate(**parsed._asdict())
            self.letters[letter.id] = letter
            self.by_original_id[letter.original_id or letter.source_id].append(letter)
            if letter.source == self.source:
                self.own_by_source_id[letter.source_id] = letter
        tokens = find_tokens(format_token(row.secret) for row in alike if row.is_awaited)
        # (letter, token) pairs by likeness digest. The token is None if the letter's recovery awaits no outcome.
        self.by_likeness: defaultdict[str, list[tuple[Candidate, IssuedToken | None]]] = defaultdict(list)
        for row in alike:
            if row.id in self.letters:
                self.by_likeness[row.digest].append((self.letters[row.id], tokens.get(row.secret)))

    def match(self, arrival: Arrival) -> Match:
        """Find the message's letter, and decide whether to create, reopen, pair or ignore. See the module docstring."""
        letter = self.find_by_token(arrival)
        token = arrival.token if letter else None
        letter = letter or self.find_by_id(arrival)
        if letter is None:
            letter, token = self.find_by_likeness(arrival)

        if letter is None:
            return Match(Effect.CREATE, self.choose_source_id(arrival))
        if letter.has_imported(arrival):
            return Match(Effect.IGNORE, letter.source_id, letter)
        if token and token.has_succeeded_after(arrival.message.failed_at):
            return Match(Effect.IGNORE, letter.source_id, letter)
        if counterpart := letter.find_counterpart(arrival):
            return Match(Effect.PAIR, letter.source_id, letter, token, counterpart)
        if letter.is_outdated_crash(arrival.message):
            return Match(Effect.IGNORE, letter.source_id, letter)
        return Match(Effect.REOPEN, letter.source_id, letter, token)

    def find_by_token(self, arrival: Arrival) -> Candidate | None:
        letter = self.letters.get(arrival.token.dead_letter_id) if arrival.token else None
        return letter if letter and letter.has_sent(arrival) else None

    def find_by_id(self, arrival: Arrival) -> Candidate | None:
        """Return the letter that has the message's ID and digest, or None.

        This connector's own letter is preferred. Two other kinds of letter can also match:

        - A letter from the other side, such as the broker's letter for a task that a worker now reports.
        - A letter that had this ID before its payload was edited.
        """
        if own := self.own_by_source_id.get(self.choose_source_id(arrival)):
            return own
        for letter in self.by_original_id[arrival.source_id] + self.by_original_id[arrival.fallback_id]:
            is_related = letter.source == self.source or {arrival.side, letter.side} == {Side.WORKER, Side.BROKER}
            if letter.digest != arrival.digest or not is_related:
                continue
            # `original_id` means that the letter was recovered with an edited payload, and can no longer send this
            # body. Such a letter matches only the failures that it already has.
            if not letter.original_id or letter.has_imported(arrival) or letter.find_counterpart(arrival):
                return letter
        return None

    def find_by_likeness(self, arrival: Arrival) -> tuple[Candidate | None, IssuedToken | None]:
        """Find the letter of a message that has no token, among the letters with the same contents.

        Returns:
            - `(letter, None)` if the letter already has this failure.
            - `(letter, token)` if the message can be the failure of the letter's recovery, which has that token.
            - `(None, None)` if no letter matches.
        """
        message = arrival.message
        alike = self.by_likeness[message.likeness.digest] if message.likeness and not message.token else []
        for letter, _token in alike:
            if arrival.identity and letter.has_imported(arrival):
                return letter, None
        for letter, token in alike:
            if token and letter.may_have_sent(message):
                return letter, token
        return None, None

    def choose_source_id(self, arrival: Arrival) -> UUID:
        """Return the `source_id` for the message's letter, which is normally the message's own ID.

        If a letter with different contents already has that ID, return `arrival.fallback_id`. The two messages then get
        separate letters, so that neither is lost.
        """
        letter = self.own_by_source_id.get(arrival.source_id)
        return arrival.fallback_id if letter and letter.digest != arrival.digest else arrival.source_id


def identify_broker_task(message: ImportedMessage, kind: SourceKind) -> tuple[str, str] | None:
    """Return the name and ID of a Celery task that was found in a broker, or None for any other message."""
    if kind not in (SourceKind.BROKER, SourceKind.BROKER_FILE):
        return None
    return identify_task(message.headers, message.body, message.properties.get("content_type"))


def get_source_id(identity: str) -> UUID:
    """Convert a message's identity to a UUID. An identity that is not already a UUID is hashed."""
    escaped = _escape(identity)
    return as_uuid(escaped) or uuid5(NAMESPACE, escaped)


def get_fallback_id(source_id: UUID, digest: str) -> UUID:
    """Return the ID for a message whose `source_id` is already used by a letter with another digest.

    The result is an XOR with the digest, so applying the function to a fallback ID returns the original ID.
    """
    return UUID(int=source_id.int ^ int(digest[:32] or "0", 16))


def _compute_import_key(message: ImportedMessage, failure_id: str | None) -> UUID:
    return uuid5(NAMESPACE, json.dumps([message.identity, message.token, failure_id], default=str))


def _escape(identity: str) -> str:
    """Escape an identity as in a JSON string, because PostgreSQL rejects NUL and `uuid5` rejects lone surrogates."""
    return json.dumps(identity)[1:-1]
