"""An operator recovers from an outage, with the dispatcher and the handlers in real worker processes."""

import pytest
from playwright.sync_api import expect

from deadletters.models import RecoveryRun, RunState
from queues import send
from tests.support.browser import sign_in
from tests.system.worker.conftest import fork_server, shop

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("operator")]
__all__ = ["fork_server", "shop"]

COUNT = 8
"""More letters than the default canary, so that the run needs several batches."""


def run_workers(shop):
    """Run the periodic tasks, drain the inbox and run the tasks again, so that they see the results."""
    for command in ("dead_letters run-scheduled", "queues drain inbox --until-empty", "dead_letters run-scheduled"):
        assert shop.run(*command.split()).wait() == 0, shop.log()


@pytest.mark.essential
def test_worst_group_is_found_on_the_overview_and_recovered_in_three_clicks(open_page, shop):
    for number in range(COUNT):
        send("test.FailUntilGate", number)
    send("test.Terminal", "unrelated")
    run_workers(shop)
    shop.gate.touch()
    page = open_page()
    sign_in(page, "olga", "/")
    groups = page.locator(".group-table [data-row]")
    expect(groups).to_have_count(2)

    groups.filter(has_text="no such warehouse").get_by_role("link", name="LookupError").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("LookupError")
    page.get_by_role("button", name=f"Recover {COUNT} letters").click()
    page.wait_for_url("**/runs/*/")
    page.get_by_role("button", name=f"Recover {COUNT} letters").click()
    expect(page.locator("#progress")).to_be_visible()
    for _ in range(COUNT):
        run_workers(shop)
        if RecoveryRun.objects.get().state == RunState.FINISHED:
            break

    expect(page.locator("#items .outcome-recovered")).to_have_text(["Recovered"] * COUNT)
    assert sorted(shop.effects()) == [str(number) for number in range(COUNT)]
    page.goto("/")
    expect(groups).to_contain_text(["declined"])
    expect(groups).to_have_count(1)
