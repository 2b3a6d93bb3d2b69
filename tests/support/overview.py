"""Helpers for the overview tests."""

from datetime import timedelta

from django.urls import reverse
from django.utils import timezone

from deadletters.models import LastVisit
from tests.support.html import HTMX

OVERVIEW = "/"


def get_section(client, name, **parameters):
    """Request one section as htmx does."""
    response = client.get(reverse("deadletters:overview_section", args=[name]), parameters, headers=HTMX)
    assert response.status_code == 200
    return response


def get_section_value(client, name, **parameters):
    """Return the data that a section was rendered from."""
    return get_section(client, name, **parameters).context["section"]["result"].value


def create_visit(user, before=timedelta(hours=14)):
    """Record a visit that ended `before` ago, and return its time."""
    seen_at = timezone.now() - before
    LastVisit.objects.create(visitor_id=str(user.pk), page="dashboard", seen_at=seen_at)
    return seen_at


def count_listed_letters(client, url):
    """Return the number of letters on a page of the letter list."""
    response = client.get(url)
    assert response.status_code == 200
    return len(response.context["page"].rows)
