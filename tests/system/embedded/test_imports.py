"""The imports, checks and logs of the stand-alone product's processes at their start."""

import os
import secrets
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

START_WORKER = "from deadletters.standalone.celery import app; app.loader.import_default_modules()"


def run_python(code, **variables):
    variables |= {"DJANGO_SETTINGS_MODULE": "deadletters.standalone.settings"}
    environment = {name: value for name, value in os.environ.items() if name != "CELERY_SKIP_CHECKS"} | variables
    command = [sys.executable, "-c", f"{code}; import sys; print(*sys.modules)"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)


def test_worker_does_not_load_the_web_application():
    modules = set(run_python(START_WORKER).stdout.split())

    assert "deadletters.tasks" in modules
    assert not modules & {"deadletters.urls", "rest_framework.views", "granian"}


def test_worker_still_rejects_an_invalid_connector(tmp_path):
    (tmp_path / "config.toml").write_text('[connectors.jobs]\nbackend = "no.such.Connector"\n')

    result = run_python(START_WORKER, DEADLETTERS_CONFIG=str(tmp_path / "config.toml"))

    assert result.returncode == 1
    assert "No module named" in result.stderr.splitlines()[-1]


def test_launcher_does_not_load_the_web_server_or_the_orm():
    modules = set(run_python("import deadletters.standalone.run").stdout.split())

    assert "deadletters.standalone.run" in modules
    assert not modules & {"django.db", "granian"}


def test_debug_log_does_not_quote_the_alert_url():
    secret = secrets.token_hex()
    send = (
        "from deadletters.contrib.alerts import channels as c; c.send('default', c.Notification(title='Hi', body='Hi'))"
    )
    url = f"json://127.0.0.1:1/{secret}?+X-Key={secret}"

    result = run_python(f"{START_WORKER}; {send}", DEADLETTERS_ALERT_URL=url, DEADLETTERS_LOG_LEVEL="debug")

    assert ("AlertNotSent" in result.stderr, secret in result.stderr) == (True, False)


@pytest.mark.parametrize(
    ("package", "name", "module"),
    [
        ("queues", "send", "queues.inbox"),
        ("deadletters.connectors", "confirm_recovery", "deadletters.connectors.receipts"),
        ("deadletters.connectors.celery", "CeleryConnector", "deadletters.connectors.celery.connector"),
        ("deadletters.contrib.kafka", "KafkaConnector", "deadletters.contrib.kafka.connector"),
    ],
)
def test_public_name_is_listed_before_django_starts_and_imported_on_first_use(package, name, module):
    result = run_python(
        f"import sys, django, {package} as package; assert {name!r} in dir(package);"
        f"assert {module!r} not in sys.modules; django.setup();"
        f"assert django.utils.module_loading.import_string('{package}.{name}').__module__ == {module!r}"
    )

    assert result.returncode == 0, result.stderr


def test_async_function_can_be_mocked_before_its_first_use():
    result = run_python(
        "import asyncio, django, queues; from unittest import mock; django.setup();"
        " mock.patch('queues.asend').start(); asyncio.run(queues.asend('shop.Order', 1))"
    )

    assert result.returncode == 0, result.stderr


def test_admin_does_not_load_its_services_when_django_starts():
    modules = set(run_python("import django; django.setup()").stdout.split())

    assert "deadletters.admin.lazy" in modules
    assert not modules & {"deadletters.recovery.policies.forms", "deadletters.groups.services", "confluent_kafka"}


@pytest.mark.parametrize(
    "code",
    [
        "import django; django.setup()",
        START_WORKER,
        "from celery import Celery; from deadletters.client import connect; connect(Celery())",
    ],
    ids=["django", "worker", "client"],
)
def test_start_is_refused_if_all_imports_are_lazy(code):
    result = run_python(code, PYTHON_LAZY_IMPORTS="all")

    assert result.returncode == 1
    assert "PYTHON_LAZY_IMPORTS" in result.stderr.splitlines()[-1]
