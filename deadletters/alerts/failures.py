"""Find the channels that do not accept notifications. A failed notification is in the outbox, or is a letter."""

from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from deadletters.conf import conf
from deadletters.lifecycle.rules import HELD, OPEN, RECOVERING
from deadletters.models.alerts import ALERT_MESSAGE_TYPE
from deadletters.models.letters import TYPE_PREFIX
from queues.core.dead_letters import ALERT_PREFIX
from queues.core.messages import stream_uuid
from queues.db import fetch_all

MAX_LETTERS = 1_000
"""The number of newest failed notifications that are read."""

# The expressions for the destination and the type match the indexes.
_FAILURES_SQL = f"""
SELECT c.channel, failure.*
  FROM unnest(%(channels)s::text[], %(stream_ids)s::uuid[]) AS c(channel, stream_id)
 CROSS JOIN LATERAL (
       (SELECT created_at AS undelivered_since, scheduled_for AS retry_at, NULL::uuid AS letter_id FROM wh_outbox
         WHERE stream_id = c.stream_id AND processed_at IS NULL AND error IS NOT NULL LIMIT 1)
       UNION ALL
       (SELECT l.first_dead_lettered_at, NULL, l.dead_letter_id
          FROM (SELECT * FROM wh_dead_letters WHERE left(message_type, {TYPE_PREFIX}) = %(type)s AND origin IS NULL
                 ORDER BY dead_lettered_at DESC LIMIT {MAX_LETTERS}) l
         WHERE l.destination = %(prefix)s || c.channel AND l.recovery_status IN ({OPEN}, {RECOVERING}, {HELD})
           AND NOT EXISTS (SELECT FROM deadletters_alert_rules r
                            WHERE r.channel = c.channel AND r.channel_worked_at > l.dead_lettered_at))
       LIMIT 1) failure
"""  # noqa: S608 - built from constants


class ChannelFailure(NamedTuple):
    """A notification that a channel has not accepted. It has a `letter_id` once its attempts are exhausted."""

    channel: str
    undelivered_since: datetime
    retry_at: datetime | None
    letter_id: UUID | None


def list_failing_channels() -> list[ChannelFailure]:
    """Return the channels for which a notification is being retried, or has failed since they last accepted one."""
    channels = sorted(conf().alert_channels)
    stream_ids = [stream_uuid(ALERT_PREFIX + channel) for channel in channels]
    params = {"stream_ids": stream_ids, "channels": channels, "prefix": ALERT_PREFIX, "type": ALERT_MESSAGE_TYPE}
    return [ChannelFailure(**row._asdict()) for row in fetch_all(_FAILURES_SQL, params)] if channels else []
