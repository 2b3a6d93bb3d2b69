"""Each scenario silences one machine, and reports the seconds until each kind of work has resumed."""

import time
from functools import partial

from django.db import connection

from tests.bench.harness import execute
from tests.bench.machines.deployment import WEB_SERVERS, WORKERS, promote_standby, start_product, wait_until
from tests.bench.machines.network import ADDRESSES, Network
from tests.bench.machines.workload import Conditions, Workload
from tests.support.launcher import is_healthy

TARGET_SECONDS = 60
PROMOTION_DELAY_SECONDS = 5
BROKER_DELAY_SECONDS = 10
CLIENTS = (*WEB_SERVERS, *WORKERS, "beat")

# A gate stops one machine's transactions after they have changed a table, for as long as this process holds a lock.
GATES = {"wh_inbox": "DELETE", "deadletters_recovery_runs": "UPDATE", "wh_dead_letters": "INSERT"}
CREATE_GATE_FUNCTION = """
CREATE OR REPLACE FUNCTION wait_at_gate() RETURNS trigger LANGUAGE plpgsql AS
'BEGIN PERFORM pg_advisory_xact_lock_shared(0, TG_RELID::integer); RETURN NULL; END'
"""
CREATE_GATE = """
CREATE TRIGGER gate AFTER {event} ON {table} FOR EACH ROW
WHEN (inet_client_addr() = '{address}') EXECUTE FUNCTION wait_at_gate()
"""
WAITING_AT_GATES = """
SELECT DISTINCT objid FROM pg_locks WHERE locktype = 'advisory' AND classid = 0 AND objsubid = 2 AND NOT granted
"""
STOPS = {
    "failover": {"wh_inbox": "worker1", "wh_dead_letters": "web1"},
    "web": {"wh_dead_letters": "web1"},
    "worker": {"wh_inbox": "worker1", "deadletters_recovery_runs": "worker1"},
    "broker": {},
}
"""For each scenario, the machines that are inside a transaction when the silence begins, by the table of their gate."""


def run(scenario: str, network: Network) -> list[str]:
    """Run a scenario, print its times and return the errors."""
    workload, stops = Workload(), STOPS[scenario]
    execute(CREATE_GATE_FUNCTION)
    for table, machine in stops.items():
        execute(CREATE_GATE.format(event=GATES[table], table=table, address=ADDRESSES[machine]))
    start_product(network)
    wait_until(network, {name: partial(is_healthy, url) for name, url in WEB_SERVERS.items()})
    workload.start()
    wait_until(network, workload.expect_progress())

    for table in stops:
        execute("SELECT pg_advisory_lock(0, %s::regclass::integer)", table)
    wait_until(network, {"transactions at the gates": lambda: len(execute(WAITING_AT_GATES)) == len(stops)})
    match scenario:
        case "failover":
            fail_over(network, workload)
        case "broker":
            lose_broker(network, workload)
        case _:
            lose_client(network, workload, f"{scenario}1")

    wait_until(network, workload.finish())
    return list(workload.check_ledger())


def fail_over(network: Network, workload: Workload) -> None:
    """The primary falls silent for good, and its standby is promoted a little later."""
    started = time.monotonic()
    network.disconnect("primary")
    connection.close()
    time.sleep(PROMOTION_DELAY_SECONDS)
    promote_standby(network)
    conditions = workload.expect_progress() | workload.expect_alert() | expect_hang_up(network, "primary")
    report("After the primary fell silent", started, wait_until(network, conditions))


def lose_client(network: Network, workload: Workload, machine: str) -> None:
    """A web server or worker vanishes while it holds locks. Later it returns, and must not repeat any work."""
    started = time.monotonic()
    network.disconnect(machine)
    execute("SELECT pg_advisory_unlock_all()")
    conditions = workload.expect_progress() | workload.expect_alert()
    has_returned = conditions.pop(machine)
    conditions["its sessions ended"] = lambda: not network.is_connected("primary", machine)
    report(f"After {machine} fell silent", started, wait_until(network, conditions))

    started = time.monotonic()
    network.reconnect()
    report("After it returned", started, wait_until(network, {machine: has_returned}))


def lose_broker(network: Network, workload: Workload) -> None:
    """The broker is silent until all its clients have noticed, and a little longer. Failures are still stored."""
    started = time.monotonic()
    network.disconnect("broker")
    progress = workload.expect_progress()
    conditions = {name: progress[name] for name in WEB_SERVERS} | expect_hang_up(network, "broker")
    report("After the broker fell silent", started, wait_until(network, conditions))
    time.sleep(BROKER_DELAY_SECONDS)

    started = time.monotonic()
    network.reconnect()
    report("After it returned", started, wait_until(network, workload.expect_progress() | workload.expect_alert()))


def expect_hang_up(network: Network, server: str) -> Conditions:
    """A single process that still waits for the server would go unnoticed while the others do its work."""
    return {"all clients hung up": lambda: not any(network.is_connected(client, server) for client in CLIENTS)}


def report(title: str, started: float, times: dict[str, float]) -> None:
    """Print the times, and whether they meet the target. A miss is not an error."""
    verdict = "met" if max(times.values()) - started <= TARGET_SECONDS else "MISSED"
    print(f"  {title} (target {TARGET_SECONDS} s: {verdict})")
    for name, resumed in times.items():
        print(f"    {name:<22}{resumed - started:>4.0f} s", flush=True)
