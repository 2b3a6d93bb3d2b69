"""The overview's lists of what needs a person, what automation handles, and what has been recovered."""

from datetime import timedelta
from functools import partial

import pytest
from django.utils import timezone

from deadletters.lifecycle.rules import OPEN, RECOVERED, REDELIVERED
from deadletters.models import DeadLetter, Occurrence
from deadletters.reports import backlog
from deadletters.triage.groups import refingerprint
from deadletters.triage.groups.queries.waits import count_waits
from tests.db.triage.groups.test_waits import TOMORROW, create_scheduled
from tests.support.factories import create_letter
from tests.support.grouping import create_group, get_row_titles
from tests.support.html import get_links, get_text, select, select_one
from tests.support.overview import OVERVIEW, count_listed_letters, get_section, get_section_value
from tests.web.common.test_health import run_scheduled

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(("manual", "counts"), [(1, ["1", "5"]), (3, ["2+", "2+"])])
def test_manual_letters_are_separated_from_the_scheduled_ones_of_their_group(page, monkeypatch, manual, counts):
    monkeypatch.setattr(backlog, "count_waits", partial(count_waits, sample_size=0))
    payments = create_scheduled(6)[:manual]
    DeadLetter.objects.filter(pk__in=[each.pk for each in payments]).update(cause="terminal", next_recovery_at=None)

    response = page.get(OVERVIEW)

    assert [get_text(count) for count in select(response, ".backlog-count b")] == counts
    assert select_one(response, "#needs-person [data-wait]")["data-wait"] == "manual"
    assert get_links(response, "#needs-person .button") == [payments[-1].get_absolute_url()]
    assert select_one(response, "#automatic [data-wait=scheduled] time")["datetime"] == TOMORROW.isoformat()
    assert not select(response, ".backlog button, .all-clear")


def test_no_all_clear_is_given_for_groups_that_were_not_checked(page, monkeypatch):
    create_scheduled()
    run_scheduled()
    assert select(get_section(page, "groups"), ".all-clear")

    monkeypatch.setattr(backlog, "MAX_GROUPS", 0)
    assert not select(get_section(page, "groups"), ".all-clear")


def test_recent_failure_comes_before_a_larger_old_group_which_is_one_click_away(page, monkeypatch):
    monkeypatch.setattr(backlog, "TOP_GROUPS", 1)
    old = create_group(2)
    DeadLetter.objects.update(dead_lettered_at=timezone.now() - timedelta(days=2))
    recent = create_group()

    response = page.get(OVERVIEW)

    assert get_row_titles(response) == [recent.title]
    assert get_row_titles(page.get(*get_links(response, ".backlog-more"))) == [recent.title, old.title]


def test_only_recent_successes_count_as_recovered(page):
    _old, _recovered, unconfirmed, reopened = (
        create_letter(status=RECOVERED, dead_lettered_at=timezone.now() - timedelta(hours=hours))
        for hours in (48, 5, 5, 5)
    )
    DeadLetter.objects.filter(pk__in=[reopened.pk, unconfirmed.pk]).update(recovery_status=OPEN)
    DeadLetter.objects.filter(pk=unconfirmed.pk).update(recovery_status=REDELIVERED)
    Occurrence.objects.filter(dead_letter=unconfirmed).update(outcome="redelivered")
    refingerprint.update_groups()

    recoveries = get_section_value(page, "recovered")

    assert (recoveries.recovered, recoveries.redelivered, recoveries.is_partial) == (1, 1, False)
    links = get_links(page.get(OVERVIEW), "#overview-recovered li > span a")
    assert [count_listed_letters(page, link) for link in links] == [1, 1]
