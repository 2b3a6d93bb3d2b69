"""What operators do with runs: prepare, start, pause, resume, stop; twice, too late, and by mistake."""

from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    ItemState,
    OperatorAction,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery import services as service
from deadletters.recovery.dispatcher import dispatch_runs
from queues import wakeups
from queues.models import InboxMessage
from tests.support.factories import create_letter, create_run
from tests.support.html import HTMX, normalized_html
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def woken(monkeypatch):
    """Note which wake-ups would be sent."""
    sent = []
    monkeypatch.setattr(wakeups, "send", lambda wakeup: sent.append(wakeup.task))
    return sent


PREPARE = "/runs/prepare"


def matching(filters, **more):
    return {"scope": "matching", "filter": filters, **more}


def prepared(page, data):
    """Prepare a run as a form does, and return it."""
    response = page.post(PREPARE, data)
    run = RecoveryRun.objects.get()
    assert response.headers["Location"] == get_url("run_detail", run)
    return run


# --- what is recovered


def test_a_filter_becomes_a_run_of_the_letters_that_match(page):
    wanted = create_letter(message_type="billing.ChargeCard")
    create_letter(message_type="crm.SyncContact")
    create_letter(message_type="billing.ChargeCard", status=RecoveryStatus.RECOVERED)

    run = prepared(page, matching("type=billing.ChargeCard&size=25"))

    assert (run.state, run.snapshot_size) == (RunState.READY, 1)
    assert RecoveryItem.objects.get().dead_letter_id == wanted.pk
    assert DeadLetter.objects.get(pk=wanted.pk).recovery_status == RecoveryStatus.PENDING
    assert "Type: billing.ChargeCard" in normalized_html(page.get(get_url("run_detail", run)))


def test_picked_letters_become_a_run_of_them(page):
    picked = [create_letter(), create_letter()]
    create_letter()

    run = prepared(page, {"scope": "selected", "letter": [str(letter.pk) for letter in picked]})

    assert set(RecoveryItem.objects.values_list("dead_letter_id", flat=True)) == {letter.pk for letter in picked}
    assert run.scope_label == "2 selected letters"


def test_a_run_of_a_group_is_known_on_its_page(page):
    create_letter(error="CardDeclined: no funds")
    rollup.roll_up()
    group = FailureGroup.objects.get()

    run = prepared(page, matching(f"group={group.pk}"))

    assert run.group_id == group.pk
    assert get_url("run_detail", run) in normalized_html(page.get(reverse("deadletters:group_detail", args=[group.pk])))


@pytest.mark.parametrize(
    ("data", "said"),
    [
        ({}, "Choose either the selected letters"),
        ({"scope": "all"}, "Choose either the selected letters"),
        ({"scope": "selected"}, "at least one"),
        ({"scope": "selected", "letter": ["x", ""]}, "at least one"),
        (matching(""), "Add a filter"),
        (matching("colour=red"), "Unknown filter “colour”"),
        (matching("type=a&type=b"), "given more than once"),
        (matching("status=gone"), "“gone”"),
    ],
)
def test_what_is_not_understood_makes_no_run(page, data, said):
    create_letter()

    response = page.post(PREPARE, data)

    assert response.status_code == 422
    assert said in response.content.decode().replace("&quot;", '"')
    assert not RecoveryRun.objects.exists()


def test_everything_is_recovered_only_where_that_is_said(page):
    create_letter()

    assert prepared(page, matching("", everything="yes")).snapshot_size == 1


def test_letters_that_are_many_are_not_frozen_in_the_request(page, monkeypatch, django_capture_on_commit_callbacks):
    """R4: the request that asks for 100,000 letters writes one row, and a worker collects them."""
    monkeypatch.setattr(service, "MAX_INLINE_SNAPSHOT", 2)
    for _ in range(3):
        create_letter()

    with django_capture_on_commit_callbacks(execute=True):
        run = prepared(page, matching("type=shop.PlaceOrder"))

    assert run.state == RunState.PREPARING
    assert not RecoveryItem.objects.exists()
    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Selecting letters" in content
    assert "every 2s" in content
    dispatch_runs(5)
    run.refresh_from_db()
    assert (run.state, run.snapshot_size) == (RunState.READY, 3)
    assert "Recover 3 letters" in normalized_html(page.get(get_url("run_detail", run)))


def test_letters_are_sent_in_the_waves_of_the_plan_and_never_all_at_once(page):
    """R4: what is started sends its canary, and nothing else before that is answered."""
    letters = [create_letter() for _ in range(8)]
    run = prepared(page, matching("type=shop.PlaceOrder"))

    page.post(get_url("run_start", run), {"canary": "2"})
    dispatch_runs(5)

    assert InboxMessage.objects.count() == 2
    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERING).count() == 2
    assert len(letters) == 8
    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Canary: 0 of 2 completed" in content
    assert "Stop: 6 letters not sent stay dead" in content


def test_a_recovered_letter_does_not_come_back_into_the_next_run(page):
    """R1: asking for everything again and again ends, since each run has its own frozen letters."""
    create_letter()
    done = create_letter()
    DeadLetter.objects.filter(pk=done.pk).update(recovery_status=RecoveryStatus.RECOVERED, recovered_at=timezone.now())

    run = prepared(page, matching("", everything="yes"))
    create_letter(dead_lettered_at=timezone.now() + timedelta(seconds=1))

    assert run.snapshot_size == 1
    assert "1 letter that matches has died since it was frozen." in normalized_html(
        page.get(get_url("run_detail", run))
    )


def test_a_filter_that_nothing_matches_any_more_ends_at_once_and_says_so(page):
    run = prepared(page, matching("type=shop.PlaceOrder"))

    assert run.state == RunState.FINISHED
    assert "No letters match" in normalized_html(page.get(get_url("run_detail", run)))


# --- the start


def a_ready_run(page, count=3):
    for _ in range(count):
        create_letter()
    return prepared(page, matching("type=shop.PlaceOrder"))


def test_a_start_keeps_the_plan_that_was_typed_and_says_who_started(page, django_capture_on_commit_callbacks, woken):
    run = a_ready_run(page)
    typed = {
        "canary": "1",
        "ramp": "2.5",
        "rate": "0.5",
        "in_flight": "7",
        "stop_failures": "",
        "stop_percent": "50",
        "deadline_minutes": "1.5",
        "starts_at": "2030-01-31T12:00",
        "include_held": "yes",
        "reason": "the bank is back",
        "row_version": str(run.row_version),
    }

    with django_capture_on_commit_callbacks(execute=True):
        response = page.post(get_url("run_start", run), typed)

    assert response.headers["Location"] == get_url("run_detail", run)
    run.refresh_from_db()
    assert run.plan == {
        "canary": 1,
        "ramp": 2.5,
        "rate": 0.5,
        "in_flight": 7,
        "stop_failures": None,
        "stop_share": 0.5,
        "deadline_seconds": 90,
        "include_held": True,
        "starts_at": "2030-01-31T12:00:00+00:00",
    }
    assert woken == ["deadletters.dispatch_runs"]
    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Starting: 3 not sent yet" in content
    assert "Started the run, 3 letters, canary of 1" in content
    assert "the bank is back" in content


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("canary", "five"),
        ("canary", "-1"),
        ("canary", "1001"),
        ("ramp", "0.5"),
        ("ramp", "nan"),
        ("rate", "0"),
        ("rate", "1e999"),
        ("in_flight", "0"),
        ("in_flight", ""),
        ("stop_failures", "0"),
        ("stop_percent", "0"),
        ("stop_percent", "101"),
        ("deadline_minutes", "0"),
        ("deadline_minutes", "99999"),
        ("starts_at", "tomorrow"),
        ("count", "4"),
        ("count", "many"),
    ],
)
def test_a_plan_that_cannot_be_is_said_at_its_field_and_what_was_typed_stays(page, field, text):
    run = a_ready_run(page)

    response = page.post(get_url("run_start", run), {"canary": "2", "reason": "because", field: text})

    assert response.status_code == 422
    form = response.context["form"]
    assert list(form.errors) == [field]
    assert form.values[field] == text
    assert form.values["reason"] == "because"
    if field != "count":
        assert f'aria-describedby="error-{field}"' in response.content.decode()
    run.refresh_from_db()
    assert (run.state, run.starts_at) == (RunState.READY, None)


def test_above_a_hundred_letters_a_start_without_their_number_is_refused(page):
    run = create_run([create_letter() for _ in range(101)])

    for wrong in ({}, {"count": "100"}):
        response = page.post(get_url("run_start", run), wrong)
        assert response.status_code == 422
        assert list(response.context["form"].errors) == ["count"]
        assert 'aria-describedby="error-count"' in response.content.decode()
    assert page.post(get_url("run_start", run), {"count": " 1 0,1"}).status_code == 302


def test_two_clicks_are_one_start(page):
    """R2: a form that arrives twice recovers once, and the second reads how it stands."""
    run = a_ready_run(page, 2)

    first, second = (page.post(get_url("run_start", run), {"canary": "0"}) for _ in range(2))
    dispatch_runs(5)

    assert (first.status_code, second.status_code) == (302, 409)
    assert "It was started or discarded before." in normalized_html(second)
    assert InboxMessage.objects.count() == 2
    assert OperatorAction.objects.filter(action="run_start").count() == 1


def test_two_runs_of_the_same_letters_send_each_once(page):
    """R2: the second of two people's runs skips what the first has sent, and says why."""
    letters = [create_letter(), create_letter()]
    runs = [create_run(letters), create_run(letters)]

    for run in runs:
        page.post(get_url("run_start", run), {"canary": "0"})
    dispatch_runs(5)

    assert InboxMessage.objects.count() == 2
    states = {run.pk: set(run.items.values_list("state", flat=True)) for run in runs}
    assert sorted(states.values(), key=sorted) == [{ItemState.SENT}, {ItemState.SKIPPED}]
    skipped = next(run for run in runs if states[run.pk] == {ItemState.SKIPPED})
    assert "already being recovered by olga" in normalized_html(page.get(get_url("run_detail", skipped)))


def test_a_form_that_is_out_of_date_starts_nothing_and_keeps_what_was_typed(page):
    run = a_ready_run(page)

    response = page.post(get_url("run_start", run), {"row_version": "77", "reason": "because"})

    assert response.status_code == 409
    assert "Somebody changed it meanwhile. Nothing was started." in normalized_html(response)
    assert response.context["form"].values["reason"] == "because"
    run.refresh_from_db()
    assert run.starts_at is None


# --- while it goes on


def change(page, run, action, **more):
    return page.post(get_url("run_action", run), {"action": action}, **more)


def test_a_run_is_paused_resumed_and_stopped_with_what_is_sent_and_unsent_told(page):
    run = a_ready_run(page, 3)
    page.post(get_url("run_start", run), {"canary": "1"})
    dispatch_runs(5)

    assert change(page, run, "pause").status_code == 302
    assert "Paused. Canary: 0 of 1 completed" in normalized_html(page.get(get_url("run_detail", run)))
    assert "Canary: 0 of 1 completed" in normalized_html(change(page, run, "resume", headers=HTMX))
    stopped = normalized_html(change(page, run, "stop", headers=HTMX))
    assert "<html" not in stopped
    assert "Stopped by olga. 1 still in flight" in stopped
    assert "2</b> not sent because the run was stopped" in stopped

    states = sorted(RecoveryItem.objects.values_list("state", flat=True))
    assert states == [ItemState.SENT, ItemState.SKIPPED, ItemState.SKIPPED]
    assert set(RecoveryItem.objects.filter(state=ItemState.SKIPPED).values_list("reason", flat=True)) == {"run_stopped"}
    content = normalized_html(page.get(get_url("run_detail", run)))
    for said in (
        "Paused the run",
        "Resumed the run",
        "Stopped the run, 2 not sent",
        "not sent because the run was stopped",
    ):
        assert said in content


@pytest.mark.parametrize("headers", [{}, HTMX])
def test_an_action_in_another_state_is_a_sentence_with_the_fresh_state(page, headers):
    run = create_run([create_letter()], states=[ItemState.RECOVERED], state=RunState.FINISHED)

    for action in ("pause", "resume", "stop"):
        response = change(page, run, action, headers=headers)
        assert response.status_code == 409
        assert "It is in another state by now. Nothing was changed." in normalized_html(response)
        assert "Finished: 1 of 1 recovered" in normalized_html(response)
    assert not OperatorAction.objects.exists()


def test_a_run_that_was_not_started_is_discarded_and_its_letters_stay(page):
    run = a_ready_run(page)

    change(page, run, "stop")

    run.refresh_from_db()
    assert run.state == RunState.STOPPED
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.PENDING}
    assert "Stopped by olga" in normalized_html(page.get(get_url("run_detail", run)))


def test_a_run_that_is_still_collecting_is_discarded(page):
    run = create_run(state=RunState.PREPARING, scope={"filter": {"type": "shop.PlaceOrder"}})
    create_letter()

    change(page, run, "stop")
    dispatch_runs(5)

    run.refresh_from_db()
    assert run.state == RunState.STOPPED
    assert page.get(get_url("run_detail", run)).status_code == 200


def test_an_action_that_is_none_is_refused(page):
    run = create_run([create_letter()])

    assert change(page, run, "explode").status_code == 400
    assert page.post(get_url("run_action", run)).status_code == 400
