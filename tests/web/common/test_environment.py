"""The ENVIRONMENT setting is on every page and in every notification."""

import pytest
from django.contrib.auth.models import User
from django.urls import reverse

from deadletters.conf import Conf
from deadletters.contrib.alerts import channels
from deadletters.models import DeadLetter, RecoveryPolicy
from queues.core.exceptions import InvalidSetting
from queues.models import InboxMessage
from tests.support.access_table import ACCESS_RULES
from tests.support.admin_rows import admin_url, create_admin_rows
from tests.support.factories import create_letter, create_run, create_user
from tests.support.html import get_text, select
from tests.support.notifications import receive_webhooks
from tests.support.urls import get_url_params

pytestmark = pytest.mark.django_db

NAME = "prod <EU> & co"


@pytest.fixture
def environment(settings):
    settings.DEADLETTERS = settings.DEADLETTERS | {"ENVIRONMENT": NAME}


@pytest.fixture
def root(signed_in):
    return signed_in(create_user("root", is_staff=True, is_superuser=True))


def assert_named_once(response):
    title = get_text(response, "head > title")
    assert title.startswith(f"[{NAME}] ")
    assert title.count(NAME) == 1
    assert [get_text(banner) for banner in select(response, "#environment")] == [NAME]


@pytest.mark.usefixtures("environment")
def test_dashboard_pages_name_the_environment(root, client):
    letter = create_letter()
    pages = [name for name, rule in ACCESS_RULES.items() if rule.kind == "page" and "get" in rule.methods]
    urls = [reverse(f"deadletters:{name}") for name in pages if not get_url_params(name)]

    for url in (*urls, letter.get_absolute_url(), create_run([letter]).get_absolute_url(), "/missing"):
        assert_named_once(root.get(url, follow=True))
    assert_named_once(client.get(reverse("login")))


@pytest.mark.usefixtures("environment")
def test_fragment_keeps_the_name_in_the_title(root):
    response = root.get(reverse("deadletters:group_list"), headers={"HX-Request": "true"})

    assert get_text(response, "title").startswith(f"[{NAME}] ")


@pytest.mark.usefixtures("environment")
def test_admin_pages_name_the_environment(root):
    rows = create_admin_rows()
    urls = [
        reverse("admin:index"),
        *(reverse("admin:app_list", args=[label]) for label in ("deadletters", "queues")),
        *(admin_url(model, "changelist") for model in (DeadLetter, InboxMessage, User)),
        *(admin_url(model, "change", rows[model]) for model in (DeadLetter, InboxMessage)),
        *(admin_url(RecoveryPolicy, view, rows[RecoveryPolicy]) for view in ("change", "delete", "history")),
    ]

    for url in urls:
        assert_named_once(root.get(url))


def test_without_a_name_nothing_is_shown(root):
    response = root.get(reverse("deadletters:overview"))

    assert not get_text(response, "head > title").startswith("[")
    assert not select(response, "#environment")


def test_notification_names_the_environment(settings):
    with receive_webhooks() as (url, received):
        options = {"ENVIRONMENT": "staging", "ALERT_CHANNELS": {"chat": url}, "BASE_URL": "https://shop.test"}
        settings.DEADLETTERS = settings.DEADLETTERS | options

        channels.send("chat", channels.Notification(title="Action needed", body="3 letters"))

    assert [body["title"] for body in received] == ["[staging] Action needed"]


@pytest.mark.parametrize("name", [None, 1, "two\nlines", "x" * 41])
def test_invalid_name_is_refused(name):
    with pytest.raises(InvalidSetting, match="ENVIRONMENT"):
        Conf(environment=name)
