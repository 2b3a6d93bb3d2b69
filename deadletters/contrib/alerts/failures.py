"""Find the alert channels whose notifications are failing, so that the dashboard can warn about them.

Notifications are outbox messages, with one stream for each channel. A failed notification stays in the outbox while it
is retried, and becomes a dead letter after its last attempt. This module looks in both places.
"""

from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.models import ALERT_PREFIX
from deadletters.lifecycle.rules import HELD, OPEN, RECOVERING
from deadletters.models.letters import ALERT_MESSAGE_TYPE, TYPE_PREFIX
from queues.core.messages import stream_uuid
from queues.db import fetch_all

MAX_LETTERS = 1_000
"""Of the notifications that have become dead letters, only this many of the newest are searched."""

# Returns at most one row for each channel. The query first looks for a failed notification in the outbox. If there is
# none, it looks for an unresolved dead letter that is newer than the channel's last successful delivery
# (`channel_worked_at`, which is stored on the channel's rules).
#
# `left(message_type, ...)` is the expression that is indexed. `origin IS NULL` leaves out the letters that were
# imported from other systems.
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
    """A notification that a channel has not accepted.

    While the notification is still being retried, `retry_at` is set. Once it is a dead letter, `letter_id` is set
    instead.
    """

    channel: str
    undelivered_since: datetime
    retry_at: datetime | None
    letter_id: UUID | None


def list_failing_channels() -> list[ChannelFailure]:
    """Return one failed notification for each channel that is failing.

    A channel is failing if one of its notifications is being retried, or has become a dead letter since the channel's
    last successful delivery.
    """
    channels = sorted(alerts_conf().alert_channels)
    stream_ids = [stream_uuid(ALERT_PREFIX + channel) for channel in channels]
    params = {"stream_ids": stream_ids, "channels": channels, "prefix": ALERT_PREFIX, "type": ALERT_MESSAGE_TYPE}
    return [ChannelFailure(**row._asdict()) for row in fetch_all(_FAILURES_SQL, params)] if channels else []
