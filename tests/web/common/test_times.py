"""Every time in a URL or a form is read in UTC, or refused."""

import pytest
from django.urls import reverse

from tests.support.factories import create_letter

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize(
    ("time", "status"),
    [
        ("2026-01-01T00:00:00+23:00", 200),
        ("2026-01-01T00:00:00-16:00", 200),
        ("9999-12-31T23:59:59+00:00", 400),
        ("0001-01-01T00:00:00+23:00", 400),
        ("2026-02-30T00:00:00Z", 400),
        ("\0", 400),
    ],
)
def test_cursor_time_is_read_or_refused(page, time, status):
    assert page.get(create_letter().get_absolute_url(), {"before": time}).status_code == status
    assert page.get(reverse("deadletters:search"), {"q": "text", "before": time}).status_code == status


@pytest.mark.parametrize("time", ["2026-01-01T00:00+23:00", "1900-01-01", "9999-12-31"])
def test_filter_accepts_any_time_that_exists_in_utc(page, time):
    create_letter()

    assert page.get("/letters/", {"since": time}).status_code == 200
