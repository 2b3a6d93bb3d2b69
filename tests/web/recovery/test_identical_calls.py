"""Runs whose letters are the same call."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import Permission
from django.core.exceptions import PermissionDenied, ValidationError
from django.db.models import F
from django.utils import timezone

from deadletters.audit.log import Actor
from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Letters, Matching
from deadletters.contents.payloads.patches import Patch
from deadletters.letters import services as letter_services
from deadletters.letters.actions import ACTIONS
from deadletters.letters.services import change_letter
from deadletters.letters.services.edit import save_version
from deadletters.lifecycle.decisions import decide
from deadletters.models import (
    DeadLetter,
    Occurrence,
    OperatorAction,
    RecoveryItem,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery import scheduler, services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.preview import build_preview
from deadletters.recovery.queries.preview import count_identical_calls
from deadletters.recovery.queries.runs import get_run
from deadletters.recovery.waits import get_wait
from queues import NewMessage, send_many
from queues.conf import conf
from queues.core.payloads import encode_bytes
from queues.db import execute
from tests.support import shell
from tests.support.api import APIClient
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_user
from tests.support.html import get_form_data, select
from tests.support.locking import open_connection
from tests.support.protocol import RemoteWorker, acknowledgement, failure, pass_time, receipt
from tests.support.runs import item_counts, start_run
from tests.support.urls import get_url

LETTERS = Matching(filters=LetterFilter(type="sync"))
NEWEST = Plan(duplicates="newest")
OPEN, HELD = RecoveryStatus.PENDING, RecoveryStatus.HELD
RECOVERED, GIVEN_UP = RecoveryStatus.RECOVERED, RecoveryStatus.PERMANENTLY_FAILED


@pytest.fixture
def worker(db):
    return RemoteWorker()


def task(task_id, args=(42,), kwargs=None, workflow=None, headers=None, **fields):
    return {
        "id": task_id,
        "type": "sync",
        "message_format": "celery",
        "body": json.dumps([args, kwargs or {}, workflow or {}]),
        "headers": {"task": "sync", "id": task_id, "root_id": task_id, **(headers or {})},
        "properties": {"content_type": "application/json"},
        **fields,
    }


def signature(*args, **options):
    return {"task": "notify", "args": args, "kwargs": {}, "options": {"task_id": str(uuid4()), **options}}


def add(worker, task_ids, **fields):
    return [worker.fail(**task(task_id, **fields)) for task_id in task_ids]


def publish(worker):
    dispatch_runs(AMPLE_SECONDS)
    recoveries = worker.claim()
    for recovery in recoveries:
        worker.send(acknowledgement(recovery))
    return recoveries


def finish(worker, failing=""):
    """Run every recovery, and return the IDs of the tasks that were in flight together."""
    rounds = []
    while recoveries := publish(worker):
        rounds.append("".join(sorted(recovery["id"] for recovery in recoveries)))
        for recovery in recoveries:
            task_id, token = recovery["id"], recovery["token"]
            worker.send(failure(**task(task_id), token=token) if task_id in failing else receipt(token))
    return rounds


def get_statuses():
    return list(DeadLetter.objects.order_by("origin__identity").values_list("recovery_status", flat=True))


def triage(letter, action):
    DeadLetter.objects.filter(pk=letter.pk).update(**ACTIONS[action].values, row_version=F("row_version") + 1)


def count_identical(user):
    return count_identical_calls(services.prepare(user=user, scope=LETTERS)).letters


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ({"kwargs": {"a": 1, "b": 2}}, {"kwargs": {"b": 2, "a": 1}}, True),
        ({}, {"headers": {"retries": 3, "periodic_task_name": "a", "group": "g", "stamps": {}}}, True),
        ({}, {"headers": {"traceparent": "1", "x-datadog-trace-id": "2", "headers": {"sentry-trace": "3"}}}, True),
        ({"workflow": {"chain": [signature(reply_to="a")]}}, {"workflow": {"chain": [signature()]}}, True),
        ({}, {"headers": {"baggage": "sentry-trace_id=1, sentry-release=2"}}, True),
        ({"headers": {"baggage": "tenant=a,sentry-trace_id=1"}}, {"headers": {"baggage": "tenant=a"}}, True),
        ({"headers": {"baggage": "tenant=a"}}, {"headers": {"baggage": "tenant=b"}}, False),
        ({}, {"args": ["42"]}, False),
        ({}, {"destination": "other"}, False),
        ({"kwargs": {"password": "a"}}, {"kwargs": {"password": "b"}}, False),
        ({"kwargs": {"task_id": "a"}}, {"kwargs": {"task_id": "b"}}, False),
        ({"headers": {"tenant": "a"}}, {"headers": {"tenant": "b"}}, False),
        ({"workflow": {"chain": [signature(1)]}}, {"workflow": {"chain": [signature(2)]}}, False),
        ({"workflow": {"chord": signature()}}, {"workflow": {"chord": signature()}}, False),
        (*({"workflow": {"chain": [signature(chord=signature())]}} for _ in range(2)), False),
        ({"body": "opaque"}, {"body": "opaque"}, True),
        ({"body": "opaque"}, {"body": "other"}, False),
    ],
)
def test_which_letters_are_the_same_call(worker, operator, first, second, is_same):
    add(worker, "a", **first), add(worker, "b", **second)

    assert count_identical(operator) == 2 * is_same


def test_letters_of_two_sources_are_different_calls(worker, operator):
    add(worker, "a"), add(RemoteWorker("shipping"), "b")

    assert count_identical(operator) == 0


@pytest.mark.parametrize(("headers", "count"), [({"task-backend": "default"}, 2), ({}, 0)])
def test_only_the_tasks_among_inbox_messages_are_calls(operator, headers, count):
    send_many([NewMessage(type="sync", payload={"args": [n], "kwargs": {}}, headers=headers) for n in (1, 1, 2)])
    execute("SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', message_id, 2, 'x', NULL, '1') FROM wh_inbox")

    assert count_identical(operator) == count


def test_edit_makes_another_call_until_the_original_is_restored(worker, operator):
    letter, *_ = add(worker, "abc")
    payload = encode_bytes(b"[[43], {}, {}]", limits=conf().payload_limits())
    save_version(letter.pk, Actor(name="lea"), "", letter.row_version, payload=payload)
    assert count_identical(operator) == 2

    save_version(letter.pk, Actor(name="lea"), "", letter.row_version + 1, restore=1)
    assert count_identical(operator) == 3


@pytest.mark.parametrize(
    ("plan", "rounds"),
    [
        (Plan(), ["axz", "by", "c"]),
        (Plan(canary=0), ["axz", "by", "c"]),
        (Plan(canary=0, duplicates="concurrent"), ["abcxyz"]),
        (NEWEST, ["cyz"]),
    ],
)
def test_the_plan_decides_which_calls_are_in_flight_together(worker, operator, plan, rounds):
    add(worker, "abc"), add(worker, "xy", args=[1]), add(worker, "z", args=[2])
    run_id = start_run(operator, LETTERS, plan)

    assert finish(worker) == rounds
    assert get_run(run_id).state == RunState.FINISHED
    assert OPEN not in get_statuses()


@pytest.mark.parametrize(("plan", "rounds"), [(Plan(), ["a", "b"]), (NEWEST, ["b"])])
def test_patched_letters_are_still_the_same_call(worker, plan, rounds):
    add(worker, "ab")
    user = create_user("editor", "Leads")
    run_id = services.prepare(user=user, scope=LETTERS)
    services.set_patch(user=user, run_id=run_id, patch=Patch('[{"op": "replace", "path": "/0/0", "value": 7}]'))
    services.start(user=user, run_id=run_id, plan=plan)

    assert finish(worker) == rounds


def test_scheduled_runs_take_turns_and_continue_after_a_failure(worker):
    for letter in add(worker, "abc"):
        triage(letter, "retry_now")
        scheduler.process_letters([letter.pk], timezone.now())

    assert sorted(finish(worker, failing="ab")) == ["a", "b", "c"]


def test_a_run_waits_for_a_call_that_was_recovered_on_its_own(worker, operator):
    first, second = add(worker, "ab")
    letter_services.recover(dead_letter_id=first.pk, user=operator)
    run_id = start_run(operator, Letters(ids=[second.pk]), Plan())

    assert [recovery["id"] for recovery in publish(worker)] == ["a"]
    assert get_wait(get_run(run_id)).kind == "same_call"


def test_a_run_sends_no_call_while_another_is_choosing_its_own(worker, operator):
    add(worker, "a")
    start_run(operator, LETTERS)
    with open_connection() as other:
        other.execute("SELECT pg_advisory_lock(hashtext('deadletters.send_calls'))")
        assert not publish(worker)
        other.execute("SELECT pg_advisory_unlock_all()")

    assert finish(worker) == ["a"]


@pytest.mark.parametrize("plan", [Plan(), NEWEST])
def test_the_others_stay_open_after_an_unknown_outcome(worker, operator, plan):
    add(worker, "abc")
    run_id = start_run(operator, LETTERS, plan)
    publish(worker)
    advance(hours=2)
    timeouts.sweep()

    assert finish(worker) == []
    assert get_run(run_id).has_ended
    assert sorted(get_statuses()) == [OPEN, OPEN, HELD]


def time_out(worker, operator, letter):
    start_run(operator, Letters(ids=[letter.pk]))
    publish(worker)
    advance(hours=2)
    timeouts.sweep()


@pytest.mark.parametrize("plan", [Plan(), NEWEST])
def test_another_run_skips_a_call_that_has_just_timed_out(worker, operator, plan):
    first, second = add(worker, "ab")
    time_out(worker, operator, first)
    run_id = start_run(operator, Letters(ids=[second.pk]), plan)

    assert finish(worker) == []
    assert get_run(run_id).has_ended
    assert get_run(run_id).items.get().reason == "duplicate_unknown"


@pytest.mark.parametrize("change", ["give_up", "time"])
def test_a_timeout_stops_blocking_its_call(worker, operator, change):
    first, second = add(worker, "ab")
    time_out(worker, operator, first)
    if change == "time":
        Occurrence.objects.update(recovery_ended_at=F("recovery_ended_at") - timedelta(hours=2))
    else:
        triage(first, change)
    start_run(operator, Letters(ids=[second.pk]))

    assert finish(worker) == ["b"]


@pytest.mark.parametrize(("plan", "rounds"), [(Plan(include_held=True), ["a", "b"]), (NEWEST, ["b"])])
@pytest.mark.parametrize("hours", [0, 2])
def test_a_run_can_acknowledge_an_unknown_outcome_once_the_call_is_not_in_flight(worker, operator, plan, rounds, hours):
    first, _ = add(worker, "ab")
    time_out(worker, operator, first)
    first.tokens.update(sent_at=timezone.now() - timedelta(hours=hours))
    run_id = services.prepare(user=operator, scope=LETTERS)
    services.start(user=operator, run_id=run_id, plan=plan, acknowledge_warnings=True)

    assert finish(worker) == (rounds if hours else [])


def test_a_letter_is_not_recovered_on_its_own_while_a_run_sends_its_call(page, worker, operator):
    first, second = add(worker, "ab")
    (other,) = add(worker, "x", args=[1])
    start_run(operator, Letters(ids=[first.pk]))
    (recovery,) = publish(worker)

    assert page.post(get_url("letter_recover", second)).status_code == 409
    assert letter_services.recover(dead_letter_id=other.pk, user=operator).is_sent
    worker.send(receipt(recovery["token"]))
    assert letter_services.recover(dead_letter_id=second.pk, user=operator).is_sent


def test_the_newest_can_be_a_slow_canary(worker, operator):
    add(worker, "ab")
    start_run(operator, LETTERS, Plan(duplicates="newest"))
    (recovery,) = publish(worker)
    advance(minutes=20)
    timeouts.sweep()
    dispatch_runs(AMPLE_SECONDS)

    worker.send(receipt(recovery["token"]))

    assert (finish(worker), get_statuses()) == ([], [GIVEN_UP, RECOVERED])


@pytest.mark.parametrize("is_call", [True, False])
def test_sending_only_the_newest_is_refused_without_calls_or_receipts(page, settings, operator, is_call):
    connector = configure_memory_connector(settings)
    connector.add(type="sync"), connector.add(type="sync")
    if is_call:
        execute("""UPDATE wh_dead_letters SET origin = origin || '{"call": "1"}'""")
    run = get_run(services.prepare(user=operator, scope=LETTERS))

    response = page.post(get_url("run_start", run), {"row_version": run.row_version, "duplicates": "newest"})

    assert get_run(run.pk).awaits_start
    assert select(response.text, "#start_duplicates_error")
    assert bool(select(page.get(run.get_absolute_url()), "[data-no-receipts]")) is is_call


@pytest.mark.parametrize(("outcome", "rounds"), [("unconfirmed", []), ("refused", ["b"])])
def test_no_call_follows_one_that_may_have_been_published(worker, operator, outcome, rounds):
    add(worker, "ab")
    run_id = start_run(operator, LETTERS)
    dispatch_runs(AMPLE_SECONDS)
    worker.send(acknowledgement(worker.claim()[0], outcome, error="No answer"))
    pass_time(600, worker)
    worker.claim()

    assert finish(worker) == rounds
    assert get_run(run_id).has_ended


def test_a_chosen_destination_makes_the_letters_of_two_queues_the_same_call(worker):
    add(worker, "a"), add(worker, "b", destination="other")
    user = create_user("editor", "Leads")
    run_id = services.prepare(user=user, scope=LETTERS)
    services.set_destination(user=user, run_id=run_id, destination="default")
    services.start(user=user, run_id=run_id, plan=Plan())

    assert finish(worker) == ["a", "b"]


def test_the_others_stay_open_if_the_newest_fails(worker, operator):
    add(worker, "abc")
    run_id = start_run(operator, LETTERS, NEWEST)

    assert finish(worker, failing="c") == ["c"]
    assert get_run(run_id).has_ended
    assert get_statuses() == [OPEN] * 3


def test_no_policy_takes_the_others_until_the_run_is_stopped_and_then_they_stay_open(worker, operator):
    older, _ = add(worker, "ab")
    run_id = start_run(operator, LETTERS, NEWEST)
    (recovery,) = publish(worker)
    assert decide([older.pk], now=timezone.now())[older.pk].run_id == run_id

    services.stop(user=operator, run_id=run_id)
    worker.send(receipt(recovery["token"]))

    assert (finish(worker), get_statuses()) == ([], [OPEN, RECOVERED])
    assert decide([older.pk], now=timezone.now())[older.pk].run_id is None


@pytest.mark.parametrize(("include_held", "last_two"), [(False, [RECOVERED, HELD]), (True, [GIVEN_UP, RECOVERED])])
def test_held_and_changed_letters_are_not_closed(worker, operator, include_held, last_two):
    held, held_later, changed, _, _, newest = add(worker, "abcdef")
    triage(held, "hold"), triage(newest, "hold")
    start_run(operator, LETTERS, Plan(duplicates="newest", include_held=include_held))
    (recovery,) = publish(worker)
    triage(held_later, "hold"), triage(changed, "release")

    worker.send(receipt(recovery["token"]))

    assert (finish(worker), get_statuses()) == ([], [HELD, HELD, OPEN, GIVEN_UP, *last_two])


@pytest.mark.parametrize(("parameters", "status"), [("", GIVEN_UP), ("user", GIVEN_UP), ("site, user", OPEN)])
def test_a_letter_whose_arguments_had_other_names_is_not_closed(worker, operator, parameters, status):
    add(worker, "a", parameters=parameters), add(worker, "b", parameters="user, site")
    run_id = start_run(operator, LETTERS, NEWEST)

    assert (finish(worker), get_statuses()) == (["b"], [status, RECOVERED])
    assert get_run(run_id).has_ended


def test_a_closed_duplicate_links_to_the_letter_that_ran_until_it_is_reopened(page, worker, operator):
    older, newest = add(worker, "ab")
    run_id = services.prepare(user=operator, scope=LETTERS)
    review = page.get(get_run(run_id).get_absolute_url())
    assert select(review, "[data-identical-calls]")
    assert select(review, "#start input[value=newest]")

    page.post(
        get_url("run_start", get_run(run_id)), {**get_form_data(review, "#start .action-form"), "duplicates": "newest"}
    )
    finish(worker)

    assert item_counts(run_id) == {"recovered": 1, "skipped": 1}
    assert OperatorAction.objects.get(action="close_duplicate").dead_letter_id == older.pk
    response = page.get(older.get_absolute_url())
    assert select(response, f'#state .status a[href="{newest.get_absolute_url()}"]')
    assert older.origin["call"] not in response.text
    change_letter(dead_letter_id=older.pk, user=operator, action="reopen")
    older.refresh_from_db()
    assert (older.duplicate_of, older.recovered_at) == (None, None)
    assert older.reopened_at
    assert older.get_warnings()


@pytest.mark.parametrize("interface", ["api", "command"])
def test_the_api_and_the_command_can_send_only_the_newest(worker, operator, interface):
    older, newest = add(worker, "ab")
    api = APIClient("Operators")
    if interface == "api":
        run_id = services.prepare(user=operator, scope=LETTERS)
        assert api.get(f"runs/{run_id}/").json()["identical_calls"] == {"letters": 2, "calls": 1}
        api.post(f"runs/{run_id}/start/", {"plan": {"duplicates": "newest"}})
    else:
        shell.run("recover", "--everything", "--yes", "--duplicates", "newest")

    assert finish(worker) == ["b"]
    assert api.get(f"letters/{older.pk}/").json()["duplicate_of"] == str(newest.pk)


def test_closing_duplicates_needs_the_permission_to_triage(worker):
    add(worker, "ab")
    user = create_user("rita", "Viewers")
    user.user_permissions.add(Permission.objects.get(codename="recover"))
    run_id = services.prepare(user=user, scope=LETTERS)

    with pytest.raises(PermissionDenied):
        services.start(user=user, run_id=run_id, plan=NEWEST)


@pytest.mark.parametrize("value", ["oldest", None, []])
def test_an_unknown_choice_is_refused(value):
    with pytest.raises(ValidationError):
        Plan.from_json({"duplicates": value})


def test_a_purge_leaves_no_hash_of_the_call(worker, operator):
    (letter,) = add(worker, "a")
    services.prepare(user=operator, scope=LETTERS)

    execute("SELECT deadletters_purge(%s)", [[letter.pk]])

    assert RecoveryItem.objects.get().call_id is None


def test_only_the_newest_call_of_another_client_runs(worker, operator):
    worker.beat(destinations=["default"])
    for task_id, user, lang in [("a", 1, "en"), ("b", 1, "en"), ("c", 1, "en"), ("d", 2, "en"), ("e", 1, "de")]:
        worker.fail(id=task_id, type="sync", body=json.dumps([user]), parameters="user", headers={"lang": lang})
    risks = build_preview(services.prepare(user=operator, scope=LETTERS)).risks

    start_run(operator, LETTERS, NEWEST)

    assert {each["id"]: each["parameters"] for each in publish(worker)} == dict.fromkeys("cde", "user")
    assert {risk.key for risk in risks}.isdisjoint({"unchecked", "unnamed"})


def test_option_for_tasks_is_refused_for_other_messages(operator):
    send_many([NewMessage(type="sync", payload={})])
    execute("SELECT move_to_dead_letters(gen_random_uuid(), 'wh_inbox', message_id, 2, 'x', NULL, '1') FROM wh_inbox")

    with pytest.raises(ValidationError, match="duplicates"):
        start_run(operator, LETTERS, NEWEST)


def test_id_and_time_of_a_message_do_not_make_it_another_call(worker, operator):
    for time, (task_id, message_id) in enumerate([("a", "a"), ("b", "b"), ("c", "order-7")]):
        worker.fail(id=task_id, type="sync", body="[1]", properties={"message_id": message_id, "timestamp": time})

    start_run(operator, LETTERS, NEWEST)

    assert {each["id"] for each in publish(worker)} == {"b", "c"}
