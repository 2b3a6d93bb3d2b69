"""`deadletters services` and `deadletters run`, with real processes, ports and signals."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from http.cookiejar import CookieJar
from pathlib import Path
from stat import S_IMODE

import psycopg
import pytest
from bs4 import BeautifulSoup
from django.urls import reverse

from deadletters.standalone.__main__ import main
from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.paths import cache_dir, make_data_dir
from deadletters.standalone.embedded.urls import database_url
from tests.support.launcher import TIMEOUT_SECONDS, Starter, get_free_port, server_pids, wait_until

SLOW_HANDLER = """
import time
from pathlib import Path
from queues import handles

@handles("slow.Work")
def work(message):
    Path("started").touch()
    time.sleep(20)  # Longer than the grace period of the other processes.
    Path("finished").touch()
"""
BROKEN_HANDLER = """
from pathlib import Path
import queues

@queues.handles("billing.Charge")
def charge(message):
    if not Path("fixed").exists():
        raise queues.Terminal(ValueError("The card was declined"))
    Path("charged").write_text(queues.__file__)
"""
UNREACHABLE_SERVERS = {"DATABASE_URL": "postgresql://127.0.0.1:1/name", "CELERY_BROKER_URL": "redis://127.0.0.1:1"}
"""These save starting the embedded servers, for a test that needs neither."""
PRINT_URLS = (
    "import json, os; e = os.environ; print(json.dumps([e['DATABASE_URL'], e['CELERY_BROKER_URL']]), flush=True)"
)


def read_output(process: subprocess.Popen[str]) -> str:
    return process.communicate(timeout=TIMEOUT_SECONDS)[0]


def wait_for_start(process: subprocess.Popen[str], pattern: str = r"Serving (\S+)") -> re.Match[str]:
    """Read the output up to a line that matches, and search all of it."""
    assert process.stdout is not None
    output = ""
    for line in process.stdout:
        output += line
        if match := re.search(pattern, output):
            return match
    raise AssertionError(f"The launcher exited: {output}")


def read_password(data: Path) -> str:
    return (data / "login").read_text().split()[-1]


@pytest.mark.slow
def test_services_returns_exit_code(start: Starter) -> None:
    process = start("services", "--", "sh", "-c", "exit 7", **UNREACHABLE_SERVERS)

    assert read_output(process) == ""
    assert process.returncode == 7


@pytest.mark.slow
def test_services_passes_arguments_unchanged(start: Starter) -> None:
    process = start(
        "services",
        "--",
        sys.executable,
        "-c",
        "import sys; print(sys.argv[1:])",
        "-x",
        "--",
        "a b",
        **UNREACHABLE_SERVERS,
    )

    assert read_output(process) == "['-x', '--', 'a b']\n"


@pytest.mark.parametrize(("options", "fsync"), [([], "off"), (["--durable"], "on")])
@pytest.mark.slow
def test_durable_option_controls_fsync(start: Starter, options: list[str], fsync: str) -> None:
    script = 'psql "$DATABASE_URL" -Atc "SHOW fsync"'
    process = start("services", *options, "--", "sh", "-c", script, DEADLETTERS_DATA_DIR="")

    assert read_output(process) == f"{fsync}\n"


@pytest.mark.slow
def test_services_does_not_set_settings_module(start: Starter, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    process = start(
        "services",
        "--",
        sys.executable,
        "-c",
        "import os; print(os.getenv('DJANGO_SETTINGS_MODULE'))",
        **UNREACHABLE_SERVERS,
    )

    assert read_output(process) == "None\n"


@pytest.mark.slow
def test_services_reports_unknown_command(start: Starter) -> None:
    process = start("services", "--", "no-such-command", **UNREACHABLE_SERVERS)

    assert "no-such-command" in read_output(process)
    assert process.returncode == 1


def test_services_uses_external_servers(start: Starter, shared_tmp: Path) -> None:
    urls = {"DATABASE_URL": "postgresql://user@example.test/name", "CELERY_BROKER_URL": "redis://example.test"}
    process = start("services", "--", sys.executable, "-c", PRINT_URLS, **urls)

    assert json.loads(read_output(process)) == list(urls.values())
    assert not (shared_tmp / "data" / "postgres").exists()


@pytest.mark.slow
def test_temporary_data_directory_is_removed(start: Starter) -> None:
    code = "import os; print(os.environ['DEADLETTERS_DATA_DIR'])"
    process = start("services", "--", sys.executable, "-c", code, DEADLETTERS_DATA_DIR="")

    data = Path(read_output(process).strip())

    assert process.returncode == 0
    assert data.name.startswith("deadletters-")
    assert not data.exists()


@pytest.mark.slow
def test_servers_stop_when_launcher_is_killed(start: Starter, shared_tmp: Path) -> None:
    process = start("services", "--", sys.executable, "-c", PRINT_URLS + "; input()")
    assert process.stdout is not None
    process.stdout.readline()
    assert len(server_pids(shared_tmp / "data")) >= 2

    process.kill()

    wait_until(lambda: not server_pids(shared_tmp / "data"), "the servers end")


def test_watchdog_signals_only_registered_processes(shared_tmp: Path) -> None:
    watched = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    cancelled = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    lines = f"{watched.pid} 15\n{cancelled.pid} 15\n{cancelled.pid} 0\n"

    subprocess.run([sys.executable, processes.watchdog.__file__], input=lines, text=True, check=True)

    assert watched.wait(TIMEOUT_SECONDS) == -signal.SIGTERM
    assert cancelled.poll() is None
    for process in (watched, cancelled):
        process.communicate(b"\n")


@pytest.mark.slow
def test_run_reports_port_in_use(start: Starter) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        process = start("run", DEADLETTERS_PORT=str(port))

        output = read_output(process)

    assert output.count("\n") == 1
    assert str(port) in output
    assert "DEADLETTERS_PORT" in output
    assert "--port" in output
    assert process.returncode == 1


@pytest.mark.parametrize("data", ["/dev/null/data", __file__, "~no-such-user/data"], ids=["below", "file", "home"])
def test_run_says_how_to_choose_another_data_directory(run_failing: Callable[..., str], data: str) -> None:
    (line,) = run_failing("run", DEADLETTERS_DATA_DIR=data).splitlines()

    assert "--data-dir" in line
    assert "writable" not in line


@pytest.mark.skipif(os.geteuid() != 0, reason="An ordinary user's data directory is made private.")
def test_shared_data_directory_keeps_its_sticky_bit(tmp_path: Path) -> None:
    tmp_path.chmod(0o1777)

    make_data_dir(tmp_path)

    assert S_IMODE(tmp_path.stat().st_mode) == 0o1777


@pytest.mark.parametrize("command", ["run", "web"])
@pytest.mark.parametrize("port", ["0", "65536", "http"])
def test_invalid_port_option_is_named(capsys: pytest.CaptureFixture[str], command: str, port: str) -> None:
    with pytest.raises(SystemExit):
        main([command, "--port", port])

    assert "65535" in capsys.readouterr().err


@pytest.mark.slow
def test_run_prefers_its_options_and_shows_its_progress(start: Starter, shared_tmp: Path) -> None:
    port, data = get_free_port(), shared_tmp / "chosen"
    process = start("run", "--port", str(port), "--data-dir", str(data))

    match = wait_for_start(process)

    assert re.search(r"PostgreSQL.*\d+ migrations.*web server", match.string, re.DOTALL)
    assert can_sign_in(f"http://127.0.0.1:{port}/", "admin", read_password(data))
    assert not (shared_tmp / "data").exists()
    process.terminate()
    read_output(process)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("DEADLETTERS_PORT", "no"),
        ("DEADLETTERS_DEMO", "maybe"),
        ("DEADLETTERS_BIND", "everywhere"),
        ("DEADLETTERS_POSTGRES_VERSION", "9"),
        ("DEADLETTERS_THIRD_PARTY_SERVERS", "maybe"),
        ("DATABASE_URL", "mysql://h/d"),
        ("DATABASE_URL", "postgresql://[h/d"),
        ("CELERY_BROKER_URL", "ftp://h"),
        pytest.param("CELERY_BROKER_URL", "redis://h:port", marks=pytest.mark.slow),  # Found after migrating.
        ("DEADLETTERS_DATA_DIR", "/dev/null/data"),
    ],
)
def test_run_names_invalid_variable(run_failing: Callable[..., str], name: str, value: str) -> None:
    *progress, line = run_failing("run", **{name: value}).splitlines()

    assert all(step.endswith(" ...") for step in progress)
    assert line.startswith((f"{name}: ", "/dev/null/data cannot be used: "))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("DEADLETTERS_LOG_LEVEL", "loud"),
        ("DEADLETTERS_SETTINGS", "mising"),
        ("DEADLETTERS_ALERT_URL", "nosuch://service"),
    ],
)
def test_run_names_invalid_variable_of_the_settings(start: Starter, name: str, value: str) -> None:
    process = start("run", **UNREACHABLE_SERVERS, **{name: value})

    (line,) = read_output(process).splitlines()

    assert line.startswith(f"{name}: ")
    assert process.returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize("template", ["{}", "slak://{}", "json://[{}", "slack://{}"])
def test_migrate_names_an_invalid_alert_url_without_quoting_it(start: Starter, template: str) -> None:
    secret = os.urandom(8).hex()
    process = start("migrate", DEADLETTERS_ALERT_URL=template.format(secret), **UNREACHABLE_SERVERS)

    (line,) = read_output(process).splitlines()

    assert (line.startswith("DEADLETTERS_ALERT_URL: "), secret in line, process.returncode) == (True, False, 1)


@pytest.mark.slow
def test_run_reports_unreachable_database_without_password(start: Starter) -> None:
    url = "postgresql://user:secret@127.0.0.1:1/name"
    process = start("run", DATABASE_URL=url, CELERY_BROKER_URL="redis://127.0.0.1:1")

    output = read_output(process)

    assert "DATABASE_URL" in output
    assert output.count("\n") == 1
    assert "secret" not in output
    assert process.returncode == 1


@pytest.mark.essential
@pytest.mark.slow
def test_run_survives_crashes_and_stops_cleanly(start: Starter, shared_tmp: Path) -> None:
    data = shared_tmp / "data"
    process = start("run", DEADLETTERS_LOG_LEVEL="WARNING")
    url, password = wait_for_start(process)[1], read_password(data)
    assert can_sign_in(url, "admin", password)

    second = start("run")
    output = read_output(second)
    assert url in output
    assert str(process.pid) in output
    assert second.returncode == 1

    before = set(processes.find_orphans(data))
    beat = next(pid for pid in before if b"\0beat\0" in Path(f"/proc/{pid}/cmdline").read_bytes())
    os.kill(beat, signal.SIGKILL)
    wait_until(lambda: len(set(processes.find_orphans(data)) - before) == 1, "beat restarts")

    # The web server outlives its launcher, and still holds the port.
    web = [pid for pid in before - {beat} if b"\0web\0" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    for pid in web:
        os.kill(pid, signal.SIGSTOP)
    process.kill()
    restarted = start("run", DEADLETTERS_LOG_LEVEL="WARNING")
    assert wait_for_start(restarted)[1] == url
    assert can_sign_in(url, "admin", password)

    restarted.terminate()
    read_output(restarted)
    assert restarted.returncode == 0
    wait_until(lambda: not [*processes.find_orphans(data), *server_pids(data)], "everything stops")


@pytest.mark.parametrize(
    ("migration", "advice"), [("0002_functions", "upgrade-from-0.6.0.sql"), ("9999_future", "newer version")]
)
@pytest.mark.slow
def test_run_refuses_a_database_of_another_version(start: Starter, migration: str, advice: str) -> None:
    def psql(command: str) -> str:
        return read_output(start("services", "--", "sh", "-c", 'psql -qAt "$DATABASE_URL" -c "$0"', command))

    rows = f"(1, 'queues', '0001_initial', now()), (2, 'queues', '{migration}', now())"
    psql(f"CREATE TABLE django_migrations (id, app, name, applied) AS VALUES {rows}")

    process = start("run")

    _progress, line = read_output(process).splitlines()
    assert process.returncode == 1
    assert advice in line
    assert psql("SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == "django_migrations\n"


@pytest.mark.slow
def test_run_refuses_a_full_disk(shared_tmp: Path) -> None:
    script = f'mount -t tmpfs -o size=1m none {shared_tmp} && exec "$@"'
    on_small_disk = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
    if not shutil.which("unshare") or subprocess.run([*on_small_disk, "true"], capture_output=True).returncode:
        pytest.skip("cannot mount a small disk")
    command = [*on_small_disk, sys.executable, "-m", "deadletters.standalone", "run"]

    result = subprocess.run(command, env={**os.environ, "DEADLETTERS_DATA_DIR": shared_tmp}, capture_output=True)

    (line,) = result.stderr.splitlines()
    assert (result.returncode, b"is full" in line) == (1, True)


@pytest.mark.slow
def test_run_names_wrong_settings_and_lets_a_handler_finish(start: Starter, shared_tmp: Path, monkeypatch) -> None:
    (shared_tmp / "slow").mkdir()
    (shared_tmp / "slow" / "handlers.py").write_text(SLOW_HANDLER)
    monkeypatch.chdir(shared_tmp)
    process = start(
        "run",
        DEADLETTERS_APPS="slow",
        DEADLETTERS_ALERTS_URL="json://localhost",
        DEADLETTERS_DATABASE_URL="postgresql:///name",
    )
    output = wait_for_start(process).string
    assert re.findall(r"Did you mean (\w+)", output) == ["DEADLETTERS_ALERT_URL", "DATABASE_URL"]
    read_output(start("manage", "shell", "-c", "import queues; queues.send('slow.Work', {})", DEADLETTERS_APPS="slow"))
    wait_until((shared_tmp / "started").exists, "the handler runs")

    process.terminate()

    read_output(process)
    assert process.returncode == 0
    assert (shared_tmp / "finished").exists()


@pytest.mark.slow
def test_demo_prints_its_password(start: Starter, monkeypatch) -> None:
    monkeypatch.delenv("DEADLETTERS_CAPTURE_CELERY", raising=False)
    process = start("run", DEADLETTERS_DEMO="on")

    assert can_sign_in(*wait_for_start(process, r"(http\S+)  user: (\S+)  password: (\S+)").groups())
    process.terminate()
    read_output(process)


@pytest.mark.slow
def test_restore_fills_only_an_empty_database(start: Starter, shared_tmp: Path) -> None:
    def finish(*arguments: str, **variables: str) -> tuple[str, int]:
        process = start(*arguments, **variables)
        return read_output(process), process.returncode

    psql = ("services", "--", "sh", "-c", 'psql -qAt "$DATABASE_URL" -c "$0"')
    dump, other = shared_tmp / "dump", {"DEADLETTERS_DATA_DIR": str(shared_tmp / "other")}
    assert finish("backup", str(dump))[1] == 1  # There is no database yet.
    finish(*psql, "CREATE TABLE sample AS SELECT 42")
    assert finish("backup", str(dump)) == (f"Backed up the database in {shared_tmp / 'data'} to {dump}.\n", 0)
    assert finish("backup", str(dump), DATABASE_URL="postgresql://127.0.0.1:1/name")[1] == 1

    output, code = finish("restore", str(dump), **other)
    assert (code, "after-restore" in output) == (0, True)
    output, code = finish("restore", str(dump), **other)

    assert (code, output.count("\n"), "must be empty" in output) == (1, 1, True)
    assert finish(*psql, "TABLE sample", **other) == ("42\n", 0)


@pytest.mark.slow
def test_backup_of_an_external_database_uses_the_requested_version(start: Starter, shared_tmp: Path) -> None:
    moved, dump = shared_tmp / "moved", shared_tmp / "dump"
    (moved / "postgres").mkdir(parents=True)
    (moved / "postgres" / "PG_VERSION").write_text("1")
    script = (
        'DEADLETTERS_POSTGRES_VERSION=$(cat "$DEADLETTERS_DATA_DIR/postgres/PG_VERSION") DEADLETTERS_DATA_DIR="$1" '
        '"$0" -m deadletters.standalone backup "$2"'
    )

    process = start("services", "--", "sh", "-c", script, sys.executable, str(moved), str(dump))

    assert read_output(process) == f"Backed up the database at DATABASE_URL to {dump}.\n"
    assert (process.returncode, dump.exists()) == (0, True)


@pytest.mark.slow
def test_installation_shows_and_recovers_a_letter(start: Starter, shared_tmp: Path, monkeypatch) -> None:
    """`.ci/run standalone` runs this test on the wheel, with the libraries that pip chooses."""
    (shared_tmp / "billing").mkdir()
    (shared_tmp / "billing" / "handlers.py").write_text(BROKEN_HANDLER)
    monkeypatch.chdir(shared_tmp)
    monkeypatch.setenv("DEADLETTERS_APPS", "billing")
    for name in ("PYTHONPATH", "DJANGO_SETTINGS_MODULE", "DEADLETTERS_CAPTURE_CELERY"):
        monkeypatch.delenv(name, raising=False)
    process = start("run", DEADLETTERS_LOG_LEVEL="WARNING")
    url = wait_for_start(process)[1]
    browser = sign_in(url, "admin", read_password(shared_tmp / "data"))
    assert browser is not None

    def fetch(path: str) -> str:
        with browser.open(urllib.parse.urljoin(url, path), timeout=TIMEOUT_SECONDS) as response:
            return response.read().decode()

    def manage(*arguments: str) -> None:
        command = start("manage", *arguments)
        output = read_output(command)
        assert command.returncode == 0, output

    assert fetch(BeautifulSoup(fetch("/"), "html.parser").select_one("link[rel=stylesheet]")["href"])
    manage("shell", "-c", "import queues; queues.send('billing.Charge', {})")
    with psycopg.connect(database_url(shared_tmp / "data"), autocommit=True) as database:
        query = "SELECT dead_letter_id FROM wh_dead_letters"
        wait_until(lambda: database.execute(query).fetchall(), "the message is dead-lettered")
        [(letter_id,)] = database.execute(query)
    assert "The card was declined" in fetch(reverse("deadletters:letter_detail", args=[letter_id]))

    (shared_tmp / "fixed").touch()
    manage("dead_letters", "recover", str(letter_id), "--wait")

    imported_module = Path((shared_tmp / "charged").read_text())
    if "TEST_STANDALONE_SCRIPT" in os.environ:
        assert "site-packages" in imported_module.parts
    process.terminate()
    output = read_output(process)
    assert process.returncode == 0, output


def can_sign_in(url: str, user: str, password: str) -> bool:
    return sign_in(url, user, password) is not None


def sign_in(url: str, user: str, password: str) -> urllib.request.OpenerDirector | None:
    """Return an opener that has the session's cookie, or None if the sign-in was refused."""
    cookies = CookieJar()
    browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(cookies))
    page = url + "accounts/login/?next=/admin/"
    browser.open(page).close()
    token = next(cookie.value for cookie in cookies if cookie.name == "csrftoken")
    form = {"login": user, "password": password, "csrfmiddlewaretoken": token or ""}
    with browser.open(urllib.request.Request(page, urllib.parse.urlencode(form).encode())) as response:
        return browser if response.url == url + "admin/" else None


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
@pytest.mark.slow
def test_servers_run_as_current_unprivileged_user(shared_tmp: Path) -> None:
    """Privileges are dropped after the imports, because the interpreter may be readable only by root."""
    os.chown(shared_tmp, 65534, 65534)
    code = (
        "import os, sys, runpy\n"
        "import deadletters.standalone.__main__ as command\n"
        "from deadletters.standalone import backups, commands, run, with_services\n"
        "command.EXTRA_MODULES = ()\n"
        "import encodings.idna, psycopg, redis, psycopg._conninfo_attempts\n"
        "os.setgroups([]); os.setgid(65534); os.setuid(65534)\n"
        "sys.exit(command.main(['services', '--', 'sh', '-c', 'id -u; stat -c %u \"$DEADLETTERS_DATA_DIR\"/*']))"
    )
    environment = os.environ | {"DEADLETTERS_DATA_DIR": str(shared_tmp / "data"), "HOME": str(shared_tmp)}
    environment["DEADLETTERS_CACHE_DIR"] = str(cache_dir())

    result = subprocess.run([sys.executable, "-c", code], env=environment, cwd="/", capture_output=True, text=True)

    assert result.stderr == ""
    assert set(result.stdout.split()) == {"65534"}
    assert result.returncode == 0
