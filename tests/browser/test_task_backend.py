"""A new project follows `docs/how-to/django-tasks.md` from a failed task to its recovery."""

import pytest
from playwright.sync_api import expect

from deadletters.models import RecoveryStatus
from tests.support.host_project import read_guide_block
from tests.support.launcher import get_free_port
from tests.support.pgbouncer import is_listening
from tests.support.workers import eventually
from tests.system.host.conftest import new_host

pytestmark = pytest.mark.slow
__all__ = ["new_host"]


def test_an_unmodified_task_fails_and_is_recovered_from_its_page(new_host, chromium):
    host, port = new_host, get_free_port()
    url = f"http://127.0.0.1:{port}"
    for title in ("settings.py", "Subject rule"):
        host.append("mysite/settings.py", read_guide_block(title, "django-tasks.md"))
    host.append("shop/tasks.py", read_guide_block("tasks.py", "django-tasks.md"))
    host.manage("migrate")
    host.start("django", "runserver", "--noreload", str(port))
    session = host.evaluate(
        """
        from shop.tasks import charge_order

        charge_order.enqueue(42, "CHF")
        result = sign_in().cookies["sessionid"].value
        """
    )
    host.manage("queues", "drain", "inbox", "--until-empty")
    host.append("shop/tasks.py", "RATES['CHF'] = 1.05")
    host.start_worker_and_beat()

    page = chromium.new_page(base_url=url)
    page.context.add_cookies([{"name": "sessionid", "value": session, "url": url}])
    eventually(lambda: is_listening(port), "the server has started")
    page.goto("/dead-letters/letters/?search=subject:order:42")
    page.locator("[data-row]", has_text="KeyError").get_by_role("link", name="order 42").click()
    expect(page.locator("#task")).to_contain_text('charge_order(order_id=42, currency="CHF")')
    expect(page.get_by_role("main")).to_contain_text("KeyError: 'CHF'")
    expect(page.get_by_text("task_backend.py").filter(visible=True)).to_have_count(0)  # They are library frames.
    page.get_by_role("button", name="Recover", exact=True).click()

    recovered = [(RecoveryStatus.RECOVERED,)]
    eventually(lambda: host.query("SELECT recovery_status FROM wh_dead_letters") == recovered, "it is recovered")
    expect(page.locator("#state").get_by_text("Recovered", exact=True)).to_be_visible()
    log = (host.directory / "processes.log").read_text()
    assert (log.count("Charging order 42 at 1.05"), "periodic_work_failed" in log) == (1, False)
