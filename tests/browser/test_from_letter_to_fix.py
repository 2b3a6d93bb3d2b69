"""A developer takes a failed Celery task in a new project from its letter to a fix, and writes no other code."""

import shlex
import subprocess
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from deadletters.models import RecoveryStatus
from tests.support.browser import open_menu
from tests.support.host_project import PYTHON, TIMEOUT_SECONDS, HostProject, create_host_project, read_guide_block
from tests.support.workers import eventually

REGRESSION_TEST = """
from django.test import TestCase
from queues import testing

class ChargeOrderTests(TestCase):
    def test_letter(self):
        testing.replay({path!r})
"""


@pytest.fixture
def host(tmp_path) -> Iterator[HostProject]:
    with create_host_project(tmp_path) as host:
        host.append("mysite/settings.py", read_guide_block("settings.py", "celery.md"))
        host.append("shop/tasks.py", read_guide_block("tasks.py", "celery.md"))
        host.manage("migrate")
        yield host


@pytest.mark.slow
def test_task_gets_a_subject_and_is_debugged_tested_fixed_and_recovered(host, host_page):
    page = host_page
    host.start_worker_and_beat()
    worker = host.start("celery", "-A", "mysite", "worker", "--hostname", "shop")
    host.evaluate("from shop.tasks import charge_order; charge_order.delay(42, 'NOK')")
    ((letter_id,),) = eventually(lambda: host.query("SELECT dead_letter_id FROM wh_dead_letters"), "it is captured")
    letter_url = f"/dead-letters/letters/{letter_id}/"

    page.goto(letter_url)
    expect(page.locator("#task")).to_contain_text('charge_order(order_id=42, currency="NOK")')
    open_menu(page)
    page.get_by_role("link", name="Make a field a subject").click()
    page.get_by_label("arguments.order_id").check()
    page.get_by_label("Subject type").fill("order")
    page.get_by_role("button", name="Create rule").click()
    page.get_by_role("link", name="order 42", exact=True).click()
    expect(page.locator(f"#timeline a[href^='{letter_url}']")).to_be_visible()

    page.goto(letter_url)
    page.get_by_text("Replay locally").click()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download the letter").click()
    name = download.value.suggested_filename
    download.value.save_as(host.directory / name)
    _, *arguments = shlex.split(page.locator("#replay code").last.inner_text())
    debugger = subprocess.run(
        [PYTHON, *arguments],
        input="p (order_id, currency)\nq\n",
        cwd=host.directory,
        env=host.environment,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    assert "(Pdb) (42, 'NOK')" in debugger.stdout
    assert "Failed in the same way" in debugger.stdout

    host.append("shop/tests.py", REGRESSION_TEST.format(path=name))
    assert "KeyError: 'NOK'" in host.manage("test", "shop", "--noinput", check=False).stderr
    worker.terminate()
    worker.wait(TIMEOUT_SECONDS)
    host.append("shop/tasks.py", "RATES['NOK'] = 0.09")
    host.start("celery", "-A", "mysite", "worker", "--hostname", "shop")
    assert "Ran 1 test" in host.manage("test", "shop", "--noinput").stderr
    assert host.query("SELECT recovery_status FROM wh_dead_letters") == [(RecoveryStatus.PENDING,)]

    page.reload()
    page.get_by_role("button", name="Recover", exact=True).click()
    expect(page.get_by_text("The task returned without an error").first).to_be_visible(timeout=TIMEOUT_SECONDS * 1000)
    assert host.query("SELECT recovery_status FROM wh_dead_letters") == [(RecoveryStatus.RECOVERED,)]
