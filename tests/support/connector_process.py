"""Crash a connector at a chosen step of an import or a redelivery.

`run_until_killed` starts this module as a subprocess. There, `main` wraps the connector in `KillingConnector`, which
kills the process with SIGKILL when it reaches the step.
"""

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
"""A batch is fetched from the source, written to the database, committed, and then acknowledged to the source."""
REDELIVERY_STEPS = ("claimed", "sent")
"""A recovered message is claimed from the outbox, and then sent to the source."""


def run_until_killed(config: dict[str, Any], step: str, *, database_url: str, skip: int = 0) -> None:
    """Run an import or a redelivery in a subprocess, which kills itself at `step`.

    Args:
        config: The connector's entry in the CONNECTORS setting. The subprocess names the connector "source".
        step: One of `IMPORT_STEPS` or `REDELIVERY_STEPS`.
        database_url: The URL of the test's database.
        skip: How many times the subprocess passes the step before it kills itself there.
    """
    options = {"config": config, "step": step, "skip": skip}
    environment = {**os.environ, "DATABASE_URL": database_url, "DJANGO_SETTINGS_MODULE": "tests.settings"}
    process = subprocess.run(
        [sys.executable, "-m", __name__, json.dumps(options)], env=environment, capture_output=True, timeout=300
    )
    assert process.returncode == -signal.SIGKILL, process.stderr.decode()
    with connection.cursor() as cursor:  # Expire the killed import's lease, so that the next import need not wait.
        cursor.execute("UPDATE deadletters_connector_states SET lease_expires_at = now()")


class KillingConnector(Connector):
    """Wraps the connector that `config` describes, and kills the process when that connector reaches `step`."""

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

    def fetch(self, cursor: Any) -> Generator[Batch]:
        for batch in self.inner.fetch(cursor):
            if not batch.messages:
                continue
            self.reach("fetched")
            with connection.execute_wrapper(self.execute):
                yield replace(batch, acknowledge=partial(self.acknowledge, batch))

    def execute(self, execute: Any, sql: str, *args: Any) -> Any:
        """Run a query as a Django execute wrapper, and detect the query that writes the imported batch."""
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
    # The test settings create this temporary directory and remove it at exit, which SIGKILL would prevent. This process
    # does not use the directory, so remove it now.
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
