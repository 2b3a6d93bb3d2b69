"""A recovery shows what it is doing, and its deadlines count from the time at which it is due."""

import json
from datetime import timedelta
from itertools import permutations
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.common import typed_json
from deadletters.connectors.remote import claims
from deadletters.groups import rollup
from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.rules import MAX_RETRY_DELAY
from deadletters.live_queues.services import run_now
from deadletters.models import DeadLetter, OperatorAction, RecoveryItem, RecoveryPolicy, RecoveryRun
from deadletters.recovery import services, timeouts, waits
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import build_preview
from deadletters.recovery.queries.letter_waits import get_eta, get_wait
from queues import Delay, Terminal, handles, send
from queues.db import fetch_value
from queues.models import InboxMessage, OutboxMessage
from tests.support import protocol, shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.html import get_form_data, select_one
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt, retry
from tests.support.runs import item_counts, start_run
from tests.support.scheduling import scan
from tests.support.unrelated import own
from tests.support.urls import get_url

pytestmark = pytest.mark.usefixtures("unrelated_rows")

HOUR = timedelta(hours=1)
DUE_AT = timezone.now() + timedelta(days=7)
ETA = DUE_AT.isoformat()


@pytest.fixture
def worker(db):
    return RemoteWorker()


@pytest.fixture
def start(operator):
    def start(*letters, **options):
        run_id = start_run(operator, Letters(ids=[letter.pk for letter in letters]), Plan(**options))
        dispatch_runs(AMPLE_SECONDS)
        return RecoveryRun.objects.get(pk=run_id)

    return start


def fail_task(worker, eta=None, argument=None, **fields):
    task_id = uuid4().hex
    headers = {"task": "billing.charge", "id": task_id, "eta": eta, "retries": 0}
    message = {"headers": headers, "body": json.dumps([[argument or task_id], {}, {}])}
    return worker.fail(id=task_id, message_format="celery", **message | fields)


def describe(letter):
    wait = get_wait(letter, now=timezone.now())
    return wait and (wait.decision, wait.until, wait.error)


def time_out(now):
    sql = """
        SELECT deadletters_time_out_receipts(99, '1 hour', %s) + deadletters_end_overdue_items(99, %s)
               + deadletters_time_out_unclaimed(99, '1 hour', %s)
    """
    return fetch_value(sql, [now] * 3)


@pytest.mark.parametrize("in_run", [False, True])
def test_retrying_recovery_times_out_only_after_it_is_due(worker, operator, start, in_run):
    letter = fail_task(worker)
    start(letter) if in_run else recover(dead_letter_id=letter.pk, user=operator)
    assert describe(letter) == ("queued", None, "")
    (recovery,) = worker.claim()
    assert describe(letter) == ("sent", None, "")
    worker.send(acknowledgement(recovery), retry(recovery["token"], DUE_AT))

    assert time_out(DUE_AT + HOUR / 2) == 0
    response = recover(dead_letter_id=letter.pk, user=operator, acknowledge_warnings=True, ignore_eta=True)
    assert (response.result, worker.claim()) == ("recovering", [])
    assert time_out(DUE_AT + HOUR) == 1
    assert fetch_value("SELECT waits_until FROM deadletters_get_warnings(%s)", [letter.pk]) == DUE_AT + HOUR


@pytest.mark.parametrize(
    ("last", "wait", "state"),
    [
        ("earlier retry", ("retrying", DUE_AT, "OSError: busy"), "sent"),
        ("timeout", ("retrying", DUE_AT, "OSError: busy"), "sent"),
        ("lost claim", ("retrying", DUE_AT, "OSError: busy"), "sent"),
        ("receipt", None, "recovered"),
        ("failure", ("manual", None, ""), "failed_again"),
    ],
)
def test_reports_give_the_same_state_in_any_order(worker, start, last, wait, state):
    for order in permutations(["acknowledgement", "retry", last]):
        letter = fail_task(worker)
        run = start(letter)
        (recovery,) = worker.claim()
        records = {
            "acknowledgement": acknowledgement(recovery),
            "retry": retry(recovery["token"], DUE_AT),
            "earlier retry": retry(recovery["token"], DUE_AT - HOUR, "ValueError"),
            "receipt": receipt(recovery["token"]),
            "failure": failure(id=recovery["id"], token=recovery["token"]),
        }
        for name in order:
            if name == "timeout":
                time_out(timezone.now() + 2 * HOUR)
            elif name == "lost claim":
                protocol.pass_time(3600)
                timeouts.sweep()
            else:
                assert worker.send(records[name]) == ["stored"]

        assert (describe(letter), item_counts(run.pk), own(OutboxMessage).count()) == (wait, {state: 1}, 0), order


def test_only_the_latest_recovery_ends_a_hold_and_its_due_time_is_bounded(worker, operator):
    letter, tokens = fail_task(worker), []
    for _ in range(2):
        recover(dead_letter_id=letter.pk, user=operator, acknowledge_warnings=True)
        (recovery,) = worker.claim()
        tokens.append(recovery["token"])
        worker.send(acknowledgement(recovery))
        time_out(DUE_AT)

    assert worker.send(retry(tokens[0], DUE_AT), retry(tokens[1], DUE_AT) | {"due_at": "soon"}) == ["stored", "refused"]
    RemoteWorker("shipping").send(retry(tokens[1], DUE_AT))
    assert describe(letter) == ("inspect", None, "")
    worker.send(retry(tokens[1], DUE_AT + timedelta(days=100_000)))
    assert time_out(timezone.now() + MAX_RETRY_DELAY + HOUR) == 1


@pytest.mark.parametrize("options", [{"canary": 1}, {"canary": 0, "in_flight": 1}])
def test_retrying_canary_is_not_replaced(worker, start, options):
    run = start(fail_task(worker), fail_task(worker), **options)
    (recovery,) = worker.claim()
    worker.send(retry(recovery["token"], DUE_AT))

    advance(2 * HOUR)
    timeouts.sweep()
    dispatch_runs(AMPLE_SECONDS)
    assert (item_counts(run.pk), waits.get_wait(run).kind) == ({"sent": 1, "waiting": 1}, "retry")

    worker.send(receipt(recovery["token"]))
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(run.pk) == {"recovered": 1, "sent": 1}


def test_every_interface_shows_the_error_of_a_retry_without_secrets(worker, operator, start, client):
    secret, api = uuid4().hex, APIClient("Operators")
    letter = fail_task(worker, argument={"password": secret})
    run = start(letter)
    (recovery,) = worker.claim()
    worker.send(retry(recovery["token"], DUE_AT - HOUR))
    client.force_login(operator)
    poll_url = select_one(client.get(letter.get_absolute_url()), "#state")["hx-get"]
    assert client.get(poll_url, headers={"HX-Request": "true"}).status_code == 204

    worker.send(retry(recovery["token"], DUE_AT, f"OSError: greylisted \0 {secret} {recovery['token']}"))

    for text in (
        client.get(poll_url, headers={"HX-Request": "true"}).text,
        client.get(run.get_absolute_url()).text,
        api.get(f"letters/{letter.pk}/").text,
        api.get(f"runs/{run.pk}/").text,
        str(shell.run("show", str(letter.pk))),
    ):
        assert [part in text for part in ("greylisted", secret, recovery["token"])] == [True, False, False]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    ("error", "decision", "line"), [(OSError("busy"), "retrying", "OSError: busy"), (Delay(HOUR), "queued", "")]
)
def test_message_between_two_attempts_shows_when_it_is_due(handlers, start, error, decision, line):
    errors = [Terminal("no"), error]

    @handles("test.Mail", max_attempts=3)
    def handle(message):
        raise errors.pop(0)

    send("test.Mail", {})
    drain("wh_inbox")
    run = start(own(DeadLetter).get(), canary=0)
    drain("wh_inbox")

    due_at = own(InboxMessage).get().scheduled_for
    assert describe(own(DeadLetter).get()) == (decision, due_at, line)
    assert run.items.get().deadline_at == due_at + HOUR


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"eta": ETA.removesuffix("+00:00")}, DUE_AT),
        ({"headers": typed_json.encode({"\0": 1, "eta": ETA})}, DUE_AT),
        ({"headers": {}, "body": json.dumps({"eta": ETA, "retries": 0})}, DUE_AT),
        ({"headers": {}, "body": "pickle", "properties": {"deadletters": {"eta": ETA}}}, DUE_AT),
        ({"headers": {"eta": ETA, "retries": 1}}, None),
        *(({"eta": eta}, None) for eta in ("2020-01-01T00:00:00Z", "2999-02-31T00:00:00Z", "infinity", [1])),
    ],
)
def test_only_the_senders_future_eta_counts(worker, fields, expected):
    assert get_eta(fail_task(worker, **fields)) == expected


@pytest.mark.parametrize("in_run", [False, True])
def test_task_waits_in_the_outbox_until_its_eta(worker, operator, start, in_run):
    letter = fail_task(worker, ETA)
    start(letter) if in_run else recover(dead_letter_id=letter.pk, user=operator)

    assert (describe(letter), worker.claim(), list(claims.count_waiting())) == (("queued", DUE_AT, ""), [], [])
    assert time_out(DUE_AT + HOUR / 2) == 0
    protocol.pass_time(7 * 86_400)
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery, "released"))
    assert own(OutboxMessage).exists()  # The week does not count as waiting for the broker.


def test_giving_up_withdraws_a_task_that_waits_for_its_eta(worker, operator, start):
    letter = fail_task(worker, ETA)
    start(letter)

    change_letter(dead_letter_id=letter.pk, user=operator, action="give_up")

    assert (describe(letter), own(OutboxMessage).count()) == (("given_up", None, ""), 0)


def test_run_starts_with_a_task_that_is_due_and_keeps_calls_for_other_times(worker, start):
    letters = [fail_task(worker, eta, "same") for eta in (ETA, None, (DUE_AT + HOUR).isoformat())]
    run = start(*letters, duplicates="newest", canary=2)
    (recovery,) = worker.claim()

    assert recovery["id"] == letters[1].origin["identity"]
    assert "skipped" not in item_counts(run.pk)


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("interface", ["page", "api", "command"])
def test_person_sends_a_scheduled_task_now(worker, operator, start, client, interface, is_waiting):
    letter = fail_task(worker, ETA)
    if is_waiting:
        start(letter)
    client.force_login(operator)

    if interface == "page":
        data = get_form_data(client.get(letter.get_absolute_url()), "form:has([name=ignore_eta])")
        client.post(get_url("letter_recover", letter), data | {"ignore_eta": "on"})
    elif interface == "api":
        APIClient("Operators").post(f"letters/{letter.pk}/recover/", {"ignore_eta": True})
    else:
        shell.run("recover", str(letter.pk), "--ignore-eta")

    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery))
    assert OperatorAction.objects.get(action="recover").after == {"outcome": "sent", "ignore_eta": True}
    assert time_out(timezone.now() + HOUR) == 1


def test_running_the_outbox_message_now_ends_the_wait_for_its_eta(worker, operator, start):
    letter = fail_task(worker, ETA)
    start(letter)

    run_now(source="wh_outbox", message_id=own(OutboxMessage).get().pk, user=operator)

    assert (describe(letter), own(RecoveryItem).get().delayed_until) == (("queued", None, ""), None)


def test_run_counts_scheduled_tasks_and_can_send_them_now(worker, operator, client):
    scope = Letters(ids=[fail_task(worker, eta).pk for eta in (ETA, None)])
    run = RecoveryRun.objects.get(pk=services.prepare(user=operator, scope=scope))
    client.force_login(operator)
    assert [risk.count for risk in build_preview(run.pk).risks if risk.key == "scheduled"] == [1]

    data = get_form_data(client.get(run.get_absolute_url()), "form:has([name=ignore_eta])")
    client.post(get_url("run_start", run), data | {"ignore_eta": "on"})
    dispatch_runs(AMPLE_SECONDS)

    assert (len(worker.claim()), own(RecoveryItem).filter(delayed_until=None).count()) == (2, 2)


def test_policy_sends_a_task_that_is_due_before_one_that_waits_for_its_eta(worker):
    RecoveryPolicy.objects.create(source="billing", cause="imported")
    fail_task(worker, ETA)
    due = fail_task(worker)
    rollup.roll_up()
    for _ in range(2):
        advance(HOUR / 30)
        scan()
        dispatch_runs(AMPLE_SECONDS)

    assert [item.dead_letter_id for item in own(RecoveryItem).filter(state="sent")] == [due.pk]


def test_run_that_stops_by_itself_withdraws_the_tasks_that_wait_for_their_eta(worker, start):
    run = start(fail_task(worker), fail_task(worker), fail_task(worker, ETA), canary=0, stop_failures=1)
    (recovery,) = worker.claim(limit=1)

    worker.send(acknowledgement(recovery), failure(id=recovery["id"], token=recovery["token"]))
    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run.pk) == {"failed_again": 1, "sent": 1, "skipped": 1}
    assert OperatorAction.objects.get(action="run_stop").after == {"withdrawn": 1, "too_late": 0}


def test_eta_ends_once_the_task_has_run_before_it(worker, operator):
    letter = fail_task(worker, ETA)
    recover(dead_letter_id=letter.pk, user=operator, ignore_eta=True)
    change_letter(dead_letter_id=letter.pk, user=operator, action="hold")
    assert get_eta(letter) == DUE_AT
    recover(dead_letter_id=letter.pk, user=operator, ignore_eta=True)
    (recovery,) = worker.claim()
    worker.send(acknowledgement(recovery), failure(id=recovery["id"], token=recovery["token"]))

    recover(dead_letter_id=letter.pk, user=operator)

    assert len(worker.claim()) == 1
