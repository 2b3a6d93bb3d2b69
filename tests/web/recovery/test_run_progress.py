"""The page of a started run: progress, outcomes and controls."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deadletters.groups.refingerprint import update_groups
from deadletters.models import DeadLetter, ItemState, OperatorAction, RecoveryRun, RunKind, RunState
from deadletters.recovery.queries import runs
from tests.support import shell
from tests.support.claims import report_worker
from tests.support.factories import NOON, create_letter, create_run, create_user
from tests.support.html import HTMX, get_form_data, get_links, get_text, select, select_one
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

AGAIN, DIFFERENTLY = ItemState.FAILED_AGAIN, ItemState.FAILED_DIFFERENTLY


def create_started(*states, letters=None, state=RunState.RUNNING, **fields):
    letters = letters or [create_letter() for _ in states]
    return create_run(letters, states=states, state=state, starts_at=NOON, started_at=NOON, **fields)


def poll(page, response):
    """Send the request that htmx would send for a page."""
    section = select_one(response, "#run")
    return page.get(section["hx-get"], headers=HTMX | json.loads(section["hx-headers"]))


@pytest.mark.slow
def test_each_outcome_links_to_its_letters(page):
    run = create_started(*ItemState)

    links = get_links(page.get(run.get_absolute_url()), ".outcome-counts a")

    assert len(links) == len(ItemState)
    for link in links:
        item = run.items.get(state=link.partition("state=")[2])
        assert get_links(page.get(link), "#items a.cell-title") == [get_url("letter_detail", item.dead_letter_id)]


def test_failures_are_listed_first_and_pages_poll_their_own_url(page):
    run = create_started(*[ItemState.SKIPPED] * 25, AGAIN)

    first = page.get(run.get_absolute_url(), {"size": 25})
    (next_url,) = get_links(first, "a[rel=next]")
    second = page.get(next_url)

    assert select(first, "tbody tr:first-child .outcome-failed_again")
    assert (len(select(second, "tbody tr")), select_one(second, "#run")["hx-get"]) == (1, next_url)


@pytest.mark.parametrize("query", ["state=gone", "after=x", "colour=red"])
def test_invalid_item_filter_is_400(page, query):
    assert page.get(f"{create_started().get_absolute_url()}?{query}").status_code == 400


def test_items_show_reason_delay_and_deletion(page):
    run = create_started(ItemState.SENT, ItemState.SENT, ItemState.SKIPPED)
    delayed, deleted, skipped = run.items.order_by("position")
    run.items.filter(pk=delayed.pk).update(delayed_until=NOON + timedelta(days=1))
    run.items.filter(pk=skipped.pk).update(reason="changed")
    DeadLetter.objects.filter(pk=deleted.dead_letter_id).delete()

    rows = select(page.get(run.get_absolute_url()), "#items tbody tr")

    assert select_one(rows[0], ".cell-note time")["datetime"] == (NOON + timedelta(days=1)).isoformat()
    assert (get_links(rows[1]), str(deleted.dead_letter_id) in get_text(rows[1])) == ([], True)
    assert "changed" in get_text(rows[2], ".cell-note").lower()


def test_failures_are_counted_by_masked_error(page):
    errors = ["KeyError: 'a'", "KeyError: 'a'", "Error: password=hunter2", "Error: password=swordfish", "Other", "Fine"]
    letters = [create_letter(error=error) for error in [*errors, None]]
    run = create_started(AGAIN, AGAIN, AGAIN, AGAIN, DIFFERENTLY, ItemState.RECOVERED, AGAIN, letters=letters)

    rows = select(page.get(run.get_absolute_url()), "#reasons li")

    assert [(get_text(row, "b"), get_text(row, "code")) for row in rows] == [
        ("2", "Error: password=••••••"),
        ("2", "KeyError: 'a'"),
        ("1", "Other"),
    ]


def test_failures_of_deleted_letters_are_counted(page):
    run = create_started(AGAIN, AGAIN, state=RunState.FINISHED)
    DeadLetter.objects.all().delete()

    assert get_text(page.get(run.get_absolute_url()), "#reasons li b") == "2"


def test_finished_run_leads_with_the_letters_that_were_not_recovered(page):
    run = create_started(ItemState.RECOVERED, ItemState.SKIPPED, AGAIN, state=RunState.FINISHED)
    run.items.filter(state=ItemState.SKIPPED).update(reason="held")
    recovered, skipped, failed = (get_url("letter_detail", i.dead_letter_id) for i in run.items.order_by("position"))

    response = page.get(run.get_absolute_url())

    links = get_links(response, "#reasons:has(~ #items) a")
    assert [get_links(page.get(link), "#items a.cell-title") for link in links] == [[failed], [skipped]]
    assert get_links(response, "#items a.cell-title") == [failed, skipped, recovered]


def test_error_counts_cover_a_bounded_sample(monkeypatch):
    run = create_started(*[AGAIN, DIFFERENTLY] * 3, letters=[create_letter(error=f"E{n}") for n in range(6)])
    monkeypatch.setattr(runs, "ERROR_SAMPLE_SIZE", 4)
    monkeypatch.setattr(runs, "MAX_ERRORS", 3)

    assert [line for _state, line, _count in runs.count_errors(run.pk)] == ["E2", "E4", "E3"]


def test_poll_answers_only_after_a_change_and_ends_with_the_last_outcome(page):
    run = create_started(ItemState.SENT, state=RunState.STOPPED, stop_reason="by_user")
    response = page.get(run.get_absolute_url())
    assert poll(page, response).status_code == 204

    run.items.update(state=ItemState.RECOVERED)

    assert select(poll(page, response), "#run:not([hx-trigger], main *) .outcome-recovered")


def test_build_retry_warns_while_no_worker_runs_its_build(page):
    run = create_started(
        ItemState.RECOVERED, ItemState.WAITING, kind=RunKind.BUILD_RETRY, generation="winter", has_passed_canary=True
    )
    report_worker("shop", generation="autumn", types=[], perspectives={})
    waiting = page.get(run.get_absolute_url())
    assert "winter" in get_text(waiting, "#missing-build")
    assert not get_text(waiting, "[role=status] .run-time")

    report_worker("shop", generation="winter", types=[], perspectives={})
    running = poll(page, waiting)

    assert not select(running, "#missing-build")
    assert "left" in get_text(running, "[role=status] .run-time")


def test_ended_run_shows_its_duration_and_stop_reason(page):
    stop = {"stop_reason": "canary_failed", "stop_params": {"failed": 3, "completed": 4}}
    run = create_started(AGAIN, state=RunState.STOPPED, finished_at=NOON + timedelta(seconds=11), **stop)

    response = page.get(run.get_absolute_url())

    assert all(text in get_text(response, "#progress [role=status]") for text in ("3 of 4", "11 s"))
    assert "3 of 4" in get_text(response, "#timeline")


def test_run_that_stopped_at_its_canaries_offers_a_policy_for_the_failed_task(signed_in):
    letters = [create_letter(message_type="shop.Mail"), create_letter(message_type="shop.Charge")]
    run = create_started(AGAIN, ItemState.SKIPPED, letters=letters, state=RunState.STOPPED, stop_reason="canary_failed")
    update_groups()
    client = signed_in(create_user("lea", "Leads"))

    (url,) = get_links(client.get(run.get_absolute_url()), "#policy-offer a")

    assert get_form_data(client.get(url), "#policy-form")["message_type"] == ["shop.Mail"]
    assert "policy" in shell.run("runs", "show", run.pk).out


def test_offer_of_a_policy_says_whom_an_operator_can_ask(signed_in, operator):
    run = create_started(AGAIN, state=RunState.STOPPED, stop_reason="canary_failed")

    response = signed_in(operator).get(run.get_absolute_url())

    assert "Lead" in get_text(response, "#policy-offer")
    assert not select(response, "#policy-offer a")


def test_later_matches_can_be_recovered_in_a_new_run(page):
    scope = {"filter": {"type": "shop.PlaceOrder"}}
    run = create_started(ItemState.SKIPPED, state=RunState.FINISHED, scope=scope)
    later = create_letter(dead_lettered_at=timezone.now())

    page.post(get_url("run_create"), get_form_data(page.get(run.get_absolute_url()), "#new-matches form"))

    assert RecoveryRun.objects.get(items__dead_letter_id=later.pk).scope == scope


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("fields", "actions"),
    [
        ({"state": RunState.RUNNING}, {"pause", "stop"}),
        ({"state": RunState.PAUSED}, {"resume", "stop"}),
        ({"state": RunState.RUNNING, "stop_reason": "by_user"}, set()),
        ({"state": RunState.STOPPED}, set()),
        ({"state": RunState.FINISHED}, set()),
    ],
)
def test_buttons_depend_on_the_state(page, fields, actions):
    response = page.get(create_started(ItemState.WAITING, **fields).get_absolute_url())

    assert {button["value"] for button in select(response, "#run-controls button")} == actions


@pytest.mark.parametrize(
    ("states", "colour"),
    [
        ([ItemState.RECOVERED], ["recovered"]),
        ([ItemState.RECOVERED, AGAIN], ["open"]),
        ([ItemState.RECOVERED, ItemState.SKIPPED], []),
        ([ItemState.REDELIVERED], []),
    ],
)
def test_status_of_a_finished_run_is_green_only_if_every_letter_was_recovered(page, states, colour):
    response = page.get(create_started(*states, state=RunState.FINISHED).get_absolute_url())

    assert select_one(response, "#progress")["class"] == ["status", *colour]


def test_pause_resume_and_stop(page):
    run = create_started(ItemState.SENT, ItemState.WAITING)

    for action, state in (("pause", "paused"), ("resume", "running"), ("stop", "stopped")):
        response = page.post(get_url("run_action", run), {"action": action}, follow=True)
        assert select(response, f"h1 .run-{state}")

    assert set(run.items.values_list("state", "reason")) == {("sent", ""), ("skipped", "run_stopped")}
    assert [get_text(name) for name in select(response, "#timeline b")] == ["olga"] * 3


def test_wait_is_shown_and_an_operator_can_end_it_once(page):
    run = create_started(ItemState.RECOVERED, ItemState.SENT, has_passed_canary=True)
    response = page.get(run.get_absolute_url())
    data = {**get_form_data(response, "#wait form"), "action": "end_wait"}
    assert len(select(response, "#wait time")) == 2

    assert not select(page.post(get_url("run_action", run), data, follow=True), "#wait")
    assert page.post(get_url("run_action", run), data).status_code == 409
    assert list(run.items.filter(state=ItemState.TIMED_OUT).values_list("reason", flat=True)) == ["wait_ended"]


@pytest.mark.parametrize("action", ["pause", "resume", "end_wait", "stop"])
def test_action_on_an_ended_run_conflicts_and_shows_its_state(page, action):
    run = create_started(ItemState.RECOVERED, state=RunState.FINISHED)

    response = page.post(get_url("run_action", run), {"action": action})

    assert response.status_code == 409
    assert select(response, ".conflict")
    assert get_text(response, "#progress").startswith("Finished")
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("data", [{}, {"action": "explode"}])
def test_unknown_action_is_400(page, data):
    assert page.post(get_url("run_action", create_started()), data).status_code == 400


@pytest.mark.parametrize("name", ["run_detail", "run_preview"])
def test_unknown_run_is_404(page, name):
    assert page.get(get_url(name, uuid4())).status_code == 404


@pytest.mark.parametrize("state", [RunState.READY, RunState.PAUSED])
def test_secrets_are_masked_and_markup_is_escaped(page, state):
    text = "<marquee> password=hunter2"
    letter = create_letter(message_type="<marquee>", error=text)
    run = create_run([letter], state=state, scope_label=text, actor="<marquee>", reason=text)

    for url in ("/runs/", run.get_absolute_url()):
        response = page.get(url)
        assert b"hunter2" not in response.content
        assert not select(response, "marquee")


@pytest.mark.parametrize(
    "fields",
    [
        {"scope": {"filter": {"colour": "red"}}},
        {"plan": {"colour": "red"}},
    ],
    ids=str,
)
def test_run_with_an_invalid_scope_or_plan_can_be_viewed(page, fields):
    for run in (create_run([create_letter()], **fields), create_started(ItemState.WAITING, **fields)):
        assert page.get(run.get_absolute_url()).status_code == 200
        assert shell.run("runs", "show", run.pk).code == 0
    assert len(select(page.get("/runs/"), "[data-row]")) == 2
    assert len(shell.parse_json_lines(shell.run("runs", "list", "--json"))) == 2


def test_query_count_does_not_grow_with_letters(page, django_assert_num_queries):
    small, large = create_started(AGAIN), create_started(*[AGAIN] * 9)
    with CaptureQueriesContext(connection) as queries:
        page.get(small.get_absolute_url())

    with django_assert_num_queries(len(queries)):
        page.get(large.get_absolute_url())


@pytest.mark.parametrize(
    ("state", "was_tried"),
    [(ItemState.SKIPPED, False), (ItemState.WAITING, False), (ItemState.SENT, True), (AGAIN, True)],
)
def test_only_a_canary_that_was_sent_is_labelled_as_tried(page, state, was_tried):
    run = create_started(state)
    run.items.update(is_canary=True)

    assert bool(select(page.get(run.get_absolute_url()), "#items .letter-remark")) is was_tried
