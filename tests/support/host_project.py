"""Create and run a *host project*: a separate Django project with Deadletters installed.

`create_host_project` builds the project from the code blocks of `docs/how-to/install.md`, so the tests also check that
guide. The project has its own directory and database, and its code runs in subprocesses.
"""

import json
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent
from typing import Any

import psycopg
from django.conf import settings
from django.core.management import call_command
from psycopg import sql
from psycopg.conninfo import make_conninfo

ROOT = Path(__file__).parents[2]
TIMEOUT_SECONDS = 180
PYTHON = os.environ.get("TEST_HOST_PYTHON", sys.executable)
"""The interpreter that runs the host project."""

# `HostProject.evaluate` puts this before the code that it runs.
PRELUDE = """
import json, django
django.setup()

def sign_in():
    from django.contrib.auth import get_user_model
    from django.test import Client
    model, client = get_user_model(), Client()
    user, _ = model.objects.get_or_create(**{model.USERNAME_FIELD: "root"}, defaults={"is_superuser": True})
    client.force_login(user)
    return client
"""


def read_guide_block(title: str, page: str = "install.md") -> str:
    """Return the content of the fenced code block that is marked `title="<title>"` in a page of `docs/how-to`."""
    text = (ROOT / "docs" / "how-to" / page).read_text()
    (block,) = re.findall(rf'^ *```\w+ title="{re.escape(title)}"\n(.*?)^ *```', text, re.MULTILINE | re.DOTALL)
    return dedent(block)


def get_conninfo(database: str) -> str:
    """Return a connection string for a database on the test server."""
    config = settings.DATABASES["default"]
    params = {name.lower(): config[name] for name in ("HOST", "PORT", "USER", "PASSWORD") if config[name]}
    return make_conninfo(**params, dbname=database)


@contextmanager
def create_database(template: str = "template0") -> Iterator[str]:
    """Create a temporary database on the test server, yield its name, and drop it afterwards."""
    name = f"host_{uuid.uuid4().hex}"
    with psycopg.connect(get_conninfo("postgres"), autocommit=True) as connection:
        connection.execute(sql.SQL("CREATE DATABASE {} TEMPLATE {}").format(*map(sql.Identifier, (name, template))))
        try:
            yield name
        finally:
            # DROP DATABASE WITH (FORCE) would fail, because this role may not terminate an autovacuum worker. So end
            # only this role's sessions. A plain DROP DATABASE cancels autovacuum by itself.
            connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s AND usename = current_user",
                [name],
            )
            connection.execute(sql.SQL("DROP DATABASE {}").format(sql.Identifier(name)))


def dump_schema(database: str, *options: str) -> str:
    """Return the output of `pg_dump --schema-only`, in a form that can be compared between databases.

    The monthly partitions of the delivery log are left out. So are the `restrict` and `unrestrict` commands, whose key
    differs in every dump.
    """
    command = ["pg_dump", "--schema-only", "--exclude-table=delivery_log_2*", *options, get_conninfo(database)]
    return re.sub(r"^\\(un)?restrict .*", "", subprocess.check_output(command, text=True), flags=re.MULTILINE)


def load_dump(database: str, dump: str) -> None:
    """Run a plain-SQL dump."""
    command = ["psql", "--quiet", "--no-psqlrc", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file=-"]
    subprocess.run([*command, get_conninfo(database)], input=dump, text=True, check=True, stdout=subprocess.DEVNULL)


def remove_contrib(directory: Path) -> Path:
    """Copy the product to `directory` without `deadletters.contrib`, and return that directory, for PYTHONPATH."""
    for package in ("deadletters", "queues"):
        shutil.copytree(ROOT / package, directory / package)
    shutil.rmtree(directory / "deadletters" / "contrib")
    return directory


@dataclass
class HostProject:
    """A generated Django project named `mysite`, with methods to edit and run it.

    The project has an empty app `shop`, a Celery app, its own database, and its own prefix for keys in the broker.
    """

    directory: Path
    database: str
    environment: dict[str, str]
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def append(self, path: str, text: str) -> None:
        """Add text to a file such as "mysite/settings.py" or "shop/tasks.py", creating it if necessary."""
        file = self.directory / path
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("a") as stream:
            stream.write(f"\n{dedent(text)}\n")

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run the project's Python interpreter with `arguments`. If `check` is true, assert that it succeeds."""
        result = subprocess.run(
            [PYTHON, *arguments],
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
        )
        assert not check or result.returncode == 0, result.stdout + result.stderr
        return result

    def manage(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.run("manage.py", *arguments, check=check)

    def evaluate(self, code: str) -> Any:
        """Run code in the project and return the JSON value that it assigns to `result`, if any.

        The code can call `sign_in()` to get a superuser's test client.
        """
        script = f"{PRELUDE}\nresult = None\n{dedent(code)}\nprint(json.dumps(result, default=str))"
        return json.loads(self.run("-c", script).stdout.splitlines()[-1])

    def query(self, statement: str, params: Any = None) -> list[tuple[Any, ...]]:
        """Run SQL in the project's database. This is much faster than `evaluate`, so use it for polling."""
        with psycopg.connect(get_conninfo(self.database)) as connection:
            cursor = connection.execute(statement, params)
            return [] if cursor.description is None else cursor.fetchall()

    def run_guide(self, title: str, page: str) -> str:
        """Run the `python` commands in a guide's code block, and return their standard error."""
        commands = read_guide_block(title, page).splitlines()
        return "".join(self.run(*shlex.split(command)[1:]).stderr for command in commands)

    def run_upgrade_file(self, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run the upgrade from 0.6.0 with a plain `psql`. If `check` is true, assert that it succeeds."""
        file = ROOT / "deploy" / "upgrade-from-0.6.0.sql"
        command = ["psql", "--no-psqlrc", "--file", str(file), get_conninfo(self.database)]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        assert not check or result.returncode == 0, result.stderr
        return result

    def start(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Start `python -m <arguments>` in the background, with its output going to `processes.log`.

        `close` kills the process.
        """
        with (self.directory / "processes.log").open("ab") as log:
            process = subprocess.Popen(
                [PYTHON, "-m", *arguments],
                cwd=self.directory,
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def start_worker_and_beat(self) -> None:
        for command in read_guide_block("Processes").splitlines():
            self.start(*command.split())

    def close(self) -> None:
        """Kill the background processes and their children, and print the end of their log."""
        for process in self.processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        if self.processes:
            print((self.directory / "processes.log").read_text()[-10_000:])  # noqa: T201 - shown if the test fails


@contextmanager
def create_host_project(directory: Path, *, template: str = "template0", **variables: str) -> Iterator[HostProject]:
    """Run `startproject` and follow the installation guide up to, but not including, `migrate`.

    Args:
        directory: Where to create the project.
        template: The database to copy. Pass an already migrated one to save time.
        variables: Extra environment variables.
    """
    directory.mkdir(exist_ok=True)
    call_command("startproject", "mysite", str(directory))
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DJANGO", "DEADLETTERS", "CELERY", "PYTEST"))
    }
    with create_database(template) as database:
        host = HostProject(directory, database, inherited | {"DJANGO_SETTINGS_MODULE": "mysite.settings"} | variables)
        config = {name: settings.DATABASES["default"][name] for name in ("ENGINE", "HOST", "PORT", "USER", "PASSWORD")}
        host.append("shop/__init__.py", "")
        host.append(
            "mysite/settings.py",
            f"""
            INSTALLED_APPS += ["shop"]
            ALLOWED_HOSTS = ["testserver", "127.0.0.1"]
            DATABASES = {{"default": {config | {"NAME": database}!r}}}
            CELERY_BROKER_URL = {settings.CELERY_BROKER_URL!r}
            CELERY_BROKER_TRANSPORT_OPTIONS = {{"global_keyprefix": "{database}-"}}
            CELERY_WORKER_CONCURRENCY = 1
            """,
        )
        for name in ("settings.py", "urls.py", "celery.py", "__init__.py"):
            host.append(f"mysite/{name}", read_guide_block(name))
        host.append("mysite/settings.py", f"QUEUES['JOURNAL_DIR'] = {str(directory / 'journal')!r}")
        try:
            yield host
        finally:
            host.close()


@contextmanager
def create_role(host: HostProject, grants: str, placeholder: str) -> Iterator[tuple[str, str]]:
    """Create a temporary PostgreSQL role, and yield its name and password.

    `grants` is SQL that grants privileges to a role named `placeholder`. It is executed in the host's database, with
    the new role's name in place of `placeholder`.
    """
    password_file = Path(os.environ["DEADLETTERS_DATA_DIR"], "superuser-password")
    superuser = {"user": "postgres", "password": password_file.read_text().strip()} if password_file.exists() else {}
    name = f"role_{uuid.uuid4().hex}"
    password = secrets.token_hex()
    with psycopg.connect(make_conninfo(get_conninfo(host.database), **superuser), autocommit=True) as connection:
        connection.execute(f"CREATE ROLE {name} LOGIN PASSWORD '{password}'")
        try:
            host.query(grants.replace(placeholder, name))
            yield name, password
        finally:
            connection.execute(f"DROP OWNED BY {name}; DROP ROLE {name}")
