"""The five rules, checked from the outside with real workers.

Select set-ups with `-k`, as in `-k "full and gevent"`. CELERY_CASES replaces the cases of every set-up, as in
`CELERY_CASES="retry*,chain"`. CELERY_SETUP runs one set-up that is not in the tables, such as
`prefork-sqs-redis-otel-http-spawn`.
"""

import os
from contextlib import ExitStack
from fnmatch import fnmatchcase
from itertools import combinations, product
from uuid import uuid4

import pytest

from deadletters.models import DeadLetter, RecoveryStatus
from tests.support.factories import create_user
from tests.support.workers import eventually
from tests.system.celery.audit import Audit
from tests.system.celery.cases import CASES, get_representative_cases
from tests.system.celery.rules import drop_repeated_crashes
from tests.system.celery.setups import (
    DIMENSIONS,
    ESSENTIAL_PAIRS,
    FULL_LIST,
    MORE_FULL_LISTS,
    MORE_PAIRS,
    SOLO_OUTAGES,
    Setup,
)

CHOSEN_SETUPS = [Setup(*os.environ["CELERY_SETUP"].split("-"))] if "CELERY_SETUP" in os.environ else []


def check_cases(deploy, setup, names, *, has_control):
    if patterns := os.environ.get("CELERY_CASES"):
        names = [name for name in CASES if any(fnmatchcase(name, pattern) for pattern in patterns.split(","))]
    cases = [CASES[name] for name in names if not CASES[name].get_skip_reason(setup)]
    has_routes = any("queue" in name or "exchange" in name for name in names)
    deployment = deploy(setup, has_routes=has_routes)
    control = deploy(setup, has_routes=has_routes, captures=False) if has_control else None
    audit = Audit(cases, deployment, control, create_user("lea", "Leads"))

    audit.run()

    if audit.problems:
        pytest.fail(audit.format_problems(), pytrace=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "setup",
    CHOSEN_SETUPS or [*FULL_LIST, *(pytest.param(setup, marks=pytest.mark.exhaustive) for setup in MORE_FULL_LISTS)],
    ids=str,
)
def test_full_list(deploy, setup):
    check_cases(deploy, setup, list(CASES), has_control=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "setup",
    CHOSEN_SETUPS or [*(pytest.param(setup, marks=pytest.mark.essential) for setup in ESSENTIAL_PAIRS), *MORE_PAIRS],
    ids=str,
)
def test_representative_cases(deploy, setup):
    check_cases(deploy, setup, get_representative_cases(setup), has_control=False)


def wait_until_running(deployment):
    """Run a first task. Celery ignores an error in one that arrives from RabbitMQ just as the worker starts."""
    deployment.wait_until_ready()
    deployment.call("send", ["ignore"])
    eventually(lambda: any(record["event"] == "acknowledged" for record in deployment.ledger.read()), "a task ends")


@pytest.mark.slow
@pytest.mark.parametrize("setup", SOLO_OUTAGES, ids=str)
def test_failure_that_stops_a_solo_worker_has_a_truthful_letter(deploy, setup):
    deployment = deploy(setup)
    wait_until_running(deployment)
    with ExitStack() as outage:
        with deployment.pause_tasks():
            deployment.call("send", ["fail"])
            outage.enter_context(deployment.stop_backend())
        deployment.stop_worker(signal_number=None)
    deployment.fix()
    deployment.restart_worker()
    deployment.call("send_marker", str(uuid4()))
    eventually(DeadLetter.objects.filter(message_type="marker").exists, "the marker is imported")

    letter = DeadLetter.objects.get(message_type="fail")
    assert "CardDeclined" in letter.error_text.splitlines()[0]
    # The broker delivers the task again if the worker exited before its acknowledgement.
    has_succeeded = any(record["event"] == "finished" for record in deployment.ledger.read())
    if has_succeeded:
        assert letter.recovery_status == RecoveryStatus.RECOVERED or letter.warnings
    else:
        assert letter.recovery_status == RecoveryStatus.PENDING


@pytest.mark.slow
def test_task_is_not_blamed_for_the_error_that_is_stopping_its_solo_worker(deploy):
    deployment = deploy(Setup("solo", "classic", "redis"))
    wait_until_running(deployment)
    with deployment.pause_tasks():
        deployment.call("send", ["broken_on_failure", "succeed", "fail"])
    deployment.stop_worker(signal_number=None)  # It runs the tasks that it has prefetched while it exits.
    assert any(record["event"] == "finished" for record in deployment.ledger.read())
    deployment.fix()
    deployment.restart_worker()
    deployment.call("send_marker", str(uuid4()))
    eventually(DeadLetter.objects.filter(message_type="marker").exists, "the marker is imported")

    letters = DeadLetter.objects.exclude(message_type="marker")
    errors = sorted((letter.message_type, "CardDeclined" in letter.error_text.splitlines()[0]) for letter in letters)
    assert errors == [("broken_on_failure", True), ("fail", True)]


@pytest.mark.parametrize(
    ("events", "starts"),
    [
        ("received started killed started killed", 1),
        ("received started started killed killed", 1),
        ("received started killed received started killed", 2),
        ("received started finished started finished", 2),
    ],
)
def test_only_a_crash_that_the_pool_repeats_counts_once(events, starts):
    records = drop_repeated_crashes([{"event": event} for event in events.split()])

    assert records.count({"event": "started"}) == starts


def test_the_setups_cover_every_pair_of_values():
    pairs = {pair for first, second in combinations(DIMENSIONS.values(), 2) for pair in product(first, second)}

    covered = {pair for setup in ESSENTIAL_PAIRS + MORE_PAIRS + SOLO_OUTAGES for pair in combinations(setup, 2)}
    assert pairs - covered == set()
