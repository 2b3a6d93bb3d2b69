"""A project's own tests can use the queues and the dashboard, however they set up their database."""

import psycopg
import pytest

from tests.support.host_project import dump_schema, get_conninfo

pytestmark = pytest.mark.slow

SQLITE = 'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}'
SKIP_ALL = 'MIGRATION_MODULES = {app.rpartition(".")[2]: None for app in INSTALLED_APPS}'
SKIP_OURS = 'MIGRATION_MODULES = {"queues": None, "deadletters": None}'
SKIP_DASHBOARD = 'MIGRATION_MODULES = {"deadletters": None}'
NO_MIGRATE = 'DATABASES["default"]["TEST"]["MIGRATE"] = False'
PYTEST = ["-m", "pytest", "-p", "pytest_django.plugin", "-p", "xdist.plugin", "shop/tests.py"]
UNITTEST = ["manage.py", "test", "--noinput"]

HANDLERS = """
from queues import Terminal, handles, projects

applied = []

@handles("shop.ChargeCard")
def charge(message):
    if message.meta.cycle == 1:
        raise Terminal("declined")

@projects("totals", "shop.OrderPlaced", independent_streams=True)
def total(event):
    applied.append(event.payload)
"""
TESTS = """
from django.contrib.auth.models import User
from django.test import TestCase, TransactionTestCase

from deadletters.models import DeadLetter, RecoveryStatus
from queues import append_event, publish, send, testing
from shop.handlers import applied

class Flow:
    def test_first(self):
        applied.clear()
        send("shop.ChargeCard", {})
        publish("shop.Invoice", {}, destination="bank")
        append_event("order-1", "shop.OrderPlaced", 1)
        report = testing.drain()
        self.assertEqual(report.counts, {"success": 2, "terminal": 1})
        self.assertEqual(applied, [1])

        letter, user = DeadLetter.objects.get(), User.objects.create_superuser("olga")
        self.client.force_login(user)
        for page in ["", "letters/", f"letters/{letter.pk}/", "groups/", "runs/", "queues/", "sources/", "audit/"]:
            self.assertEqual(self.client.get(f"/dead-letters/{page}").status_code, 200)
        self.client.post(f"/dead-letters/letters/{letter.pk}/recover")
        testing.drain()
        self.assertEqual(DeadLetter.objects.get().recovery_status, RecoveryStatus.RECOVERED)

    test_second = test_first

class RolledBack(Flow, TestCase):
    pass

class Flushed(Flow, TransactionTestCase):
    serialized_rollback = SERIALIZED
"""


@pytest.fixture
def project(new_host):
    """A project with handlers. The test databases that it keeps are dropped afterwards."""
    new_host.append("shop/handlers.py", HANDLERS)
    new_host.append(
        "mysite/settings.py",
        """
        DATABASES["default"]["TEST"] = {}
        QUEUES["ROUTES"] = {"bank": {"transport": "kombu", "url": CELERY_BROKER_URL}}
        INSTALLED_APPS += ["deadletters.contrib.alerts"]
        DEADLETTERS |= {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"}}
        """,
    )
    new_host.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    yield new_host
    with psycopg.connect(get_conninfo("postgres"), autocommit=True) as connection:
        for suffix in ("", "_1", "_2"):
            connection.execute(f"DROP DATABASE IF EXISTS test_{new_host.database}{suffix}")


@pytest.mark.parametrize(
    ("settings", "command", "is_serialized"),
    [
        pytest.param("", [*PYTEST, "--no-migrations", "--reuse-db"], False, id="pytest"),
        pytest.param("", [*PYTEST, "--no-migrations", "-n", "2"], False, id="xdist"),
        pytest.param("", [*UNITTEST, "--parallel", "2"], True, id="migrated"),
        pytest.param(NO_MIGRATE, [*UNITTEST, "--parallel", "2", "--keepdb"], False, id="no-migrate"),
        pytest.param(SKIP_OURS, [*UNITTEST, "--keepdb"], True, id="ours-serialized"),
        pytest.param(SKIP_ALL, [*UNITTEST, "--keepdb"], True, id="all-serialized"),
    ],
)
def test_hosts_tests_pass(project, settings, command, is_serialized):
    project.append("mysite/settings.py", settings)
    project.append("shop/tests.py", f"SERIALIZED = {is_serialized}\n{TESTS}")

    for _ in range(2 if "--reuse-db" in command or settings == SKIP_OURS else 1):
        result = project.run(*command)

        assert "4 passed" in result.stdout or "Ran 4 tests" in result.stderr


@pytest.mark.parametrize("settings", [SKIP_OURS, SKIP_DASHBOARD], ids=["ours", "dashboard"])
def test_schema_without_migrations_equals_a_migrated_one(new_host, migrated_database, settings):
    new_host.append("mysite/settings.py", settings)

    new_host.manage("migrate", "--run-syncdb")

    assert dump_schema(new_host.database) == dump_schema(migrated_database)
    assert "queues.W010" not in new_host.manage("check", "--database", "default").stderr


def test_disabled_migrations_do_not_upgrade_an_existing_database(old_host):
    old_host.append("mysite/settings.py", SKIP_OURS)
    before = dump_schema(old_host.database)

    assert "upgrade-from-0.6.0.sql" in old_host.manage("migrate", check=False).stderr
    assert dump_schema(old_host.database) == before


def test_tables_that_no_migration_created_are_kept_and_refused(new_host):
    new_host.append("mysite/settings.py", SKIP_OURS)
    new_host.query("CREATE TABLE wh_dead_letters AS SELECT 1")

    result = new_host.manage("migrate", "--run-syncdb", check=False)

    assert "--create-db" in result.stderr
    assert new_host.query("SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == [("wh_dead_letters",)]


@pytest.mark.parametrize("command", [PYTEST, UNITTEST], ids=["pytest", "unittest"])
def test_failed_test_shows_the_handlers_exception(project, migrated_database, command):
    project.append("mysite/settings.py", f'DATABASES["default"]["TEST"]["TEMPLATE"] = "{migrated_database}"')
    project.append("shop/handlers.py", "handles('shop.Ship')(lambda message: {}['address'])")
    project.append(
        "shop/tests.py",
        """
        import logging
        from django.test import TestCase
        from queues import send, testing

        logging.disable()

        class Shipping(TestCase):
            def test_ship(self):
                send("shop.Ship", {})
                assert testing.drain().counts == {"success": 1}
        """,
    )

    result = project.run(*command, check=False)

    assert "KeyError: 'address'" in result.stdout + result.stderr
    assert 'shop/handlers.py", line' in result.stdout + result.stderr


def test_queues_on_sqlite_raise_an_error_with_the_remedy(project):
    project.append("mysite/settings.py", SQLITE)

    errors = project.evaluate("""
        from django.core.exceptions import ImproperlyConfigured
        from queues import append_event, publish, read_stream, send, testing

        result = []
        for call in [
            lambda: send("shop.ChargeCard", {}),
            lambda: publish("shop.Invoice", {}, destination="bank"),
            lambda: append_event("order-1", "shop.OrderPlaced", 1),
            lambda: read_stream("order-1"),
            testing.drain,
        ]:
            try:
                call()
            except ImproperlyConfigured as error:
                result.append(str(error))
    """)

    assert ["PostgreSQL" in error for error in errors] == [True] * 5
