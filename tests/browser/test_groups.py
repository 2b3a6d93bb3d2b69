"""The group list and the group page in a browser."""

import pytest
from django.db.models.functions import Now
from playwright.sync_api import expect

from deadletters.letters import search_index
from deadletters.models import FailureGroup, Note
from queues.models import DueWork
from tests.support.browser import open_menu, sign_in
from tests.support.grouping import add_letter, create_group

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]


def submit_popover(page, name):
    page.locator("details[open]").get_by_role("button", name=name).click()


@pytest.mark.parametrize("javascript", [True, False])
def test_merge_and_unmerge(open_page, javascript):
    create_group(2)
    merged = create_group()
    page = open_page(java_script_enabled=javascript)
    sign_in(page, "olga", "/groups/")

    for checkbox in page.get_by_role("checkbox").all():
        checkbox.check()
    page.get_by_role("button", name="Merge").click()
    expect(page.get_by_role("radio")).to_have_count(2)
    page.get_by_role("button", name="Merge").click()
    expect(page.get_by_role("button", name="Recover 3 letters")).to_be_visible()
    open_menu(page)
    page.locator("summary", has_text="Unmerge").click()
    page.get_by_label(merged.title).check()
    submit_popover(page, "Unmerge")

    expect(page.get_by_role("button", name="Recover 2 letters")).to_be_visible()


def test_mute_form_shows_the_field_of_the_chosen_condition(open_page):
    page = open_page(java_script_enabled=False)
    sign_in(page, "olga", create_group().get_absolute_url())
    date = page.locator("[name=muted_until]")

    open_menu(page)
    page.locator("summary", has_text="Mute").click()
    expect(date).to_be_hidden()
    page.get_by_label("Mute", exact=True).select_option("muted_until")
    date.fill("2099-06-01T12:00")
    submit_popover(page, "Mute")

    expect(page.get_by_role("button", name="Unmute")).to_be_visible()
    assert FailureGroup.objects.get().muted_until.year == 2099


def test_conflict_keeps_the_input(open_page):
    page = open_page()
    sign_in(page, "olga", create_group().get_absolute_url())
    page.locator("summary", has_text="Assign").click()
    page.get_by_label("Owner").fill("payments")
    FailureGroup.objects.update(owner="vera", row_version=2)

    submit_popover(page, "Assign")

    expect(page.get_by_role("alert")).to_contain_text("vera")
    expect(page.get_by_label("Owner")).to_have_value("payments")


def test_rows_refresh_in_place(open_page):
    older, newer = create_group(), create_group()
    page = open_page()
    sign_in(page, "olga", "/groups/")

    add_letter(older)
    create_group()

    expect(page.locator("#new-groups a")).to_be_visible()
    expect(page.locator("td.cell-count")).to_have_text(["1", "2"])
    expect(page.locator(".group-title")).to_have_text([newer.title, older.title])


def test_header_refresh_keeps_a_note_draft(open_page):
    group = create_group()
    page = open_page()
    sign_in(page, "olga", group.get_absolute_url())
    page.locator("#notes textarea").fill("Calling the bank")

    add_letter(group)

    expect(page.get_by_role("button", name="Recover 2 letters")).to_be_visible()
    expect(page.locator("#notes textarea")).to_have_value("Calling the bank")


def test_common_attributes_load_after_the_page(open_page):
    group = create_group(5)
    search_index.update_index()
    page = open_page()
    sign_in(page, "olga", group.get_absolute_url())

    page.locator(".findings a").first.click()

    expect(page.locator("[data-row]")).to_have_count(5)


def test_nine_groups_with_long_texts_and_short_notes_fit_the_first_screen(open_page):
    for _ in range(10):
        Note.objects.create(group=create_group(), text="הערה קצרה " * 4, author="vera")
    texts = dict.fromkeys(("title", "owner", "ticket"), "a very long text " * 8)
    FailureGroup.objects.update(**texts, state="regressed")
    DueWork.objects.update(succeeded_at=Now())
    page = open_page(viewport={"width": 1400, "height": 900})

    sign_in(page, "olga", "/groups/")

    expect(page.locator("[data-row]").nth(8)).to_be_in_viewport(ratio=1)


def test_actions_on_the_selection_stay_in_view(open_page):
    for _ in range(12):
        create_group()
    page = open_page(viewport={"width": 1280, "height": 400})
    sign_in(page, "olga", "/groups/")

    page.get_by_role("checkbox").last.check()

    expect(page.get_by_role("button", name="Merge")).to_be_in_viewport()
