"""The limits that are in effect on real connections, at both ends."""

import os
import re
import socket
import subprocess
import sys
import tempfile
from ast import literal_eval
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from celery import Celery
from django.db import ConnectionHandler, connections
from kombu.exceptions import OperationalError

from deadletters.standalone.embedded import postgres
from deadletters.standalone.embedded.paths import DataPaths, make_data_dir
from deadletters.standalone.embedded.services import create_services
from deadletters.standalone.environment import database_settings
from queues.db import use_unpooled_connection
from queues.drainer.session import Session, build_reset_sql
from tests.support.launcher import get_free_port
from tests.support.pgbouncer import run_pgbouncer

pytestmark = [
    pytest.mark.slow,
    pytest.mark.django_db,
    pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's socket options"),
]

DEFAULTS = (5, 2, 5, 15_000)


@pytest.fixture(scope="module")
def url():
    """The URL of a PostgreSQL that listens on TCP. Keepalives do not apply to a Unix socket."""
    port = str(get_free_port())
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        services = create_services(DataPaths(data=make_data_dir(Path(directory, "data"))), database=True, broker=False)
        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("PGPORT", port)
                patch.setattr(postgres, "SETTINGS", postgres.SETTINGS | {"listen_addresses": "127.0.0.1", "port": port})
                services.start()
            database = database_settings(services.environment["DATABASE_URL"])
            yield f"postgresql://{database['USER']}:{database['PASSWORD']}@127.0.0.1:{port}/{database['NAME']}"
        finally:
            services.stop()


@pytest.fixture
def silent_address():
    """The address of a server that accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


def connect(url, **changes):
    connection = ConnectionHandler({"default": database_settings(url) | changes})["default"]
    connection.ensure_connection()
    return closing(connection)


def read_socket(descriptor):
    options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT)
    with socket.socket(fileno=os.dup(descriptor)) as copy:
        assert copy.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        return tuple(copy.getsockopt(socket.IPPROTO_TCP, option) for option in options)


def read_both_ends(session):
    names = ("keepalives_idle", "keepalives_interval", "keepalives_count", "user_timeout")
    rows = [session.execute(f"SHOW tcp_{name}").pgresult.get_value(0, 0) for name in names]
    return read_socket(session.fileno()), tuple(map(int, rows))


@pytest.mark.parametrize(
    ("query", "client", "server"),
    [
        ("", DEFAULTS, DEFAULTS),
        ("?keepalives_idle=60&tcp_user_timeout=0", (60, 2, 5, 0), (60, 2, 5, 0)),
        ("?options=-c%20tcp_keepalives_count%3D9", DEFAULTS, (5, 2, 9, 15_000)),
    ],
)
def test_both_ends_have_keepalives_that_the_url_overrides(url, query, client, server):
    with connect(url + query, AUTOCOMMIT=False) as connection:
        connection.rollback()

        assert read_both_ends(connection.connection) == (client, server)


def test_handlers_of_a_host_project_keep_the_defaults_after_a_reset(url, monkeypatch):
    host_database = connections.settings["default"] | database_settings(url) | {"OPTIONS": {}}
    monkeypatch.setitem(connections.settings, "default", host_database)

    def deliver():
        with closing(use_unpooled_connection()):
            session = Session(build_reset_sql(), pooled=True)
        session.connection.close_pool()
        try:
            session.connection.ensure_connection()
            session.clean_up()
            with session.connection.cursor() as cursor:
                return read_both_ends(cursor.connection)
        finally:
            session.connection.close()
            session.connection.close_pool()

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(deliver).result() == (DEFAULTS, DEFAULTS)


@pytest.mark.parametrize("pool_mode", ["session", "transaction"])
def test_pgbouncer_accepts_the_defaults(url, pool_mode):
    with (
        run_pgbouncer(database_settings(url), pool_mode) as port,
        connect(re.sub(r":\d+/", f":{port}/", url)) as connection,
    ):
        client, server = read_both_ends(connection.connection)

    assert client == DEFAULTS
    assert server == DEFAULTS or pool_mode == "transaction"


def test_list_of_hosts_skips_a_silent_one_and_requires_a_primary(url, silent_address):
    with connect(url.replace("@", f"@{silent_address},")) as connection:
        parameters = connection.connection.info.get_parameters()

    assert (parameters["connect_timeout"], parameters["target_session_attrs"]) == ("2", "read-write")


def create_app(monkeypatch, broker_url):
    monkeypatch.setenv("CELERY_BROKER_URL", broker_url)
    script = "from deadletters.standalone import settings; print(settings.CELERY_BROKER_TRANSPORT_OPTIONS)"
    options = literal_eval(subprocess.check_output([sys.executable, "-c", script], text=True))
    return Celery(set_as_current=False, fixups=[], broker_transport_options=options)


@pytest.mark.parametrize("scheme", ["redis", "amqp"])
def test_publishing_to_a_silent_broker_fails(monkeypatch, silent_address, scheme):
    monkeypatch.setenv("DEADLETTERS_BROKER_OPTIONS", '{"socket_timeout": 0.1, "connect_timeout": 0.1}')

    with create_app(monkeypatch, f"{scheme}://{silent_address}") as app, pytest.raises(OperationalError):
        app.send_task("shop.charge", ignore_result=True)


def test_connection_to_rabbitmq_has_keepalives_and_waits_for_confirmations(monkeypatch, rabbitmq_url):
    with create_app(monkeypatch, rabbitmq_url) as app, app.connection_for_write() as broker:
        connection = broker.connection

        assert (read_socket(connection.sock.fileno()), connection.read_timeout) == (DEFAULTS, 10)
        assert connection.confirm_publish
