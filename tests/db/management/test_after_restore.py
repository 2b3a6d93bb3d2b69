"""`dead_letters after-restore`: a restored backup does not repeat the recoveries that followed it."""

import pytest

from deadletters.filters.selection import Letters
from deadletters.models import DeadLetter, Note, RecoveryPolicy, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery.dispatcher import dispatch_runs
from queues.db import fetch_value
from tests.support import shell
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_user
from tests.support.protocol import RemoteWorker
from tests.support.runs import start_run

pytestmark = pytest.mark.django_db


@pytest.fixture
def worker():
    RecoveryPolicy.objects.create(
        name="Billing", source="billing", cause="imported", is_automatic=True, max_recoveries=3, cooldown_seconds=60
    )
    return RemoteWorker()


def recover_by_policy(letter):
    return fetch_value("SELECT recover_dead_letter(%s, 'schedule', true)", [letter.pk])


def test_no_letter_of_the_backup_is_sent(worker):
    due, queued = worker.fail(id="1"), worker.fail(id="2")
    assert recover_by_policy(queued) == "sent"

    assert shell.run("after-restore").code == 0

    assert recover_by_policy(due) == "held"
    assert worker.claim() == []
    assert set(DeadLetter.objects.values_list("recovery_status", flat=True)) == {RecoveryStatus.HELD}
    assert {note.dead_letter for note in Note.objects.all()} == {due, queued}


def test_later_failures_follow_their_policy(worker):
    shell.run("after-restore")

    assert recover_by_policy(worker.fail()) == "sent"


def test_active_run_is_stopped(worker):
    start_run(create_user("lea", "Leads"), Letters(ids=[worker.fail().pk]))

    shell.run("after-restore")
    dispatch_runs(AMPLE_SECONDS)

    assert RecoveryRun.objects.get().state == RunState.STOPPED
    assert worker.claim() == []
