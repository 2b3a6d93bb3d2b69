"""Simulate a worker and Celery beat minute by minute, and record the alerts that they send."""

from collections import defaultdict
from dataclasses import dataclass

from deadletters.contrib.alerts.channels import Notification
from deadletters.contrib.alerts.findings import SUMMARY
from deadletters.contrib.alerts.services import check_rules
from deadletters.groups.refingerprint import update_groups
from deadletters.recovery import builds
from queues.core.sources import SOURCES
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.waiting import run_schedule


@dataclass
class Page:
    """An incident in a paging service such as PagerDuty, with the notification that opened it.

    `opened_at` and `resolved_at` are minutes since the start of the `Timeline`.
    """

    notification: Notification
    opened_at: int
    resolved_at: int | None = None


class Timeline:
    """Simulates a worker and Celery beat minute by minute, and records the alert notifications that they send.

    Attributes:
        minute: The simulated minutes since the start.
        sent: The `(minute, notification)` pairs of each alert channel, without the daily summaries.
        summaries: The same pairs for the daily summaries of all channels.
    """

    def __init__(self) -> None:
        self.minute = 0
        self.sent: dict[str, list[tuple[int, Notification]]] = defaultdict(list)
        self.summaries: list[tuple[int, Notification]] = []

    def work(self) -> None:
        """Drain the queues, group the new letters, and run automatic recovery and the alert rules once."""
        for source in SOURCES:
            drain(source)
        update_groups()
        builds.check()
        run_schedule()
        self.check()

    def check(self) -> None:
        """Check the alert rules, and record their notifications in `sent`."""
        update_groups()
        _, failed = check_rules(self.receive)
        assert not failed

    def receive(self, channel: str, notification: Notification) -> None:
        inbox = self.summaries if notification.title.startswith(SUMMARY) else self.sent[channel]
        inbox.append((self.minute, notification))

    def run(self, minutes: int, each_step=lambda: None, *, step: int = 1) -> None:
        """Simulate `minutes` minutes. Each step calls `each_step` and `work`, and then lets `step` minutes pass."""
        for _ in range(minutes // step):
            each_step()
            self.work()
            self.wait(step)

    def wait(self, minutes: int) -> None:
        advance(minutes=minutes)
        self.minute += minutes

    def get_titles(self, channel: str = "default") -> list[str]:
        return [notification.title for _minute, notification in self.sent[channel]]

    def get_pages(self) -> list[tuple[int, str]]:
        """Return the minute and the action, "trigger" or "resolve", of each event that the pager has received."""
        return [
            (minute, "resolve" if notification.is_success else "trigger") for minute, notification in self.sent["pager"]
        ]

    def list_opened_pages(self) -> list[Page]:
        """Return the incidents that the notifications have opened on the pager.

        As in PagerDuty, a notification opens no new incident while another with the same key is still open.
        """
        pages = []
        open_pages: dict[str, Page] = {}
        for minute, notification in self.sent["pager"]:
            is_open = notification.key in open_pages
            if notification.is_success and is_open:
                open_pages.pop(notification.key).resolved_at = minute
            elif not notification.is_success and not is_open:
                page = Page(notification, opened_at=minute)
                open_pages[notification.key] = page
                pages.append(page)
        return pages
