"""The thread that moves a worker's spool into the database, so that tasks never wait for the database."""

import threading
import time
from contextlib import suppress

import structlog
from django.db import DEFAULT_DB_ALIAS, Error, connections

from deadletters.connectors.base import ConnectorError
from deadletters.connectors.celery.connector import CeleryConnector
from deadletters.connectors.importer import run_import

log = structlog.get_logger(__name__)

POLL_SECONDS = 0.5
IDLE_IMPORT_SECONDS = 30
"""How often an empty spool is imported, which shows on the Sources page that capture is working."""
RETRY_SECONDS = 5


class SpoolImporter(threading.Thread):
    """Imports a connector's spool from when the worker is ready until it has shut down."""

    def __init__(self, connector: CeleryConnector) -> None:
        super().__init__(name="deadletters-spool", daemon=True)
        self.connector = connector
        self.stopping = threading.Event()

    def stop(self) -> None:
        """Keep trying until the records so far are imported, for at most the connector's `shutdown_seconds`."""
        spool, seconds = self.connector.spool, self.connector.shutdown_seconds
        self.stopping.set()
        if self.is_alive():
            self.join(min(1, seconds))
        if self.is_alive() and spool.count():
            # A container's supervisor may not wait for the second message.
            log.warning("spool_delays_shutdown", records=spool.count(), directory=str(spool.directory), seconds=seconds)
            self.join(max(seconds - 1, 0))
        if self.is_alive() and (count := spool.count()):
            log.error("spool_not_imported", records=count, lost=spool.count_unwritten(), directory=str(spool.directory))

    def run(self) -> None:
        # This process forks the pool's processes, which must not inherit a connection pool.
        connection = connections[DEFAULT_DB_ALIAS]
        options = {name: value for name, value in connection.settings_dict["OPTIONS"].items() if name != "pool"}
        connection.settings_dict = {**connection.settings_dict, "OPTIONS": {"connect_timeout": 10, **options}}

        for warning in self.connector.find_warnings():  # The database, and so the Sources page, may be unreachable.
            log.warning("capture_warning", warning=warning)
        next_idle_import = 0.0
        while True:
            is_last_pass, has_failed = self.stopping.is_set(), False
            if self.connector.spool.has_records() or time.monotonic() >= next_idle_import:
                try:
                    run_import(self.connector)
                    next_idle_import = time.monotonic() + IDLE_IMPORT_SECONDS
                except ConnectorError:  # `run_import` has logged it.
                    has_failed = True
                self.connector.spool.set_outage(has_failed)
                with suppress(Error):
                    connection.close()
            if not is_last_pass:
                self.stopping.wait(RETRY_SECONDS if has_failed else POLL_SECONDS)
            elif has_failed and self.connector.spool.has_records():
                time.sleep(POLL_SECONDS)
            else:
                return
