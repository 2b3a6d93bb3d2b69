"""Start the stand-alone product on several machines, with its default settings, and run one scenario on it."""

import logging
import os
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import django

from deadletters.standalone.embedded.account import NOBODY
from tests.bench.harness import report_errors
from tests.bench.machines.network import ADDRESSES, Network

TIMEOUT_SECONDS = int(os.environ["MACHINES_TIMEOUT"])
WEB_SERVERS = {name: f"http://{ADDRESSES[name]}:8300/" for name in ("web1", "web2")}
WORKERS = ("worker1", "worker2")
WEBHOOK = (ADDRESSES["test"], 8000)
ENVIRONMENT = {
    "DJANGO_SETTINGS_MODULE": "deadletters.standalone.settings",
    "DATABASE_URL": "postgresql://app@{primary}:5432,{standby}:5432/app",
    "CELERY_BROKER_URL": "redis://{broker}",
    "DEADLETTERS_SECRET_KEY": secrets.token_hex(32),
    "DEADLETTERS_DATA_DIR": "test",
    "DEADLETTERS_ALLOWED_HOSTS": "{web1},{web2}",
    "DEADLETTERS_BASE_URL": WEB_SERVERS["web1"].rstrip("/"),
    "DEADLETTERS_ALERT_CHANNELS": "webhook=json://{}:{}".format(*WEBHOOK),
    "DEADLETTERS_APPS": "tests.bench.machines",
    "DEADLETTERS_ROUTES": '{{"ledger": "inbox"}}',
}
DEADLETTERS = (sys.executable, "-m", "deadletters.standalone")
# PostgreSQL refuses to run as root.
AS_SERVER = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups") if os.geteuid() == 0 else ()


def wait_until(network: Network, conditions: dict[str, Callable[[], object]]) -> dict[str, float]:
    """Poll until each condition has been true, and return the `time.monotonic()` at which it first was."""
    times, deadline = {}, time.monotonic() + TIMEOUT_SECONDS
    while True:
        times |= {name: time.monotonic() for name in conditions if name not in times and conditions[name]()}
        if len(times) == len(conditions):
            return times
        if exited := [machine for machine, process in network.processes if process.poll() is not None]:
            sys.exit(f"A server has exited on: {', '.join(exited)}")
        if time.monotonic() > deadline:
            sys.exit(f"Timed out waiting for: {', '.join(name for name in conditions if name not in times)}")
        time.sleep(0.5)


def start_databases(network: Network) -> None:
    """Start the primary, and a standby that must confirm each of its commits."""

    def start(machine: str, *options: str) -> None:
        settings = ["listen_addresses=*", "unix_socket_directories=", "dynamic_shared_memory_type=sysv", "fsync=off"]
        arguments = [f"--{setting}" for setting in (*settings, *options)]
        network.start(machine, *AS_SERVER, "postgres", "-D", machine, *arguments)
        is_ready = ["pg_isready", "--quiet", "--username=postgres", "--host", ADDRESSES[machine]]
        wait_until(network, {machine: lambda: subprocess.call(is_ready) == 0})

    if AS_SERVER:
        shutil.chown(".", NOBODY)
    as_superuser = ("--host", ADDRESSES["primary"], "--username=postgres")
    options = ["--username=postgres", "--auth=trust", "--locale=C.UTF-8", "--no-sync"]
    network.run("primary", *AS_SERVER, "initdb", *options, "primary")
    Path("primary/pg_hba.conf").write_text("host all,replication all samenet trust\n")
    start("primary", "synchronous_standby_names=*")
    options = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--pgdata=standby"]
    network.run("standby", *AS_SERVER, "pg_basebackup", *as_superuser, *options)
    start("standby")
    network.run("test", "psql", *as_superuser, "-c", "CREATE ROLE app LOGIN", "-c", "CREATE DATABASE app OWNER app")


def promote_standby(network: Network) -> None:
    network.run("standby", *AS_SERVER, "pg_ctl", "promote", "--pgdata=standby")


def start_product(network: Network) -> None:
    commands = {name: ["web", "--bind", ADDRESSES[name]] for name in WEB_SERVERS}
    commands |= {name: ["worker", "--concurrency=2"] for name in WORKERS} | {"beat": ["beat"]}
    for machine, arguments in commands.items():
        network.start(machine, *DEADLETTERS, *arguments, DEADLETTERS_DATA_DIR=machine)


def main(scenario: str) -> None:
    network = Network()
    os.environ.update({name: value.format_map(ADDRESSES) for name, value in ENVIRONMENT.items()})
    network.start("broker", os.environ["MACHINES_BROKER"], "--protected-mode", "no", "--save", "")
    start_databases(network)
    network.run("test", *DEADLETTERS, "migrate")
    django.setup()
    logging.disable(logging.WARNING)
    from tests.bench.machines import scenarios

    report_errors(scenarios.run(scenario, network))


if __name__ == "__main__":
    main(sys.argv[1])
