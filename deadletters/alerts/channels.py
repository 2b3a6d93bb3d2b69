"""Send notifications to the Apprise URLs in ALERT_CHANNELS."""

import json
import logging
from dataclasses import asdict, dataclass
from inspect import signature
from typing import Any, ClassVar

from deadletters.conf import conf
from deadletters.models.alerts import ALERT_MESSAGE_TYPE
from queues import publish
from queues.transports.base import OutgoingMessage

DESTINATION_PREFIX = "alert:"
TIMEOUT_SECONDS = 30


class AlertNotSent(Exception):
    """A channel is not configured, or did not accept a notification. The message never contains the channel's URL."""


@dataclass(frozen=True, kw_only=True)
class Notification:
    """Plain text that has already been masked."""

    title: str
    body: str


def is_valid_url(url: str) -> bool:
    """Return True if Apprise has a service for the URL and accepts its parts. Nothing is sent."""
    from apprise import Apprise  # An optional dependency, and slow to import.

    logger = logging.getLogger("apprise")
    was_disabled, logger.disabled = logger.disabled, True  # Apprise logs parts of a URL that it rejects.
    try:
        return bool(Apprise().add(url))
    finally:
        logger.disabled = was_disabled


def enqueue(channel: str, notification: Notification) -> None:
    """Store a notification in the outbox, in the current transaction. It is retried like any other message."""
    publish(ALERT_MESSAGE_TYPE, asdict(notification), destination=DESTINATION_PREFIX + channel)


def send(channel: str, notification: Notification) -> None:
    """Send a notification now, waiting at most TIMEOUT_SECONDS. Older versions of Apprise limit each socket call.

    Raises:
        AlertNotSent: The channel is unknown or invalid, or its service did not confirm the notification.
    """
    from apprise import Apprise, NotifyFormat, NotifyType  # An optional dependency, and slow to import.

    url = conf().alert_channels.get(channel)
    if url is None:
        raise AlertNotSent(f"The channel {channel!r} is not in ALERT_CHANNELS.")
    client = Apprise()
    if not client.add(url):
        raise AlertNotSent(f"The URL of the channel {channel!r} is not a valid Apprise URL.")
    options: dict[str, Any] = {"timeout": TIMEOUT_SECONDS} if "timeout" in signature(client.notify).parameters else {}
    result = client.notify(
        title=notification.title,
        body=notification.body,
        body_format=NotifyFormat.TEXT,
        notify_type=NotifyType.FAILURE,
        **options,
    )
    if not result:
        raise AlertNotSent(f"The channel {channel!r} did not accept the notification. The log has the details.")


class AlertTransport:
    """The outbox transport for the destinations `alert:CHANNEL`."""

    atomic: ClassVar[bool] = False

    def publish(self, message: OutgoingMessage) -> None:
        channel = (message.destination or "").removeprefix(DESTINATION_PREFIX)
        send(channel, Notification(**json.loads(message.event_data)))
