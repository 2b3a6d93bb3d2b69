"""How the tests of the overview read its regions and let a person visit it."""

from datetime import timedelta

from django.urls import reverse
from django.utils import timezone

from deadletters.models import (
    LastVisit,
)
from tests.support.html import HTMX

OVERVIEW = "/"


def get_section(page, name, **parameters):
    response = page.get(reverse("deadletters:overview_section", args=[name]), parameters, headers=HTMX)
    assert response.status_code == 200
    return response


def get_section_value(page, name):
    return get_section(page, name).context["part"]["value"]


def create_visit(user, before=timedelta(hours=14)):
    """Note that a person looked last so long ago."""
    at = timezone.now() - before
    LastVisit.objects.create(visitor_id=str(user.pk), page="dashboard", seen_at=at)
    return at


def get_list_total(page, address):
    response = page.get(address)
    assert response.status_code == 200, response.content.decode()
    counted = response.context["counted"].value
    return "10,000+" if counted.is_capped else f"{counted.total:,}"
