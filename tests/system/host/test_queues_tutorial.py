"""The tutorial for the built-in queues works as written, from `startproject` to its test.

The test follows the page's code blocks in order, with a real web server and worker. It skips the installation of the
package, and chooses its own database name, server address and HTTP port. Its installation lacks `deadletters.contrib`.
"""

import os
import re
import shlex
import uuid
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urljoin

import psycopg
import pytest
import requests
from django.conf import settings
from psycopg.conninfo import make_conninfo

from tests.support.host_project import ROOT, TIMEOUT_SECONDS, HostProject, get_conninfo, remove_contrib
from tests.support.html import get_form_data, get_text, select, select_one
from tests.support.launcher import get_free_port, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.essential]

PAGE = (ROOT / "docs" / "tutorial-queues.md").read_text()
USERNAME = "olga"
PASSWORD = "correct-horse-battery"


class Block(NamedTuple):
    language: str
    title: str
    text: str


BLOCKS = [Block(*match) for match in re.findall(r'^```(\w+) title="(.+?)"\n(.*?)^```', PAGE, re.MULTILINE | re.DOTALL)]


class Reader:
    """Follows the tutorial's code blocks in order."""

    def __init__(self, host):
        self.host = host
        self.remaining = list(BLOCKS)

    def take(self, title):
        """Follow the blocks before the one with `title`, and return that block's text without running it."""
        while (block := self.remaining.pop(0)).title != title:
            if block.language == "python":
                self.edit(block)
            else:
                self.run(block.text)
        return block.text

    def follow(self, title):
        """Follow the blocks up to and including the commands with `title`."""
        self.run(self.take(title))

    def edit(self, block):
        server = settings.DATABASES["default"]
        text = block.text.replace('"tutorial"', repr(self.host.database))
        text = text.replace('"localhost"', repr(server["HOST"])).replace('"5432"', repr(server["PORT"]))
        path = self.host.directory / block.title.split()[-1]
        if block.title.startswith("Add to "):
            text = f"{path.read_text()}\n\n{text}"
        elif block.title.startswith("Change in "):
            name = text.split()[0]
            text = re.sub(rf"^{name} = .*\n", text, path.read_text(), flags=re.MULTILINE)
        reloads = self.count_worker_starts()
        path.write_text(text)
        if reloads:
            wait_until(lambda: self.count_worker_starts() > reloads, f"the worker has reloaded {path.name}")

    def run(self, text):
        """Run a block's commands. In a block with a prompt, the other lines must be part of the command's output."""
        if text.startswith("$ "):
            assert self.prints_documented_lines(text), self.output
            return
        for command in text.splitlines():
            command = command.replace("django-admin", "python -m django")
            command = command.replace("createsuperuser", "createsuperuser --noinput")
            result = self.host.run(*shlex.split(command)[1:])
            assert "WARNINGS" not in result.stderr

    def prints_documented_lines(self, text):
        command, *lines = text.splitlines()
        result = self.host.run(*shlex.split(command.removeprefix("$ python ")))
        self.output = result.stdout + result.stderr
        if " shell " in command:
            return self.output.splitlines() == lines
        return set(lines) <= set(self.output.splitlines())

    def wait_for_result(self, title):
        """Repeat a command that only reads, until the worker has produced the documented result."""
        text = self.take(title)
        wait_until(lambda: self.prints_documented_lines(text), f"{title!r} prints the documented lines")

    def read_log(self):
        log = self.host.directory / "processes.log"
        return log.read_text() if log.exists() else ""

    def count_worker_starts(self):
        return self.read_log().count("Draining all queues")

    def wait_for_log(self, text):
        assert text in PAGE
        wait_until(lambda: text in self.read_log(), f"the worker has printed {text!r}")


class Browser:
    """Opens pages and submits their forms, as a browser without JavaScript does."""

    def __init__(self):
        self.session = requests.Session()
        self.session.trust_env = False

    def open(self, url, method="get", **options):
        self.page = self.session.request(method, url, timeout=TIMEOUT_SECONDS, **options)
        self.page.raise_for_status()

    def can_open(self, url):
        try:
            self.open(url)
        except requests.ConnectionError:
            return False
        return True

    def submit(self, selector, **values):
        form = select_one(self.page.text, selector)
        data = get_form_data(self.page.text, selector) | values
        url = urljoin(self.page.url, form["action"])
        if form["method"] == "post":
            self.open(url, "post", data=data)
        else:
            self.open(url, params=data)

    def press(self, label, **values):
        """Submit the form of the button whose text starts with `label`."""
        assert f"**{label}**" in PAGE
        (button,) = [button for button in select(self.page.text, "main button") if get_text(button).startswith(label)]
        self.submit(f'main form[action="{button.find_parent("form")["action"]}"]', **values)

    def read(self, selector):
        return get_text(self.page.text, selector)


@pytest.fixture
def database():
    """Run the tutorial's SQL as a superuser, and yield the name that replaces that of its role and database."""
    name = f"tutorial_{uuid.uuid4().hex}"
    password_file = Path(os.environ["DEADLETTERS_DATA_DIR"], "superuser-password")
    superuser = {"user": "postgres", "password": password_file.read_text().strip()} if password_file.exists() else {}
    (block,) = [block for block in BLOCKS if block.language == "sql"]
    with psycopg.connect(make_conninfo(get_conninfo("postgres"), **superuser), autocommit=True) as connection:
        for statement in block.text.replace("tutorial", name).splitlines():
            connection.execute(statement)
        yield name
        connection.execute(f"DROP DATABASE IF EXISTS test_{name} WITH (FORCE)")
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")
        connection.execute(f"DROP ROLE {name}")


@pytest.fixture
def reader(tmp_path, database):
    """A reader in an empty directory."""
    prefixes = ("DJANGO", "DEADLETTERS", "CELERY", "PYTEST")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
    environment |= {
        "DJANGO_SUPERUSER_USERNAME": USERNAME,
        "DJANGO_SUPERUSER_EMAIL": "olga@example.com",
        "DJANGO_SUPERUSER_PASSWORD": PASSWORD,
        "PYTHONUNBUFFERED": "1",  # The output goes to a file instead of a terminal.
        "TMPDIR": str(tmp_path),  # For the worker's journal.
        "PYTHONPATH": str(remove_contrib(tmp_path / "installation")),
    }
    directory = tmp_path / "project"
    directory.mkdir()
    host = HostProject(directory, database, environment)
    yield Reader(host)
    host.close()


def test_tutorial_works_from_startproject_to_its_test(reader):
    assert len(BLOCKS) * 2 == PAGE.count("```"), "Every block needs a title."
    reader.take("Install")
    reader.take("Create the database")
    assert reader.host.run("-c", "import deadletters.contrib", check=False).returncode != 0
    address = f"127.0.0.1:{get_free_port()}"
    _python, _script, *arguments = reader.take("First terminal").split()
    reader.host.start("manage", *arguments, address, "--noreload")
    command, greeting = reader.take("Second terminal").splitlines()
    reader.host.start("manage", *command.removeprefix("$ python manage.py ").split())
    reader.wait_for_log(greeting)
    reader.wait_for_result("Read the tax")

    reader.follow("Place an order that fails")
    reader.wait_for_log("became a dead letter")
    assert reader.read_log().splitlines().count("KeyError: 'ES'") == 3

    browser = Browser()
    url = re.search(r"<(http://127.0.0.1:8000/.*?)>", PAGE)[1].replace("127.0.0.1:8000", address)
    wait_until(lambda: browser.can_open(url), "the web server has started")
    browser.submit("#login-form", username=USERNAME, password=PASSWORD)
    browser.submit("form.site-search", q="order 2")
    assert browser.read("h1") == "order 2"
    assert "KeyError: 'ES'" in browser.read("#timeline")
    order_url = browser.page.url
    browser.press("Add note", text="The customer called")
    assert "The customer called" in browser.read("#timeline")

    def read_status():
        browser.open(order_url)
        return browser.read("#letter-counts")

    recovered_tax = reader.take("Read the recovered tax")  # This applies the fix.
    reader.host.manage("dead_letters", "run-scheduled")
    assert read_status() == "1 held"
    browser.press("Recover")
    wait_until(lambda: read_status() == "1 recovered", "the letter is recovered")
    reader.run(recovered_tax)

    reader.follow("Place an order for the warehouse")
    reader.wait_for_log("Packing order 3")
    reader.wait_for_result("Read the sales")
    reader.follow("Run the test")
    assert reader.remaining == []
    assert reader.read_log().count("Traceback") == 3
