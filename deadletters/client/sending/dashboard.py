"""The interface through which a worker reaches the dashboard, over HTTP or through a direct database connection."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from kombu.entity import Queue

from deadletters.client.storage.spool import Record

if TYPE_CHECKING:
    from deadletters.client.storage.deliveries import Deliveries

HEARTBEAT_SECONDS = 20
MAX_HEARTBEAT_SECONDS = 120

Status = dict[str, Any]
"""The content of a heartbeat, as `docs/reference/protocol.md` describes it."""


class DashboardError(Exception):
    """The dashboard cannot be used at the moment. The message says what to check.

    Attributes:
        retry_after: The seconds that the response has asked the worker to wait, or 0.
        is_permanent: Waiting is unlikely to help, so a worker that is shutting down does not wait.
    """

    def __init__(self, message: str, *, retry_after: float = 0, is_permanent: bool = False) -> None:
        super().__init__(message)
        self.retry_after, self.is_permanent = retry_after, is_permanent


class DashboardBusy(DashboardError):
    """The dashboard works, but has asked this source to slow down."""


class DashboardMigrating(DashboardError):
    """The dashboard's database takes no records from this worker, because of an upgrade.

    A heartbeat that raises this has still shown that the worker is alive, but its counts and samples were not stored.
    The error is not logged, because the worker's check of the database logs what an operator must do.
    """


class Dashboard(Protocol):
    """The destination of a worker's records: the dashboard's HTTP API or its database.

    Every method raises `DashboardError` if the dashboard cannot be used. `status` is the worker's latest heartbeat.
    """

    gather_seconds: float
    """How long the reporter may wait for more recovered tasks to end, so that it can send their outcomes together."""
    heartbeat_seconds: float
    """The interval between heartbeats that the dashboard has asked for."""
    next_upload: float
    """The monotonic time before which no new failures should be sent, so that they arrive in larger batches."""

    def send_heartbeat(self, status: Status) -> object:
        """Send a heartbeat. Return the response's `measure_queues`, or None unless this worker should measure them."""

    def send_records(self, status: Status, seconds: float) -> bool:
        """Send the spool's waiting records in batches, starting no further batch after `seconds`.

        Return True if all were sent, and False if the time ran out.
        """

    def send_urgent(self, status: Status, deliveries: Deliveries, seconds: float) -> bool:
        """Send the urgent records, and copies of the long-running tasks in `deliveries`.

        An implementation can leave the urgent records to `send_records`. No further batch starts after `seconds`.
        Return True if all were sent, and False if the time ran out.
        """

    def send_parked(self, records: list[Record], on_stored: Callable[[Record], None]) -> None:
        """Send records that were parked in the broker, and call `on_stored` for each that the dashboard has stored."""

    def correct_time(self, record: Record) -> Record:
        """Return a record with its times converted to the dashboard's clock. This makes no request."""

    def recover(self, status: Status, queues: Sequence[Queue]) -> float:
        """Claim and publish the recoveries for the worker's `queues`. Return the seconds until the next call is due."""

    def get_check(self, task_id: str) -> dict[str, Any]:
        """Return the facts that the `check` command needs about the source and its test task `task_id`.

        The keys are "source" (its name), "workers" (a dict for each live worker) and "letter_url" (the URL of the test
        task's letter, or None if there is no letter yet).
        """
