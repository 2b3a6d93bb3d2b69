"""Changes since the user's previous visit."""

from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.models import LastVisit, OperatorAction
from tests.support.grouping import create_group
from tests.support.html import get_links, get_text, select
from tests.support.overview import OVERVIEW, count_listed_letters, create_visit, get_section, get_section_value

pytestmark = pytest.mark.django_db


def test_new_and_regressed_groups_are_counted_and_marked(page, operator):
    before = create_visit(operator) - timedelta(days=1)
    create_group(first_seen_at=before)
    marked = {create_group().title, create_group(first_seen_at=before, state="regressed").title}

    response = page.get(OVERVIEW)

    assert {get_text(title) for title in select(response, "tr:has(.group-unread) .group-title")} == marked
    changes = get_section_value(page, "activity")["changes"]
    assert (changes.letters, changes.new, changes.regressed) == (3, 1, 1)
    assert count_listed_letters(page, get_links(get_section(page, "activity"), "li a")[0]) == 3


def test_reload_continues_the_visit(page, operator):
    previous = create_visit(operator)

    assert [page.get(OVERVIEW).context["previous_visit"] for _ in range(2)] == [previous, previous]


def test_inactivity_starts_a_new_visit(page, operator):
    create_visit(operator)
    page.get(OVERVIEW)
    last_view = timezone.now() - timedelta(minutes=31)
    LastVisit.objects.update(seen_at=last_view)

    assert page.get(OVERVIEW).context["previous_visit"] == last_view


def test_polling_does_not_record_a_visit(page, operator):
    previous = create_visit(operator)

    get_section(page, "groups")

    assert LastVisit.objects.get().seen_at == previous


def test_nothing_is_new_on_the_first_visit(page):
    create_group()

    assert not select(page.get(OVERVIEW), ".group-unread, #overview-activity")


def test_recent_actions_of_other_users_are_listed(page, operator):
    previous = create_visit(operator)
    OperatorAction.objects.create(actor="olga", actor_id=str(operator.pk), action="pause")
    OperatorAction.objects.create(actor="ann", actor_id="0", action="pause", reason="token=hunter2")
    OperatorAction.objects.create(actor="bob", actor_id="0", action="pause", at=previous - timedelta(days=1))
    page.get(OVERVIEW)

    response = get_section(page, "activity")

    assert get_text(response, "li > b") == "ann"
    assert "hunter2" not in response.text


def test_action_of_another_user_links_to_its_target(page, operator):
    create_visit(operator)
    group = create_group()
    OperatorAction.objects.create(actor="ann", actor_id="0", action="triage", group_id=group.pk)
    page.get(OVERVIEW)

    assert group.get_absolute_url() in get_links(get_section(page, "activity"), "li a")
