"""Import or redeliver in a separate process, which kills itself with SIGKILL at a chosen step."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Generator
from dataclasses import replace
from functools import partial
from typing import Any

import django
from django.conf import settings
from django.db import connection
from django.utils.module_loading import import_string

from deadletters.connectors import Batch, Connector, Redelivery

IMPORT_STEPS = ("fetched", "written", "committed", "acknowledged")
REDELIVERY_STEPS = ("claimed", "sent")


def run_until_killed(config: dict[str, Any], step: str, *, database_url: str, skip: int = 0) -> None:
    """Run the connector "source" in a process that dies on reaching `step`, after passing it `skip` times."""
    options = {"config": config, "step": step, "skip": skip}
    environment = {**os.environ, "DATABASE_URL": database_url, "DJANGO_SETTINGS_MODULE": "tests.settings"}
    process = subprocess.run(
        [sys.executable, "-m", __name__, json.dumps(options)], env=environment, capture_output=True, timeout=300
    )
    assert process.returncode == -signal.SIGKILL, process.stderr.decode()
    with connection.cursor() as cursor:  # Skip the wait for the killed import's lease.
        cursor.execute("UPDATE deadletters_connector_states SET lease_expires_at = now()")


class KillingConnector(Connector):
    """Delegates to another connector, and kills the process between two steps."""

    def __init__(self, name: str, *, config: dict[str, Any], step: str, skip: int) -> None:
        super().__init__(name)
        self.inner = import_string(config["BACKEND"])(name, **config.get("OPTIONS", {}))
        self.label = self.inner.label
        self.supports_edits = self.inner.supports_edits
        self.step = step
        self.skip = skip

    def reach(self, step: str) -> None:
        if step == self.step:
            if not self.skip:
                os.kill(os.getpid(), signal.SIGKILL)
            self.skip -= 1

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:
        for batch in self.inner.fetch(cursor):
            if not batch.messages:
                continue
            self.reach("fetched")
            with connection.execute_wrapper(self.execute):
                yield replace(batch, acknowledge=partial(self.acknowledge, batch))

    def execute(self, execute: Any, sql: str, *args: Any) -> Any:
        result = execute(sql, *args)
        if "deadletters_import(" in sql:
            self.reach("written")
        return result

    def acknowledge(self, batch: Batch) -> None:
        self.reach("committed")
        if batch.acknowledge:
            batch.acknowledge()
        self.reach("acknowledged")

    def redeliver(self, message: Redelivery) -> None:
        self.reach("claimed")
        self.inner.redeliver(message)
        self.reach("sent")


def main() -> None:
    options = json.loads(sys.argv[1])
    backend = "tests.support.connector_process.KillingConnector"
    settings.DEADLETTERS["CONNECTORS"] = {"source": {"BACKEND": backend, "OPTIONS": options}}
    # SIGKILL would leave the directory behind, and this process keeps no journal.
    settings.JOURNAL_DIR.rmdir()
    django.setup()
    from deadletters.connectors.importing.importer import run_import
    from deadletters.connectors.registry import get_connector
    from tests.support.draining import drain

    if options["step"] in IMPORT_STEPS:
        run_import(get_connector("source"))
    else:
        drain("wh_outbox")


if __name__ == "__main__":
    main()
