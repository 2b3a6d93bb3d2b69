"""Helpers for the overview tests."""

from datetime import timedelta

from django.conf import settings
from django.urls import reverse
from django.utils import timezone

from deadletters.base.display import visits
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


def create_visit(client, before=timedelta(hours=14)):
    """Record a visit that ended `before` ago, and return its time."""
    seen_at = timezone.now() - before
    session = client.session
    session[visits.SEEN_AT] = seen_at.isoformat()
    session.save()
    client.cookies[settings.SESSION_COOKIE_NAME] = session.session_key  # A cookie session's key is its content.
    return seen_at


def count_listed_letters(client, url):
    """Return the number of letters on a page of the letter list."""
    response = client.get(url)
    assert response.status_code == 200
    return len(response.context["page"].rows)
