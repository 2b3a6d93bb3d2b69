"""`make screenshots`: start a temporary demo shop, and write the pictures in `docs/images`."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Locator, Page, expect, sync_playwright

from deadletters.standalone.embedded.services import temporary_data_dir
from deadletters.standalone.environment import ADMIN_USERNAME
from tests.support.launcher import get_free_port
from tests.support.programs import require_program

ROOT = Path(__file__).parents[1]
IMAGES = ROOT / "docs" / "images"
WIDTH, MARGIN, SCALE = 1280, 12, 2
FLAGS = ["--disable-dev-shm-usage", "--disable-gpu", "--disable-background-networking", "--disable-lcd-text"]
KEPT_VARIABLES = ("DEADLETTERS_CACHE_DIR", "DEADLETTERS_THIRD_PARTY_SERVERS")
CARD_DECLINED = "deadletters.standalone.demo.handlers.payments.CardDeclined"
SEND_RECEIPTS = """
from queues import send
for number in range(28):
    customer = ("ines-4", "omar-17", "yuki-9", "lena-31")[number % 4]
    order = {"order_id": str(1030 + number), "customer": customer, "email": f"{customer}@example.com"}
    send("shop.SendReceipt", order | {"scenario": "old template"}, max_attempts=10)
"""
REPLACE_ROOT = """(root) => {
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) texts.currentNode.data = texts.currentNode.data.replaceAll(root + "/", "/app/");
}"""


def open_group(page: Page, error: str) -> None:
    page.goto("/groups/")
    page.get_by_role("link", name=error).first.click()
    page.wait_for_url("/groups/*/")


def show_overview(page: Page) -> Locator:
    page.goto("/")
    return page.locator("#overview-groups [data-row]").nth(5)


def show_group(page: Page) -> Locator:
    open_group(page, "RateExpired")
    expect(page.locator(".findings li").first).to_be_visible()
    return page.locator("#error")


def show_letter(page: Page) -> Locator:
    open_group(page, "RateExpired")
    page.get_by_role("link", name="View this letter").click()
    return page.locator("#payload")


def show_subject(page: Page) -> Locator:
    page.goto("/subject/?type=customer&id=dolores-23")
    page.get_by_label("New note").fill("Called the customer, who will send us another card tomorrow.")
    page.get_by_role("button", name="Add note").click()
    expect(page.locator("#timeline")).to_contain_text("Called the customer")
    page.reload()
    return page.locator(".frame")


def show_review(page: Page) -> Locator:
    open_group(page, "RateExpired")
    page.get_by_role("button", name=re.compile(r"Recover \d+ letters")).click()
    expect(page.locator("#summary-title")).to_be_visible()
    return page.locator("#start")


def show_policies(page: Page) -> Locator:
    for name, error_class, mode in [
        ("Retry timeouts", "TimeoutError", "Recover automatically"),
        ("Never retry a declined card", CARD_DECLINED, "Manual"),
    ]:
        page.goto("/policies/add")
        page.get_by_label("Task", exact=True).fill("shop.ChargeCard")
        page.get_by_label("Error class").fill(error_class)
        page.get_by_role("radio", name=mode).check()
        page.get_by_label("Name (optional)").fill(name)
        with page.expect_navigation():
            page.keyboard.press("Enter")  # Previews these values, however far the panel's refresh has got.
        expect(page.locator("#policy-letters")).to_be_visible()
        page.get_by_role("button", name="Save").click()
        page.wait_for_url(re.compile(r"/policies/(#.*)?$"))
    page.goto("/policies/")
    return page.locator("#default-policies")


def show_queues(page: Page) -> Locator:
    command = [sys.executable, "-m", "deadletters.standalone", "manage", "shell", "--command", SEND_RECEIPTS]
    subprocess.run(command, check=True)
    page.goto("/queues/")
    receipts = page.locator(".lanes [data-row]", has_text="shop.SendReceipt")
    expect(receipts.locator("[data-label=Retrying]")).to_have_text("28")
    return page.locator("#queue-perspectives")


def show_schedules(page: Page) -> Locator:
    page.goto("/queues/schedules/")
    return page.locator("#schedules")


def show_messages(page: Page) -> Locator:
    page.goto("/queues/inbox/?type=shop.SendReceipt&state=retrying")
    return page.locator(".message-table [data-row]").nth(3)


def show_dead_letter(page: Page) -> Locator:
    page.goto("/queues/inbox/?type=shop.SendReceipt&payload=customer=ines-4")
    page.locator("#bulk-matching summary").click()
    page.get_by_role("button", name="Dead-letter all").click()
    return page.locator("#selected [data-row]").nth(1)


def show_finished_run(page: Page) -> Locator:
    show_review(page).get_by_role("button", name="Recover").click()
    expect(page.locator("#progress.recovered")).to_contain_text("Took")
    page.reload()
    return page.locator("#items [data-row]").nth(7)


PICTURES = {
    "overview.png": show_overview,
    "group.png": show_group,
    "letter.png": show_letter,
    "subject.png": show_subject,
    "review.png": show_review,
    "policies.png": show_policies,
    "queues.png": show_queues,
    "schedules.png": show_schedules,
    "messages.png": show_messages,
    "dead-letter.png": show_dead_letter,
    "recovered.png": show_finished_run,
}
"""Each function opens a page, and returns the element below which its picture ends. They run in this order."""


@contextmanager
def run_demo() -> Iterator[tuple[str, str]]:
    """Start the demo on servers of its own, and name them in the environment. Yield its URL and password."""
    ours = ("DEADLETTERS_", "DATABASE_URL", "CELERY_", "DJANGO_")
    for name in [name for name in os.environ if name.startswith(ours) and name not in KEPT_VARIABLES]:
        del os.environ[name]
    with temporary_data_dir() as data:
        os.environ |= {
            "DEADLETTERS_DEMO": "on",
            "DEADLETTERS_DATA_DIR": str(data),
            "DEADLETTERS_PORT": str(get_free_port()),
            "DEADLETTERS_GENERATION": "2026.10.1",
            "DEADLETTERS_RETENTION_DAYS": "recovered=30,given_up=365",
        }
        command = [sys.executable, "-m", "deadletters.standalone", "run"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as demo:
            try:
                login = re.match(r"(\S+) .* password: (\S+)", demo.stdout.readline())
                assert login, "The demo did not start."
                yield login[1], login[2]
            finally:
                demo.terminate()


def save_picture(page: Page, last: Locator, path: Path) -> None:
    """Save the page from its top to the end of `last`, with the checkout's path replaced by /app."""
    last.wait_for()
    page.wait_for_load_state("networkidle")
    expect(page.locator("#overdue")).to_have_count(0)
    page.mouse.move(0, 0)
    page.evaluate(REPLACE_ROOT, str(ROOT))
    bottom = last.evaluate("(element) => element.getBoundingClientRect().bottom + scrollY")
    page.screenshot(path=path, full_page=True, clip={"x": 0, "y": 0, "width": WIDTH, "height": bottom + MARGIN})


def main() -> None:
    program = require_program("chromium-headless-shell", "chromium", package="chromium")
    if not subprocess.run(["fc-list", "Inter"], capture_output=True, check=True).stdout:
        sys.exit("The pictures need the font Inter. On Debian, install it with: sudo apt-get install fonts-inter")
    expect.set_options(timeout=60_000)
    with run_demo() as (url, password), sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=FLAGS)
        viewport = {"width": WIDTH, "height": 1200}
        page = browser.new_page(base_url=url, viewport=viewport, device_scale_factor=SCALE, timezone_id="UTC")
        page.goto("/")
        page.get_by_label("Username").fill(ADMIN_USERNAME)
        page.get_by_label("Password").fill(password)
        page.get_by_role("button", name="Sign in").click()
        page.wait_for_url("/")
        for name, show in PICTURES.items():
            save_picture(page, show(page), IMAGES / name)


if __name__ == "__main__":
    main()
