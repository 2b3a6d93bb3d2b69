"""The pages of recovery runs: the list, what a run would do, its start, and how it goes."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from deadletters.models import ItemState, OperatorAction, RecoveryItem, RecoveryStatus, RunKind, RunState
from tests.support.factories import NOON, create_letter, create_run
from tests.support.html import HTMX, normalized_html
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db
EVERY_STATE = [
    ItemState.RECOVERED,
    ItemState.FAILED_AGAIN,
    ItemState.FAILED_DIFFERENTLY,
    ItemState.SKIPPED,
    ItemState.TIMED_OUT,
    ItemState.SENT,
    ItemState.WAITING,
]


def a_run_in_every_state(**fields):
    letters = [create_letter(message_type=f"type.Number{n}") for n in range(len(EVERY_STATE))]
    return create_run(letters, states=EVERY_STATE, **fields)


def test_the_list_says_when_the_schedule_is_suspended(page):
    assert "is suspended" not in normalized_html(page.get("/runs/"))
    now = timezone.now()
    for minutes in (1, 2, 3):
        at = now - timedelta(minutes=minutes)
        create_run([create_letter()], kind=RunKind.SCHEDULE, created_at=at, starts_at=at, fresh_count=1)

    assert "Scheduled recovery is suspended until" in normalized_html(page.get("/runs/"))


def test_the_list_shows_who_recovers_what_and_what_became_of_it(page):
    a_run_in_every_state(state=RunState.RUNNING, started_at=NOON, reason="the bank is back", actor="vera")

    content = normalized_html(page.get("/runs/"))
    assert "7 selected letters" in content
    assert "by a person: vera" in content
    assert "the bank is back" in content
    assert 'aria-label="1 recovered, 1 failed again, 1 failed differently, 1 timed out, 1 skipped,' in content


def test_the_list_is_filtered_in_the_address_and_refuses_what_is_not_a_filter(page):
    create_run(scope_label="first", state=RunState.FINISHED)
    create_run(scope_label="second", kind=RunKind.REPLAY, state=RunState.PAUSED)

    assert "first" not in normalized_html(page.get("/runs/?state=paused&kind=replay"))
    assert "State: Paused, Kind: Replay" in normalized_html(page.get("/runs/?state=paused&kind=replay"))
    assert page.get("/runs/?state=gone").status_code == 400
    assert page.get("/runs/?colour=red").status_code == 400
    assert "No run matches." in normalized_html(page.get("/runs/?actor=nobody"))


def test_an_empty_list_says_how_a_run_is_begun(page):
    assert "Nothing was recovered in a run yet." in normalized_html(page.get("/runs/"))


def test_the_list_renews_itself_without_a_step_in_the_browsers_history(page):
    create_run()

    polled = page.get("/runs/", headers={**HTMX, "HX-Trigger": "results"})
    filtered = page.get("/runs/?state=ready", headers=HTMX)

    assert "HX-Push-Url" not in polled.headers
    assert filtered.headers["HX-Push-Url"] == "/runs/?state=ready"
    assert "<html" not in normalized_html(filtered)


def test_the_list_costs_the_same_however_many_runs_it_shows(page):
    def cost():
        with CaptureQueriesContext(connection) as queries:
            page.get("/runs/")
        return len(queries)

    create_run([create_letter()])
    before = cost()
    for _ in range(5):
        create_run([create_letter()])

    assert cost() == before


def test_a_run_that_collects_its_letters_says_so_and_asks_again(page):
    run = create_run(state=RunState.PREPARING)

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Selecting letters" in content
    assert "Nothing is sent before you have seen it and started it." in content
    assert "every 2s" in content
    assert "start" not in [form for form in content.split('action="') if "start" in form]
    assert "Discard" in content


def test_a_run_that_has_collected_its_letters_is_loaded_anew(page):
    run = create_run([create_letter()])

    response = page.get(f"{get_url('run_status', run)}?seen=preparing.0.1.0", headers=HTMX)
    assert response.headers["HX-Refresh"] == "true"


def test_the_button_says_how_many_would_go_and_who_holds_the_others(page):
    held = {"status": RecoveryStatus.HELD, "operator_disposition": 2}
    run = create_run([create_letter(), create_letter(**held), create_letter(**held)])

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "<span>Recover 1 of 3 letters<" in content
    assert "<span>Recover 3 letters<" in content
    assert "Letters that a person holds, too (2)" in content


def test_a_ready_run_shows_what_would_be_sent_and_a_plan_filled_as_usual(page):
    letters = [create_letter(message_type="billing.ChargeCard", error="CardDeclined: no") for _ in range(3)]
    run = create_run([*letters, create_letter()], states=[ItemState.SKIPPED])
    RecoveryItem.objects.filter(position=0).update(reason="recovered")

    response = page.get(get_url("run_detail", run))
    content = normalized_html(response)
    assert "Ready to start: 3 not sent yet" in content
    assert "and they are this share of the answers (%)" in content
    assert "already recovered" in content
    assert "No worker is running" in content
    assert "CardDeclined: no" in content
    assert "Recover 3 letters" in content
    assert f"runs start {run.pk} --count=3" in content
    assert response.context["form"].values["canary"] == "5"
    assert 'name="count"' not in content
    assert "every 2s" not in content


def test_above_a_hundred_letters_the_number_that_the_button_names_is_typed(page, monkeypatch):
    monkeypatch.setattr("deadletters.recovery.services.CONFIRM_ABOVE", 1)
    run = create_run([create_letter() for _ in range(3)], states=[ItemState.SKIPPED])

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Type how many letters the run is about: 2" in content
    assert "Recover 2 letters" in content


def test_the_preview_of_a_large_run_comes_after_the_page_or_by_a_link(page, monkeypatch):
    from deadletters.web.recovery import views

    monkeypatch.setattr(views, "INLINE", 0)
    run = create_run([create_letter(message_type="billing.ChargeCard")])

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert f'hx-get="{get_url("run_preview", run)}" hx-trigger="load"' in content
    assert f'href="{get_url("run_preview", run)}"' in content
    assert "No worker is running" not in content
    fragment = normalized_html(page.get(get_url("run_preview", run), headers=HTMX))
    assert "No worker is running" in fragment
    assert "<html" not in fragment
    whole = normalized_html(page.get(get_url("run_preview", run)))
    assert "No worker is running" in whole
    assert "<html" in whole


def test_letters_that_came_since_are_offered_and_not_swallowed(page):
    old = create_letter(message_type="billing.ChargeCard")
    run = create_run([old], scope={"filter": {"type": "billing.ChargeCard"}}, snapshot_at=old.dead_lettered_at)
    for _ in range(2):
        create_letter(message_type="billing.ChargeCard")

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "2 letters that match have died since it was frozen. They are not in it." in content
    assert 'name="filter" value="type=billing.ChargeCard"' in content


def test_a_running_run_shows_every_state_in_numbers_and_names_what_stays_when_stopped(page):
    run = a_run_in_every_state(state=RunState.RUNNING, started_at=timezone.now(), batch=1, plan={"canary": 2})

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Batch 1: 6 of 7 dispatched" in content
    for state in EVERY_STATE:
        assert f"?state={state}#items" in content
    assert "Stop: 1 letter not sent stays dead" in content
    assert "Pause" in content
    assert "every 2s" in content
    assert "canary of 2, batch growth factor 4" in content


@pytest.mark.parametrize(
    ("state", "buttons"),
    [
        (RunState.RUNNING, {"pause", "stop"}),
        (RunState.PAUSED, {"resume", "stop"}),
        (RunState.STOPPED, set()),
        (RunState.FINISHED, set()),
    ],
)
def test_a_run_offers_what_its_state_allows(page, state, buttons):
    run = create_run([create_letter()], state=state, started_at=NOON)

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert {name for name in ("pause", "resume", "stop") if f'value="{name}"' in content} == buttons
    assert {name for name in ("pause", "resume", "stop") if f"runs {name} {run.pk}" in content} == buttons


def test_a_run_that_is_being_stopped_is_not_stopped_again(page):
    run = create_run(
        [create_letter()], state=RunState.RUNNING, started_at=NOON, stop_reason="by_user", stop_params={"user": "vera"}
    )

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "Stopped by vera. 1 will not be sent" in content
    assert 'value="stop"' not in content


def test_an_ended_run_is_polled_only_while_something_is_unanswered(page):
    done = create_run([create_letter()], states=[ItemState.RECOVERED], state=RunState.FINISHED)
    waits = create_run([create_letter()], states=[ItemState.SENT], state=RunState.STOPPED, stop_reason="by_user")

    assert "every" not in normalized_html(page.get(get_url("run_detail", done)))
    content = normalized_html(page.get(get_url("run_detail", waits)))
    assert "every 2s" in content
    assert "1 still in flight" in content


def test_a_poll_answers_with_nothing_until_something_changed(page):
    run = create_run([create_letter()], state=RunState.RUNNING, started_at=timezone.now())
    response = page.get(get_url("run_detail", run))
    seen = response.context["seen"]

    assert page.get(f"{get_url('run_status', run)}?seen={seen}", headers=HTMX).status_code == 204
    RecoveryItem.objects.update(state=ItemState.SKIPPED, ended_at=NOON)
    changed = page.get(f"{get_url('run_status', run)}?seen={seen}", headers=HTMX)
    assert changed.status_code == 200
    assert 'id="timeline"' in normalized_html(changed)
    assert "<html" not in normalized_html(changed)
    assert page.get(get_url("run_status", run)).headers["Location"] == get_url("run_detail", run)


def test_the_letters_of_a_run_are_filtered_and_paged_and_lead_to_their_pages(page):
    run = a_run_in_every_state(state=RunState.RUNNING, started_at=NOON)
    failed = RecoveryItem.objects.get(state=ItemState.FAILED_AGAIN)

    content = normalized_html(page.get(f"{get_url('run_detail', run)}?state=failed_again"))
    assert reverse("deadletters:letter_detail", args=[failed.dead_letter_id]) in content
    assert "type.Number0" not in content.partition('id="items"')[2].partition("</section>")[0]
    fragment = page.get(f"{get_url('run_detail', run)}?state=failed_again&size=25", headers=HTMX)
    assert fragment.headers["HX-Push-Url"].endswith("?state=failed_again&size=25")
    assert page.get(f"{get_url('run_detail', run)}?state=gone").status_code == 400
    assert page.get(f"{get_url('run_detail', run)}?after=x").status_code == 400


def test_what_the_canary_tried_is_on_the_first_page_of_letters(page):
    letters = [create_letter() for _ in range(26)]
    run = create_run(letters, states=[ItemState.SKIPPED] * 25 + [ItemState.FAILED_AGAIN], state=RunState.STOPPED)

    content = normalized_html(page.get(f"{get_url('run_detail', run)}?size=25"))
    assert reverse("deadletters:letter_detail", args=[letters[-1].pk]) in content
    assert "after=5_23" in content


def test_why_a_letter_waits_or_ended_is_shown_with_what_is_left_of_a_purged_one(page):
    letters = [create_letter(), create_letter(), create_letter()]
    run = create_run(letters, states=[ItemState.SKIPPED, ItemState.SENT, ItemState.SENT], state=RunState.RUNNING)
    RecoveryItem.objects.filter(position=0).update(reason="changed")
    RecoveryItem.objects.filter(position=1).update(delayed_until=timezone.now() + timedelta(hours=2, minutes=1))
    gone = letters[2].pk
    letters[2].delete()

    content = normalized_html(page.get(get_url("run_detail", run)))
    assert "changed after it was selected" in content
    assert "its handler put it off:" in content
    assert "in 2 h" in content
    assert "the letter was purged" in content
    assert str(gone) in content


def test_what_people_did_to_a_run_is_told(page):
    run = create_run([create_letter()], state=RunState.STOPPED)
    for action, after in (
        ("run_prepare", {}),
        ("run_start", {"letters": 1204, "plan": {"canary": 5}}),
        ("run_pause", {}),
        ("run_resume", {}),
        ("run_stop", {"not_sent": 700}),
    ):
        OperatorAction.objects.create(actor="vera", action=action, run_id=run.pk, after=after, reason="so")

    content = normalized_html(page.get(get_url("run_detail", run)))
    for said in (
        "Prepared the run",
        "Started the run, 1,204 letters, canary of 5",
        "Paused the run",
        "Resumed the run",
        "Stopped the run, 700 not",
    ):
        assert said in content


def test_hostile_names_are_text_and_secrets_are_masked(page):
    letter = create_letter(message_type="<b>x</b>", error="Error: password=hunter2hunter2")
    run = create_run(
        [letter],
        state=RunState.PAUSED,
        scope_label="with “<i>x</i>” in them, Bearer abcdefghijklmnopqrstuvwxyz",
        actor="<u>olga</u>",
        reason="<s>why</s>",
    )

    for content in (normalized_html(page.get("/runs/")), normalized_html(page.get(get_url("run_detail", run)))):
        for raw in ("<b>x</b>", "<i>x</i>", "<u>olga", "<s>why", "abcdefghijklmnopqrstuvwxyz", "hunter2hunter2"):
            assert raw not in content


def test_a_run_of_which_another_version_wrote_the_plan_is_shown(page):
    run = create_run([create_letter()], plan={"colour": "red"}, scope={"x": 1})

    assert page.get(get_url("run_detail", run)).status_code == 200


@pytest.mark.parametrize("name", ["run_detail", "run_preview"])
def test_there_is_no_such_run(page, name):
    missing = reverse(f"deadletters:{name}", args=[uuid4()])

    assert "There is no such run." in normalized_html(page.get(missing))
    assert page.get(missing, headers=HTMX).status_code == 404


def test_a_page_of_many_letters_costs_as_much_as_one_of_few(page):
    few, many = (
        create_run([create_letter()], state=RunState.RUNNING),
        create_run([create_letter() for _ in range(9)], state=RunState.RUNNING),
    )

    def cost(run):
        with CaptureQueriesContext(connection) as queries:
            page.get(get_url("run_detail", run))
        return len(queries)

    assert cost(few) == cost(many)
