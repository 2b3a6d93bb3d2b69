"""A restore, a move or a disposable database neither repeats nor loses work."""

import gzip
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connection

from deadletters.standalone import run
from deadletters.standalone.embedded.exceptions import StartupError
from tests.support.host_project import ROOT, HostProject, create_database, create_host_project, get_conninfo, load_dump
from tests.support.launcher import TIMEOUT_SECONDS, Starter, get_free_port
from tests.support.workers import database_url
from tests.system.host.test_stored_data import HANDLERS, SETTINGS, read_handled

pytestmark = pytest.mark.slow

ACTIVE_PAUSES = "SELECT source FROM queues_pauses WHERE until IS NULL ORDER BY 1"
EVERYTHING = [("recovery",), ("wh_inbox",), ("wh_outbox",), ("wh_perspective_events",)]
CONNECTORS = {
    "rabbitmq": 'backend = "deadletters.contrib.rabbitmq.RabbitMQConnector"\n'
    'options = { url = "amqp://127.0.0.1:1//", queues = ["orders.dlq"] }',
    "celery": 'backend = "deadletters.connectors.celery.CeleryConnector"',
}


def get_url(database: str) -> str:
    return database_url().replace(f"/{connection.settings_dict['NAME']}", f"/{database}")


def finish(start: Starter, *arguments: str, **variables: str) -> tuple[str, int]:
    process = start(*arguments, **variables)
    return process.communicate(timeout=TIMEOUT_SECONDS)[0], process.returncode


def restore(start: Starter, host: HostProject, version: str, statement: str = "SELECT") -> str:
    """Restore the stored database of a version, after changing it with `statement`, and return the output."""
    dump = host.directory / "dump"
    with create_database() as database:
        script = gzip.decompress((ROOT / f"tests/system/host/{version}.sql.gz").read_bytes()).decode()
        load_dump(database, f"{script}\n{statement};")
        subprocess.check_call(["pg_dump", "--format=custom", f"--file={dump}", get_conninfo(database)])
    output, code = finish(start, "restore", str(dump), DATABASE_URL=get_url(host.database))
    assert code == 0, output
    return output


def test_restored_messages_wait_until_they_are_resumed(start: Starter, tmp_path: Path) -> None:
    with create_host_project(tmp_path) as host:
        output = restore(start, host, "0.8.0", "CREATE TABLE public.handled (position serial, order_id int)")
        host.append("mysite/settings.py", SETTINGS)
        host.append("shop/handlers.py", HANDLERS)
        host.manage("migrate")

        host.manage("queues", "drain", "all", "--until-empty")

        assert read_handled(host) == []
        assert output.index("after-restore") < output.index("resume")
        host.evaluate("""
            from django.core.management import call_command

            call_command("dead_letters", "after-restore")
            for target in ("recovery", "inbox", "outbox", "perspectives"):
                call_command("dead_letters", "resume", target)
            call_command("queues", "drain", "all", "--until-empty")
        """)
        assert host.query(ACTIVE_PAUSES) == []
        assert {11, 32} <= set(read_handled(host))


@pytest.mark.parametrize("version", ["0.6.0", "0.7.0"])
def test_older_dump_is_restored_and_paused_despite_an_ended_pause(start: Starter, tmp_path: Path, version: str) -> None:
    ended_pause = """
        INSERT INTO public.queues_pauses (source, kind, paused_by, until)
        VALUES ('recovery', 'recovery', 'ann (command line)', now())
    """
    with create_host_project(tmp_path) as host, pytest.MonkeyPatch.context() as patch:
        patch.setenv("LOGNAME", "ann")

        restore(start, host, version, ended_pause)

        assert host.query(ACTIVE_PAUSES) == EVERYTHING


def test_moved_database_starts_only_after_its_marker_is_deleted(start: Starter, shared_tmp: Path, run_failing) -> None:
    dump = shared_tmp / "dump"
    finish(start, "services", "--", "true")
    finish(start, "backup", str(dump))
    with create_database() as database:
        (shared_tmp / "damaged").write_text("not a dump")
        assert finish(start, "restore", str(shared_tmp / "damaged"), DATABASE_URL=get_url(database))[1] == 1
        assert finish(start, "services", "--", "true") == ("", 0)

        assert finish(start, "restore", str(dump), DATABASE_URL=get_url(database))[1] == 0

        assert finish(start, "services", "--", "true", DATABASE_URL=get_url(database)) == ("", 0)
    output, code = finish(start, "services", "--", "true")
    assert code == 1
    assert run_failing("run") == output
    (marker,) = [path for word in output.split() if (path := Path(word.rstrip("."))).is_file()]
    marker.unlink()
    assert finish(start, "services", "--", "true") == ("", 0)


def test_restore_into_the_running_embedded_database_is_no_move(start: Starter, shared_tmp: Path) -> None:
    script = '"$0" -m deadletters.standalone backup "$1" && "$0" -m deadletters.standalone restore "$1"'

    assert finish(start, "services", "--", "sh", "-c", script, sys.executable, str(shared_tmp / "dump"))[1] == 0

    assert finish(start, "services", "--", "true") == ("", 0)


class Started(Exception):
    pass


@pytest.mark.parametrize(
    ("connector", "is_chosen", "outcome"),
    [("rabbitmq", False, StartupError), ("rabbitmq", True, Started), ("celery", False, Started)],
)
def test_run_refuses_to_move_messages_into_a_disposable_default_database(
    shared_tmp: Path, monkeypatch, connector: str, is_chosen: bool, outcome: type[Exception]
) -> None:
    def start_processes(*_arguments: object) -> None:
        raise Started

    (shared_tmp / "config.toml").write_text(f"[connectors.orders]\n{CONNECTORS[connector]}\n")
    monkeypatch.setenv("DEADLETTERS_CONFIG", str(shared_tmp / "config.toml"))
    monkeypatch.setenv("DEADLETTERS_PORT", str(get_free_port()))
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE")
    if is_chosen:
        monkeypatch.setenv("DEADLETTERS_DATA_DIR", str(shared_tmp / "data"))
    monkeypatch.setattr(run, "data_dir", lambda _configured: shared_tmp / "data")  # The default of a container.
    monkeypatch.setattr(run, "_start", start_processes)

    with pytest.raises(outcome, match="orders.*DEADLETTERS_DATA_DIR" if outcome is StartupError else None):
        run.run()
