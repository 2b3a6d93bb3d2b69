"""The outbox transport that hands recovered letters to their connectors."""

import json
from typing import ClassVar

from django.db.models import TextField
from django.db.models.fields.json import KeyTransform
from django.db.models.functions import Cast

from deadletters.connectors import typed_json
from deadletters.connectors.base import Redelivery
from deadletters.connectors.registry import get_connector
from deadletters.models import DeadLetter, RecoveryStatus
from queues.core.outcomes import Terminal
from queues.transports.base import OutgoingMessage


class ConnectorTransport:
    """Publishes to the destinations `connector:NAME`. The outbox row only refers to the letter, which has the body."""

    atomic: ClassVar[bool] = False

    def publish(self, message: OutgoingMessage) -> None:
        """Redeliver the letter. See `Connector.redeliver` for the exceptions."""
        token = message.recovery_token
        if token is None:
            raise Terminal("Only recovered dead letters can be sent to a connector.")
        letter = DeadLetter.objects.filter(
            pk=token.dead_letter_id, recovery_status=RecoveryStatus.RECOVERING, cycle__lt=token.cycle
        ).first()
        if letter is None:
            return  # An earlier attempt was delivered after all, and its outcome has already been recorded.
        if letter.origin is None or letter.destination is None:
            raise Terminal("The letter was not imported by a connector, or has no destination.")

        metadata = json.loads(letter.metadata)
        identity = letter.origin.get("identity")
        is_edited = letter.edited_version is not None and (
            letter.payloads.filter(version__in=[1, letter.edited_version]).values("message_id").distinct().count() > 1
        )
        redelivery = Redelivery(
            id=message.message_id,
            token=str(token),
            type=letter.message_type,
            destination=letter.destination,
            identity=json.loads(f'"{identity}"') if identity else None,
            body=_get_body(letter),
            headers=typed_json.decode(metadata["headers"]),
            properties=typed_json.decode(metadata["properties"]),
            is_edited=is_edited,
        )
        get_connector(letter.source_table).redeliver(redelivery)


def _get_body(letter: DeadLetter) -> bytes:
    if letter.envelope_raw is not None:
        return bytes(letter.envelope_raw)
    # An edited payload may be stored only as jsonb.
    text = DeadLetter.objects.annotate(text=Cast(KeyTransform("event_data", "envelope"), TextField()))
    return str(text.values_list("text", flat=True).get(pk=letter.pk)).encode()
