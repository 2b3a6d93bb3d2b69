"""Links that leave the dashboard have its URL prefix exactly once."""

import pytest
from django.test.utils import override_script_prefix
from django.urls import reverse

from deadletters.base.urls import build_public_url
from deadletters.conf import conf
from queues.core.exceptions import InvalidSetting


@pytest.fixture(autouse=True)
def _mount_dashboard_at_triage(settings):
    settings.ROOT_URLCONF = "tests.support.host_urls"


@pytest.mark.parametrize("thread_has_prefix", [True, False])
@pytest.mark.parametrize(
    ("script_name", "base_path", "prefix"),
    [
        (None, "", ""),
        (None, "/ops", "/ops"),
        ("/ops", "/", "/ops"),
        ("/ops/", "/ops/", "/ops"),
        ("/büro", "", "/b%C3%BCro"),
        (None, "/triage/", ""),
        ("/ops", "/ops/triage/", "/ops"),
        ("/triage", "/triage", "/triage"),
    ],
)
def test_link_has_the_prefix_once(settings, thread_has_prefix, script_name, base_path, prefix):
    settings.FORCE_SCRIPT_NAME = script_name
    settings.DEADLETTERS = {"BASE_URL": f"https://shop.example{base_path}"}

    with override_script_prefix(script_name if script_name and thread_has_prefix else "/"):
        url = build_public_url(reverse("deadletters:letter_list", query={"q": "a"}))

    assert url == f"https://shop.example{prefix}/triage/letters/?q=a"


def test_link_without_a_base_url_uses_the_request(rf):
    with override_script_prefix("/ops"):
        url = build_public_url(reverse("deadletters:overview"), rf.get("/", SCRIPT_NAME="/ops"))

    assert url == "http://testserver/ops/triage/"


@pytest.mark.parametrize("url", ["shop.example", "https://shop.example/?a", "https://shop.example#a", "https://[shop"])
def test_invalid_base_url_is_refused(settings, url):
    settings.DEADLETTERS = {"BASE_URL": url}

    with pytest.raises(InvalidSetting, match="BASE_URL"):
        conf()
