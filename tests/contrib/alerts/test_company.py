"""Five days of a second company, with the default rules and one for billing. `company` has its events."""

import pytest

from tests.contrib.alerts import company
from tests.contrib.alerts.company import BILLING, CRM, EXPORT, GEOCODE, IMPORT, INVOICE, SYNC, TASK, WEBHOOK, Company
from tests.contrib.alerts.test_week import print_notifications
from tests.contrib.alerts.traffic import MAIL, ORDER, Traffic, mentions
from tests.contrib.alerts.week import DAY, HOUR

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.timeout(900)
def test_only_emergencies_page_and_no_stuck_work_is_silent(timeline, settings, operator):
    Company(Traffic(settings, timeline), operator).run()

    print_notifications(timeline)
    assert_pages(timeline)
    assert_summaries(timeline)
    assert_chat(timeline)


def list_pages(timeline, *names):
    return [page for page in timeline.list_opened_pages() if mentions(page.notification, *names)]


def assert_pages(timeline):
    assert list_pages(timeline, WEBHOOK) == []
    assert 1 <= len(list_pages(timeline, MAIL)) <= 2
    assert len(list_pages(timeline, BILLING, "503")) == 1
    assert list_pages(timeline, TASK, "ConnectionRefusedError") == []
    assert len(list_pages(timeline, IMPORT, "after a deploy")) == len(list_pages(timeline, IMPORT)) == 1
    assert len(list_pages(timeline, BILLING, "NoPriceList")) == 1
    for message_type in (SYNC, EXPORT, GEOCODE):
        assert list_pages(timeline, message_type) == []

    (expired_token,) = list_pages(timeline, CRM)
    assert "deploy" not in expired_token.notification.body
    assert "need a recovery" in expired_token.notification.body

    assert len(list_pages(timeline, INVOICE)) == 2  # The old letters, and the bad deploy.
    assert len(timeline.list_opened_pages()) == len(list_pages(timeline, MAIL)) + 7


def assert_summaries(timeline):
    summaries = {minute // DAY: notification.body for minute, notification in timeline.summaries}
    assert len(timeline.summaries) == len(summaries) == 5
    for day, body in summaries.items():
        assert f"47 blocked, 1 dead-lettered in {SYNC}" in "".join(body.splitlines()[:2])
        assert (f"1 paused in {EXPORT}" in body) is (day >= 3)
        assert (f"1 delayed in {GEOCODE}" in body) is (day == 3)


def assert_chat(timeline):
    chat = timeline.sent["default"]
    (reminded_at,) = [minute for minute, notification in chat if mentions(notification, EXPORT, "paused")]
    assert reminded_at - company.PAUSED_AT in (HOUR, HOUR + 1)

    # The old letters are announced at their first deploy, and the new ones at the rollback.
    untried = [minute for minute, notification in chat if mentions(notification, "untried")]
    assert [minute >= company.INVOICE_ROLLBACK for minute in untried] == [False, True]

    (end,) = [notification for _minute, notification in chat if mentions(notification, "Incident ended", ORDER)]
    assert not end.title.startswith("No action needed")
    assert f"Still open: KeyError in {TASK}" in end.body
