"""Recovery runs on the pages of others: the list, a letter, a group and the admin lead to them and offer new ones."""

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from deadletters.groups import rollup
from deadletters.models import FailureGroup, ItemState, RecoveryItem, RecoveryRun, RunState
from tests.support.factories import create_letter, create_run
from tests.support.html import normalized_html
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def test_a_letter_says_in_which_runs_it_was_and_with_what_outcome(page):
    letter = create_letter()
    run = create_run(
        [letter], states=[ItemState.FAILED_AGAIN], scope_label="the night's letters", state=RunState.FINISHED
    )

    content = normalized_html(page.get(reverse("deadletters:letter_detail", args=[letter.pk])))
    assert get_url("run_detail", run) in content
    assert "the night&#x27;s letters" in content
    assert "Failed again" in content
    assert "It was in none." in normalized_html(
        page.get(reverse("deadletters:letter_detail", args=[create_letter().pk]))
    )


def test_a_group_shows_its_runs_and_what_worked_last_time(page):
    letter = create_letter(error="CardDeclined: no funds")
    rollup.roll_up()
    group = FailureGroup.objects.get()
    worked = create_run(
        [letter], states=[ItemState.RECOVERED], group_id=group.pk, state=RunState.FINISHED, reason="bank up"
    )
    create_run([letter], states=[ItemState.FAILED_AGAIN], group_id=group.pk, state=RunState.STOPPED)

    content = normalized_html(page.get(reverse("deadletters:group_detail", args=[group.pk])))
    told = content.partition("What worked last time")[2]
    assert "<b>50 %</b> of 2 letters handled" in told.partition("</ul>")[0]
    assert f'href="{get_url("run_detail", worked)}"' in told
    assert "bank up" in content
    assert "Recover the group: 1…" in content
    assert f'name="filter" value="group={group.pk}"' in content
    FailureGroup.objects.update(state="fixed", fixed_in_generation="build-9")
    content = normalized_html(page.get(reverse("deadletters:group_detail", args=[group.pk])))
    assert "Recover what build build-9 should fix: 1…" in content


def test_lists_offer_a_run_of_what_matches_and_of_what_is_picked(page, signed_in, viewer):
    letter = create_letter(subjects=[("order", "42")])

    for where, wanted in (
        ("/letters/?type=shop.PlaceOrder", "type=shop.PlaceOrder"),
        ("/subject/?type=order&id=42", "subject=order%3A42"),
    ):
        content = normalized_html(page.get(where))
        assert f'name="filter" value="{wanted}"' in content
        assert f'name="letter" value="{letter.pk}" form="pick"' in content
        assert 'name="everything"' not in content
        offered = normalized_html(signed_in(viewer).get(where))
        assert "prepare" not in offered
        assert 'name="letter"' not in offered
    assert "Recover everything: 1…" in normalized_html(page.get("/letters/"))


def test_the_admin_leads_to_the_page_of_a_run(signed_in, viewer):
    viewer.is_staff = True
    viewer.save()
    run = create_run([create_letter()])

    content = normalized_html(signed_in(viewer).get(reverse("admin:deadletters_recoveryrun_change", args=[run.pk])))
    assert f'href="{get_url("run_detail", run)}"' in content


def test_what_worked_counts_the_letters_of_the_group_in_runs_that_were_not_of_it(page):
    mine = [create_letter(error="CardDeclined: no funds") for _ in range(3)]
    other = create_letter(error="shop.Torn: gone")
    rollup.roll_up()
    group = FailureGroup.objects.get(title="CardDeclined")
    ids = [str(letter.pk) for letter in (*mine, other)]

    picked = page.post(reverse("deadletters:run_create"), {"scope": "selected", "letter": ids}).headers["Location"]
    items = RecoveryItem.objects.filter(dead_letter_id__in=ids)
    items.update(state=ItemState.RECOVERED)
    items.filter(dead_letter_id=mine[0].pk).update(state=ItemState.FAILED_AGAIN)
    items.filter(dead_letter_id=other.pk).update(state=ItemState.FAILED_DIFFERENTLY)

    content = normalized_html(page.get(reverse("deadletters:group_detail", args=[group.pk])))
    told = content.partition("What worked last time")[2]
    assert "<b>66 %</b> of 3 letters handled" in told.partition("</ul>")[0]
    assert f'href="{picked}"' in told
    assert "failed differently" not in told.partition("</table>")[0]


def test_a_run_of_one_group_is_known_by_it_and_any_other_by_the_faults_of_its_letters(page):
    letters = [
        create_letter(error="CardDeclined: no funds"),
        create_letter(error="CardDeclined: no funds"),
        create_letter(),
    ]
    rollup.roll_up()
    group = FailureGroup.objects.get(title="CardDeclined")
    fingerprints = [letters[0].error_fingerprint, letters[2].error_fingerprint]

    page.post(reverse("deadletters:run_create"), {"scope": "everything", "filter": ""})
    page.post(reverse("deadletters:run_create"), {"scope": "matching", "filter": f"group={group.pk}"})
    runs = RecoveryRun.objects.order_by("created_at")
    assert [list(run.fingerprints) for run in runs] == [fingerprints, []]


def test_runs_over_picked_letters_cost_a_group_no_statement_each(page, django_assert_max_num_queries):
    letters = [create_letter(error="CardDeclined: no funds") for _ in range(5)]
    rollup.roll_up()
    here = reverse("deadletters:group_detail", args=[FailureGroup.objects.get().pk])
    with CaptureQueriesContext(connection) as queries:
        page.get(here)
    baseline = len(queries)
    for letter in letters:
        page.post(reverse("deadletters:run_create"), {"scope": "selected", "letter": [str(letter.pk)]})

    with django_assert_max_num_queries(baseline):
        content = normalized_html(page.get(here))
    assert content.count("1 selected letter</a>") == 5
