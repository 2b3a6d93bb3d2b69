"""The Sources page, and imported letters on the other pages."""

from contextlib import suppress
from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.connectors import ConnectorError
from deadletters.connectors.importer import run_import
from deadletters.models import ConnectorState
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.factories import create_user
from tests.support.html import get_links, get_text, select, select_one
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


@pytest.fixture
def memory(settings):
    return configure_memory_connector(settings)


@pytest.fixture
def lea(client):
    user = create_user("lea", "Leads")
    client.force_login(user)
    return user


def get_health(client):
    return select_one(client.get(get_url("source_list")), "section.connector")["data-health"]


def test_without_connectors_the_page_shows_an_empty_state(client, lea):
    assert select(client.get(get_url("source_list")), ".empty-state")


def test_the_navigation_links_to_the_page(client, lea):
    assert get_links(client.get(get_url("source_list")), "nav a[aria-current]") == [get_url("source_list")]


def test_the_count_of_open_letters_links_to_those_letters(client, lea, memory):
    memory.failed += [build_message()] * 2
    run_import(memory)

    link = select(client.get(get_url("source_list")), ".connector dd a")[0]

    assert get_text(link) == "2"
    assert len(select(client.get(link["href"]), "tbody input[type=checkbox]")) == 2


def test_the_state_follows_the_imports(client, lea, memory):
    states = [get_health(client)]
    memory.failed += [build_message()] * 2
    for seconds in (0, None):
        run_import(memory, seconds=seconds)
        states.append(get_health(client))
    ConnectorState.objects.update(last_import_at=timezone.now() - timedelta(hours=1))

    assert [*states, get_health(client)] == ["waiting", "behind", "ok", "silent"]


def test_a_failing_connector_shows_its_masked_error(client, lea, memory):
    memory.error = ConnectorError("cannot reach amqp://shop:hunter2@broker")
    with suppress(ConnectorError):
        run_import(memory)

    error = get_text(client.get(get_url("source_list")), "[data-health=failing] .connector-error")

    assert "@broker" in error
    assert "hunter2" not in error


def test_a_removed_connector_is_still_listed(client, lea, memory, settings):
    memory.add()
    settings.DEADLETTERS = {}

    assert get_health(client) == "unconfigured"
