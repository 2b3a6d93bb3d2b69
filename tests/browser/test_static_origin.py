"""The pages with their static files on another origin, which has only hashed names and sends no CORS headers."""

import json
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from django.core.management import call_command
from playwright.sync_api import expect

from tests.support.browser import sign_in
from tests.support.factories import create_letter

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

FIND_BLANK_ICONS = """[...document.querySelectorAll("svg.icon")]
    .filter((icon) => icon.checkVisibility() && icon.getBBox().width + icon.getBBox().height === 0)
    .map((icon) => icon.parentElement.outerHTML)"""


@pytest.fixture
def static_origin(open_page, settings, tmp_path):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path)) as server:
        settings.STATIC_ROOT = tmp_path
        settings.STATIC_URL = f"http://127.0.0.1:{server.server_port}/"
        storage = {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
        settings.STORAGES = settings.STORAGES | {"staticfiles": storage}
        call_command("collectstatic", interactive=False, verbosity=0)
        for name in json.loads((tmp_path / "staticfiles.json").read_text())["paths"]:
            (tmp_path / name).unlink()
        threading.Thread(target=server.serve_forever).start()
        yield settings.STATIC_URL
        server.shutdown()


def test_icons_and_scripts_work(open_page, static_origin, operator):
    create_letter()
    page = open_page()
    responses = []
    page.on("response", lambda response: responses.append(response))
    sign_in(page, "olga")

    assert page.evaluate(FIND_BLANK_ICONS) == []
    for key in ("j", "h", "Enter"):
        page.keyboard.press(key)
    expect(page.locator("[data-row] .state-held")).to_be_visible()
    assert page.evaluate(FIND_BLANK_ICONS) == []
    files = [response for response in responses if response.request.resource_type in ("script", "stylesheet")]
    assert {(response.url.startswith(static_origin), response.status) for response in files} == {(True, 200)}
