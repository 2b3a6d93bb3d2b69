"""What the processes of the stand-alone product load, check and log when they start."""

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
