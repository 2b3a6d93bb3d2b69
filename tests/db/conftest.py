"""Fixtures shared by the database tests."""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from uuid import UUID

import pytest
from django.contrib.auth.models import User
from django.db import connection

from queues import projects, send
from queues.core import tuning
from queues.core.registry import Registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.perspectives import subscribe
from tests.support.factories import create_user
from tests.support.rows import expire_message_leases, make_messages_due
from tests.support.sources import DESTINATION, QUEUES, SourceDriver, create_driver


@pytest.fixture
def sql() -> Callable[..., list[dict[str, Any]]]:
    """Run a statement and return its rows as dictionaries."""

    def run(statement: str, *arguments: Any) -> list[dict[str, Any]]:
        with connection.cursor() as cursor:
            cursor.execute(statement, arguments)
            if cursor.description is None:
                return []
            names = [column.name for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]

    return run


@pytest.fixture
def inbox_row(sql: Callable[..., Any]) -> Callable[[UUID], dict[str, Any] | None]:
    """Return a message's row, or None."""

    def row(message_id: UUID) -> dict[str, Any] | None:
        return next(iter(sql("SELECT * FROM wh_inbox WHERE message_id = %s", message_id)), None)

    return row


@pytest.fixture
def make_all_due() -> Callable[[], None]:
    """Return a function that makes every inbox message due, skipping retry delays."""
    return partial(make_messages_due, INBOX)


@pytest.fixture
def expire_leases() -> Callable[[], None]:
    """Return a function that expires every inbox and stream lease."""
    return partial(expire_message_leases, INBOX)


@pytest.fixture
def configure(settings: Any, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return a function that overrides keys of the QUEUES setting, and constants of `queues.core.tuning`."""

    def change(**overrides: Any) -> None:
        for name in overrides.keys() & vars(tuning):
            monkeypatch.setattr(tuning, name, overrides.pop(name))
        settings.QUEUES = {**settings.QUEUES, **overrides}

    return change


@pytest.fixture(
    params=[QUEUES[0], *(pytest.param(queue, marks=pytest.mark.slow) for queue in QUEUES[1:])],
    ids=lambda queue: queue.source,
)
def work(
    request: pytest.FixtureRequest, handlers: Registry, configure: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> SourceDriver:
    """Run the test once per source, with a `SourceDriver` for it. `make test` runs only the inbox."""
    configure(ROUTES={DESTINATION: "inbox"}, HOLD_OUTBOX_TYPES=[])  # As the driver's handlers let streams continue.
    return create_driver(request.param, monkeypatch)


@pytest.fixture
def effects(sql: Callable[..., Any]) -> Iterator[Callable[[], list[str]]]:
    """Create a `test_effects` table for handlers to write to. Return a function that lists its payloads in order."""
    sql("CREATE TABLE test_effects (n bigint GENERATED ALWAYS AS IDENTITY, payload text NOT NULL)")
    yield lambda: [row["payload"] for row in sql("SELECT payload FROM test_effects ORDER BY n")]
    sql("DROP TABLE test_effects")


@pytest.fixture
def operator(db: None) -> User:
    """An operator, who can recover and triage."""
    return create_user("ann", "Operators")


@pytest.fixture
def other_operator(db: None) -> User:
    """An operator other than `operator`."""
    return create_user("olga", "Operators")


@pytest.fixture
def shop(handlers: Registry) -> Any:
    """A `test.N` handler that fails until the test fixes it."""
    from tests.support.runs import OrderHandler

    return OrderHandler()


@pytest.fixture
def project(handlers: Registry) -> Callable[..., dict[str, Any]]:
    """Return a function that registers and subscribes a projection, and returns its state.

    `state["applied"]` lists the applied messages. `state["raises"]` maps a version to the exception to raise.
    """

    def register(name: str = "totals", *event_types: str, **options: Any) -> dict[str, Any]:
        state: dict[str, Any] = {"applied": [], "raises": {}}
        options = {"independent_streams": True, "sends_on_replay": True, **options}

        @projects(name, *(event_types or ("test.Happened",)), **options)
        def apply(message: Any) -> None:
            send("test.Effect", {"perspective": name, "version": message.meta.version})
            if message.meta.version in state["raises"]:
                raise state["raises"][message.meta.version]
            state["applied"].append(message)

        subscribe()
        return state

    return register


@pytest.fixture
def make_events_due() -> Callable[[], None]:
    """Return a function that makes every perspective event due, skipping retry delays."""
    return partial(make_messages_due, PERSPECTIVES)
