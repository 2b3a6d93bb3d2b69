"""The loggers mask events before a project's own processors see them."""

import logging

import pytest
import structlog
from django.conf import settings
from structlog.testing import capture_logs

from queues.logs import MAX_VALUE_LENGTH, get_logger
from queues.masking.text import MASK

SECRET = "hunter2" * 2
URL = f"amqp://shop:{SECRET}@broker/"


@pytest.mark.parametrize("padding", [0, MAX_VALUE_LENGTH - 20, 1_000_000])
def test_value_is_masked_before_it_is_truncated(padding):
    with capture_logs() as events:
        get_logger("test").warning("refused", error=" " * padding + URL, attempts=3)

    (event,) = events
    assert "hunter" not in event["error"]
    assert len(event["error"]) < MAX_VALUE_LENGTH + 100
    assert (event["event"], event["log_level"], event["attempts"]) == ("refused", "warning", 3)


@pytest.mark.parametrize("method", ["exception", "error"])
def test_exception_is_passed_on_as_masked_text(method):
    with capture_logs() as events:
        try:
            raise RuntimeError("not sent") from ConnectionError(URL)
        except RuntimeError:
            getattr(get_logger("test"), method)("refused", exc_info=True)

    (event,) = events
    assert not event.get("exc_info")
    assert f"ConnectionError: amqp://shop:{MASK}@broker/" in event["exception"]
    assert "RuntimeError: not sent" in event["exception"]


def test_events_reach_logging_if_structlog_is_not_configured(monkeypatch, caplog):
    monkeypatch.setattr(structlog, "is_configured", lambda: False)
    try:
        raise ConnectionError(URL)
    except ConnectionError:
        get_logger("test").exception("refused", queue="orders")

    (record,) = caplog.records
    assert (record.name, record.levelname) == ("test", "ERROR")
    assert not record.exc_info
    assert record.getMessage().startswith("refused queue='orders'\nTraceback")
    assert SECRET not in record.getMessage()


def test_stand_alone_product_masks_the_records_of_other_libraries():
    options = dict(settings.LOGGING["formatters"]["structlog"])
    formatter: structlog.stdlib.ProcessorFormatter = options.pop("()")(**options)
    error = ConnectionError(URL)
    record = logging.LogRecord("celery", logging.ERROR, "", 0, "Lost %s", (URL,), (type(error), error, None))

    text = formatter.format(record)

    assert SECRET not in text
    assert text.count(MASK) == 2


@pytest.mark.parametrize(("task", "is_logged"), [("queues.tick", False), ("deadletters.recover_due", True)])
def test_stand_alone_beat_logs_every_task_except_the_tick(task, is_logged):
    record = logging.makeLogRecord({"msg": "Scheduler: Sending due task %s (%s)", "args": ("entry", task)})

    assert bool(logging.getLogger("celery.beat").filter(record)) is is_logged


def test_values_cannot_control_a_terminal_or_start_a_line():
    with capture_logs() as events:
        get_logger("test").error("failed", message_type="a\x1b[2J\x9b\nb", exc_info=ValueError("\x1b[2J"))

    (event,) = events
    assert event["message_type"] == r"a\x1b[2J\x9b\nb"
    assert event["exception"] == r"ValueError: \x1b[2J"
