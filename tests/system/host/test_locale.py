"""A host project's number format does not change the values that browsers and forms parse."""

from datetime import timedelta
from uuid import uuid4

import pytest
from bs4 import BeautifulSoup
from django.utils import timezone

from deadletters.models import DeadLetter, FailureGroup, ItemState, RecoveryItem, RunState
from deadletters.monitoring.schedules import entries
from deadletters.periodic_work import roll_up_counts
from tests.support.access_table import ACCESS_RULES
from tests.support.factories import create_letter, create_run, create_user
from tests.support.rows import insert_row
from tests.support.urls import get_url

pytestmark = pytest.mark.slow

LARGE = 1234
IGNORED_ATTRIBUTES = {"alt", "aria-label", "data-now", "lang", "placeholder", "title"}


def read_attributes(client, url, **headers):
    """Return the machine-read attributes of a page, except the CSRF token and the clock, which differ per request."""
    response = client.get(url, headers=headers, follow=True)
    assert response.status_code in (200, 204), url
    return {
        (url, element.name, name, str(value))
        for element in BeautifulSoup(response.content, "html.parser").find_all()
        if element.get("name") != "csrfmiddlewaretoken"
        for name, value in element.attrs.items()
        if name not in IGNORED_ATTRIBUTES
    }


@pytest.mark.django_db
def test_attributes_are_not_localized(client, settings, monkeypatch):
    now = timezone.now()
    monkeypatch.setattr(timezone, "now", lambda: now)
    client.force_login(create_user("root", id=LARGE, is_superuser=True))
    letter = create_letter(dead_lettered_at=now - timedelta(minutes=5), row_version=LARGE, subjects=[("order", "42")])
    values = DeadLetter.objects.values("source_table", "message_type", "error_text", "cause", "failure_reason").get()
    copies = DeadLetter.objects.bulk_create(
        DeadLetter(
            dead_letter_id=uuid4(),
            source_id=uuid4(),
            envelope={},
            attempts_when_dlq=LARGE,
            row_version=LARGE,
            dead_lettered_at=letter.dead_lettered_at,
            first_dead_lettered_at=letter.dead_lettered_at,
            **values,
        )
        for _ in range(LARGE)
    )
    run = create_run(state=RunState.STOPPED, snapshot_size=LARGE, row_version=LARGE)
    RecoveryItem.objects.bulk_create(
        RecoveryItem(
            item_id=uuid4(),
            run=run,
            dead_letter_id=copy.pk,
            position=position,
            state=ItemState.SKIPPED,
            ended_at=now,
            cycle=1,
            row_version=LARGE,
        )
        for position, copy in enumerate(copies)
    )
    insert_row("wh_inbox", attempts=LARGE)
    roll_up_counts()
    FailureGroup.objects.update(row_version=LARGE)
    pages = [
        (get_url(name), {"HX-Request": "true"} if rule.kind == "fragment" else {})
        for name, rule in ACCESS_RULES.items()
        if rule.kind in ("page", "fragment") and "get" in rule.methods
    ]
    entries.update()  # Until an entry is stored, its next run moves with the database's clock.
    plain = set().union(*(read_attributes(client, url, **headers) for url, headers in pages))

    settings.USE_I18N, settings.LANGUAGE_CODE, settings.USE_THOUSAND_SEPARATOR = True, "de", True
    localized = set().union(*(read_attributes(client, url, **headers) for url, headers in pages))

    assert not localized - plain, sorted({item[1:] for item in localized - plain})
