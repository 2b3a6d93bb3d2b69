"""A long subject type leaves room for the subject's ID."""

import pytest

from deadletters.groups.refingerprint import update_groups
from deadletters.models import FailureGroup
from tests.support.browser import sign_in
from tests.support.factories import create_letter

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

# Lists each text with the ID, and whether an ancestor cuts off its end.
FIND_CUT_IDS = """() => {
    const walker = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
    const results = [];
    while (walker.nextNode()) {
        const node = walker.currentNode;
        if (!node.data.includes("A-104277") || !node.parentElement.checkVisibility()) continue;
        const range = document.createRange();
        range.setStart(node, node.data.indexOf("A-104277"));
        range.setEnd(node, range.startOffset + 8);
        let isCut = false;
        for (let parent = node.parentElement; parent; parent = parent.parentElement) {
            const isOutside = range.getBoundingClientRect().right > parent.getBoundingClientRect().right + 1;
            isCut ||= isOutside && getComputedStyle(parent).overflowX !== "visible";
        }
        results.push(isCut);
    }
    return results;
}"""


@pytest.mark.usefixtures("operator")
@pytest.mark.parametrize("width", [390, 1280])
def test_id_is_visible(open_page, width):
    letter = create_letter(subjects=[("warehouse_replenishment_purchase_order_line_item_reservation", "A-104277")])
    update_groups()
    page = open_page(viewport={"width": width, "height": 900})
    sign_in(page, "olga")

    results = {}
    for url in ("/letters/", "/subjects/", letter.get_absolute_url(), FailureGroup.objects.get().get_absolute_url()):
        page.goto(url)
        results[url] = set(page.evaluate(FIND_CUT_IDS))

    assert results == {url: {False} for url in results}
