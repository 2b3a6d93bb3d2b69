"""While only web servers of the previous release answer, remote workers are not taken for lost."""

import pytest

from deadletters.connectors.celery import reachability
from deadletters.models import DeadLetter, Reception, SourceWorker
from tests.support.newer_schema import migrate_to_next_release, reverse_next_release
from tests.support.protocol import RemoteWorker, check_workers, failure

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def url(live_server):
    yield f"{live_server.url}/api/v1/worker/heartbeats/"
    reverse_next_release()


def test_probe_fails_only_on_a_newer_schema(url):
    assert reachability.find_problem(url) == ""

    migrate_to_next_release()

    assert reachability.find_problem(url) == reachability.UPGRADING


@pytest.mark.parametrize("has_answered", [False, True])
def test_refused_worker_is_not_lost_until_a_new_server_answers(url, has_answered, settings):
    settings.ALLOWED_HOSTS = ["*"]
    worker = RemoteWorker()
    worker.client.defaults["HTTP_HOST"] = url.split("/")[2]
    worker.beat()
    worker.send(failure(kind="running", worker_id=worker.id, source_reason="worker_died"))
    if has_answered:
        check_workers(1, worker.id, seconds=20)
    migrate_to_next_release()

    check_workers(15, seconds=20)

    assert not DeadLetter.objects.exists()
    assert SourceWorker.objects.live().exists()
    assert Reception.objects.behind().exists()

    reverse_next_release()
    check_workers(15, seconds=20)

    assert DeadLetter.objects.exists()
