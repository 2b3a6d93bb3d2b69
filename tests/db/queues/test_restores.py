"""Everything that starts work first checks for a restore. `tests/system/embedded/test_restores.py` makes real ones."""

import pytest

from deadletters.lifecycle.rules import OPEN
from deadletters.models import DeadLetter
from deadletters.recovery import joint_pauses
from deadletters.recovery.dispatcher import dispatch_runs
from queues import handles, send
from queues.core.sources import INBOX
from queues.db import execute, fetch_value
from queues.models import InboxMessage
from tests.support import shell
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.html import get_text
from tests.support.runs import OrderHandler, dead_letter_messages, start_run

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]


def restore():
    execute("UPDATE queues_identity SET table_oid = table_oid + 1")


@pytest.fixture
def charges():
    charges = []
    handles("test.Charge")(charges.append)
    send("test.Charge", 1)
    return charges


def test_first_claim_pauses_everything_until_one_resume(charges, operator, admin_client):
    restore()

    drain(INBOX)

    assert charges == []
    (paused_at,) = {pause.paused_at for pause in joint_pauses.get_active()}
    assert "after-restore" in get_text(admin_client.get("/", follow=True))
    joint_pauses.resume(user=operator, paused_at=paused_at)
    drain(INBOX)
    assert len(charges) == 1


def test_poll_pauses_an_idle_database():
    restore()

    fetch_value("SELECT count(*) FROM queues_waiting_lanes_wh_inbox('wh_inbox', '0')")

    assert joint_pauses.get_active().count() == 4


def test_run_of_the_backup_sends_nothing(operator):
    OrderHandler()
    dead_letter_messages(2)
    start_run(operator)
    restore()

    dispatch_runs(AMPLE_SECONDS)

    assert not InboxMessage.objects.exists()
    assert DeadLetter.objects.filter(recovery_status=OPEN).count() == 2


@pytest.mark.parametrize("is_detected", [True, False])
def test_after_restore_takes_the_pause_over(charges, is_detected):
    restore()
    if is_detected:
        drain(INBOX)

    shell.run("after-restore")
    drain(INBOX)
    assert charges == []

    for target in ("recovery", "inbox", "outbox", "perspectives"):
        shell.run("resume", target)
    drain(INBOX)
    assert len(charges) == 1
    assert not joint_pauses.get_active().exists()


@pytest.mark.parametrize("change", ["UPDATE queues_identity SET id = id", "DELETE FROM queues_identity"])
def test_rewritten_or_missing_row_pauses_nothing_and_a_later_restore_does(charges, change):
    execute(change)

    drain(INBOX)
    assert len(charges) == 1

    restore()
    assert fetch_value("SELECT queues_pause_if_restored()")
