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
from tests.support.api import APIClient, get_invalid_fields
from tests.support.html import get_form_data, get_text, select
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


def refuse(worker, user):
    recovery = claim(worker, user)
    refusal = {"kind": "refusal", "record_id": "1", "code": "signature_changed", "text": "It has changed."}
    worker.send(acknowledgement(recovery), refusal | {"token": recovery["token"], "type": recovery["type"]})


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
    refuse(worker, operator)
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


def test_run_sends_by_position_only_the_letters_whose_refusal_it_shows(client, worker, operator):
    refused = worker.fail(**TASK)
    refuse(worker, operator)
    other = worker.fail(**TASK, id="other", type="billing.refund")
    run = RecoveryRun.objects.get(pk=services.prepare(user=operator, scope=Letters(ids=[refused.pk, other.pk])))
    client.force_login(operator)
    page = client.get(run.get_absolute_url())

    client.post(get_url("run_start", run), get_form_data(page, "form:has([name=by_position])") | {"by_position": "on"})
    dispatch_runs(5)

    names = {recovery["id"]: recovery["headers"].get(PARAMETERS_HEADER) for recovery in worker.claim()}
    assert names == {"task-1": None, "other": "user, news"}
    assert "It has changed." in get_text(page, "[data-warning=refused]")


def test_letter_that_was_not_refused_cannot_be_sent_by_position(worker):
    letter = worker.fail(**TASK)

    response = APIClient("Operators").post(f"letters/{letter.pk}/recover/", {"by_position": True})

    assert not worker.claim()
    assert get_invalid_fields(response) == ["by_position"]


@pytest.mark.parametrize(
    ("parameters", "body", "is_unnamed"),
    [
        ("*args", "[[7], {}, {}]", True),
        ("*args", '{"args": [7]}', True),
        ("*args", "unreadable", True),
        ("*args", '[[], {"user": 7}, {}]', False),
        ("user, *args", "[[7, true], {}, {}]", True),
        ("user, *args", "[[7], {}, {}]", False),
        ("", "[[7], {}, {}]", True),
        ("", "[[], {}, {}]", False),
        ("user", "[[7], {}, {}]", False),
    ],
)
def test_letter_and_preview_point_out_arguments_without_names(client, worker, operator, parameters, body, is_unnamed):
    letter = worker.fail(message_format="celery", parameters=parameters, body=body)
    worker.beat(destinations=[letter.destination], checks=["signature"])
    run = RecoveryRun.objects.get(pk=services.prepare(user=operator, scope=Letters(ids=[letter.pk])))
    client.force_login(operator)

    assert bool(select(client.get(letter.get_absolute_url()), "[data-destination-notice]")) is is_unnamed
    assert bool(select(client.get(run.get_absolute_url()), "[data-warning=unnamed]")) is is_unnamed
