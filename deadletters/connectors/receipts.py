"""Look up recovery tokens, and record the receipts and retries that consumers report.

A redelivered message carries a token. The consumer returns that token in a receipt if the message succeeds, or in a
retry report if it will try again. This module checks who may use a token, and `receipts.sql` changes the letters.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import NamedTuple
from uuid import UUID

from django.db import transaction

from deadletters.base import wakeups
from deadletters.common import typed_json
from deadletters.common.failures.failure import DEFAULT_LIMITS
from deadletters.common.text import excerpt
from deadletters.common.tokens import parse_token
from deadletters.connectors.base import Connector, Receipt, Retry, SourceKind
from deadletters.connectors.registry import get_connectors
from deadletters.models import DeadLetter, RecoveryStatus
from queues.core.sources import OUTBOX
from queues.db import as_dict, fetch_all, fetch_value, uuid_array
from queues.logs import get_logger
from queues.masking.text import mask_tokens

log = get_logger(__name__)

# Loads an `IssuedToken` for each secret. `edited_version` is the version of the payload that a recovery has sent, and
# `l.origin IS NOT NULL` is true only for imported letters.
# "LATERAL (... LIMIT 1)" forces a lookup by key, which the planner may not choose while statistics are out of date.
_FIND_TOKENS_SQL = """
SELECT t.secret, t.id, t.cycle, t.occurrence_number, t.item_id,
       l.dead_letter_id, l.source_table AS source, l.message_type, l.first_dead_lettered_at AS first_failed_at,
       (SELECT max(s.succeeded_at) FROM deadletters_recovery_tokens s
         WHERE s.dead_letter_id = l.dead_letter_id AND s.edited_version IS NOT DISTINCT FROM t.edited_version
           AND l.origin IS NOT NULL) AS succeeded_at,
       EXISTS (SELECT FROM deadletters_remote_sources r WHERE r.name = l.source_table) AS is_remote
  FROM unnest(%s::uuid[]) AS presented(secret)
 CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_tokens t WHERE t.secret = presented.secret LIMIT 1) t
 CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = t.dead_letter_id LIMIT 1) l
"""


class IssuedToken(NamedTuple):
    """A `RecoveryToken` row, together with facts about its letter.

    Attributes:
        cycle: The letter's delivery cycle that this recovery starts. Each recovery increments the number.
        occurrence_number: Which of the letter's failures was recovered, counting from 1.
        item_id: The `RecoveryItem` that tracks the letter in its recovery run, or None.
        first_failed_at: When the letter's message was first dead-lettered.
        succeeded_at: The latest time of success in any receipt for the same version of the payload, or None. It is
            always None for an outbox letter, whose message can have several consumers.
        is_remote: The letter belongs to a remote source, whose workers report over HTTP.
    """

    id: int
    cycle: int
    occurrence_number: int
    item_id: UUID | None
    dead_letter_id: UUID
    source: str
    message_type: str
    first_failed_at: datetime
    succeeded_at: datetime | None
    is_remote: bool

    def is_valid_for(self, connector: Connector) -> bool:
        """Return True if `connector` may report the outcome of this token's message.

        A connector may always use the tokens of its own letters. A message can also be seen by two sources, so:

        - A broker's connector may use the tokens of the outbox, of remote sources and of `SourceKind.WORKER`
          connectors.
        - A `SourceKind.WORKER` connector may use the tokens of a broker's connector.
        """
        if self.source == connector.name:
            return True
        if self.source == OUTBOX or self.is_remote:
            return connector.kind is SourceKind.BROKER
        owner = get_connectors().get(self.source)
        return owner is not None and {owner.kind, connector.kind} == {SourceKind.BROKER, SourceKind.WORKER}

    def has_succeeded_after(self, failed_at: datetime | None) -> bool:
        """Return True if a receipt shows that the message succeeded after the failure at `failed_at`.

        The result is False unless `failed_at` is later than the letter's first failure. RabbitMQ repeats the time of
        the first failure for later ones, so a failure with that time may really have happened after the success.
        """
        return bool(failed_at and self.succeeded_at and self.first_failed_at < failed_at < self.succeeded_at)


def find_tokens(values: Iterable[object], connector: Connector | None = None) -> dict[UUID | None, IssuedToken]:
    """Look up recovery tokens, and return them by their secret (the result of `parse_token`). Takes no locks.

    Args:
        values: The values of token headers. Those that are None, malformed or were never issued are ignored.
        connector: If given, return only the tokens that this connector may use.
    """
    secrets = {secret for secret in map(parse_token, values) if secret}
    rows = fetch_all(_FIND_TOKENS_SQL, [uuid_array(list(secrets))]) if secrets else []
    tokens = {row.secret: IssuedToken(**as_dict(row, without="secret")) for row in rows}
    return {secret: token for secret, token in tokens.items() if connector is None or token.is_valid_for(connector)}


def confirm_recovery(token: str | bytes | None, *, consumer_group: str = "") -> UUID | None:
    """Mark the letter of a redelivered message as Recovered. Repeating the call is safe.

    Call it after the consumer has succeeded, or in the transaction that holds the consumer's changes.

    Args:
        token: The message's `deadletters-token` header. Passing None does nothing and makes no query.
        consumer_group: The caller's Kafka consumer group. Only the group for which a record was sent can confirm it.

    Returns:
        The letter's id, or None in these cases:

        - The token was never issued, or was meant for another consumer group.
        - The letter has been purged.
        - The letter has since been edited or reopened, or has failed again. It then gets a warning that the work has
          been done once.
    """
    for issued in find_tokens([token]).values():
        if not is_intended_consumer(issued, consumer_group):
            log.warning("receipts_ignored", connector=issued.source, count=1)
            return None
        _confirm({issued.id: None}, {})
        if DeadLetter.objects.filter(pk=issued.dead_letter_id, recovery_status=RecoveryStatus.RECOVERED).exists():
            return issued.dead_letter_id
    return None


def is_intended_consumer(token: IssuedToken, consumer_group: str) -> bool:
    """Return whether the letter's connector accepts a receipt from this consumer group."""
    if token.source == OUTBOX:  # An outbox letter has no connector, so any consumer may confirm it.
        return True
    letter = DeadLetter.objects.filter(pk=token.dead_letter_id).only("destination", "metadata").first()
    if letter is None:
        return False
    properties = typed_json.decode(json.loads(letter.metadata).get("properties", {}))
    if (connector := get_connectors().get(token.source)) is None:
        # A consumer's settings may lack CONNECTORS. Accept the receipt unless the letter names another consumer group.
        return bool(properties.get("consumer_group", consumer_group) == consumer_group)
    return connector.accepts_receipt(letter.destination or "", properties, consumer_group)


def store_receipts(connector: Connector, receipts: Sequence[Receipt]) -> None:
    """Record the receipts that a connector has fetched, in two queries. Invalid ones are logged and ignored."""
    tokens = find_tokens((receipt.token for receipt in receipts), connector)
    times: dict[int, datetime | None] = {}
    warnings: dict[int, str] = {}
    ignored = 0
    for receipt in receipts:
        token = tokens.get(parse_token(receipt.token))
        # A consumer can copy the token header to a different message that it sends. A receipt for the letter of another
        # source must therefore also name that letter's message type.
        if token is None or (token.source != connector.name and token.message_type != receipt.type):
            ignored += 1
        else:
            # If a token has several receipts, keep the latest known time.
            times[token.id] = max(filter(None, [times.get(token.id), receipt.succeeded_at]), default=None)
            if receipt.logged_warning:
                text = excerpt(mask_tokens(receipt.logged_warning), DEFAULT_LIMITS.message)
                # Keep the alphabetically first warning, as `deadletters_confirm` does, so that the order of arrival
                # does not matter.
                warnings[token.id] = min(text, warnings.get(token.id, text))
    if ignored:
        log.warning("receipts_ignored", connector=connector.name, count=ignored)
    if times:
        _confirm(times, warnings)


def store_retries(connector: Connector, retries: Sequence[Retry]) -> None:
    """Extend the deadline of each recovery whose consumer will try the message again. See `progress.sql`.

    Only a source that sends receipts has such a deadline. For other sources, the retry is just stored in the token.
    Reports with an invalid token are ignored.
    """
    if not (tokens := find_tokens((retry.token for retry in retries), connector)):
        return
    with_receipts = {name for name, configured in get_connectors().items() if configured.sends_receipts}
    rows = [
        {
            "token_id": token.id,
            "due_at": retry.due_at.astimezone(UTC).isoformat(),
            "error": excerpt(mask_tokens(retry.error), DEFAULT_LIMITS.message),
            "awaits_receipt": token.is_remote or token.source in with_receipts,
        }
        for retry in retries
        if (token := tokens.get(parse_token(retry.token)))
    ]
    fetch_value("SELECT deadletters_record_retries(%s)", [json.dumps(rows)])


@transaction.atomic(savepoint=False)
def _confirm(times: Mapping[int, datetime | None], warnings: Mapping[int, str]) -> None:
    """Record receipts in the database, which closes their letters.

    Both arguments are keyed by `RecoveryToken.id`. `times` has each receipt's time of success or None, and `warnings`
    has the warning that the consumer logged, if any.
    """
    rows = [
        {
            "id": token_id,
            "succeeded_at": time.astimezone(UTC).isoformat() if time else None,
            "logged_warning": warnings.get(token_id),
        }
        for token_id, time in times.items()
    ]
    ended_items = fetch_value("SELECT deadletters_confirm(%s)", [json.dumps(rows)])
    # The receipts have completed items of a recovery run. Wake the dispatcher, which may now send the run's next
    # letters.
    if ended_items:
        wakeups.wake_dispatcher()
