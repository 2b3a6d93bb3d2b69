"""Helpers for tests of the overview, the dashboard's home page."""

from datetime import timedelta

from django.conf import settings
from django.urls import reverse
from django.utils import timezone

from deadletters.base.display import visits
from tests.support.html import HTMX

OVERVIEW = "/"


def get_section(client, name, **parameters):
    """Request the section `name` of the overview as an htmx fragment, and return the response."""
    response = client.get(reverse("deadletters:overview_section", args=[name]), parameters, headers=HTMX)
    assert response.status_code == 200
    return response


def get_section_value(client, name, **parameters):
    """Request the section `name` of the overview, and return its data from the template context."""
    return get_section(client, name, **parameters).context["section"]["result"].value


def create_visit(client, before=timedelta(hours=14)):
    """Record in the client's session that the user last visited the dashboard `before` ago. Return that time."""
    seen_at = timezone.now() - before
    session = client.session
    session[visits.SEEN_AT] = seen_at.isoformat()
    session.save()
    # With cookie-based sessions, the key contains the session data, so saving has changed the key.
    client.cookies[settings.SESSION_COOKIE_NAME] = session.session_key
    return seen_at


def count_listed_letters(client, url):
    """Return the number of letters on a page of the letter list."""
    response = client.get(url)
    assert response.status_code == 200
    return len(response.context["page"].rows)
