"""Simulate the messages of a shop, for tests of when alerts are sent.

`Traffic` sends and handles the messages, and records when each one failed or succeeded. A test compares these times
with the times of the notifications. All times are minutes on a `Timeline`, the simulated clock in `clock`.
"""

from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from deadletters.contrib.alerts.channels import Notification
from deadletters.lifecycle.policy_updates import process_updates
from deadletters.recovery import timeouts
from queues import Message, Terminal, handles, send
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.budgets import AMPLE_SECONDS
from tests.support.timeline import Timeline

ORDER = "shop.PlaceOrder"
CHARGE = "shop.ChargeCard"
MAIL = "shop.SendReceipt"
ORDER_TYPES = (ORDER, CHARGE, MAIL)
"""Each order sends one message of each of these types."""


class CardDeclined(Terminal):
    pass


class InvalidAddress(Terminal):
    pass


class GatewayError(Exception):
    def __init__(self, status_code: int) -> None:
        super().__init__(f"The gateway returned HTTP {status_code}")
        self.status_code = status_code


@dataclass
class Delivery:
    """The planned errors and the recorded history of one message. Times are minutes on the simulated clock.

    Attributes:
        error: An exception that every attempt raises, even after a deploy.
        transient_error: An exception that only the next attempt raises.
        first_failures: Maps each exception class to the minute at which the message first raised it.
        handled_at: The minute at which the message succeeded, or None.
    """

    message_type: str
    error: Exception | None = None
    transient_error: Exception | None = None
    first_failures: dict[type, int] = field(default_factory=dict)
    handled_at: int | None = None


class Traffic:
    """Sends a shop's messages, and handles them with a handler that fails when the test tells it to.

    Attributes:
        errors: Maps a message type to the exception that its handler currently raises. A message's own `Delivery.error`
            takes precedence.
        deliveries: The history of each message, by message id.
    """

    def __init__(self, settings: Any, timeline: Timeline) -> None:
        self.settings = settings
        self.timeline = timeline
        self.errors: dict[str, Exception] = {}
        self.deliveries: dict[UUID, Delivery] = {}
        self.register(*ORDER_TYPES)

    def register(self, *message_types: str, **handler_options: Any) -> None:
        for message_type in message_types:
            handles(message_type, **handler_options)(self.handle)

    def handle(self, message: Message) -> None:
        delivery = self.deliveries[message.id]
        error = delivery.error or self.errors.get(message.type) or delivery.transient_error
        delivery.transient_error = None
        if error:
            delivery.first_failures.setdefault(type(error), self.timeline.minute)
            raise error.with_traceback(None)
        delivery.handled_at = self.timeline.minute

    def send(self, message_type: str, error: Exception | None = None, **send_options: Any) -> Delivery:
        """Send a message and return its `Delivery`. If `error` is given, every attempt raises it."""
        message_id = send(message_type, {"number": len(self.deliveries)}, **send_options).message_id
        self.deliveries[message_id] = Delivery(message_type, error)
        return self.deliveries[message_id]

    def deploy(self, build: str) -> None:
        """Simulate a deploy: replace the registered workers with one worker that runs `build`."""
        ServiceInstance.objects.all().delete()
        self.settings.QUEUES = {**self.settings.QUEUES, "GENERATION": build}
        heartbeat.beat()

    def maintain(self) -> None:
        """Apply pending policy changes and time out overdue recoveries. `Timeline.work` omits these periodic jobs."""
        process_updates(seconds=AMPLE_SECONDS)
        timeouts.sweep()

    def list_failure_times(self, error_class: type) -> list[int]:
        """Return the minute at which each affected message first raised `error_class`, in order."""
        return sorted(delivery.first_failures[error_class] for delivery in self._list_affected(error_class))

    def get_finish_time(self, error_class: type) -> int:
        """Return the minute by which all messages that ever raised `error_class` had succeeded."""
        minutes = []
        for delivery in self._list_affected(error_class):
            assert delivery.handled_at is not None, delivery
            minutes.append(delivery.handled_at)
        return max(minutes)

    def _list_affected(self, error_class: type) -> list[Delivery]:
        return [delivery for delivery in self.deliveries.values() if error_class in delivery.first_failures]


def mentions(notification: Notification, *names: str) -> bool:
    """Return True if each of the names is in the title or the body."""
    return all(name in notification.title or name in notification.body for name in names)
