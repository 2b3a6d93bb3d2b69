"""The beat scheduler of the stand-alone product."""

import pytest
from django.db import OperationalError, connection

from deadletters.standalone.beat import Scheduler
from deadletters.standalone.celery import app

pytestmark = pytest.mark.django_db


def test_reloading_keeps_the_entries_while_the_database_is_unavailable():
    def fail(*_):
        raise OperationalError

    scheduler = Scheduler(app, lazy=True)
    entries = scheduler.all_as_schedule()
    assert entries

    with connection.execute_wrapper(fail):
        assert scheduler.all_as_schedule() == entries
