"""What was done stays in sight, numbers follow what is chosen, and a phone shows all of it: in a real browser."""

import pytest
from django.urls import reverse
from playwright.sync_api import expect

from deadletters.models import RecoveryStatus
from tests.browser.test_looks import PHONE
from tests.support.browser import sign_in
from tests.support.factories import create_letter, create_run, create_user

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture(autouse=True)
def administrator():
    return create_user("root", is_superuser=True, is_staff=True)


@pytest.mark.parametrize("script", [True, False])
def test_rows_that_were_held_stay_on_the_list_of_open_ones_until_it_is_loaded_anew(open_page, script):
    letters = [create_letter(message_type=f"shop.M{n}") for n in range(3)]
    page = open_page(java_script_enabled=script)
    sign_in(page, "root")

    page.goto("/letters/?status=open")
    for letter in letters[:2]:
        page.locator(f"input.pick[value='{letter.pk}']").check()
    page.locator("form.bulk button[value=hold]").click()
    page.get_by_role("button", name="Hold 2 letters").click()

    expect(page.locator("tr[data-row]")).to_have_count(3)
    expect(page.get_by_text("Held by you just now.")).to_have_count(2)
    expect(page.locator(f"#row-{letters[0].pk} .chip.state-held")).to_be_visible()
    page.get_by_role("link", name="Load it anew").click()
    expect(page.locator("tr[data-row]")).to_have_count(1)


@pytest.mark.parametrize(
    ("script", "without_held", "with_held"),
    [
        (True, "Recover 1 of 2 letters, 1 first", "Recover 2 letters, 2 first"),
        (False, "Recover 1 of 2 letters", "Recover 2 letters"),
    ],
)
def test_the_button_of_a_plan_follows_whether_held_letters_go_too(open_page, script, without_held, with_held):
    run = create_run([create_letter(), create_letter(status=RecoveryStatus.HELD, operator_disposition=2)])
    page = open_page(java_script_enabled=script)
    sign_in(page, "root", reverse("deadletters:run_detail", args=[run.pk]))

    expect(page.locator("#start-line button:visible")).to_have_accessible_name(without_held)
    page.get_by_label("Letters that a person holds, too").check()
    expect(page.locator("#start-line button:visible")).to_have_accessible_name(with_held)


def test_the_button_of_a_plan_names_a_canary_only_where_one_goes_and_no_more_than_there_are(open_page):
    run = create_run([create_letter() for _ in range(3)])
    page = open_page()
    sign_in(page, "root", reverse("deadletters:run_detail", args=[run.pk]))

    for typed, said in {"0": "", "2": ", 2 first", "two": "", "9": ", 3 first", "": ""}.items():
        page.get_by_label("First, as a canary").fill(typed)
        expect(page.locator("#start-line button:visible")).to_have_accessible_name(f"Recover 3 letters{said}")


@pytest.mark.parametrize("script", [True, False], ids=["with script", "without script"])
def test_after_an_action_that_loads_a_page_the_focus_is_on_what_came_of_it(open_page, script):
    run = create_run([create_letter()])
    page = open_page(java_script_enabled=script)
    sign_in(page, "root", reverse("deadletters:run_detail", args=[run.pk]))

    page.locator("#start-line button:visible").press("Enter")

    expect(page.locator(":focus")).to_have_text("Started.")
    page.keyboard.press("Tab")
    expect(page.locator(":focus")).to_have_text("Recovery runs")


@pytest.mark.parametrize("script", [True, False], ids=["with script", "without script"])
def test_what_is_wrong_with_a_plan_is_in_sight_on_a_phone(open_page, script):
    run = create_run([create_letter()])
    page = open_page(java_script_enabled=script, viewport={"width": 390, "height": 600})
    sign_in(page, "root", reverse("deadletters:run_detail", args=[run.pk]))

    page.get_by_label("First, as a canary").fill("x")
    page.locator("#start-line button:visible").click()

    expect(page.locator("#error-canary")).to_be_in_viewport()
    expect(page.get_by_label("First, as a canary")).to_be_focused()


def test_a_button_whose_answer_is_an_error_keeps_the_focus(open_page):
    page = open_page()
    sign_in(page, "root", f"/letters/{create_letter().pk}/")
    button = page.get_by_role("button", name="Add note")
    page.route("**/notes", lambda route: (expect(page.locator(":focus")).to_have_count(0), route.fulfill(status=500)))

    page.locator("#note-text").fill("lost")
    button.press("Enter")

    expect(page.locator(".failure")).to_be_visible()
    expect(button).to_be_focused()


def test_a_run_of_held_letters_is_started_only_once_they_go_too(open_page):
    run = create_run([create_letter(status=RecoveryStatus.HELD, operator_disposition=2)])
    page = open_page(java_script_enabled=False)
    sign_in(page, "root", reverse("deadletters:run_detail", args=[run.pk]))

    expect(page.locator("#start-line button:visible")).to_be_disabled()
    page.get_by_label("Letters that a person holds, too").check()
    expect(page.locator("#start-line button:visible")).to_be_enabled()


def test_the_button_of_a_long_plan_is_renewed_and_keeps_what_was_typed(open_page, monkeypatch):
    monkeypatch.setattr("deadletters.web.recovery.views.INLINE", 1)
    run = create_run(
        [create_letter(), create_letter(), create_letter(status=RecoveryStatus.HELD, operator_disposition=2)]
    )
    page = open_page()
    sign_in(page, "root")

    page.route("**/preview", lambda route: (page.get_by_label("First, as a canary").fill("1"), route.continue_()))
    page.goto(reverse("deadletters:run_detail", args=[run.pk]))
    expect(page.get_by_role("button", name="Recover 2 of 3 letters, 1 first")).to_be_visible()


def test_a_phone_leads_to_the_administration_and_shows_every_view_and_little_of_a_long_name(open_page):
    letter = create_letter(message_type="shop." + "LongName" * 120)
    page = open_page(viewport=PHONE)
    sign_in(page, "root")

    page.goto("/letters/")
    tabs = page.get_by_role("navigation", name="Views of the list").get_by_role("link")
    for n in range(tabs.count()):
        box = tabs.nth(n).bounding_box()
        assert box["x"] >= 0
        assert box["x"] + box["width"] <= PHONE["width"]
    expect(tabs.last).to_have_text("Mine")
    page.locator(".tools summary").click()
    expect(page.locator(".tools").get_by_role("link", name="Administration")).to_be_visible()

    page.goto(reverse("deadletters:letter_detail", args=[letter.pk]))
    assert page.locator("h1").bounding_box()["height"] < 130
    page.locator("details.whole summary").click()
    expect(page.locator("details.whole p")).to_contain_text("LongName" * 60)
