"""A real Celery worker stays within its limits on database connections and on memory."""

import re
from contextlib import contextmanager

import psycopg
import pytest

from deadletters.standalone.embedded.urls import ROLE
from tests.support.workers import eventually
from tests.system.worker.cluster import PROCESSES, start_cluster, unique_payloads

pytestmark = pytest.mark.slow

MEMORY_LIMIT_KB = 200 * 1024


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with start_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster, monkeypatch):
    """The cluster without a worker. The test can change the settings, and starts its own worker."""
    shared_cluster.kill_worker()
    monkeypatch.setattr(shared_cluster, "settings", dict(shared_cluster.settings))
    return shared_cluster


@contextmanager
def limit_role(cluster, limit):
    url = cluster.servers.environment["DATABASE_URL"]
    password = (cluster.servers.paths.data / "superuser-password").read_text().strip()
    with psycopg.connect(url, user="postgres", password=password, autocommit=True) as superuser:
        superuser.execute(f"ALTER ROLE {ROLE} CONNECTION LIMIT {limit}")
        try:
            yield
        finally:
            superuser.execute(f"ALTER ROLE {ROLE} CONNECTION LIMIT -1")


@pytest.mark.essential
def test_setting_from_the_warning_leaves_connections_for_the_application(cluster):
    payloads = unique_payloads(160)
    with limit_role(cluster, 20):
        cluster.start_worker()
        pattern = rf"the role {ROLE} allows 20.*MAX_CONNECTIONS\S+ to (\d+)"
        warning = eventually(lambda: re.search(pattern, cluster.log(cluster.worker)), "the worker warns")
        cluster.kill_worker()
        for number in range(8):
            cluster.send(f"test.Burst{number}", *payloads[number::8])

        cluster.settings["MAX_CONNECTIONS"] = int(warning[1])
        cluster.start_worker()

        cluster.assert_handled_once(payloads)  # Like an application, this keeps opening new connections.
    assert "too many connections" not in cluster.log(cluster.worker)


@pytest.mark.parametrize("pool", ["solo", "threads"])
def test_worker_without_pool_processes_shares_one_limit_and_ignores_the_memory_limit(cluster, pool):
    payloads = unique_payloads(40)
    for number in range(8):
        cluster.send(f"test.Burst{number}", *payloads[number::8])
    cluster.settings["MAX_CONNECTIONS"] = 4
    for_beat_and_test = 3

    with limit_role(cluster, 4 + for_beat_and_test):
        cluster.start_worker(pool, options=["--max-memory-per-child", "1"])
        cluster.assert_handled_once(payloads)

    log = cluster.log(cluster.worker)
    assert "too many connections" not in log
    assert "can open 4 database connections" in log
    assert log.count("drained") < len(payloads) / 2


@pytest.mark.parametrize("start_method", [pytest.param("fork", marks=pytest.mark.essential), "spawn"])
def test_process_with_a_leaking_handler_is_replaced_near_the_memory_limit(cluster, start_method):
    (cluster.directory / "memory").unlink(missing_ok=True)
    payloads = unique_payloads(400)
    cluster.send("test.Leak", *payloads)

    cluster.start_worker(options=["--max-memory-per-child", str(MEMORY_LIMIT_KB)], TEST_START_METHOD=start_method)

    cluster.assert_handled_once(payloads)
    peak_by_process = dict(line.split() for line in (cluster.directory / "memory").read_text().splitlines())
    assert len(peak_by_process) > PROCESSES
    assert max(map(float, peak_by_process.values())) < 1.1 * MEMORY_LIMIT_KB
