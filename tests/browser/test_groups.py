"""How an operator triages a fault at night, in a real browser."""

import pytest
from playwright.sync_api import expect

from deadletters.groups import rollup, services
from deadletters.models import DeadLetter, FailureGroup, Note
from tests.support.browser import sign_in
from tests.support.factories import create_letter

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]


@pytest.mark.parametrize("script", [True, False], ids=["with script", "without script"])
def test_find_assign_and_note_a_group(open_page, script):
    for number in range(3):
        create_letter(
            message_type="billing.ChargeCard", error="CardDeclined: no funds", subjects=[("order", str(number))]
        )
    create_letter(message_type="crm.SyncContact", error="ConnectTimeout: late")
    rollup.roll_up()
    page = open_page(java_script_enabled=script)

    sign_in(page, "olga")
    page.get_by_role("link", name="Groups", exact=True).click()
    page.get_by_label("Text", exact=True).fill("declined")
    page.get_by_role("button", name="Filter").click()
    expect(page.locator("[data-row]")).to_have_count(1)
    page.get_by_role("link", name="CardDeclined", exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_have_text("CardDeclined")
    expect(page.locator(".counts")).to_contain_text("Open 3")

    page.get_by_label("Owner").fill("vera")
    page.get_by_label("Reason, for the record").fill("on call")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#group-facts")).to_contain_text("vera")
    expect(page.locator("#group-head")).to_contain_text("Ongoing")
    expect(page.locator("#timeline")).to_contain_text("Changed owner: – → vera, state: new → ongoing")
    expect(page.locator("#timeline")).to_contain_text("on call")
    page.get_by_label("Ticket").fill("PAY-1")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#group-facts")).to_contain_text("PAY-1")

    page.get_by_label("New note").fill("ask <b>Marta</b>")
    page.get_by_role("button", name="Add note").click()
    expect(page.locator(".notes li .text")).to_have_text("ask <b>Marta</b>")
    group = FailureGroup.objects.get(title="CardDeclined")
    assert (group.owner, group.ticket, Note.objects.get().group_id) == ("vera", "PAY-1", group.pk)

    page.get_by_role("link", name="order 2").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text("order 2")
    expect(page.locator("[data-row]")).to_have_count(1)


@pytest.mark.slow
def test_keys_act_on_what_a_search_has_found(open_page):
    create_letter(error="Boom: a")
    create_letter(error="Hush: b")
    rollup.roll_up()
    page = open_page()
    sign_in(page, "olga", "/groups/")

    page.keyboard.press("/")
    page.keyboard.type("Boom")
    page.keyboard.press("Enter")
    expect(page.locator("[data-row]")).to_have_count(1)
    expect(page.locator("#results")).to_be_focused()
    page.keyboard.press("j")
    expect(page.locator("[data-row].current")).to_have_count(1)
    expect(page.get_by_label("Text", exact=True)).to_have_value("Boom")


@pytest.mark.slow
def test_a_row_that_a_key_chose_right_after_a_search_stays_chosen(open_page):
    create_letter(error="Boom: a")
    rollup.roll_up()
    page = open_page()
    sign_in(page, "olga", "/groups/")
    page.evaluate("""
        const press = () => document.body.dispatchEvent(new KeyboardEvent("keydown", { key: "j", bubbles: true }));
        document.addEventListener("htmx:afterRequest", () => setTimeout(press), { once: true });
        document.addEventListener("htmx:afterSettle", () => { document.title = "settled"; }, { once: true });
    """)

    page.get_by_role("search").get_by_role("button").click()

    expect(page).to_have_title("settled")
    expect(page.locator("[data-row].current")).to_have_count(1)


@pytest.mark.slow
def test_a_stale_form_keeps_what_was_typed_and_shows_what_is_there(open_page, operator):
    create_letter(error="CardDeclined: no funds")
    rollup.roll_up()
    group = FailureGroup.objects.get()
    page = open_page()
    sign_in(page, "olga", f"/groups/{group.pk}/")
    services.change_group(group_id=group.pk, user=operator, changes={"owner": "first"})

    page.get_by_label("Owner").fill("second")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#triage")).to_contain_text("Somebody changed it meanwhile.")
    expect(page.locator("#triage")).to_contain_text("now: first")
    expect(page.get_by_label("Owner")).to_have_value("second")
    page.get_by_role("button", name="Save").click()
    expect(page.locator("#group-facts")).to_contain_text("second")


@pytest.mark.slow
def test_a_letter_is_held_and_released_from_its_page(open_page):
    letter = create_letter()
    page = open_page()
    sign_in(page, "olga", f"/letters/{letter.pk}/")

    page.get_by_role("button", name="Hold").click()
    expect(page.locator("#state")).to_contain_text("Held")
    page.get_by_role("button", name="Release").click()
    expect(page.locator("#state")).to_contain_text("Open")
    page.get_by_role("button", name="Give up").click()
    expect(page.locator("#state")).to_contain_text("Given up")
    page.get_by_role("button", name="Reopen").click()
    expect(page.get_by_role("button", name="Recover")).to_be_enabled()
    assert DeadLetter.objects.get().recovery_status == 0


@pytest.mark.slow
def test_what_was_saved_is_said_where_it_was_and_what_was_said_before_is_over(open_page):
    create_letter(error="Boom: a")
    rollup.roll_up()
    page = open_page(viewport={"width": 1360, "height": 900})
    sign_in(page, "olga", f"/groups/{FailureGroup.objects.get().pk}/")
    page.locator("#group-head").get_by_role("button", name="Assign to me").click()
    expect(page.locator(".messages")).to_contain_text("It is yours now.")
    owner = page.locator("#triage").get_by_label("Owner")
    owner.focus()
    expect(page.locator("#people option")).to_have_count(1)

    owner.fill("ogla")
    save = page.get_by_role("button", name="Save", exact=True)
    save.evaluate("button => button.scrollIntoView({block: 'center'})")
    save.click()

    expect(page.locator("#triage").get_by_text("Saved.")).to_be_in_viewport()
    expect(page.locator("#triage").get_by_role("alert")).to_contain_text("Did you mean “olga”?")
    expect(page.get_by_text("It is yours now.")).to_have_count(0)
