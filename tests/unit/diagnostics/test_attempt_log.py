"""The log records that an attempt keeps."""

import asyncio
import copy
import logging
import weakref
from contextlib import suppress
from io import StringIO
from logging.handlers import QueueHandler, QueueListener
from queue import Queue
from uuid import uuid4

import gevent
import pytest
import structlog
from celery.exceptions import SoftTimeLimitExceeded

from deadletters.common.diagnostics.attempt_log import AttemptLog, current_log
from deadletters.common.failures.failure import Failure
from deadletters.common.log_records import RecordFactory, is_own_logging

PACKAGES = "/venv/lib/python3.15/site-packages"


@pytest.fixture
def logger(monkeypatch):
    factory = logging.getLogRecordFactory()
    monkeypatch.setattr(RecordFactory, "count", 0)
    monkeypatch.setattr(logging, "raiseExceptions", False)
    RecordFactory.install()
    logger = logging.getLogger(f"shop{uuid4().hex}")
    logger.parent = None  # pytest adds its own handlers to a logger that does not propagate.
    logger.setLevel(logging.DEBUG)
    logger.addHandler(logging.StreamHandler(StringIO()))
    yield logger
    logging.setLogRecordFactory(factory)


def read(log, trace=""):
    return [line.message for line in log.attach(Failure(message="", trace=trace), None).diagnostics.log]


def capture(function, *, is_full=False, trace=""):
    log = AttemptLog(is_full=is_full)
    with current_log.set(log):
        function()
    return read(log, trace)


def log_from(logger, file, text):
    logger.handle(logger.makeRecord(logger.name, logging.WARNING, file, 1, text, (), None))


@pytest.mark.parametrize(("is_full", "expected"), [(False, ["warning 1"]), (True, ["info", "warning 1", "library"])])
def test_level_selects_the_records_but_never_ours_or_those_of_celery(logger, is_full, expected):
    def work():
        logger.debug("debug")
        logger.info("info")
        logger.warning("warning %d", 1)
        log_from(logger, f"{PACKAGES}/urllib3/util.py", "library")
        log_from(logger, f"{PACKAGES}/celery/app/trace.py", "report")
        with is_own_logging.set(True):
            logger.error("ours")

    assert capture(work, is_full=is_full) == expected


def test_installed_application_keeps_its_records_however_much_a_library_logs(logger):
    def work():
        log_from(logger, f"{PACKAGES}/shop/prices.py", "own")
        for _ in range(50):
            log_from(logger, f"{PACKAGES}/urllib3/util.py", "library")

    assert capture(work, trace=f'  File "{PACKAGES}/shop/tasks.py", line 1, in pay\n    parse()') == ["own"]


def test_last_20_formatted_records_are_kept_and_earlier_arguments_are_freed(logger):
    logger.addFilter(lambda record: record.msg != "rejected")

    def work():
        argument = set()
        reference = weakref.ref(argument)
        logger.warning("%s", argument)
        del argument
        for number in range(100):
            logger.warning("%d", number)
            logger.warning("rejected")
        assert reference() is None

    assert capture(work) == [str(number) for number in range(80, 100)]


def test_oversized_record_is_dropped_whole_and_control_characters_are_escaped(logger):
    def work():
        logger.warning("start" * 2_000_000)
        logger.warning("\x1b[31mred\x1b[0m \x00 <b>")

    assert capture(work) == ["(10,000,000 characters, too long to store)", r"red \x00 <b>"]


def redact(record):
    record.args = ("hidden",)
    return True


def redact_copy(record):
    record = copy.copy(record)
    redact(record)
    return record


@pytest.mark.parametrize(
    ("redacting", "expected"), [(redact, ["card hidden"]), (redact_copy, ["card hidden"]), (lambda _record: False, [])]
)
@pytest.mark.parametrize("is_on_handler", [False, True])
def test_text_from_before_a_filter_is_never_kept(logger, redacting, expected, is_on_handler):
    def work():
        record = logger.makeRecord(logger.name, logging.WARNING, __file__, 1, "card %s", ("4242",), None)
        logger.handle(record)
        logging.Formatter().format(record)  # Sentry does this, whatever the handlers' filters have decided.

    assert capture(work) == ["card 4242"]
    (logger.handlers[0] if is_on_handler else logger).addFilter(redacting)

    assert capture(work) == expected


def test_formatter_that_leaves_no_message_gives_the_text_without_its_arguments(logger):
    logger.handlers[0].format = lambda record: record.getMessage()

    assert capture(lambda: logger.warning("card %s", "4242")) == ["card %s"]


def test_soft_time_limit_is_not_swallowed(logger, monkeypatch):
    def reach_limit(*_args):
        raise SoftTimeLimitExceeded

    monkeypatch.setattr("deadletters.common.diagnostics.attempt_log.clean_message", reach_limit)

    with current_log.set(AttemptLog(is_full=False)), pytest.raises(SoftTimeLimitExceeded):
        [logger.warning("busy") for _ in range(10)]


@pytest.mark.parametrize(("filters", "expected"), [([], ["card 4242"]), ([redact], []), (None, [])])
def test_record_is_dropped_if_a_filter_may_follow_its_queue(logger, filters, expected):
    handler, target = QueueHandler(Queue()), logger.handlers.pop()
    if filters is not None:
        target.filters = filters
        handler.listener = QueueListener(handler.queue, target)
    logger.addHandler(handler)

    assert capture(lambda: logger.warning("card %s", "4242")) == expected


def test_arguments_are_formatted_only_by_the_application(logger):
    calls = []

    class Argument:
        def __str__(self):
            calls.append(True)
            logger.warning("from __str__")
            if len(calls) > 1:
                raise RecursionError
            return "first"

    def work():
        logger.warning("%s", Argument())
        with suppress(RecursionError):
            logger.warning("%s", Argument())
        logger.handlers[0].setLevel(logging.ERROR)
        logger.warning("%s", Argument())

    assert capture(work) == ["first", "from __str__", "%s", "from __str__"]
    assert len(calls) == 2


def test_structlog_gives_the_text_after_its_processors(logger):
    processors = [
        structlog.stdlib.ProcessorFormatter.remove_processors_meta,
        lambda _logger, _name, event: event | {"card": "hidden"},
        structlog.processors.KeyValueRenderer(sort_keys=True),
    ]
    logger.handlers[0].setFormatter(structlog.stdlib.ProcessorFormatter(processors=processors))
    bound = structlog.wrap_logger(logger, [structlog.stdlib.ProcessorFormatter.wrap_for_formatter])

    def work():
        bound.warning("declined", card="4242")
        bound.info("below the level")
        logger.warning("plain")
        bound.error("with a traceback", exception="x" * 3_000)

    assert capture(work) == ["card='hidden' event='declined'", "plain", "with a traceback"]


def test_concurrent_tasks_and_greenlets_do_not_mix(logger):
    def in_greenlet(name):
        return capture(lambda: [(logger.warning(name), gevent.sleep(0)) for _ in range(2)])

    async def in_task(name):
        with current_log.set(log := AttemptLog(is_full=False)):
            logger.warning(name)
            await asyncio.to_thread(lambda: logger.warning(name))
        return read(log)

    async def gather():
        return await asyncio.gather(*map(in_task, "ab"))

    greenlets = [gevent.spawn(in_greenlet, name) for name in "ab"]
    assert [greenlet.get() for greenlet in greenlets] == [["a", "a"], ["b", "b"]]
    assert asyncio.run(gather()) == [["a", "a"], ["b", "b"]]
