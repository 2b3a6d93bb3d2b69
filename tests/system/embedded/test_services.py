"""Starting and stopping the embedded PostgreSQL and Valkey servers."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import psycopg
import pytest
import redis

from deadletters.standalone.embedded import processes
from deadletters.standalone.embedded.exceptions import StartupError
from deadletters.standalone.embedded.paths import DataPaths
from deadletters.standalone.embedded.services import Services, create_services, lock_data_dir
from deadletters.standalone.embedded.valkey import SETTINGS


@contextmanager
def running(data: Path) -> Iterator[Services]:
    with lock_data_dir(DataPaths(data=data)):
        services = create_services(DataPaths(data=data), database=True, broker=True)
        try:
            services.start()
            yield services
        finally:
            services.stop()
            shutil.rmtree(services.paths.sockets, ignore_errors=True)


def execute(services: Services, statement: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(services.environment["DATABASE_URL"]) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def valkey(services: Services) -> redis.Redis:
    path = unquote(services.environment["CELERY_BROKER_URL"].removeprefix("redis+socket://"))
    return redis.Redis(unix_socket_path=path, single_connection_client=True, decode_responses=True)


def write_sample(services: Services) -> None:
    execute(services, "CREATE TABLE sample AS SELECT 42 AS answer")
    with valkey(services) as client:
        client.rpush("sample", "42")


def assert_sample_exists(services: Services) -> None:
    assert execute(services, "SELECT answer FROM sample") == [(42,)]
    with valkey(services) as client:
        assert client.lrange("sample", 0, -1) == ["42"]


def kill(services: Services) -> None:
    for server in services.servers():
        assert server.process is not None
        server.process.kill()
        server.process.wait()


@pytest.mark.slow
def test_data_survives_kill(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)
        kill(services)

        services.start()

        assert_sample_exists(services)


@pytest.mark.slow
def test_data_survives_restart(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)

    with running(shared_tmp / "data") as restarted:
        assert_sample_exists(restarted)


@pytest.mark.slow
def test_orphaned_servers_are_stopped(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as orphan:
        write_sample(orphan)
        restarted = create_services(DataPaths(data=shared_tmp / "data"), database=True, broker=True)

        restarted.start()

        try:
            assert [server.process.wait(30) for server in orphan.servers() if server.process] == [0, 0]
            assert_sample_exists(restarted)
        finally:
            restarted.stop()


@pytest.mark.slow
def test_reused_pid_is_not_signalled(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)
        kill(services)
        pid_file = shared_tmp / "data" / "postgres" / "postmaster.pid"
        lines = pid_file.read_text().splitlines()
        with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as unrelated:
            pid_file.write_text("\n".join([str(unrelated.pid), *lines[1:]]))

            services.start()

            assert unrelated.poll() is None
            assert_sample_exists(services)
            assert unrelated.stdin is not None
            unrelated.stdin.write(b"\n")


@pytest.mark.slow
def test_data_directories_are_independent(shared_tmp: Path) -> None:
    with running(shared_tmp / "one") as one, running(shared_tmp / "two") as two:
        write_sample(one)

        assert execute(two, "SELECT to_regclass('sample')") == [(None,)]
        with valkey(two) as client:
            assert client.keys() == []


def test_data_directory_lock_is_exclusive(shared_tmp: Path) -> None:
    paths = DataPaths(data=shared_tmp / "data")
    with lock_data_dir(paths) as lock:
        lock.record_owner("http://127.0.0.1:8300/")

        with pytest.raises(StartupError) as error, lock_data_dir(paths):
            pass

    assert "http://127.0.0.1:8300/" in str(error.value)
    assert str(os.getpid()) in str(error.value)


@pytest.mark.slow
def test_incomplete_cluster_is_recreated(shared_tmp: Path) -> None:
    (shared_tmp / "data" / "postgres.new").mkdir(parents=True)
    (shared_tmp / "data" / "postgres.new" / "PG_VERSION").write_text("18\n")

    with running(shared_tmp / "data") as services:
        assert execute(services, "SELECT 1") == [(1,)]


@pytest.mark.slow
def test_missing_password_file_is_regenerated(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)
    (shared_tmp / "data" / "database-password").unlink()

    with running(shared_tmp / "data") as restarted:
        assert_sample_exists(restarted)


@pytest.mark.slow
def test_long_path_uses_fallback_socket_directory(shared_tmp: Path) -> None:
    data = shared_tmp / ("d" * 60) / ("e" * 60)
    with running(data) as services:
        assert execute(services, "SELECT 1") == [(1,)]
        assert not DataPaths(data=data).sockets.is_relative_to(data)


@pytest.mark.slow
def test_path_may_contain_special_characters(shared_tmp: Path) -> None:
    with running(shared_tmp / "Application Support" / 'It\'s 100% "mine", really') as services:
        write_sample(services)
        assert_sample_exists(services)


@pytest.mark.slow
def test_postgres_access_is_restricted(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        names = "listen_addresses", "unix_socket_permissions", "server_encoding", "fsync"
        assert [execute(services, f"SHOW {name}")[0][0] for name in names] == ["", "0700", "UTF8", "on"]
        assert execute(services, "SELECT rolsuper, rolcreatedb FROM pg_roles WHERE rolname = current_user") == [
            (False, True)
        ]
        assert (shared_tmp / "data" / "sockets").stat().st_mode & 0o777 == 0o700
        assert (shared_tmp / "data" / "database-password").stat().st_mode & 0o777 == 0o600
        url = services.environment["DATABASE_URL"].replace("deadletters:", "deadletters:not-")
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(url)


@pytest.mark.slow
def test_valkey_is_persistent_without_eviction(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services, valkey(services) as client:
        names = "appendonly", "appendfsync", "maxmemory-policy", "port"
        assert [client.config_get(name)[name] for name in names] == ["yes", "everysec", "noeviction", "0"]


@pytest.mark.slow
def test_start_waits_until_valkey_has_loaded_its_data(shared_tmp: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with running(shared_tmp / "data") as services:
        with valkey(services) as client, client.pipeline(transaction=False) as pipeline:
            for number in range(30_000):
                pipeline.rpush("backlog", number)
            pipeline.execute()
        services.valkey.stop()
        # Loading now outlasts the timeout. Meanwhile Valkey answers INFO, and refuses most other commands.
        monkeypatch.setitem(SETTINGS, "key-load-delay", "200")
        monkeypatch.setattr("deadletters.standalone.embedded.valkey.START_TIMEOUT_SECONDS", 5)

        services.valkey.start()

        with valkey(services) as client:
            assert client.info()["loading"] == 0
            assert client.llen("backlog") == 30_000


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
@pytest.mark.slow
def test_root_runs_servers_as_dedicated_account(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)
    subprocess.run(["chown", "-R", "nobody", services.paths.postgres, services.paths.valkey], check=True)

    with running(shared_tmp / "data") as services:
        pids = [server.process.pid for server in services.servers() if server.process]
        assert {Path(f"/proc/{pid}").owner() for pid in pids} == {"deadletters"}
        assert {path.owner() for path in services.paths.postgres.iterdir()} == {"deadletters"}
        assert_sample_exists(services)


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_inaccessible_data_directory_is_rejected(shared_tmp: Path) -> None:
    (shared_tmp / "closed").mkdir(mode=0o700)

    with pytest.raises(StartupError, match="cannot enter"), running(shared_tmp / "closed" / "data"):
        pass


def test_symlinked_socket_directory_is_rejected(shared_tmp: Path) -> None:
    data = shared_tmp / "data"
    data.mkdir()
    (data / "sockets").symlink_to(shared_tmp)

    with pytest.raises(StartupError, match="symlink"), running(data):
        pass


@pytest.mark.slow
def test_stop_closes_open_sessions(shared_tmp: Path) -> None:
    with running(shared_tmp / "data") as services, psycopg.connect(services.environment["DATABASE_URL"]) as connection:
        connection.execute("SELECT 1")
        assert services.postgres is not None
        assert services.postgres.process is not None
        process = services.postgres.process

        services.postgres.stop()

        assert process.returncode == 0
        connection.close()


def test_orphans_are_found_by_environment_marker(shared_tmp: Path) -> None:
    command = [sys.executable, "-c", "print('up', flush=True); input()"]
    marked = os.environ | {processes.CHILD_MARKER_ENV: str(shared_tmp)}
    with subprocess.Popen(command, env=marked, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as orphan:
        assert orphan.stdout is not None
        orphan.stdout.readline()

        assert list(processes.find_orphans(shared_tmp)) == [orphan.pid]
        assert list(processes.find_orphans(shared_tmp / "other")) == []
        orphan.send_signal(signal.SIGTERM)


@pytest.mark.slow
def test_start_waits_until_postgres_has_recovered(shared_tmp: Path, monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    with running(shared_tmp / "data") as services:
        write_sample(services)
        services.postgres.stop()
        # Recovery now outlasts the timeout, because PostgreSQL asks this slow archive for several files.
        (services.paths.postgres / "recovery.signal").touch()
        with (services.paths.postgres / "postgresql.auto.conf").open("a") as file:
            file.write("restore_command = 'sleep 2; false'\nhot_standby = off\n")
        monkeypatch.setattr("deadletters.standalone.embedded.postgres.START_TIMEOUT_SECONDS", 5)
        capsys.readouterr()

        services.postgres.start()

        assert_sample_exists(services)
        assert capsys.readouterr().err.count("recovering") == 1
