"""Every outage is announced, says who is needed, and is accounted for."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone

from deadletters.contrib.alerts import conditions
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.contrib.alerts.incidents import assignment, changes, reading
from deadletters.contrib.alerts.incidents import check as incident_check
from deadletters.contrib.alerts.models import (
    AlertKind,
    AlertRule,
    Incident,
    IncidentMessage,
    IncidentScope,
)
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.groups.refingerprint import update_groups
from deadletters.letters.services import recover
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import (
    DeadLetter,
    Decision,
    Disposition,
    FailureGroup,
    RecoveryPolicy,
    RecoveryStatus,
    RunKind,
    RunState,
)
from deadletters.models.letters import ALERT_MESSAGE_TYPE
from queues import handles, send
from queues.db import execute, fetch_all
from tests.support.admin_rows import admin_url
from tests.support.clock import advance
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter, create_run
from tests.support.html import get_form_data
from tests.support.notifications import PAGERDUTY, get_gist, mock_pager
from tests.support.notifications import check_alerts as check
from tests.support.runs import OrderHandler, dead_letter_messages, drain_inbox
from tests.support.scheduling import scan
from tests.support.waiting import create_policy, run_schedule

pytestmark = pytest.mark.django_db

ORDER, PAYMENT, NOBODY = "test.N", "pay.Charge", ""
NEW, STARTED, ENDED = "Incident started (new error)", "Incident started", "Incident ended"
ESCALATED, EARLIER = "Incident escalated", "Incident started (earlier letters)"


@pytest.fixture(autouse=True)
def orders(handlers, settings):
    """A failing handler with an automatic policy, and the default rules for chat."""
    channels = {"default": "json://127.0.0.1:9", "pager": PAGERDUTY}
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": channels}
    create_default_alert_rules()
    AlertRule.objects.filter(channel="pager").delete()
    AlertRule.objects.filter(kind="summary").delete()
    create_policy(name="orders", message_type=ORDER, first_delay_seconds=0)
    return OrderHandler()


@pytest.fixture
def fail_payment(orders):
    """Return a function that fails a message which no policy recovers, in the group of the orders."""
    handles(PAYMENT, max_attempts=1)(orders.handle)
    RecoveryPolicy.objects.create(name="payments", message_type="pay.*", mode="manual")

    def fail():
        send(PAYMENT, {})
        drain_inbox()
        return DeadLetter.objects.latest("dead_lettered_at").pk

    return fail


def use_rule(**fields):
    AlertRule.objects.all().delete()
    AlertRule.objects.create(**{"kind": AlertKind.INCIDENT, "channel": "default", **fields})


def pass_time(**duration):
    update_groups()
    advance(**duration)


def heal(orders):
    """Let the policy recover all letters. Later messages fail again."""
    orders.fix()
    run_schedule()
    orders.fails = lambda _payload: True


def succeed(orders, message_type=ORDER):
    """Handle one message without an error. Later messages fail again."""
    orders.fix()
    send(message_type, 0)
    drain_inbox()
    orders.fails = lambda _payload: True


def check_gists():
    return [get_gist(notification.title) for notification in check()]


def test_outage_under_a_policy_is_retried_automatically_and_is_accounted_for(orders):
    dead_letter_messages(3)
    (start,) = check()
    assert start.title == f"Retrying automatically. {NEW}: ValueError in {ORDER}"
    assert start.body.startswith("A retry is due at ")
    assert "orders" in start.body
    assert not start.needs_person

    run_schedule()  # A canary fails.
    pass_time(minutes=10)
    assert check() == []
    heal(orders)

    (end,) = check()
    assert end.title == f"No action needed. {ENDED}: ValueError in {ORDER}"
    assert ": 3 recovered." in end.body
    assert end.is_success
    assert not IncidentMessage.objects.exists()


@pytest.mark.slow
def test_week_of_nightly_outages_announces_seven_starts_despite_a_leftover_letter(orders, fail_payment):
    fail_payment()
    nights = []
    for _ in range(7):
        dead_letter_messages(1)
        gists = check_gists()
        heal(orders)
        pass_time(hours=1)
        nights.append(gists + check_gists())
        pass_time(hours=23)
        assert check() == []

    assert IncidentMessage.objects.count() == 1
    assert nights[0] == [(PAYMENT, NEW), (NOBODY, NEW), (NOBODY, ENDED)]
    assert nights[1:] == [[(NOBODY, STARTED), (NOBODY, ENDED)]] * 6


def test_leftover_letter_is_mentioned_but_not_counted(fail_payment):
    fail_payment()
    pass_time(hours=1)
    check()
    dead_letter_messages(2)

    (start,) = check()

    assert ": 2 unfinished." in start.body
    assert "Unfinished letters in the whole group: 3." in start.body


@pytest.mark.slow
def test_day_of_failures_that_heal_themselves_sends_six_notifications_and_pages_nobody(orders):
    AlertRule.objects.create(name="Pager", channel="pager")
    notifications = []
    for _ in range(72):
        dead_letter_messages(1)
        notifications += check()
        heal(orders)
        pass_time(minutes=20)
        notifications += check()
    pass_time(hours=1)

    notifications += check()
    assert [get_gist(each.title)[1] for each in notifications] == [NEW, ENDED, STARTED, ENDED, STARTED, ENDED]
    assert ": 70 recovered." in notifications[-1].body


@pytest.mark.slow
def test_next_outage_is_announced_while_the_policy_still_fails_to_recover_the_last(orders):
    dead_letter_messages(1)
    check()
    for expected in ([], [(ORDER, ESCALATED)]):
        pass_time(minutes=40)
        run_schedule()
        assert check_gists() == expected

    succeed(orders)
    dead_letter_messages(2)
    assert check_gists() == [(NOBODY, STARTED)]

    pass_time(hours=1)
    heal(orders)
    (end,) = check()
    assert ": 3 recovered." in end.body


def test_outages_during_a_pause_of_the_checks_stay_apart(orders):
    dead_letter_messages(1)
    check()
    for _ in range(2):
        heal(orders)
        pass_time(hours=3)
        dead_letter_messages(1)

    assert check_gists() == [(NOBODY, ENDED), (NOBODY, "Incident started and ended"), (NOBODY, STARTED)]
    assert check() == []


def test_outage_that_heals_before_the_first_check_is_announced(orders, settings):
    settings.DEADLETTERS = {**settings.DEADLETTERS, "INCIDENT_QUIET_SECONDS": 5}
    dead_letter_messages(1)
    heal(orders)
    pass_time(seconds=5)

    assert check_gists() == [(NOBODY, "Incident started and ended (new error)")]


@pytest.mark.slow
def test_each_task_of_a_group_starts_escalates_and_ends_once(orders, fail_payment):
    dead_letter_messages(1)
    check()
    first = fail_payment()
    assert check_gists() == [(PAYMENT, STARTED)]
    second = fail_payment()
    assert check_gists() == [(PAYMENT, ESCALATED)]

    apply_event([DeadLetter.objects.get(message_type=ORDER).pk], Event.REFUSE, Decision.REFUSED)
    assert check_gists() == [(ORDER, ESCALATED)]
    apply_event([first], Event.GIVE_UP)
    assert check() == []
    apply_event([second], Event.GIVE_UP)
    assert check_gists() == [(NOBODY, ENDED)]
    fail_payment()
    assert check_gists() == [(PAYMENT, STARTED)]


def test_task_whose_name_suggests_a_secret_keeps_its_reason():
    create_letter(message_type="accounts.reset_password", cause="terminal")

    (notification,) = check()

    assert notification.title.endswith(" in accounts.reset_password")
    assert str(Decision.MANUAL.general_sentence) in notification.body


def test_end_accounts_for_every_letter(orders, fail_payment, operator):
    recovered, given_up, deleted, changed = (fail_payment() for _ in range(4))
    check()
    apply_event([given_up], Event.GIVE_UP)
    DeadLetter.objects.filter(pk=deleted).delete()
    orders.error = KeyError
    recover(dead_letter_id=changed, user=operator)
    drain_inbox()
    assert check() == []

    orders.fix()
    for letter_id in (recovered, changed):
        recover(dead_letter_id=letter_id, user=operator)
    drain_inbox()
    (end,) = check()
    assert get_gist(end.title) == (NOBODY, ENDED)
    counts = end.body.partition("4 letters: ")[2].partition(".")[0]
    assert set(counts.split(", ")) == {"2 recovered", "1 given up", "1 deleted"}
    assert f"1 letter has changed to: KeyError in {PAYMENT}" in end.body
    assert not end.is_success


def test_letter_whose_error_changes_keeps_its_incident_open_until_it_is_recovered(orders):
    dead_letter_messages(1)
    check()
    orders.error = TimeoutError
    run_schedule()
    pass_time(hours=2)
    assert check_gists() == [(ORDER, ESCALATED)]

    heal(orders)
    (end,) = check()
    assert get_gist(end.title) == (NOBODY, ENDED)
    assert ": 1 recovered." in end.body
    assert "TimeoutError" in end.body


def test_link_leads_to_the_new_group_of_a_letter_that_needs_attention(orders):
    RecoveryPolicy.objects.filter(is_default=False).update(max_recoveries=1)
    dead_letter_messages(1)
    check()
    orders.error = TimeoutError
    run_schedule()

    (notification,) = check()

    assert notification.link.endswith(FailureGroup.objects.get(title="TimeoutError").get_absolute_url())


def test_rules_see_only_their_source_and_task(orders, fail_payment):
    AlertRule.objects.all().delete()
    for scope in ({"message_type": "test."}, {"message_type": "pay."}, {"source": "billing"}):
        AlertRule.objects.create(channel="default", **scope)
    dead_letter_messages(1)
    fail_payment()

    assert check_gists() == [(NOBODY, NEW), (PAYMENT, NEW)]


@pytest.mark.parametrize(
    ("scope", "expected"),
    [
        (IncidentScope.ALL, [[NEW, ENDED], [STARTED, ENDED], [STARTED], [f"{STARTED} (regression)", ENDED]]),
        (IncidentScope.NEW, [[NEW, ENDED], [], [], [f"{STARTED} (regression)", ENDED]]),
        (IncidentScope.EMERGENCIES, [[], [], [STARTED], []]),
    ],
)
def test_scope_chooses_the_incidents(orders, fail_payment, scope, expected):
    use_rule(scope=scope, emergency_threshold=1)
    nights = []
    for night in ("new", "known", "manual", "regression"):
        if night == "regression":
            FailureGroup.objects.update(state="resolved", state_at=timezone.now())
        fail_payment() if night == "manual" else dead_letter_messages(1)
        gists = check_gists()
        heal(orders)
        pass_time(hours=2)
        nights.append([event for _tasks, event in gists + check_gists()])

    assert nights == expected


def test_regression_during_an_incident_is_announced_once(orders):
    dead_letter_messages(1)
    check()
    pass_time(minutes=5)
    FailureGroup.objects.update(state="resolved", state_at=timezone.now())
    dead_letter_messages(1)
    assert check_gists() + check_gists() == [(NOBODY, "Incident regressed")]

    heal(orders)
    pass_time(hours=2)
    dead_letter_messages(1)
    assert check_gists() == [(NOBODY, ENDED), (NOBODY, STARTED)]


def test_history_is_not_announced_but_the_next_failure_is(orders, fail_payment):
    fail_payment()
    dead_letter_messages(1)
    pass_time(minutes=5)
    use_rule()
    run_schedule()
    assert check() == []
    pass_time(hours=2)
    heal(orders)
    assert check() == []

    dead_letter_messages(1)
    (start,) = check()
    assert get_gist(start.title) == (NOBODY, STARTED)
    assert "Unfinished letters in the whole group: 2." in start.body


@pytest.mark.parametrize("is_from_before_the_rule", [True, False])
def test_old_letter_whose_recovery_is_refused_is_announced_unless_it_already_was(
    fail_payment, operator, is_from_before_the_rule
):
    letter_id = fail_payment()
    pass_time(days=9)
    check()
    if is_from_before_the_rule:
        use_rule()
    recover(dead_letter_id=letter_id, user=operator)
    assert check() == []

    apply_event([letter_id], Event.REFUSE, Decision.REFUSED)
    assert check_gists() == ([(PAYMENT, EARLIER)] if is_from_before_the_rule else [])


def test_old_letter_whose_recovery_fails_is_no_part_of_a_new_outage():
    dead_letter_messages(1)
    use_rule()
    run_schedule()
    dead_letter_messages(2)
    (start,) = check()
    assert "2 letters:" in start.body

    dead_letter_messages(1)
    assert check() == []


def test_recovery_that_returns_as_another_letter_starts_no_incident():
    create_letter(message_type=ORDER, recovery_attempts=1, next_recovery_at=timezone.now())

    assert check() == []


def test_rule_that_gets_another_channel_names_the_waiting_tasks_there(fail_payment, admin_client):
    use_rule(name="On call", emergency_threshold=1)
    fail_payment()
    check()
    url = admin_url(AlertRule, "change", AlertRule.objects.get().pk)

    admin_client.post(url, get_form_data(admin_client.get(url), "#alertrule_form") | {"channel": "pager"})

    assert check_gists() == [(PAYMENT, NEW)]


def test_unconfirmed_letter_that_comes_back_after_the_end_is_named(settings, operator):
    letter = configure_memory_connector(settings).add()
    apply_event([letter.pk], Event.REDELIVER)
    DeadLetter.objects.update(recoveries_total=1)
    pass_time(hours=1)
    (end,) = check()
    assert not end.is_success

    DeadLetter.objects.update(recovery_status=RecoveryStatus.PENDING, occurrence_count=2, last_event="fail")

    assert check_gists() == [(letter.message_type, EARLIER)]


@pytest.mark.parametrize("minutes", [30, 300])
def test_muted_incident_is_silent_until_its_mute_ends(fail_payment, minutes):
    fail_payment()
    update_groups()
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(minutes=minutes))
    pass_time(minutes=minutes - 1)
    assert check() == []

    pass_time(minutes=1)
    assert check_gists() == [(PAYMENT, NEW)]


def test_late_import_counts_from_its_arrival(settings):
    connector = configure_memory_connector(settings)
    for days in (5, 9):
        letter = connector.add(failed_at=timezone.now() - timedelta(days=days))
        (start,) = check()
        assert STARTED in start.title
        apply_event([letter.pk], Event.GIVE_UP)
        (end,) = check()
        assert "1 given up" in end.body


@pytest.mark.parametrize("kind", [AlertKind.INCIDENT, AlertKind.SPIKE])
@pytest.mark.parametrize(("source", "expected"), [("kafka", 1), ("wh_inbox", 1), ("wh_outbox", 0)])
def test_only_the_outbox_has_notifications_that_rules_ignore(kind, source, expected):
    use_rule(kind=kind, threshold=1)
    create_letter(source_table=source, message_type=ALERT_MESSAGE_TYPE, dead_lettered_at=timezone.now())

    assert len(check()) == expected


def test_failed_sends_escalate_once_even_when_the_policy_reaches_its_limit(orders):
    RecoveryPolicy.objects.filter(is_default=False).update(max_recoveries=4)
    dead_letter_messages(1)
    check()
    gists = []
    for _ in range(5):
        pass_time(hours=2)
        run_schedule()
        gists.append(check_gists())

    assert gists == [[(ORDER, ESCALATED)], [], [], [], []]
    assert DeadLetter.objects.get().recovery_status == RecoveryStatus.HELD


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


def test_letter_that_is_held_after_a_day_without_a_send_is_announced():
    use_rule(outage_minutes=2 * 24 * 60)
    dead_letter_messages(1)
    check()
    pass_time(minutes=10)
    scan()  # No dispatcher runs, so the letter's turn never comes.
    pass_time(hours=23, minutes=55)
    assert check() == []

    pass_time(minutes=5)
    scan()

    (notification,) = check()
    assert get_gist(notification.title) == (ORDER, ESCALATED)
    assert "after a day" in notification.body


@pytest.mark.parametrize("minutes", [60, 15])
def test_unfinished_work_notifies_an_operator_after_the_rules_time_and_automation_goes_on(orders, minutes):
    use_rule(channel="pager", outage_minutes=minutes)
    dead_letter_messages(1)
    pass_time(minutes=minutes - 1)
    assert check() == []

    pass_time(minutes=1)
    (page,) = check()
    assert f"unfinished after {minutes} min" in page.body
    run_schedule()
    assert check() == []

    pass_time(minutes=2)
    heal(orders)
    (resolution,) = check()
    assert resolution.is_success
    assert resolution.key == page.key


def test_released_letter_gets_its_hour_again():
    use_rule(channel="pager")
    dead_letter_messages(1)
    pass_time(hours=3)
    DeadLetter.objects.update(decided_at=timezone.now())
    assert check() == []

    pass_time(hours=1)
    assert check_gists() == [(ORDER, NEW)]


def test_page_stays_open_while_a_recovery_may_still_fail(orders, fail_payment, operator):
    use_rule(channel="pager", emergency_threshold=1)
    letter_id = fail_payment()
    check()
    orders.fix()

    recover(dead_letter_id=letter_id, user=operator)
    assert check() == []

    drain_inbox()
    assert [notification.is_success for notification in check()] == [True]


def test_incident_whose_letters_are_held_is_not_said_to_need_no_action(fail_payment):
    fail_payment()
    check()
    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    pass_time(hours=2)

    (notification,) = check()

    assert notification.title.startswith("Held or muted.")
    assert not notification.needs_person


@pytest.mark.parametrize(("channel", "growth"), [("default", [(ORDER, "Incident grew")]), ("pager", [])])
def test_incident_that_grows_tenfold_is_announced_again_in_chat(orders, monkeypatch, channel, growth):
    monkeypatch.setattr(changes, "MIN_GROWN_SIZE", 12)
    RecoveryPolicy.objects.filter(is_default=False).update(mode="manual")
    use_rule(channel=channel, emergency_threshold=1)
    gists = []
    for count in (1, 10, 1, 20):
        dead_letter_messages(count)
        gists.append(check_gists())

    assert gists == [[(ORDER, NEW)], [], growth, []]


def test_merging_and_unmerging_repeat_nothing(orders, operator):
    dead_letter_messages(1)
    orders.error = KeyError
    dead_letter_messages(2)
    assert len(check()) == 2
    target_id, merged_id = FailureGroup.objects.values_list("pk", flat=True)

    merge_groups(target_id=target_id, merged_ids=[merged_id], user=operator)
    dead_letter_messages(1)
    assert check() == []
    heal(orders)
    pass_time(hours=1)
    assert check_gists() == [(NOBODY, ENDED)]

    unmerge_group(group_id=merged_id, user=operator)
    assert check() == []


def test_incident_of_many_pages_is_counted_exactly(orders, fail_payment, monkeypatch):
    monkeypatch.setattr(assignment, "BATCH_SIZE", 2)
    monkeypatch.setattr(reading, "BATCH_SIZE", 2)
    letter_ids = [fail_payment() for _ in range(6)]
    apply_event(letter_ids[:2] + letter_ids[3:], Event.GIVE_UP)

    (start,) = check()

    assert get_gist(start.title) == (PAYMENT, NEW)
    assert ": 5 given up, 1 unfinished." in start.body


def test_incident_that_times_out_does_not_silence_the_others(orders, monkeypatch):
    def fetch_others(sql, params):
        if Incident.objects.get(fingerprint=slow_letter.error_fingerprint).pk in params:
            execute("DO $$ BEGIN RAISE query_canceled; END $$")
        return fetch_all(sql, params)

    dead_letter_messages(1)
    update_groups()
    slow_letter = DeadLetter.objects.get()
    orders.error = KeyError
    dead_letter_messages(1)
    with monkeypatch.context() as patch:
        patch.setattr(reading, "fetch_all", fetch_others)
        (first,) = check()
    (second,) = check()

    assert "KeyError" in first.title
    assert "ValueError" in second.title


def test_deleting_a_rule_deletes_its_incidents():
    dead_letter_messages(1)
    check()
    dead_letter_messages(1)

    AlertRule.objects.all().delete()

    assert not Incident.objects.exists()
    assert not IncidentMessage.objects.exists()


def create_groups(count):
    """Create groups of one letter each. Every second one has a task of its own, which needs attention."""
    values = {"source_table": "wh_inbox", "generation": "b1", "cause": "attempts_exhausted", "envelope": {}}
    values |= {"failure_reason": 99, "attempts_when_dlq": 1, "error_fingerprint_version": 9}
    for number in range(count):
        task = {"message_type": ORDER, "next_recovery_at": timezone.now()}
        if number % 2:
            task = {"message_type": f"shop.task_{number}", "cause": "worker_lost"}
        DeadLetter.objects.create(pk=uuid4(), source_id=uuid4(), error_fingerprint=f"{number:016x}", **values | task)
    execute("SELECT deadletters_roll_up_groups(%s, 1)", [count])
    FailureGroup.objects.update(title="ValueError")


def test_fifty_groups_that_start_together_give_one_summary_that_names_every_task():
    create_groups(50)
    (start,) = check()
    assert start.title == "Action needed. 50 incidents started"
    assert [number for number in range(1, 50, 2) if f"shop.task_{number}" not in start.body] == []

    DeadLetter.objects.update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)
    pass_time(hours=1)
    (end,) = check()
    assert end.title == "No action needed. 50 incidents ended"
    assert "50 letters: 50 given up." in end.body


def test_storm_in_one_source_does_not_hide_the_old_letters_of_another(monkeypatch):
    monkeypatch.setattr(conditions, "MAX_FINDINGS", 2)
    monkeypatch.setattr(conditions, "MAX_PER_SOURCE", 1)
    use_rule(kind=AlertKind.OLD_LETTER)
    create_letter(source_table="wh_outbox", message_type="shop.Shipped", dead_lettered_at=timezone.now())
    pass_time(hours=1)
    create_groups(4)
    pass_time(hours=1)

    assert [each for each in check() if "shop.Shipped" in each.title]


def test_incidents_for_which_a_check_has_no_time_are_announced_once_by_the_next(monkeypatch):
    monkeypatch.setattr(incident_check, "CHECK_SECONDS", 0)
    create_groups(2)

    assert [len(check()) for _ in range(3)] == [1, 1, 0]


@pytest.mark.parametrize(("reason", "expected"), [("too_many_failures", 0), ("dispatch_failed", 1)])
def test_stopped_run_is_not_announced_if_its_policy_continues(reason, expected):
    create_run(kind=RunKind.SCHEDULE, state=RunState.STOPPED, finished_at=timezone.now(), stop_reason=reason)

    assert len(check()) == expected


def test_pager_is_paged_only_during_an_emergency(orders, fail_payment, monkeypatch):
    use_rule(channel="pager", emergency_threshold=1)
    with mock_pager(monkeypatch) as take_events:
        dead_letter_messages(1)
        assert take_events() == []
        first = fail_payment()
        (page,) = take_events()
        heal(orders)
        succeed(orders, PAYMENT)
        pass_time(days=2)
        assert take_events() == []  # The first payment is still open.
        fail_payment()
        (next_page,) = take_events()
        apply_event([first], Event.GIVE_UP)
        (resolution,) = take_events()
        FailureGroup.objects.update(muted_until=timezone.now() + timedelta(days=1))
        (next_resolution,) = take_events()

    assert page["event_action"] == "trigger"
    assert page["payload"]["summary"].startswith("Emergency.")
    assert resolution["event_action"] == "resolve"
    assert resolution["dedup_key"] == page["dedup_key"]
    assert next_page["dedup_key"] != page["dedup_key"]
    assert next_resolution["dedup_key"] == next_page["dedup_key"]


def test_emergencies_that_begin_together_give_one_page(monkeypatch):
    use_rule(channel="pager", emergency_threshold=1)
    create_groups(12)

    with mock_pager(monkeypatch) as take_events:
        assert len(take_events()) == 1


def test_other_condition_is_resolved_on_a_pager_when_it_is_over(monkeypatch):
    use_rule(kind=AlertKind.SPIKE, threshold=1, channel="pager")
    with mock_pager(monkeypatch) as take_events:
        dead_letter_messages(1)
        (page,) = take_events()
        pass_time(hours=1)
        (resolution,) = take_events()

    assert resolution["event_action"] == "resolve"
    assert resolution["dedup_key"] == page["dedup_key"]
