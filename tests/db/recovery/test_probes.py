"""Runs that wait for their canary, whether an operator or a policy starts them."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError
from django.db.models import Sum
from django.utils import timezone
from django_celery_beat.models import PeriodicTask

from deadletters.alerts.services import check_rules
from deadletters.base.filters.selection import Letters
from deadletters.connectors.receipts import confirm_recovery
from deadletters.contents.payloads.patches import Patch
from deadletters.lifecycle.policies.apply import process_updates
from deadletters.lifecycle.schedule import RECOVERY_SCHEDULE
from deadletters.models import (
    AlertKind,
    AlertRule,
    DeadLetter,
    Disposition,
    ExhaustedAction,
    FailureGroup,
    GroupState,
    Occurrence,
    OperatorAction,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import probes, services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.queries.runs import list_waiting_runs
from deadletters.recovery.waits import WaitKind, get_wait
from deadletters.triage.groups.merging import merge_groups
from deadletters.triage.groups.refingerprint import update_groups
from deadletters.triage.groups.services import change_group
from deadletters.triage.letters.services import change_letter, recover
from queues import Delay, Terminal, append_event, handles, on_dead_letter, send
from queues.core.outcomes import Cause
from queues.core.sources import PERSPECTIVES
from queues.models import InboxMessage
from queues.workers.schedule import create_database_entries
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.draining import drain
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt
from tests.support.rows import move_with_sql
from tests.support.runs import ALL_LETTERS, OrderHandler, dead_letter_messages, drain_inbox, item_counts, start_run
from tests.support.scheduling import scan
from tests.support.triage import set_disposition
from tests.support.waiting import (
    WAITING_PLAN,
    create_waiting_policy,
    pass_time,
    run_schedule,
    settle,
    skip_to_next_probe,
)

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def orders(handlers):
    return OrderHandler()


@pytest.fixture(params=["operator", "policy"])
def start_waiting(request, operator, orders):
    """Return a function that starts a run for all letters, lets its first probe fail, and returns the run."""
    if request.param == "policy":
        create_waiting_policy(exhausted_action=ExhaustedAction.GIVE_UP)

    def start():
        orders.payloads.clear()
        if request.param == "policy":
            run_schedule()
        else:
            start_run(operator, plan=WAITING_PLAN)
            settle()
        return RecoveryRun.objects.get()

    return start


def count_letters(status):
    return DeadLetter.objects.filter(recovery_status=status).count()


def run_for_minutes(minutes):
    for _ in range(minutes):
        pass_time(timedelta(minutes=1))
        process_updates(seconds=AMPLE_SECONDS)
        run_schedule()


def get_letter_id(payload):
    return DeadLetter.objects.get(envelope__event_data=payload).pk


def fail_messages(payloads, stream=None):
    for payload in payloads:
        send("test.N", payload, stream=stream)
    drain_inbox()


@pytest.mark.parametrize(("waited", "interval"), [(0, 15), (59, 15), (180, 45), (2400, 600), (86_400, 600)])
def test_interval_is_a_quarter_of_the_wait_within_limits(waited, interval):
    assert probes.get_interval(timedelta(seconds=waited)) == timedelta(seconds=interval)


@pytest.mark.slow
def test_run_tries_one_letter_at_a_time_and_recovers_all_when_the_error_clears(orders, start_waiting):
    dead_letter_messages(60)
    run = start_waiting()
    waited = timedelta()
    while waited < timedelta(minutes=3):
        settle()  # Nothing is sent before the next probe is due.
        assert len(orders.payloads) == run.probe_count
        waited += skip_to_next_probe(run)

    assert run.probe_count <= 11
    assert len(set(orders.payloads)) == run.probe_count
    assert item_counts(run.pk) == {"waiting": 60}
    assert count_letters(RecoveryStatus.PENDING) == 60
    assert DeadLetter.objects.aggregate(used=Sum("recovery_attempts")) == {"used": 0}

    orders.fix()
    skip_to_next_probe(run)
    assert sorted(orders.payloads) == list(range(60))
    assert (run.state, item_counts(run.pk)) == (RunState.FINISHED, {"recovered": 60})
    actions = OperatorAction.objects.filter(actor="schedule", run_id=run.pk).order_by("id")
    assert [entry.action for entry in actions] == ["run_wait", "run_continue"]


def test_probe_gets_a_single_attempt(handlers, operator, make_all_due):
    calls = []

    @handles("test.N", max_attempts=3)
    def handle(message):
        calls.append(message.meta.cycle)
        raise ConnectionError("down")

    send("test.N", 1)
    for _ in range(3):
        make_all_due()
        drain_inbox()
    run_id = start_run(operator, plan=WAITING_PLAN)
    settle()
    assert (calls, item_counts(run_id)) == ([1, 1, 1, 2], {"waiting": 1})


@pytest.mark.sweep
def test_probes_rotate_past_letters_that_can_never_succeed(orders, start_waiting):
    dead_letter_messages(4)
    run = start_waiting()
    (probed,) = orders.payloads
    orders.fix(probed)
    skip_to_next_probe(run)
    assert (run.state, item_counts(run.pk)) == (RunState.FINISHED, {"recovered": 3, "failed_again": 1})


@pytest.mark.slow
def test_only_the_first_letter_of_a_stream_is_probed(orders, operator):
    fail_messages(["a1", "a2", "a3"], "a")
    fail_messages(["b1", "b2"], "b")
    fail_messages(["c1", "c2"], "c")
    orders.payloads.clear()
    ids = DeadLetter.objects.exclude(envelope__event_data="c1").values_list("pk", flat=True)
    run = RecoveryRun.objects.get(pk=start_run(operator, Letters(ids=list(ids)), WAITING_PLAN))
    settle()
    for _ in range(3):
        skip_to_next_probe(run)
    assert sorted(orders.payloads[:2]) == ["a1", "b1"]
    assert orders.payloads[2:] == orders.payloads[:2]

    orders.fix()
    skip_to_next_probe(run)
    assert [name for name in orders.payloads if name[0] == "a"] == ["a1", "a2", "a3"]
    assert item_counts(run.pk) == {"recovered": 6}


@pytest.mark.sweep
def test_wait_ends_with_a_reason_and_loses_nothing(orders, start_waiting):
    dead_letter_messages(3)
    run = start_waiting()
    pass_time(timedelta(days=1))
    settle()
    run.refresh_from_db()
    assert (run.state, run.stop_reason) == (RunState.STOPPED, StopReason.ERROR_DID_NOT_CLEAR)
    assert count_letters(RecoveryStatus.HELD if run.kind == "schedule" else RecoveryStatus.PENDING) == 3

    if run.kind == "schedule":  # The policy does not start the same wait again.
        pass_time(timedelta(days=1))
        run_schedule()
    assert (RecoveryRun.objects.count(), len(orders.payloads)) == (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("successes", [3, 170], ids=["early", "after most letters have succeeded"])
def test_run_waits_again_within_its_deadline_if_the_error_returns(orders, start_waiting, successes):
    dead_letter_messages(200)
    run = start_waiting()
    orders.fix()
    orders.fails = lambda _payload: len(orders.payloads) > successes
    waited = skip_to_next_probe(run)

    assert run.is_waiting_for_canary
    assert item_counts(run.pk) == {"recovered": successes, "waiting": 200 - successes}
    assert count_letters(RecoveryStatus.PENDING) == 200 - successes
    assert not DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING, recovery_attempts__gt=0).exists()
    assert abs(run.wait_ends_at - run.started_at - timedelta(days=1)) < waited

    orders.fix()
    skip_to_next_probe(run)
    assert len(set(orders.payloads)) == len(orders.payloads) == 200 - successes
    assert (run.state, item_counts(run.pk)) == (RunState.FINISHED, {"recovered": 200})


@pytest.mark.slow
def test_blocked_stream_keeps_its_order_if_the_error_returns(handlers, operator):
    orders = OrderHandler(after_death="hold")
    fail_messages(["a1"], "a")
    for payload in ("a2", "a3"):
        move_with_sql(send("test.N", payload, stream="a").message_id)
    fail_messages(["other"])
    run = RecoveryRun.objects.get(pk=start_run(operator, plan=replace(WAITING_PLAN, stop_failures=1)))
    settle()
    orders.fix("a1")
    skip_to_next_probe(run)
    if "other" not in orders.payloads:  # The order of probes is random.
        skip_to_next_probe(run)
    assert (run.is_waiting_for_canary, item_counts(run.pk)) == (True, {"recovered": 1, "waiting": 3})

    orders.fix()
    skip_to_next_probe(run)
    assert (orders.payloads, run.state) == (["a1", "a2", "a3"], RunState.FINISHED)


@pytest.mark.slow
def test_many_letters_that_can_never_succeed_do_not_hold_up_the_others(orders, start_waiting):
    dead_letter_messages(60)
    run = start_waiting()
    orders.fix(*range(20))
    for _ in range(45):  # Enough to probe every one of them twice.
        skip_to_next_probe(run)
        if count_letters(RecoveryStatus.RECOVERED) == 40:
            break
    assert count_letters(RecoveryStatus.RECOVERED) == 40
    assert max(orders.payloads.count(payload) for payload in range(20)) <= 3


@pytest.mark.slow
def test_other_errors_stop_the_run_at_its_failure_limit(orders, start_waiting):
    dead_letter_messages(100)
    run = start_waiting()
    orders.fix()
    orders.fails, orders.error = lambda _payload: len(orders.payloads) > 1, KeyError
    skip_to_next_probe(run)
    assert (run.state, run.stop_reason) == (RunState.STOPPED, StopReason.TOO_MANY_FAILURES)


@pytest.mark.slow
def test_probe_that_fails_with_another_error_stays_in_the_run_unless_that_is_terminal(orders, start_waiting):
    dead_letter_messages(2)
    run = start_waiting()
    orders.error = TimeoutError
    skip_to_next_probe(run)
    run_schedule()
    assert (RecoveryRun.objects.count(), item_counts(run.pk)) == (1, {"waiting": 2})

    orders.error = Terminal
    for _ in range(3):
        skip_to_next_probe(run)
    assert (run.state, run.cleared_at, item_counts(run.pk)) == (RunState.FINISHED, None, {"failed_differently": 2})


@pytest.mark.slow
def test_lost_probe_delays_the_next_for_ten_minutes_at_most(orders, start_waiting):
    dead_letter_messages(3)
    run = start_waiting()
    pass_time(probes.MIN_INTERVAL)
    dispatch_runs(AMPLE_SECONDS)
    InboxMessage.objects.all().delete()
    orders.fix()
    pass_time(timedelta(minutes=9))
    settle()
    assert orders.payloads == []

    pass_time(timedelta(minutes=1))
    timeouts.sweep()
    settle()
    assert item_counts(run.pk) == {"recovered": 2, "timed_out": 1}


@pytest.mark.slow
def test_probes_raise_no_alerts_and_call_no_hooks(orders, start_waiting):
    hooked = []
    on_dead_letter("test.N")(hooked.append)
    dead_letter_messages(5)
    update_groups()
    DeadLetter.objects.update(dead_lettered_at=timezone.now() - timedelta(hours=1))
    FailureGroup.objects.update(state=GroupState.RESOLVED, state_at=timezone.now())
    for kind in (AlertKind.NEW_GROUP, AlertKind.REGRESSION, AlertKind.SPIKE):
        AlertRule.objects.create(name=kind, kind=kind, channel="on-call", threshold=1, minutes=5)
    notifications = []

    run = start_waiting()
    orders.error = TimeoutError
    skip_to_next_probe(run)
    update_groups()
    check_rules(lambda _channel, notification: notifications.append(notification))
    assert (run.probe_count, notifications, len(hooked)) == (2, [], 5)
    assert Occurrence.objects.filter(number=2, dead_lettered_at__gt=run.created_at).count() == 2

    dead_letter_messages(1)
    update_groups()
    check_rules(lambda _channel, notification: notifications.append(notification.title.partition(":")[0]))
    assert sorted(notifications) == ["At least 1 failures in 5 min", "New error"]


@pytest.mark.slow
def test_no_probe_is_sent_from_a_group_that_is_held(orders, start_waiting):
    dead_letter_messages(50)
    update_groups()
    run = start_waiting()
    FailureGroup.objects.update(held_at=timezone.now(), operator_disposition=Disposition.HOLD_INDEFINITELY)
    orders.fix()
    skip_to_next_probe(run)
    assert (orders.payloads, run.state, item_counts(run.pk)) == ([], RunState.FINISHED, {"skipped": 50})


def test_patch_is_applied_once_to_a_letter_that_is_probed_twice(orders, lead):
    fail_messages([{"tags": []}])
    run_id = services.prepare(user=lead, scope=ALL_LETTERS)
    services.set_patch(user=lead, run_id=run_id, patch=Patch('[{"op": "add", "path": "/tags/-", "value": "x"}]'))
    services.start(user=lead, run_id=run_id, plan=WAITING_PLAN)
    settle()
    orders.fix()
    skip_to_next_probe(RecoveryRun.objects.get())
    assert orders.payloads == [{"tags": ["x"]}]


def test_policy_adds_the_letters_that_arrive_during_the_outage(orders):
    create_waiting_policy()
    for start in (0, 10, 20):
        fail_messages(range(start, start + 10))
        run_schedule()
    run = RecoveryRun.objects.get()
    assert (run.probe_count, run.snapshot_size) == (1, 30)

    orders.fix()
    skip_to_next_probe(run)
    assert sorted(orders.payloads) == list(range(30))


def test_policy_waits_separately_for_each_group(orders):
    create_waiting_policy()
    fail_messages([1, 2])
    orders.error = KeyError
    fail_messages([3, 4])
    update_groups()
    scan()
    assert sorted(RecoveryRun.objects.values_list("group_id", "snapshot_size")) == sorted(
        (group.pk, 2) for group in FailureGroup.objects.all()
    )


def test_policy_closes_a_letter_that_fails_after_the_error_has_cleared(orders):
    create_waiting_policy()
    dead_letter_messages(3)
    orders.payloads.clear()
    run_schedule()
    orders.fix(*orders.payloads)
    skip_to_next_probe(RecoveryRun.objects.get())
    pass_time(timedelta(minutes=1))
    run_schedule()
    assert (count_letters(RecoveryStatus.HELD), RecoveryRun.objects.count()) == (1, 1)


def test_policy_that_has_become_manual_sends_no_more_probes(orders):
    policy = create_waiting_policy()
    dead_letter_messages(3)
    run_schedule()
    policy.is_automatic = False
    policy.save()
    orders.fix()
    skip_to_next_probe(RecoveryRun.objects.get())
    assert (orders.payloads, count_letters(RecoveryStatus.PENDING)) == ([], 3)


def test_imported_letters_continue_only_after_a_receipt(settings):
    connector = configure_memory_connector(settings, {"RECEIPTS": True})
    create_waiting_policy(source="memory", cause=Cause.IMPORTED)
    failed_at = {letter.pk: letter.dead_lettered_at for letter in (connector.add(), connector.add(), connector.add())}
    run_schedule()
    run = RecoveryRun.objects.get()
    skip_to_next_probe(run)
    (probe,) = connector.redelivered

    connector.fail_again(probe)
    skip_to_next_probe(run)
    assert len(connector.redelivered) == 2
    assert dict(DeadLetter.objects.values_list("pk", "dead_lettered_at")) == failed_at

    confirm_recovery(connector.redelivered[1].token)
    settle()
    assert item_counts(run.pk) == {"recovered": 1, "sent": 2}


def test_source_without_receipts_cannot_wait(settings, operator):
    connector = configure_memory_connector(settings)
    connector.add()
    with pytest.raises(ValidationError, match="no receipt"):
        start_run(operator, plan=WAITING_PLAN)

    create_waiting_policy(source="memory", cause=Cause.IMPORTED)  # As if RECEIPTS had been turned off since.
    connector.add()
    run_schedule()
    assert RecoveryRun.objects.get(kind="schedule").stop_reason == StopReason.NO_RECEIPTS
    assert connector.redelivered == []


@pytest.mark.sweep
def test_operator_can_send_the_next_probe_now(orders, start_waiting, operator):
    dead_letter_messages(2)
    run = start_waiting()
    wait = get_wait(run)
    assert (wait.kind, wait.next_send_at, wait.until) == (WaitKind.ERROR, run.next_probe_at, run.wait_ends_at)

    orders.fix()
    services.end_wait(user=operator, run_id=run.pk)
    settle()
    assert item_counts(run.pk) == {"recovered": 2}


@pytest.mark.slow
def test_disabling_the_schedule_stops_the_probes_of_policies_only(orders, start_waiting):
    dead_letter_messages(2)
    run = start_waiting()
    create_database_entries()
    PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name).update(enabled=False)
    skip_to_next_probe(run)
    assert run.probe_count == (1 if run.kind == "schedule" else 2)


def test_wait_lasts_as_long_as_the_setting_says(orders, settings):
    settings.DEADLETTERS = {"WAIT_SECONDS": 60}
    create_waiting_policy()
    dead_letter_messages(1)
    run_schedule()
    assert RecoveryRun.objects.get().plan == replace(WAITING_PLAN, wait_seconds=60).as_json()


@pytest.mark.sweep
def test_retry_now_sends_a_letter_that_waits_in_a_run(orders, start_waiting, lead):
    fail_messages(["a1", "a2"], "a")
    start_waiting()
    change_letter(
        dead_letter_id=get_letter_id("a2"), user=lead, changes={"operator_disposition": Disposition.RETRY_NOW}
    )
    run_schedule()
    assert orders.payloads == ["a1", "a2"]


@pytest.mark.slow
@pytest.mark.parametrize("action", ["recover", "hold and release"])
def test_policy_keeps_waiting_for_letters_that_an_operator_has_changed(orders, lead, action):
    create_waiting_policy()
    fail_messages([1, 2, 3])
    run_schedule()
    if action == "recover":
        recover(dead_letter_id=get_letter_id(1), user=lead)
        settle()
    else:
        for disposition in (Disposition.HOLD_INDEFINITELY, Disposition.NONE):
            change_group(
                group_id=FailureGroup.objects.get().pk, user=lead, changes={"operator_disposition": disposition}
            )
            process_updates(seconds=AMPLE_SECONDS)
    run_schedule()
    orders.fix()
    run_for_minutes(2)
    assert count_letters(RecoveryStatus.RECOVERED) == 3


@pytest.mark.sweep
def test_letter_that_is_muted_during_its_probe_is_not_sent_again(orders, start_waiting, lead):
    fail_messages([1])
    run = start_waiting()
    pass_time(probes.MIN_INTERVAL)
    dispatch_runs(AMPLE_SECONDS)
    change_letter(dead_letter_id=get_letter_id(1), user=lead, changes={"muted_until": run.wait_ends_at})
    settle()
    orders.fix()
    skip_to_next_probe(run)
    assert orders.payloads == []


def test_first_letter_of_a_stream_is_probed_first_although_it_joined_last(orders, lead):
    create_waiting_policy()
    fail_messages(["a1", "a2", "a3"], "a")
    for disposition in (Disposition.HOLD_INDEFINITELY, Disposition.NONE):
        change_letter(dead_letter_id=get_letter_id("a1"), user=lead, changes={"operator_disposition": disposition})
        run_schedule()
    orders.fix()
    run_for_minutes(1)
    assert orders.payloads == ["a1", "a2", "a3"]


def test_imported_letter_stays_first_in_its_stream_if_the_error_returns(settings, operator):
    connector = configure_memory_connector(settings, {"RECEIPTS": True})
    for body in (b"1", b"2", b"3"):
        connector.add(stream="a", body=body)
    run_id = start_run(operator, plan=replace(WAITING_PLAN, canary=1, stop_failures=1))
    settle()
    confirm_recovery(connector.redelivered[0].token)
    settle()
    connector.fail_again(connector.redelivered[1])
    settle()
    skip_to_next_probe(RecoveryRun.objects.get(pk=run_id))
    assert [message.body for message in connector.redelivered] == [b"1", b"2", b"2"]


def test_run_finishes_if_the_letter_that_blocks_a_stream_has_left_it(handlers, lead):
    orders = OrderHandler(after_death="hold")
    fail_messages(["a1"], "a")
    move_with_sql(send("test.N", "a2", stream="a").message_id)
    fail_messages(["other"])
    run = RecoveryRun.objects.get(pk=start_run(lead, plan=WAITING_PLAN))
    for _ in range(2):  # The order of probes is random.
        if orders.payloads[-1] != "a1":
            pass_time(probes.MIN_INTERVAL)
            dispatch_runs(AMPLE_SECONDS)
            drain_inbox()
    recover(dead_letter_id=get_letter_id("a1"), user=lead)
    drain_inbox()
    orders.fix("a1")
    skip_to_next_probe(run)
    assert (run.state, item_counts(run.pk)) == (RunState.FINISHED, {"recovered": 1, "failed_again": 1, "skipped": 1})


@pytest.mark.sweep
def test_delayed_probe_is_replaced_only_ten_minutes_after_it_is_due(orders, start_waiting):
    dead_letter_messages(3)
    run = start_waiting()
    orders.error = lambda _message: Delay(timedelta(hours=6))
    skip_to_next_probe(run)
    orders.fix()
    pass_time(probes.MAX_INTERVAL)
    settle()
    assert item_counts(run.pk) == {"waiting": 2, "sent": 1}

    pass_time(timedelta(hours=6))
    settle()
    assert item_counts(run.pk) == {"recovered": 2, "sent": 1}


@pytest.mark.slow
def test_first_deadline_applies_to_a_letter_whose_probes_keep_leaving_their_runs(orders, lead):
    create_waiting_policy(cause=Cause.TERMINAL)
    errors = [type(name, (Terminal,), {}) for name in ("Refused", "Reset")]
    orders.error = lambda message: errors[len(orders.payloads) % 2](message)
    fail_messages([1])
    run_for_minutes(2)
    pass_time(timedelta(days=1))
    run_for_minutes(2)
    assert count_letters(RecoveryStatus.HELD) == 1

    change_letter(dead_letter_id=get_letter_id(1), user=lead, action="release")
    orders.fix()
    run_for_minutes(1)
    assert count_letters(RecoveryStatus.RECOVERED) == 1


def test_remote_source_is_probed_through_its_own_worker():
    worker = RemoteWorker()
    create_waiting_policy(source=worker.source, message_type="billing.*", cause=Cause.IMPORTED)
    for number in range(3):
        worker.fail(id=f"task-{number}")
    run_schedule()
    run = RecoveryRun.objects.get()
    (first,) = worker.claim()
    for _ in range(2):  # A record can arrive twice.
        worker.send(acknowledgement(first), failure(record_id="again", id=first["id"], token=first["token"]))
    skip_to_next_probe(run)

    (second,) = worker.claim()
    worker.send(acknowledgement(second), receipt(second["token"]))
    settle()
    assert sorted([second["id"], *(each["id"] for each in worker.claim())]) == ["task-0", "task-1", "task-2"]


@pytest.mark.slow
def test_perspective_continues_its_streams_when_the_error_clears(project):
    totals = project(max_attempts=1)
    totals["raises"][1] = ConnectionError("down")
    create_waiting_policy(source=PERSPECTIVES)
    for stream in "aabb":
        append_event(stream, "test.Happened", {})
    drain(PERSPECTIVES)
    run_schedule()
    run = RecoveryRun.objects.get()
    assert (run.probe_count, item_counts(run.pk)) == (1, {"waiting": 2})

    totals["raises"].clear()
    skip_to_next_probe(run)
    assert (len(totals["applied"]), item_counts(run.pk)) == (4, {"recovered": 2})


@pytest.mark.slow
def test_runs_of_merged_groups_keep_waiting(orders, lead):
    create_waiting_policy()
    fail_messages([1, 2])
    orders.error = KeyError
    fail_messages([3, 4])
    run_schedule()
    target, other = FailureGroup.objects.all()
    merge_groups(target_id=target.pk, merged_ids=[other.pk], user=lead)
    assert len(list_waiting_runs(target.pk, None, timezone.now())) == 2

    orders.fix()
    pass_time(probes.MIN_INTERVAL)
    run_schedule()
    assert sorted(orders.payloads) == [1, 2, 3, 4]


def test_releasing_a_letter_after_its_wait_starts_another(orders):
    create_waiting_policy()
    dead_letter_messages(1)
    run_schedule()
    pass_time(timedelta(days=1))
    settle()

    orders.fix()
    set_disposition(DeadLetter.objects.get(recovery_status=RecoveryStatus.HELD).pk, Disposition.NONE)
    run_schedule()
    assert count_letters(RecoveryStatus.RECOVERED) == 1
