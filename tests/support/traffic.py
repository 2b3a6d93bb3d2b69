"""Messages of several types on a stepped clock, with a ledger to compare the times of notifications with."""

from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from deadletters.alerts.channels import Notification
from deadletters.lifecycle.policies.apply import process_updates
from deadletters.recovery import timeouts
from queues import Message, Terminal, handles, send
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import Timeline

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
    """The history of one message. The times are minutes of the timeline.

    Attributes:
        error: Every attempt raises this exception, on every build.
        transient_error: Only the next attempt raises this exception.
        first_failures: By exception class, when the message first raised it.
    """

    message_type: str
    error: Exception | None = None
    transient_error: Exception | None = None
    first_failures: dict[type, int] = field(default_factory=dict)
    handled_at: int | None = None


class Traffic:
    """Sends and handles messages.

    Attributes:
        errors: By message type, the exception that its handler raises for messages without an error of their own.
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
        message_id = send(message_type, {"number": len(self.deliveries)}, **send_options).message_id
        self.deliveries[message_id] = Delivery(message_type, error)
        return self.deliveries[message_id]

    def deploy(self, build: str) -> None:
        """Replace the workers with those of `build`."""
        ServiceInstance.objects.all().delete()
        self.settings.QUEUES = {**self.settings.QUEUES, "GENERATION": build}
        heartbeat.beat()

    def maintain(self) -> None:
        """Run the periodic jobs of recovery that `Timeline.work` omits."""
        process_updates(seconds=AMPLE_SECONDS)
        timeouts.sweep()

    def list_failure_times(self, error_class: type) -> list[int]:
        """Return the minute at which each affected message first raised `error_class`, in order."""
        return sorted(delivery.first_failures[error_class] for delivery in self._list_affected(error_class))

    def get_finish_time(self, error_class: type) -> int:
        """Return the minute at which the last message that has raised `error_class` succeeded."""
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
