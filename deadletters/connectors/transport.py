"""The outbox transport that hands recovered letters to their connectors.

Recovering an imported letter queues an outbox message for the destination `connector:NAME`. That message has a
recovery token, but the body stays in the letter. `ConnectorTransport` loads the letter by the token, builds a
`Redelivery` from it, and calls `Connector.redeliver`.
"""

import json
from collections.abc import Sequence
from typing import Any, ClassVar, NamedTuple
from uuid import UUID

from deadletters.client.messaging.messages import (
    BY_NAME_HEADER,
    CELERY_FORMAT,
    ERROR_HEADER,
    PARAMETERS_HEADER,
    REASON_HEADER,
)
from deadletters.common import typed_json
from deadletters.common.error_digests import digest_error
from deadletters.common.tokens import parse_token
from deadletters.connectors import ConnectorError, Redelivery
from deadletters.connectors.registry import get_connector
from deadletters.models import RecoveryStatus
from queues.core.exceptions import PublishUnconfirmed
from queues.core.outcomes import Terminal
from queues.db import as_dict, fetch_all, uuid_array
from queues.transports.base import OutgoingMessage
from queues.transports.incoming import UNSET_HEADERS

# Loads a `_Letter` for each token (`t`) whose letter (`l`) is still waiting for the outcome of that recovery.
# - `l.origin` has the facts of the import, including the `Route`. It is NULL unless the letter was imported.
# - `l.cycle < t.cycle`: a token starts with a higher cycle than its letter, which catches up when the outcome arrives.
# - `body`: an edited payload may be stored only as jsonb, without the exact bytes in `envelope_raw`.
# - `is_edited` compares the current version of the payload with version 1, the original.
# - `by_position`: an operator has chosen to pass the task's arguments by position. `parameters` is then NULL, so that
#   the worker does not check whether they have changed.
# - The property "deadletters" exists if Deadletters' client captured the task in a worker.
# - "LATERAL (... LIMIT 1)" forces a lookup by key.
_LETTERS_SQL = f"""
SELECT t.secret, l.source_table AS source, l.message_type AS type, l.destination, l.origin ->> 'identity' AS identity,
       -- If an operator has chosen a queue for a Celery task, remove the original exchange and routing key.
       -- A worker of any version then sends the task and its retries to the chosen queue.
       CASE WHEN l.origin -> 'route' ? 'chosen' AND jsonb_typeof(l.metadata #> '{{properties, deadletters}}') = 'object'
            THEN l.metadata #- '{{properties, exchange}}' #- '{{properties, routing_key}}'
                            #- '{{properties, deadletters, routing}}'
            ELSE l.metadata END::text AS metadata,
       coalesce(l.envelope_raw, convert_to((l.envelope -> 'event_data')::text, 'UTF8')) AS body,
       CASE WHEN l.edited_version IS NULL THEN false ELSE (
            SELECT count(DISTINCT v.message_id) > 1 FROM deadletters_payload_versions v
             WHERE v.dead_letter_id = l.dead_letter_id AND v.version IN (1, l.edited_version)) END AS is_edited,
       l.origin ? 'route'
           AND (l.origin -> 'route' ? 'chosen' OR l.destination IS DISTINCT FROM l.origin #>> '{{route, imported}}')
           AS is_rerouted,
       t.sent_at IS NOT NULL AS was_sent,
       l.origin ->> 'message_format' AS message_format, t.by_name,
       CASE WHEN NOT t.by_position THEN l.metadata ->> 'parameters' END AS parameters,
       CASE WHEN l.metadata -> 'properties' ? 'deadletters' THEN l.source_reason END AS reason,
       CASE WHEN l.metadata -> 'properties' ? 'deadletters' THEN l.error_text END AS error_text
  FROM unnest(%(secrets)s::uuid[]) AS requested(secret)
 CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_tokens t WHERE t.secret = requested.secret LIMIT 1) t
 CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = t.dead_letter_id LIMIT 1) l
 WHERE l.origin IS NOT NULL AND l.recovery_status = {RecoveryStatus.RECOVERING} AND l.cycle < t.cycle
   AND (%(max_bytes)s::bigint IS NULL OR l.envelope_bytes + octet_length(l.metadata::text) <= %(max_bytes)s)
"""  # noqa: S608 - built from constants

_SECRETS_SQL = """
SELECT t.dead_letter_id, t.cycle, t.secret
  FROM unnest(%s::uuid[], %s::integer[]) AS m(letter, cycle), deadletters_get_token(m.letter, m.cycle) t
"""


class _Letter(NamedTuple):
    """The data that is needed to redeliver a letter.

    Attributes:
        identity: The source's id for the message, escaped as in a JSON string.
        metadata: JSON text with the message's `headers` and `properties`.
        is_edited: The payload to send is an operator's edit of the original.
        is_rerouted: An operator has chosen the destination, or it has changed since the import.
        was_sent: An earlier attempt has already handed this recovery to the source, perhaps without a confirmation.
        by_name: An operator allows the worker to match the task's arguments to its parameters by name.
        parameters: The task's parameter names when it failed, which the worker compares with its own.
        reason, error_text: The last failure, if Deadletters' client captured the task in a worker. Otherwise None.
    """

    source: str
    type: str
    destination: str | None
    identity: str | None
    metadata: str
    body: bytes
    is_edited: bool
    is_rerouted: bool
    was_sent: bool
    message_format: str | None
    by_name: bool
    parameters: str | None
    reason: str | None
    error_text: str | None

    def add_headers(self, headers: dict[str, Any]) -> dict[str, Any]:
        """Return the message's stored `headers`, plus headers that describe the letter to a Celery worker.

        The added headers say, for example, why the task failed and which parameters it had then. Both `headers` and the
        result are in the encoding of `typed_json`.
        """
        facts = {REASON_HEADER: self.reason, BY_NAME_HEADER: "1" if self.by_name else None}
        if self.message_format == CELERY_FORMAT:
            facts[PARAMETERS_HEADER] = self.parameters
        if self.error_text:
            facts[ERROR_HEADER] = digest_error(self.error_text)
        added = {name: value for name, value in facts.items() if value}
        removed = list(UNSET_HEADERS) if self.is_edited else []  # The list of unset fields describes the original.
        # `typed_json` stores a dictionary with unusual keys as a list of [key, value] pairs.
        if headers.keys() == {"$pairs"}:
            pairs = [pair for pair in headers["$pairs"] if pair[0] not in removed]
            return {"$pairs": [*pairs, *map(list, added.items())]}
        return {name: value for name, value in headers.items() if name not in removed} | added


def find_token_secrets(cycles: Sequence[tuple[UUID | None, int]]) -> dict[tuple[Any, int], UUID]:
    """Return the secret of the recovery token for each (letter id, cycle) pair in `cycles`.

    A pair without a token is left out.
    """
    letter_ids = [pk for pk, _ in cycles if pk]
    cycle_numbers = [cycle for pk, cycle in cycles if pk]
    rows = fetch_all(_SECRETS_SQL, [uuid_array(letter_ids), cycle_numbers])
    return {(pk, cycle): secret for pk, cycle, secret in rows}


def load_letters(secrets: Sequence[UUID], max_bytes: int | None = None) -> dict[UUID, _Letter]:
    """Load the imported letters that are waiting to be redelivered, and return them by the secret of their token.

    A letter is left out if its recovery already has an outcome, or if its body and metadata exceed `max_bytes`.
    """
    rows = fetch_all(_LETTERS_SQL, {"secrets": uuid_array(secrets), "max_bytes": max_bytes})
    return {row.secret: _Letter(**as_dict(row, without="secret")) for row in rows}


class ConnectorTransport:
    """Publishes the outbox messages whose destination is `connector:NAME`, by calling that connector."""

    atomic: ClassVar[bool] = False  # `publish` need not run in the transaction that deletes the outbox message.

    def publish(self, message: OutgoingMessage) -> None:
        """Redeliver the letter that the message's token refers to. See `Connector.redeliver` for the exceptions."""
        token = message.recovery_token or ""
        if (secret := parse_token(token)) is None:
            raise Terminal("Only recovered dead letters can be sent to a connector.")
        # The outbox may have loaded the letter in advance. Otherwise, load it now.
        letter: _Letter | None = message.preloaded or load_letters([secret]).get(secret)
        if letter is None:
            return  # An earlier attempt was delivered after all, and its outcome has already been recorded.
        if letter.destination is None:
            raise Terminal("The letter has no destination.")
        if letter.was_sent:
            raise Terminal("The source did not confirm the message. It may have arrived, so it was not sent again.")
        try:
            connector = get_connector(letter.source)
        except ConnectorError as error:
            # An ordinary error would return the letter to its policy, which would send it again.
            raise Terminal(f"{error} Add it to the CONNECTORS setting, or give the letter up.") from error

        metadata = json.loads(letter.metadata)
        redelivery = Redelivery(
            id=message.message_id,
            token=token,
            type=letter.type,
            destination=letter.destination,
            identity=json.loads(f'"{letter.identity}"') if letter.identity else None,
            body=bytes(letter.body),
            headers=typed_json.decode(letter.add_headers(metadata["headers"])),
            properties=typed_json.decode(metadata["properties"]),
            is_edited=letter.is_edited,
            is_rerouted=letter.is_rerouted,
        )
        try:
            connector.redeliver(redelivery)
        except PublishUnconfirmed:
            # If the letter no longer loads, the consumer has reported an outcome, so the message did arrive.
            if load_letters([secret]):
                raise
