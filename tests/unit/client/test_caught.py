"""Errors that a task catches, observed through Celery's real trace function."""

import asyncio
import logging
import pickle
import threading
from uuid import uuid4

import pytest
from celery import Celery, current_task, signals
from celery.app.trace import build_tracer
from celery.exceptions import Ignore, Reject
from celery.utils.log import LoggingProxy

import queues
from deadletters.client import Subject, Terminal, attributed, report_failure
from deadletters.client.error_classes import name_classes
from deadletters.client.hooks.attempt_state import Attempt, Outcome
from deadletters.client.hooks.attempts import ObservedTrace, TraceResult
from deadletters.client.messaging.messages import Recovery, restart_task
from deadletters.client.sending.silent_loggers import describe_silent_loggers
from deadletters.client.storage.capture import Capture, Options
from deadletters.common.error_digests import digest_error
from deadletters.common.failures.warnings import CAUGHT_WARNING, RESENT_WARNING
from deadletters.common.log_records import RecordFactory
from deadletters.contents.errors.fingerprints import compute_fingerprint

log = logging.Logger("mail")
log.addHandler(logging.NullHandler())

ANY_ERROR = Options(logged_errors={"*": "all"})
EXCEPTIONS = Options(logged_errors={"*": "exceptions"})
DEFAULT = Options()


@pytest.fixture
def app(monkeypatch):
    factory = logging.getLogRecordFactory()
    monkeypatch.setattr(RecordFactory, "count", 0)
    with Celery(set_as_current=False, fixups=[], broker="memory://") as app:
        yield app
    logging.setLogRecordFactory(factory)


@pytest.fixture
def run(app):
    def run(function, *, capture=ANY_ERROR, recovery=None, excluded=(), follows_delivery=False, **options):
        """Return the outcome that the main process receives, which is None for a plain success."""

        def body():
            return function()

        task = app.tasks[app.task(body, name=str(uuid4()), shared=False, **options).name]
        attempt = Attempt(
            task.name,
            "id",
            recovery,
            logged_reason=capture.get_logged_reason(task.name),
            excluded_errors=name_classes(excluded),
            follows_delivery=follows_delivery,
        )
        trace = ObservedTrace(build_tracer(task.name, task, app=app), attempt)
        result = trace("id", [], {}, {"id": "id", "delivery_info": {}})
        return pickle.loads(pickle.dumps(result.outcome)) if isinstance(result, TraceResult) else None

    return run


def connect():
    raise ConnectionError("SMTP is down")


def send(handle=lambda _: log.exception("Not sent")):
    try:
        connect()
    except ConnectionError as error:
        handle(error)


@pytest.mark.parametrize(
    "handle",
    [
        lambda _: log.exception("Not sent"),
        lambda _: log.error("Not sent"),
        lambda error: log.critical(error),
        lambda _: logging.LoggerAdapter(log).error("Not sent", exc_info=False),
        lambda _: report_failure(),
        lambda _: report_failure("Not sent"),
        report_failure,
    ],
)
@pytest.mark.parametrize("capture", [ANY_ERROR, EXCEPTIONS])
def test_a_caught_error_is_described_as_if_the_task_had_raised_it(run, handle, capture):
    outcome = run(lambda: send(handle), capture=capture)

    functions = [line.split()[-1] for line in outcome.failure.trace.splitlines() if line.startswith("  File")]
    assert (functions[0], functions[-4:]) == ("trace_task", ["body", "<lambda>", "send", "connect"])
    assert (outcome.failure.message, outcome.warnings) == ("ConnectionError: SMTP is down", (CAUGHT_WARNING,))


@pytest.mark.parametrize("recovery", [None, Recovery("token", "id")])
@pytest.mark.parametrize(
    ("task", "state", "reason"),
    [
        (lambda: (send(), log.error("Finished with errors")), "FAILURE", "exception_logged"),
        (lambda: log.error("Gave up: %s", OSError()), "FAILURE", "exception_logged"),
        (lambda: (send(), connect()), "FAILURE", "task_raised"),
        (lambda: (send(), current_task.retry()), "RETRY", None),
    ],
)
def test_a_logged_exception_is_the_failure_unless_the_task_raises_or_retries(run, task, state, reason, recovery):
    outcome = run(task, capture=EXCEPTIONS, recovery=recovery)

    assert (outcome.state, outcome.failure and outcome.reason) == (state, reason)


@pytest.mark.parametrize(
    "task", [lambda: log.error("No recipient"), lambda: log.error("No recipient", exc_info=(None,) * 3)]
)
def test_an_error_without_an_exception_is_only_counted(run, task):
    assert run(task, capture=EXCEPTIONS) == Outcome("SUCCESS", has_logged_error=True)


@pytest.mark.parametrize(("capture", "excluded"), [(DEFAULT, []), (EXCEPTIONS, [OSError])])
def test_a_logged_exception_makes_no_letter_by_default_or_if_it_is_excluded(run, capture, excluded):
    assert run(send, capture=capture, excluded=excluded) == Outcome("SUCCESS", has_logged_error=True)


@pytest.mark.parametrize(
    ("options", "is_disabled", "is_named"),
    [(EXCEPTIONS, True, True), (EXCEPTIONS, False, False), (DEFAULT, True, False)],
)
def test_a_disabled_logger_is_named_if_it_hides_failures(app, tmp_path, monkeypatch, options, is_disabled, is_named):
    app.task(send, shared=False)
    monkeypatch.setattr(log, "disabled", is_disabled)

    assert (log.name in describe_silent_loggers(app, Capture(tmp_path, "", options))) == is_named


def test_a_recovery_reports_its_first_warning(run):
    def task():
        log.info("Started")
        log.warning("Lock %s is taken", 7)
        log.warning("Skipped")

    outcome = run(task, recovery=Recovery("token", "id"))

    assert (outcome.state, outcome.has_logged_error, outcome.logged_warning) == ("SUCCESS", False, "Lock 7 is taken")
    assert run(task) is None


def test_a_recovery_reports_an_error_that_is_not_its_failure(run):
    assert run(send, recovery=Recovery("token", "id"), excluded=[ConnectionError]).logged_warning == "Not sent"


def test_a_warning_of_a_redelivery_is_a_problem_but_its_printed_output_is_not(run):
    outcome = run(lambda: log.warning("Locked"), follows_delivery=True)

    assert (outcome.state, outcome.has_logged_error, outcome.has_logged_problem(None)) == ("SUCCESS", False, True)
    assert run(lambda: print("Done", file=LoggingProxy(log, logging.WARNING)), follows_delivery=True) is None


def test_a_warning_of_a_hook_is_not_reported(run):
    assert run(lambda: None, recovery=Recovery("token", "id"), on_success=lambda *_: log.warning("Slow")) is None


def test_the_last_error_with_an_exception_is_the_failure(run):
    def task():
        log.error("Cache %s", "missed", exc_info=KeyError())
        log.error("Gave up: %s", TimeoutError("slow"))
        log.error("Finished with errors")

    failure = run(task).failure

    assert failure.message == "TimeoutError: slow"
    assert failure.detail == {"logger": "mail", "message": "Gave up: slow", "first error": "Cache missed"}


@pytest.mark.parametrize("capture", [ANY_ERROR, EXCEPTIONS, DEFAULT])
def test_a_reported_failure_needs_no_option_and_beats_a_logged_error(run, capture):
    outcome = run(lambda: (report_failure("No recipient"), send()), capture=capture)

    assert (outcome.reason, outcome.failure.message) == ("failure_reported", "ReportedFailure: No recipient")


def test_errors_outside_a_task_and_warnings_inside_it_are_ignored(run):
    run(send)
    send(report_failure)
    send()

    assert run(lambda: send(log.warning)) is None
    assert run(lambda: logging.makeLogRecord({"levelno": logging.ERROR})) is None


def test_arguments_are_formatted_only_for_a_letter_and_may_be_unprintable(run):
    calls = []

    class Unprintable:
        def __str__(self):
            calls.append(self)
            raise ValueError

    def task():
        log.error("Cannot mail %s", Unprintable())

    assert (run(task, capture=DEFAULT), calls) == (Outcome("SUCCESS", has_logged_error=True), [])
    assert run(task).failure.message.startswith("LoggedError: Cannot mail %s <unprintable")


def test_errors_without_an_exception_are_grouped_by_their_call(run):
    def task(name):
        if name:
            log.error("Cannot mail %s", name)
        else:
            log.error("No recipient")

    failures = [run(lambda name=name: task(name)).failure for name in ("ada", "grace hopper", "")]
    first, second, other = (compute_fingerprint(each.text, cause="imported", reason=5).value for each in failures)

    assert first == second != other


def test_the_applications_filters_redact_the_message(run, monkeypatch):
    monkeypatch.setattr(log, "filters", [lambda record: setattr(record, "args", ("***",)) or True])

    assert run(lambda: log.error("Refused %s", "ada")).failure.message == "LoggedError: Refused ***"


@pytest.mark.parametrize("style", ["wraps", "replaces", "subclasses"])
@pytest.mark.parametrize("earlier_tasks", [0, 1])
def test_the_applications_record_factory_keeps_working(run, monkeypatch, style, earlier_tasks):
    for _ in range(earlier_tasks):
        run(send)
    previous = logging.LogRecord if style == "replaces" else logging.getLogRecordFactory()

    class Record(previous):
        tenant = "acme"

    def factory(*args, **kwargs):
        record = previous(*args, **kwargs)
        record.tenant = "acme"
        return record

    logging.setLogRecordFactory(Record if style == "subclasses" else factory)
    records = []
    monkeypatch.setattr(log, "filters", [records.append])

    assert run(lambda: log.error("Not sent")).failure.detail == {"logger": "mail"}
    assert [(record.tenant, record.funcName, record.exc_info) for record in records] == [("acme", "<lambda>", None)]


@pytest.mark.parametrize("name", ["task_prerun", "task_success", "task_postrun", "before_task_publish"])
def test_errors_of_signal_receivers_are_not_the_tasks(run, app, name):
    def receiver(**_):
        send()
        connect()

    getattr(signals, name).connect(receiver)
    try:
        assert run(lambda: app.send_task("other")) is None
    finally:
        getattr(signals, name).disconnect(receiver)


@pytest.mark.parametrize("hook", ["before_start", "on_success", "after_return"])
def test_errors_of_hooks_are_not_the_tasks(run, hook):
    assert run(int, **{hook: lambda *_: send()}) is None


def test_errors_of_coroutines_and_eager_subtasks_are_the_tasks(run, app):
    async def send_async():
        send()

    for task in (
        lambda: asyncio.run(send_async()),
        lambda: asyncio.run(asyncio.to_thread(send)),
        app.task(send, shared=False).apply,
        app.task(connect, shared=False).apply,
    ):
        assert run(task, capture=EXCEPTIONS).failure.message == "ConnectionError: SMTP is down"


def test_a_neighbour_is_not_blamed(run):
    outcomes = []
    neighbour = threading.Thread(target=lambda: outcomes.append(run(send)))

    assert run(lambda: (neighbour.start(), neighbour.join())) is None
    assert outcomes[0].reason == "error_logged"


def test_a_retry_a_replacement_or_an_exception_wins(run, app):
    assert run(lambda: (send(), current_task.retry())) == Outcome("RETRY")
    assert run(lambda: (report_failure(), current_task.retry(throw=False))) == Outcome("RETRY")
    replaced = run(lambda: (send(), current_task.replace(app.signature("other"))))
    assert replaced == Outcome("RETRY", is_replaced=True)
    assert run(lambda: (report_failure(), 1 / 0)).reason == "task_raised"


def ignore():
    send()
    raise Ignore


def test_ignore_does_not_hide_the_error(run):
    assert run(ignore).reason == "error_logged"
    assert not run(ignore).has_returned  # So its recovery continues the workflow.
    assert run(ignore, capture=DEFAULT) == Outcome("IGNORED")


def read_cache(fall_back=int):
    try:
        raise ConnectionError("The cache is down")
    except ConnectionError:
        log.exception("No cache")
        fall_back()


def call_bank():
    raise OSError(f"Request {uuid4()} has failed")


def catch(function, handle=lambda _: log.exception("Not done")):
    try:
        function()
    except Exception as error:
        handle(error)


def recover(run, failing, fixed):
    recovery = Recovery("token", "id", error_digests=digest_error(run(failing, max_retries=0).failure.text))
    return run(fixed, capture=DEFAULT, recovery=recovery)


@pytest.mark.parametrize(
    ("failing", "fixed"),
    [
        (connect, send),
        (connect, lambda: (read_cache(), send(), read_cache())),
        (connect, lambda: log.error(ConnectionError("SMTP is down"))),
        (connect, lambda: catch(lambda: send(lambda error: throw(ValueError(), error)))),
        (call_bank, lambda: catch(call_bank)),
        (lambda: send(lambda _: current_task.retry()), send),
        (lambda: send(lambda error: throw(Terminal(error))), send),
    ],
)
def test_a_recovery_that_logs_its_letters_error_is_not_a_success(run, failing, fixed):
    outcome = recover(run, failing, fixed)

    assert outcome.reason == "recovery_logged_error"
    assert outcome.has_returned


@pytest.mark.parametrize("failing", [connect, call_bank, lambda: read_cache(connect)])
@pytest.mark.parametrize("fixed", [read_cache, lambda: log.error("No cache")])
def test_a_recovery_that_logs_another_error_is_a_success(run, failing, fixed):
    outcome = recover(run, failing, fixed)

    assert outcome.state == "SUCCESS"
    assert outcome.logged_warning == "No cache"


@pytest.mark.parametrize(
    ("eta", "is_kept"),
    [
        ("2020-01-01T09:00:00+02:00", True),
        ("2020-01-01T09:00:00", True),
        ("2999-01-01", False),
        ("soon", False),
        (1, False),
    ],
)
def test_a_recovery_keeps_only_a_past_eta(eta, is_kept):
    assert restart_task({"eta": eta})["eta"] == (eta if is_kept else None)


@pytest.mark.parametrize("fail", [send, connect])
@pytest.mark.parametrize(
    "resend",
    [
        lambda task: task.delay(),
        lambda task: task.s().apply_async(countdown=10),
        lambda task: task.app.send_task(task.name),
        lambda task: task.app.send_task("other", link=task.si()),
        lambda task: (task.app.signature("other") | task.si()).delay(),
    ],
)
def test_a_task_that_sends_itself_again_has_a_warning(run, resend, fail):
    assert RESENT_WARNING in run(lambda: (resend(current_task), fail())).warnings


def test_a_task_that_sends_another_task_has_no_warning(run, app):
    assert run(lambda: (app.send_task("other"), connect())).warnings == ()


@pytest.mark.parametrize("fail", [send, report_failure])
def test_only_enclosing_blocks_add_their_subjects(run, fail):
    def task():
        with attributed(Subject("order", "1")):
            pass
        with attributed(Subject("order", "2")):
            fail()

    assert run(task).failure.ids("order") == ("2",)


@pytest.mark.parametrize("handle", [lambda _: report_failure(), report_failure])
def test_an_excluded_error_cannot_be_reported(run, handle):
    assert run(lambda: send(handle), excluded=[OSError]) is None


def test_a_failure_that_the_task_describes_is_kept_while_it_handles_an_excluded_error(run):
    outcome = run(lambda: send(lambda _: report_failure("Could not refund")), excluded=[OSError])

    assert "Could not refund" in outcome.failure.message
    assert name_classes([OSError]).isdisjoint(outcome.error_classes)


class Declined(queues.Terminal):
    pass


def throw(error, cause=None):
    raise error from cause


@pytest.mark.parametrize(
    "task",
    [
        lambda: throw(Terminal("declined")),
        lambda: throw(Declined),
        lambda: throw(Terminal(ValueError("declined"))),
        lambda: throw(Terminal("declined"), OSError()),
        lambda: throw(ValueError("not charged"), Terminal("declined")),
        lambda: throw(Reject(Terminal("declined"))),
        lambda: throw(ExceptionGroup("charges", [Terminal("declined")])),
    ],
)
@pytest.mark.parametrize(
    "handle",
    [
        None,
        lambda _: current_task.retry(),
        lambda _: current_task.retry(throw=False),
        lambda _: current_task.retry(exc=OSError("not charged")),
        lambda error: current_task.retry([], {}, error),
    ],
)
def test_terminal_is_not_retried(run, task, handle):
    outcome = run(lambda: catch(task, handle) if handle else task(), autoretry_for=[Exception])

    assert outcome.reason == "terminal"
    assert outcome.warnings == ()


def test_other_errors_are_still_retried(run):
    assert run(connect, autoretry_for=[Exception]).state == "RETRY"


@pytest.mark.parametrize("capture", [ANY_ERROR, EXCEPTIONS])
@pytest.mark.parametrize("handle", [report_failure, log.error])
def test_caught_terminal_keeps_its_warning(run, handle, capture):
    outcome = run(lambda: handle(Terminal("declined")), capture=capture)

    assert outcome.reason == "terminal"
    assert outcome.warnings == (CAUGHT_WARNING,)


def connect_to_cache():
    try:
        raise ConnectionError("SMTP is down")
    except ConnectionError as error:
        raise LookupError("No cache") from error


def test_a_recovery_that_logs_another_error_with_a_similar_cause_is_a_success(run):
    assert recover(run, connect, lambda: catch(connect_to_cache)).state == "SUCCESS"
