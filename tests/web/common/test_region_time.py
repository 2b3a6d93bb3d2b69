"""A locked table takes its own part of a page, and what a page cannot do without ends it soon."""

import pytest

from deadletters.models import FailureGroup, OperatorAction
from tests.support.factories import create_user
from tests.support.html import HTMX, normalized_html
from tests.support.locking import lock_table
from tests.support.urls import address
from tests.support.urls import group as a_group
from tests.support.urls import letter as the_letter

pytestmark = pytest.mark.django_db(transaction=True)

LATE = "Took too long."


@pytest.fixture(autouse=True)
def _quick(settings):
    """Let a page that waits for more than a region wait until the test fails."""
    settings.DEADLETTERS = {"SECTION_TIMEOUT_SECONDS": 0.4, "PAGE_TIMEOUT_SECONDS": 600}


@pytest.fixture
def group(db) -> FailureGroup:
    return a_group()


@pytest.fixture
def reader(signed_in, group):
    """The browser of an operator, before a letter, its group, and something that was done to both."""
    OperatorAction.objects.create(
        actor="olga", action="assign", dead_letter_id=the_letter().pk, group_id=group.pk, after={"owner": "olga"}
    )
    return signed_in(create_user("olga", "Operators"))


@pytest.mark.parametrize("table", ["wh_dead_letters", "deadletters_failure_groups", "deadletters_recovery_runs"])
def test_the_audit_is_shown_without_the_names_of_what_was_done_to(reader, table):
    with lock_table(table):
        response = reader.get(address("audit"))

    assert (response.status_code, response.context["region"].trouble) == (200, None)
    content = normalized_html(response)
    assert "What it was done to: took too long." in content
    assert f'href="{address("letter")}"' in content
    assert f'href="{address("group")}"' in content
    assert ">gone<" not in content


@pytest.mark.parametrize("table", ["deadletters_operator_actions", "deadletters_notes", "deadletters_occurrences"])
def test_a_subject_is_shown_without_what_happened_to_its_letters(reader, table):
    with lock_table(table):
        response = reader.get(address("subject"))

    assert response.status_code == 200
    assert len(response.context["found"].value.rows) == 1
    assert response.context["told"].trouble == "slow"
    assert normalized_html(response).count(LATE) == 1


@pytest.mark.parametrize(("name", "table"), [("group", "deadletters_failure_groups"), ("letter", "wh_dead_letters")])
def test_a_page_without_which_there_is_nothing_ends_in_the_time_of_a_region(reader, name, table):
    here = address(name)

    with lock_table(table):
        response = reader.get(here)

    assert response.status_code == 503
    assert "This took too long." in normalized_html(response)


@pytest.mark.parametrize("headers", [{}, HTMX])
@pytest.mark.parametrize("table", ["deadletters_failure_groups", "deadletters_group_fingerprints"])
def test_the_menu_of_a_group_says_in_its_place_that_it_took_too_long(reader, group, table, headers):
    here = address("group_menu")

    with lock_table(table):
        response = reader.get(here, headers=headers)

    assert response.status_code == 200
    is_known = table != "deadletters_failure_groups"
    assert (LATE in normalized_html(response)) == (not is_known)
    assert ("Assign to me" in normalized_html(response)) == is_known


@pytest.mark.parametrize(
    ("table", "headers", "said"),
    [
        ("wh_dead_letters", {}, "The letters: took too long."),
        ("wh_dead_letters", HTMX, "The letters: took too long."),
        ("deadletters_operator_actions", {}, LATE),
    ],
)
def test_a_run_is_shown_without_what_a_locked_table_takes(reader, table, headers, said):
    here = address("run")
    letter = address("letter")

    with lock_table(table):
        response = reader.get(here, headers=headers)
    assert response.status_code == 200
    content = normalized_html(response)
    assert said in content
    assert f'href="{letter}"' in content
    assert "the letter was purged" not in content
