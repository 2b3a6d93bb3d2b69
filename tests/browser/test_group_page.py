"""The first screen of a group's page."""

from datetime import timedelta

import pytest
from django.utils import timezone
from playwright.sync_api import expect

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.groups.refingerprint import update_groups
from deadletters.models import FailureGroup, GroupFingerprint, RecoveryStatus, RunState
from tests.support.browser import PHONE, find_accessibility_problems, find_overflow, sign_in
from tests.support.factories import create_letter, create_run, create_user
from tests.support.grouping import add_letter, create_group

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

DESKTOP = {"width": 1400, "height": 900}
FIRST_SCREEN = ("h1", ".error-message", "#open-figure", "#rate-figure", "#figures", "#notes", "#next")


def create_crowded_group():
    """Create a muted, regressed group with long texts, many sources, types and statuses, and an active run."""
    now, name = timezone.now(), "VeryLongName" * 12
    letters = []
    for number, status in enumerate([*RecoveryStatus] * 2):
        source, task = f"billing-europe-{number}", f"shop.{name}{number}"
        letter = create_letter(
            error=f"shop.{name}Error: {'the server refused the connection ' * 30}",
            source_table=source,
            message_type=task,
            status=status,
            generation=f"build-{number}",
            subjects=[(f"{name[:40]}{number}", "1")],
            dead_lettered_at=now - timedelta(hours=number),
        )
        letters.append(letter)
        add_counts(source, {task: {"failed": 12_345, "succeeded": 1_234_567}})
    update_groups()
    group = FailureGroup.objects.latest("last_seen_at")
    GroupFingerprint.objects.update(group=group)
    texts = dict.fromkeys(("owner", "ticket", "runbook", "location"), name)
    FailureGroup.objects.filter(pk=group.pk).update(**texts, state="regressed", muted_until=now + timedelta(days=1))
    create_run(
        letters[:1],
        state=RunState.RUNNING,
        group_id=group.pk,
        sources=[letters[0].source_table],
        started_at=now,
        kind="schedule",
        has_gate=True,
        waiting_since=now,
        next_canary_at=now + timedelta(hours=1),
    )
    return group


@pytest.mark.parametrize(("role", "javascript"), [("Leads", True), ("Viewers", False)])
def test_first_screen_has_the_error_the_figures_the_notes_and_the_next_steps(open_page, role, javascript):
    create_user("kim", role, is_staff=True)
    page = open_page(viewport=DESKTOP, java_script_enabled=javascript)
    sign_in(page, "kim", create_crowded_group().get_absolute_url())
    if javascript:
        expect(page.locator("#affected-figure b").first).to_be_visible()

    boxes = {selector: page.locator(selector).bounding_box() for selector in FIRST_SCREEN}

    assert {name: box for name, box in boxes.items() if box["y"] + box["height"] > DESKTOP["height"]} == {}
    expect(page.locator("[data-successes]").first).to_be_hidden()
    expect(page.locator("a[href*='.csv']:visible, a[href*='.jsonl']:visible")).to_have_count(0)
    page.locator(".action-menu > summary").press("Enter")
    expect(page.locator("a[href*='.csv']:visible, a[href*='.jsonl']:visible")).to_have_count(3)


def test_crowded_page_is_accessible_on_a_dark_phone(open_page, lead):
    page = open_page(viewport=PHONE, color_scheme="dark")
    sign_in(page, "lea", create_crowded_group().get_absolute_url())
    expect(page.locator("#affected-figure b").first).to_be_visible()

    assert find_accessibility_problems(page) + find_overflow(page) == []


def test_poll_keeps_the_time_range_and_does_not_count_subjects_again(open_page, operator):
    group = create_group()
    add_letter(group, subjects=[("order", "1")])
    page, urls = open_page(), []
    page.on("request", lambda request: urls.append(request.url))
    sign_in(page, "olga", f"{group.get_absolute_url()}?trend=7d")

    add_letter(group)

    expect(page.locator("#open-figure")).to_have_text("3 open")
    expect(page.locator("#trend [aria-current]")).to_have_text("7 days")
    expect(page.locator("#affected-figure")).to_have_text("1 order")
    assert sum("/subjects/affected" in url for url in urls) == 1
