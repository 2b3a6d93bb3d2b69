from contextlib import contextmanager

import pytest

from queues.core.sources import INBOX, Queue
from tests.support.sources import create_driver


@pytest.fixture
def inbox(handlers, monkeypatch):
    """A `SourceDriver` for behaviour that does not depend on the source. The `work` fixture covers all three."""
    return create_driver(Queue(INBOX), monkeypatch)


@pytest.fixture
def trigger(sql):
    """Return a context manager that installs a trigger. By default, the trigger rejects the change."""

    @contextmanager
    def install(definition, body="RAISE 'rejected'"):
        sql(f"CREATE FUNCTION test_trigger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NULL; END $$")
        sql(f"CREATE TRIGGER test_trigger {definition} EXECUTE FUNCTION test_trigger()")
        try:
            yield
        finally:
            sql("DROP FUNCTION test_trigger CASCADE")

    return install


@pytest.fixture
def whole_claims(monkeypatch):
    """The first claim has one message, and the second has the rest, however slow the machine is."""
    monkeypatch.setattr("queues.drainer.lanes.PREFETCH_SECONDS", 600)
    monkeypatch.setattr("queues.drainer.worker_threads.TURN_SECONDS", 600)
    monkeypatch.setattr("queues.core.tuning.RELEASE_UNSTARTED_SECONDS", 600)
    monkeypatch.setattr("queues.core.tuning.FAILURE_BATCH_MS", 600_000)
    monkeypatch.setattr("queues.drainer.unsaved.MAX_SAVE_SECONDS", 600)
    monkeypatch.setattr("queues.drainer.unsaved.OVERDUE_SECONDS", 600)
