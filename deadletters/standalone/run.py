"""`deadletters run`: start and supervise every process of the stand-alone product."""

import http.client
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from deadletters.standalone.celery import READY_FILE_ENV
from deadletters.standalone.commands import check_port, get_bind_address
from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.logs import rotate, tail
from deadletters.standalone.embedded.paths import DataPaths, data_dir, ensure_private_dir, make_data_dir
from deadletters.standalone.embedded.services import create_services, lock_data_dir
from deadletters.standalone.embedded.supervisor import CHECK_INTERVAL_SECONDS, Child, Supervisor
from deadletters.standalone.embedded.urls import secret_key
from deadletters.standalone.environment import (
    DEFAULT_PORT,
    env,
    get_external_broker_url,
    get_external_database_url,
    is_demo_enabled,
)
from deadletters.standalone.prepare import ADMIN_USERNAME

PORTS_TRIED = 100
READY_TIMEOUT_SECONDS = 60.0
STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 10), (signal.SIGKILL, 5))
WORKER_STOP_SIGNALS: processes.StopSignals = ((signal.SIGTERM, 15), (signal.SIGQUIT, 3), (signal.SIGKILL, 5))


def run() -> int:
    """Run until SIGINT or SIGTERM, and return the exit code."""
    paths = DataPaths(data=data_dir(env.text("DEADLETTERS_DATA_DIR")))
    database, broker = get_external_database_url(), get_external_broker_url()
    demo, address = is_demo_enabled(), get_bind_address()
    local_address = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)  # noqa: S104
    make_data_dir(paths.data)
    with lock_data_dir(paths) as lock:
        port = _choose_port(address)
        url = f"http://[{local_address}]:{port}/" if ":" in address else f"http://{local_address}:{port}/"
        lock.record_owner(url)
        services = create_services(paths, database=not database, broker=not broker)
        environment = os.environ | services.environment | _children_environment(paths, port, demo=demo)
        supervisor = Supervisor(services=services, children=[], report=_print)
        try:
            services.start()
            for server in services.servers():
                _print(f"Using {server.program}.")
            password = _prepare(paths, environment) or "changed by you"
            supervisor.children = _build_children(paths, environment, demo=demo)
            _start(supervisor, paths, local_address, port)
            _print(f"{url}  user: {ADMIN_USERNAME}  password: {password}  (logs: {paths.logs}; stop: Ctrl-C)")
            supervisor.run_forever()
        except (KeyboardInterrupt, SystemExit):
            _print("Stopping.")
        finally:
            supervisor.stop()
    return 0


def _choose_port(address: str) -> int:
    """Return DEADLETTERS_PORT, or the first free port starting at `DEFAULT_PORT`."""
    port = env.number("DEADLETTERS_PORT", default=DEFAULT_PORT, minimum=1, maximum=65535)
    if not env.text("DEADLETTERS_PORT"):
        for candidate in range(port, port + PORTS_TRIED):
            with suppress(StartupError):
                check_port(address, candidate)
                return candidate
    check_port(address, port)
    return port


def _children_environment(paths: DataPaths, port: int, *, demo: bool) -> dict[str, str]:
    return {
        "DEADLETTERS_DATA_DIR": str(paths.data),
        "DEADLETTERS_DEMO": "on" if demo else "off",
        "DEADLETTERS_PORT": str(port),
        "DEADLETTERS_SECRET_KEY": env.text("DEADLETTERS_SECRET_KEY") or secret_key(paths.data),
        "PYTHONUNBUFFERED": "1",
        READY_FILE_ENV: str(_ready_file(paths)),
        processes.CHILD_MARKER_ENV: str(paths.data),
    }


def _ready_file(paths: DataPaths) -> Path:
    return paths.data / "run" / "worker-ready"


def _prepare(paths: DataPaths, environment: dict[str, str]) -> str | None:
    """Run the set-up steps in a subprocess, so that the launcher never loads the Django apps.

    Return the administrator's password, or None if it is no longer the one in the login file.
    """
    log = paths.logs / "prepare.log"
    rotate(log)
    with log.open("ab") as file:
        command = [sys.executable, "-m", "deadletters.standalone.prepare"]
        result = subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=file, check=False)
    if result.returncode:
        last_line = (tail(log).strip().splitlines() or ["No output."])[-1]
        raise StartupError(f"{last_line}\nSet-up failed: see {log}.")
    output = json.loads(result.stdout.splitlines()[-1])
    for warning in output["warnings"]:
        _print(warning)
    password: str | None = output["password"]
    return password


def _build_children(paths: DataPaths, environment: dict[str, str], *, demo: bool) -> list[Child]:
    def child(name: str, *arguments: str, stop: processes.StopSignals = STOP_SIGNALS) -> Child:
        argv = [sys.executable, "-m", "deadletters.standalone", *(arguments or [name])]
        log = paths.logs / f"{name}.log"
        command = processes.Command(argv=argv, directory=Path.cwd(), log=log, environment=environment, stop=stop)
        return Child(name=name, command=command)

    children = [child("web"), child("worker", stop=WORKER_STOP_SIGNALS), child("beat")]
    return [*children, child("demo", "manage", "demo_shop")] if demo else children


def _start(supervisor: Supervisor, paths: DataPaths, address: str, port: int) -> None:
    """Start the children and wait until the web server and the worker are ready."""
    ready = _ready_file(paths)
    ensure_private_dir(ready.parent)
    ready.unlink(missing_ok=True)
    supervisor.start()
    deadline = time.monotonic() + READY_TIMEOUT_SECONDS
    while not (_is_web_ready(address, port) and ready.exists()):
        supervisor.check_started()
        if time.monotonic() > deadline:
            name = "worker" if _is_web_ready(address, port) else "web server"
            raise StartupError(f"The {name} is not ready after {READY_TIMEOUT_SECONDS:.0f} seconds: see {paths.logs}.")
        time.sleep(CHECK_INTERVAL_SECONDS / 4)


def _is_web_ready(address: str, port: int) -> bool:
    connection = http.client.HTTPConnection(address, port, timeout=5)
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
