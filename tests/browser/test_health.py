"""The notice about overdue work in a browser."""

import pytest
from django.db.models.functions import Now
from playwright.sync_api import expect

from queues.models import DueWork
from tests.support.browser import sign_in

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]


def test_notice_appears_and_disappears_on_a_page_that_stays_open(open_page):
    DueWork.objects.update(succeeded_at=Now())
    page = open_page()
    page.clock.install()
    sign_in(page, "olga", "/audit/")
    notice = page.get_by_role("region", name="Overdue work")
    expect(notice).to_be_hidden()

    DueWork.objects.update(succeeded_at="2020-01-01T00:00:00Z")
    page.clock.fast_forward(15_000)
    expect(notice).to_be_visible()

    DueWork.objects.update(succeeded_at=Now())
    page.clock.run_for(16_000)
    expect(notice).to_be_hidden()
