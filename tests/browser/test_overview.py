"""The overview in a browser."""

import pytest
from django.db.models.functions import Now
from django.utils import timezone
from playwright.sync_api import expect

from deadletters.models import RecoveryRun, RunState
from queues.models import DueWork, SourcePause
from tests.support.browser import PHONE, sign_in
from tests.support.factories import create_build, create_run
from tests.support.grouping import add_letter, create_group
from tests.support.queued import create_message

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]


@pytest.mark.parametrize("javascript", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_group_is_recovered_in_two_clicks(open_page, javascript):
    group = create_group(2)
    page = open_page(java_script_enabled=javascript)
    sign_in(page, "olga", "/")

    page.get_by_role("button", name=f"Recover {group.title}").click()
    with page.expect_response(lambda response: response.request.method == "POST" and response.url.endswith("/start")):
        page.get_by_role("button", name="Recover 2 letters").click()

    run = RecoveryRun.objects.get()
    assert (run.group_id, run.starts_at is not None) == (group.pk, True)


@pytest.mark.slow
def test_notice_about_a_paused_queue_loads_itself(open_page):
    create_group()
    SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea")
    page = open_page()
    sign_in(page, "olga", "/")

    expect(page.locator("#held-up")).to_be_visible()


@pytest.mark.slow
def test_notice_about_a_paused_queue_is_linked_without_javascript(open_page):
    create_group()
    SourcePause.objects.create(source="wh_inbox", kind="source", paused_by="lea")
    page = open_page(java_script_enabled=False)
    sign_in(page, "olga", "/")

    page.locator("#overview-queues a").click()

    expect(page.locator("#held-up")).to_be_visible()
    expect(page.locator(".nothing-to-show")).to_be_hidden()


@pytest.mark.slow
@pytest.mark.parametrize("javascript", [True, False])
def test_quiet_day_shows_no_empty_cards(open_page, javascript):
    create_group()
    page = open_page(java_script_enabled=javascript)
    sign_in(page, "olga", "/")

    cards = [card.get_attribute("id") for card in page.locator("main .card:visible").all()]

    assert cards == ["overview-summary", "overview-groups", "overview-failures"]


@pytest.mark.slow
def test_first_screen_of_a_busy_day_has_the_chart_and_the_groups(open_page, lead):
    for number in range(8):
        group = create_group(2)
        letter = add_letter(group, generation=f"2026.{number % 3}", dead_lettered_at=timezone.now())
        create_run([letter], state=RunState.RUNNING)
        create_message(message_type=f"shop.Type{number}", attempts=1, failing_since=timezone.now())
    DueWork.objects.update(succeeded_at=Now())
    page = open_page(viewport={"width": 1400, "height": 900})
    sign_in(page, "lea", "/")

    expect(page.locator(".retrying-lanes li")).to_have_count(3)
    expect(page.locator("#overview-failures svg.chart")).to_be_in_viewport(ratio=1)
    expect(page.locator("#needs-attention .group-title").nth(4)).to_be_in_viewport(ratio=1)
    assert page.locator("main .card:visible:not(.card .card)").count() <= 7


@pytest.mark.slow
def test_changing_the_chart_range_keeps_the_focus(open_page):
    create_group()
    page = open_page()
    sign_in(page, "olga", "/")
    link = page.get_by_role("link", name="7 days")

    link.press("Enter")

    expect(link).to_have_attribute("aria-current", "true")
    expect(link).to_be_focused()


@pytest.mark.slow
@pytest.mark.parametrize("viewport", [{"width": 1280, "height": 720}, {"width": 1440, "height": 900}, PHONE])
def test_first_screen_has_the_groups_that_need_attention(open_page, lead, viewport):
    for number in range(8):
        group = create_group(2)
        add_letter(group, generation=f"2026.{number % 3}", source_table="billing")
    for number in range(3):
        create_build(service="shop", build=f"2026.{number}")
    DueWork.objects.update(succeeded_at=Now())
    page = open_page(viewport=viewport)
    sign_in(page, "lea", "/")

    expect(page.locator("#setup-hints")).to_be_visible()
    expect(page.locator("#needs-attention .group-title").nth(2)).to_be_in_viewport(ratio=1)
    groups, summary = (page.locator(f"#overview-{name}").bounding_box()["y"] for name in ("groups", "summary"))
    assert (groups < summary) == (viewport == PHONE)
