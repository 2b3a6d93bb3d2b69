"""Sizes, colours and keys, in a real browser."""

from datetime import timedelta
from uuid import UUID

import pytest
from django.urls import reverse
from django.utils import timezone
from playwright.sync_api import expect

from deadletters.groups import rollup
from deadletters.models import FailureGroup, Note, RecoveryRun
from queues.models import Destination, InboxMessage, ServiceInstance, SourcePause, Stream
from tests.support.browser import sign_in
from tests.support.factories import NOON, create_letter, create_run, create_user
from tests.support.rows import insert_row

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

LONG = "x" * 400
WIDEST = """document.documentElement.scrollWidth <= innerWidth ? [] : [...document.querySelectorAll('body *')].filter(
    element => element.getBoundingClientRect().right > innerWidth + 1
).map(element => element.tagName + '.' + element.className)"""
PHONE = {"width": 390, "height": 844}


@pytest.fixture(autouse=True)
def operator():
    return create_user("olga" + "l" * 60, "Operators")


@pytest.fixture
def ugly():
    """A letter in which everything is long."""
    letter = create_letter(
        message_type=f"shop.{LONG}",
        error=f'ValueError: {LONG}\n  File "/srv/{LONG}.py", line 1, in f',
        payload=f'{{"{LONG}": "{LONG}", "n": {"9" * 400}, "deep": {"[" * 50}{"]" * 50}}}',
        metadata=f'{{"headers": {{"{LONG}": "{LONG}"}}}}',
        subjects=[(LONG, LONG), ("order", "42")],
        generation=LONG,
        occurrence_count=3,
    )
    Note.objects.create(dead_letter=letter, text=LONG, author=LONG[:150])
    rollup.roll_up()
    words = dict.fromkeys(("title", "template", "message_type", "owner", "ticket", "runbook"), LONG)
    FailureGroup.objects.update(**words, state="fixed", fixed_in_generation=LONG, muted_until_generation=LONG)
    Note.objects.create(group=FailureGroup.objects.get(), text=LONG, author=LONG[:150])
    create_run([letter], scope_label=LONG, actor=LONG, reason=LONG, generation=LONG, group_id=UUID(int=1))
    queues_in_which_everything_is_long(letter)
    return letter


def queues_in_which_everything_is_long(letter):
    now = timezone.now()
    insert_row("wh_inbox", message_type=LONG, error=LONG, event_data=f'{{"{LONG}": "{LONG}"}}')
    Stream.objects.create(queue=f"wh_perspective_events:{LONG}", stream_id=UUID(int=1), due_at=now, held_by=letter.pk)
    Destination.objects.create(name=LONG, state="open", opened_at=now, retry_at=now, failures=10**9, last_error=LONG)
    for kind, source, value in (("source", "wh_outbox", ""), ("type", "wh_inbox", LONG)):
        SourcePause.objects.create(source=source, kind=kind, value=value, paused_by=LONG, reason=LONG)
    metadata = {"generation": LONG, "types": [LONG], "message": {"type": LONG, "attempt": LONG}}
    ServiceInstance.objects.create(
        instance_id=UUID(int=1), service_name=LONG, host_name=LONG[:200], process_id=10**9, metadata=metadata
    )


@pytest.mark.parametrize("size", [PHONE, {"width": 768, "height": 1024}, {"width": 1280, "height": 800}])
@pytest.mark.parametrize("script", [True, False], ids=["with script", "without script"])
def test_no_page_scrolls_sideways(open_page, operator, ugly, size, script):
    page = open_page(viewport=size, java_script_enabled=script)
    page.goto("/accounts/login/")
    assert page.evaluate("document.documentElement.scrollWidth") <= size["width"]
    sign_in(page, operator.username)

    for address in (
        "/letters/",
        f"/letters/?q={LONG[:200]}",
        f"/letters/{ugly.pk}/",
        "/groups/",
        f"/groups/{FailureGroup.objects.get().pk}/?trend=30d",
        "/runs/",
        f"/runs/{RecoveryRun.objects.get().pk}/",
        "/subjects/",
        f"/subjects/?type={LONG}",
        f"/subject/?type={LONG}&id={LONG}",
        "/queues/",
        "/queues/inbox/",
        f"/queues/inbox/{InboxMessage.objects.get().pk}/",
        "/queues/streams/",
        "/queues/destinations/",
        "/queues/workers/",
        reverse("password_change"),
        "/no",
    ):
        page.goto(address)
        assert page.evaluate(WIDEST) == [], address


def test_a_run_that_others_have_come_to_match_does_not_scroll_a_phone_sideways(open_page, operator):
    run = create_run([create_letter()], scope={"filter": {"status": "open"}}, snapshot_at=NOON)
    for _ in range(3):
        create_letter(dead_lettered_at=NOON + timedelta(days=1))
    page = open_page(viewport=PHONE)
    sign_in(page, operator.username, f"/runs/{run.pk}/")

    expect(page.get_by_role("button", name="Prepare a new run: 3 and what else matches")).to_be_visible()
    assert page.evaluate(WIDEST) == []


@pytest.mark.parametrize("width", [390, 900])
def test_no_menu_makes_a_page_scroll_sideways(open_page, width):
    create_user("root", is_staff=True, is_superuser=True)
    create_letter()
    rollup.roll_up()
    FailureGroup.objects.update(owner="root")
    page = open_page(viewport={"width": width, "height": 844})
    sign_in(page, "root", f"/groups/{FailureGroup.objects.get().pk}/")

    assert page.evaluate(WIDEST) == []
    page.get_by_label("More for this group").click()
    expect(page.get_by_role("button", name="Quiet for 1 hour")).to_be_in_viewport(ratio=1)
    assert page.evaluate(WIDEST) == []


def test_colours_follow_the_system_and_a_choice_is_kept_without_a_flash(open_page, operator):
    page = open_page(color_scheme="dark")
    sign_in(page, operator.username)
    ground = "getComputedStyle(document.documentElement).backgroundColor"
    dark = page.evaluate(ground)

    switch = page.locator("[data-theme-switch]")
    switch.click()
    expect(switch).to_have_attribute("aria-label", "Theme: light")
    light = page.evaluate(ground)
    assert light != dark
    page.add_init_script("addEventListener('DOMContentLoaded', () => { window.first = " + ground + " })")
    page.reload()
    assert page.evaluate("window.first") == light
    expect(switch).to_have_attribute("aria-label", "Theme: light")
    switch.click()
    assert page.evaluate(ground) == dark


def test_the_keyboard_alone_reaches_everything(open_page, operator):
    letters = [create_letter(message_type=f"type.Number{n}") for n in range(3)]
    page = open_page()
    sign_in(page, operator.username)

    page.keyboard.press("/")
    expect(page.get_by_label("Search", exact=True)).to_be_focused()
    page.keyboard.type("jk?")
    expect(page.get_by_label("Search", exact=True)).to_have_value("jk?")
    page.get_by_label("Search", exact=True).fill("")
    page.locator("#main").focus()
    for key in "jjjk":
        page.keyboard.press(key)
    expect(page.get_by_role("link", name="type.Number1")).to_be_focused()
    page.keyboard.press("?")
    expect(page.locator("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    page.keyboard.press("Enter")
    page.wait_for_url(f"**/letters/{letters[1].pk}/*")
    page.keyboard.press("n")
    expect(page.locator("#note-text")).to_be_focused()


def test_the_skip_link_is_the_first_stop_and_focus_can_be_seen(open_page, operator):
    page = open_page()
    sign_in(page, operator.username)
    page.goto("/letters/")

    page.keyboard.press("Tab")
    skip = page.get_by_role("link", name="Skip to content")
    expect(skip).to_be_focused()
    assert page.evaluate("getComputedStyle(document.activeElement).outlineStyle") == "solid"
    page.keyboard.press("Enter")
    expect(page.locator("#main")).to_be_focused()


def test_nothing_moves_for_those_who_asked_for_rest(open_page, operator):
    from deadletters.models import RecoveryStatus

    create_letter(status=RecoveryStatus.RECOVERING)
    page = open_page(reduced_motion="reduce")
    sign_in(page, operator.username)

    assert page.evaluate("document.getAnimations().length") == 0


def test_fields_and_buttons_have_names_for_a_screen_reader(open_page, operator, ugly):
    page = open_page()
    sign_in(page, operator.username)

    message = f"/queues/inbox/{InboxMessage.objects.get().pk}/"
    run = f"/runs/{RecoveryRun.objects.get().pk}/"
    for address in (
        "/letters/",
        f"/letters/{ugly.pk}/",
        run,
        "/queues/",
        "/queues/inbox/",
        message,
        "/queues/streams/",
    ):
        page.goto(address)
        nameless = page.evaluate(
            """[...document.querySelectorAll('input:not([type=hidden]), select, textarea, button')].filter(
                element => !element.labels?.length && !element.textContent.trim() && !element.ariaLabel
            ).map(element => element.outerHTML)"""
        )
        assert nameless == []


@pytest.mark.parametrize("name", ["deadletters_deadletter", "django_celery_beat_periodictask"])
def test_the_admin_works_under_the_policy(open_page, name):
    create_user("root", is_staff=True, is_superuser=True)
    create_letter()
    page = open_page()
    sign_in(page, "root")

    page.goto(reverse(f"admin:{name}_changelist"))
    expect(page.locator("#changelist")).to_be_visible()


def test_the_schedule_is_edited_in_the_admin_under_the_policy(open_page):
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    create_user("root", is_staff=True, is_superuser=True)
    schedule = IntervalSchedule.objects.create(every=5, period="seconds")
    task = PeriodicTask.objects.create(name="a tick", task="queues.drain", interval=schedule)
    page = open_page()
    sign_in(page, "root")

    page.goto(reverse("admin:django_celery_beat_periodictask_change", args=[task.pk]))
    page.get_by_label("Description").fill("every five seconds")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.locator(".messagelist .success")).to_be_visible()
    task.refresh_from_db()
    assert task.description == "every five seconds"


GAP = """([above, below]) => document.querySelector(below).getBoundingClientRect().top
    - document.querySelector(above).getBoundingClientRect().bottom"""


def test_buttons_of_opposite_effect_stand_apart_on_a_phone(open_page, operator):
    letter = create_letter()
    rollup.roll_up()
    run = create_run([letter], group_id=FailureGroup.objects.get().pk)
    page = open_page(viewport=PHONE)
    page.goto("/accounts/login/")
    sign_in(page, operator.username, f"/runs/{run.pk}/")

    assert page.evaluate(GAP, ["#plan [data-recover]", "#plan [value=stop]"]) >= 12
    page.goto(f"/groups/{run.group_id}/")
    assert page.evaluate(GAP, ["[aria-labelledby=recovery-title] button", ".letters.runs"]) >= 8
