"""Worker heartbeats in `wh_service_instances`."""

import threading
from datetime import timedelta
from unittest.mock import Mock

import pytest
from django.core.management import call_command
from django.db import connection
from django.db.backends.signals import connection_created
from django.db.models.functions import Now

from queues import tasks
from queues.conf import conf
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.busy import call_every_second
from tests.support.claims import report_worker
from tests.support.sources import TYPE
from tests.support.threads import TIMEOUT, drain_threaded


@pytest.mark.django_db(transaction=True)
def test_idle_drain_reports_its_build_and_types(inbox):
    drain_threaded()

    metadata = ServiceInstance.objects.get(pk=heartbeat.get_instance_id()).metadata
    assert (metadata["generation"], metadata["draining"], metadata["message"]) == (conf().generation, None, None)
    assert TYPE in metadata["types"]


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_slow_message_is_reported_while_it_runs(inbox):
    reported, reports = threading.Event(), []

    def read_heartbeat():
        if message := ServiceInstance.objects.values_list("metadata__message", flat=True).first():
            reports.append((message["id"], message["type"], message["attempt"]))
            reported.set()

    inbox.side_effect = lambda call: reported.wait(TIMEOUT)
    message_id = inbox.put()
    with call_every_second(read_heartbeat):
        drain_threaded()

    assert reports[0] == (str(message_id), TYPE, 1)
    assert ServiceInstance.objects.get().metadata["message"] is None


@pytest.mark.django_db
def test_live_builds_combine_their_workers():
    report_worker("shop", generation="2", types=["B", "A"], perspectives={"totals": ["E"]})
    report_worker("shop", generation="2", types=["C"])
    report_worker("shop", generation="1", types=[])
    stopped = report_worker("shop", generation="0", types=["Z"])
    ServiceInstance.objects.filter(pk=stopped).update(last_heartbeat_at=Now() - timedelta(hours=1))

    builds = {build.name: (build.types, build.perspectives) for build in heartbeat.get_live_builds()}

    assert builds == {"2": (["A", "B", "C"], ["totals"]), "1": ([], [])}


@pytest.mark.django_db
def test_worker_that_only_runs_periodic_work_is_not_a_live_build():
    report_worker("shop", generation="2", drains=False)

    assert not heartbeat.get_live_builds()


@pytest.mark.django_db(transaction=True)
def test_drain_command_does_not_count_after_it_exits(inbox):
    call_command("queues", "drain", "all", "--until-empty")
    assert (ServiceInstance.objects.workers().count(), ServiceInstance.objects.live().count()) == (1, 0)

    drain_threaded()
    assert ServiceInstance.objects.workers().live().count() == 1


@pytest.mark.django_db
def test_pool_processes_are_forgotten_before_their_worker():
    worker = report_worker("shop")
    report_worker("shop", worker=str(worker))
    ServiceInstance.objects.update(last_heartbeat_at=Now() - timedelta(hours=2))

    heartbeat.delete_stale()

    assert ServiceInstance.objects.get().pk == worker


def make_celery_worker(*, processes=1, max_concurrency=None):
    """Return the heartbeat thread of an idle Celery worker, which stops after its first heartbeat."""
    controller = Mock(hostname="celery@host", concurrency=1, max_concurrency=max_concurrency)
    controller.app.amqp.queues.consume_from = conf().get_celery_queues()
    controller.pool.num_processes = processes
    worker = heartbeat.CeleryWorker(controller)
    worker.stopping = Mock(**{"wait.side_effect": [False, True]})
    return worker


@pytest.mark.django_db
def test_worker_that_has_scaled_to_zero_is_not_busy():
    make_celery_worker(processes=0, max_concurrency=4).beat()

    assert ServiceInstance.objects.get().metadata["is_busy"] is False


@pytest.mark.django_db(transaction=True)
def test_main_process_opens_no_connection_pool_that_its_children_would_inherit(monkeypatch):
    pools = []

    def record_pool(connection, **_):
        pools.append(connection.pool)

    connection.close()
    connection_created.connect(record_pool)
    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict["OPTIONS"], "pool", True)
        patch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        tasks.create_partitions()
        worker = make_celery_worker()
        worker.start()
        worker.join(TIMEOUT)
    connection_created.disconnect(record_pool)

    assert set(pools) == {None}
    assert ServiceInstance.objects.filter(pk=worker.id).exists()
