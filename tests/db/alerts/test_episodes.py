"""The default rules announce the start of each episode, its first need for a person and its end, once each."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models import DateTimeField, F
from django.utils import timezone

from deadletters.alerts import episodes
from deadletters.alerts.defaults import create_default_alert_rules
from deadletters.alerts.services import check_rules
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import (
    Alert,
    AlertKind,
    AlertRule,
    DeadLetter,
    Decision,
    FailureGroup,
    FingerprintSource,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryStatus,
    RunKind,
    RunState,
)
from deadletters.triage.groups.merging import merge_groups, unmerge_group
from deadletters.triage.groups.queries.episodes import MIN_LETTERS
from deadletters.triage.groups.refingerprint import update_groups
from deadletters.triage.letters.services import recover
from queues import handles, send
from queues.db import execute, fetch_all
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_run
from tests.support.runs import OrderHandler, dead_letter_messages, drain_inbox
from tests.support.scheduling import scan
from tests.support.waiting import create_policy, run_schedule

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def orders(handlers, settings):
    """A failing handler with an automatic policy, and the default rules."""
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"}}
    create_default_alert_rules()
    create_policy(message_type="test.N", first_delay_seconds=0)
    return OrderHandler()


@pytest.fixture
def fail_payment(orders):
    """Return a function that fails a message which no policy recovers, in the group of the orders."""
    handles("pay.Charge", max_attempts=1)(orders.handle)
    RecoveryPolicy.objects.create(name="payments", message_type="pay.*", mode="manual")

    def fail():
        send("pay.Charge", {})
        drain_inbox()

    return fail


def pass_time(**duration):
    update_groups()
    age = timedelta(**duration)
    for model in (Alert, AlertRule, DeadLetter, FailureGroup, FingerprintSource, RecoveryItem, RecoveryRun):
        names = [field.name for field in model._meta.fields if isinstance(field, DateTimeField)]
        model.objects.update(**{name: F(name) - age for name in names})
    execute(
        "UPDATE wh_dead_letters SET origin = origin"
        " || jsonb_build_object('imported_at', (origin ->> 'imported_at')::timestamptz - %s)",
        [age],
    )


def heal(orders):
    """Let the policy recover all letters. Later messages fail again."""
    orders.fix()
    run_schedule()
    orders.fails = lambda _payload: True


def check():
    update_groups()
    notifications = []
    _, failed = check_rules(lambda _channel, notification: notifications.append(notification))
    assert not failed
    return notifications


def check_labels():
    return [notification.title.partition(":")[0] for notification in check()]


def test_each_outage_is_announced_and_finished_once(orders):
    for start, count in [("New error", 3), ("Failing", 2)]:
        dead_letter_messages(count)
        assert check_labels() == [start]
        run_schedule()  # A canary fails.
        pass_time(minutes=10)
        assert check() == []
        heal(orders)
        pass_time(minutes=35)
        assert check() == []

        pass_time(minutes=15)
        (end,) = check()
        assert (f": {count} recovered." in end.body, end.is_success) == (True, True)
        pass_time(days=2)
        assert check() == []


@pytest.mark.slow
def test_a_day_of_failures_that_heal_themselves_sends_two_notifications(orders):
    notifications = []
    for _ in range(72):
        dead_letter_messages(1)
        notifications += check()
        heal(orders)
        pass_time(minutes=20)
        notifications += check()
    pass_time(hours=1)

    _start, end = notifications + check()
    assert ": 72 recovered." in end.body


def test_outages_during_a_pause_of_the_checks_stay_apart(orders):
    dead_letter_messages(1)
    check()
    for _ in range(2):
        heal(orders)
        pass_time(hours=3)
        dead_letter_messages(1)

    assert check_labels() == ["Finished", "Failing, now finished", "Failing"]
    assert check() == []


def test_outage_that_heals_before_the_first_check_is_announced(orders, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "EPISODE_QUIET_SECONDS": 5}
    dead_letter_messages(1)
    heal(orders)
    pass_time(seconds=5)

    assert check_labels() == ["New error, now finished"]


def test_payment_among_automatic_letters_is_reported_and_keeps_the_episode_from_finishing(orders, fail_payment):
    dead_letter_messages(2)
    check()
    fail_payment()
    (left,) = check()
    assert left.title == "Needs a person: ValueError in pay.Charge"
    assert str(Decision.MANUAL.general_sentence) in left.body
    fail_payment()
    heal(orders)
    pass_time(hours=23)
    assert check() == []

    pass_time(hours=1)
    (end,) = check()
    assert ("2 recovered, 2 unfinished" in end.body, end.is_success) == (True, False)

    dead_letter_messages(1)
    assert check_labels() == ["Failing"]
    heal(orders)
    pass_time(hours=1)
    (end,) = check()
    assert "1 recovered.\nOther unfinished letters in this group: 2." in end.body


def test_rules_see_only_their_source_and_type(orders, fail_payment):
    AlertRule.objects.all().delete()
    for scope in ({"message_type": "test."}, {"message_type": "pay."}, {"source": "billing"}):
        AlertRule.objects.create(kind=AlertKind.EPISODE, channel="default", **scope)
    dead_letter_messages(1)
    fail_payment()
    assert check_labels() == ["New error", "New error, needs a person"]

    heal(orders)
    pass_time(hours=1)
    assert [notification.title for notification in check()] == ["Finished: ValueError in test.N"]


@pytest.mark.parametrize(("minutes", "expected"), [(5, ["Regression"]), (90, ["Finished", "Regression"])])
def test_regression_is_announced_once(orders, minutes, expected):
    dead_letter_messages(1)
    check()
    heal(orders)
    pass_time(minutes=minutes)
    FailureGroup.objects.update(state="resolved", state_at=timezone.now())
    dead_letter_messages(1)

    assert check_labels() + check_labels() == expected


def test_history_is_not_announced_but_the_next_failure_is(orders, fail_payment):
    fail_payment()
    dead_letter_messages(1)
    pass_time(minutes=5)
    AlertRule.objects.update(created_at=timezone.now())
    heal(orders)
    assert check() == []
    pass_time(hours=2)
    assert check() == []

    dead_letter_messages(1)
    assert check_labels() == ["Failing"]


def test_refused_recovery_of_an_old_letter_is_announced(operator):
    dead_letter_messages(1)
    pass_time(days=9)
    assert check_labels() == ["New error, now quiet but unfinished"]
    letter = DeadLetter.objects.get()
    recover(dead_letter_id=letter.pk, user=operator)
    assert check() == []

    apply_event([letter.pk], Event.REFUSE, Decision.REFUSED)
    assert check_labels() == ["Needs a person"]


@pytest.mark.parametrize("model", [FailureGroup, DeadLetter])
@pytest.mark.parametrize(("hours", "expected"), [(2, ["Failing, needs a person"]), (30, [])])
def test_muted_episode_is_announced_only_if_it_outlasts_the_mute(fail_payment, model, hours, expected):
    fail_payment()
    update_groups()
    FailureGroup.objects.update(state="ongoing")
    model.objects.update(muted_until=timezone.now() + timedelta(hours=hours))
    pass_time(hours=hours - 1)
    assert check() == []

    pass_time(hours=1)
    assert check_labels() == expected


def test_late_import_counts_from_its_arrival(settings):
    connector = configure_memory_connector(settings)
    for days, start in [(5, "New error"), (9, "Failing")]:
        letter = connector.add(failed_at=timezone.now() - timedelta(days=days))
        assert check_labels() == [f"{start}, needs a person"]
        apply_event([letter.pk], Event.GIVE_UP)
        assert check() == []
        pass_time(hours=1)
        (end,) = check()
        assert ("1 given up" in end.body, end.is_success) == (True, False)


def test_canaries_with_another_error_announce_it_once(orders):
    dead_letter_messages(2)
    check()
    orders.error = TimeoutError
    labels = []
    for _ in range(3):
        pass_time(minutes=1)
        run_schedule()
        labels += check_labels()

    assert labels == ["New error"]


def test_failed_sends_announce_nothing_until_the_letter_is_held(orders):
    RecoveryPolicy.objects.filter(is_default=False).update(max_recoveries=4)
    dead_letter_messages(1)
    check()
    labels = []
    for _ in range(5):
        pass_time(hours=2)
        run_schedule()
        labels.append(check_labels())

    assert labels == [[], [], [], ["Needs a person"], []]


@pytest.mark.parametrize("kind", [AlertKind.SPIKE, AlertKind.OLD_LETTER])
def test_failed_sends_do_not_make_a_rule_match_anew(orders, kind):
    AlertRule.objects.all().delete()
    AlertRule.objects.create(kind=kind, channel="default", threshold=1, minutes=30)
    dead_letter_messages(1)
    notifications = check()
    for _ in range(3):
        pass_time(hours=2)
        notifications += check()
        run_schedule()
        notifications += check()
        pass_time(minutes=25)
        notifications += check()

    assert len(notifications) == 1


@pytest.mark.parametrize("kind", [AlertKind.EPISODE, AlertKind.NEEDS_PERSON])
def test_letter_that_is_held_after_a_day_without_a_send_is_announced(kind):
    AlertRule.objects.all().delete()
    AlertRule.objects.create(kind=kind, channel="default")
    dead_letter_messages(1)
    check()
    pass_time(minutes=10)
    scan()  # No dispatcher runs, so the letter's turn never comes.
    pass_time(hours=23, minutes=55)
    check()

    pass_time(minutes=5)
    scan()

    (notification,) = check()
    assert "without success" in notification.body


@pytest.mark.parametrize("is_deleted", [True, False])
def test_letters_that_leave_the_group_are_no_success(orders, operator, is_deleted):
    dead_letter_messages(1)
    check()
    if is_deleted:
        DeadLetter.objects.all().delete()
    else:
        orders.error = KeyError
        recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
        drain_inbox()
    assert len(check()) == (not is_deleted)

    pass_time(hours=1)
    (end,) = check()
    assert (": 1 moved" in end.body, end.is_success) == (True, False)


def test_merging_and_unmerging_repeat_nothing(orders, operator):
    dead_letter_messages(1)
    orders.error = KeyError
    dead_letter_messages(2)
    assert len(check()) == 2
    target_id, merged_id = FailureGroup.objects.values_list("pk", flat=True)

    merge_groups(target_id=target_id, merged_ids=[merged_id], user=operator)
    assert check() == []
    heal(orders)
    pass_time(hours=1)
    (end,) = check()
    assert ": 3 recovered." in end.body

    unmerge_group(group_id=merged_id, user=operator)
    assert check() == []


def test_letters_beyond_the_limit_are_not_taken_for_finished(orders, fail_payment, monkeypatch):
    monkeypatch.setattr("deadletters.triage.groups.queries.episodes.MAX_LETTERS", 2)
    fail_payment()
    dead_letter_messages(3)
    heal(orders)
    pass_time(hours=2)
    assert check_labels() == ["New error, needs a person"]

    pass_time(days=1)
    assert check_labels() == ["Quiet but unfinished"]


def test_group_that_is_too_slow_to_read_is_announced_from_fewer_letters(monkeypatch):
    def fetch_few(sql, params):
        if isinstance(params, dict) and params["limit"] > MIN_LETTERS:
            execute("DO $$ BEGIN RAISE query_canceled; END $$")
        return fetch_all(sql, params)

    monkeypatch.setattr("deadletters.triage.groups.queries.episodes.fetch_all", fetch_few)
    dead_letter_messages(1)

    assert check_labels() == ["New error"]


def test_group_that_times_out_does_not_silence_the_others(orders, monkeypatch):
    def fetch_others(sql, params):
        if isinstance(params, dict) and params["group_id"] == slow_group.pk:
            execute("DO $$ BEGIN RAISE query_canceled; END $$")
        return fetch_all(sql, params)

    AlertRule.objects.exclude(kind=AlertKind.EPISODE).delete()
    dead_letter_messages(1)
    update_groups()
    slow_group = FailureGroup.objects.get()
    orders.error = KeyError
    dead_letter_messages(1)
    with monkeypatch.context() as patch:
        patch.setattr("deadletters.triage.groups.queries.episodes.fetch_all", fetch_others)
        assert [notification.title for notification in check()] == ["New error: KeyError in test.N"]

    assert [notification.title for notification in check()] == ["New error: ValueError in test.N"]


def create_groups(count):
    values = {"source_table": "wh_inbox", "message_type": "shop.Pay", "generation": "b1", "cause": "terminal"}
    values |= {"envelope": {}, "failure_reason": 99, "attempts_when_dlq": 1, "error_fingerprint_version": 9}
    DeadLetter.objects.bulk_create(
        DeadLetter(pk=uuid4(), source_id=uuid4(), error_fingerprint=f"{n:016x}", **values) for n in range(count)
    )
    execute("SELECT deadletters_roll_up_groups(%s, 1)", [count])
    FailureGroup.objects.update(title="ValueError")


@pytest.mark.parametrize("count", [6, pytest.param(100, marks=pytest.mark.slow)])
def test_many_episodes_are_summarized(count):
    create_groups(count)
    (start,) = check()
    assert start.title == f"New error, needs a person: {count:,} alerts"

    DeadLetter.objects.update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)
    pass_time(hours=1)
    (end,) = check()
    assert f"{count:,} given up" in end.body


def test_groups_for_which_a_check_has_no_time_are_announced_once_by_the_next(monkeypatch):
    monkeypatch.setattr(episodes, "CHECK_SECONDS", 0)
    create_groups(2)

    assert [len(check()) for _ in range(3)] == [1, 1, 0]


@pytest.mark.parametrize(("reason", "expected"), [("too_many_failures", 0), ("error_did_not_clear", 1)])
def test_stopped_run_is_not_announced_if_its_policy_continues(reason, expected):
    create_run(kind=RunKind.SCHEDULE, state=RunState.STOPPED, finished_at=timezone.now(), stop_reason=reason)

    assert len(check()) == expected
