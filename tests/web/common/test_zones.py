"""Times in the zone of who looks, which a cookie says; UTC where none does."""

from datetime import UTC, datetime

import pytest
from django.utils import timezone

from deadletters.groups import rollup
from deadletters.models import FailureGroup
from tests.support.factories import create_letter
from tests.support.html import HTMX
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def group():
    create_letter(dead_lettered_at=timezone.now())
    rollup.roll_up()
    return FailureGroup.objects.get()


def save(page, group, **typed):
    group.refresh_from_db()
    form = {"row_version": str(group.row_version), **typed}
    content = page.post(get_url("group_triage", group), form, headers=HTMX).content.decode()
    group.refresh_from_db()
    return content


@pytest.mark.parametrize(
    ("zone", "named", "hour", "words"),
    [
        ("Asia/Kolkata", "Asia/Kolkata", 6, "quiet until 2030-01-31 12:00 (06:30 UTC)"),
        ("", "UTC", 12, "quiet until 2030-01-31 12:00 UTC"),
        ("../../etc/passwd", "UTC", 12, "quiet until 2030-01-31 12:00 UTC"),
    ],
)
def test_a_time_is_typed_and_shown_in_the_zone_that_its_field_names(page, group, zone, named, hour, words):
    page.cookies["deadletters_zone"] = zone

    content = page.get(get_url("group_detail", group)).content.decode()
    assert f"<span>Quiet until ({named})</span>" in content
    assert f'name="zone" value="{named}"' in content
    content = save(page, group, muted_until="2030-01-31T12:00")
    assert group.muted_until.hour == hour
    assert words in content
    assert 'value="2030-01-31T12:00"' in content


def test_a_form_is_read_in_the_zone_that_it_was_shown_in(page, group):
    page.cookies["deadletters_zone"] = "America/New_York"

    save(page, group, muted_until="2030-01-31T12:00", zone="Asia/Kolkata")

    assert group.muted_until == datetime(2030, 1, 31, 6, 30, tzinfo=UTC)


def test_the_chart_says_whose_times_it_shows(page, group):
    assert ">UTC</text>" in page.get(get_url("group_detail", group)).content.decode()

    page.cookies["deadletters_zone"] = "Asia/Kolkata"
    content = page.get(get_url("group_detail", group)).content.decode()
    assert ">IST</text>" in content
    assert ">From (Asia/Kolkata)</th>" in content
