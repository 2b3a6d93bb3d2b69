"""A simulated shop, for testing how deploys and rollbacks retry dead letters.

The shop keeps the default attempts, delays and policies. `tests.support.clock.Timeline` simulates the passing of time.
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import count
from typing import Any
from uuid import UUID

from deadletters.lifecycle.policy_updates import process_updates
from deadletters.models import DeadLetter
from deadletters.recovery import timeouts
from queues import Message, handles, send
from queues.core.sources import INBOX
from queues.db import execute
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.timeline import Timeline

ORDER = "test.PlaceOrder"
MAX_ROUNDS = 500
BUG = KeyError("total")


class Shop:
    """A service with one inbox handler that processes numbered orders. A test deploys builds, and makes orders fail.

    Attributes:
        error: The exception that the running build raises for every order, or None.
        errors: Exceptions for single orders, by number. They take precedence over `error`.
        calls: For each order number, the build that was running at each call of the handler.
        completed: The numbers of the orders that have succeeded, earliest first.
    """

    def __init__(self, settings: Any, timeline: Timeline, **handler_options: Any) -> None:
        self.settings = settings
        self.timeline = timeline
        self.error: Exception | None = None
        self.errors: dict[int, Exception] = {}
        self.calls: dict[int, list[str]] = defaultdict(list)
        self.completed: list[int] = []
        self.message_ids: dict[int, UUID] = {}
        self.numbers = count()
        handles(ORDER, **handler_options)(self.handle)
        self.deploy("1.0", minutes=1)

    def handle(self, message: Message) -> None:
        self.calls[message.payload].append(self.build)
        if error := self.errors.get(message.payload, self.error):
            raise error.with_traceback(None)
        self.completed.append(message.payload)

    def deploy(self, build: str, error: Exception | None = None, *, minutes: int = 2) -> None:
        """Replace the running build with `build`, and simulate `minutes` of work.

        If `error` is given, the new build raises it for every order.
        """
        ServiceInstance.objects.all().delete()
        self.settings.QUEUES = {**self.settings.QUEUES, "GENERATION": build}
        self.build = build
        self.error = error
        heartbeat.beat()
        self.work(minutes)

    def work(self, minutes: int = 2, *, step: int = 1) -> None:
        """Simulate a worker and Celery beat for `minutes` minutes, in steps of `step` minutes."""
        self.timeline.run(minutes, self.maintain, step=step)

    def maintain(self) -> None:
        """Send a heartbeat, apply changed policies, and time out the recoveries that have had no result."""
        heartbeat.beat()
        process_updates(seconds=AMPLE_SECONDS)
        timeouts.sweep()

    def order(self, quantity: int = 1, **send_options: Any) -> list[int]:
        """Place orders, and return their numbers once each has succeeded or become a dead letter."""
        numbers = [next(self.numbers) for _ in range(quantity)]
        for number in numbers:
            self.message_ids[number] = send(ORDER, number, **send_options).message_id
        self.use_attempts()
        return numbers

    def use_attempts(self) -> None:
        """Deliver the queued messages without their delays, until each has succeeded or become a dead letter."""
        for _ in range(MAX_ROUNDS):
            execute("UPDATE wh_inbox SET scheduled_for = now()")
            execute("UPDATE wh_streams SET due_at = now() WHERE due_at IS NOT NULL")
            if not drain(INBOX).messages:
                return
        raise AssertionError("The messages do not leave the inbox.")

    def fail(self, numbers: Iterable[int], error: Exception = BUG) -> None:
        """Make the orders with the given numbers raise `error`, whichever build is running."""
        self.errors.update(dict.fromkeys(numbers, error))

    def get_letter(self, number: int) -> DeadLetter:
        return DeadLetter.objects.get(source_id=self.message_ids[number])

    def list_called(self, build: str) -> list[int]:
        """Return the orders for which `build` has called the handler."""
        return [number for number, builds in self.calls.items() if build in builds]
