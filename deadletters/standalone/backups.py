"""`deadletters backup` and `deadletters restore`, which run `pg_dump` and `pg_restore`.

The commands locate those programs, which are often not on PATH. They use the database at DATABASE_URL if that is set,
and otherwise the embedded PostgreSQL server in the data directory.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from deadletters.base.command_line import get_operator_name
from deadletters.standalone.embedded.account import get_server_user
from deadletters.standalone.embedded.binaries import POSTGRES, find_program
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import DataPaths, data_dir
from deadletters.standalone.embedded.postgres import Postgres, get_requested_version
from deadletters.standalone.embedded.services import create_services, lock_data_dir
from deadletters.standalone.embedded.urls import database_url
from deadletters.standalone.environment import env, get_external_database_url

# The table has had these columns since version 0.6.0. The rows share their `paused_at`, so one button resumes them all.
_PAUSE_SQL = """
INSERT INTO queues_pauses (source, kind, paused_by, reason)
SELECT source, kind, %s, 'The database was restored from a backup.'
  FROM (VALUES ('wh_inbox', 'source'), ('wh_outbox', 'source'), ('wh_perspective_events', 'source'),
               ('recovery', 'recovery')) targets (source, kind)
    ON CONFLICT (source, kind, value, paused_by)
    DO UPDATE SET paused_at = excluded.paused_at, reason = excluded.reason, until = NULL
        WHERE queues_pauses.until IS NOT NULL
"""


def backup(file: Path) -> None:
    """Dump the database to `file`, readable only by its owner. An existing file is replaced only by a complete dump."""
    paths = DataPaths(data=data_dir(env.text("DEADLETTERS_DATA_DIR")))
    if not (get_external_database_url() or paths.postgres.exists()):
        raise StartupError(f"{paths.data} contains no database. Set DEADLETTERS_DATA_DIR or DATABASE_URL.")
    if file.is_symlink() or (file.exists() and not file.is_file()) or not file.parent.is_dir():
        raise StartupError(f"{file} is not the name of a regular file in an existing directory.")
    with _use_database(paths) as (bin_dir, url), tempfile.TemporaryDirectory(dir=file.parent) as staging:
        dump = Path(staging, file.name)
        dump.touch(mode=0o600)
        _run(bin_dir / "pg_dump", url, "--format=custom", f"--file={dump}")
        dump.replace(file)
    sys.stdout.write(f"Backed up {_describe_database(paths)} to {file}.\n")


def restore(file: Path) -> None:
    """Restore the dump in `file`, in one transaction, and pause its work. Raises StartupError if the tables exist."""
    if not file.is_file():
        raise StartupError(f"{file} is not a file.")
    paths = DataPaths(data=data_dir(env.text("DEADLETTERS_DATA_DIR")))
    with _use_database(paths) as (bin_dir, url):
        _run(bin_dir / "pg_restore", url, "--no-owner", "--single-transaction", str(file.absolute()))
        advice = _pause(url)
    sys.stderr.write(
        f"Restored {_describe_database(paths)}. If the dashboard has run since this backup, first run `migrate` and "
        f"`dead_letters after-restore`, or finished work is repeated. {advice} See docs/how-to/backup.md.\n"
    )
    if get_external_database_url() and paths.postgres.exists():
        _mark_as_moved(paths)


def _pause(url: str) -> str:
    """Pause the queues and recovery of a restored database, and return a sentence about the result.

    The pause services need the current schema, which an older dump gets only from `migrate`.
    """
    try:
        with psycopg.connect(url, connect_timeout=10) as connection:
            connection.execute(_PAUSE_SQL, [get_operator_name()])
            # A dump with this function would otherwise be paused a second time, by its first worker.
            if connection.execute("SELECT FROM pg_proc WHERE proname = 'queues_pause_if_restored'").rowcount:
                connection.execute("SELECT queues_pause_if_restored(%s)", [get_operator_name()])
    except psycopg.Error as exc:
        return f"Its work could not be paused ({type(exc).__name__}), so start no worker before that."
    return (
        "The queues and recovery are paused. Afterwards, press Resume on the dashboard, or run `dead_letters resume` "
        "for each of inbox, outbox, perspectives and recovery."
    )


def _mark_as_moved(paths: DataPaths) -> None:
    """Keep the embedded database from starting again, because an external database now has the same messages.

    A running server is left alone, because DATABASE_URL may be its own address.
    """
    with suppress(StartupError):  # The server's programs have been removed, so it is not running.
        if Postgres(paths=paths, server_user=None).is_ready():
            sys.stderr.write(f"If this is a move, stop the database in {paths.data}, and never start it again.\n")
            return
    paths.moved_marker.touch()
    sys.stderr.write(f"The database in {paths.data} will not start again unless you delete {paths.moved_marker}.\n")


def _describe_database(paths: DataPaths) -> str:
    """Name the database, which may not be the one that an earlier `run --data-dir` used."""
    return "the database at DATABASE_URL" if get_external_database_url() else f"the database in {paths.data}"


@contextmanager
def _use_database(paths: DataPaths) -> Iterator[tuple[Path, str]]:
    """Yield the directory that contains `pg_dump` and `pg_restore`, and the URL of the database.

    An embedded server that is not running is started before the `with` block, and stopped afterwards.
    """
    if external_url := get_external_database_url():
        yield _find_client_programs(paths), external_url
        return
    postgres = Postgres(paths=paths, server_user=get_server_user(paths))
    if paths.postgres.exists() and postgres.is_ready():  # The embedded server is already running.
        yield postgres.bin_dir, database_url(paths.data)
        return
    with lock_data_dir(paths):
        services = create_services(paths, database=True, broker=False)
        try:
            services.start()
            yield postgres.bin_dir, database_url(paths.data)
        finally:
            services.stop()


def _find_client_programs(paths: DataPaths) -> Path:
    """Return the directory of the `pg_dump` and `pg_restore` to use for an external database."""
    version = get_requested_version()  # From DEADLETTERS_POSTGRES_VERSION.
    try:
        if version:
            return find_program([POSTGRES], version, None).path.parent
        # Use the embedded server's programs. Their version matches any data that is left in the data directory, so
        # they may be too old for the external server.
        return Postgres(paths=paths, server_user=None).bin_dir
    except StartupError as exc:
        if pg_dump := shutil.which("pg_dump"):  # The client programs can be installed without a server.
            return Path(pg_dump).parent
        raise StartupError(
            "pg_dump and pg_restore are not installed. Install PostgreSQL's client programs. With Docker Compose, run "
            "them in the `postgres` container instead, as docs/how-to/backup.md shows."
        ) from exc


def _run(program: Path, url: str, *arguments: str) -> None:
    """Run a PostgreSQL client program against the database at `url`. Raises StartupError if the program fails."""
    try:
        parameters = {"connect_timeout": "10"} | {name: str(value) for name, value in conninfo_to_dict(url).items()}
    except ProgrammingError:
        raise StartupError("DATABASE_URL: the URL is invalid, or has an option that PostgreSQL lacks.") from None
    environment = dict(os.environ)
    if "password" in parameters:  # Other users can read a command's arguments, but not its environment.
        environment["PGPASSWORD"] = parameters.pop("password")
    command = [str(program), "--no-password", f"--dbname={make_conninfo(**parameters)}", *arguments]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, errors="replace", check=False)
    if result.returncode:
        error = result.stderr.strip().partition("\n")[0] or f"{program.name} exited with code {result.returncode}"
        hint = "The database must be empty. " if "already exists" in error else ""
        raise StartupError(f"Nothing was changed. {hint}{error}")
