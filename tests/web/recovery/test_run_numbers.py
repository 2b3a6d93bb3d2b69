"""The list, the review and the result of a run all show the number of letters that the run sends."""

import re

import pytest
from django.db.models import F

from deadletters.models import DeadLetter, Disposition, ItemState, Note, RecoveryRun, RecoveryStatus, RunState
from deadletters.models.run_reasons import StopReason
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter, create_run, create_run_item, create_user
from tests.support.html import HTMX, get_form_data, get_text, select
from tests.support.queued import block_stream
from tests.support.runs import OrderHandler, dead_letter_messages, item_counts, run_to_completion
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

START_FORM = "form[action$='/start']"
HELD = {"recovery_status": RecoveryStatus.HELD, "operator_disposition": Disposition.HOLD_INDEFINITELY}


def get_numbers(response, selector):
    return [int(number) for element in select(response, selector) for number in re.findall(r"\d+", get_text(element))]


def create_held_letter(**fields):
    return create_letter(status=RecoveryStatus.HELD, operator_disposition=Disposition.HOLD_INDEFINITELY, **fields)


@pytest.fixture
def letters(handlers):
    """Six open letters, a held one and one that was given up. Their handler has been fixed."""
    orders = OrderHandler()
    dead_letter_messages(8)
    orders.fix()
    letters = list(DeadLetter.objects.order_by("dead_lettered_at"))
    DeadLetter.objects.filter(pk=letters[6].pk).update(**HELD)
    DeadLetter.objects.filter(pk=letters[7].pk).update(recovery_status=RecoveryStatus.PERMANENTLY_FAILED)
    return letters


@pytest.mark.parametrize(("query", "count"), [("status=", 6), ("type=test.N", 6), ("status=held", 1)])
def test_every_page_shows_the_number_that_is_sent(page, letters, query, count):
    listed = page.get(f"/letters/?{query}")
    assert get_numbers(listed, "#recover-all button") == [count]

    review = page.post(get_url("run_create"), get_form_data(listed, "#recover-all"), follow=True)
    run = RecoveryRun.objects.get()
    assert get_numbers(review, f"h1, {START_FORM} button") == [count, count]
    assert get_numbers(review, "#reasons li b") == ([1, 1] if count == 6 else [])
    assert "7 letters" not in get_text(review, "main")
    assert get_numbers(page.get("/runs/"), ".run-link") == [count]

    page.post(get_url("run_start", run), get_form_data(review, START_FORM))
    run_to_completion(run.pk)
    assert item_counts(run.pk)["recovered"] == count
    assert get_numbers(page.get(run.get_absolute_url()), "h1, #progress b") == [count] * 3


@pytest.mark.parametrize("size", [25, 1])
def test_list_button_leaves_out_held_letters_beyond_its_page(page, monkeypatch, size):
    for _ in range(size + 1):
        create_letter()
    create_held_letter()

    for query in ("status=", "type=shop.PlaceOrder", "generation=build-1"):
        assert get_numbers(page.get(f"/letters/?{query}&size=25"), "#recover-all button") == [size + 1]


@pytest.mark.parametrize(("open_count", "numbers"), [(2, [2]), (0, [])])
def test_subject_button_leaves_out_held_letters(page, open_count, numbers):
    for factory in (*[create_letter] * open_count, create_held_letter, create_held_letter):
        factory(subjects=[("order", "7")])

    response = page.get("/subject/?type=order&id=7")

    assert select(response, "#recover-subject button")
    assert get_numbers(response, "#recover-subject button") == numbers


@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({}, 4),
        ({"include_held": "on"}, 5),
        ({"skip_noted": "on"}, 3),
        ({"skip_noted": "on", "include_held": "on"}, 3),
        ({"duplicates": "newest"}, 3),
    ],
    ids=str,
)
def test_options_change_the_number_to_the_one_that_is_sent(page, options, count):
    held, noted, *others = create_held_letter(), *(create_letter() for _ in range(4))
    run = create_run([held, noted, *others, create_letter(stream_id=block_stream().stream_id)])
    for letter in (held, noted):
        Note.objects.create(dead_letter=letter, author="ann", text="Refunded")
    run.items.update(call_id=F("item_id"))
    run.items.filter(dead_letter_id__in=[letter.pk for letter in others[:2]]).update(call_id="a" * 32)

    fragment = page.get(get_url("run_preview", run), options, headers=HTMX | {"HX-Target": "forecast"})

    assert get_numbers(fragment, "#run-title, #start-label") == [count, count]
    assert sum(get_numbers(fragment, "#reasons li b")) == 6 - count
    data = get_form_data(page.get(run.get_absolute_url()), START_FORM) | {"duplicates": "concurrent"} | options
    assert page.post(get_url("run_start", run), data | {"stop_failures": 0}).status_code == 302
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(run.pk)["sent"] == count
    assert get_numbers(page.get(run.get_absolute_url()), "h1") == [count]


def test_letters_that_a_patch_does_not_fit_are_not_counted(signed_in):
    patch = '[{"op": "replace", "path": "/order_id", "value": "43"}]'
    run = create_run(
        [create_letter(), create_letter(payload="{}"), create_held_letter()], patch=patch, patched_by="lea"
    )

    response = signed_in(create_user("lea", "Leads")).get(run.get_absolute_url())

    assert get_numbers(response, f"h1, {START_FORM} button") == [1, 1]
    assert get_numbers(response, "#dry-run .run-reasons b") == [1, 1]


@pytest.mark.parametrize("reason", [StopReason.CANARY_FAILED, StopReason.TOO_MANY_FAILURES])
def test_stop_reason_does_not_contradict_outcomes_that_arrived_later(page, reason):
    stop = {"state": RunState.STOPPED, "stop_reason": reason, "stop_params": {"failed": 5, "completed": 5}}
    run = create_run([create_letter() for _ in range(8)], states=[ItemState.FAILED_AGAIN] * 8, **stop)

    response = page.get(run.get_absolute_url())

    assert set(get_numbers(response, "#progress b, #outcomes b")) == {8}
    assert "5 of 5" not in response.text
    assert set(get_numbers(page.get("/runs/"), ".run-link, .cell-detail")) == {8}
    assert len(select(response, "#run-next, #policy-offer")) == 1


def test_reason_for_a_skip_stays_true_after_the_other_recovery_has_ended(page):
    run = create_run(state=RunState.FINISHED)
    letter = create_letter(status=RecoveryStatus.RECOVERED)
    create_run_item(run, letter, 0, ItemState.SKIPPED, reason="recovering", reason_params={"user": "ann"})

    reasons = get_text(page.get(run.get_absolute_url()), "#reasons")

    assert "ann" in reasons
    assert "being recovered" not in reasons
