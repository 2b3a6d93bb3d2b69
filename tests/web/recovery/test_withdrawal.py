"""Each interface says how many recoveries a decision has withdrawn."""

import json

import pytest
from django.contrib.messages import get_messages
from django.urls import reverse

from deadletters.audit.descriptions import describe
from deadletters.base.filters.selection import Letters
from deadletters.groups import rollup
from deadletters.lifecycle.rules import GIVEN_UP, HELD, RECOVERING
from deadletters.lifecycle.transitions import Cancellation, recover
from deadletters.models import DeadLetter, Disposition, FailureGroup, OperatorAction, RecoveryRun, RunState
from deadletters.recovery import store
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.html import get_form_data, select
from tests.support.protocol import RemoteWorker
from tests.support.runs import start_run
from tests.support.scheduling import refreshed
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def letter(admin_user):
    """A letter that a run has queued for a remote worker."""
    letter = RemoteWorker().fail()
    rollup.roll_up()
    start_run(admin_user, Letters(ids=[letter.pk]))
    dispatch_runs(AMPLE_SECONDS)
    return refreshed(letter)


def assert_reported(response, letter):
    text = " ".join(map(str, get_messages(response.wsgi_request)))
    assert Cancellation(withdrawn=frozenset([letter.pk])).describe() in text
    assert "1 recovery cancelled" in describe(OperatorAction.objects.latest("pk"))


def test_letter_that_was_recovered_despite_its_hold_can_be_held_again(page, letter):
    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    data = get_form_data(page.get(letter.get_absolute_url()), "form:has([name=decision][value=hold])")

    response = page.post(reverse("deadletters:letter_set_status", args=[letter.pk]), {**data, "decision": "hold"})

    assert_reported(response, letter)
    assert refreshed(letter).recovery_status == HELD


def test_giving_up_all_open_letters_includes_the_recovering_ones(page, letter):
    worker = RemoteWorker()
    assert worker.claim()
    queued = worker.fail(id="2")
    recover(queued.pk, "ann")
    assert select(page.get(FailureGroup.objects.get().get_absolute_url()), "[name=action][value=give_up]")
    selection = {"action": "give_up", "scope": "matching", "filter": "status=open"}
    confirmation = page.post(reverse("deadletters:bulk_confirm"), selection)
    assert select(confirmation, "#cancelled")

    response = page.post(reverse("deadletters:bulk_apply"), get_form_data(confirmation, "#bulk-confirm"))

    assert_reported(response, queued)
    assert (refreshed(queued).recovery_status, refreshed(letter).recovery_status) == (GIVEN_UP, RECOVERING)
    assert OperatorAction.objects.get(action="cancel_recoveries").after == {"withdrawn": 1, "too_late": 1}
    assert select(page.get(response.url), f"a[href$='letters={queued.pk.hex}']")


def test_page_of_an_ended_run_offers_to_withdraw_its_messages(page, letter):
    run = RecoveryRun.objects.get()
    store.end_run(run.pk, RunState.STOPPED)
    assert select(page.get(run.get_absolute_url()), "button[value=stop]")

    assert_reported(page.post(reverse("deadletters:run_action", args=[run.pk]), {"action": "stop"}), letter)
    assert not select(page.get(run.get_absolute_url()), "button[value=stop]")


def test_admin_reports_the_withdrawal(admin_client, letter):
    url = reverse("admin:deadletters_deadletter_change", args=[letter.pk])

    assert_reported(admin_client.post(url, {"action": "hold", "row_version": letter.row_version}), letter)


@pytest.mark.parametrize("target", ["letter", "group", "run"])
def test_api_returns_the_counts(letter, target):
    api = APIClient("Operators")
    requests = {
        "letter": lambda: api.patch(f"letters/{letter.pk}/", {"action": "hold"}),
        "group": lambda: api.patch(f"groups/{FailureGroup.objects.get().pk}/", {"disposition": "hold"}),
        "run": lambda: api.post(f"runs/{RecoveryRun.objects.get().pk}/stop/"),
    }

    assert requests[target]().json().items() >= {("withdrawn", 1), ("too_late", 0)}


@pytest.mark.parametrize("command", ["give-up {letter}", "triage --group {group} --decision hold", "runs stop {run}"])
def test_command_prints_the_counts(letter, command):
    line = command.format(letter=letter.pk, group=FailureGroup.objects.get().pk, run=RecoveryRun.objects.get().pk)

    result = json.loads(shell.run(*line.split(), "--json").out)

    assert (result["withdrawn"], result["too_late"]) == (1, 0)


def test_pausing_a_run_reports_its_cancelled_recoveries(page, letter):
    response = page.post(get_url("run_action", RecoveryRun.objects.get()), {"action": "pause"})

    assert_reported(response, letter)


def test_pause_command_reports_only_the_cancelled_recoveries(letter):
    run_id = RecoveryRun.objects.get().pk
    (first,) = shell.parse_json_lines(shell.run("runs", "pause", run_id, "--json"))
    shell.run("runs", "resume", run_id)
    dispatch_runs(AMPLE_SECONDS)
    assert RemoteWorker().claim()

    (second,) = shell.parse_json_lines(shell.run("runs", "pause", run_id, "--json"))

    assert first["withdrawn"] == 1
    assert "withdrawn" not in second
