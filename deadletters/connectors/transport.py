"""The outbox transport that hands recovered letters to their connectors."""

import json
from typing import ClassVar

from deadletters.connectors import typed_json
from deadletters.connectors.base import Redelivery
from deadletters.connectors.registry import get_connector
from deadletters.core.db import fetch_all
from deadletters.models import RecoveryStatus
from queues.core.exceptions import PublishUnconfirmed
from queues.core.outcomes import Terminal
from queues.core.tokens import parse_token
from queues.transports.base import OutgoingMessage

# There is no row once the recovery has an outcome. An edited payload may be stored only as jsonb.
_LETTER_SQL = f"""
SELECT l.source_table, l.message_type, l.destination, l.origin ->> 'identity', l.metadata::text,
       coalesce(l.envelope_raw, convert_to((l.envelope -> 'event_data')::text, 'UTF8')),
       CASE WHEN l.edited_version IS NULL THEN false ELSE (
            SELECT count(DISTINCT v.message_id) > 1 FROM deadletters_payload_versions v
             WHERE v.dead_letter_id = l.dead_letter_id AND v.version IN (1, l.edited_version)) END,
       t.sent_at IS NOT NULL
  FROM deadletters_recovery_tokens t
 CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = t.dead_letter_id LIMIT 1) l
 WHERE t.secret = %s AND l.recovery_status = {RecoveryStatus.RECOVERING} AND l.cycle < t.cycle
"""  # noqa: S608 - built from constants


class ConnectorTransport:
    """Publishes to the destinations `connector:NAME`. The outbox row only refers to the letter, which has the body."""

    atomic: ClassVar[bool] = False

    def publish(self, message: OutgoingMessage) -> None:
        """Redeliver the letter. See `Connector.redeliver` for the exceptions."""
        if message.recovery_token is None:
            raise Terminal("Only recovered dead letters can be sent to a connector.")
        secret = parse_token(message.recovery_token)
        rows = fetch_all(_LETTER_SQL, [secret])
        if not rows:
            return  # An earlier attempt was delivered after all, and its outcome has already been recorded.
        source, message_type, destination, identity, metadata_json, body, is_edited, was_sent = rows[0]
        if destination is None:
            raise Terminal("The letter has no destination.")
        if was_sent:
            raise Terminal("The source did not confirm the message. It may have arrived, so it was not sent again.")

        metadata = json.loads(metadata_json)
        redelivery = Redelivery(
            id=message.message_id,
            token=message.recovery_token,
            type=message_type,
            destination=destination,
            identity=json.loads(f'"{identity}"') if identity else None,
            body=bytes(body),
            headers=typed_json.decode(metadata["headers"]),
            properties=typed_json.decode(metadata["properties"]),
            is_edited=is_edited,
        )
        try:
            get_connector(source).redeliver(redelivery)
        except PublishUnconfirmed:
            if fetch_all(_LETTER_SQL, [secret]):  # Otherwise the consumer's outcome has proved the delivery.
                raise
