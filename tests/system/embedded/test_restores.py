"""A logical restore pauses all work once. Other ways of copying or rewriting a database pause nothing."""

import shutil
import subprocess
from contextlib import contextmanager

import psycopg
import pytest

from deadletters.standalone.embedded.paths import DataPaths
from deadletters.standalone.embedded.services import create_services
from deadletters.standalone.embedded.urls import DATABASE, ROLE, database_password, database_url
from tests.support.host_project import create_host_project
from tests.support.workers import eventually
from tests.system.embedded.test_data_safety import ACTIVE_PAUSES, EVERYTHING
from tests.system.host.test_stored_data import HANDLERS

pytestmark = pytest.mark.slow

SEND = "import queues; queues.send('shop.ChargeCard', {'order': 1})"
RESUME = "DELETE FROM queues_pauses"


class Site:
    """A host project with a PostgreSQL cluster of its own, which a test can replace while the address stays."""

    def __init__(self, host, data):
        self.host, self.data = host, data
        self.dump = data.parent / "dump"
        self.postgres = create_services(DataPaths(data=data), database=True, broker=False, durable=False).postgres
        self.postgres.start()
        config = {"HOST": str(self.postgres.paths.sockets), "PORT": "", "NAME": DATABASE}
        config |= {"USER": ROLE, "PASSWORD": database_password(data)}
        host.append("mysite/settings.py", f"DATABASES['default'] |= {config!r}")
        host.append("shop/handlers.py", HANDLERS)

    def query(self, statement):
        with psycopg.connect(database_url(self.data), autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def migrate(self):
        self.host.manage("migrate")
        self.query("CREATE TABLE handled (order_id int)")

    def drain(self):
        """Run a worker, and return the number of messages that this database has seen succeed."""
        self.host.manage("queues", "drain", "all", "--until-empty")
        return len(self.query("TABLE handled"))

    def run(self, program, *arguments, **options):
        subprocess.run([self.postgres.bin_dir / program, *arguments], check=True, **options)

    def back_up(self):
        self.run("pg_dump", "--format=custom", f"--file={self.dump}", database_url(self.data))

    def restore(self, *options):
        self.run("pg_restore", "--no-owner", *options, f"--dbname={database_url(self.data)}", self.dump)

    def replace_cluster(self, directory=None):
        """Start the cluster in `directory` instead of the present one, or else a new cluster."""
        self.postgres.stop()
        shutil.rmtree(self.postgres.paths.postgres)
        if directory:
            subprocess.run(["cp", "-a", directory, self.postgres.paths.postgres], check=True)
        self.postgres.start()

    def copy_cluster(self, directory):
        self.postgres.stop()
        subprocess.run(["cp", "-a", self.postgres.paths.postgres, directory], check=True)
        self.postgres.start()

    @property
    def superuser(self):
        password = (self.data / "superuser-password").read_text().strip()
        return {"PGHOST": str(self.postgres.paths.sockets), "PGUSER": "postgres", "PGPASSWORD": password}

    @property
    def as_server_user(self):
        user = self.postgres.server_user
        return {"env": self.superuser, "cwd": self.postgres.paths.sockets} | ({"user": user.uid} if user else {})


@pytest.fixture
def site(tmp_path, shared_tmp):
    (shared_tmp / "data").mkdir()
    with create_host_project(tmp_path) as host, stopping(Site(host, shared_tmp / "data")) as site:
        yield site


@contextmanager
def stopping(site):
    try:
        yield site
    finally:
        site.postgres.stop()


@pytest.fixture
def queued(site):
    """The site, migrated and with one queued payment."""
    site.migrate()
    site.host.evaluate(SEND)
    return site


@pytest.mark.parametrize("has_image", [pytest.param(False, marks=pytest.mark.essential), True], ids=["new", "cloned"])
def test_each_restore_into_a_fresh_cluster_pauses_once(site, shared_tmp, has_image):
    image = shared_tmp / "image" if has_image else None  # Its clones share a system identifier.
    if image:
        site.copy_cluster(image)
    site.migrate()
    site.host.evaluate(SEND)

    for _restore in range(2):
        site.back_up()
        site.replace_cluster(image)
        site.restore("--single-transaction")

        assert site.drain() == 0
        assert site.query(ACTIVE_PAUSES) == EVERYTHING
        site.query(RESUME)

    assert site.drain() == 1


def test_restore_pauses_a_worker_that_only_reconnects(site):
    site.migrate()
    site.host.start_worker_and_beat()
    site.host.evaluate(SEND)
    eventually(lambda: site.query("TABLE handled"), "the worker to start")
    site.host.evaluate("import datetime; " + SEND.replace("})", "}, delay=datetime.timedelta(days=1))"))
    site.back_up()

    site.replace_cluster()
    site.restore()
    site.query("UPDATE wh_inbox SET scheduled_for = now()")

    eventually(lambda: site.query(ACTIVE_PAUSES) == EVERYTHING, "the pause")
    assert site.query("SELECT count(*) FROM wh_inbox WHERE lease_token IS NULL") == [(1,)]
    site.query(RESUME)
    eventually(lambda: len(site.query("TABLE handled")) == 2, "the worker to continue")


def test_promoted_standby_is_not_paused(queued):
    standby = queued.postgres.paths.sockets / "standby"
    queued.run(
        "pg_basebackup", "--write-recovery-conf", "--checkpoint=fast", "-N", "-D", standby, **queued.as_server_user
    )
    queued.replace_cluster(standby)
    assert queued.query("SELECT pg_is_in_recovery()") == [(True,)]

    queued.run("pg_ctl", "promote", "-D", queued.postgres.paths.postgres, **queued.as_server_user)

    assert queued.drain() == 1


def test_upgraded_cluster_is_not_paused_even_after_a_rewrite(queued):
    old, new = queued.postgres.paths.sockets / "old", queued.postgres.paths.postgres
    queued.copy_cluster(old)
    queued.replace_cluster()
    queued.run("psql", "-c", f"DROP DATABASE {DATABASE}", "-c", f"DROP ROLE {ROLE}", "postgres", env=queued.superuser)
    queued.postgres.stop()
    options = queued.as_server_user | {"env": queued.superuser | {"PGHOST": ""}}
    queued.run("pg_upgrade", "-N", "-b", queued.postgres.bin_dir, "-d", old, "-D", new, "-U", "postgres", **options)
    queued.postgres.start()

    assert queued.drain() == 1
    queued.query("UPDATE queues_identity SET id = id")
    queued.host.evaluate(SEND)
    assert queued.drain() == 2


def test_fixtures_and_template_copies_are_not_paused(site, tmp_path):
    site.migrate()
    site.host.evaluate(SEND)
    exclusions = ["--exclude", "contenttypes", "--exclude", "auth.permission"]
    site.host.manage("dumpdata", "--natural-foreign", *exclusions, "--output", "data.json")
    site.replace_cluster()
    site.migrate()
    site.host.manage("flush", "--no-input")
    site.host.manage("loaddata", "data.json")
    copying = [f"ALTER DATABASE {DATABASE} RENAME TO old", f"CREATE DATABASE {DATABASE} TEMPLATE old OWNER {ROLE}"]
    site.run("psql", "-v", "ON_ERROR_STOP=1", "-c", copying[0], "-c", copying[1], "postgres", env=site.superuser)
    site.query("VACUUM FULL")

    assert site.drain() == 1


def test_restore_command_pauses_only_once(queued, start):
    queued.back_up()
    queued.replace_cluster()

    process = start("restore", str(queued.dump), DATABASE_URL=database_url(queued.data))
    assert process.wait() == 0

    assert queued.query(ACTIVE_PAUSES) == EVERYTHING
    queued.query(RESUME)
    assert queued.drain() == 1
