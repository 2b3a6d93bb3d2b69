"""A host project's number format does not change the values that browsers and forms parse."""

import re

import pytest
from bs4 import BeautifulSoup
from django.urls import reverse
from django.utils import timezone

from deadletters.models import FailureGroup
from deadletters.tasks import roll_up_counts
from tests.support.factories import create_letter

PARSED_ATTRIBUTES = ("x", "y", "x1", "x2", "y1", "y2", "cx", "cy", "width", "height", "value", "max", "maxlength")
GERMAN_NUMBER = re.compile(r"\d+,\d+%?|[1-9]\d{0,2}(\.\d{3})+")


@pytest.mark.django_db
def test_attributes_are_not_localized(admin_client, settings):
    settings.USE_I18N, settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = True, "de", True
    letter = create_letter(dead_lettered_at=timezone.now(), row_version=1234, subjects=[("order", "42")])
    roll_up_counts()
    FailureGroup.objects.update(row_version=1234)
    urls = [
        *(reverse(f"deadletters:{name}") for name in ("overview", "letter_list", "group_list", "queue_overview")),
        reverse("deadletters:letter_detail", args=[letter.pk]),
        reverse("deadletters:group_detail", args=[FailureGroup.objects.get().pk]),
    ]

    localized = {
        (url, element.name, element.get("name"), attribute)
        for url in urls
        for element in BeautifulSoup(admin_client.get(url).content, "html.parser").find_all()
        for attribute in PARSED_ATTRIBUTES
        if GERMAN_NUMBER.fullmatch(element.get(attribute, ""))
    }

    assert localized == set()
