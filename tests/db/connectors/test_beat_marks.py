"""Which tasks of django-celery-beat count as periodic."""

import pytest
from celery import Celery, beat
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from django_celery_beat.schedulers import ModelEntry

from deadletters.client.hooks import beat as hooks
from deadletters.client.messaging.messages import is_sent_by_beat


@pytest.mark.django_db
@pytest.mark.parametrize("one_off", [False, True])
def test_task_without_a_next_run_is_not_periodic(one_off):
    interval = IntervalSchedule.objects.create(every=1, period="hours")
    model = PeriodicTask.objects.create(name="mail", task="mail", queue="beat", interval=interval, one_off=one_off)
    with Celery(set_as_current=False, fixups=[], broker="memory://") as app, app.connection() as connection:
        service = beat.Service(app, scheduler_cls=beat.Scheduler)
        hooks.install(service)

        producer = app.amqp.Producer(connection)
        task_id = service.scheduler.apply_async(ModelEntry(model, app), producer=producer, advance=False).id

        message = connection.default_channel.basic_get("beat", no_ack=True)
    assert is_sent_by_beat(message.headers, message.properties, task_id) == (not one_off)
