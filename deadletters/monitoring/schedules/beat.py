"""Store the entries and the sends of a running Celery beat, in a thread, so that beat never waits for the database."""

import threading
import time
from collections.abc import Iterator
from contextlib import suppress

from celery.beat import Service
from django.db import OperationalError

from deadletters.client.hooks import beat as hooks
from deadletters.common.scheduled_runs import EventBuffer, RunEvent
from deadletters.lifecycle import schedules
from deadletters.monitoring.schedules import entries
from queues import schema
from queues.logs import get_logger
from queues.maintenance import job_runner
from queues.setup import readiness
from queues.workers.connections import connect_for_short_queries
from queues.workers.schedule import uses_rows

log = get_logger(__name__)

REPORT_SECONDS = 300
"""The interval between two reports of the entries. Beat's sends start each report, so a frozen beat makes none."""
RETRY_SECONDS = 10
MAX_ATTEMPTS = 360
"""After this many failures the thread ends, and beat's next send starts another."""


class BeatRecorder:
    """Collects the sends of one beat service. A thread runs only while there is something to store."""

    def __init__(self, service: Service) -> None:
        self.service = service
        self.events = EventBuffer()
        self.report_at = 0.0
        self.report_times: entries.ReportTimes | None = None
        self.has_thread = threading.Lock()

    def start(self) -> None:
        hooks.observe(self.service, self.add)
        self.wake()

    def add(self, event: RunEvent) -> None:
        if not entries.is_own_task(event.run.task):
            self.events.add(event)
        self.wake()

    def wake(self) -> None:
        has_work = self.events or time.monotonic() >= self.report_at
        if has_work and self.has_thread.acquire(blocking=False):
            try:
                job_runner.start_thread(self.store_when_ready)
            except RuntimeError:
                self.has_thread.release()
                raise

    def store_when_ready(self) -> None:
        never = threading.Event()
        try:
            for attempt in range(MAX_ATTEMPTS):
                if attempt or not self.report_at:
                    readiness.wait_until_ready(never)
                try:
                    self.store()
                    break
                except Exception as error:
                    log.warning("schedules_not_reported", error=str(error))
                    never.wait(RETRY_SECONDS)
            else:
                return
        finally:
            self.has_thread.release()
        self.wake()  # Beat may have sent a task meanwhile.

    def store(self) -> None:
        with connect_for_short_queries():
            if not schema.is_current():
                raise OperationalError("The database has been migrated.")
            try:
                if time.monotonic() >= self.report_at:
                    disabled = set(self.list_disabled())
                    self.report_times = entries.report(
                        self.service.app,
                        uses_rows=uses_rows(self.service.scheduler),
                        disabled=disabled,
                        earlier=self.report_times,
                    )
                    self.report_at = time.monotonic() + REPORT_SECONDS
            finally:
                self.events.flush(schedules.record)

    def list_disabled(self) -> Iterator[str]:
        """Yield the items of `beat_schedule` that have been disabled in RedBeat's copy, if beat uses RedBeat."""
        app, entry_class = self.service.app, self.service.scheduler.Entry
        if hasattr(entry_class, "from_key") and hasattr(entry_class, "generate_key"):
            for name in list(app.conf.beat_schedule):
                with suppress(KeyError):
                    if not entry_class.from_key(entry_class.generate_key(app, name), app=app).enabled:
                        yield name
