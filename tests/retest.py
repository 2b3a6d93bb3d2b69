"""`make retest`: run tests without waiting for the servers to start and the migrations to run.

A background process keeps PostgreSQL and Valkey running, in a temporary data directory of their own.

Pytest's `--reuse-db` alone would keep the rows of an interrupted run, and the tables of a migration that has since been
edited. Each run therefore gets a new copy of a template database, whose name has a digest of the migrations. Pytest
runs `migrate` on that copy, which installs the edited `.sql` files and creates the default rows.
"""

import fcntl
import hashlib
import json
import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

import psycopg
import pytest
import redis

from deadletters.standalone.embedded.paths import DataPaths
from deadletters.standalone.embedded.services import Services, create_services, temporary_data_dir
from deadletters.standalone.embedded.urls import DATABASE
from tests.support.launcher import wait_until

STATE_DIR = Path(".retest")
SERVERS_LOCK = STATE_DIR / "servers.lock"
TESTS_LOCK = STATE_DIR / "tests.lock"
LOG = STATE_DIR / "servers.log"
SERVERS_FILE = STATE_DIR / "servers.json"
"""Has the addresses of the running servers. Each run touches the file, and deleting it stops the servers."""

MAX_IDLE_SECONDS = 8 * 3600
SCHEMA_SOURCES = ("deadletters/**/migrations/*.*", "queues/**/migrations/*.*", "requirements.lock", "tests/settings.py")
TEST_DATABASE = f"test_{DATABASE}"
COMMAND = [sys.executable, "-m", "tests.retest"]


def run_tests(arguments: list[str]) -> int:
    """Prepare the servers, run pytest with these arguments, and return its exit code."""
    STATE_DIR.mkdir(mode=0o700, exist_ok=True)
    with TESTS_LOCK.open("w") as lock:
        if not try_lock(lock):
            sys.exit("Another `make retest` is using the test database. Wait for it, or use `make test`.")
        if not are_servers_running():
            start_servers()
        os.utime(SERVERS_FILE)
        servers = json.loads(SERVERS_FILE.read_text())
        for name, value in servers["environment"].items():
            os.environ[name] = value
            os.environ.pop(f"{name}_FILE", None)  # It would take precedence, and name the developer's own server.
        os.environ["PATH"] = servers["bin_dir"] + os.pathsep + os.environ["PATH"]

        with redis.Redis(unix_socket_path=servers["broker_socket"]) as broker:
            broker.flushall()
        reset_database()
        return pytest.main(["--reuse-db", *arguments])


def reset_database() -> None:
    """Drop the databases of earlier runs, and create the test database with the schema of the current migrations."""
    template = f"schema_{compute_schema_digest()}"
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        # A worker of an interrupted test may still be connected.
        connection.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE usename = current_user AND pid <> pg_backend_pid()"
        )
        rows = connection.execute("SELECT datname FROM pg_database WHERE datdba = current_user::regrole")
        databases = {name for (name,) in rows}
        for name in databases - {DATABASE, template}:
            connection.execute(f'DROP DATABASE "{name}"')

        if template not in databases:
            report("Running the migrations ...")
            connection.execute(f"CREATE DATABASE {TEST_DATABASE}")
            if subprocess.run([*COMMAND, "create-schema"]).returncode != 0:
                sys.exit("The schema could not be created.")
            # Renaming comes last, so that an incomplete schema never becomes the template.
            connection.execute(f"ALTER DATABASE {TEST_DATABASE} RENAME TO {template}")
        connection.execute(f"CREATE DATABASE {TEST_DATABASE} TEMPLATE {template}")


def compute_schema_digest() -> str:
    digest = hashlib.sha256()
    for pattern in SCHEMA_SOURCES:
        for path in sorted(Path().glob(pattern)):
            digest.update(bytes(path) + path.read_bytes())
    return digest.hexdigest()[:16]


def create_schema() -> None:
    """Run the migrations without `post_migrate`, whose default rows would not follow later edits of the code."""
    import django
    from django.db import connection
    from django.db.migrations.executor import MigrationExecutor

    from queues.routers import list_app_labels
    from queues.setup import definitions

    django.setup()
    connection.settings_dict["NAME"] = TEST_DATABASE
    executor = MigrationExecutor(connection)
    executor.migrate(executor.loader.graph.leaf_nodes())
    definitions.install(connection, list_app_labels())


def start_servers() -> None:
    SERVERS_FILE.unlink(missing_ok=True)  # It remains if the background process was killed.
    report("Starting PostgreSQL and Valkey. Stop them with `make retest-stop`.")
    with LOG.open("w") as log:
        # In a session of their own, the servers survive a Ctrl-C that interrupts the tests.
        process = subprocess.Popen(
            [*COMMAND, "keep-servers"], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )
    wait_until(lambda: SERVERS_FILE.exists() or process.poll() is not None, f"the servers start (see {LOG})")
    if not SERVERS_FILE.exists():
        sys.exit(LOG.read_text())


def keep_servers() -> None:
    """Run the servers until `SERVERS_FILE` is deleted or too old, or one of them exits. Then delete their data."""
    with SERVERS_LOCK.open("w") as lock, temporary_data_dir() as data:
        if not try_lock(lock):
            sys.exit("The servers are still starting or stopping. Try again.")
        services = create_services(DataPaths(data=data), database=True, broker=True, durable=False)
        try:
            services.start()
            write_servers_file(services)
            with suppress(FileNotFoundError):
                while time.time() - SERVERS_FILE.stat().st_mtime < MAX_IDLE_SECONDS:
                    if any(server.process.poll() is not None for server in services.servers()):
                        break
                    time.sleep(0.5)
        finally:
            SERVERS_FILE.unlink(missing_ok=True)
            services.stop()


def write_servers_file(services: Services) -> None:
    servers = {
        "environment": services.environment | {"DEADLETTERS_DATA_DIR": str(services.paths.data)},
        "bin_dir": str(services.bin_dir),
        "broker_socket": str(services.paths.valkey_socket),
    }
    draft = SERVERS_FILE.with_suffix(".new")
    draft.write_text(json.dumps(servers))
    draft.replace(SERVERS_FILE)


def stop_servers() -> None:
    def try_stop() -> bool:
        SERVERS_FILE.unlink(missing_ok=True)  # Servers that are still starting write the file later.
        return not is_locked(SERVERS_LOCK)

    wait_until(try_stop, "the servers stop")
    report("The servers of `make retest` are stopped.")


def are_servers_running() -> bool:
    return SERVERS_FILE.exists() and is_locked(SERVERS_LOCK)


def is_locked(path: Path) -> bool:
    with path.open("w") as file:
        return not try_lock(file)


def try_lock(file: IO[str]) -> bool:
    """Lock a file until it is closed. Return False if another process has locked it."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def report(text: str) -> None:
    sys.stderr.write(f"{text}\n")


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"  # Importing `deadletters.standalone` has set its own.
    match sys.argv[1:]:
        case ["run", *arguments] if arguments:
            sys.exit(run_tests(arguments))
        case ["stop"]:
            stop_servers()
        case ["keep-servers"]:
            keep_servers()
        case ["create-schema"]:
            create_schema()
        case _:
            sys.exit('Name the tests to run, as in: make retest ARGS="tests/db/queues/test_sending.py -x"')
