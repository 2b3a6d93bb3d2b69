"""The upgrade stops the runs that a person had told to wait for an error to clear, and no others."""

from importlib import import_module

import pytest
from django.db import connection

from deadletters.models import RunKind, RunState
from deadletters.models.run_reasons import StopReason
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries.runs import get_plan, get_run
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import NOON, create_letter, create_run
from tests.support.runs import item_counts

pytestmark = pytest.mark.django_db

migration = import_module("deadletters.migrations.0068_runs_send_once")

GATE = {"has_gate": True, "starts_at": NOON, "started_at": NOON, "waiting_since": NOON}


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({}, id="draft"),
        pytest.param({"starts_at": NOON}, id="scheduled"),
        pytest.param({"starts_at": NOON, "state": RunState.PAUSED}, id="paused before its start"),
        pytest.param(GATE | {"state": RunState.RUNNING}, id="closed gate"),
        pytest.param(GATE | {"state": RunState.RUNNING, "waiting_since": None}, id="open gate"),
        pytest.param(GATE | {"state": RunState.PAUSED}, id="paused"),
    ],
)
def test_waiting_run_stops_without_sending(fields):
    run = create_run([create_letter()], plan={"wait_seconds": 600}, **fields)

    migration.forwards(None, connection.schema_editor())
    dispatch_runs(AMPLE_SECONDS)

    run.refresh_from_db()
    assert run.state == RunState.STOPPED
    assert run.stop_reason == StopReason.PACE_REMOVED
    assert item_counts(run.pk) == {"skipped": 1}


@pytest.mark.parametrize(
    ("wait_seconds", "fields"),
    [
        (0, {"state": RunState.PAUSED}),
        (0, GATE | {"state": RunState.RUNNING, "kind": RunKind.SCHEDULE}),
        (600, GATE | {"state": RunState.FINISHED}),
    ],
)
def test_other_run_keeps_its_state_and_its_plan(wait_seconds, fields):
    before = create_run(plan={"wait_seconds": wait_seconds, "canary": 2}, **fields)

    migration.forwards(None, connection.schema_editor())

    run = get_run(before.pk)
    assert run.state == before.state
    assert run.stop_reason == ""
    assert run.is_by_policy == (run.kind == RunKind.SCHEDULE)
    assert get_plan(run) == Plan(canary=2)
