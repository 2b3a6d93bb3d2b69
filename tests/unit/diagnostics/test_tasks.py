"""The log and the variables of a Celery task, observed through Celery's real trace function."""

import logging
import pickle
from decimal import Decimal
from uuid import uuid4

import pytest
from celery import Celery
from celery.app.trace import build_tracer
from celery.exceptions import Reject
from django.views.decorators.debug import sensitive_variables

from deadletters.client import connect, report_failure
from deadletters.client.hooks.attempt_state import Attempt
from deadletters.client.hooks.attempts import ObservedTrace
from deadletters.common.log_records import RecordFactory


@pytest.fixture
def run(monkeypatch):
    def run(function, level="full", **options):
        task = app.tasks[app.task(function, name=str(uuid4()), shared=False, **options).name]
        escaped = []
        attempt = Attempt(task.name, "id", None, diagnostics=level)
        trace = ObservedTrace(build_tracer(task.name, task, app=app), attempt, lambda _, each: escaped.append(each))
        try:
            outcome = trace("id", ["12,50"], {}, {"id": "id", "delivery_info": {}}).outcome
        except SystemExit, OSError:
            (outcome,) = escaped
        return pickle.loads(pickle.dumps(outcome)).failure.diagnostics

    factory = logging.getLogRecordFactory()
    monkeypatch.setattr(RecordFactory, "count", 0)
    with Celery(set_as_current=False, fixups=[], broker="memory://") as app:
        yield run
    logging.setLogRecordFactory(factory)


def parse(raw):
    logging.getLogger("shop").warning("Odd price")
    return Decimal(raw)


@pytest.mark.parametrize(("level", "line_count", "frame_count"), [("off", 0, 0), ("warnings", 1, 0), ("full", 1, 1)])
def test_failure_has_what_its_level_allows(run, level, line_count, frame_count):
    diagnostics = run(parse, level)

    assert [line.message for line in diagnostics.log] == ["Odd price"] * line_count
    assert [frame.variables for frame in diagnostics.frames] == [{"raw": "12,50"}] * frame_count


def raise_unpicklable(raw):
    class LocalError(Exception):
        pass

    raise LocalError(raw)


def leave(raw):
    raise SystemExit(raw)


def reject(price):
    try:
        parse(price)
    except ArithmeticError as error:
        raise Reject(requeue=False) from error


def report_and_continue(price):
    for raw in (price, "1"):
        try:
            Decimal(raw)
        except ArithmeticError:
            report_failure()


def break_hook(*_args):
    raise OSError


@pytest.mark.filterwarnings("ignore:Exception raised outside body")
@pytest.mark.parametrize(
    ("task", "options"),
    [
        (raise_unpicklable, {}),
        (leave, {}),
        (reject, {}),
        (report_and_continue, {}),
        (parse, {"on_failure": break_hook}),
        (parse, {"autoretry_for": (ArithmeticError,), "max_retries": 0}),
    ],
)
def test_variables_are_those_of_the_error_however_the_task_ends(run, task, options):
    assert run(task, **options).frames[0].variables["raw"] == "12,50"


def test_sensitive_variables_stay_hidden_after_celery_has_cleared_the_decorator(run):
    assert "12,50" not in repr(run(sensitive_variables("price", "raw")(reject)))


def test_unknown_level_is_refused():
    with Celery(set_as_current=False, fixups=[]) as app, pytest.raises(ValueError, match="off, warnings, full"):
        connect(app, diagnostics=True)
