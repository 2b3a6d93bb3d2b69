"""A price that was stored as "12,50" is found from the group's page alone."""

import subprocess
import sys

import pytest
from playwright.sync_api import expect

from deadletters.connectors.remote.tokens import issue_token
from deadletters.groups import rollup
from deadletters.letters import search_index
from deadletters.models import DeadLetter, FailureGroup, RemoteSource
from queues import handles, send
from tests.support.browser import PHONE, find_accessibility_problems, find_overflow, sign_in
from tests.support.draining import drain
from tests.support.workers import eventually

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PRICES = """
import logging
from decimal import Decimal

STORED = {"lamp": "12,50"}

def parse_price(product):
    raw = STORED[product]
    logging.getLogger("shop.prices").warning("The price of %s is not in the usual format", product)
    return Decimal(raw)

def quote(order_id):
    quantity = order_id % 3
    return parse_price("lamp") * quantity
"""

SERVICE = """
from celery import Celery, signals
from deadletters.client import connect
import prices

app = Celery("shop", broker="memory://")
connect(app, diagnostics="full")
quote = app.task(prices.quote)
signals.worker_ready.connect(lambda **_: [quote.delay(order_id) for order_id in range(6)], weak=False)
"""


def fail_in_handler(request, directory):
    request.getfixturevalue("handlers")
    settings = request.getfixturevalue("settings")
    settings.QUEUES = settings.QUEUES | {"DIAGNOSTICS": "full"}
    module = {}
    exec(compile(PRICES, directory / "prices.py", "exec"), module)
    handles("shop.Quote", max_attempts=1)(lambda message: module["quote"](message.payload["order_id"]))
    for order_id in range(6):
        send("shop.Quote", {"order_id": order_id})
    drain()


def fail_in_another_service(request, directory):
    (directory / "service.py").write_text(SERVICE)
    environment = {
        "DEADLETTERS_URL": request.getfixturevalue("live_server").url,
        "DEADLETTERS_TOKEN": issue_token(RemoteSource.objects.create(name="shop")),
        "DEADLETTERS_SPOOL_DIR": str(directory / "spool"),
    }
    command = [sys.executable, "-m", "celery", "-A", "service", "worker", "--concurrency", "2"]
    with subprocess.Popen(command, cwd=directory, env=environment) as worker:
        try:
            eventually(lambda: DeadLetter.objects.count() == 6, "the failures are reported")
        finally:
            worker.terminate()


@pytest.mark.parametrize("fail", [fail_in_handler, fail_in_another_service])
def test_group_page_names_the_price_that_all_letters_share(request, open_page, operator, tmp_path, fail):
    (tmp_path / "prices.py").write_text(PRICES)
    fail(request, tmp_path)
    rollup.roll_up()
    search_index.update_index()
    page = open_page()

    sign_in(page, operator.username, FailureGroup.objects.get().get_absolute_url())

    expect(page.locator(".variables .in-statement")).to_have_text('raw "12,50" str')
    expect(page.get_by_role("list", name="Log of the attempt")).to_contain_text("not in the usual format")
    page.locator("#common-attributes").scroll_into_view_if_needed()
    finding = page.locator(".findings li").first
    expect(finding).to_have_text("raw 12,50 100% in parse_price()")
    assert find_accessibility_problems(page) == []
    page.set_viewport_size(PHONE)
    assert find_overflow(page) == []
    finding.get_by_role("link").click()
    expect(page.locator("a[href*='/letters/0']").first).to_be_visible()
    assert "variable.parse_price.raw" in page.url
