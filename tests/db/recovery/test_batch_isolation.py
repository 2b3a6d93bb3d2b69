"""One locked or rejected letter does not affect the rest of its batch."""

import pytest
from django.db import transaction
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.transitions import RecoverResult, recover
from deadletters.models import DeadLetter, PolicyUpdateJob, RecoveryItem, RecoveryRun, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support.budgets import AMPLE_SECONDS
from tests.support.locking import run_concurrently
from tests.support.rows import move_with_sql
from tests.support.runs import item_counts, reason_counts, start_run
from tests.support.scheduling import create_due_letter, id_set, scan, scheduled_letter_ids
from tests.support.waiting import settle

pytestmark = pytest.mark.django_db

ON_INSERT = "TRIGGER reject BEFORE INSERT ON {queue}"
ON_COMMIT = "CONSTRAINT TRIGGER reject AFTER INSERT ON {queue} INITIALLY DEFERRED"
ON_LETTER_UPDATE = "TRIGGER reject BEFORE UPDATE OF recovery_status ON wh_dead_letters"


@pytest.fixture
def letter_ids(work):
    return [move_with_sql(work.put(number), source=work.source) for number in range(4)]


@pytest.fixture
def reject_one(work, letter_ids, sql):
    """Return a function that installs a trigger to reject the second letter."""

    def install(trigger):
        sql("CREATE FUNCTION test_reject() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''no''; END'")
        sql(
            f"CREATE {trigger.format(queue=work.source)} FOR EACH ROW"
            f" WHEN (NEW.dead_letter_id = '{letter_ids[1]}') EXECUTE FUNCTION test_reject()"
        )

    return install


@pytest.mark.parametrize("trigger", [ON_INSERT, ON_COMMIT, ON_LETTER_UPDATE], ids=["insert", "commit", "update"])
def test_run_reports_a_rejected_letter(work, letter_ids, reject_one, operator, trigger):
    reject_one(trigger)
    run_id = start_run(operator, Letters(ids=letter_ids))

    dispatch_runs(AMPLE_SECONDS)

    assert (item_counts(run_id), len(work.rows())) == ({"sent": 3, "skipped": 1}, 3)
    item = RecoveryItem.objects.get(dead_letter_id=letter_ids[1])
    assert (item.reason, item.reason_params) == ("broken", {"sqlstate": "P0001"})


def test_scheduled_run_reports_a_rejected_letter(reject_one):
    reject_one(ON_INSERT)
    DeadLetter.objects.update(next_recovery_at=timezone.now())

    scan()
    settle()

    assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING).count() == 1
    assert reason_counts(RecoveryRun.objects.get().pk)["broken"] == 1


def test_single_recovery_reports_a_rejected_letter(letter_ids, reject_one, sql):
    reject_one(ON_INSERT)
    lock_timeout = sql("SHOW lock_timeout")

    assert recover(letter_ids[1], "ann") is RecoverResult.BROKEN
    assert DeadLetter.objects.get(pk=letter_ids[1]).recovery_status == RecoveryStatus.PENDING
    assert sql("SHOW lock_timeout") == lock_timeout


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_run_reports_a_locked_letter(operator):
    letter_ids = [create_due_letter().pk for _ in range(4)]
    run_id = start_run(operator, Letters(ids=letter_ids))

    with transaction.atomic():
        DeadLetter.objects.select_for_update().get(pk=letter_ids[1])
        run_concurrently(lambda: dispatch_runs(AMPLE_SECONDS))

    assert (item_counts(run_id), reason_counts(run_id)) == ({"sent": 3, "skipped": 1}, {"locked": 1})


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("automatic_default")
def test_policy_update_does_not_wait_for_a_locked_letter():
    locked, unlocked = create_due_letter(), create_due_letter()
    PolicyUpdateJob.objects.create(cause=locked.cause)

    with transaction.atomic():
        DeadLetter.objects.select_for_update().get(pk=locked.pk)
        run_concurrently(periodic_work.recover_due_letters)
    assert scheduled_letter_ids() == [id_set(unlocked)]
    assert PolicyUpdateJob.objects.exists()

    periodic_work.recover_due_letters()
    assert not PolicyUpdateJob.objects.exists()
