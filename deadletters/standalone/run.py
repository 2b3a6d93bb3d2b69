"""`deadletters run`: start and supervise every process of a stand-alone installation."""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from deadletters.standalone.celery import READY_FILE_ENV
from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.logs import rotate, tail
from deadletters.standalone.embedded.paths import DataPaths, data_dir, ensure_private_dir, make_data_dir
from deadletters.standalone.embedded.services import create_services, lock_data_dir
from deadletters.standalone.embedded.supervisor import CHECK_INTERVAL_SECONDS, Child, Supervisor
from deadletters.standalone.embedded.urls import DATABASE, LEGACY_DATABASE
from deadletters.standalone.environment import env, get_external_broker_url, get_external_database_url
from deadletters.standalone.prepare import ADMIN_USERNAME

HOST = "127.0.0.1"
DEFAULT_PORT = 8300
PORTS_TRIED = 100
READY_TIMEOUT_SECONDS = 60.0
WEB_THREADS = 8
SETTINGS = "deadletters.standalone.settings"
QUEUES = "inbox,outbox,perspective,recovery"
STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 10), (signal.SIGKILL, 5))
WORKER_STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 15), (signal.SIGQUIT, 3), (signal.SIGKILL, 5))


@dataclass(frozen=True, kw_only=True)
class Prepared:
    """The result of `deadletters.standalone.prepare`."""

    password: str | None
    """None when the administrator's password is not the one in the login file."""
    has_demo: bool


def run() -> int:
    """Run until SIGINT or SIGTERM, and return the exit code."""
    paths = DataPaths(data=data_dir(env.text("DEADLETTERS_DATA_DIR")))
    database, broker = get_external_database_url(), get_external_broker_url()
    wants_demo = env.flag("DEADLETTERS_DEMO", default=not (database or broker))
    make_data_dir(paths.data)
    with lock_data_dir(paths) as lock:
        port = choose_port()
        url = f"http://{HOST}:{port}/"
        lock.record_owner(url)
        services = create_services(paths, database=not database, broker=not broker)
        environment = os.environ | services.environment | _children_environment(paths)
        supervisor = Supervisor(services=services, children=[], report=_print)
        try:
            services.start()
            if services.postgres and services.postgres.has_legacy_database():
                _print(
                    f"The embedded database {LEGACY_DATABASE!r} is from an earlier development version and cannot be "
                    f"upgraded. It has been left untouched; this version uses {DATABASE!r} instead."
                )
            prepared = _prepare(paths, environment)
            supervisor.children = _build_children(paths, environment, port, demo=wants_demo and prepared.has_demo)
            _start(supervisor, paths, port)
            password = prepared.password or "changed by you"
            _print(f"{url}  user: {ADMIN_USERNAME}  password: {password}  (logs: {paths.logs}; stop: Ctrl-C)")
            supervisor.run_forever()
        except (KeyboardInterrupt, SystemExit):
            _print("Stopping.")
        finally:
            supervisor.stop()
    return 0


def choose_port() -> int:
    """Return DEADLETTERS_PORT, or the first free port starting at `DEFAULT_PORT`."""
    if env.text("DEADLETTERS_PORT"):
        port = env.number("DEADLETTERS_PORT", default=DEFAULT_PORT, minimum=1, maximum=65535)
        if error := _get_bind_error(port):
            raise StartupError(f"Port {port} cannot be used ({error}): set DEADLETTERS_PORT to another one.")
        return port
    for port in range(DEFAULT_PORT, DEFAULT_PORT + PORTS_TRIED):
        if not _get_bind_error(port):
            return port
    raise StartupError(f"No port from {DEFAULT_PORT} on is free: set DEADLETTERS_PORT.")


def _get_bind_error(port: int) -> str | None:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as exc:
            return (exc.strerror or str(exc)).lower()
    return None


def _children_environment(paths: DataPaths) -> dict[str, str]:
    return {
        "DEADLETTERS_DATA_DIR": str(paths.data),
        "DJANGO_SETTINGS_MODULE": SETTINGS,
        "PYTHONUNBUFFERED": "1",
        READY_FILE_ENV: str(_ready_file(paths)),
        processes.CHILD_MARKER_ENV: str(paths.data),
    }


def _ready_file(paths: DataPaths) -> Path:
    return paths.data / "run" / "worker-ready"


def _prepare(paths: DataPaths, environment: dict[str, str]) -> Prepared:
    """Run the set-up steps in a subprocess, so that the launcher never loads the Django apps."""
    log = paths.logs / "prepare.log"
    rotate(log)
    with log.open("ab") as file:
        command = [sys.executable, "-m", "deadletters.standalone.prepare"]
        result = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=file, check=False)
    if result.returncode:
        last_line = (tail(log).strip().splitlines() or ["No output."])[-1]
        raise StartupError(f"{last_line}\nSet-up failed: see {log}.")
    return Prepared(**json.loads(result.stdout.splitlines()[-1]))


def _build_children(paths: DataPaths, environment: dict[str, str], port: int, *, demo: bool) -> list[Child]:
    def child(name: str, *arguments: str, stop: processes.StopSignals = STOP_SIGNALS) -> Child:
        argv = [sys.executable, "-m", *arguments]
        log = paths.logs / f"{name}.log"
        command = processes.Command(argv=argv, directory=Path.cwd(), log=log, environment=environment, stop=stop)
        return Child(name=name, command=command)

    celery = ("celery", "-A", "deadletters.standalone")
    children = [
        child("web", *_granian_arguments(port)),
        child("worker", *celery, "worker", *_worker_arguments(port), stop=WORKER_STOP_SIGNALS),
        child("beat", *celery, "beat", "--loglevel", "INFO", "--pidfile="),  # The data directory is already locked.
    ]
    return [*children, child("demo", "django", "demo_shop")] if demo else children


def _granian_arguments(port: int) -> list[str]:
    """Return the web server's command-line arguments."""
    options = ["--host", HOST, "--port", str(port), "--interface", "wsgi", "--log-level", "warning"]
    return ["granian", *options, "--blocking-threads", str(WEB_THREADS), "deadletters.standalone.wsgi:application"]


def _worker_arguments(port: int) -> list[str]:
    """Return the Celery worker's arguments. The port makes its node name unique on this machine."""
    name = ["--hostname", f"worker-{port}@%h", "--without-mingle", "--without-gossip", "--loglevel", "INFO"]
    return ["-Q", QUEUES, "--pool", "prefork", "--concurrency", str(os.cpu_count() or 1), *name]


def _start(supervisor: Supervisor, paths: DataPaths, port: int) -> None:
    """Start the children and wait until the web server and the worker are ready."""
    ready = _ready_file(paths)
    ensure_private_dir(ready.parent)
    ready.unlink(missing_ok=True)
    supervisor.start()
    deadline = time.monotonic() + READY_TIMEOUT_SECONDS
    while not (_is_web_ready(port) and ready.exists()):
        supervisor.check_started()
        if time.monotonic() > deadline:
            name = "worker" if _is_web_ready(port) else "web server"
            raise StartupError(f"The {name} is not ready after {READY_TIMEOUT_SECONDS:.0f} seconds: see {paths.logs}.")
        time.sleep(CHECK_INTERVAL_SECONDS / 4)


def _is_web_ready(port: int) -> bool:
    connection = http.client.HTTPConnection(HOST, port, timeout=5)
    try:
        connection.request("HEAD", "/healthz")
        connection.getresponse()
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
    return True


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
