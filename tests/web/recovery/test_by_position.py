"""A recovery carries the parameter names of its task, unless an operator sends it by position."""

import json

import pytest

from deadletters.client.messages import PARAMETERS_HEADER
from deadletters.common import typed_json
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.filters.selection import Letters
from deadletters.letters.services import recover
from deadletters.models import DeadLetter, OperatorAction, RecoveryRun
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support import shell
from tests.support.api import APIClient
from tests.support.html import get_form_data, select
from tests.support.protocol import RemoteWorker, acknowledgement, failure
from tests.support.urls import get_url

TASK = {"message_format": "celery", "parameters": "user, news"}


@pytest.fixture
def worker(db):
    return RemoteWorker()


def claim(worker, user):
    recover(dead_letter_id=DeadLetter.objects.get().pk, user=user)
    (recovery,) = worker.claim()
    return recovery


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, "user, news"),
        ({"headers": typed_json.encode({"\0": 1})}, "user, news"),
        ({"parameters": ""}, None),
        ({"parameters": "", "headers": {PARAMETERS_HEADER: "copied"}}, None),
    ],
)
def test_recovery_carries_the_names_that_the_letter_shows(worker, operator, fields, expected):
    worker.send(failure(**TASK | fields))

    assert typed_json.decode(claim(worker, operator)["headers"]).get(PARAMETERS_HEADER) == expected


def test_failed_recovery_of_a_purged_letter_keeps_the_names_of_its_message(worker):
    worker.send(failure(**TASK, headers={TOKEN_HEADER: "gone", PARAMETERS_HEADER: "news, user"}))

    assert json.loads(DeadLetter.objects.get().metadata)["parameters"] == "news, user"


@pytest.mark.parametrize("interface", ["letter page", "letter api", "run page", "run api", "command"])
def test_recovery_by_position_is_audited_and_applies_once(client, worker, operator, interface):
    worker.send(failure(**TASK))
    letter = DeadLetter.objects.get()
    client.force_login(operator)
    assert not select(client.get(letter.get_absolute_url()), "[name=by_position]")
    recovery = claim(worker, operator)
    refusal = {"kind": "refusal", "record_id": "1", "code": "signature_changed", "text": "It has changed."}
    worker.send(acknowledgement(recovery), refusal | {"token": recovery["token"], "type": recovery["type"]})
    run = RecoveryRun.objects.get(pk=services.prepare(user=operator, scope=Letters(ids=[letter.pk])))

    if interface == "letter page":
        data = get_form_data(client.get(letter.get_absolute_url()), "form:has([name=by_position])")
        client.post(get_url("letter_recover", letter), data | {"by_position": "on"})
    elif interface == "letter api":
        APIClient("Operators").post(f"letters/{letter.pk}/recover/", {"by_position": True})
    elif interface == "run page":
        data = get_form_data(client.get(run.get_absolute_url()), "form:has([name=by_position])")
        client.post(get_url("run_start", run), data | {"by_position": "on"})
    elif interface == "run api":
        APIClient("Operators").post(f"runs/{run.pk}/start/", {"plan": {"by_position": True}})
    else:
        shell.run("recover", str(letter.pk), "--yes", "--by-position")
    dispatch_runs(5)

    (recovery,) = worker.claim()
    assert PARAMETERS_HEADER not in recovery["headers"]
    after = OperatorAction.objects.filter(action__in=["recover", "run_start"]).latest("pk").after
    assert after.get("plan", after)["by_position"]
    worker.send(acknowledgement(recovery), failure(id=recovery["id"], token=recovery["token"], parameters="new"))
    assert claim(worker, operator)["headers"][PARAMETERS_HEADER] == "user, news"
