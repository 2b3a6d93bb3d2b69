"""A starting worker warns if it could crowd out the application, or cannot reach a handler's concurrency."""

import re

import pytest
from django.db import connection, connections

from queues import handles, projects
from queues.core.sources import INBOX, OUTBOX, SOURCES
from queues.workers import capacity

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


@pytest.fixture
def get_warnings(caplog):
    def get(sources=SOURCES, **options):
        caplog.clear()
        capacity.log_warnings(sources, **options)
        return [record.getMessage() for record in caplog.records]

    return get


def test_small_worker_with_the_defaults_gets_no_warning(get_warnings):
    handles("test.N", concurrency=10)(print)
    handles("test.NonAtomic", concurrency=100, atomic=False)(print)

    assert get_warnings(child_processes=2) == []


def test_suggested_limit_is_the_highest_that_ends_the_warning(get_warnings, configure):
    configure(MAX_CONNECTIONS=10_000)
    (warning,) = get_warnings(child_processes=4)
    assert "the server" in warning
    suggestion = int(re.search(r"MAX_CONNECTIONS\S+ to (\d+)", warning)[1])

    configure(MAX_CONNECTIONS=suggestion)
    assert get_warnings(child_processes=4) == []
    configure(MAX_CONNECTIONS=suggestion + 1)
    assert len(get_warnings(child_processes=4)) == 1


def test_limit_of_the_database_counts_if_it_is_lower(get_warnings, sql):
    if sql("SHOW is_superuser") == [{"is_superuser": "on"}]:
        pytest.skip("The limit of a database does not apply to superusers.")
    sql(f'ALTER DATABASE "{connection.settings_dict["NAME"]}" CONNECTION LIMIT 20')

    (warning,) = get_warnings()

    assert connection.settings_dict["NAME"] in warning
    assert get_warnings(sources=[]) == []


def test_warning_names_each_handler_that_cannot_reach_its_concurrency(get_warnings):
    handles("test.Wide", concurrency=11)(print)
    projects("wide_totals", "test.Added", independent_streams=True, concurrency=11)(print)

    handler_warning, projection_warning = get_warnings()

    assert "test.Wide" in handler_warning
    assert "MAX_CONNECTIONS" in handler_warning
    assert "wide_totals" in projection_warning
    assert len(get_warnings([INBOX])) == 1
    assert get_warnings([OUTBOX]) == []


@pytest.mark.parametrize("pool", [True, {"min_size": 2}, {"max_size": 10_000}])
def test_warning_names_the_pool_if_the_project_has_one(get_warnings, monkeypatch, pool):
    handles("test.N", concurrency=10)(print)
    monkeypatch.setitem(connections.settings, "default", connection.settings_dict | {"OPTIONS": {"pool": pool}})

    warnings = "\n".join(get_warnings())

    assert "max_size" in warnings
    assert "MAX_CONNECTIONS" not in warnings
