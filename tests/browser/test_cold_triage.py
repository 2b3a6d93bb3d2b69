"""An operator finds, triages and recovers an outage of the demo shop, which runs in real worker processes."""

import time

import pytest
from playwright.sync_api import expect

from deadletters.groups import rollup
from deadletters.models import DeadLetter, OperatorAction, RecoveryRun, RecoveryStatus, RunState
from deadletters.standalone.demo import outages
from tests.support.browser import find_accessibility_problems, sign_in
from tests.system.worker.conftest import fork_server, shop

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]
__all__ = ["fork_server", "shop"]

ERROR = "WarehouseUnreachable"


def get_clock(*, during_outage):
    """Return the environment that moves a process's clock into or past the warehouse outage."""
    minute = outages.OUTAGES["warehouse north"] + (0 if during_outage else 3)
    return {"TEST_CLOCK_AHEAD_SECONDS": str((minute * 60 + 1 - time.time()) % (outages.OUTAGE_EVERY_MINUTES * 60))}


def finish_run(shop):
    for _ in range(30):
        assert shop.run("dead_letters", "run-scheduled", **get_clock(during_outage=False)).wait() == 0, shop.log()
        shop.drain_to_the_end(**get_clock(during_outage=False))
        if RecoveryRun.objects.get().state in (RunState.FINISHED, RunState.STOPPED):
            return
    pytest.fail(f"The run did not end: {shop.log()}")


def test_outage_is_triaged_and_recovered_by_keyboard(open_page, shop):
    assert shop.run("demo_shop", "--orders", "60", "--seed", "3", "--rate", "100000").wait() == 0, shop.log()
    shop.drain_to_the_end(**get_clock(during_outage=True))
    rollup.roll_up()
    letters = DeadLetter.objects.filter(error_line__contains=ERROR)
    page = open_page()
    sign_in(page, "olga", "/")
    assert find_accessibility_problems(page) == []

    page.get_by_role("link", name=ERROR).press("Enter")
    expect(page.get_by_role("heading", level=1)).to_contain_text(ERROR)
    for key in ("a", "Enter", "Tab"):
        page.keyboard.press(key)
    expect(page.get_by_label("Owner")).to_be_focused()
    page.keyboard.press("Enter")
    expect(page.locator("#group-header .group-facts")).to_contain_text("olga")

    page.keyboard.press("n")
    expect(page.locator("#notes textarea")).to_be_focused()
    page.keyboard.type("The warehouse is back")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect(page.locator("#notes li")).to_have_count(1)
    assert find_accessibility_problems(page) == []

    page.keyboard.press("r")
    page.keyboard.press("Enter")
    page.locator("#start").get_by_role("button", name=f"Recover {letters.count()} letters").press("Enter")
    expect(page.locator("#progress")).to_be_visible()
    finish_run(shop)

    assert set(letters.values_list("recovery_status", flat=True)) == {RecoveryStatus.RECOVERED}
    actions = OperatorAction.objects.filter(actor="olga").order_by("id").values_list("action", flat=True)
    assert list(actions) == ["triage", "note", "run_prepare", "run_start"]
