"""Beat sends the tick at its interval, with both schedulers."""

from contextlib import closing
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from types import SimpleNamespace

import pytest
import time_machine
from celery import Celery
from celery.beat import PersistentScheduler
from celery.signals import before_task_publish
from django.utils import timezone
from django_celery_beat.models import PeriodicTask, PeriodicTasks
from django_celery_beat.schedulers import DatabaseScheduler

from deadletters.standalone.celery import app as standalone_app
from queues.workers.schedule import TICK_TASK, add_to_beat, create_database_entries, get_or_create_interval

pytestmark = pytest.mark.django_db(transaction=True)

CLOCKS_GO_FORWARD = datetime(2026, 3, 8, 7, tzinfo=UTC)
CLOCKS_GO_BACK = datetime(2026, 11, 1, 6, tzinfo=UTC)
HALF_A_MINUTE = timedelta(seconds=30)


@pytest.fixture
def run_beat(settings, monkeypatch, tmp_path):
    """Return a function that runs beat for a simulated minute, and returns each sent task's name and time."""
    monkeypatch.delenv("CELERY_BROKER_URL")
    sent = []

    def record(sender, **_):
        sent.append((sender, timezone.now()))

    def run(scheduler_class, start, *, create_rows=create_database_entries):
        app = Celery(broker="memory://", fixups=[])
        app.conf.update(timezone=settings.TIME_ZONE, result_expires=None)
        with app, time_machine.travel(start - HALF_A_MINUTE, tick=False) as clock:
            PeriodicTask.objects.all().delete()
            PeriodicTasks.objects.all().delete()
            create_rows()
            with closing(scheduler_class(app, schedule_filename=str(tmp_path / "schedule"))) as scheduler:
                clock.move_to(start)
                add_to_beat(SimpleNamespace(app=app, scheduler=scheduler))
                while timezone.now() < start + 2 * HALF_A_MINUTE and len(sent) < 20:
                    clock.shift(max(scheduler.tick(), 0.01))
        return sent

    before_task_publish.connect(record)
    yield run
    before_task_publish.disconnect(record)
    standalone_app.set_current()


def list_tick_intervals(sent):
    times = [time for name, time in sent if name == TICK_TASK]
    return [round((later - earlier).total_seconds()) for earlier, later in pairwise(times)]


@pytest.mark.parametrize("scheduler_class", [PersistentScheduler, DatabaseScheduler])
@pytest.mark.parametrize(
    "start",
    [CLOCKS_GO_FORWARD - HALF_A_MINUTE, CLOCKS_GO_BACK - HALF_A_MINUTE, CLOCKS_GO_BACK + timedelta(minutes=10)],
    ids=["forward", "back", "in the repeated hour"],
)
def test_tick_keeps_its_interval_when_the_clocks_change(run_beat, settings, scheduler_class, start):
    settings.TIME_ZONE = "America/New_York"

    sent = run_beat(scheduler_class, start)

    assert list_tick_intervals(sent)[:10] == [5] * 10


# With this setting, django-celery-beat stores naive times from `utcnow()`.
@pytest.mark.filterwarnings("ignore:.*received a naive datetime", "ignore:.*utcnow")
def test_tick_is_sent_if_django_celery_beat_uses_naive_times(run_beat, settings):
    settings.TIME_ZONE = "UTC"
    settings.DJANGO_CELERY_BEAT_TZ_AWARE = False

    sent = run_beat(DatabaseScheduler, CLOCKS_GO_BACK)

    assert list_tick_intervals(sent)[:10] == [5] * 10


def test_due_tasks_are_sent_once_when_beat_creates_our_rows(run_beat):
    def create_due_row():
        hourly = get_or_create_interval(3600)
        PeriodicTask.objects.create(name="bill", task="shop.bill", interval=hourly, last_run_at=CLOCKS_GO_FORWARD)

    sent = run_beat(DatabaseScheduler, CLOCKS_GO_BACK, create_rows=create_due_row)

    sent_at_start = [name for name, time in sent if time < CLOCKS_GO_BACK + timedelta(seconds=1)]
    assert sorted(sent_at_start) == ["deadletters.recover_due", TICK_TASK, "shop.bill"]
