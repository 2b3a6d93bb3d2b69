"""An in-memory connector and helpers, for testing the import and recovery code that all connectors share."""

from collections.abc import Generator
from dataclasses import replace
from datetime import timedelta
from typing import Any
from uuid import uuid4

from django.db.models.functions import Now

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.common.failures.failure import Failure
from deadletters.connectors import Batch, Connector, ImportedMessage, Redelivery
from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.importing.storage import store_messages
from deadletters.connectors.registry import get_connector
from deadletters.letters import services
from deadletters.models import DeadLetter, SourceWorker
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.runs import SINGLE_BATCH, start_run
from tests.support.unrelated import own

WEBHOOK_CONFIG = {
    "BACKEND": "deadletters.connectors.webhook.WebhookConnector",
    "OPTIONS": {"url": "http://127.0.0.1:1/", "secret": "A" * 32},
}
"""An entry of the CONNECTORS setting, for tests that need a connector which does not poll its source."""


class MemoryConnector(Connector):
    """A connector that uses two lists in place of a broker.

    Attributes:
        failed: The messages that wait to be imported.
        redelivered: The messages that recoveries have sent.
        error: If set, `fetch` and `redeliver` raise this exception.
    """

    label = "Memory"

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.failed: list[ImportedMessage] = []
        self.redelivered: list[Redelivery] = []
        self.error: Exception | None = None

    def fetch(self, cursor: Any) -> Generator[Batch]:
        if self.error:
            raise self.error
        while self.failed:
            yield Batch(messages=self.failed[:1], acknowledge=lambda: self.failed.pop(0))

    def redeliver(self, message: Redelivery) -> None:
        if self.error:
            raise self.error
        self.redelivered.append(message)

    def add(self, **fields: Any) -> DeadLetter:
        """Import one message and return its letter."""
        (stored,) = store_messages(self, [build_message(**fields)])
        return DeadLetter.objects.get(pk=stored.dead_letter_id)

    def fail_again(self, redelivery: Redelivery, **fields: Any) -> None:
        """Simulate that a redelivered message has failed again at its consumer, and import that new failure."""
        self.failed.append(replace(build_message(body=redelivery.body, token=redelivery.token), **fields))
        run_import(self)


def configure_memory_connector(
    settings: Any, config: dict[str, Any] | None = None, **extra_settings: Any
) -> MemoryConnector:
    """Configure a `MemoryConnector` named "memory" as the only connector, and return it.

    `config` adds keys to the connector's entry, and `extra_settings` adds keys to the DEADLETTERS setting.
    """
    connectors = {"memory": {"BACKEND": "tests.support.connectors.MemoryConnector", **(config or {})}}
    settings.DEADLETTERS = {**getattr(settings, "DEADLETTERS", {}), "CONNECTORS": connectors, **extra_settings}
    return get_connector("memory")


def build_message(**fields: Any) -> ImportedMessage:
    defaults = {
        "body": b'{"order_id": 42}',
        "type": "test.N",
        "destination": "orders",
        "failure": Failure(message="ValueError: no such order"),
    }
    return ImportedMessage(**(defaults | fields))


def create_worker(source: str, age: timedelta = timedelta(0), **fields: Any) -> SourceWorker:
    """Create a `SourceWorker` row for a worker whose last heartbeat was `age` ago."""
    return SourceWorker.objects.create(source=source, worker_id=uuid4(), last_seen_at=Now() - age, **fields)


def recover_and_drain(letter: DeadLetter, user: Any) -> DeadLetter:
    """Recover a letter, drain the outbox and return the refreshed letter."""
    assert services.recover(dead_letter_id=letter.pk, user=user, acknowledge_warnings=True).is_sent
    drain("wh_outbox")
    letter.refresh_from_db()
    return letter


def import_from_source() -> list[DeadLetter]:
    """Import from the connector named "source", and return all of the test's letters, oldest first."""
    run_import(get_connector("source"))
    return list(own(DeadLetter).order_by("pk"))


def recover_all(user: Any) -> None:
    """Send every open letter to the outbox, in one recovery run."""
    start_run(user, Matching(filters=LetterFilter(status="open")), replace(SINGLE_BATCH, in_flight=100_000))
    dispatch_runs(AMPLE_SECONDS)
