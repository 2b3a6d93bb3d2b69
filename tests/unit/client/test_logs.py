"""The client's log, under the logging set-ups of applications."""

import logging
import subprocess
import sys
from secrets import token_hex
from unittest.mock import Mock

import pytest

from deadletters.client import logs
from deadletters.client.hooks.caught import current_errors
from deadletters.common.log_records import RecordFactory
from tests.support.workers import ROOT, TIMEOUT

WORKER = """
import logging, logging.config, os, sys
from celery import Celery, signals
from deadletters.client import connect

app = Celery(broker="memory://")
{setup}
signals.worker_ready.connect(lambda **_: sys.exit(), weak=False)
app.worker_main(["worker", "--pool=solo", *sys.argv[1:]])
"""
SETUPS = {
    "standard error": lambda logger, handler: None,
    "disabled": lambda logger, handler: setattr(logger, "disabled", True),
    "logger's level": lambda logger, handler: logger.parent.setLevel(logging.CRITICAL),
    "handler's level": lambda logger, handler: handler.setLevel(logging.CRITICAL),
    "logger's filter": lambda logger, handler: logger.addFilter(lambda record: False),
    "handler's filter": lambda logger, handler: handler.addFilter(lambda record: False),
    "broken filter": lambda logger, handler: handler.addFilter(lambda record: record.request),
    "no handler": lambda logger, handler: logger.parent.removeHandler(handler),
    "null handler": lambda logger, handler: vars(logger).update(handlers=[logging.NullHandler()], propagate=False),
    "standard output": lambda logger, handler: handler.setStream(sys.__stdout__),
}


@pytest.mark.parametrize("setup", SETUPS)
def test_line_is_on_standard_error_once(capfd, setup):
    logger, handler = logging.getLogger(text := token_hex()[:20]), logging.StreamHandler(sys.__stderr__)
    logger.parent = logging.RootLogger(logging.WARNING)
    logger.parent.addHandler(handler)
    SETUPS[setup](logger, handler)

    logs.ClientLog(logger).error("Problem %s", text)

    assert capfd.readouterr().err.count(f"Problem {text}") == 1


@pytest.mark.parametrize(("seconds", "lines"), [(3600, logs.MAX_REPEATS), (0, 10)])
def test_repeats_are_limited_for_a_while(capfd, monkeypatch, seconds, lines):
    monkeypatch.setattr(logs, "REPEAT_SECONDS", seconds)
    text = token_hex()

    for _ in range(10):
        logs.log.error(text)

    assert capfd.readouterr().err.count(text) == lines


def test_secrets_reach_neither_standard_error_nor_handlers(capfd, caplog):
    secret = token_hex(24)

    logs.log.error("%s %s", f"dls_shop_{secret}", f"amqp://shop:a@/{secret}@host")
    with pytest.raises(ValueError, match=secret):
        logs.log_hook_errors(float)(f"x{secret}")

    for output in (capfd.readouterr().err, caplog.text):
        assert (secret in output, "@host" in output, "ValueError" in output) == (False, True, True)


def test_line_is_not_a_logged_error_of_the_running_task(request):
    factory, previous = logging.getLogRecordFactory(), current_errors.set(errors := Mock())
    request.addfinalizer(lambda: (logging.setLogRecordFactory(factory), current_errors.reset(previous)))
    logging.setLogRecordFactory(RecordFactory(logging.LogRecord))

    logs.log.error(token_hex())
    logging.getLogger("shop").error("declined")

    assert [call.args[0].name for call in errors.add_record.call_args_list] == ["shop"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setup", "options", "text"),
    [
        ("connect(app, url='http://localhost:1'); logging.config.dictConfig({'version': 1})", [], "DEADLETTERS_TOKEN"),
        ("connect(app); logging.disable()", [], "DEADLETTERS_URL"),
        ("connect(Celery()); signals.setup_logging.connect(lambda **_: 1, weak=False)", [], "connect()"),
        (
            "connect(app, url='x'); sys.modules['deadletters.client.hooks.worker'] = None",
            ["--logfile=/dev/null"],
            "ModuleNotFoundError",
        ),
        (
            (
                "connect(app, url='x')\nfrom celery.concurrency.base import BasePool\nclass Own(BasePool): pass\n"
                "app.conf.worker_pool = Own"
            ),
            ["--pool=prefork"],
            "Own is not supported",
        ),
        (
            (
                "connect(app, url='x', logged_errors={'*': 'all'})\n@app.task\ndef send(): pass\n"
                "logger = logging.getLogger('shop.mail'); logging.config.dictConfig({'version': 1})"
            ),
            [],
            "shop.mail",
        ),
    ],
    ids=["wrong token", "no settings", "other app", "failed set-up", "unknown pool", "disabled logger"],
)
def test_worker_says_once_why_it_captures_nothing(tmp_path, setup, options, text):
    command = [sys.executable, "-c", WORKER.format(setup=setup), *options]

    result = subprocess.run(
        command, env={"TMPDIR": str(tmp_path)}, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT, check=False
    )

    assert result.stderr.count(text) == 1, result.stderr
