"""The shared components, as shown in the style guide."""

import pytest
from playwright.sync_api import expect

from tests.support.browser import sign_in

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize(("javascript", "width"), [(True, 1100), (False, 390)])
def test_popover_stays_open_with_errors_and_input(open_page, operator, settings, javascript, width):
    settings.DEBUG = True
    page = open_page(java_script_enabled=javascript, viewport={"width": width, "height": 800})
    sign_in(page, operator.username, "/styleguide")
    popover = page.locator("main .popover")

    popover.locator("summary").click()
    popover.get_by_label("Owner").fill(" ")
    popover.get_by_label("Comment").fill("night shift")
    popover.locator("button").click()

    expect(popover.get_by_label("Owner")).to_have_attribute("aria-invalid", "true")
    expect(popover.get_by_label("Comment")).to_have_value("night shift")
    box = popover.locator(".popover-body").bounding_box()
    assert 0 <= box["x"] < box["x"] + box["width"] <= width
    if javascript:
        page.keyboard.press("Escape")
        expect(popover.get_by_label("Owner")).to_be_hidden()
