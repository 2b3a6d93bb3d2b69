"""A clock that moves only when a test says so, for tests that keep the default attempts, delays and policies."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import timedelta

from django.apps import apps
from django.db import connection
from django.db.models import DateTimeField

from deadletters.alerts.channels import Notification
from deadletters.alerts.services import check_rules
from deadletters.recovery import builds
from deadletters.triage.groups.refingerprint import update_groups
from queues.core.sources import SOURCES
from queues.db import execute
from queues.workers import circuits
from tests.support.draining import drain
from tests.support.waiting import run_schedule

# The audit log cannot be changed, and the others are keyed by their hour or minute.
_FIXED_TABLES = ("deadletters_operator_actions",)
_FIXED_COLUMNS = ("hour", "minute")


def advance(**duration: float) -> None:
    """Move every stored time into the past, except those that stand for "never"."""
    age = timedelta(**duration)
    execute("SELECT queues_create_log_partitions(1, now() - interval '1 month')")
    shift = f"interval '{age.total_seconds()} seconds'"
    models = [model for label in ("queues", "deadletters") for model in apps.get_app_config(label).get_models()]
    statements = []
    for model in models:
        opts = model._meta
        columns = [
            field.column
            for field in opts.concrete_fields
            if isinstance(field, DateTimeField) and field.column not in _FIXED_COLUMNS
        ]
        if columns and opts.managed and not opts.proxy and opts.db_table not in _FIXED_TABLES:
            assignments = (
                f"{name} = CASE WHEN {name} < '8000-01-01' THEN {name} - {shift} ELSE {name} END" for name in columns
            )
            statements.append(f"UPDATE {opts.db_table} SET {', '.join(assignments)}")
    with connection.cursor() as cursor:
        cursor.execute(";".join(statements))
    circuits.reset()  # A process also suspends a destination for a few seconds.


@dataclass
class Page:
    """An incident on a pager, with the notification that opened it. The times are minutes of a `Timeline`."""

    notification: Notification
    opened_at: int
    resolved_at: int | None = None


class Timeline:
    """Does the work of a worker and beat minute by minute, and keeps each channel's notifications with their minute."""

    def __init__(self) -> None:
        self.minute = 0
        self.sent: dict[str, list[tuple[int, Notification]]] = defaultdict(list)

    def work(self) -> None:
        for source in SOURCES:
            drain(source)
        update_groups()
        builds.check()
        run_schedule()
        self.check()

    def check(self) -> None:
        update_groups()
        _, failed = check_rules(lambda channel, notification: self.sent[channel].append((self.minute, notification)))
        assert not failed

    def run(self, minutes: int, each_step=lambda: None, *, step: int = 1) -> None:
        """Call `each_step`, work, and let `step` minutes pass, until `minutes` have."""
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
        """Return the pages that woke an operator. Like PagerDuty, ignore a trigger whose key is already open."""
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
