"""What the letter pages say about waits and actions, and what they no longer offer."""

import pytest

from deadletters.models import Disposition
from deadletters.triage.letters.actions import ACTIONS
from tests.support.factories import create_letter
from tests.support.html import get_text, select
from tests.support.scheduling import create_grouped_letter

pytestmark = pytest.mark.django_db


def test_letter_shows_the_kind_of_its_wait_and_quotes_its_warning(page):
    letter = create_grouped_letter(warnings=[{"code": "has_copy", "text": "There is a <b>copy</b>."}])

    response = page.get(letter.get_absolute_url())

    assert get_text(response, "[data-kind]") == "Needs a person."
    assert "“There is a <b>copy</b>.”" in get_text(response, "[data-sentence]")


@pytest.mark.parametrize("name", ["hold", "give_up"])
def test_letter_says_the_effect_of_an_action(page, name):
    effects = select(page.get(create_letter().get_absolute_url()), "#state .effect")

    assert ACTIONS[name].description in [effect.text for effect in effects]


@pytest.mark.parametrize("name", ["hold", "give_up"])
def test_row_menu_says_the_effect_of_an_action(page, name):
    create_letter()

    assert get_text(page.get("/letters/"), f"[data-row] button[value={name}] small") == ACTIONS[name].description


def test_search_help_offers_the_task_but_no_decision(page):
    keys = [key.text for key in select(page.get("/letters/"), ".search-help dt")]

    assert "task:" in keys
    assert "disposition:" not in keys


@pytest.mark.parametrize("query", ["disposition=retry_now", "decision=retry_now", "task=shop.Asked"])
def test_old_and_new_parameters_filter_the_list(page, query):
    create_letter()
    asked = create_letter(operator_disposition=Disposition.RETRY_NOW, message_type="shop.Asked")

    assert [row["id"] for row in select(page.get(f"/letters/?{query}"), "[data-row]")] == [f"row-{asked.pk}"]
