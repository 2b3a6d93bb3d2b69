"""The demo shop's Celery queue without a worker."""

from celery.app import app_or_default

from deadletters.client.messaging.brokers import describe_broker
from deadletters.monitoring.celery_queues import QueueState, list_sources
from deadletters.standalone.demo.celery_queues import QUEUE, create_backlog
from tests.support.celery_queues import add_worker
from tests.support.schedules import CAPTURE


def test_backlog_is_sent_once_and_its_samples_agree_with_the_broker(db, settings):
    settings.DEADLETTERS = {"CONNECTORS": CAPTURE}
    app = app_or_default()
    add_worker("celery", brokers=[describe_broker(app)])

    create_backlog()
    create_backlog()

    with app.connection_for_write() as connection:
        sent_count = connection.default_channel.queue_purge(QUEUE)
    (queue,) = [queue for source in list_sources() for queue in source.queues if queue.name == QUEUE]
    assert queue.state is QueueState.NO_WORKER
    assert queue.length == sent_count
