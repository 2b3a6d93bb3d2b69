"""A worker of an earlier release that has stood down is reported, and never counts as working."""

import pytest

from queues.maintenance import periodic
from tests.support.html import get_text, select
from tests.support.overview import get_section
from tests.support.queued import create_message, create_worker, from_now
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db

NOTICE = "#overdue [data-cause=outdated_workers]"


def create_drainer(*, is_outdated, **fields):
    metadata = {"types": ["shop.Ship"], "sources": [] if is_outdated else ["wh_inbox"], "is_outdated": is_outdated}
    return create_worker(metadata=metadata, **fields)


@pytest.mark.parametrize("is_outdated", [False, True])
def test_outdated_worker_is_reported_and_is_no_capacity(admin_client, is_outdated):
    periodic.create_rows()
    create_drainer(is_outdated=is_outdated)
    create_message(message_type="shop.Ship")

    response = admin_client.get(get_url("worker_list"))

    assert get_text(response, "[data-status] .chip") == ("Outdated" if is_outdated else "Idle")
    assert bool(select(response, NOTICE)) == is_outdated
    assert bool(select(response, "#unhandled")) == is_outdated
    assert bool(select(admin_client.get("/admin/deadletters/"), NOTICE)) == is_outdated
    assert bool(select(get_section(admin_client, "status"), "#no-workers")) == is_outdated
    assert f"deadletters_workers {float(not is_outdated)}" in admin_client.get("/metrics").text


def test_outdated_worker_that_is_gone_is_not_reported(page):
    periodic.create_rows()
    create_drainer(is_outdated=True, last_heartbeat_at=from_now(hours=-1))

    response = page.get(get_url("worker_list"))

    assert get_text(response, "[data-status] .chip") == "No heartbeat"
    assert not select(response, NOTICE)


def test_worker_without_metadata_is_working(admin_client):
    create_worker()

    assert "deadletters_workers 1.0" in admin_client.get("/metrics").text
