"""Keep a capturing worker from being taken for lost while it may import nothing, as during an upgrade.

A worker *stands by* while `migrate` runs, and while the schema is not that of its own release. Its records wait as in
an outage. But unlike in an outage, another worker may be looking for lost tasks (see `running.py`). So the worker still
reports that it is alive, and which of its tasks have ended.

The statements in this module run on the schema of the next release. That release must keep their columns, give each new
column of `deadletters_source_workers` a database default, and keep the result of `get_key`.
"""

from deadletters.client.sending.dashboard import DashboardMigrating, Status
from deadletters.client.sending.parking import Ledger
from deadletters.client.storage.spool import Spool
from deadletters.common.disks import is_temporary
from deadletters.connectors.celery.heartbeats import clean_status
from deadletters.connectors.importing.crashes import get_key
from queues import schema
from queues.db import execute, fetch_all, uuid_array

OUTDATED = (
    "A later version of Deadletters has migrated the database. Replace this worker with one of that version. Until "
    "then it runs its tasks, but their failures wait."
)
NOT_MIGRATED = "Failures wait until `migrate` has brought the database to this worker's version of Deadletters."

_DEFAULTS: Status = {
    **dict.fromkeys(["name", "build", "spool_id"], ""),
    **dict.fromkeys(["destinations", "brokers", "checks", "warnings"], ()),
    **dict.fromkeys(["spooled", "refused", "dropped"], 0),
    "is_stopped": False,
}
# The empty digest makes the next full heartbeat store the worker's whole description again.
_HEARTBEAT_SQL = """
INSERT INTO deadletters_source_workers (
    source, worker_id, name, build, destinations, brokers, spool_id, checks,
    spooled, refused, dropped, warnings, is_stopped)
VALUES (%(source)s, %(worker_id)s, %(name)s, %(build)s, %(destinations)s, %(brokers)s, %(spool_id)s, %(checks)s,
        %(spooled)s, %(refused)s, %(dropped)s, %(warnings)s, %(is_stopped)s)
    ON CONFLICT (source, worker_id) DO UPDATE
   SET destinations = excluded.destinations, spool_id = excluded.spool_id, checks = excluded.checks,
       spooled = excluded.spooled, refused = excluded.refused, dropped = excluded.dropped, warnings = excluded.warnings,
       is_stopped = excluded.is_stopped, last_seen_at = statement_timestamp(), description_digest = ''
"""
# Locks the rows in key order, like an import. The import of the "ended" records stores the tasks' states later.
_END_SQL = """
UPDATE deadletters_task_deliveries SET record = NULL WHERE key IN (
    SELECT key FROM deadletters_task_deliveries
     WHERE key = ANY (%s::uuid[]) AND record IS NOT NULL ORDER BY key FOR UPDATE)
"""


def check_may_write() -> None:
    """Raise `DashboardMigrating` if this worker must stand by. Otherwise `migrate` waits for this transaction."""
    (row,) = fetch_all(
        f"SELECT {schema.build_work_condition()} AS may_work, {schema.build_newer_condition()} AS is_newer"
    )
    if row.is_newer:
        raise DashboardMigrating(OUTDATED)
    if not row.may_work:
        raise DashboardMigrating(NOT_MIGRATED)


class Standby:
    """The only writes of a worker that stands by.

    Attributes:
        seen_ids: The records in the spool that `end_tasks` need not read again.
    """

    def __init__(self, source: str, spool: Spool) -> None:
        self.source = source
        self.spool = spool
        self.seen_ids: set[str] = set()

    def save_heartbeat(self, status: Status, warning: str) -> None:
        """Store the state of a heartbeat, without its task counts and queue samples.

        The stored `checks` lack `scheduled_runs.CAPABILITY`, so that runs which go unrecorded do not count as missed.
        """
        fields: Status = {name: status.get(name, default) for name, default in _DEFAULTS.items()}
        fields["warnings"] = [warning, *(text for text in fields["warnings"] if text not in (OUTDATED, NOT_MIGRATED))]
        execute(_HEARTBEAT_SQL, clean_status(fields) | {"source": self.source, "worker_id": status["worker_id"]})

    def end_tasks(self, *, is_stopped: bool) -> None:
        """Delete the running records of the tasks that have ended since those were stored.

        An "ended" record is not parked, so it can be lost with its container. The running record would then become a
        letter, whose recovery would run the task a second time.

        The running record of a failed task stands in for a failure that may still be lost. It is deleted only when the
        worker has stopped, and only if the failure outlives the worker.
        """
        seen_ids, running_ids = set(), []
        parked_ids = self.read_parked_ids() if is_stopped else set()
        is_spool_kept = is_stopped and not is_temporary(self.spool.directory) and not self.spool.count_unwritten()
        for record in self.spool.read_unsent(skip=self.seen_ids):
            if record.get("kind") == "ended":
                failure_id = record.get("after")
                if failure_id and self.spool.contains(failure_id) and not (is_spool_kept or failure_id in parked_ids):
                    continue
                running_ids.append(record.get("running_id"))
            seen_ids.add(record["record_id"])
        if running_ids:
            execute(_END_SQL, [uuid_array(get_key(self.source, running_id) for running_id in running_ids)])
        self.seen_ids |= seen_ids

    def read_parked_ids(self) -> set[str]:
        ledger = Ledger(self.spool)
        with ledger.lock():
            return ledger.record_ids
